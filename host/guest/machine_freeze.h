// Freezes the file systems of a machine of this host: through QEMU's guest agent, which also runs
// the guest's hooks for databases, or else through ferry-guest.
#pragma once

#include "host/guest/guest_client.h"
#include "vmm/control/agent_client.h"

enum { MACHINE_FREEZE_MS = 20000 }; // the guest writes its caches to its disks meanwhile

struct machine_freeze { // initially zero
    struct agent_client *agent;
    struct guest_client *guest;
};

// Returns 0 or -errno with a message. The guest thaws even if this process is killed.
int machine_freeze_begin(struct machine_freeze *freeze, const struct runtime_dir *dir,
                         const char *name, struct error *err);
// Does nothing if the file systems aren't frozen.
void machine_freeze_end(struct machine_freeze *freeze);
