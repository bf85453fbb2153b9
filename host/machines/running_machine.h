// Describes a running machine without trusting its process. The process says which devices the
// guest has now. All else comes from this host's records (docs/internals/gate.md).
//
// Functions return 0 or -errno with a message.
#pragma once

#include "base/control/control_client.h"
#include "vmm/config/machine_offer.h"

// Asks the process for its configuration. Free `offer` even after a failure.
int running_machine_ask(struct control_client *machine, struct machine_offer *offer,
                        struct error *err);

// Calls "query", and replaces the name, the UUID and the process ID in the answer by those that
// this host knows. The caller owns *summary after a success.
int running_machine_query(struct control_client *machine, const char *name, int timeout_ms,
                          json_t **summary, struct error *err);

// Whether the machine with this summary runs another program than a restart would give it: one of
// another version, or one whose file has been replaced.
bool running_machine_is_outdated(const json_t *summary);

// Devices that the process reports, and of which this host has no evidence.
struct unknown_devices {
    struct error disk, nic; // each holds an error if such a device was left out
};

// Fills `config`, which the caller frees even after a failure. Without a run record, the saved
// configuration is used. Returns -ENODATA if there is neither.
int running_machine_describe(struct control_client *machine, const char *runtime_dir,
                             const char *name, struct machine_config *config,
                             struct unknown_devices *unknown, struct error *err);
// Like running_machine_describe(), for `ferry migrate`. A NIC without a record is
// connected like the NIC with its number in `options`.
int running_machine_describe_with(struct control_client *machine, const char *runtime_dir,
                                  const char *name, const struct machine_config *options,
                                  struct machine_config *config, struct unknown_devices *unknown,
                                  struct error *err);
