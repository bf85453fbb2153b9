// The control socket's methods "agent.connect" and "guest.connect".
#pragma once

#include "base/error.h"
#include "vmm/control/control.h"

struct control_agent;

int control_agent_create(struct control_agent **agent, struct control *control,
                         struct machine *machine, struct error *err);
// NULL is allowed.
void control_agent_destroy(struct control_agent *agent);
// Call it at MACHINE_EVENT_AGENT.
void control_agent_changed(struct control_agent *agent);
