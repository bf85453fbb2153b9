// Tries the login to a new machine from an image. An SSH server greets all clients, even if it lets
// none of them in.
#pragma once

#include "base/error.h"
#include "programs/ferry/options.h"
#include "programs/ferry/text/start_phases.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// All pointers are borrowed.
struct login_check {
    const struct common_options *common;
    const char *name;
    // Only for a local machine.
    const struct runtime_dir *dir;
    const struct machine_config *config;
    const char *directory; // the machine's data directory
    // The state of login_check_poll_server(), initially zero.
    uint64_t asked_ns;
    bool was_missing;
};

// Call this between attempts to reach the SSH server of a local or cluster machine. It asks the
// guest every few seconds. Returns 0 to keep waiting, 1 if the guest has booted and listens on port
// 22. Fails with -ECONNREFUSED if it booted without a server there, or -ENOPKG if it has none
// installed.
int login_check_poll_server(struct login_check *check, struct error *err);
// Waits for a local guest's SSH server, or for its console if no network leads to the server, and
// reads the host key unless it's already pinned. Returns 0 or -errno with a message.
int login_check_await_server(const struct login_check *check, struct error *err);
// Does the same, and then logs in. With user data, or if the first attempt fails, waits for
// cloud-init to finish. Returns 0, or -errno with a message if cloud-init or the login failed. If
// the guest can't be asked, or ssh is missing, prints a note and returns 0.
int login_check_in_guest(const struct login_check *check, enum start_phase first,
                         bool has_user_data, struct error *err);
