// backup.repositories, repository_add, repository_remove, schedules, schedule_set, schedule_remove
#include <stdio.h>

#include "base/json_fields.h"
#include "base/secret_digest.h"
#include "cluster/api/backups/backups.h"
#include "cluster/api/verdicts/verdicts.h"
#include "host/backups/backup.h"

// ---- repositories ----

// Reads the record of a location. If there is none, the value has only the location.
static int backup_repository_read(struct api_call *call, const char *location,
                                  struct record *repository)
{
    struct backup_target target;
    char id[SECRET_DIGEST_SIZE];
    int r = backup_target_parse(&target, location, &call->err);
    if (r)
        return r;
    if (!secret_digest(target.location, id))
        return error_set(&call->err, EIO, "GnuTLS failed to compute a digest");
    id[REPOSITORY_ID_SIZE - 1] = 0;
    r = record_client_get(&call->records, RECORD_REPOSITORY, id, repository, &call->err);
    if (!r && !repository->value.mod) {
        *repository = (struct record){.key = record_key_of(RECORD_REPOSITORY, id)};
        _Static_assert(sizeof(target.location) == sizeof(repository->value.repository.location),
                       "");
        strcpy(repository->value.repository.location, target.location);
    }
    return r;
}

int backup_repository_find(struct api_call *call, const char *location, struct record *repository)
{
    int r = backup_repository_read(call, location, repository);
    if (r || (repository->value.mod && api_sees(call, repository->value.repository.tenant)))
        return r;
    return error_refuse(&call->err, "not-found", ENOENT,
                        "repository '%.300s' is not registered with the cluster%s. An "
                        "administrator can add it on a host with `ferry backup repository add`",
                        location, call->caller->tenant[0] ? " for this tenant" : "");
}

int backup_repository_use(struct api_call *call, struct change *change, struct record *repository)
{
    int r = backup_repository_find(call, api_text(call, "location"), repository);
    if (r)
        return r;
    change_compare(change, RECORD_REPOSITORY, repository->key.name, repository->value.mod);
    *change_put(change, RECORD_REPOSITORY, repository->key.name) = repository->value;
    return 0;
}

int backup_repository_check_machine(struct api_call *call, const struct record *repository,
                                    const struct machine_record *machine)
{
    const char *tenant = repository->value.repository.tenant;
    if (!tenant[0] || strcmp(tenant, machine->tenant) == 0)
        return 0;
    return error_set(&call->err, EPERM,
                     "refusing to use this repository because it is readable by tenant '%s', which "
                     "doesn't own '%s'. Use a different repository",
                     tenant, machine->name);
}

int api_backup_repositories(struct api_call *call)
{
    auto_backup_records struct backup_records all = {0};
    json_t *list = json_array();
    int r = backup_records_read(&all, &call->records, RECORD_REPOSITORY, &call->err);
    for (size_t i = 0; i < all.repositories.count; i++) {
        const struct repository_record *one = &all.repositories.items[i].value.repository;
        if (api_sees(call, one->tenant))
            json_array_append_new(
                list, json_pack("{s:s, s:s}", "location", one->location, "tenant", one->tenant));
    }
    call->result = json_pack("{s:o}", "repositories", list);
    return r;
}

static int backup_repository_admit(struct api_call *call, struct record *record)
{
    const struct repository_record *repository = &record->value.repository;
    const char *tenant = api_text(call, "tenant");
    if ((tenant && api_check_tenant(call, tenant)) ||
        backup_repository_read(call, api_text(call, "location"), record))
        return -call->err.code;
    if (tenant && repository->mod && strcmp(tenant, repository->tenant) != 0)
        return error_refuse(&call->err, "exists", EEXIST,
                            "the repository may contain backups that tenant '%s' isn't allowed to "
                            "read. Create a new repository for this tenant",
                            tenant);
    if (call->api->client_host)
        return error_set(&call->err, EPERM,
                         "'%s' is a client host. Run this on a member host instead: ferry backup "
                         "repository add",
                         call->api->host);
    return 0;
}

int api_backup_repository_check(struct api_call *call)
{
    struct record record;
    int r = api_read_hosts(call);
    return r ? r : backup_repository_admit(call, &record);
}

// The secrets are on this host's disk before the record makes other hosts ask for them.
static int backup_repository_fill(struct api_call *call, struct change *change)
{
    const char *tenant = api_text(call, "tenant");
    struct record record;
    struct repository_record *repository = &record.value.repository;
    struct uuid random;
    if (backup_repository_admit(call, &record))
        return -call->err.code;
    if (uuid_generate_random(&random))
        return error_set(&call->err, EIO, "getrandom() failed");
    uuid_format(&random, repository->secrets_id);
    if (tenant)
        snprintf(repository->tenant, sizeof(repository->tenant), "%s", tenant);
    change_compare(change, RECORD_REPOSITORY, record.key.name, repository->mod);
    change_put(change, RECORD_REPOSITORY, record.key.name)->repository = *repository;
    json_auto_t *secrets = json_pack(
        "{s:s, s:s, s:s, s:s, s:s}", "location", repository->location, "key",
        json_field_text(call->params, "key"), "password", api_text(call, "password"), "environment",
        json_field_text(call->params, "environment"), "secrets_id", repository->secrets_id);
    return backup_secrets_save(call, record.key.name, secrets);
}

int api_backup_repository_add(struct api_call *call)
{
    call->read = api_read_hosts;
    return api_change(call, backup_repository_fill);
}

int api_backup_repository_remove(struct api_call *call, struct change *change)
{
    auto_backup_records struct backup_records all = {0};
    struct record repository;
    if (backup_repository_find(call, api_text(call, "location"), &repository) ||
        backup_records_read(&all, &call->records, RECORD_SCHEDULE, &call->err))
        return -call->err.code;
    for (size_t i = 0; i < all.schedules.count; i++) {
        const char *uuid = schedule_machine(&all.schedules.items[i], repository.key.name);
        const struct machine_entry *entry = uuid ? record_view_machine(&call->view, uuid) : NULL;
        if (entry ? entry->machine.mod != 0 : uuid && strcmp(uuid, SCHEDULE_ALL) == 0)
            return error_set(&call->err, EBUSY,
                             "the repository is in use by a backup schedule. Remove the schedule "
                             "first (see `ferry backup schedule ls`)");
    }
    change_compare(change, RECORD_REPOSITORY, repository.key.name, repository.value.mod);
    change_remove(change, RECORD_REPOSITORY, repository.key.name);
    change_remove(change, RECORD_BACKUP, repository.key.name);
    return 0;
}

int backup_repositories_check_tenant_removal(struct api_call *call, const char *tenant)
{
    auto_backup_records struct backup_records all = {0};
    int r = backup_records_read(&all, &call->records, RECORD_REPOSITORY, &call->err);
    for (size_t i = 0; i < all.repositories.count && !r; i++) {
        const struct repository_record *one = &all.repositories.items[i].value.repository;
        if (strcmp(one->tenant, tenant) == 0)
            r = error_set(&call->err, EBUSY,
                          "tenant '%s' still has a backup repository. To remove it, run: ferry "
                          "backup repository rm %.300s",
                          tenant, one->location);
    }
    return r;
}

// ---- schedules ----

// Finds the name of the schedule that the parameters mean.
static int backup_schedule_locate(struct api_call *call, struct change *change,
                                  char name[RECORD_NAME_SIZE])
{
    const struct machine_entry *entry = NULL;
    struct record repository;
    if (backup_repository_use(call, change, &repository))
        return -call->err.code;
    if (api_text(call, "name")) {
        entry = api_find_machine(call);
        if (!entry || backup_repository_check_machine(call, &repository, &entry->machine))
            return -call->err.code;
    }
    schedule_name(repository.key.name, entry ? entry->uuid : SCHEDULE_ALL, name);
    return 0;
}

int api_backup_schedule_set(struct api_call *call, struct change *change)
{
    const struct backup_times times = {api_number(call, "every_ms", 0),
                                       api_number(call, "offset_ms", 0),
                                       json_field_text(call->params, "zone")};
    const char *keep = api_text(call, "keep");
    char name[RECORD_NAME_SIZE];
    if (api_blame_caller(call, backup_times_check(&times, &call->err)) ||
        (keep && api_blame_caller(call, backup_check_keep(keep, &call->err))) ||
        backup_schedule_locate(call, change, name))
        return -call->err.code;
    if (call->caller->tenant[0] && times.every_ms < BACKUP_HOUR_MS)
        return api_refuse(call, EPERM, "tenants can schedule at most one backup per hour");
    struct schedule_record *schedule = &change_put(change, RECORD_SCHEDULE, name)->schedule;
    schedule->every_ms = times.every_ms;
    schedule->offset_ms = times.offset_ms;
    snprintf(schedule->zone, sizeof(schedule->zone), "%s", times.zone);
    schedule->slows_guest = json_is_true(json_object_get(call->params, "slow_guest"));
    snprintf(schedule->keep, sizeof(schedule->keep), "%s", keep ? keep : "");
    return 0;
}

int api_backup_schedule_remove(struct api_call *call, struct change *change)
{
    char name[RECORD_NAME_SIZE];
    struct record schedule;
    if (backup_schedule_locate(call, change, name) ||
        record_client_get(&call->records, RECORD_SCHEDULE, name, &schedule, &call->err))
        return -call->err.code;
    if (!schedule.value.mod)
        return error_refuse(&call->err, "not-found", ENOENT,
                            "schedule not found. To list schedules, run: ferry backup schedule ls");
    change_remove(change, RECORD_SCHEDULE, name);
    return 0;
}

// Adds a duty to its schedule's row. `rows` has the rows by the schedules' names.
struct schedule_rows {
    json_t *by_name; // of the schedule's record
    uint64_t now_ms;
};

static void backup_schedule_count_duty(void *opaque, const struct backup_duty *duty)
{
    const struct schedule_rows *rows = opaque;
    const struct verdict verdict = verdict_of_duty(duty, rows->now_ms);
    json_t *row = json_object_get(rows->by_name, duty->schedule_name);
    json_object_set_new(row, "due",
                        json_integer((json_int_t)json_field_number(row, "due") + duty->is_due));
    if (duty->is_due && duty->failure[0])
        json_object_set_new(row, "failure", json_sprintf("%s: %s", duty->name, duty->failure));
    if (verdict.kind > verdict_parse(json_field_text(row, "verdict")))
        verdict_to_json(row, &verdict);
}

static void backup_schedule_list(struct api_call *call, const struct backup_records *all,
                                 const struct record *repository, json_t *rows)
{
    const char *failure =
        record_list_find(&all->backups, repository->key.name)->value.backup.failure;
    const struct verdict retention =
        verdict_make(VERDICT_STUCK, "cannot remove old backups: %s", failure);
    const uint64_t now_ms = record_client_time_ms(&call->records);
    for (size_t i = 0; i < all->schedules.count; i++) {
        const struct record *record = &all->schedules.items[i];
        const struct schedule_record *schedule = &record->value.schedule;
        const char *uuid = schedule_machine(record, repository->key.name);
        const struct machine_entry *entry = uuid ? record_view_machine(&call->view, uuid) : NULL;
        char name[RECORD_NAME_SIZE] = "";
        if (entry && entry->machine.mod)
            record_name_of(call->caller->tenant[0] ? "" : entry->machine.tenant,
                           entry->machine.name, name);
        else if (!uuid || strcmp(uuid, SCHEDULE_ALL) != 0)
            continue;
        json_t *row = json_from_fields((struct json_field[]){
            {"machine", json_string(name)},
            {"location", json_string(repository->value.repository.location)},
            {"every_ms", json_integer((json_int_t)schedule->every_ms)},
            {"offset_ms", json_integer((json_int_t)schedule->offset_ms)},
            {"zone", json_string(schedule->zone)},
            {"keep", json_string(schedule->keep)},
            {"slow_guest", json_boolean(schedule->slows_guest)},
            {"due", json_integer(0)},
            {"failure", json_string(schedule->keep[0] ? failure : "")},
            {0},
        });
        verdict_to_json(row, schedule->keep[0] && failure[0] ? &retention : &(struct verdict){0});
        json_object_set_new(rows, record->key.name, row);
    }
    backup_records_visit_duties(all, repository, &call->view, now_ms, backup_schedule_count_duty,
                                &(struct schedule_rows){rows, now_ms});
}

json_t *backup_schedules_judge(struct api_call *call)
{
    auto_backup_records struct backup_records all = {0};
    if (backup_records_read(&all, &call->records, RECORD_BACKUP, &call->err) ||
        (all.schedules.count && api_read(call)))
        return NULL;
    json_t *rows = json_object();
    for (size_t i = 0; i < all.repositories.count; i++)
        if (api_sees(call, all.repositories.items[i].value.repository.tenant))
            backup_schedule_list(call, &all, &all.repositories.items[i], rows);
    if (!rows)
        error_set(&call->err, ENOMEM, "out of memory");
    return rows;
}

int api_backup_schedules(struct api_call *call)
{
    json_auto_t *rows = backup_schedules_judge(call);
    if (!rows)
        return -call->err.code;
    json_t *list = json_array(), *row;
    const char *name;
    json_object_foreach (rows, name, row)
        json_array_append(list, row);
    call->result = json_pack("{s:o}", "schedules", list);
    return 0;
}
