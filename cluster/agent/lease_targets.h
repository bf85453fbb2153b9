// Tells the heartbeat which of the agent's machines get deadlines.
#pragma once

#include "cluster/agent/agent_driver.h"

// Publishes the targets, based on the machines' last reports and the agent's view.
void lease_targets_publish(struct agent_driver *driver, const struct agent_self *self);
// Queries the machines and publishes the targets, unless this ferryd has published them before.
void lease_targets_publish_first(struct agent_driver *driver, const struct agent_self *self);
