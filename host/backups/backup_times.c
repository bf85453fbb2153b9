#include "host/backups/backup_times.h"

#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/time_zone.h"
#include "base/units.h"

enum { DOUBLINGS_LIMIT = 6, FIRST_SUNDAY_MS = 3 * BACKUP_DAY_MS };

int backup_times_check(const struct backup_times *times, struct error *err)
{
    if (times->every_ms >= 5 * BACKUP_MINUTE_MS && times->every_ms <= UINT64_C(366) * BACKUP_DAY_MS)
        return time_zone_find(times->zone, err);
    return error_set(err, EINVAL, "the backup interval must be between 5m and 366d");
}

int backup_times_parse(struct backup_times *times, const char *every, const char *at,
                       const char *zone, struct error *err)
{
    static const char *const words[][2] = {{"hour", "1h"}, {"day", "1d"}, {"week", "7d"}};
    struct tm clock = {0};
    uint64_t ns;
    for (size_t i = 0; i < sizeof(words) / sizeof(words[0]); i++)
        if (strcmp(every, words[i][0]) == 0)
            every = words[i][1];
    if (units_parse_duration(every, &ns))
        return error_set(
            err, EINVAL,
            "invalid --every '%s': expected hour, day, week or a duration such as 6h or 30d",
            every);
    const char *rest = at ? strptime(at, "%H:%M", &clock) : "";
    if (!rest || *rest)
        return error_set(err, EINVAL, "invalid --at '%s': expected a time of day such as 02:30",
                         at);
    times->every_ms = ns / NSEC_PER_MSEC;
    times->zone = zone;
    times->offset_ms =
        (uint64_t)(FIRST_SUNDAY_MS + (clock.tm_hour * 3600L + clock.tm_min * 60L) * 1000);
    return backup_times_check(times, err);
}

static uint64_t backup_times_zone_ms(const struct backup_times *times, uint64_t time_ms)
{
    return (uint64_t)(time_zone_offset(times->zone, (int64_t)(time_ms / 1000)) * 1000);
}

uint64_t backup_times_next(const struct backup_times *times, uint64_t now_ms)
{
    const uint64_t every = times->every_ms ? times->every_ms : BACKUP_DAY_MS; // a damaged schedule
    const uint64_t zone_ms = backup_times_zone_ms(times, now_ms), local = now_ms + zone_ms;
    const uint64_t next = local + every - (local + every - times->offset_ms % every) % every;
    if (every % BACKUP_DAY_MS)
        return next - zone_ms;
    // Daylight saving time may start or end before then, and the clocks may skip that very time.
    const uint64_t exact = next - backup_times_zone_ms(times, next - zone_ms);
    return exact > now_ms ? exact : exact + every;
}

// A time far in the future comes from a clock that was wrong, and must not hold backups up.
static bool backup_time_is_wrong(uint64_t time_ms, uint64_t now_ms)
{
    return time_ms > now_ms + BACKUP_HOUR_MS;
}

bool backup_is_due(const struct backup_times *times, const struct backup_history *history,
                   uint64_t now_ms)
{
    return !history->good_ms || history->is_damaged ||
           backup_time_is_wrong(history->good_ms, now_ms) ||
           backup_times_next(times, history->good_ms) <= now_ms;
}

bool backup_may_retry(const struct backup_history *history, uint64_t now_ms)
{
    if (!history->failures || backup_time_is_wrong(history->failed_ms, now_ms))
        return true;
    const uint64_t doublings =
        history->failures > DOUBLINGS_LIMIT ? DOUBLINGS_LIMIT : history->failures - 1;
    return now_ms >= history->failed_ms + ((uint64_t)BACKUP_MINUTE_MS << doublings);
}

bool backup_retention_is_due(const struct backup_history *history,
                             const struct backup_history *retention, uint64_t now_ms)
{
    const uint64_t done_ms =
        backup_time_is_wrong(retention->good_ms, now_ms) ? 0 : retention->good_ms;
    return history->good_ms > done_ms && history->good_ms <= now_ms;
}

struct backup_history backup_history_get(const json_t *histories, const char *repository)
{
    const json_t *one = json_object_get(histories, repository);
    return (struct backup_history){.good_ms = json_field_number(one, "good_ms"),
                                   .failed_ms = json_field_number(one, "failed_ms"),
                                   .failures = json_field_number(one, "failures"),
                                   .is_damaged = json_is_true(json_object_get(one, "damaged"))};
}

void backup_history_add_success(json_t *histories, const char *repository, uint64_t begun_ms,
                                const char *id)
{
    json_object_set_new(histories, repository,
                        json_pack("{s:I, s:s}", "good_ms", (json_int_t)begun_ms, "id", id));
}

void backup_history_add_failure(json_t *histories, const char *repository, uint64_t now_ms,
                                const char *reason)
{
    const uint64_t failures = backup_history_get(histories, repository).failures + 1;
    json_t *one = json_pack("{s:I, s:I, s:o*}", "failed_ms", (json_int_t)now_ms, "failures",
                            (json_int_t)failures, "failure", json_string(reason));
    json_object_update_missing(one, json_object_get(histories, repository));
    json_object_set_new(histories, repository, one);
}

void backup_history_add_damage(json_t *histories, const char *repository, const char *reason)
{
    json_t *one = json_pack("{s:b, s:o*}", "damaged", true, "failure", json_string(reason));
    json_object_update_missing(one, json_object_get(histories, repository));
    json_object_set_new(histories, repository, one);
}

bool backup_history_has_damage(const json_t *histories)
{
    const char *repository;
    json_t *one;
    json_object_foreach ((json_t *)(uintptr_t)histories, repository, one) {
        if (backup_history_get(histories, repository).is_damaged)
            return true;
    }
    return false;
}

const char *backup_history_find_newest(const json_t *histories)
{
    const char *repository, *newest = "";
    json_t *one;
    json_object_foreach ((json_t *)(uintptr_t)histories, repository, one) {
        if (json_field_number(one, "good_ms") > backup_history_get(histories, newest).good_ms)
            newest = repository;
    }
    return newest;
}
