// Tells apart the machines that have had one UUID: the original, and each machine that a restore
// from a backup has given its identity (docs/internals/backups.md#lines).
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

// Both fit into the numbers of all JSON parsers.
#define LINEAGE_NUMBER_LIMIT (UINT64_C(1) << 52)

// All zero for a machine that has never been restored.
struct machine_lineage {
    uint64_t restores;    // larger than that of each line in the restore's repository
    uint64_t restored_ms; // since 1970; tells apart two restores of the same backup
};

// Returns a number below 0, 0 or a number above 0, as `a` is earlier than, equal to or later than
// `b`.
int machine_lineage_compare(const struct machine_lineage *a, const struct machine_lineage *b);
// Returns a new object, or JSON's null for a machine that has never been restored.
json_t *machine_lineage_to_json(const struct machine_lineage *lineage);
// Reads such a value. NULL counts as null. Returns 0, or -EINVAL with a message.
int machine_lineage_from_json(struct machine_lineage *lineage, const json_t *value,
                              struct error *err);
