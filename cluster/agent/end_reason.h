// Describes for users why a machine stopped, unless it failed.
#pragma once

#include "cluster/agent/agent.h"

// `reason` is what the machine has reported, and is replaced. `requested`: the agent has stopped
// the machine.
void end_reason_describe(char reason[RECORD_TEXT_SIZE], enum local_end end, bool requested);
