// An event loop for a process that will enter the sandbox.
#pragma once

#include <uv.h>

// Like uv_loop_init(), but the loop has no io_uring. Since version 1.45, libuv gives each loop an
// unrestricted ring, whose operations would bypass the system call filters. Returns 0 or -errno.
int sandbox_loop_init(uv_loop_t *loop);
