// ferryd's side of the heartbeat: it finds or starts the process, sends it inputs, and reads its
// reports. One thread does that. The functions at the end are for any thread.
#pragma once

#include <pthread.h>

#include "cluster/heartbeat/messages.h"

struct heartbeat_link {
    const char *data; // ferryd's data directory
    // NULL: the heartbeat is a thread that exits with the link, for programs that simulate many
    // hosts.
    const char *runtime_dir;
    int fd;                         // -1: not connected
    pid_t child;                    // the heartbeat's PID if this process started it, or 0
    pthread_t thread;               // runs the heartbeat if `runtime_dir` is NULL
    bool is_outdated;               // an upgrade has replaced the heartbeat's program
    uint64_t sent;                  // the last renewal counter used by earlier heartbeats
    struct heartbeat_report report; // the latest report

    pthread_mutex_t lock; // guards the rest; no other lock is taken with it
    struct heartbeat_page *page;
    // Earlier heartbeats may have confirmed any host until this time. UINT64_MAX: an earlier
    // heartbeat may still be running.
    uint64_t promised_all;
    struct heartbeat_bytes {
        void *bytes;
        size_t size;
        bool is_sent;
    } inputs[HEARTBEAT_INPUTS];
};

void heartbeat_link_init(struct heartbeat_link *link, const char *data, const char *runtime_dir);
// Frees the link. A heartbeat process keeps running.
void heartbeat_link_free(struct heartbeat_link *link);
// Connects to the host's heartbeat if it matches `setup`. Otherwise stops it, and starts a new one.
// Returns 0 or -errno with a message.
int heartbeat_link_open(struct heartbeat_link *link, const struct heartbeat_setup *setup,
                        struct error *err);
// Stops the heartbeat. Returns false if it still runs after a few seconds.
bool heartbeat_link_end(struct heartbeat_link *link);
// Sends the inputs that the heartbeat is missing, and reads its reports, without waiting. Returns
// the number of reports, or -EPIPE if the heartbeat has exited.
int heartbeat_link_exchange(struct heartbeat_link *link);
// Returns the highest renewal counter that a heartbeat of this link may have sent.
uint64_t heartbeat_link_sent(struct heartbeat_link *link);

// Keeps a copy of an input for this heartbeat and later ones. A difference in the first `ignored`
// bytes alone is no reason to send it. Returns 1 if it must be sent, 0 if not, or -ENOMEM.
int heartbeat_link_set(struct heartbeat_link *link, enum heartbeat_input kind, const void *bytes,
                       size_t size, size_t ignored);
bool heartbeat_link_has(struct heartbeat_link *link, enum heartbeat_input kind);
// Calls `take` for each host that was confirmed after `since` (CLOCK_BOOTTIME).
void heartbeat_link_promises(struct heartbeat_link *link, uint64_t since, promise_visitor *take,
                             void *opaque);
// Kills the heartbeat of this data directory, without waiting. Returns false if none runs.
bool heartbeat_kill(const char *data);
