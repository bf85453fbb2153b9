// Tries the login to a new machine from an image. An SSH server greets all clients, also if it lets
// none of them in.
#pragma once

#include "base/error.h"
#include "programs/ferry/text/start_phases.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// Waits for the guest's SSH server, or for its console if no network leads to the server, and
// records the host key if the user data replaced it. `directory` is the machine's data directory.
// Returns 0 or -errno with a message: -ECONNREFUSED if the guest booted without a server on
// port 22.
int login_check_await_server(const struct runtime_dir *dir, const struct machine_config *config,
                             const char *directory, enum start_phase first, struct error *err);
// Does the same, and then logs in. With user data, or if the first attempt fails, waits for
// cloud-init to finish. Returns 0, or -errno with a message if cloud-init or the login failed. If
// the guest can't be asked, or ssh is missing, prints a note and returns 0.
int login_check_in_guest(const struct runtime_dir *dir, const struct machine_config *config,
                         const char *directory, enum start_phase first, bool has_user_data,
                         struct error *err);
