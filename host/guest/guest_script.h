// Runs ferry's own shell scripts in a guest. The host sends them, so that guests with an older
// ferry-guest get their corrections.
#pragma once

#include "host/guest/guest_client.h"

// Other users of the guest could read arguments, but not variables.
struct guest_variable {
    const char *name, *value; // a value of NULL is empty
};

// Runs the script as root, for at most five minutes. `variables` ends with one without a name.
// Returns 0, -EREMOTEIO with the script's output as its message, or another -errno with a message.
int guest_run_script(struct guest_client *client, const char *script,
                     const struct guest_variable *variables, struct error *err);
