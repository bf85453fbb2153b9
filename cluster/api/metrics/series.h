// A short history of measured values, for graphs.
//
// Counters become rates: CPU time in thousandths of a CPU, and all others per second. The oldest
// values are replaced.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

enum { SERIES_LENGTH = 150, SERIES_COLUMNS = 10 };

enum series_kind {
    SERIES_VALUE,    // a gauge, stored unchanged
    SERIES_CPU_TIME, // a counter in nanoseconds
    SERIES_COUNTER,
};

struct series_column {
    const char *name; // NULL ends a table of columns
    enum series_kind kind;
};

// One measurement, with a value for each column.
struct measurement {
    uint64_t time_ns; // CLOCK_MONOTONIC
    uint64_t time_ms; // CLOCK_REALTIME
    uint64_t values[SERIES_COLUMNS];
};

struct series {
    const struct series_column *columns;
    struct measurement last;                // the latest raw measurement; initially all zero
    struct measurement list[SERIES_LENGTH]; // ring buffer of rates
    unsigned first, count;
};

// Computes the rates between two measurements. Returns false if `before` is all zero, or not
// earlier.
bool series_rates(const struct series_column *columns, const struct measurement *before,
                  const struct measurement *now, struct measurement *rates);
void series_clear(struct series *series);
// Adds a measurement. The first measurement is only the baseline for the second.
void series_add(struct series *series, const struct measurement *measurement);
// Returns an object of columns of equal length, with all measurements after `since_ms`, the oldest
// first: {"time_ms": [...], "cpu": [...], ...}. NULL if out of memory.
json_t *series_json(const struct series *series, uint64_t since_ms);
