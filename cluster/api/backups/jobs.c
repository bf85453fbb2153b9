// vm.backup.create, vm.backup.status, backup.ages, backup.damage, backup.job
//
// A job is a worker that outlives ferryd. It holds the lock of a file in the runtime directory, and
// writes its progress and its result there. Whoever checks a job whose file isn't locked moves the
// result to the subject's record.
#include <fcntl.h>
#include <stdio.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/text/message.h"
#include "base/time_zone.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/backups/backups.h"
#include "cluster/api/copy_plan.h"
#include "cluster/api/reach.h"
#include "cluster/records/replicas.h"
#include "cluster/records/whereabouts.h"
#include "cluster/worker/worker_start.h"
#include "host/backups/backup.h"
#include "host/machines/machine_configs.h"
#include "vmm/config/machine_spec.h"
#include "vmm/runtime_dir.h"

enum { JOB_FILE_SIZE = 64, AGES_LIMIT = 1000, FINISHED_LIMIT = 8 };

// ---- the record ----

static void backup_job_free_record(struct record *record)
{
    record_free(RECORD_BACKUP, &record->value);
}
#define auto_backup_record __attribute__((cleanup(backup_job_free_record)))

static int backup_job_read(struct api_call *call, const char *subject, struct record *record)
{
    backup_job_free_record(record);
    return record_client_get(&call->records, RECORD_BACKUP, subject, record, &call->err);
}

static int backup_job_write(struct api_call *call, const char *subject,
                            const struct backup_record *backup)
{
    struct change change;
    uint64_t revision;
    change_clear(&change);
    change_compare(&change, RECORD_BACKUP, subject, backup->mod);
    change_put(&change, RECORD_BACKUP, subject)->backup = *backup;
    enum change_outcome outcome =
        record_client_commit(&call->records, &change, &revision, &call->err);
    if (outcome == CHANGE_REFUSED)
        return error_refuse(&call->err, "busy", EBUSY, "another backup just started or finished");
    return outcome == CHANGE_COMMITTED ? 0 : -EAGAIN;
}

// Returns the record's next "ended", which the caller frees.
static char *backup_job_add_end(const struct backup_record *backup, const json_t *result,
                                const char *failure, uint64_t now_ms)
{
    json_t *end =
        json_pack("{s:s, s:s, s:I, s:s, s:O*, s:O*}", "job", backup->job, "repository",
                  backup->repository, "time_ms", (json_int_t)now_ms, "failure", failure, "summary",
                  json_object_get(result, "summary"), "notes", json_object_get(result, "notes"));
    json_auto_t *finished = json_pack("[o*]", end),
                *earlier = json_loads(backup->finished, 0, NULL);
    size_t i;
    json_array_foreach (earlier, i, end) {
        if (i < FINISHED_LIMIT && json_field_number(end, "time_ms") + BACKUP_MINUTE_MS > now_ms)
            json_array_append(finished, end);
    }
    return json_dumps(finished, JSON_COMPACT);
}

// `result` may be NULL. A job can have both a good backup and a failure, from removing old backups.
static int backup_job_record_end(struct api_call *call, const char *subject,
                                 struct backup_record backup, const json_t *result,
                                 const char *failure)
{
    const json_t *summary = json_object_get(result, "summary");
    json_auto_t *histories = backup_record_histories(&backup);
    if (summary || !failure[0])
        backup_history_add_success(histories, backup.repository, backup.begun_ms,
                                   json_field_text(summary, "id"));
    else
        backup_history_add_failure(histories, backup.repository,
                                   record_client_time_ms(&call->records), failure);
    auto_free char *histories_text = json_dumps(histories, JSON_COMPACT);
    auto_free char *finished =
        backup_job_add_end(&backup, result, failure, record_client_time_ms(&call->records));
    if (!histories_text)
        return error_set(&call->err, ENOMEM, "out of memory");
    backup.histories = histories_text;
    backup.finished = finished;
    message_format(backup.failure, sizeof(backup.failure), "%s", failure);
    backup.job[0] = 0;
    int r = backup_job_write(call, subject, &backup);
    if (!r && backup.failure[0])
        log_warning("backup job for %s failed: %s", subject, backup.failure);
    return r;
}

void backup_job_record_refusal(struct api_call *call, const char *subject,
                               const struct backup_record *before, const char *repository_id,
                               const char *reason)
{
    struct backup_record backup = *before;
    snprintf(backup.repository, sizeof(backup.repository), "%.16s", repository_id);
    backup_job_record_end(call, subject, backup, NULL, reason);
}

// ---- jobs of this host ----

// The ID comes from a record, which a client host may have written.
static const char *backup_job_file(const char *job, char out[JOB_FILE_SIZE])
{
    snprintf(out, JOB_FILE_SIZE, ".backup-%.36s", name_is_valid(job) ? job : "");
    return out;
}

static int backup_job_check_here(struct api_call *call, const char *subject,
                                 const struct backup_record *backup)
{
    struct flock lock = {.l_type = F_RDLCK};
    char file[JOB_FILE_SIZE];
    auto_close int fd = openat(call->api->dir->fd, backup_job_file(backup->job, file),
                               O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0 ? errno != ENOENT : fcntl(fd, F_OFD_GETLK, &lock) != 0)
        return error_set_errno(&call->err, errno, "cannot check the backup job");
    json_auto_t *report = fd < 0 ? NULL : json_file_read(fd, JSON_DISABLE_EOF_CHECK, NULL);
    if (fd >= 0 && lock.l_type != F_UNLCK) {
        call->result = json_pack("{s:O*}", "progress", json_object_get(report, "progress"));
        return 0;
    }
    const char *failure = json_string_value(json_object_get(report, "failure"));
    int r = backup_job_record_end(
        call, subject, *backup, json_object_get(report, "result"),
        failure ? failure
                : "the job was interrupted because its process was killed or the host rebooted");
    if (!r)
        unlinkat(call->api->dir->fd, file, 0);
    return r;
}

// The file is locked before the record names it, so that nobody takes the job for interrupted.
static int backup_job_launch(struct api_call *call, const char *subject,
                             const struct backup_record *backup, const json_t *request, int input)
{
    const struct runtime_dir *dir = call->api->dir;
    char file[JOB_FILE_SIZE];
    auto_close int report = openat(dir->fd, backup_job_file(backup->job, file),
                                   O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    int r = report < 0 || fcntl(report, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK})
                ? error_set_errno(&call->err, errno, "cannot create '%s/%s'", dir->path, file)
                : backup_job_write(call, subject, backup);
    if (!r)
        r = worker_start_detached("backup", request, report, input, &call->err);
    if (r)
        unlinkat(dir->fd, file, 0);
    return r;
}

int backup_job_start(struct api_call *call, const char *subject, const struct record *repository,
                     json_t *request, int input)
{
    json_auto_t *owned = request, *secrets = backup_secrets_get(call, repository);
    auto_backup_record struct record record = {0};
    struct backup_record *backup = &record.value.backup;
    struct uuid job;
    if (!secrets || backup_job_read(call, subject, &record))
        return -call->err.code;
    if (backup->job[0])
        return error_refuse(&call->err, "busy", EBUSY,
                            "a backup of this machine is already running on host '%s'",
                            backup->host);
    if (uuid_generate_random(&job) ||
        json_object_update_new(owned, json_pack("{s:O, s:s, s:s}", "target", secrets, "subject",
                                                subject, "runtime_dir", call->api->dir->path)))
        return error_set(&call->err, ENOMEM, "out of memory");
    uuid_format(&job, backup->job);
    backup->begun_ms = json_field_number(owned, "time_ms");
    snprintf(backup->host, sizeof(backup->host), "%s", call->api->host);
    snprintf(backup->repository, sizeof(backup->repository), "%.16s", repository->key.name);
    json_decref(call->result);
    call->result = json_pack("{s:s}", "job", backup->job);
    return backup_job_launch(call, subject, backup, owned, input);
}

// Returns what a cluster needs for a restore, besides the guest's hardware that each backup has.
static json_t *backup_job_describe_machine(const struct machine_record *machine, struct error *err)
{
    auto_spec struct machine_spec spec = {0};
    auto_configs struct machine_configs both = {0};
    machine_spec_parse(&spec, machine->config_text, NULL);
    if (copy_plan_describe_original(&both, machine, err) ||
        machine_config_copy(&spec.config, &both.next, err))
        return NULL;
    json_object_del(spec.image, "copy"); // a tenant must not learn the operators' repository
    return json_pack("{s:o*, s:o*, s:s, s:b, s:b}", "settings", machine_spec_to_json(&spec),
                     "placement",
                     machine->placement ? json_loads(machine->placement, 0, NULL) : NULL, "restart",
                     cluster_restart_name(machine->restart), "ha", !machine->no_ha, "replicated",
                     machine->replica[0] != 0);
}

static int backup_job_start_machine(struct api_call *call, const struct machine_entry *entry,
                                    const struct record *repository, const json_t *options)
{
    char name[RECORD_NAME_SIZE];
    json_auto_t *machine = api_snapshots_make_request(call, entry, READS_BACKUP);
    json_auto_t *extra = machine ? backup_job_describe_machine(&entry->machine, &call->err) : NULL;
    if (!extra)
        return call->err.code ? -call->err.code : error_set(&call->err, ENOMEM, "out of memory");
    auto_whereabouts struct whereabouts unread = {0};
    const char *next = entry->machine.next;
    whereabouts_declared(&unread, &call->view, entry, next, NULL);
    for (unsigned i = 0; i < unread.count; i++)
        unread.resources[i].kind = 0;
    if (next &&
        json_object_set_new(machine, "next", api_worker_config_json(call, entry, next, &unread)))
        return -call->err.code;
    record_name_of(entry->machine.tenant, entry->machine.name, name);
    // Restoring the cluster also overrules its records, and begins a new generation of epochs.
    const uint64_t forced = MAX(entry->owner.disks.forced_epoch,
                                generation_first_epoch(generation_of_epoch(entry->owner.epoch)));
    return backup_job_start(call, entry->uuid, repository,
                            json_pack("{s:O, s:s, s:O, s:O, s:I, s:O*}", "machine", machine, "name",
                                      name, "options", options, "extra", extra, "forced_epoch",
                                      (json_int_t)forced, "time_ms",
                                      json_object_get(options, "time_ms")),
                            -1);
}

// ---- jobs of any host ----

int backup_job_check(struct api_call *call, const char *subject, const struct backup_record *backup)
{
    const struct host_entry *host = record_view_host(&call->view, backup->host);
    json_decref(call->result);
    call->result = NULL;
    if (strcmp(backup->host, call->api->host) == 0)
        return backup_job_check_here(call, subject, backup);
    if (!host || !host->host.mod || host->status.fenced)
        return backup_job_record_end(call, subject, *backup, NULL,
                                     "the host running the job was lost");
    return reach_host(call, backup->host, "backup.job", json_pack("{s:s}", "name", subject));
}

// Reads a subject's record, after checking its job. If the job's host doesn't answer, the job
// counts as running.
static int backup_job_read_checked(struct api_call *call, const char *subject,
                                   struct record *record)
{
    int r = backup_job_read(call, subject, record);
    if (r || !record->value.backup.job[0])
        return r;
    backup_job_check(call, subject, &record->value.backup);
    call->err = (struct error){0};
    return backup_job_read(call, subject, record);
}

// Checks a request for a backup of the machine "name". Returns the machine's host, or NULL.
static const char *backup_job_admit(struct api_call *call, const json_t *options,
                                    const struct machine_entry **entry, struct record *repository)
{
    const char *keep = json_field_text(options, "keep");
    *entry = api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    if (!*entry || (keep[0] && api_blame_caller(call, backup_check_keep(keep, &call->err))) ||
        api_blame_caller(call, time_zone_check(json_field_text(options, "zone"), &call->err)) ||
        backup_repository_find(call, json_field_text(options, "location"), repository) ||
        backup_repository_check_machine(call, repository, &(*entry)->machine) ||
        api_snapshots_check_state(*entry, &call->err))
        return NULL;
    return api_choose_reader(call, *entry, READS_BACKUP);
}

int api_backup_job(struct api_call *call)
{
    const json_t *options = json_object_get(call->params, "begin");
    const struct machine_entry *entry;
    struct record repository;
    if (api_check_caller_is_host(call))
        return -call->err.code;
    if (!options) {
        auto_backup_record struct record record = {0};
        const struct backup_record *backup = &record.value.backup;
        int r = backup_job_read(call, api_text(call, "name"), &record);
        return r || !backup->job[0] || strcmp(backup->host, call->api->host) != 0
                   ? r
                   : backup_job_check_here(call, api_text(call, "name"), backup);
    }
    const char *host = backup_job_admit(call, options, &entry, &repository);
    if (!host)
        return -call->err.code;
    if (strcmp(host, call->api->host) != 0)
        return error_refuse(&call->err, "busy", EBUSY, "'%s' just migrated to another host",
                            entry->machine.name);
    return backup_job_start_machine(call, entry, &repository, options);
}

int api_vm_backup_create(struct api_call *call)
{
    auto_backup_record struct record record = {0};
    const struct machine_entry *entry;
    struct record repository;
    if (call->caller->tenant[0] && json_object_get(call->params, "buffer"))
        return api_refuse(call, EPERM,
                          "tenants can't set the buffer size because the buffer uses host storage");
    const char *host = backup_job_admit(call, call->params, &entry, &repository);
    // The first check ends an interrupted job, which would be in the way.
    if (!host || backup_job_read_checked(call, entry->uuid, &record) ||
        backup_job_read_checked(call, repository.key.name, &record))
        return -call->err.code;
    if (record.value.backup.job[0])
        return error_refuse(&call->err, "busy", EBUSY,
                            "old backups are being removed from the repository");
    if (backup_secrets_lend(call, host, &repository))
        return -call->err.code;
    // With the time of this host, a scheduler sees the backup in the interval that it was made for.
    json_auto_t *options = json_deep_copy(call->params);
    json_object_set_new(options, "time_ms",
                        json_integer((json_int_t)record_client_time_ms(&call->records)));
    json_decref(call->result);
    call->result = NULL;
    return strcmp(host, call->api->host) == 0
               ? backup_job_start_machine(call, entry, &repository, options)
               : reach_host(call, host, "backup.job",
                            json_pack("{s:s, s:O}", "name", entry->uuid, "begin", options));
}

// ---- status ----

// Returns the location of a repository, or "" if it was removed or the caller can't use it.
static const char *backup_status_location(const struct api_call *call,
                                          const struct backup_records *all, const char *id)
{
    const struct repository_record *repository =
        &record_list_find(&all->repositories, id)->value.repository;
    return api_sees(call, repository->tenant) ? repository->location : "";
}

// A tenant learns nothing about the operators' repositories.
static json_t *backup_status_list_finished(const struct api_call *call,
                                           const struct backup_records *all,
                                           const struct backup_record *backup)
{
    json_auto_t *finished = json_loads(backup->finished, 0, NULL);
    json_t *visible = json_array(), *end;
    size_t i;
    json_array_foreach (finished, i, end) {
        if (*backup_status_location(call, all, json_field_text(end, "repository")))
            json_array_append(visible, end);
    }
    return visible;
}

// Returns the steps that make a machine with unreachable disks safe to replace.
static json_t *backup_status_precondition(const struct record_view *view,
                                          const struct machine_entry *entry, const char *name)
{
    const char *holder = entry->owner.holder.host;
    const struct host_entry *host = record_view_host(view, holder);
    if (backup_judge_disks(view, entry) == DISKS_LOST)
        return json_string("");
    if (host && host->status.fenced && !host->status.declared_dead)
        return json_sprintf("ferry cluster declare-dead %s && ", holder);
    return json_sprintf("ferry stop %s && ", name);
}

#define FORMER_DISKS                                                                               \
    " First check `ferry disk ls --cluster`, because that host may still have the disks from "     \
    "before the last failover (see \"Recover when the replica is incomplete\" in the replication " \
    "guide)."

// Returns "loss" for a result of vm.backup.status, or NULL.
static json_t *backup_status_describe_loss(const struct api_call *call,
                                           const struct machine_entry *entry, const json_t *status)
{
    const char *location = json_field_text(status, "location"), *id = json_field_text(status, "id");
    const time_t seconds = (time_t)(json_field_number(status, "good_ms") / 1000);
    const char *quote = strpbrk(location, " &;?*$()<>|\"") ? "'" : "";
    char name[RECORD_NAME_SIZE], when[40] = "",
                                 newest[120] = "The cluster has no record of a backup.";
    struct tm fields;
    record_name_of(call->caller->tenant[0] ? "" : entry->machine.tenant, entry->machine.name, name);
    if (seconds && gmtime_r(&seconds, &fields) &&
        strftime(when, sizeof(when), "%F %R UTC", &fields))
        snprintf(newest, sizeof(newest), "The latest backup is %.8s, taken at %s.", id, when);
    auto_whereabouts struct whereabouts where = {0};
    whereabouts_declared(&where, &call->view, entry, entry->machine.config_text, NULL);
    if (!whereabouts_needs_backup(&where)) // a restore would only roll back the intact disks
        return NULL;
    if (replica_may_exist(&call->view, entry))
        return json_pack(
            "{s:o, s:o}", "text",
            json_sprintf(
                "Host '%s' was lost with the disks for '%s', but host '%s' has a replica. %s",
                entry->owner.holder.host, name, entry->owner.replica.host, newest),
            "action",
            json_sprintf("To see how recent the replica is and start from it, run `ferry start %s "
                         "--from-replica`. If the replica is unusable, discard it with `ferry set "
                         "%s --replica off`, and then restore a backup.%s",
                         name, name, entry->owner.replica.failover.epoch ? FORMER_DISKS : ""));
    json_auto_t *first = backup_status_precondition(&call->view, entry, name);
    json_t *action =
        location[0] && first
            ? json_sprintf(
                  "If the host can't be recovered, run: %sferry vm backup restore %s --from %s%s%s",
                  json_string_value(first), name, quote, location, quote)
            : json_string(
                  seconds
                      ? "Ask a cluster operator to restore that backup."
                      : "The machine can be started once the host and its disks are back online.");
    return json_pack("{s:o, s:o}", "text",
                     json_sprintf("The disks for '%s' exist only on host '%s', which was lost. %s",
                                  name, entry->owner.holder.host, newest),
                     "action", action);
}

int api_vm_backup_status(struct api_call *call)
{
    auto_backup_records struct backup_records all = {0};
    auto_backup_record struct record record = {0};
    const struct backup_record *backup = &record.value.backup;
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    if (!entry || backup_job_read_checked(call, entry->uuid, &record) ||
        backup_records_read(&all, &call->records, RECORD_REPOSITORY, &call->err))
        return -call->err.code;
    json_auto_t *checked = call->result, *histories = backup_record_histories(backup);
    const char *newest = backup_history_find_newest(histories);
    json_t *finished = backup_status_list_finished(call, &all, backup);
    call->result = json_from_fields((struct json_field[]){
        {"good_ms", json_integer((json_int_t)backup_history_get(histories, newest).good_ms)},
        {"id", json_string(json_field_text(json_object_get(histories, newest), "id"))},
        {"location", json_string(backup_status_location(call, &all, newest))},
        {"job", json_string(backup->job)},
        {"ended", finished},
        {"failure", json_string(json_field_text(json_array_get(finished, 0), "failure"))},
        {0},
    });
    json_object_set(call->result, "progress", json_object_get(checked, "progress"));
    // After a restore, each host has a new data directory. That says nothing about its pools.
    const struct host_entry *holder = record_view_host(&call->view, entry->owner.holder.host);
    const bool has_rejoined = entry->owner.restored && holder && !holder->status.fenced;
    if (!has_rejoined && backup_judge_disks(&call->view, entry) != DISKS_AVAILABLE)
        json_object_set_new(call->result, "loss",
                            backup_status_describe_loss(call, entry, call->result));
    return call->result ? 0 : error_set(&call->err, ENOMEM, "out of memory");
}

int api_backup_ages(struct api_call *call)
{
    const json_t *machines = json_object_get(call->params, "machines");
    auto_backup_records struct backup_records all = {0};
    auto_backup_record struct record record = {0};
    json_auto_t *times = json_object(), *damaged = json_array();
    if (json_array_size(machines) > AGES_LIMIT)
        return error_set(&call->err, EINVAL, "too many UUIDs in \"machines\" (maximum: %d)",
                         AGES_LIMIT);
    call->records.stale = true; // `ferry ps` must not wait for a leader
    int r = backup_records_read(&all, &call->records, RECORD_REPOSITORY, &call->err);
    for (size_t i = 0; !r && all.repositories.count && i < json_array_size(machines); i++) {
        const char *uuid = json_string_value(json_array_get(machines, i));
        r = backup_job_read(call, uuid, &record);
        const uint64_t good_ms = r ? 0 : backup_record_good_ms(&record.value.backup);
        if (good_ms)
            json_object_set_new(times, uuid, json_integer((json_int_t)good_ms));
        json_auto_t *histories = backup_record_histories(&record.value.backup);
        if (good_ms && backup_history_has_damage(histories))
            json_array_append_new(damaged, json_string(uuid));
    }
    call->result = json_pack("{s:O, s:O}", "good_ms", times, "damaged", damaged);
    return r;
}

int api_backup_damage(struct api_call *call)
{
    const char *uuid = api_text(call, "uuid");
    auto_backup_record struct record record = {0};
    struct record repository;
    if (uuid_parse(uuid, &(struct uuid){0}) != 0)
        return error_set(&call->err, EINVAL, "invalid UUID '%s'", uuid);
    if (backup_repository_find(call, api_text(call, "location"), &repository) ||
        backup_job_read(call, uuid, &record))
        return -call->err.code;
    struct backup_record backup = record.value.backup;
    json_auto_t *histories = backup_record_histories(&backup);
    call->result = json_object();
    if (!json_object_get(histories, repository.key.name))
        return 0; // this cluster hasn't made that backup
    backup_history_add_damage(histories, repository.key.name, api_text(call, "reason"));
    auto_free char *text = json_dumps(histories, JSON_COMPACT);
    backup.histories = text;
    return text ? backup_job_write(call, uuid, &backup)
                : error_set(&call->err, ENOMEM, "out of memory");
}
