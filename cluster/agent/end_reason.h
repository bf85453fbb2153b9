// Says in words who has ended a machine that didn't fail.
#pragma once

#include "cluster/agent/agent.h"

// `reason` is what the machine has reported, and is replaced. `requested`: the agent has ended it.
void end_reason_describe(char reason[RECORD_TEXT_SIZE], enum local_end end, bool requested);
