// The port of the QEMU guest agent (org.qemu.guest_agent.0). Main thread only.
//
// The agent's answers come from the guest and are not trusted. So this process does not read them:
// it connects one client at a time to the port, and the client speaks the protocol
// (vmm/control/agent_client.h). The machine itself only sends requests whose answers do not matter:
// it thaws file systems that a client has frozen, and sets the guest's clock. What it still has to
// send is part of the machine's state, so a restored or migrated machine does it too.
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "vmm/machine.h"

bool machine_has_agent_port(const struct machine *machine);
// Whether an agent in the guest has opened the port.
bool machine_agent_is_open(const struct machine *machine);
// Whether the guest's clock is to be set when the halted machine continues.
bool machine_agent_clock_is_wrong(const struct machine *machine);
// Connects a client's socket to the agent, and takes ownership of it on success. With `thaw` the
// machine thaws the guest's file systems when the client has gone, however it ended. Returns
// -EBUSY while the port has another client (MACHINE_EVENT_AGENT follows), -ENOTSUP without a port,
// -ENOTCONN without an agent, or -ECANCELED if the machine does not run.
int machine_agent_connect(struct machine *machine, int fd, bool thaw, struct error *err);
