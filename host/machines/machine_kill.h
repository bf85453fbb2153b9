// Stops a machine of this host immediately, even if its process doesn't cooperate.
#pragma once

#include "vmm/runtime_dir.h"

// Kills the machine and waits until its process has exited. Returns 0, or -errno with a message.
int kill_machine(const struct runtime_dir *dir, const char *name, struct error *err);
