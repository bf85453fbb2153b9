// Serves libvirt's protocol at a Unix socket (docs/internals/libvirt.md).
#pragma once

#include <limits.h>

#include "base/error.h"

// All clients of the second socket are read-only. Its path is that of the first one with "-ro",
// where libvirt's clients expect it. A service manager may pass only one of the two; the other is
// -1 then.
struct libvirt_sockets {
    int fds[2];
    char path[PATH_MAX]; // of the first socket that exists; absolute
};

// Takes the service manager's sockets, or else listens on `wanted` (NULL: the default). Returns 0,
// or -errno with a message, after which the process should exit.
int libvirt_server_listen(const char *runtime_dir, const char *wanted,
                          struct libvirt_sockets *sockets, struct error *err);
// Serves all who can connect. Only returns -errno with a message.
int libvirt_server_run(const struct libvirt_sockets *sockets, const char *runtime_dir,
                       struct error *err);
