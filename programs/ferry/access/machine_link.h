// A connection to a machine: on this host to its control socket, and to one of a cluster through
// ferryd and the control proxy, on any host. Commands use both in the same way.
#pragma once

#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/cluster/vm_stream.h"

struct machine_link {
    const char *name; // the name that the user has given
    struct control_client *client;
    // For a tenant's machine: how ferryd is reached. Otherwise NULL.
    const struct common_options *of_tenant;
    bool is_proxied;           // a cluster's machine, reached through the control proxy on its host
    bool is_here;              // a cluster's machine that runs on this host
    struct runtime_dir dir;    // of this host, unless it is proxied
    struct vm_stream stream;   // if it is proxied
    char uuid[UUID_TEXT_SIZE]; // of a machine of the cluster, or ""
    uint64_t epoch;            // the machine's epoch when it was found
};

// Finds the machine and connects to it. Returns 0, or -errno with a message.
int machine_link_open(struct machine_link *link, const struct common_options *common,
                      const char *name, struct error *err);
// A caller that has already closed or released link->client must set it to NULL.
void machine_link_close(struct machine_link *link);
// Whether a cluster's machine has got a new process, perhaps on another host, since the link was
// opened.
bool machine_link_has_moved(const struct machine_link *link, const struct common_options *common);
// Calls one method that a running machine answers immediately. Takes ownership of `params`.
int machine_link_call(struct machine_link *link, const char *method, json_t *params,
                      json_t **result, struct error *err);

// Connects to each machine in `names`, wherever it is, calls act() and prints the errors. If a
// machine of the cluster has left its host meanwhile, act() is called again with a connection to
// the new process.
int machine_link_each(const struct subcommand *command, struct common_options *common, char **names,
                      enum machine_need need,
                      int (*act)(struct machine_link *link, void *opaque, struct error *err),
                      void *opaque);
