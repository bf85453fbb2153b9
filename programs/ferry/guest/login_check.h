// Checks that the user can log in to a new machine from an image (host/guest/guest_login.h).
#pragma once

#include "base/error.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// Call this when the guest's SSH server or console answers. `directory` is the machine's data
// directory. Returns 0, or -EACCES with a message that says what is wrong. If the guest can't be
// asked, prints a note and returns 0.
int login_check_in_guest(const struct runtime_dir *dir, const struct machine_config *config,
                         const char *directory, struct error *err);
