// The free space that old copies of disks must leave in a local pool, so that its disks can grow.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

// Returns the reserve of a pool, in bytes.
uint64_t pool_reserve_of(uint64_t pool_size);
// Whether each local pool has its reserve, plus the bytes that `wanted` has under its name. `pools`
// is the list from the host's facts. Doesn't access shared storage.
bool pool_reserves_are_free(const json_t *pools, const json_t *wanted);
