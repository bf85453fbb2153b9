// What other methods need from vm.set's check that a machine could start again.
#pragma once

#include "api/methods.h"

// Sets `reason` to why no host could start this running or paused machine if it ended now, or
// to "". call->view must have all records. Replaces the result of an earlier api_placement().
void api_why_no_restart(struct api_call *call, const struct machine_entry *entry,
                        char reason[RECORD_TEXT_SIZE]);
