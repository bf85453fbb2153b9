// The figures of a completed migration, which the source passes to the target in RESULT.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/bytes.h"

struct migration_result {
    uint64_t elapsed_ms, downtime_us, rounds;
    uint64_t bytes;          // of memory and disks, on the wire
    uint64_t plain_bytes;    // the same before compression
    uint64_t snapshot_bytes; // on the wire
    uint64_t throttle;       // thousandths of the vCPUs' time that were taken at the end
    uint64_t slowed_ms;      // for how long vCPUs or disks were slowed
};

void migration_result_encode(const struct migration_result *result, struct byte_writer *w);
// False if `data` is too short or has an absurd figure. Then `result` is unchanged.
bool migration_result_decode(struct migration_result *result, const void *data, size_t length);
// Sets the figures in the status of a migration (docs/reference/control.md).
void migration_result_describe(const struct migration_result *result, json_t *status);
