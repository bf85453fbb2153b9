// Shared by the files of `ferry vm`.
#pragma once

#include <jansson.h>

#include "base/error.h"
#include "programs/ferry/options.h"
#include "vmm/config/machine_config.h"

struct vm_options {
    struct common_options common;
    const char *host;
    bool wait, cancel, all, keep_disks, all_disks, force, offline, yes;
    bool any_disks;   // a start uses the disks that it finds
    bool use_room;    // a start may use the room that the cluster keeps for a failure
    bool is_restart;  // and so may one that follows a stop
    bool shows;       // vm_await_state() shows what the machine waits for
    bool or_paused;   // a paused machine counts as running
    uint64_t timeout; // 0 or VM_TIMEOUT_UNSET: a minute
    bool no_command;  // for a machine of this host: boot without its saved command
};
#define VM_TIMEOUT_UNSET UINT64_MAX

// For commands that always wait, unless they are called as `ferry vm ...`.
#define VM_OPTION_WAIT                                                                             \
    FLAG_OPTION("wait", struct vm_options, wait,                                                   \
                "wait until the change is complete. Only `ferry vm` needs this option: without "   \
                "`vm`, ferry always waits",                                                        \
                .letter = 'w')
// --wait and --timeout, for commands with vm_options.
#define VM_OPTIONS_WAIT(until)                                                                     \
    FLAG_OPTION("wait", struct vm_options, wait, until, .letter = 'w'), VM_OPTION_TIMEOUT
#define OPTION_USE_ROOM(type, member)                                                              \
    FLAG_OPTION("use-room", type, member,                                                          \
                "go on even if that uses up the room that the cluster keeps for a failure",        \
                .scope = OPTION_IN_CLUSTER)
#define VM_OPTION_TIMEOUT                                                                          \
    TIMEOUT_OPTION("timeout", "TIME", struct vm_options, timeout, "how long to wait (60s)",        \
                   .implies = "wait", .scope = OPTION_IN_CLUSTER)

// Waits until the machine has that state, or, with `gone`, until it is deleted.
int vm_await_state(const struct vm_options *o, const char *name, const char *state, bool gone,
                   struct error *err);
// Waits until a clone or a restored machine runs: for a day while its disks are copied, but only
// briefly if no host can take it. `shows` is as in struct vm_options.
int vm_await_first_start(const struct common_options *common, const char *name, bool shows,
                         struct error *err);

// Calls a method that changes the desired state, such as "vm.stop". With o->wait, waits until the
// machine has `state`, or is "deleted".
int vm_change(const struct vm_options *o, const char *name, const char *method, const char *state,
              struct error *err);
// The same, and prints the machine's name.
int vm_change_and_print(const struct vm_options *o, const char *name, const char *method,
                        const char *state, struct error *err);
// Returns -EBUSY if the machine runs, and couldn't start again after a stop. With `for_restore`,
// its writable disks may be missing. Prints a note about what couldn't be tried.
int vm_check_restart(const struct common_options *common, const char *name, bool for_restore,
                     struct error *err);
// Returns a new array with a sentence about each deleted disk (host/machines/running_disks.h) of
// the machine. Returns NULL if there is none, or if the machine's host can't be asked.
json_t *vm_list_deleted_disks(const struct common_options *common, const char *name);
// Returns -ESTALE with a message if the machine has such a disk, which its end would lose.
int vm_refuse_deleted_disks(const struct common_options *common, const char *name,
                            struct error *err);

// Migrates a machine to o->host, or to the best host, and prints its name. Takes ownership of
// `params`, which has further parameters of vm.migrate.
int vm_migrate(const struct vm_options *o, const char *name, json_t *params, struct error *err);

struct set_options;
// Changes a machine of the cluster, and prints when that takes effect.
int vm_set(struct set_options *o, const char *name, struct error *err);
// Changes the settings of `ferry cpu`, in a running machine and in the store. `changes` are those
// of CPU_OPTIONS (programs/ferry/options/cpu_options.h). *running is set to whether the machine
// runs.
int vm_set_cpu_time(const struct common_options *common, const char *name, json_t *changes,
                    bool *running, struct error *err);

extern const struct subcommand vm_create, vm_declare_dead, vm_delete, vm_restore;
extern const struct subcommand vm_migrate_command;
