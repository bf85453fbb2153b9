// Lets the counters of `ferry stats` and the uptime continue after a migration. Devices and vCPUs
// count from zero in each process, and the totals of the earlier hosts are added in each report.
// Main thread only.
#pragma once

#include <string.h>

#include "base/bytes.h"
#include "base/json_fields.h"

struct machine;

// Writes the totals as the part "counters" of the state (docs/reference/state-format.md).
void machine_counters_save(struct machine *machine, struct byte_writer *writer);
// Ignores what is malformed, because statistics are no reason to refuse a machine.
void machine_counters_load(struct machine *machine, struct byte_reader *reader);
// Adds the loaded totals to a result of machine_stats().
void machine_counters_add_earlier(const struct machine *machine, json_t *stats);
// Call it when a device is removed, so that the next device with its ID counts from zero.
void machine_counters_forget(struct machine *machine, const char *id);
// The time since the machine's start, on all hosts together.
uint64_t machine_counters_uptime_ns(const struct machine *machine);

// Whether a client can compute rates from these statistics. The counters of an incoming machine
// jump when its totals arrive.
static inline bool machine_counters_are_valid(const json_t *stats)
{
    return strcmp(json_field_text(stats, "state"), "created") != 0;
}
