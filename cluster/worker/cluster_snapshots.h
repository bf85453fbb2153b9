// Named snapshots of a machine of a cluster. They are in its pool, beside the first disk that it
// writes to, so that each host with this disk has them:
//
//   DISK.ferry-UUID/snapshots, restoring   as in a machine's data directory
//                                          (host/snapshots/snapshots.h)
//   DISK.ferry-UUID/changes                likewise (host/snapshots/saved_changes.h)
//   DISK.ferry-UUID/job                    locked while a process changes the snapshots; contains
//                                          what the process is doing, or why it has failed
//
// Whoever can write to the pool can forge these files. So a restore only replaces files that the
// machine's configuration names.
//
// Storage can hang. So these functions run in workers and in a machine's own process.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "host/snapshots/disk_export.h"
#include "vmm/config/machine_config.h"

#define CLUSTER_SNAPSHOTS_INFIX ".ferry-"

// The worker's task "snapshots". `request` has the "action" (list, create, verify, remove or
// template), the parameters of its method, "machine" (a name for messages), its "description" with
// this host's paths, the "runtime_dir", whether it "runs", what is "expected" of its disks, and its
// "new_disks". *result is the method's result.
int cluster_snapshots_ask(json_t *request, json_t **result, struct error *err);
// Does what disk_export_open() does, for the machine of a request as in cluster_snapshots_ask().
int cluster_snapshots_open_disk(const json_t *request, const char *snapshot, const char *id,
                                disk_export_sink *sink, void *opaque, struct error *err);
// Does saved_changes_open() for the machine.
int cluster_snapshots_open_changes(const struct machine_config *config, bool create);
// Removes DISK.ferry-UUID with all snapshots. With `only_old`, fails with -EPERM instead unless a
// migration has copied all of them.
int cluster_snapshots_remove_directory(const char *directory, bool only_old, struct error *err);
// Removes the snapshot directories beside these disks of a deleted machine.
int cluster_snapshots_remove_all(const json_t *disks, const struct uuid *machine, bool only_old,
                                 struct error *err);

// ---- migrating (host/snapshots/snapshot_transfer.h) ----

// The worker's task "send-snapshots", for a configuration with this host's paths. Descriptor 3 is
// the socket to the machine. Returns when the machine has closed the socket.
int cluster_snapshots_send(json_t *config_json, struct error *err);
// Whether the snapshots of an arriving machine are beside one of `new_disks`, which has a bit for
// each disk that is copied. Otherwise this host reaches them already.
bool cluster_snapshots_need_copy(const struct machine_config *config, unsigned new_disks);
// Receives the snapshots of an arriving machine, and stores at most `limit` bytes. `removed` has
// the IDs of removed snapshots, as in the machine's record.
void cluster_snapshots_receive(int socket, const struct machine_config *config, uint64_t limit,
                               const char *removed);
// Before a start from a replica: deletes this host's leftover copies of the snapshots in `removed`.
void cluster_snapshots_apply_removals(const struct machine_config *config, const char *removed);

// ---- restoring ----
// The machine's record requests a restore with NAME@EPOCH, where EPOCH is that of the machine's
// last start. Disks with a later epoch stay as they are, because the machine has run since the
// request. So a host that comes late, or repeats the restore, can't overwrite what the guest has
// written.

// Whether `request` has the form NAME@EPOCH, rather than being the path of a file.
bool cluster_restore_is_named(const char *request);
// Replaces the disks of a stopped machine. Returns 0 or -errno with a message.
int cluster_restore_disks(const struct machine_config *config, const char *request,
                          const char *runtime_dir, struct error *err);
// Call it before each start. Completes a restore that was interrupted. `request` may be NULL.
// `state` returns the file from which the machine continues, or "" if it boots.
int cluster_restore_before_start(const struct machine_config *config, const char *request,
                                 char state[PATH_MAX], struct error *err);
