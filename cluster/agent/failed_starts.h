// When an agent gives up a machine whose starts keep failing, so that another host can try.
//
// Each host tries a few times, and placement prefers hosts that haven't failed yet. When no such
// host is left, the fault is probably the machine's. Then each host keeps the machine for a minute.
// A host that rejoins may be the only one that can start the machine, so it's tried immediately.
//
// These are pure functions, for agent_machine_step().
#pragma once

#include "cluster/agent/agent.h"

// Whether the machine has no process, and has failed to start here often enough to be given up.
bool failed_starts_are_enough(const struct agent_self *self, const struct record_view *view,
                              const struct machine_entry *entry, const struct local_view *local,
                              const struct agent_machine *machine);
// Adds this host to the failed hosts in `released`, the machine's new owner record.
void failed_starts_record(const struct agent_self *self, const struct record_view *view,
                          const struct machine_entry *entry, const struct agent_machine *machine,
                          struct owner_record *released);
