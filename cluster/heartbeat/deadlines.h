// Sends deadlines to the control sockets of machines. It never waits for a machine.
#pragma once

#include "cluster/heartbeat/messages.h"

// Initialize with zeros.
struct deadlines {
    struct deadline_link {
        struct lease_target target;
        int fd;              // connection to the control socket, or -errno
        uint64_t sent;       // the last deadline that was sent
        uint64_t gone_since; // since when nothing has listened on its sockets, or 0
    } *links;
    size_t count;
};

// Replaces the machines, and keeps the connections to those that stay. Returns 0, or -ENOMEM and
// changes nothing.
int deadlines_set_targets(struct deadlines *deadlines, const struct lease_target *targets,
                          size_t count);
// Sends the deadline to the machines that don't have it, except those whose owner records are newer
// than `revision`. Returns false if the socket of a machine doesn't exist.
bool deadlines_send(struct deadlines *deadlines, const char *boot_id, uint64_t deadline,
                    uint64_t revision);
// Whether no machine has listened on its sockets for `patience_ns`, as far as the calls of this
// function have seen. A machine with a deadline has stopped then, or has paused itself.
bool deadlines_all_have_stopped(struct deadlines *deadlines, uint64_t now, uint64_t patience_ns);
// Returns the machine with the newest owner record, or NULL.
const struct lease_target *deadlines_newest(const struct deadlines *deadlines);
void deadlines_close(struct deadlines *deadlines);
