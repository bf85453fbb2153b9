// ferry-commands: the helper that takes over the clients of ferry-guest when their machine migrates
// away, and connects them with its new host (docs/internals/guest-program.md).
#pragma once

#include "base/error.h"

// *socket is the parameter "commands" of "migrate.start". The helper exits when that socket is
// closed and no client is left. Returns 0 or -errno with a message.
int command_forwarder_start(int *socket, struct error *err);
