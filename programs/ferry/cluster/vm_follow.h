// Gets the information about a cluster's machine that only its host has: the console, the logs, and
// the reasons why it is slow.
#pragma once

#include <jansson.h>

#include "programs/ferry/access/machine_access.h"

// Finds the machine's host. If that is this host, calls here() with the machine's local name.
// Otherwise calls elsewhere() with a connection that has the host's answer to `question`
// (vm_stream_open()), which elsewhere() closes. Takes ownership of `question`. Returns 0, or -errno
// with a message.
int vm_follow(const struct common_options *common, const char *name, json_t *question,
              machine_act_here *here, int (*elsewhere)(int fd, void *opaque, struct error *err),
              void *opaque, struct error *err);
