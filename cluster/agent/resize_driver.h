// Carries out the decisions of resize_step.h.
#pragma once

#include "cluster/agent/agent_slot.h"

// Call it only for a process of the record's epoch whose guest has run.
void resize_driver_poll(struct agent_driver *driver, struct agent_slot *slot,
                        const struct machine_entry *entry);
