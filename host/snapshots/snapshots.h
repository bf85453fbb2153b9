// Named snapshots of a machine, with its disks.
//
//   DIR/NAME/snapshots/SNAPSHOT/snapshot.json   the snapshot's record
//                              /state           memory and devices (migrate/snapshot/snapshot.h);
//                                               missing if only the disks were saved
//                              /0, 1, ...       the files that the machine writes to, or layers
//                                               with their changes (snapshot_layers.h)
//                              /*.sums          their checksums (snapshot_sums.h)
//                              /removed         removed, and waiting for its merge
//                                               (snapshot_tree.h)
//   DIR/NAME/snapshots/.partial                 a snapshot that is being made
//   DIR/NAME/snapshots/.merged                  a snapshot that is being deleted
//   DIR/NAME/snapshots/.present                 the snapshot that the disks come from
//   DIR/NAME/snapshots/.transfer                which snapshots have migrated (transfer_internal.h)
//   DIR/NAME/restoring                          files that an interrupted restore puts in place
//   DIR/NAME/restoring.partial                  files that a restore has begun to copy
//   DIR/NAME/restoring.disk0, ...               links to such copies, during a trial start
//
// DIR/NAME is the machine's data directory (saved_machine.h). The machine's disks never depend on a
// snapshot (docs/internals/snapshots.md).
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <time.h>

#include "base/control/control_client.h"
#include "base/error.h"
#include "host/guest/machine_freeze.h"
#include "vmm/config/machine_config.h"

// Where the snapshots of a machine are.
struct snapshot_home {
    const char *machine;
    const char *runtime_dir; // as for saved_machine_path()
    // Only for a cluster's machine (cluster/worker/cluster_snapshots.h): the directory that
    // replaces DIR/NAME, and the machine's configuration. The paths may be confined
    // (base/files/confined_path.h).
    const char *directory;
    const struct machine_config *config;
    // Only for the restore of a single host's machine.
    bool is_running, without_memory;
    bool with_hardware; // even without its memory, the machine gets the hardware of that time
    bool force;         // overwrite a file that has taken the place of a disk
    const struct machine_config *running; // the configuration of its process, if that is known
};
// The snapshot_home for a machine of this host.
#define SNAPSHOTS_OF(dir, name)                                                                    \
    (&(const struct snapshot_home){.runtime_dir = (dir), .machine = (name)})

// Whether `text` can name a snapshot. A name with '.' or '/' means a file instead.
bool snapshot_name_is_valid(const char *text);
// Whether the machine has the snapshot.
bool snapshot_is_saved(const struct snapshot_home *home, const char *name);
// Writes the path of a file of the snapshot to `out`, which has PATH_MAX bytes.
int snapshot_file_path(const struct snapshot_home *home, const char *name, const char *file,
                       char *out, struct error *err);

struct snapshot_copy {
    struct snapshot_home home;
    const char *name;
    char directory[PATH_MAX], partial[PATH_MAX]; // for messages
    int snapshots;                               // the directory of all snapshots, locked
    int layers;                                  // the lock that blocks merges
    int fd;                                      // the incomplete snapshot's directory
    int janitor;
    char parent[NAME_LIMIT + 1];
    json_t *parent_record; // NULL: the snapshot has no parent
    json_t *files;         // "path", and later "size" and "changed_ns"
    struct machine_config config;
    const struct machine_config *next; // set by the caller if the next start has other settings
    json_t *saved_disks;               // borrowed from the caller's struct machine_configs, or NULL
    bool has_state, was_running;
    bool no_command;   // set by the caller if the machine runs without its saved command
    bool is_elsewhere; // set by the caller if `home` is not the machine's own directory
};

// Prepares a snapshot: finds the files to copy, and waits for merges. Returns 0 or -errno
// with a message.
int snapshot_copy_begin(struct snapshot_copy *copy, const struct snapshot_home *home,
                        const struct machine_config *config, const char *name, struct error *err);
// Lets a machine copy its files while it runs, and its memory and devices if `memory` is set.
// The guest's file systems are frozen only for the last changes. `freeze` may be NULL.
int snapshot_copy_running(struct snapshot_copy *copy, struct control_client *client, bool memory,
                          struct machine_freeze *freeze, struct error *err);
// Copies the files of a machine that doesn't run. Fails if another process writes to them.
int snapshot_copy_stopped(struct snapshot_copy *copy, struct error *err);
// Makes the snapshot durable, and gives it its name; or removes it if `result` is an error. The
// machine can run meanwhile. Returns `result`, or -errno with a message.
int snapshot_copy_end(struct snapshot_copy *copy, int result, struct error *err);

// Reads a snapshot: its record, and the configuration that the machine had. Returns NULL with a
// message if there is none.
json_t *snapshot_read(const struct snapshot_home *home, const char *name,
                      struct machine_config *config, struct error *err);
// Returns the path in an entry of a record's "files", or NULL.
const char *snapshot_path_of(const json_t *file);
// Returns the number of a snapshot's copy of `path`, or -ENOENT with a message.
int snapshot_find_file(const json_t *record, const char *path, struct error *err);
// Reads all data of a snapshot, and checks the bases of its overlays. Returns 1 if the data matches
// its checksums, 0 if the snapshot is too old to have any, or -errno with a message.
int snapshot_verify(const struct snapshot_home *home, const char *name, struct error *err);
// Copies a file with its holes, or shares its blocks. The copy is durable when this returns 0;
// otherwise -errno with a message.
int snapshot_copy_file(const char *from, const char *to, struct error *err);
// The same for an open file.
int snapshot_copy_open_file(int from, const char *to, struct error *err);

struct snapshot_restore {
    struct snapshot_home home;
    int snapshots;  // the directory of all snapshots, locked
    json_t *record; // the marker: the "files" to replace, and the machine's next "description"
    struct machine_config continued; // the configuration that the guest resumes or boots with
    struct machine_config before; // the configuration that was current when the restore was planned
    json_t *notes;                // messages for the user about added and removed disks
    int *claims;                  // the machine's files, locked; 0 or below: none
    bool was_running;             // the machine was running when the snapshot was taken
    bool no_command;              // and without its saved command
    bool has_memory;              // the machine continues from saved memory
    bool is_committed;
    int janitor;
};

// Runs the checks of snapshot_restore_begin(), and writes nothing. Returns 0 or -errno with a
// message.
int snapshot_restore_check(const struct snapshot_home *home, const char *name, struct error *err);
// Plans the restore, and stages the snapshot's files next to the machine's. The machine keeps
// running, except while a qcow2 file is being copied. Returns 0 or -errno with a message.
int snapshot_restore_begin(struct snapshot_restore *restore, const struct snapshot_home *home,
                           const char *name, struct error *err);
// Runs a trial start (host/machines/machine_trial.h) with the staged files, after
// snapshot_restore_begin(). `trial` only says how the machine runs, and returns what is untried:
// the configuration, the files and the memory are those of the restore. Returns 0 or -errno with a
// message.
struct machine_trial;
int snapshot_restore_try(struct snapshot_restore *restore, struct machine_trial *trial,
                         struct error *err);
// Whether a cluster's machine has used the disks of this snapshot under a later epoch: 1, 0, or
// -errno with a message if that can't be determined. A restore in a cluster notes its "epoch" in
// its record.
int snapshot_has_run_since(const struct snapshot_home *home, const json_t *record, uint64_t epoch,
                           struct error *err);
// Locks the files that will be replaced. Returns 0 or -errno with a message.
int snapshot_restore_claim(struct snapshot_restore *restore, struct error *err);
// Moves the copies into place, after calling snapshot_restore_claim() if the caller hasn't. The
// caller holds the machine's migration record (saved_migration_open()), and the machine doesn't
// run. If this is interrupted, the machine has either all its current files or, after its next
// start, all those of the snapshot.
int snapshot_restore_commit(struct snapshot_restore *restore, struct error *err);
// Like snapshot_restore_commit(), for a single host's machine, which launch() then starts. If
// launch() fails, the machine gets its earlier files and configuration back. The message says
// whether this undo has worked.
int snapshot_restore_commit_and_launch(struct snapshot_restore *restore,
                                       int (*launch)(void *opaque, struct error *err), void *opaque,
                                       struct error *err);
// Unlocks the files, and removes the copies if they weren't used. Call it even after a failure.
void snapshot_restore_end(struct snapshot_restore *restore);
// Removes the copies that killed restores in a cluster have left beside a file.
void snapshot_remove_copies_of(const char *path);
// Does that for all writable disks of a cluster's machine, unless a committed restore needs the
// copies. The caller keeps other restores out.
void snapshot_remove_uncommitted_copies(const struct snapshot_home *home);
// Gives the user's file `path` the contents of the whole disk `staged`, which is beside it, and the
// stopped machine the configuration `next`. After a crash, snapshot_restore_finish() completes
// both, or neither has happened. The caller has locked the file. Returns 0 or -errno with a
// message.
int snapshot_restore_replace_disk(const struct snapshot_home *home, const char *path,
                                  const char *staged, const struct machine_config *next,
                                  struct error *err);
// Completes an interrupted restore. Call it before the machine's disks are used.
int snapshot_restore_finish(const struct snapshot_home *home, struct error *err);
// Like snapshot_restore_finish(), for a caller that doesn't hold the machine's migration record,
// and hasn't read its configuration yet. This also deletes the copies of a restore that was
// interrupted before its commit.
int snapshot_restore_recover(const struct snapshot_home *home, struct error *err);
// Lists or deletes (host/images/prune_list.h) what an interrupted snapshot or restore of a local
// machine left behind. Returns 0, or -EBUSY if another command is working on its snapshots.
struct prune_list;
int snapshot_prune(const struct snapshot_home *home, struct prune_list *list);
// Snapshots of ferry 0.2 identify their disks only by path. This gives a UUID to those disks that
// the machine no longer has. Call it before a disk is added, which may have the same path. Returns
// 0 or -errno with a message.
int snapshot_identify_removed_disks(const struct snapshot_home *home, struct error *err);
// Gives the disk at `path` its UUID in such snapshots, before that disk gets another path.
// Afterwards, `moved_to` gives that path to the snapshots that need the file as a read-only disk.
int snapshot_identify_disk(const struct snapshot_home *home, const char *path,
                           const struct disk_identity *identity, const char *moved_to,
                           struct error *err);

// Returns an array of {"name", "created", "created_ns", "bytes", "memory", "parent", "present"},
// oldest first, or NULL with a message.
json_t *snapshot_list(const struct snapshot_home *home, struct error *err);
// Returns an array of only the snapshots' names, or NULL with a message. The array includes the
// snapshots whose record is damaged or lost.
json_t *snapshot_list_names(const struct snapshot_home *home, struct error *err);
// Removes a snapshot immediately. Its files stay until they are merged. Returns 0 or -errno with a
// message.
int snapshot_discard(const struct snapshot_home *home, const char *name, struct error *err);
// How many removed snapshots aren't merged yet.
unsigned snapshot_count_unmerged(const struct snapshot_home *home);
// Merges removed snapshots into their children, and deletes them. The machine may be running.
// Returns 0 or -errno with a message.
int snapshot_merge(const struct snapshot_home *home, struct error *err);
// Calls snapshot_discard() and snapshot_merge().
int snapshot_remove(const struct snapshot_home *home, const char *name, struct error *err);
