// The requests that ferry-guest serves. Each runs in a process of its own, which ends afterwards.
// The functions find the request in channel->body, and return 0 or -errno with a message.
#pragma once

#include "base/guest_link/guest_message.h"

// Serves the session on the socket `fd`. `owns_kernel` is false in a container.
void request_serve(int fd, bool owns_kernel);

int request_run(struct guest_channel *channel, struct error *err);
int request_freeze(struct guest_channel *channel, bool owns_kernel, struct error *err);
// Reads USER[:GROUP], as names or numbers, from the request ("": the login user). Takes on that
// user's rights, home directory and variables.
int request_become_user(struct guest_channel *channel, struct error *err);
