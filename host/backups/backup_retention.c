// Removes old backups, by `restic forget` and `restic prune`.
#include <stdlib.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "host/backups/backup.h"
#include "host/backups/backup_programs.h"
#include "host/backups/repository.h"

static const char keep_units[] = "hdwmy"; // the terminating zero stands for a plain number
static const char *const keep_options[] = {"hourly",  "daily",  "weekly",
                                           "monthly", "yearly", "last"};
enum { KEEP_UNITS = sizeof(keep_units), KEEP_LIMIT = 100000, CLOCK_SKEW_SECONDS = 3600 };

static int retention_parse(const char *keep, unsigned counts[KEEP_UNITS], struct error *err)
{
    for (const char *at = keep; *at >= '1' && *at <= '9';) {
        char *end;
        const unsigned long count = strtoul(at, &end, 10);
        const char *unit = strchrnul(keep_units, *end);
        end += *unit != 0;
        if (count > KEEP_LIMIT || counts[unit - keep_units] || (*end && *end != ','))
            break;
        counts[unit - keep_units] = (unsigned)count;
        if (!*end)
            return 0;
        at = end + 1;
    }
    return error_set(err, EINVAL,
                     "'%s' doesn't say which backups to keep: use numbers with h, d, w, m or y, "
                     "such as 7d,4w,12m, or a plain number for the newest ones",
                     keep);
}

int backup_check_keep(const char *keep, struct error *err)
{
    return retention_parse(keep, (unsigned[KEEP_UNITS]){0}, err);
}

// A killed backup leaves its lock behind.
static int retention_run(const struct backup_route *route, const char *const *arguments,
                         struct error *err)
{
    auto_repository struct repository *repository = NULL;
    int r = backup_route_run_restic(route, arguments, err);
    if (r != -EBUSY ||
        repository_open(&repository, route->target, REPOSITORY_LIST, NULL, &(struct error){0}) ||
        !repository_remove_stale_locks(repository))
        return r;
    *err = (struct error){0};
    return backup_route_run_restic(route, arguments, err);
}

// All backups after one that is dated in the future get that date, so restic would keep only one.
static int retention_check_dates(const struct backup_target *target, const char *uuid,
                                 struct error *err)
{
    json_auto_t *list = NULL;
    int r = backup_list(target, uuid, &list, err);
    if (r && r != -EBADMSG) // restic decides about damaged files
        return r;
    *err = (struct error){0};
    const json_t *newest = backup_choose(list, NULL, NULL);
    if (json_field_number(newest, "time_ns") <=
        clock_realtime_ns() + CLOCK_SKEW_SECONDS * NSEC_PER_SEC)
        return 0;
    return error_set(err, ERANGE,
                     "the backup %.8s is dated in the future, so the ages of backups are unknown: "
                     "check the hosts' clocks, and remove such backups with `restic forget ID`",
                     json_field_text(newest, "id"));
}

int backup_forget(const struct backup_target *target, const struct uuid *uuid, const char *keep,
                  bool prune, struct error *err)
{
    enum { FIXED = 6 };
    char text[UUID_TEXT_SIZE], tags[2][64], rules[KEEP_UNITS][32];
    const char *arguments[FIXED + KEEP_UNITS + 2] = {"restic",           "forget", "--no-cache",
                                                     "--group-by=paths", tags[0],  tags[1]};
    unsigned counts[KEEP_UNITS] = {0}, used = FIXED;
    int r = retention_parse(keep, counts, err);
    if (r || (r = retention_check_dates(target, uuid_format(uuid, text), err)))
        return r;
    snprintf(tags[0], sizeof(tags[0]), "--tag=ferry-machine=%s", text);
    snprintf(tags[1], sizeof(tags[1]), "--tag=ferry-cluster=%s", text);
    for (unsigned i = 0; i < KEEP_UNITS; i++) {
        snprintf(rules[i], sizeof(rules[i]), "--keep-%s=%u", keep_options[i], counts[i]);
        arguments[used++] = rules[i];
    }
    arguments[used] = prune ? "--prune" : NULL;
    auto_route struct backup_route route;
    r = backup_route_open(&route, target, err);
    return r ? r : retention_run(&route, arguments, err);
}

int backup_prune(const struct backup_target *target, struct error *err)
{
    auto_route struct backup_route route;
    int r = backup_route_open(&route, target, err);
    return r ? r
             : retention_run(&route, (const char *const[]){"restic", "prune", "--no-cache", NULL},
                             err);
}
