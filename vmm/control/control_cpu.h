// The control method "cpu" changes how a machine shares CPU time, even while the machine runs.
#pragma once

#include <jansson.h>

#include "base/control/control_server.h"
#include "vmm/machine.h"

void control_cpu(struct machine *machine, struct control_request *request, json_t *params);
