// Copies the snapshots of a migrating machine (docs/internals/migration.md). Each side is a
// separate process, with a socket to the machine's process (migrate/snapshot_carrier.h), to which
// it also reports errors.
//
// The source sends the contents as the guest saw them, and never files in ferry's own formats or
// paths for the target to use. The target writes the layers, the checksums and the record itself.
// No message makes the target delete or overwrite anything that it had before.
#pragma once

#include "base/sandbox/helper_process.h"
#include "host/snapshots/snapshots.h"

// The permissions that the helpers of both sides need to find and change a machine's files.
#define SNAPSHOT_HELPER_RIGHTS                                                                     \
    .variables = "FERRY_DATA_DIR FERRY_IMAGE_DIR XDG_DATA_HOME XDG_RUNTIME_DIR HOME",              \
    .calls = CALLS_FILES, .capabilities = HELPER_FILE_ACCESS | UINT64_C(1) << CAP_FOWNER

// Starts a helper that is the source's side for a machine of this host. Returns as helper_start().
int snapshot_send_start(const char *runtime_dir, const char *machine, int *socket,
                        struct error *err);
// The source's side. Returns when the migration has finished. `home` is NULL for a machine that
// can't have snapshots.
void snapshot_send_serve(int socket, const struct snapshot_home *home);
// Reads these entries of snapshot_list() in full, and returns the bytes to send. Ignores errors.
uint64_t snapshot_send_measure(const struct snapshot_home *home, const json_t *list);
// Whether this entry of snapshot_list() no longer migrates, because another host removed it.
bool snapshot_transfer_is_stale(const struct snapshot_home *home, const json_t *snapshot);
// Returns a new array with the IDs of the snapshots that the user has removed, and of which other
// hosts may have copies.
json_t *snapshot_transfer_list_removed(const struct snapshot_home *home);
// Returns the snapshot's ID if it has migrated to this host, in which case other hosts may have
// copies. Otherwise returns 0.
uint64_t snapshot_transfer_find_arrived(const struct snapshot_home *home, const char *name);
// The target's side. `config` is the arriving machine with this host's paths. At most `limit` bytes
// are stored. `removed` is NULL, or a list as from snapshot_transfer_list_removed(). It must come
// from a trusted source (a user logged in to this host, or the cluster's record), because those
// snapshots are removed here first. If the migration fails, all other changes are undone before
// this function returns.
void snapshot_receive_serve(int socket, const struct snapshot_home *home,
                            const struct machine_config *config, uint64_t limit,
                            const json_t *removed);

// Whether all of the machine's snapshots on this host were sent when it migrated away.
bool snapshot_transfer_has_sent_all(const struct snapshot_home *home);
// Like snapshot_transfer_has_sent_all(), but locks the snapshots first. The caller closes *lock
// unless it is negative. Returns 0, or -errno with a message: -EPERM if a snapshot has stayed
// behind.
int snapshot_transfer_lock_sent(const struct snapshot_home *home, int *lock, struct error *err);
// For a machine that arrives without a migration: removes this host's copies of the snapshots whose
// IDs are in `removed`, as a migration would. It doesn't merge their layers, and ignores errors.
void snapshot_receive_removals(const struct snapshot_home *home, const json_t *removed);
