// The statistics of the last week, in one file of a fixed size for each machine and for the host.
//
// A file has a ring of slots for each period. A sample's timestamp determines its slot, and is
// stored in the slot. So nothing has to be moved or cleared, and a gap is a slot with an outdated
// timestamp. docs/reference/cluster-api.md has the format.
//
// The files are never synced: after a power failure, the last minutes may be missing.
#pragma once

#include "cluster/api/metrics/series.h"

enum {
    HISTORY_STEP_MS = 5 * 60 * 1000, // the interval of the finest ring
    HISTORY_KEPT_SECONDS = 7 * 24 * 3600,
};

// Adds `rates`, which were measured during the `span_ms` before rates->time_ms, to the file `name`
// in `directory`. Makes both if they are missing. Returns 0 or -errno.
int history_add(const char *directory, const char *name, const struct series_column *columns,
                const struct measurement *rates, uint64_t span_ms);
// Returns `interval_ms` and the `samples` of the period "day" or "week" before `now_ms`, in the
// format of series_json(). A file that is missing or in another format has no samples. NULL if out
// of memory.
json_t *history_read(const char *directory, const char *name, const struct series_column *columns,
                     const char *period, uint64_t now_ms);
// Adds those samples of `other` to `history` whose times it is missing. Both are results of
// history_read(), but `other` comes from another host, and isn't trusted to be well-formed.
void history_merge(json_t *history, const json_t *other);
// Removes the files that have no samples from the last week.
void history_remove_old(const char *directory, uint64_t now_ms);
