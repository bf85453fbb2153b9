#include "cluster/api/backups/scheduler.h"

#include <stdio.h>
#include <sys/mman.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "cluster/api/backups/backups.h"
#include "cluster/records/shared_view.h"
#include "cluster/store/client/store_backup.h"
#include "host/backups/backup.h"
#include "vmm/config/machine_spec.h"

enum {
    JOBS_PER_HOST = 2, // for one repository, so that a dead repository holds up no other one
    JOBS_PER_REPOSITORY = 16,
    ROUND_SECONDS = 15,
    REST_FACTOR = 20,   // a round is followed by a pause of so many times its CPU time
    DELETED_DAYS = 400, // how long the record of a deleted machine's backups is kept
};

struct backup_round {
    struct backup_scheduler *scheduler;
    struct api_call call;
    struct backup_records all;
    uint64_t now_ms;
    bool is_hurried; // a restored machine is about to get a host
    // Of the current repository:
    json_t *jobs; // numbers of running jobs, by host
    unsigned running;
    struct backup_history retention;
    json_t *rules; // for the subjects that have new backups since the last retention job
};

static bool backup_round_is_over(const struct backup_round *round)
{
    return atomic_load(&round->scheduler->thread.stop) || !atomic_load(round->scheduler->manages);
}

static void backup_round_count_job(struct backup_round *round, const char *host)
{
    json_object_set_new(round->jobs, host,
                        json_integer((json_int_t)json_field_number(round->jobs, host) + 1));
    round->running++;
}

static int backup_round_save_records(struct backup_round *round, const struct backup_duty *duty)
{
    struct api_call *call = &round->call;
    auto_close int fd = memfd_create("records", MFD_CLOEXEC);
    char path[40];
    snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
    FILE *file = fd < 0 ? NULL : fopen(path, "we");
    if (!file)
        return error_set_errno(&call->err, errno, "cannot create an in-memory file");
    int r = store_backup_write(call->api->records.local, call->view.revision, file,
                               "the cluster's records", &call->err);
    if (fclose(file) && !r)
        r = error_set_errno(&call->err, errno, "cannot copy the cluster's records");
    return r ? r
             : backup_job_start(call, duty->subject, duty->repository,
                                json_pack("{s:I}", "time_ms", (json_int_t)round->now_ms), fd);
}

static int backup_round_save_machine(struct backup_round *round, const struct backup_duty *duty)
{
    json_auto_t *result = NULL;
    return api_step(&round->call, "vm.backup.create",
                    json_pack("{s:s, s:s, s:b}", "name", duty->subject, "location",
                              duty->repository->value.repository.location, "slow_guest",
                              duty->schedule->slows_guest),
                    &result);
}

static void backup_round_record_error(struct backup_round *round, const char *subject,
                                      const struct record *repository)
{
    const struct error why = round->call.err;
    if (!error_is(&why, "busy") && !backup_round_is_over(round))
        backup_job_record_refusal(&round->call, subject,
                                  &record_list_find(&round->all.backups, subject)->value.backup,
                                  repository->key.name, why.message);
}

static void backup_round_begin_duty(void *opaque, const struct backup_duty *duty)
{
    struct backup_round *round = opaque;
    const char *host =
        duty->machine ? owner_last_host(&duty->machine->owner) : round->call.api->host;
    if (!duty->is_due || duty->backup->job[0] || !backup_may_retry(&duty->history, round->now_ms) ||
        round->running >= JOBS_PER_REPOSITORY ||
        json_field_number(round->jobs, host) >= JOBS_PER_HOST || backup_round_is_over(round))
        return;
    if (duty->machine && api_snapshots_check_state(duty->machine, NULL))
        return; // the machine starts or migrates, which is no failure
    if (duty->machine ? backup_round_save_machine(round, duty)
                      : backup_round_save_records(round, duty))
        backup_round_record_error(round, duty->subject, duty->repository);
    else
        backup_round_count_job(round, host);
}

static void backup_round_note_rule(void *opaque, const struct backup_duty *duty)
{
    struct backup_round *round = opaque;
    auto_spec struct machine_spec spec = {0};
    if (!duty->schedule->keep[0] ||
        !backup_retention_is_due(&duty->history, &round->retention, round->now_ms))
        return;
    // The records don't know the states of the disks, so only the lineage counts.
    if (duty->machine)
        machine_spec_parse(&spec, duty->machine->machine.config_text, NULL);
    const struct machine_config copy = {.lineage = spec.config.lineage};
    backup_rules_add(round->rules, duty->subject, duty->schedule->keep, duty->schedule->zone,
                     duty->machine ? &copy : NULL);
}

// restic needs a repository for itself to remove backups. So that happens when no backup is due, or
// after a day even if one is.
static void backup_round_serve(struct backup_round *round, const struct record *repository)
{
    const char *id = repository->key.name;
    const struct backup_record *retention =
        &record_list_find(&round->all.backups, id)->value.backup;
    json_auto_t *jobs = json_object(), *rules = json_object(),
                *histories = backup_record_histories(retention);
    if (retention->job[0])
        return;
    round->jobs = jobs;
    round->rules = rules;
    round->running = 0;
    round->retention = backup_history_get(histories, id);
    if (round->retention.good_ms > round->now_ms + BACKUP_HOUR_MS) // a clock was wrong
        round->retention.good_ms = 0;
    for (size_t i = 0; i < round->all.backups.count; i++) {
        const struct backup_record *backup = &round->all.backups.items[i].value.backup;
        if (backup->job[0] && strcmp(backup->repository, id) == 0)
            backup_round_count_job(round, backup->host);
    }
    if (backup_may_retry(&round->retention, round->now_ms))
        backup_records_visit_duties(&round->all, repository, &round->call.view, round->now_ms,
                                    backup_round_note_rule, round);
    if (round->running || !json_object_size(rules) ||
        round->retention.good_ms + BACKUP_DAY_MS > round->now_ms)
        backup_records_visit_duties(&round->all, repository, &round->call.view, round->now_ms,
                                    backup_round_begin_duty, round);
    if (!round->running && json_object_size(rules) && !backup_round_is_over(round) &&
        backup_job_start(
            &round->call, id, repository,
            json_pack("{s:O, s:I}", "rules", rules, "time_ms", (json_int_t)round->now_ms), -1))
        backup_round_record_error(round, id, repository);
}

// Removes a record that belongs to a machine, if the machine doesn't exist.
static void backup_round_drop_orphan(struct backup_round *round, const struct record *record,
                                     const char *uuid)
{
    const struct machine_entry *entry = record_view_machine(&round->call.view, uuid);
    struct change change;
    uint64_t revision;
    if ((entry && entry->machine.mod) || uuid_parse(uuid, &(struct uuid){0}))
        return;
    change_clear(&change);
    change_compare(&change, RECORD_MACHINE, uuid, 0);
    change_compare(&change, record->key.kind, record->key.name, record->value.mod);
    change_remove(&change, record->key.kind, record->key.name);
    record_client_commit(&round->call.records, &change, &revision, &round->call.err);
}

// Errors are ignored, because the next round tries again.
static void backup_round_tidy(struct backup_round *round)
{
    for (size_t i = 0; i < round->all.schedules.count && !backup_round_is_over(round); i++) {
        const struct record *record = &round->all.schedules.items[i];
        backup_round_drop_orphan(round, record, record->key.name + REPOSITORY_ID_SIZE);
    }
    for (size_t i = 0; i < round->all.backups.count && !backup_round_is_over(round); i++) {
        const struct record *record = &round->all.backups.items[i];
        if (record->value.backup.job[0])
            backup_job_check(&round->call, record->key.name, &record->value.backup);
        else if (record->value.backup.deleted_epoch &&
                 record->value.backup.begun_ms + (uint64_t)DELETED_DAYS * BACKUP_DAY_MS <
                     round->now_ms)
            backup_round_drop_orphan(round, record, record->key.name);
    }
}

// A client host that restores a machine waits for the repository's password.
static void backup_round_lend_secrets(struct backup_round *round)
{
    struct api_call *call = &round->call;
    for (size_t i = 0; i < call->view.machine_count && !backup_round_is_over(round); i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        if (entry->owner.ran || entry->machine.desired != DESIRED_RUNNING)
            continue;
        auto_spec struct machine_spec spec = {0};
        machine_spec_parse(&spec, entry->machine.config_text, NULL);
        const char *location = json_field_text(cluster_copy_of(&spec), "location");
        struct record repository;
        if (location[0] && entry->owner.stage == OWNER_NONE)
            round->is_hurried |= !entry->state.mod;
        else if (location[0] && backup_repository_find(call, location, &repository) == 0)
            backup_secrets_lend(call, entry->owner.host, &repository);
    }
}

// Returns whether another round is needed even if no record changes.
static bool backup_round_play(struct backup_round *round)
{
    struct api_call *call = &round->call;
    const bool manages = !backup_round_is_over(round);
    round->now_ms = record_client_time_ms(&call->records);
    if (backup_records_read(&round->all, &call->records,
                            manages ? RECORD_BACKUP : RECORD_REPOSITORY, &call->err))
        return true;
    const bool has_secrets = backup_secrets_follow(call, &round->all.repositories);
    if (!round->all.repositories.count)
        return has_secrets;
    // A cluster that was just restored doesn't know yet where its machines are.
    if (!manages || api_read(call) || call->view.settings.held)
        return true;
    backup_round_lend_secrets(round);
    backup_round_tidy(round);
    for (size_t i = 0; i < round->all.repositories.count; i++)
        backup_round_serve(round, &round->all.repositories.items[i]);
    return true;
}

static void *backup_scheduler_main(void *opaque)
{
    struct backup_scheduler *scheduler = opaque;
    shared_view_set_follower(scheduler->api->shared, FOLLOWS_BACKUPS, &scheduler->thread.sleeper);
    while (!atomic_load(&scheduler->thread.stop)) {
        struct backup_round round = {.scheduler = scheduler};
        const uint64_t cpu_ns = clock_read_ns(CLOCK_THREAD_CPUTIME_ID);
        api_call_open(&round.call, scheduler->api, scheduler->api->records.timeout_ns);
        round.call.caller = &scheduler->api->here;
        const bool repeats = backup_round_play(&round);
        backup_records_free(&round.all);
        json_decref(round.call.result);
        api_call_close(&round.call);
        const uint64_t now = clock_boottime_ns();
        const uint64_t round_ns = (round.is_hurried ? 1 : ROUND_SECONDS) * NSEC_PER_SEC;
        sleeping_thread_rest(&scheduler->thread,
                             now + REST_FACTOR * (clock_read_ns(CLOCK_THREAD_CPUTIME_ID) - cpu_ns),
                             repeats ? now + round_ns : INT64_MAX);
    }
    shared_view_set_follower(scheduler->api->shared, FOLLOWS_BACKUPS, NULL);
    return NULL;
}

int backup_scheduler_start(struct backup_scheduler *scheduler, const struct api *api,
                           const atomic_bool *manages, struct error *err)
{
    scheduler->api = api;
    scheduler->manages = manages;
    return sleeping_thread_start(&scheduler->thread, backup_scheduler_main, scheduler,
                                 "the backup scheduler thread", err);
}
