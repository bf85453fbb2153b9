// Prints the plan of a migration by SSH (docs/internals/migration.md).
#pragma once

#include <jansson.h>
#include <stdbool.h>

// Prints the obstacles or the notes to standard error, and with `dry_run` the plan to standard
// output. `format` is an enum output_format. Returns whether the machine can migrate.
bool migration_plan_report(const json_t *plan, bool dry_run, int format);
