// How ssh and scp reach a machine of a cluster: through `ferry vm ssh --stdio`, and the control
// proxy on the machine's host.
#pragma once

#include "base/error.h"
#include "programs/ferry/guest/ssh_args.h"
#include "programs/ferry/options.h"

// `user` logs in; NULL: the user that the machine was made for.
int vm_ssh_find_args(const struct common_options *common, const char *name, const char *user,
                     struct ssh_args *args, struct error *err);
// Connects standard input and output to the machine's SSH server, until one side ends. Waits for a
// server that hasn't started yet, unless the guest reports that it booted without one.
int vm_ssh_join(const struct common_options *common, const char *name, struct error *err);
