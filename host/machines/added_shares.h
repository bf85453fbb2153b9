// Shared folders that `ferry set` added. They aren't in the machine's seed, so the host must tell
// the guest to mount them after a start.
#pragma once

#include "vmm/config/machine_config.h"

#define ADDED_SHARE_PREFIX "share-" // starts the tag of each such folder
// `ferry MOUNT_PROGRAM RUNTIME_DIR NAME` waits for the guest to boot and mounts the folders. It
// reports failures to the system log. An empty RUNTIME_DIR selects the default.
#define MOUNT_PROGRAM "__mount"

// Whether the machine has such a folder, and a guest agent that can mount it.
bool added_shares_need_mounting(const struct machine_config *config);
// Starts MOUNT_PROGRAM in the background. `runtime_dir` may be NULL. Returns 0 or -errno with a
// message.
int added_shares_mount_later(const char *runtime_dir, const char *name, struct error *err);
