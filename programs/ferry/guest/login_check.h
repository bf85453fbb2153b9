// Tries the login to a new machine from an image. An SSH server greets all clients, also if it lets
// none of them in.
#pragma once

#include "base/error.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// Call this when the guest's SSH server or console answers. `directory` is the machine's data
// directory. With user data, or if the first attempt fails, waits for cloud-init's end. Returns 0,
// or -errno with a message if cloud-init or the login has failed. If the guest can't be asked, or
// ssh is missing, prints a note and returns 0.
int login_check_in_guest(const struct runtime_dir *dir, const struct machine_config *config,
                         const char *directory, bool has_user_data, struct error *err);
