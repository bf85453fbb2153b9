// When scheduled backups are due, on one host and in a cluster. Times are milliseconds since 1970.
//
// A schedule divides time into intervals, and each interval needs one good backup. So a missed
// backup is made up for, once, and the backups don't drift.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

enum { BACKUP_MINUTE_MS = 60000, BACKUP_HOUR_MS = 3600000, BACKUP_DAY_MS = 86400000 };

struct backup_times {
    uint64_t every_ms;  // the length of an interval
    uint64_t offset_ms; // a time at which an interval starts, by the clocks of the zone
    const char *zone;   // as in base/time_zone.h
};

// What has happened between one machine and one repository.
struct backup_history {
    uint64_t good_ms;   // when the last good backup began; 0: never
    uint64_t failed_ms; // when the last attempt failed
    uint64_t failures;  // attempts that have failed since the last good backup
    bool is_damaged;    // damage was found after the last good backup
};

// `every` is "hour", "day", "week" or a duration. `at` is "HH:MM", or NULL for midnight. Weeks
// start on Sundays. `zone` must outlive the result. Returns 0, or -EINVAL with a message.
int backup_times_parse(struct backup_times *times, const char *every, const char *at,
                       const char *zone, struct error *err);
// Returns -EINVAL with a message unless the interval is from 5 minutes to a year, and the zone has
// the form of one.
int backup_times_check(const struct backup_times *times, struct error *err);
// Returns when the next interval starts.
uint64_t backup_times_next(const struct backup_times *times, uint64_t now_ms);
// Whether the current interval is missing a good backup.
bool backup_is_due(const struct backup_times *times, const struct backup_history *history,
                   uint64_t now_ms);
// Whether the pause after a failure is over. The pause doubles, from a minute to about an hour.
bool backup_may_retry(const struct backup_history *history, uint64_t now_ms);
// Whether a machine's old backups must be removed. That only follows a new backup, so that failures
// never use up the good backups. `retention` is the history of such removals in the repository.
bool backup_retention_is_due(const struct backup_history *history,
                             const struct backup_history *retention, uint64_t now_ms);

// `histories` is an object with a member for each repository. It may be NULL for reading.
struct backup_history backup_history_get(const json_t *histories, const char *repository);
// Records a good backup, whose `id` is that of its summary.
void backup_history_add_success(json_t *histories, const char *repository, uint64_t begun_ms,
                                const char *id);
// Records a failed attempt. The member's "failure" has the reason until the next success.
void backup_history_add_failure(json_t *histories, const char *repository, uint64_t now_ms,
                                const char *reason);
// Records that a backup can't be restored, which makes a new one due.
void backup_history_add_damage(json_t *histories, const char *repository, const char *reason);
// Whether that holds for any repository.
bool backup_history_has_damage(const json_t *histories);
// Returns the repository with the newest good backup, or "".
const char *backup_history_find_newest(const json_t *histories);
