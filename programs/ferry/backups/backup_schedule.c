// ferry backup schedule
#include <inttypes.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/time_zone.h"
#include "base/units.h"
#include "host/backups/backup_schedules.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/backups/in_cluster.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"

struct schedule_options {
    struct backup_options backup;
    const char *every, *time_of_day;
    bool all, no_timer;
};

// ---- the machines of a schedule on this host ----

// A machine that a schedule covers.
struct schedule_duty {
    const char *name, *failure;
    const struct machine_config *config; // NULL if its configuration can't be read
    struct backup_history history;
    bool is_due;
};

struct schedule_walk {
    const char *runtime_dir;
    const json_t *schedules;
    json_t *schedule;
    void (*visit)(struct schedule_walk *walk, const struct schedule_duty *duty);
    const struct backup_options *options;
    unsigned failures;
    // For the removal of old backups:
    struct backup_history retention;
    json_t *rules;
};

// The histories of removing old backups are kept like those of a machine with this UUID.
static const struct uuid retention_subject;

static uint64_t schedule_now_ms(void)
{
    return clock_realtime_ns() / NSEC_PER_MSEC;
}

static struct backup_times schedule_times_of(const json_t *schedule)
{
    return (struct backup_times){json_field_number(schedule, "every_ms"),
                                 json_field_number(schedule, "offset_ms"),
                                 json_field_text(schedule, "zone")};
}

// --all leaves out temporary machines, and those that have migrated away.
static int schedule_walk_machine(const char *name, void *opaque)
{
    struct schedule_walk *walk = opaque;
    const char *location = json_field_text(walk->schedule, "location");
    const struct backup_times times = schedule_times_of(walk->schedule);
    const bool is_named = json_field_text(walk->schedule, "machine")[0];
    auto_config struct machine_config config = {0};
    struct error why = {0};
    if (!backup_schedule_covers(walk->schedules, walk->schedule, name) ||
        (!is_named && !saved_machine_exists(walk->runtime_dir, name)))
        return 0;
    if (saved_machine_read(walk->runtime_dir, name, &config, &why)) {
        walk->visit(walk, &(struct schedule_duty){name, why.message, .is_due = true});
        return 0;
    }
    if (!is_named &&
        (config.temporary || saved_migration_read(walk->runtime_dir, name) == SAVED_MIGRATED))
        return 0;
    json_auto_t *histories = backup_histories_read(walk->runtime_dir, &config.uuid);
    const struct backup_history history = backup_history_get(histories, location);
    walk->visit(walk, &(struct schedule_duty){
                          name, json_field_text(json_object_get(histories, location), "failure"),
                          &config, history, backup_is_due(&times, &history, schedule_now_ms())});
    return 0;
}

static int schedule_walk(struct schedule_walk *walk, struct error *err)
{
    const char *name = json_field_text(walk->schedule, "machine");
    return name[0] ? schedule_walk_machine(name, walk)
                   : saved_machine_list(walk->runtime_dir, schedule_walk_machine, walk, err);
}

// ---- run ----

static void schedule_report(struct schedule_walk *walk, const char *what, const char *failure)
{
    fprintf(stderr, "ferry backup schedule run: %s%s%s\n", what, *what ? ": " : "", failure);
    walk->failures++;
}

// The repository is never created here: its directory may be a mount point without its file system.
static void schedule_back_up(struct schedule_walk *walk, const struct schedule_duty *duty)
{
    const char *location = json_field_text(walk->schedule, "location");
    struct backup_options o = *walk->options;
    struct backup_target target;
    json_auto_t *summary = NULL;
    struct error err = {0};
    o.slow_guest = json_is_true(json_object_get(walk->schedule, "slow_guest"));
    if (!duty->is_due)
        return;
    if (!duty->config || !backup_may_retry(&duty->history, schedule_now_ms())) {
        error_set(&err, EAGAIN, "the backup is still overdue: %s", duty->failure);
    } else if (backups_find_target(&o, location, &target, &err) ||
               backups_make_here(&o, &target, duty->name, &summary, NULL, &err)) {
        backup_histories_add(walk->runtime_dir, &duty->config->uuid, location, NULL, err.message,
                             &(struct error){0});
    } else {
        backups_print_made(summary, o.common.format);
        return;
    }
    error_prefix(&err, "cannot back up '%s'", duty->name);
    schedule_report(walk, "", err.message);
}

static void schedule_note_rule(struct schedule_walk *walk, const struct schedule_duty *duty)
{
    const char *keep = json_field_text(walk->schedule, "keep");
    char uuid[UUID_TEXT_SIZE];
    if (keep[0] && backup_retention_is_due(&duty->history, &walk->retention, schedule_now_ms()))
        backup_rules_add(walk->rules, uuid_format(&duty->config->uuid, uuid), keep,
                         json_field_text(walk->schedule, "zone"), duty->config);
}

// Visits the machines of all schedules for one repository.
static void schedule_walk_repository(struct schedule_walk *walk, const char *location)
{
    size_t i;
    json_array_foreach (walk->schedules, i, walk->schedule) {
        struct error err = {0};
        if (strcmp(json_field_text(walk->schedule, "location"), location) == 0 &&
            schedule_walk(walk, &err))
            schedule_report(walk, location, err.message);
    }
}

// A failure stays in the history, and fails each run, until a later attempt succeeds.
static void schedule_remove_old(struct schedule_walk *walk, const char *location)
{
    json_auto_t *histories = backup_histories_read(walk->runtime_dir, &retention_subject),
                *rules = json_object(),
                *begun = json_pack("{s:I}", "time_ns", (json_int_t)clock_realtime_ns());
    struct backup_target target;
    struct error err = {0};
    walk->retention = backup_history_get(histories, location);
    walk->rules = rules;
    walk->visit = schedule_note_rule;
    schedule_walk_repository(walk, location);
    if (!json_object_size(rules))
        return;
    if (!backup_may_retry(&walk->retention, schedule_now_ms())) {
        const char *failure = json_field_text(json_object_get(histories, location), "failure");
        schedule_report(walk, strstr(failure, location) ? "" : location, failure);
        return;
    }
    if (backups_find_target(walk->options, location, &target, &err) ||
        backup_remove_old(&target, rules, true, &err)) {
        const bool names_location = strstr(err.message, location);
        error_prefix(&err, "cannot remove old backups");
        schedule_report(walk, names_location ? "" : location, err.message);
    }
    backup_histories_add(walk->runtime_dir, &retention_subject, location, err.code ? NULL : begun,
                         err.message, &(struct error){0});
}

// `ferry rm` does that itself, but machines also go in other ways, such as by `virsh undefine`.
static int schedule_drop_orphans(const char *runtime_dir, struct error *err)
{
    json_auto_t *schedules = NULL;
    const json_t *schedule;
    size_t i;
    int r = backup_schedules_read(runtime_dir, &schedules, err);
    json_array_foreach (schedules, i, schedule) {
        const char *name = json_field_text(schedule, "machine");
        if (r >= 0 && name[0] && !saved_machine_has_directory(runtime_dir, name))
            r = backups_drop_schedules(runtime_dir, name, err);
    }
    return r;
}

int backups_drop_schedules(const char *runtime_dir, const char *name, struct error *err)
{
    const int count = backup_schedules_drop(runtime_dir, name, err);
    if (count > 0)
        fprintf(stderr, "note: %s: backup schedule removed. Existing backups were kept\n", name);
    return count < 0 ? count : 0;
}

static int schedule_run(const struct subcommand *command, void *values, struct error *err)
{
    struct backup_options *o = values;
    json_auto_t *schedules = NULL, *locations = json_object();
    const char *location;
    const json_t *value;
    size_t i;
    o->common.cluster = "none";
    auto_close int lock = backup_schedules_lock_run(o->common.runtime_dir, err);
    if (lock < 0 || schedule_drop_orphans(o->common.runtime_dir, err) ||
        backup_schedules_read(o->common.runtime_dir, &schedules, err))
        return -err->code;
    struct schedule_walk walk = {o->common.runtime_dir, schedules, .options = o};
    json_array_foreach (schedules, i, value)
        json_set_change(locations, json_field_text(value, "location"), true);
    json_object_foreach (locations, location, value) {
        walk.visit = schedule_back_up;
        schedule_walk_repository(&walk, location);
        schedule_remove_old(&walk, location);
    }
    return walk.failures ? STATUS_FAILED : STATUS_OK;
}

// ---- ls ----

static void schedule_count_due(struct schedule_walk *walk, const struct schedule_duty *duty)
{
    const uint64_t due = json_field_number(walk->schedule, "due") + duty->is_due;
    json_object_set_new(walk->schedule, "due", json_integer((json_int_t)due));
    if (duty->is_due && duty->failure[0])
        json_object_set_new(walk->schedule, "failure",
                            json_sprintf("%s: %s", duty->name, duty->failure));
}

static int schedule_list_here(const char *runtime_dir, json_t *all, struct error *err)
{
    json_auto_t *schedules = NULL,
                *retention = backup_histories_read(runtime_dir, &retention_subject);
    int r = backup_schedules_read(runtime_dir, &schedules, err);
    struct schedule_walk walk = {runtime_dir, schedules, .visit = schedule_count_due};
    size_t i;
    json_array_foreach (schedules, i, walk.schedule) {
        const json_t *history = NULL;
        if (json_field_text(walk.schedule, "keep")[0])
            history = json_object_get(retention, json_field_text(walk.schedule, "location"));
        json_object_update_new(walk.schedule,
                               json_pack("{s:s, s:i, s:s}", "scope", "host", "due", 0, "failure",
                                         json_field_text(history, "failure")));
        if (!r)
            r = schedule_walk(&walk, err);
    }
    json_array_extend(all, schedules);
    return r;
}

static void schedule_add_row(struct table *table, const json_t *schedule)
{
    const struct backup_times times = schedule_times_of(schedule);
    const char *machine = output_text_of(schedule, "machine"),
               *keep = output_text_of(schedule, "keep");
    char every[32];
    table_add(table, "%s", machine[0] ? machine : "(all)");
    table_add(table, "%s", output_text_of(schedule, "scope"));
    table_add(table, "%s",
              units_format_duration(times.every_ms * NSEC_PER_MSEC, every, sizeof(every)));
    table_add_local_time(table, "%F %R", backup_times_next(&times, schedule_now_ms()) / 1000);
    table_add(table, "%s", keep[0] ? keep : "all");
    table_add(table, "%" PRIu64, output_number_of(schedule, "due"));
    table_add(table, "%s", output_text_of(schedule, "location"));
    table_add(table, "%s", output_text_of(schedule, "zone"));
    if (strcmp(output_text_of(schedule, "verdict"), "stuck") == 0)
        table_add(table, "stuck: %s", output_text_of(schedule, "verdict_reason"));
    else
        table_add(table, "%s", output_text_of(schedule, "failure"));
}

static int schedule_ls(const struct subcommand *command, void *values, struct error *err)
{
    static const struct table_column columns[] = {
        {.title = "MACHINE"},
        {.title = "SCOPE"},
        {.title = "INTERVAL", .right = true},
        {.title = "NEXT"},
        {.title = "KEEP"},
        {.title = "DUE", .right = true},
        {.title = "REPOSITORY", .least = 16},
        {.title = "TIME ZONE", .wide = true},
        {.title = "ERROR", .optional = true, .least = 24},
        {0},
    };
    struct common_options *common = values;
    json_auto_t *all = json_array(), *result = NULL;
    json_t *schedule;
    size_t i;
    if (backups_choose_cluster(command, common, err) ||
        (common->in_cluster &&
         daemon_call_patiently(common, "backup.schedules", NULL, &result, err)) ||
        (!command->cluster_only && !cluster_access_is_chosen(common) &&
         schedule_list_here(common->runtime_dir, all, err)))
        return -err->code;
    json_array_foreach (json_object_get(result, "schedules"), i, schedule) {
        json_object_set_new(schedule, "scope", json_string("cluster"));
        json_array_append(all, schedule);
    }
    output_list(all, common, columns, schedule_add_row);
    return 0;
}

// ---- add, rm ----

// Checks the arguments, and sets in_cluster. Returns 0, an exit status, or -errno with a message.
static int schedule_find(const struct subcommand *command, struct schedule_options *o,
                         enum machine_need need, struct error *err)
{
    struct common_options *common = &o->backup.common;
    if (o->all == (common->arguments[0] != NULL))
        return options_usage_error(command, "specify either a machine name or --all");
    if (!o->backup.location)
        return options_usage_error(command, "no repository specified. Use --to DIR");
    return o->all ? backups_choose_cluster(command, common, err)
                  : machine_access_find(command, common, common->arguments[0], need, err);
}

static void schedule_print(const struct common_options *common, const char *location,
                           const char *state)
{
    const char *name = common->arguments[0];
    json_auto_t *result =
        json_pack("{s:s, s:s, s:s, s:s}", "machine", name ? name : "", "scope",
                  common->in_cluster ? "cluster" : "host", "location", location, "state", state);
    if (common->format == OUTPUT_JSON)
        output_json_line(result);
    else
        printf("%s: backup schedule for %s %s\n",
               name                 ? name
               : common->in_cluster ? "all cluster machines"
                                    : "all local machines",
               location, state);
}

// `schedule` has the members that hosts and clusters have in common.
static int schedule_add_here(const struct schedule_options *o, json_t *schedule,
                             struct backup_target *target, struct error *err)
{
    const struct common_options *common = &o->backup.common;
    const char *name = o->all ? "" : common->arguments[0];
    if (!o->all && backups_check_machine(common->runtime_dir, name, err))
        return -err->code;
    if (!o->all && !saved_machine_exists(common->runtime_dir, name))
        return error_set(err, EINVAL,
                         "cannot schedule backups for temporary machine '%s'. To create a "
                         "persistent machine, use `ferry run --name NAME`",
                         name);
    if (backups_prepare_target(&o->backup, target, err))
        return -err->code;
    if (json_object_update_missing_new(schedule,
                                       json_pack("{s:s, s:s, s:s}", "machine", name, "location",
                                                 target->location, "keep", "")))
        return error_set(err, EINVAL, "the repository name must be valid UTF-8");
    int r = backup_schedules_change(common->runtime_dir, name, target->location, schedule,
                                    !o->no_timer, err);
    if (!r && !o->no_timer && geteuid() != 0)
        fprintf(stderr, "note: without `loginctl enable-linger`, the timer only runs while you are "
                        "logged in\n");
    return r;
}

static int schedule_add_in_cluster(const struct schedule_options *o, json_t *schedule,
                                   struct backup_target *target, struct error *err)
{
    const struct common_options *common = &o->backup.common;
    if (o->no_timer)
        return error_set(
            err, EINVAL,
            "--no-timer has no effect in a cluster. For local machines, use --cluster none");
    if (backups_cluster_prepare(&o->backup, true, target, err))
        return -err->code;
    json_object_update_new(schedule, json_pack("{s:s*, s:s}", "name", common->arguments[0],
                                               "location", target->location));
    return daemon_call_patiently(common, "backup.schedule_set", json_incref(schedule), NULL, err);
}

static int schedule_add(const struct subcommand *command, void *values, struct error *err)
{
    struct schedule_options *o = values;
    struct backup_target target;
    struct backup_times times;
    char zone[TIME_ZONE_SIZE];
    if (backup_times_parse(&times, o->every, o->time_of_day, time_zone_local(zone), err))
        return options_usage_error(command, "%s", err->message);
    json_auto_t *schedule =
        json_pack("{s:s, s:I, s:I, s:s*, s:b}", "zone", zone, "every_ms",
                  (json_int_t)times.every_ms, "offset_ms", (json_int_t)times.offset_ms, "keep",
                  o->backup.keep, "slow_guest", o->backup.slow_guest);
    int r = schedule_find(command, o, NEED_CHANGE, err);
    if (!r)
        r = (o->backup.common.in_cluster ? schedule_add_in_cluster
                                         : schedule_add_here)(o, schedule, &target, err);
    if (!r)
        schedule_print(&o->backup.common, target.location, "set");
    return r;
}

static int schedule_rm(const struct subcommand *command, void *values, struct error *err)
{
    struct schedule_options *o = values;
    const struct common_options *common = &o->backup.common;
    struct backup_target target;
    int r = schedule_find(command, o, NEED_NOTHING, err);
    if (r)
        return r;
    r = backup_target_parse(&target, o->backup.location, err);
    if (r)
        return r;
    r = common->in_cluster
            ? daemon_call_patiently(common, "backup.schedule_remove",
                                    json_pack("{s:s*, s:s}", "name", common->arguments[0],
                                              "location", target.location),
                                    NULL, err)
            : backup_schedules_change(common->runtime_dir, o->all ? "" : common->arguments[0],
                                      target.location, NULL, false, err);
    if (!r)
        schedule_print(common, target.location, "removed");
    return r;
}

// ---- the commands ----

#define SCHEDULE_OPTIONS_WHICH                                                                     \
    FLAG_OPTION(                                                                                   \
        "all", struct schedule_options, all,                                                       \
        "Select all current and future machines (cluster-wide if this host is in a cluster)"),     \
        TEXT_OPTION("to", "DIR|URL", struct backup_options, location,                              \
                    "Destination repository (see `ferry backup`)")

static const struct option_spec add_options[] = {
    SCHEDULE_OPTIONS_WHICH,
    TEXT_OPTION("every", "INTERVAL", struct schedule_options, every,
                "Backup interval: hour, day, week or a duration such as 6h (default: day)"),
    TEXT_OPTION("at", "HH:MM", struct schedule_options, time_of_day,
                "Start of the interval, in local time (default: 00:00)"),
    CALL_OPTION(
        "keep", "RULE", backups_option_keep,
        "Delete old backups not kept by RULE, such as 7d,4w,12m (default: keep all backups)"),
    FLAG_OPTION("slow-guest", struct backup_options, slow_guest,
                "Throttle a write-heavy guest instead of failing"),
    BACKUP_OPTION_PASSWORD,
    FLAG_OPTION(
        "no-timer", struct schedule_options, no_timer,
        "Don't install a systemd timer (call `ferry backup schedule run` from cron instead)",
        .scope = OPTION_HERE),
    OPTIONS_COMMON,
    {0},
};
static const struct subcommand schedule_add_command = {
    .name = "backup schedule add",
    .arguments = "[NAME]",
    .summary = "Schedule backups of one machine or all machines",
    .details =
        "Replaces any existing schedule for the same machine and repository. In a cluster, the "
        "schedule follows the machine between hosts and also backs up the cluster's records.",
    .examples = "# Back up a machine every night\n"
                "ferry backup schedule add db --to /mnt/nas/backups --at 02:00\n",
    .options = add_options,
    OPTION_VALUES(struct schedule_options, .every = "day"),
    .act = schedule_add,
};
static const struct subcommand schedule_ls_command = {
    .name = "backup schedule ls",
    .arguments = "",
    .summary = "List schedules, due backups and failures",
    .options = (const struct option_spec[]){OPTIONS_WIDE, OPTIONS_COMMON, {0}},
    .act = schedule_ls,
};
static const struct subcommand schedule_rm_command = {
    .name = "backup schedule rm",
    .arguments = "[NAME]",
    .summary = "Remove a schedule but keep its backups",
    .examples = "# Stop a machine's scheduled backups\n"
                "ferry backup schedule rm db --to /mnt/nas/backups\n",
    .options = (const struct option_spec[]){SCHEDULE_OPTIONS_WHICH, OPTIONS_COMMON, {0}},
    OPTION_VALUES(struct schedule_options),
    .act = schedule_rm,
};
static const struct subcommand schedule_run_command = {
    .name = "backup schedule run",
    .arguments = "",
    .summary = "Run the backups that are due on this host",
    .details = "The backup timer runs this command. It keeps failing as long as a scheduled backup "
               "is missing or old backups can't be removed.",
    .options = options_here,
    OPTION_VALUES(struct backup_options),
    .act = schedule_run,
};

const struct subcommand backup_schedule_command = {
    .name = "backup schedule",
    .arguments = "[NAME]",
    .summary = "Manage scheduled backups and their retention",
    .examples = "# List schedules\n"
                "ferry backup schedule ls\n"
                "# Back up all machines daily\n"
                "ferry backup schedule --all --every day --keep 7d,4w,12m --to /mnt/nas/backups\n",
    .options = add_options,
    .group = (const struct subcommand *const[]){&schedule_add_command, &schedule_ls_command,
                                                &schedule_rm_command, &schedule_run_command, NULL},
    .run = backups_run_group,
};
