// Starts machines for the commands: sends a start request to ferry-machine (machine_program.h).
//
// With request->command, that program replaces the calling process, and the functions return only
// if that fails. Otherwise the machine gets a new process, in a session of its own. In that case
// the functions return when the machine runs, after request->started(), or when its start has
// failed. They return an exit status. If ferry itself fails, `err` has the message.
#pragma once

#include "host/machines/receive_request.h"
#include "host/machines/start_request.h"

// The values of --sandbox, as indexes into its names. The option is an int in each command that
// starts a machine.
enum sandbox_choice { SANDBOX_ON, SANDBOX_OFF };
extern const char *const sandbox_choice_names[];
#define OPTION_SANDBOX(type, member, ...)                                                          \
    CHOICE_OPTION("sandbox", "on|off", sandbox_choice_names, type, member,                         \
                  "Sandbox the machine's process; turn off for debugging (default: on)",           \
                  __VA_ARGS__)
#define OPTION_MEMORY_MARGIN(...)                                                                  \
    CALL_OPTION("ram-margin", "SIZE|off", host_memory_set_margin, HOST_MEMORY_MARGIN_HELP,         \
                __VA_ARGS__)

// Starts a new machine from a complete configuration, which the caller has checked.
int machine_spawn(const struct machine_config *config, const struct start_request *request,
                  struct error *err);
// Starts a saved machine again, unless it may run on another host.
int machine_spawn_saved(const char *name, const struct start_request *request, struct error *err);
// Starts a machine from the snapshot in the file `path`, as machine_launch_snapshot() does.
int machine_spawn_snapshot(const char *path, const struct start_request *request,
                           struct error *err);
// The same with this host's configuration of the machine that has written the file.
int machine_spawn_with_memory(const struct machine_config *config, const char *path,
                              const struct start_request *request, struct error *err);
// Waits for machines from other hosts (receiver_command.h). Needs receiver->request.command.
int machine_spawn_receiver(const struct receiver *receiver, struct error *err);
// Sends the member "trial" of a start request, for machine_trial_run(). Returns 0 or -errno with a
// message. The caller releases *answer, which may be NULL.
int machine_spawn_trial(const char *runtime_dir, json_t *trial, json_t **answer, struct error *err);
