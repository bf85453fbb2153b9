// Serves libvirt's protocol at a Unix socket (docs/internals/libvirt.md).
#pragma once

#include <limits.h>

#include "base/error.h"

// Takes the service manager's socket, or else listens at `wanted` (NULL: the default). Returns the
// socket and its absolute `path`, or -errno with a message.
int libvirt_server_listen(const char *runtime_dir, const char *wanted, char path[PATH_MAX],
                          struct error *err);
// Serves all who can connect. Only returns -errno with a message.
int libvirt_server_run(int listener, const char *runtime_dir, struct error *err);
