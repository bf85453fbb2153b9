// How subcommands reach ferry-guest in a machine of this host or, with common->in_cluster, on any
// host of the cluster.
#pragma once

#include "base/sandbox/refused_calls.h"
#include "host/guest/guest_requests.h"
#include "programs/ferry/access/machine_link.h"
#include "vmm/config/machine_config.h"

struct guest_access {
    struct guest_client *client; // NULL if there is no connection
    const struct common_options *common;
    char machine[2 * NAME_LIMIT + 2]; // the name, and then the UUID
    struct machine_link link;
    bool has_link;
};

// The struct must not move while it is open. Waits obey stop_signals.h. Returns 0 or -errno with a
// message.
int guest_access_open(struct guest_access *access, const struct common_options *common,
                      const char *name, struct error *err);
// Does nothing if it isn't open.
// What a command needs to connect to a machine: it also creates the runtime directory, and locks.
enum { GUEST_ACCESS_CALLS = CALLS_WRITE_FILES | CALLS_SOCKETS };
// Puts the whole command behind a system call filter, before it decodes what a guest sends. It
// keeps its descriptors, and `calls` (enum allowed_calls). Returns 0, or -errno with a message.
int guest_access_confine(const struct common_options *common, unsigned calls, struct error *err);
void guest_access_close(struct guest_access *access);
// Returns the machine's answer to "query" as a new object, or NULL.
json_t *guest_access_query(const struct common_options *common, const char *name);
// Fails with -EBUSY if that answer, which may be NULL, shows that the guest is paused.
int guest_access_refuse_paused(const json_t *summary, const char *name, struct error *err);
// Fills `config`, which the caller frees, with at least the machine's shared folders. They come
// from this host's records. Returns 0 or -errno with a message.
int guest_access_read_shares(const struct common_options *common, const char *name,
                             struct machine_config *config, struct error *err);
// Whether the machine runs, and ferry-guest in it.
bool guest_access_is_possible(const struct common_options *common, const char *name);
