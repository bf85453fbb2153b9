// Asks ferry-guest whether cloud-init has set up the login. An SSH server greets all clients, also
// if the user, the home directory or the keys are missing.
#pragma once

#include "host/guest/guest_client.h"

// `directory` is the machine's data directory. Without `has_ssh`, only the account is checked.
// Returns at once if all is right. A problem counts only when cloud-init has finished, or after two
// minutes. Returns 0, -EREMOTEIO with the problem as its message, or another -errno with a message
// if the guest couldn't be asked.
int guest_login_check(struct guest_client *client, const char *directory, bool has_ssh,
                      struct error *err);
