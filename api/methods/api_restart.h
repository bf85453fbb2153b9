// What other methods need from vm.check_restart.
#pragma once

#include "api/methods.h"

// Whether some host could start the machine as `record` describes it, if it ended now. If not, sets
// `reason`. The machine's current resources count as free. call->view must have all records.
// Replaces the result of an earlier api_placement().
bool api_restart_fits(struct api_call *call, const struct machine_entry *entry,
                      const struct machine_record *record, char reason[RECORD_TEXT_SIZE]);
