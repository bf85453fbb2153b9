#include "host/backups/backup_times.h"

#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/units.h"

enum { DOUBLINGS_LIMIT = 6, FIRST_SUNDAY_MS = 3 * BACKUP_DAY_MS };

int backup_times_check(const struct backup_times *times, struct error *err)
{
    if (times->every_ms >= 5 * BACKUP_MINUTE_MS && times->every_ms <= UINT64_C(366) * BACKUP_DAY_MS)
        return 0;
    return error_set(err, EINVAL, "the time between two backups must be from 5m to 366d");
}

int backup_times_parse(struct backup_times *times, const char *every, const char *at,
                       long zone_seconds, struct error *err)
{
    static const char *const words[][2] = {{"hour", "1h"}, {"day", "1d"}, {"week", "7d"}};
    struct tm clock = {0};
    uint64_t ns;
    for (size_t i = 0; i < sizeof(words) / sizeof(words[0]); i++)
        if (strcmp(every, words[i][0]) == 0)
            every = words[i][1];
    if (units_parse_duration(every, &ns))
        return error_set(err, EINVAL,
                         "--every: '%s' is not hour, day, week, or a time such as 6h or 30d",
                         every);
    const char *rest = at ? strptime(at, "%H:%M", &clock) : "";
    if (!rest || *rest)
        return error_set(err, EINVAL, "--at: '%s' is not a time of day, such as 02:30", at);
    times->every_ms = ns / NSEC_PER_MSEC;
    times->offset_ms =
        (uint64_t)(FIRST_SUNDAY_MS +
                   (clock.tm_hour * 3600L + clock.tm_min * 60L - zone_seconds) * 1000);
    return backup_times_check(times, err);
}

uint64_t backup_times_next(const struct backup_times *times, uint64_t now_ms)
{
    const uint64_t every = times->every_ms ? times->every_ms : BACKUP_DAY_MS; // a damaged schedule
    return now_ms + every - (now_ms + every - times->offset_ms % every) % every;
}

// A time far in the future comes from a clock that was wrong, and must not hold backups up.
static bool backup_time_is_wrong(uint64_t time_ms, uint64_t now_ms)
{
    return time_ms > now_ms + BACKUP_HOUR_MS;
}

bool backup_is_due(const struct backup_times *times, const struct backup_history *history,
                   uint64_t now_ms)
{
    return !history->good_ms || backup_time_is_wrong(history->good_ms, now_ms) ||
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

struct backup_history backup_history_get(const json_t *histories, const char *repository)
{
    const json_t *one = json_object_get(histories, repository);
    return (struct backup_history){.good_ms = json_field_number(one, "good_ms"),
                                   .failed_ms = json_field_number(one, "failed_ms"),
                                   .failures = json_field_number(one, "failures")};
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
