// Shared folders that `ferry set` added. The machine's seed doesn't list them, so the guest only
// learns of them when `ferry wait --ready` or its equivalent runs after a start.
#pragma once

#include "vmm/config/machine_config.h"

#define ADDED_SHARE_PREFIX "share-" // starts the tag of each such folder

enum { ADDED_SHARES_WAIT_SECONDS = 120 }; // for the guest to boot

// Whether the machine has such a folder, and a guest agent that can mount it.
bool added_shares_need_mounting(const struct machine_config *config);
// Starts `ferry wait --ready` in the background for a machine that has just started. `runtime_dir`
// may be NULL. Returns 0 or -errno with a message.
int added_shares_mount_later(const char *runtime_dir, const char *name, struct error *err);
