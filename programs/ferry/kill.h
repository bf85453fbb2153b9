// Killing a machine, for `ferry kill`, and for `ferry stop` after its timeout.
#pragma once

#include "base/control/local_socket.h"
#include "host/machines/machine_kill.h"
#include "programs/ferry/access/machine_access.h"

// Calls kill_machine(), and warns if the machine had the only copy of a deleted disk.
int kill_and_report_loss(const struct runtime_dir *dir, const char *name, struct error *err);
