// Stops a machine with its memory in a file, and continues it later, as `virsh managedsave` and
// `virsh save` do. The disks aren't copied, so the memory is only valid until they change.
//
//   DIR/NAME/memory        a snapshot's file (migrate/snapshot/snapshot.h), unless the user has
//                          named another one
//   DIR/NAME/memory.json   the configuration with which the machine ran, and its disks' stamps
//
// The machine's process writes the first file, so files and networks only come from the second one.
// Functions that return an int return 0, or -errno with a message.
#pragma once

#include "vmm/runtime_dir.h"

enum saved_memory_place { SAVED_MEMORY_NONE, SAVED_MEMORY_OWN_FILE, SAVED_MEMORY_USERS_FILE };

struct saved_memory {
    const struct runtime_dir *dir;
    const char *runtime_dir; // as for saved_machine_path()
    const char *machine;
    const char *path; // NULL: the machine's own file
    // How the guest continues. If neither is set, it keeps its state.
    bool runs, stays_paused;
    bool no_command; // continue without the command of `ferry run --detach`
};

enum saved_memory_place saved_memory_find(const char *runtime_dir, const char *machine);
// Stops the machine. After a failure, it continues as before.
int saved_memory_write(const struct saved_memory *request, struct error *err);
// Starts the machine from its memory, which can't be used again afterwards.
int saved_memory_continue(const struct saved_memory *request, struct error *err);
// Deletes the machine's own file. A user's file stays, but becomes invalid.
int saved_memory_discard(const char *runtime_dir, const char *machine, struct error *err);
// Fails with -EBUSY if the machine has saved memory, which would resume with its former disks.
int saved_memory_admit_disk_change(const char *runtime_dir, const char *machine, struct error *err);
// Call this before the guest boots. Fails if the machine has its own file, and otherwise discards.
int saved_memory_admit_boot(const char *runtime_dir, const char *machine, struct error *err);
