// Ends a machine of this host at once, even if its process doesn't cooperate.
#pragma once

#include "vmm/runtime_dir.h"

// Kills the machine and waits until its process has ended. Returns 0, or -errno with a message.
int kill_machine(const struct runtime_dir *dir, const char *name, struct error *err);
