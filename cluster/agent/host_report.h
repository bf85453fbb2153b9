// What this host reports about itself: its resources for placement, with its pools and networks.
//
// Operators make and remove networks while ferryd runs, and the pools' free space changes.
#pragma once

#include "cluster/agent/agent_driver.h"

#define HOST_REPORT_NS (2 * NSEC_PER_SEC) // interval for refreshing the facts

// Reads the facts that can change.
void host_report_prepare(struct agent_driver *driver);
// Writes the host's record if it has changed. A drain is kept, unless it was to last only until
// this boot.
void host_report_commit(struct agent_driver *driver, const struct agent_self *self);
// Whether a network was made or removed since the last reading.
bool host_report_is_old(const struct agent_driver *driver);
