// What remains of a machine when it has stopped: its configuration, its own disk, its UEFI
// variables and its seed. `ferry start` starts it again, and `ferry rm` removes all of it.
//
//   DIR/NAME/description.json   as `ferry inspect` prints it
//   DIR/NAME/description.next   the same for a machine that is migrating back
//   DIR/NAME/migration          whether the machine is now on another host
//   DIR/NAME/disks.json         the machine's part of the inventory of disks
//                               (host/disks/inventory.h)
//   DIR/NAME/kernel, initrd     the images that came with the machine from another host
//   DIR/NAME/command            what each start runs (host/machines/saved_command.h)
//   DIR/NAME/hold               if not empty, prevents --rm from removing the machine
//   DIR/NAME/...                the machine's own files
//
// DIR is "machines" in the data directory (base/files/data_dir.h). If a runtime directory was
// chosen, and no data directory, it is ".machines" in the runtime directory. So machines of
// separate runtime directories never share files.
//
// The caller must have claimed the machine's name with runtime_machine_claim(), unless a function's
// comment says "Needs no claim".
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>

#include "base/error.h"
#include "host/disks/inventory.h"
#include "host/images/image_store.h"
#include "host/machines/machine_location.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// Writes the path of a machine's data directory, or of a file in it, to `out`, which has PATH_MAX
// bytes. `runtime_dir` is the command's option, and may be NULL. `file` may be NULL. Returns 0, or
// -errno with a message: -EPERM if other users can write there.
int saved_machine_path(const char *runtime_dir, const char *name, const char *file, char *out,
                       struct error *err);
// The same for DIR itself, which is the root of the inventory.
int saved_machine_root(const char *runtime_dir, char *out, struct error *err);
// The same for a directory beside DIR.
int saved_machine_sibling(const char *runtime_dir, const char *name, char *out, struct error *err);
// Calls inventory_note_files(), and only logs a failure, because a machine also has to start on a
// full file system. Needs no claim.
void saved_machine_note_files(const char *runtime_dir, const char *name);
// The same for the disk at `path` alone.
void saved_machine_note_file(const char *runtime_dir, const char *name, const char *path);
// Whether the machine is saved. Needs no claim.
bool saved_machine_exists(const char *runtime_dir, const char *name);
// Whether the machine has a data directory. An interrupted `ferry run` or `ferry rm` can leave one
// without a configuration. Needs no claim.
bool saved_machine_has_directory(const char *runtime_dir, const char *name);
// Whether the machine has files of its own, such as a disk. Needs no claim.
bool saved_machine_has_files(const char *runtime_dir, const char *name);
// Whether a command is creating the machine at this moment. Needs no claim.
bool saved_machine_is_being_created(const char *runtime_dir, const char *name);
// Makes the data directory of a new machine, which decides which of two commands gets the name.
// Needs no claim. Returns 0 or -errno with a message: -EEXIST from saved_machine_refuse_name().
int saved_machine_reserve(const char *runtime_dir, const char *name, struct error *err);
int saved_machine_refuse_name(const char *runtime_dir, const char *name, struct error *err);

// Saves the configuration, and replaces an earlier one. The file is durable when this returns 0.
// The directory must exist: see saved_migration_open().
int saved_machine_write(const char *runtime_dir, const struct machine_config *config,
                        struct error *err);
// Stages the configuration of a returning machine. Its other files are staged with this suffix too.
#define SAVED_NEXT ".next"
int saved_machine_write_next(const char *runtime_dir, const struct machine_config *config,
                             struct error *err);
// Deletes the staged files.
void saved_machine_discard_next(const char *runtime_dir, const char *name);
// Replaces the old copy's files with the staged ones, and saved_machine_sync() makes that durable.
// Both return 0 or -errno with a message.
int saved_machine_use_next(const char *runtime_dir, const char *name, struct error *err);
int saved_machine_sync(const char *runtime_dir, const char *name, struct error *err);
// Reads this host's configuration of an incoming machine that was here before. Returns false if
// there is none. Needs no claim.
bool saved_machine_read_same(const char *runtime_dir, const struct machine_config *config,
                             struct machine_config *saved);
// Changes the configuration: reads it into `config`, calls edit(), checks the result and saves it.
// The change applies at the next start, so the machine may be running. Needs no claim. Returns 0 or
// -errno with a message.
int saved_machine_edit(const char *runtime_dir, const char *name, struct machine_config *config,
                       int (*edit)(struct machine_config *config, void *opaque, struct error *err),
                       void *opaque, struct error *err);
// Replaces `config`, which may be {0}, with the saved configuration. The caller frees it even after
// a failure. Returns 0, or -errno with a message: -ENOENT if there is none. Needs no claim.
int saved_machine_read(const char *runtime_dir, const char *name, struct machine_config *config,
                       struct error *err);
// Removes the machine's data, and the disks that ferry has made for it. Returns 0, even if there is
// none, or -errno with a message: -EBUSY if the machine is being created, or runs with another
// runtime directory, or its disk is in use, or another machine needs one of its files.
int saved_machine_remove(const char *runtime_dir, const char *name, struct error *err);
// Like saved_machine_remove(), but also removes the logs of the stopped machine, and claims the
// name itself. Returns 0 or -errno with a message: -EBUSY if the machine is running.
int saved_machine_remove_whole(const struct runtime_dir *dir, const char *runtime_dir,
                               const char *name, struct error *err);
// Sets or clears the hold on a machine whose disk has the only copy of a command's results. A held
// machine survives --rm, even after a crash, and becomes permanent at its next start. Only the
// first call needs free space. Returns 0 or -errno with a message. Neither function needs a claim.
int saved_machine_hold(const char *runtime_dir, const char *name, bool is_held, struct error *err);
bool saved_machine_is_held(const char *runtime_dir, const char *name);
// Whether this host can remove a temporary machine whose process exited. After a migration, that
// requires the target to have confirmed the start, and the machine to have left nothing but
// outdated copies that ferry created. Needs no claim.
bool saved_machine_is_disposable(const char *runtime_dir, const char *name);
// Calls visit() for each machine that has a data directory, in the order of their names, until it
// returns non-zero.
// Needs no claim.
int saved_machine_list(const char *runtime_dir, int (*visit)(const char *name, void *opaque),
                       void *opaque, struct error *err);
// Finds the first machine with this UUID whose name sorts after `after`, which may be "", and reads
// its configuration as saved_machine_read() does. Returns 1, 0 if there is no such machine, or
// -errno with a message. Needs no claim.
int saved_machine_find_copy(const char *runtime_dir, const struct uuid *uuid, const char *after,
                            struct machine_config *config, struct error *err);

// Calls inventory_open() for this host's machines. Needs no claim.
int saved_machine_inventory(const char *runtime_dir, const char *name, unsigned flags,
                            struct inventory *inventory, struct error *err);
// Calls inventory_find_former_number().
int saved_machine_find_former_disk(const char *runtime_dir, const char *name, const char *path);
// Deletes the templates that have lost their last clone or their snapshot. After a failure, the
// next call tries again. The inventory must not be locked. Needs no claim.
void saved_machine_collect_templates(const char *runtime_dir);
// Opens the inventory, and makes the image store consult it before removing an image. Needs no
// claim.
int saved_machine_protect_images(const char *runtime_dir, struct inventory *inventory,
                                 struct image_store *store, struct error *err);
// Calls inventory_delete(), unless the machine is migrating. Needs no claim.
int saved_machine_delete_disk(const char *runtime_dir, const struct inventory *inventory,
                              struct inventory_machine *machine, struct inventory_disk *disk,
                              bool is_requested, struct error *err);
// Fails if a stopped machine's files may be older copies: it has migrated away, or their storage
// isn't mounted.
int saved_machine_check_current(const char *runtime_dir, const char *name, struct error *err);
// Refuses to replace a file that another machine may use, even a stopped machine: -EBUSY with a
// message. `name` is the machine that replaces it. Needs no claim.
int saved_machine_check_file(const char *runtime_dir, const char *name, const char *path,
                             struct error *err);

// ---- a machine runs only once ----
// To find out whether a command may act on a machine, use machine_location_require().

// Opens the migration record for the machine's process, which can't open files later, and locks it
// until the descriptor is closed. Claiming the name isn't enough: a claim only covers one runtime
// directory, and several runtime directories can share the same data directory. `create`: create
// the record even if there is no such machine yet. Returns a descriptor or -errno with a message:
// -EBUSY if the machine runs with another runtime directory.
int saved_migration_open(const char *runtime_dir, const char *name, bool create, struct error *err);
// Returns the state in the migration record, as migration_record_read() does. Needs no claim.
enum saved_migration saved_migration_read(const char *runtime_dir, const char *name);
enum saved_migration saved_migration_read_details(const char *runtime_dir, const char *name,
                                                  struct outgoing_record **outgoing);
// Cancels the pending restart of a stopped machine, by recording that a user has stopped it. Needs
// no claim. Returns false if the machine has no restart policy, or runs.
bool saved_machine_stop_restarts(const char *runtime_dir, const char *name);
// Lets a stopped machine start at the next boot as if it hadn't been stopped.
void saved_machine_forget_stop(const char *runtime_dir, const char *name);
