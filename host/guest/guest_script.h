// Runs ferry's own shell scripts in a guest. The host sends them, so that guests with an older
// ferry-guest get their corrections.
#pragma once

#include "host/guest/guest_client.h"

// Other users of the guest could read arguments, but not variables.
struct guest_variable {
    const char *name, *value; // a value of NULL is empty
};

struct guest_script_result {
    int status;
    char output[8192]; // the beginning of both streams, as the guest has sent it
};

// Runs the script as root, for at most five minutes. `variables` ends with one without a name.
// Returns 0 if the script has exited, or -errno with a message.
int guest_script_query(struct guest_client *client, const char *script,
                       const struct guest_variable *variables, struct guest_script_result *result,
                       struct error *err);
// The same, but a script that fails gives -EREMOTEIO, with its output as the message.
int guest_run_script(struct guest_client *client, const char *script,
                     const struct guest_variable *variables, struct error *err);
