// Tells the heartbeat which of the agent's machines get deadlines.
#pragma once

#include "cluster/agent/agent_driver.h"

// Uses the machines' last reports, and the agent's view.
void lease_targets_publish(struct agent_driver *driver, const struct agent_self *self);
// Queries the machines and does the same, unless this ferryd has published its targets before.
void lease_targets_publish_first(struct agent_driver *driver, const struct agent_self *self);
