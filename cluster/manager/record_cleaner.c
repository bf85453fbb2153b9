#include "cluster/manager/record_cleaner.h"

#include <stdlib.h>

#include "base/clock.h"
#include "base/log.h"
#include "cluster/records/usage.h"

enum { HOUR_MS = 3600000 };
#define ROUND_NS (10 * NSEC_PER_SEC)

// One round through the records.
struct round {
    struct record_cleaner *cleaner;
    int oldest; // the oldest month to keep; 0: keep all
};

static bool is_over(const struct record_cleaner *cleaner)
{
    return atomic_load(&cleaner->thread.stop) || !atomic_load(cleaner->manages);
}

// Adds the parts of an interval to their months. If others have changed a record, or the outcome is
// unknown, the next round continues.
static int record_cleaner_add_interval(void *opaque, const struct record *interval,
                                       struct error *err)
{
    const struct round *round = opaque;
    struct record_client *records = &round->cleaner->records;
    struct record rest = *interval, sum;
    struct change change;
    uint64_t revision;
    do {
        struct record_key key = usage_sum_key(&rest);
        int r =
            is_over(round->cleaner) ? 1 : record_client_get(records, key.kind, key.name, &sum, err);
        if (r)
            return r;
        usage_fold(&rest, &sum, round->oldest, &change);
        if (record_client_commit(records, &change, &revision, err) != CHANGE_COMMITTED)
            return 0;
        rest.value.usage = change.puts[0].value.usage;
        rest.value.mod = revision;
    } while (!change.puts[0].remove);
    return 0;
}

static int remove_month(void *opaque, const struct record *sum, struct error *err)
{
    const struct round *round = opaque;
    struct change change;
    uint64_t revision;
    if (is_over(round->cleaner))
        return 1;
    change_clear(&change);
    change_compare(&change, sum->key.kind, sum->key.name, sum->value.mod);
    change_remove(&change, sum->key.kind, sum->key.name);
    record_client_commit(&round->cleaner->records, &change, &revision, err);
    return 0;
}

// Whether the clock was set during the last day. A wrong clock could cause all months to be
// removed.
static bool doubts_time(struct record_cleaner *cleaner, uint64_t time_ms)
{
    uint64_t now = clock_boottime_ns() / NSEC_PER_MSEC;
    long offset = (long)(time_ms - now);
    if (cleaner->offset_ms && labs(offset - cleaner->offset_ms) > HOUR_MS)
        cleaner->doubted_until_ms = now + 24 * (uint64_t)HOUR_MS;
    cleaner->offset_ms = offset;
    return now < cleaner->doubted_until_ms;
}

static void sum_usage(struct record_cleaner *cleaner)
{
    struct round round = {.cleaner = cleaner};
    struct error err;
    char oldest[USAGE_MONTH_SIZE];
    uint64_t time_ms = record_client_time_ms(&cleaner->records);
    if (!doubts_time(cleaner, time_ms))
        round.oldest = usage_month_at(time_ms) - cleaner->months + 1;
    usage_month_format(round.oldest, oldest);
    int r = record_client_visit(&cleaner->records, RECORD_USAGE, "", "", 0,
                                record_cleaner_add_interval, &round, &err);
    if (!r && round.oldest)
        r = record_client_visit(&cleaner->records, RECORD_USAGE_MONTH, "", oldest, 0, remove_month,
                                &round, &err);
    if (r && r != -EAGAIN && !is_over(cleaner))
        log_warning("cannot update the monthly usage total: %s", err.message);
}

static void trim_audit(struct record_cleaner *cleaner, enum record_kind kind, unsigned keep)
{
    struct error err;
    int r = 1;
    while (r > 0 && !is_over(cleaner))
        r = record_client_trim(&cleaner->records, kind, keep, &err);
    if (r < 0 && r != -EAGAIN)
        log_warning("cannot remove old audit log entries: %s", err.message);
}

static void play_round(struct record_cleaner *cleaner)
{
    sum_usage(cleaner);
    trim_audit(cleaner, RECORD_AUDIT, AUDIT_CHANGES_KEPT);
    trim_audit(cleaner, RECORD_REFUSAL, AUDIT_REFUSALS_KEPT);
}

static void *cleaner_main(void *opaque)
{
    struct record_cleaner *cleaner = opaque;
    while (!atomic_load(&cleaner->thread.stop)) {
        if (atomic_load(cleaner->manages))
            play_round(cleaner);
        sleeper_sleep(&cleaner->thread.sleeper, clock_boottime_ns() + ROUND_NS);
    }
    return NULL;
}

int record_cleaner_start(struct record_cleaner *cleaner, struct error *err)
{
    return sleeping_thread_start(&cleaner->thread, cleaner_main, cleaner,
                                 "the record cleaner thread", err);
}

void record_cleaner_stop(struct record_cleaner *cleaner)
{
    if (!cleaner->thread.running)
        return;
    sleeping_thread_stop(&cleaner->thread);
    record_client_close(&cleaner->records);
}
