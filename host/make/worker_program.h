// `ferryd __worker TASK [FILE]`: what ferryd does in a process of its own, because storage and the
// servers of images may not answer. It is an entry of ferryd itself, so both are always of the same
// version. Users never call it.
//
// FILE, or else standard input, is a JSON object:
//
//   make      cluster_disk_make(). Each line of the output says what is happening
//   remove    cluster_disk_remove()
//   space     facts of a host: prints the free space of its "pools" (host/pools/volumes.h)
//   describe  the parameters of `vm.create` for a machine from an image, and the "hosts" of the
//             cluster. Prints {"result": DESCRIPTION}
//   images    {}. Prints {"result": [{name, title, published, stored}]}
//
// An error is the last line of standard error. `describe` and `images` print {"code", "text"}.
#pragma once

#include "base/error.h"

#define WORKER_PROGRAM "__worker"

// Does the task. `file` may be NULL. Returns the exit status.
int worker_program_run(const char *task, const char *file);
