// The sandbox of a machine's process. It limits the damage if the guest, or a stream that the
// process receives, takes the process over. docs/reference/threat-model.md lists what each part
// prevents. Processes that handle downloaded images use it too (base/sandbox/confined_program.h).
//
// 1. sandbox_shut() runs on the main thread, after all files were opened and before other threads
//    start. It sets: no new privileges, own namespaces (base/sandbox/sandbox_namespaces.h), no
//    capabilities, landlock (paths, TCP ports, signals to and abstract sockets of other processes),
//    and resource limits. New threads inherit all of these.
// 2. Each thread enters its system call filter when it starts (base/filter/thread_filter.h). The
//    main thread does so with sandbox_filter_main(), before the guest's first instruction.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/error.h"

struct sandbox_readable {
    const char *path;
    uint64_t access; // access rights of landlock
};
// What a machine needs: libraries, the configuration of TLS, and its own part of /proc.
extern const struct sandbox_readable sandbox_readable[];

// What the process may still open by name.
struct sandbox_access {
    // The machine's own directory, in which the process creates, replaces and removes files.
    // sandbox_enter_namespaces() opens this descriptor anew. -1: the process has none.
    int machine_dir;
    // It also makes directories there, and root's `capabilities` apply to files of other users.
    // In its namespaces, the kernel follows no symbolic link there (since Linux 5.14).
    bool has_file_tree;
    // The paths that stay readable, and a last entry without a path. NULL: sandbox_readable.
    const struct sandbox_readable *readable;
    // Without own namespaces. It has its own directory only with has_file_tree or is_peer.
    bool keeps_network;
    // With keeps_network: it may bind TCP ports, and has its own directory, as a BitTorrent peer.
    bool is_peer;
    bool binds_ports; // with keeps_network: it may bind TCP ports even if it isn't a peer
    // The only TCP ports to which it may connect, and a last 0 (since Linux 6.7). NULL: all.
    const uint16_t *tcp_ports;
    bool *has_own_root; // result: whether its namespaces hide all other files. May be NULL
    uid_t user;         // the user that the process becomes; 0 if it keeps its own
    // For root's processes: the user to whom new sockets and files belong, if not `user`; else 0.
    uid_t file_user;
    uint64_t capabilities; // those that it keeps if it has them: 1 << CAP_...
    // The machine's control groups, whose files are written, and the parent directories from which
    // the groups are removed.
    unsigned cgroups;
    int cgroup_dirs[2], cgroup_parents[2];
};

// What this host's kernel supports. A missing feature costs one layer of protection.
struct sandbox_abilities {
    bool filters;
    int landlock; // version of landlock's interface, 0 if there is none
};
void sandbox_find_abilities(struct sandbox_abilities *abilities);

// Enters the sandbox. `allowed` must be open already. Returns 0, or -errno with a message if a part
// fails that every supported kernel has. Logs a warning for each other part that is missing.
int sandbox_shut(const struct sandbox_access *allowed, struct error *err);
void sandbox_filter_main(void);
// For a helper that copies files: from now on it can only open, and with `writes` change, what is
// below the directory `top` (-1: nothing). Does nothing on a kernel without landlock.
int sandbox_limit_to_tree(int top, bool writes, struct error *err);
// The part of sandbox_shut() that allows as many descriptors as the largest machine needs.
void sandbox_allow_descriptors(void);
// The part of sandbox_shut() that gives up all capabilities but `kept` (1 << CAP_...).
int sandbox_drop_capabilities(uint64_t kept, struct error *err);
