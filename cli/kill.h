// Killing a machine, for `ferry kill`, and for `ferry stop` after its timeout.
#pragma once

#include "base/control/local_socket.h"
#include "cli/access/machine_access.h"

// Kills the machine and waits until its process has ended. Returns 0, or -errno with a message.
int kill_machine(const struct runtime_dir *dir, const char *name, struct error *err);
// The same for a machine of the cluster, which stays stopped.
int kill_cluster_machine(const struct common_options *common, const char *name, struct error *err);
