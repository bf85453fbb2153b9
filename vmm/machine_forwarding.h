// A migration's way to the helpers of a machine's `user` networks.
#pragma once

#include "vmm/user_net/user_request.h"

struct machine;

// Sends a request to the helper of the card that it names. `fd` (-1 for none) stays the caller's.
// For USER_REQUEST_DEPART the machine must be halted, and the card gives up its connection. Main
// thread. Returns 0, -ENODEV if that is no card of a `user` network, or another -errno.
int machine_forwarding_request(struct machine *machine, const struct user_request *request, int fd);
