// The inventory of a host's disks: their files, their states, who has made them and who needs them
// (docs/internals/inventory.md). There is no index that could be out of date. The inventory is read
// each time from the data directories of the machines:
//
//   ROOT/NAME/description.json           the disks that the machine uses
//   ROOT/NAME/migration                  those that it had when it left (migration_record.h)
//   ROOT/NAME/disks.json                 what these two don't say, such as detached disks
//   ROOT/NAME/disk*                      files that nothing else mentions
//   ROOT/NAME/memory.json                the disks that saved memory needs (saved_memory.h)
//   ROOT/NAME/snapshots/*/snapshot.json  the bases and read-only disks that snapshots need
//
// Unless they say otherwise, functions return 0, or -errno with a message.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>

#include "host/disks/disk_rules.h"
#include "host/disks/migration_record.h"
#include "vmm/config/machine_config.h"
#include "vmm/disks/disk_stamp.h"

#define INVENTORY_FILE "disks.json"

// Tells a file from a later one at its path, even after writes, a rename or a boot. All zero:
// unknown.
struct inventory_file_id {
    uint64_t inode;
    uint64_t born_ns; // since 1970, because inodes are reused; 0: the file system doesn't say
};

// One copy of a disk.
struct inventory_disk {
    struct disk_identity identity;
    char *path;
    char *base;  // NULL: none
    char *mount; // the mount point of its file system; NULL: unknown, or never missing
    // The allowed backing files of a qcow2 disk, as an array. NULL: the disk is raw.
    json_t *backing;
    int number;             // the N of "diskN"; -1 if the configuration doesn't list the disk
    uint32_t former_number; // 1 + the number that it has or had; 0: unknown
    uint32_t slot;          // the PCI slot that it has or had; 0: unknown
    enum disk_state state;
    struct disk_stamp stamp;       // taken when the machine left, or detached the disk
    struct inventory_file_id file; // the file that the machine has last had at `path`
    bool made_by_ferry, read_only;
    uint32_t next_state; // the history state of an incoming migration's copy; 0: none
    bool is_missing;
    bool is_hung;      // its storage didn't respond, so only the recorded facts are known
    bool is_touched;   // an old copy, but its state is unknown because of DISK_TOUCHED
    bool is_outdated;  // by `ferry disk outdate`: the user has chosen the other copy
    bool is_forgotten; // removed by `ferry disk rm`, but perhaps still in the configuration
};

struct inventory_machine {
    char name[NAME_LIMIT + 1];
    char *directory;
    enum saved_migration migration;
    struct outgoing_record *outgoing; // NULL: none
    struct inventory_disk *disks;
    size_t disk_count, disk_capacity;
    json_t *snapshots;      // the snapshots' names
    json_t *needs;          // other needed files, such as the kernel: [{"path", "user", "as"}]
    struct error damage;    // the error from an unreadable file; code 0 if there is none
    bool has_unknown_needs; // the unreadable file is the configuration or a snapshot's record
    bool has_only_paths;    // it was read with INVENTORY_ONLY_PATHS
    bool skips_hung;        // don't access its disks if their storage is unresponsive
    bool is_unreachable;    // its directory is a link, whose storage may not be mounted
};

// Initialize with {0}. The struct owns everything that it points to.
struct inventory {
    char *root;
    int lock;        // the descriptor that holds the lock; 0: not locked
    bool is_dry_run; // inventory_delete() stops after its checks
    struct inventory_machine *machines;
    size_t machine_count, machine_capacity;
};
#define auto_inventory __attribute__((cleanup(inventory_close)))

// ---- reading (inventory.c) ----

enum inventory_flags {
    // Blocks changes by other processes until inventory_close(). Take this lock last, and don't
    // fork.
    INVENTORY_LOCK = 1,
    INVENTORY_AWAY = 2,       // also read the machines that are not on this host
    INVENTORY_EVERYTHING = 4, // read all machines, and their snapshots
    // Doesn't look at the disks' files, whose storage may hang. Only the recorded paths are valid
    // then: those of disks, bases, backing files, mount points and needs.
    INVENTORY_ONLY_PATHS = 8,
    // Doesn't wait for unresponsive storage (see `is_hung`). Reading other machines implies this.
    INVENTORY_SKIP_HUNG = 16,
};
// Reads the machine `name`, which may be NULL, and those that the flags add. Damaged files of
// machines are not an error. Close the inventory even after a failure.
int inventory_open(struct inventory *inventory, const char *root, const char *name, unsigned flags,
                   struct error *err);
// Only takes the lock, on the open directory ROOT. Returns a descriptor that holds it, or -errno.
int inventory_lock_root(int root);
void inventory_unlock(struct inventory *inventory);
void inventory_close(struct inventory *inventory);
// These two return NULL if nothing matches. `machine` may be NULL.
struct inventory_machine *inventory_find_machine(const struct inventory *inventory,
                                                 const char *name);
struct inventory_disk *inventory_find_file(const struct inventory_machine *machine,
                                           const char *path);
// Returns the entry for `path`, and sets its base, which may be NULL. A missing entry is added as a
// current raw disk that the user has made, which invalidates pointers to other entries. Returns
// NULL if out of memory.
struct inventory_disk *inventory_add_file(struct inventory_machine *machine, const char *path,
                                          const char *base);
// The same for a disk of a configuration, with its format, access and slot.
struct inventory_disk *inventory_add_disk(struct inventory_machine *machine,
                                          const struct disk_config *config);
// Describes a disk's files for reading. The strings stay the entry's.
struct disk_config inventory_files_of(const struct inventory_disk *disk);
// Fails with -ETIMEDOUT if one of the machine's disks is hung. Such a machine can't be changed,
// because its disks' states are incomplete.
int inventory_check_responsive(const struct inventory_machine *machine, struct error *err);
// Writes the machine's disks.json durably. The inventory must be locked.
int inventory_save(const struct inventory *inventory, const struct inventory_machine *machine,
                   struct error *err);

// Whether two paths lead to one file. `other` may be NULL.
bool inventory_is_same_file(const char *path, const char *other);
// Whether this is a file name that ferry uses for disks in a machine's directory.
bool inventory_is_disk_name(const char *name);
// Whether a path, perhaps of another host, looks like that of a disk in a machine's directory.
bool inventory_is_disk_path(const char *path);
// Whether a path leads into the machine's directory, or names a link there.
bool inventory_is_inside(const struct inventory_machine *machine, const char *path);
// Writes the temporary path for an incoming copy with this identity, which will later replace
// `path`. Returns `out`, which is empty if the path is too long.
const char *inventory_staging_path(const char *path, const struct disk_identity *identity,
                                   char out[PATH_MAX]);

// Keeps deletions out while `config` replaces the saved configuration, if it adds disks: locks the
// inventory, which the caller closes afterwards. Fails with -ENOENT if a deletion has come first.
int inventory_hold_added(struct inventory *inventory, const char *root,
                         const struct machine_config *config, struct error *err);

// ---- questions; they need INVENTORY_EVERYTHING (inventory_report.c) ----

enum { INVENTORY_NAME_SIZE = NAME_LIMIT + NAME_MAX + 2 };
// Writes "web/disk0", or "web/FILE" for a disk that isn't in the configuration. Returns `out`.
const char *inventory_name_disk(const struct inventory_machine *machine,
                                const struct inventory_disk *disk, char out[INVENTORY_NAME_SIZE]);
// Finds a disk by the name from inventory_name_disk(), its UUID or its path. Fails if several disks
// match.
int inventory_find(const struct inventory *inventory, const char *reference,
                   struct inventory_machine **machine, struct inventory_disk **disk,
                   struct error *err);
// Returns [{"path", "user"}] for all machines other than `except`, or NULL if out of memory.
json_t *inventory_list_needs(const struct inventory *inventory,
                             const struct inventory_machine *except);
// Fails with -EBUSY if a configuration or a snapshot can't be read, because it may need any file.
// The machine `except`, which may be NULL, doesn't count.
int inventory_check_readable(const struct inventory *inventory,
                             const struct inventory_machine *except, struct error *err);
// Fails with -EBUSY if a machine, an overlay or a snapshot needs the file, or may do so.
int inventory_check_unneeded(const struct inventory *inventory, const char *path,
                             const struct inventory_machine *except, struct error *err);
// Fails with -EBUSY if an overlay or a snapshot relies on the file's present contents, or may do
// so.
int inventory_check_not_base(const struct inventory *inventory, const char *path,
                             struct error *err);
// Fails with -EBUSY if another machine is known to need a file that would be deleted with this
// machine.
int inventory_check_independent(const struct inventory *inventory,
                                const struct inventory_machine *machine, struct error *err);
// Whether a disk that no configuration names is in use, because of a live-only hot plug.
bool inventory_is_plugged(const struct inventory_machine *machine,
                          const struct inventory_disk *disk);
// The check_unneeded() callback for struct image_store, with the inventory as `opaque`.
int inventory_check_image(const void *opaque, const char *path, struct error *err);
// These return new JSON values: one disk, all disks, and all problems as [{"name", "problem"}].
json_t *inventory_describe(const struct inventory *inventory,
                           const struct inventory_machine *machine,
                           const struct inventory_disk *disk);
json_t *inventory_list(const struct inventory *inventory);
json_t *inventory_list_problems(const struct inventory *inventory);

// ---- bases (inventory_bases.c) ----

// Whether a qcow2 disk still uses its backing files, which `qemu-img rebase` can change.
bool inventory_needs_backing(const struct inventory_disk *disk);
// Whether the disk is based on the file at `path`.
bool inventory_is_overlay_of(const struct inventory_disk *disk, const char *path);
// Whether the disk at `path` needs its base, which may be NULL. A reflink copy doesn't.
// This function and the next assume that a disk on unresponsive storage needs its files.
bool inventory_needs_base(const char *path, const char *base);
// Fails with -EBUSY if `config` writes to a user's file on which an overlay or a snapshot is based.
int inventory_check_bases(const char *root, const struct machine_config *config, struct error *err);

// ---- mount points (inventory_mounts.c) ----

bool inventory_is_mount_point(const char *path);
// Sets `mount` of the machine's disks, and returns whether one has changed. A disk whose storage
// isn't mounted keeps its mount point.
bool inventory_update_mounts(const struct inventory_machine *machine);
// After a forced start: takes the files that lie in the mount points for the machine's disks.
int inventory_forget_mounts(const char *root, const char *name, struct error *err);
// Fails with -ENODEV if the disk's storage isn't mounted, even if a file has the disk's path,
// and with -ETIMEDOUT if the disk is hung.
int inventory_check_storage(const struct inventory_disk *disk, struct error *err);
// The same for those disks of a saved machine whose files exist, and which `config` has. NULL
// stands for the machine's configuration.
int inventory_check_storages(const char *root, const char *name,
                             const struct machine_config *config, struct error *err);
// Fails with -ENODEV if a new file at `path` would be in the empty mount point of any machine's
// disk.
int inventory_check_mounted(const char *root, const char *path, struct error *err);

// ---- which file is the disk (inventory_files.c) ----

// Both return all zero for anything but a regular file.
struct inventory_file_id inventory_file_id_of(int fd);
struct inventory_file_id inventory_read_file_id(const char *path);
// Records the mount points of a saved machine's disks. If the machine has snapshots, or a disk has
// moved, also records that the files which are at the disks' paths now are these disks.
// Unless `only` is NULL, that holds only for the file at this path.
int inventory_note_files(const char *root, const char *name, const char *only, struct error *err);
// Whether the file at the disk's path isn't known to be that disk. A missing file is no other one.
bool inventory_is_other_file(const struct inventory_machine *machine,
                             const struct inventory_disk *disk);

// ---- changes (inventory_changes.c) ----

// Refuses incomplete copies among the disks of `config`, and disks whose storage isn't mounted.
// Without `force`, it also refuses to write to a user's file whose machine is on another host.
int inventory_check_usable(const char *root, const struct machine_config *config, bool force,
                           struct error *err);
// Whether another copy of a disk may have newer data than a copy in this state.
static inline bool disk_state_may_be_outdated(enum disk_state state)
{
    return state != DISK_STATE_CURRENT && state != DISK_STATE_DETACHED &&
           state != DISK_STATE_SHARED;
}
// Gives `config` the known identities of its disks before a saved machine starts. If the start is
// forced because the machine may be on another host, each identity gains a new history state, which
// isn't saved until inventory_take_back().
int inventory_take(const char *root, struct machine_config *config, struct error *err);
// Saves those identities. Call it just before the guest runs, so that a forced start that fails
// leaves the old copies as they were.
int inventory_take_back(const char *root, const struct machine_config *config, struct error *err);

enum inventory_admission {
    ADMIT_FORCE = 1, // as for inventory_check_usable()
    ADMIT_LATER = 2, // nothing is written yet, so the checks of writers wait for the start
};
// Each disk that a machine gets passes here: by `ferry run`, `ferry set`, hot plug, a restore or
// libvirt. `config` has the machine's name, and the new disks or all of them. A disk that the
// machine has or had gets back its identity, its base and its PCI slot, as far as `config` doesn't
// have them. Other disks get a new identity. Refuses an overlay whose base is unknown, and what
// inventory_check_usable() and inventory_check_bases() refuse.
int inventory_admit(const char *root, struct machine_config *config, unsigned flags,
                    struct error *err);
// Returns the number that the disk at `path` had when the machine last had it, or -1. The guest
// sees the number as the disk's serial number, so a disk that comes back gets it if it is free.
int inventory_find_former_number(const char *root, const char *name, const char *path);
// Whether the user may have put another disk at the path of this detached one.
bool inventory_may_be_replaced(const struct inventory_disk *disk);
// Records that these disks are attached to the machine.
int inventory_attach(const char *root, const char *name, const struct machine_config *added,
                     struct error *err);
// Records that `disk`, from an earlier reading of the inventory, is at the path `to` now.
int inventory_note_move(const char *root, const char *name, const struct inventory_disk *disk,
                        const char *to, struct error *err);
// Call this before `config` replaces the saved configuration. Records the disks that `config` no
// longer has, and the histories of the others.
int inventory_detach_others(const char *root, const struct machine_config *config,
                            struct error *err);

// The following functions need INVENTORY_LOCK and INVENTORY_EVERYTHING. For a machine that isn't
// here, the caller also holds the lock of its migration record, so that no copy is arriving.
//
// Deletes a copy if the rules allow it. `is_requested`: a user has asked for the deletion. A user's
// own file is then removed from the inventory, but not deleted.
int inventory_delete(const struct inventory *inventory, struct inventory_machine *machine,
                     struct inventory_disk *disk, bool is_requested, struct error *err);
// Declares that a copy is old, whatever has happened to it so far.
int inventory_outdate(const struct inventory *inventory, const struct inventory_machine *machine,
                      struct inventory_disk *disk, struct error *err);
// Whether removing the machine deletes this disk. The user's files are kept, and so is a file on
// shared storage that the machine still uses on another host.
bool inventory_deletes_with(const struct inventory_machine *machine,
                            const struct inventory_disk *disk);
// Checks that the machine can be removed along with the disks that ferry created for it. With
// `is_running`, the disks' locks are ignored, because the machine's own process still holds them.
int inventory_check_removal(const struct inventory *inventory,
                            const struct inventory_machine *machine, bool is_running,
                            struct error *err);
// Deletes the disks that ferry has made for the machine, and the machine's directory. `record` is
// as for disk_files_delete_directory().
int inventory_remove_machine(const struct inventory *inventory,
                             const struct inventory_machine *machine, int *record,
                             struct error *err);
