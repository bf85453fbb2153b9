// Shared by the files of `ferry vm`.
#pragma once

#include <jansson.h>

#include "base/error.h"
#include "programs/ferry/options.h"
#include "vmm/config/machine_config.h"

struct vm_options {
    struct common_options common;
    const char *host;
    bool wait, no_wait, cancel, all, keep_disks, all_disks, force, offline, quiet;
    bool no_trial;           // a restart continues if the host for its start can't be asked
    bool use_spare_capacity; // a start may use the capacity that the cluster keeps for a failure
    uint64_t timeout;        // 0 or VM_TIMEOUT_UNSET: the default
    bool no_command;         // for a machine of this host: boot without its saved command
};
#define VM_TIMEOUT_UNSET UINT64_MAX

// Commands wait by default. They accept --wait, which `ferry vm` needed in earlier versions.
#define OPTIONS_NO_WAIT(type, waits, doesnt_wait)                                                  \
    FLAG_OPTION("no-wait", type, doesnt_wait, "Return as soon as the cluster accepts the request", \
                .scope = OPTION_IN_CLUSTER),                                                       \
        FLAG_OPTION("wait", type, waits, NULL, .letter = 'w', .excludes = "no-wait")
#define VM_OPTIONS_NO_WAIT OPTIONS_NO_WAIT(struct vm_options, wait, no_wait)
#define OPTION_USE_SPARE(type, member)                                                             \
    FLAG_OPTION("use-room", type, member, "Allow using capacity reserved for failover",            \
                .scope = OPTION_IN_CLUSTER)
#define VM_OPTION_TIMEOUT                                                                          \
    TIMEOUT_OPTION("timeout", "TIME", struct vm_options, timeout, "Time to wait (default: 60s)",   \
                   .excludes = "no-wait", .scope = OPTION_IN_CLUSTER)

// Waits until the machine runs. A `timeout_ns` of 0 is a minute. With `shows`, it prints what the
// machine waits for.
int vm_await_running(const struct common_options *common, const char *name, uint64_t timeout_ns,
                     bool shows, struct error *err);
// Waits until a clone or a restored machine runs: for a day while its disks are copied, but only
// briefly if no host can take it. `shows` is as above.
int vm_await_first_start(const struct common_options *common, const char *name, bool shows,
                         struct error *err);

struct vm_request {
    const char *method; // "vm.stop", or another one that starts an operation
    json_t *params;     // besides the name, or NULL; vm_operate() takes ownership
    int call_ms;        // how long ferryd may take to accept the request; 0: the default
    uint64_t wait_ns;   // how long the operation may take; 0: a minute
    bool shows;         // as above
};

// Sends one request, and waits for its outcome unless o->no_wait is set. *has_cut_power says
// whether the guest was killed; it may be NULL. Returns 0 or -errno with a message.
int vm_operate(const struct vm_options *o, const char *name, const struct vm_request *request,
               bool *has_cut_power, struct error *err);
// Returns -EBUSY if the machine runs, and couldn't start again after a stop. Prints a note about
// what couldn't be tried.
int vm_check_restart(const struct common_options *common, const char *name, struct error *err);
// Warns if the machine has no host and none could run it, as happens after a mistyped pool name.
void vm_warn_if_no_host_fits(const struct common_options *common, const char *name);
// Warns of violated placement rules, and adds "protected" and "protection" from vm.explain to
// `object`. If that is NULL, prints the machine's protection as a note instead.
void vm_report_protection(const struct common_options *common, const char *name, json_t *object);
// Call this after a start. Warns about each disk that is still smaller than its configured size,
// because a machine boots even if a disk can't grow.
void vm_warn_of_small_disks(const struct common_options *common, const char *name);
// Returns a new array with a sentence about each deleted disk (host/machines/running_disks.h) of
// the machine. Returns NULL if there is none, or if the machine's host can't be asked.
json_t *vm_list_deleted_disks(const struct common_options *common, const char *name);
// Returns -ESTALE with a message if the machine has such a disk, which its end would lose.
int vm_refuse_deleted_disks(const struct common_options *common, const char *name,
                            struct error *err);

// Migrates a machine to o->host, or to the best host, and prints its name. Takes ownership of
// `params`, which has further parameters of vm.migrate.
int vm_migrate(const struct vm_options *o, const char *name, json_t *params, struct error *err);

// Returns the cluster's word for a restart policy of `ferry run`.
const char *vm_restart_policy(const char *policy);

// Applies a struct set_options to a cluster machine, and prints when each change takes effect.
int vm_set(const char *name, void *options, struct error *err);

extern const struct subcommand vm_create, vm_declare_dead, vm_delete;
extern const struct subcommand vm_migrate_command;

// Asks the user to type `name`, unless `yes` is set. The caller has printed the consequences.
// Returns 0, or -errno with a message.
int vm_confirm(bool yes, const char *name, struct error *err);
