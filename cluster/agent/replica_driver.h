// Keeps this host's replication jobs (cluster/worker/replica/replica_job.h) in line with the
// records, and passes the senders' progress to the agent's steps. Only for the agent's thread.
#pragma once

#include "cluster/agent/agent_slot.h"

// Starts and cancels jobs. Call it before the machines' steps, which may need the files of a job
// that is no longer wanted.
void replica_driver_poll(struct agent_driver *driver, const struct agent_self *self);
// Adds the sender's progress to the slot's report, and schedules the next poll.
void replica_driver_report(struct agent_driver *driver, struct agent_slot *slot);
