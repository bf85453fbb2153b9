// How the cluster counts what machines use: time, vCPUs, memory and disks. Pricing is out of scope.
//
// The owner record of a machine says what it uses now, and since when. A change of this record
// (a start, an end, a migration, a new size of a disk) also ends the current interval, in the same
// transaction, and starts the next one at the same millisecond. So the intervals of a machine have
// no gaps and no overlaps, from its creation to its deletion. A transaction that is refused or
// repeated counts nothing twice, because it compares the owner record.
//
// An interval has two parts. First the machine runs, and uses vCPUs, memory and disks. Then, if it
// stops, it uses only its disks. The next start ends the interval.
//
// Times are those of the host that makes the change, and never before the beginning of the current
// interval. A host whose clock is far from that of most others uses their time
// (cluster/records/common_clock.h). The code here has no clock: record_view.time_ms is its input.
//
// A machine on a lost host counts as running until its deadline: the host's last renewal, plus the
// deadline period. Until then it may have run, and after that it certainly hasn't. When it really
// stopped can't be known: perhaps only the host's network failed, and the machine was used to the
// end.
//
// Ended intervals are added to sums, one for each month (UTC) and machine. The transaction that
// adds a part to its month also removes it from the interval.
#pragma once

#include <jansson.h>

#include "cluster/records/view.h"

// What the agent knows about the process of a machine.
struct usage_report {
    bool stopped;        // the machine has stopped running
    uint64_t stopped_ms; // when; 0: unknown
    bool knows_disks;
    uint64_t disk_mib;  // size of its writable disks
    const char *disks;  // size of each disk (struct usage); NULL: not known
    bool has_new_disks; // the disks were changed while it is stopped
};

struct machine_config;
// Looks up the disk with this path in `sizes` (struct usage). Returns its size, rounded up to MiB,
// or 0 if it's unknown.
uint64_t usage_size_of(const struct machine_config *config, const char *sizes, const char *path);
// Computes the remaining disk sizes of a stopped machine whose configuration changes. Returns false
// if its disks have the same sizes as before, or if these aren't known.
bool usage_remove_disks(const struct usage *usage, const struct machine_config *before,
                        const struct machine_config *after, char disks[DISK_SIZES_SIZE],
                        struct usage_report *report);

// Completes a change that writes or removes an owner record, or writes a tombstone. Call it last,
// with the view that the change is based on. `report` may be NULL. Adds up to one record.
void usage_follow(const struct record_view *view, struct change *change,
                  const struct usage_report *report);

// Returns what a machine uses now. A machine on a lost host counts as stopped.
struct usage usage_now(const struct record_view *view, const struct owner_record *owner);

// ---- months ----

enum { USAGE_MONTH_SIZE = 8 }; // "2026-11"

// Months are numbered from year 0 on, in UTC.
int usage_month_at(uint64_t time_ms);
uint64_t usage_month_begin(int month); // CLOCK_REALTIME in ms
void usage_month_format(int month, char out[USAGE_MONTH_SIZE]);
// Returns -EINVAL unless the text is a month from 1970 to 9999.
int usage_month_parse(const char *text, int *month);

// ---- sums ----

// Adds the part of an interval that is in `month`. An interval that hasn't finished is passed with
// the current time as its end.
void usage_sum_add(struct usage_month_record *sum, const struct usage *usage, uint64_t end_ms,
                   int month);

void usage_sum_merge(struct usage_month_record *sum, const struct usage_month_record *other);

// Returns the key of the sum to which usage_fold() adds the first part of an interval.
struct record_key usage_sum_key(const struct record *interval);
// Fills in a change that moves the part of an interval that is in its first month to the sum of
// that month. `sum` has that key, and `mod` 0 if there is none yet. Parts of months before `oldest`
// are dropped.
void usage_fold(const struct record *interval, const struct record *sum, int oldest,
                struct change *change);
