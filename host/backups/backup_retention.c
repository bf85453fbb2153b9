// Chooses old backups, and lets `restic forget` and `restic prune` remove them.
#include <stdlib.h>
#include <time.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "base/time_zone.h"
#include "host/backups/backup.h"
#include "host/backups/backup_programs.h"
#include "host/backups/repository.h"

static const char keep_units[] = "hdwmy"; // the terminating zero stands for a plain number
// The backups of one period have the same time in this format. NULL: each is a period of its own.
static const char *const keep_periods[] = {"%F %H", "%F", "%G %V", "%Y %m", "%Y", NULL};
enum { KEEP_UNITS = sizeof(keep_units), KEEP_LIMIT = 100000, CLOCK_SKEW_SECONDS = 3600 };
enum { PERIOD_SIZE = 32, IDS_AT_ONCE = 500 };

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
                     "invalid retention policy '%s': expected a number of backups (at least 1) or "
                     "a policy such as 24h,7d,4w,12m,2y",
                     keep);
}

int backup_check_keep(const char *keep, struct error *err)
{
    return retention_parse(keep, (unsigned[KEEP_UNITS]){0}, err);
}

// Returns whether restic may now get further than it did. A killed backup leaves its lock behind,
// and so does a restic without memory. Only a large repository needs more than the fixed amount.
static bool retention_prepare_retry(struct backup_route *route, int failure)
{
    auto_repository struct repository *repository = NULL;
    const bool needs_memory = failure == -ENOMEM && !route->restic_memory;
    if ((failure != -EBUSY && !needs_memory) ||
        repository_open(&repository, route->target, REPOSITORY_LIST, NULL, &(struct error){0}))
        return false;
    const bool has_unlocked = repository_remove_stale_locks(repository);
    if (!needs_memory)
        return has_unlocked;
    route->restic_memory = repository_estimate_restic_memory(repository);
    return route->restic_memory;
}

static int retention_run(struct backup_route *route, const char *const *arguments,
                         struct error *err)
{
    enum { RETRIES = 2 }; // one for each reason
    int r = backup_route_run_restic(route, arguments, err);
    for (unsigned i = 0; i < RETRIES && retention_prepare_retry(route, r); i++) {
        *err = (struct error){0};
        r = backup_route_run_restic(route, arguments, err);
    }
    return r;
}

// ---- choosing ----

static void retention_name_period(const json_t *summary, int64_t offset, unsigned unit,
                                  char out[PERIOD_SIZE])
{
    const time_t local = (time_t)(json_field_number(summary, "time_ns") / NSEC_PER_SEC) + offset;
    struct tm parts = {0};
    gmtime_r(&local, &parts);
    snprintf(out, PERIOD_SIZE, "%.24s", json_field_text(summary, "id"));
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wformat-nonliteral"
    if (keep_periods[unit])
        strftime(out, PERIOD_SIZE, keep_periods[unit], &parts);
#pragma GCC diagnostic pop
}

struct retention_line {
    struct backup_line line;
    const json_t *last; // its last backup
};

static int retention_compare_lines(const void *first, const void *second)
{
    const struct retention_line *a = first, *b = second;
    return machine_lineage_compare(&a->line.rank, &b->line.rank);
}

// Fills the set `ids` with the last backups of other copies that have data which the real machine
// has never seen. Only a person may remove those. The last backup of the line that has replaced
// such a copy stays, too, as the evidence for the next time.
static int retention_find_other_copies(const json_t *list, json_t *ids, struct error *err)
{
    auto_free struct retention_line *lines = calloc(json_array_size(list) + 1, sizeof(*lines));
    json_auto_t *met = json_object();
    bool has_memory = lines != NULL;
    size_t count = 0;
    for (size_t i = json_array_size(list); has_memory && i--;) {
        const json_t *summary = json_array_get(list, i);
        if (!json_object_get(met, json_field_text(summary, "line")))
            lines[count++] = (struct retention_line){backup_line_of(summary), summary};
        has_memory = json_set_change(met, json_field_text(summary, "line"), true);
    }
    if (has_memory)
        qsort(lines, count, sizeof(*lines), retention_compare_lines);
    for (size_t i = 0; has_memory && i + 1 < count; i++) {
        const uint64_t time_ms = json_field_number(lines[i].last, "time_ns") / NSEC_PER_MSEC;
        const bool is_unseen_by_next = time_ms > lines[i + 1].line.copy;
        if (is_unseen_by_next || time_ms > lines[count - 1].line.copy)
            has_memory = json_set_change(ids, json_field_text(lines[i].last, "id"), true);
        if (has_memory && is_unseen_by_next && i + 2 < count)
            has_memory = json_set_change(ids, json_field_text(lines[i + 1].last, "id"), true);
    }
    return has_memory ? 0 : error_set(err, ENOMEM, "out of memory");
}

int backup_choose_old(const json_t *list, const char *keep, const char *zone, json_t *ids,
                      struct error *err)
{
    const json_t *newest = backup_choose(list, NULL, NULL);
    json_auto_t *of_others = json_object();
    char periods[KEEP_UNITS][PERIOD_SIZE] = {""}, period[PERIOD_SIZE];
    unsigned counts[KEEP_UNITS] = {0};
    int r = retention_parse(keep, counts, err);
    if (!r)
        r = retention_find_other_copies(list, of_others, err);
    for (size_t i = json_array_size(list); !r && i--;) {
        const json_t *summary = json_array_get(list, i);
        const int64_t offset =
            time_zone_offset(zone, (int64_t)(json_field_number(summary, "time_ns") / NSEC_PER_SEC));
        const bool is_foreign = json_object_get(of_others, json_field_text(summary, "id")) != NULL;
        bool is_kept = is_foreign || summary == newest;
        for (unsigned unit = 0; unit < KEEP_UNITS && !is_foreign; unit++) {
            retention_name_period(summary, offset, unit, period);
            if (!counts[unit] || strcmp(period, periods[unit]) == 0)
                continue;
            memcpy(periods[unit], period, sizeof(period));
            counts[unit]--;
            is_kept = true;
        }
        if (!is_kept && json_array_append(ids, json_object_get(summary, "id")) != 0)
            r = error_set(err, ENOMEM, "out of memory");
    }
    return r;
}

// All backups after one that is dated in the future get that date, so only one would be kept.
static int retention_check_dates(const json_t *list, struct error *err)
{
    const json_t *latest = json_array_get(list, json_array_size(list) - 1);
    if (json_field_number(latest, "time_ns") <=
        clock_realtime_ns() + CLOCK_SKEW_SECONDS * NSEC_PER_SEC)
        return 0;
    return error_set(err, ERANGE,
                     "backup %.8s is dated in the future. Check the "
                     "host clocks, then remove future-dated backups with `restic forget ID`",
                     json_field_text(latest, "id"));
}

// Old backups only go if the newest one can take their place, and if the real machine asks.
static int retention_check_newest(struct backup *backup, json_t *newest, const json_t *rule,
                                  struct error *err)
{
    const json_t *config_json = json_object_get(rule, "copy");
    auto_config struct machine_config copy = {0};
    const char *file;
    const json_t *size;
    int r = backup_select(backup, newest, err);
    json_object_foreach (backup->files, file, size)
        if (!r)
            r = backup_check_file(backup, file, err);
    if (r == -EBADMSG)
        return error_set(err, EBADMSG,
                         "its latest backup (%.8s) is corrupt. Take a new backup first",
                         json_field_text(newest, "id"));
    if (r || !config_json)
        return r;
    const struct backup_head head = {newest, json_object_get(backup->record, "description")};
    r = machine_config_read(&copy, config_json, ORIGIN_HOST, err);
    return r ? r : backup_line_continue(&head, &copy, &(struct backup_line){0}, err);
}

static int retention_apply_rule(struct backup *backup, const char *uuid, const json_t *rule,
                                json_t *ids, struct error *err)
{
    json_auto_t *list = json_array(), *old = json_array();
    json_t *summary;
    size_t i;
    json_array_foreach (backup->list, i, summary) {
        if (strcmp(json_field_text(summary, "uuid"), uuid) == 0)
            json_array_append(list, summary);
    }
    int r = retention_check_dates(list, err);
    if (!r)
        r = backup_choose_old(list, json_field_text(rule, "keep"), json_field_text(rule, "zone"),
                              old, err);
    if (!r && json_array_size(list))
        r = retention_check_newest(backup, backup_choose(list, NULL, NULL), rule, err);
    if (r)
        return error_prefix(err, "cannot prune '%s'",
                            json_field_text(json_array_get(list, 0), "machine"));
    return json_array_extend(ids, old) ? error_set(err, ENOMEM, "out of memory") : 0;
}

// Adds the IDs to remove. A machine whose rule fails keeps its backups, and *refusal gets the first
// reason.
static int retention_plan(const struct backup_target *target, json_t *rules, json_t *ids,
                          struct error *refusal, struct error *err)
{
    const char *uuid = NULL;
    const json_t *rule;
    auto_backup struct backup backup;
    if (json_object_size(rules) == 1)
        uuid = json_object_iter_key(json_object_iter(rules));
    int r = backup_open_for_writing(&backup, target, uuid, NULL, err);
    if (r)
        return r;
    json_object_foreach (rules, uuid, rule) {
        struct error why = {0};
        if (retention_apply_rule(&backup, uuid, rule, ids, &why) != 0 && !refusal->code)
            *refusal = why;
    }
    return 0;
}

// ---- removing ----

void backup_rules_add(json_t *rules, const char *uuid, const char *keep, const char *zone,
                      const struct machine_config *copy)
{
    json_t *rule = json_pack("{s:s, s:s}", "keep", keep, "zone", zone);
    if (copy && json_object_set_new(
                    rule, "copy", machine_config_part_to_json(copy, CONFIG_LINEAGE | CONFIG_DISKS)))
        json_decrefp(&rule);
    json_object_set_new(rules, uuid, rule);
}

static int retention_forget(const struct backup_target *target, const json_t *ids,
                            struct error *err)
{
    enum { FIXED = 3 };
    int r = 0;
    for (size_t first = 0; first < json_array_size(ids) && !r; first += IDS_AT_ONCE) {
        const char *arguments[FIXED + IDS_AT_ONCE + 1] = {"restic", "forget", "--no-cache"};
        for (size_t i = 0; i < IDS_AT_ONCE; i++)
            arguments[FIXED + i] = json_string_value(json_array_get(ids, first + i));
        r = backup_run_restic(target, arguments, err);
    }
    return r;
}

static bool retention_is_damaged(struct backup *backup, json_t *summary)
{
    const int r = backup_select(backup, summary, &(struct error){0});
    return r ? r == -EBADMSG : json_object_size(backup->used) != json_object_size(backup->files);
}

// restic frees no space while a backup is missing blocks, and doesn't say which backups do. The
// blocks may only be missing from the index, so no backup is called damaged before that is rebuilt.
static int retention_prune(const struct backup_target *target, struct error *err)
{
    static const char *const prune[] = {"restic", "prune", "--no-cache", NULL};
    static const char *const rebuild[] = {"restic", "rebuild-index", "--no-cache", NULL};
    auto_backup struct backup backup = {0};
    char damaged[300] = "";
    json_t *summary;
    size_t i;
    int r = backup_run_restic(target, prune, err);
    if (r != -EIO || backup_run_restic(target, rebuild, &(struct error){0}) != 0)
        return r;
    *err = (struct error){0};
    r = backup_run_restic(target, prune, err);
    if (r != -EIO || backup_open_for_writing(&backup, target, NULL, NULL, &(struct error){0}) != 0)
        return r;
    json_array_foreach (backup.list, i, summary) {
        if (strlen(damaged) + sizeof(" 12345678") < sizeof(damaged) &&
            retention_is_damaged(&backup, summary))
            text_list_add(damaged, sizeof(damaged), " ", "%.8s", json_field_text(summary, "id"));
    }
    if (!*damaged)
        return r;
    return error_set(err, EBADMSG,
                     "cannot reclaim space: the repository contains corrupt backups. If you don't "
                     "need them, run: restic forget %s",
                     damaged);
}

int backup_remove_old(const struct backup_target *target, json_t *rules, bool always_prunes,
                      struct error *err)
{
    json_auto_t *ids = json_array();
    struct error refusal = {0};
    int r = retention_plan(target, rules, ids, &refusal, err);
    if (!r)
        r = retention_forget(target, ids, err);
    if (!r && (json_array_size(ids) || (always_prunes && !refusal.code)))
        r = retention_prune(target, err);
    if (r || !refusal.code)
        return r;
    *err = refusal;
    return -refusal.code;
}

int backup_run_restic(const struct backup_target *target, const char *const *arguments,
                      struct error *err)
{
    auto_route struct backup_route route;
    int r = backup_route_open(&route, target, err);
    return r ? r : retention_run(&route, arguments, err);
}
