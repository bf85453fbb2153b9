// The requests that ferry-guest serves. Each runs in a process of its own, which exits afterwards.
// The functions find the request in channel->body, and return 0 or -errno with a message.
#pragma once

#include "base/guest_link/guest_message.h"

// Serves the session on the socket `fd`. `owns_kernel` is false in a container.
void request_serve(int fd, bool owns_kernel);

int request_run(struct guest_channel *channel, struct error *err);
// The same in a process that has the user's privileges already. `link` is for login_session.h.
// `kernel_log` is /dev/kmsg, or -1.
int request_run_in_session(struct guest_channel *channel, struct guest_channel *link,
                           int kernel_log, struct error *err);
enum { KERNEL_LAST_CHUNKS = 64 }; // a kernel that keeps printing must not delay a command's exit
// Sends the new records of `kernel_log` in at most `chunks` messages, ignoring a broken session.
// Returns false if the log is unreadable.
bool request_send_kernel_log(struct guest_channel *channel, int kernel_log, unsigned chunks);
int request_freeze(struct guest_channel *channel, bool owns_kernel, struct error *err);
// Ends a request with GUEST_MESSAGE_DONE, or with the error.
void request_answer(struct guest_channel *channel, int result, const struct error *err);

// Whether the kernel spares this process and its later children when memory runs out.
void request_protect_from_oom_killer(bool protect);
