// Takes the temporary snapshot from which a running or paused machine is dumped.
#pragma once

#include "base/control/control_client.h"

// Has the machine write its memory and vCPUs to the empty file `fd`. The machine gives up if this
// process dies, or if the peer closes the socket `caller` (-1: none). `result` and the return value
// are as for control_client_call().
int dump_snapshot_take(struct control_client *machine, int fd, int caller, json_t **result,
                       struct error *err);
