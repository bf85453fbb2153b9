// Checks whether this host can receive a machine from another host, and changes nothing
// (docs/internals/migration.md). Functions that return an int return 0, or -errno with a
// message.
#pragma once

#include "host/machines/start_request.h"
#include "vmm/runtime_dir.h"

// Does a dry run of a migration by SSH, with the configuration and the preview that `ferry migrate`
// has sent. Returns the plan with all obstacles as a new object. Modifies `request`, which can't
// start a machine afterwards.
json_t *incoming_check_preview(struct start_request *request, const json_t *config_json,
                               const json_t *preview);
// Copies each NIC's published ports from `source`, unless the NIC specifies its own, its network
// can't publish them, or another NIC now publishes one of them.
int incoming_keep_ports(struct machine_config *granted, const struct machine_config *source,
                        struct error *err);
// Checks that the machine can publish its ports.
int incoming_check_ports(const char *runtime_dir, const struct machine_config *config,
                         struct error *err);
// Checks that a machine may replace its old copy, whose record says `migration` (enum
// saved_migration).
int incoming_check_return(const char *name, int migration, struct error *err);
// Finds this host's old copy of an incoming machine by its UUID, and writes the copy's name, or "".
// Fails if any machine with that UUID hasn't left this host, or if the machines can't be listed.
int incoming_check_find_copy(const struct runtime_dir *dir, const char *runtime_dir,
                             const struct machine_config *config, char name[NAME_LIMIT + 1],
                             struct error *err);
// Returns a new JSON string that identifies this computer and its directory of machines, or NULL.
json_t *incoming_check_host_id(const char *runtime_dir);
// Returns a new JSON string that identifies this boot and network namespace. Processes with equal
// strings compete for the same ports.
json_t *incoming_check_network_stack(void);
// Appends an error's message to a plan's list of obstacles or notes.
void incoming_check_append(json_t *list, const struct error *err);
// Returns -EEXIST with a message for the source's user, who can also follow `remedy`. It contains
// no `ferry rm` command, which would delete the real machine if it were pasted on the source.
int incoming_check_refuse_name(const char *runtime_dir, const char *name, const char *remedy,
                               struct error *err);
