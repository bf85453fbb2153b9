#include "cluster/records/backup_records.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/array.h"
#include "base/json_fields.h"
#include "cluster/records/own_disks.h"

int record_list_add(void *opaque, const struct record *record, struct error *err)
{
    struct record_list *list = opaque;
    if (array_reserve(list->items, list->count, list->capacity) ||
        record_copy(record->key.kind, &record->value, &list->items[list->count].value))
        return error_set(err, ENOMEM, "out of memory");
    list->items[list->count++].key = record->key;
    return 0;
}

void record_list_free(struct record_list *list)
{
    for (size_t i = 0; i < list->count; i++)
        record_free(list->items[i].key.kind, &list->items[i].value);
    free(list->items);
    *list = (struct record_list){0};
}

const struct record *record_list_find(const struct record_list *list, const char *name)
{
    static const struct record none;
    bool found = false;
    size_t at = list->count ? record_view_search(list->items->key.name, list->count,
                                                 sizeof(*list->items), name, &found)
                            : 0;
    return found ? &list->items[at] : &none;
}

int backup_records_read(struct backup_records *all, struct record_client *records,
                        enum record_kind last, struct error *err)
{
    int r = record_client_visit(records, RECORD_REPOSITORY, "", "", 0, record_list_add,
                                &all->repositories, err);
    if (!r && all->repositories.count && last >= RECORD_SCHEDULE)
        r = record_client_visit(records, RECORD_SCHEDULE, "", "", 0, record_list_add,
                                &all->schedules, err);
    if (!r && all->repositories.count && last >= RECORD_BACKUP)
        r = record_client_visit(records, RECORD_BACKUP, "", "", 0, record_list_add, &all->backups,
                                err);
    return r;
}

void backup_records_free(struct backup_records *all)
{
    record_list_free(&all->repositories);
    record_list_free(&all->schedules);
    record_list_free(&all->backups);
}

const char *schedule_name(const char *repository, const char *machine, char out[RECORD_NAME_SIZE])
{
    snprintf(out, RECORD_NAME_SIZE, "%.16s.%.36s", repository, machine);
    return out;
}

const char *schedule_machine(const struct record *schedule, const char *repository)
{
    const char *name = schedule->key.name;
    const size_t length = strlen(repository);
    return strncmp(name, repository, length) == 0 && name[length] == '.' ? name + length + 1 : NULL;
}

json_t *backup_record_histories(const struct backup_record *backup)
{
    json_auto_t *histories = backup->histories ? json_loads(backup->histories, 0, NULL) : NULL;
    return json_is_object(histories) ? json_incref(histories) : json_object();
}

uint64_t backup_record_good_ms(const struct backup_record *backup)
{
    json_auto_t *histories = backup_record_histories(backup);
    return backup_history_get(histories, backup_history_find_newest(histories)).good_ms;
}

// ---- duties ----

static const struct record *schedule_find(const struct backup_records *all,
                                          const struct record *repository, const char *machine)
{
    char name[RECORD_NAME_SIZE];
    const struct record *found =
        record_list_find(&all->schedules, schedule_name(repository->key.name, machine, name));
    return found->value.mod ? found : NULL;
}

static const struct record *schedule_of_machine(const struct backup_records *all,
                                                const struct record *repository,
                                                const struct machine_entry *entry)
{
    const char *tenant = repository->value.repository.tenant;
    if (!entry->machine.mod || entry->tombstone.mod || !own_disks_may_have_data(entry) ||
        host_is_cluster(entry->owner.host) ||
        (tenant[0] && strcmp(tenant, entry->machine.tenant) != 0))
        return NULL;
    const struct record *own = schedule_find(all, repository, entry->uuid);
    return own ? own : schedule_find(all, repository, SCHEDULE_ALL);
}

// The cluster's records follow the schedule for all machines, or else the most frequent one. A
// tenant must not get them.
static const struct record *schedule_of_records(const struct backup_records *all,
                                                const struct record *repository)
{
    const struct record *best = schedule_find(all, repository, SCHEDULE_ALL);
    if (repository->value.repository.tenant[0])
        return NULL;
    if (best)
        return best;
    for (size_t i = 0; i < all->schedules.count; i++) {
        const struct record *one = &all->schedules.items[i];
        if (schedule_machine(one, repository->key.name) &&
            (!best || one->value.schedule.every_ms < best->value.schedule.every_ms))
            best = one;
    }
    return best;
}

void backup_records_visit_duties(const struct backup_records *all, const struct record *repository,
                                 const struct record_view *view, uint64_t now_ms,
                                 void (*visit)(void *opaque, const struct backup_duty *duty),
                                 void *opaque)
{
    for (size_t i = 0; i <= view->machine_count; i++) {
        const struct machine_entry *entry = i ? &view->machines[i - 1] : NULL;
        const struct record *schedule = entry ? schedule_of_machine(all, repository, entry)
                                              : schedule_of_records(all, repository);
        if (!schedule)
            continue;
        struct backup_duty duty = {.repository = repository,
                                   .schedule = &schedule->value.schedule,
                                   .schedule_name = schedule->key.name,
                                   .machine = entry,
                                   .subject = entry ? entry->uuid : view->settings.cluster,
                                   .name = BACKUP_RECORDS_NAME};
        if (entry)
            record_name_of(entry->machine.tenant, entry->machine.name, duty.name);
        const struct backup_times times = {duty.schedule->every_ms, duty.schedule->offset_ms,
                                           duty.schedule->zone};
        duty.backup = &record_list_find(&all->backups, duty.subject)->value.backup;
        json_auto_t *histories = backup_record_histories(duty.backup);
        duty.history = backup_history_get(histories, repository->key.name);
        duty.failure = json_field_text(json_object_get(histories, repository->key.name), "failure");
        duty.is_due = backup_is_due(&times, &duty.history, now_ms);
        visit(opaque, &duty);
    }
}

struct verdict verdict_of_duty(const struct backup_duty *duty, uint64_t now_ms)
{
    const struct backup_times times = {duty->schedule->every_ms, duty->schedule->offset_ms,
                                       duty->schedule->zone};
    const uint64_t good_ms = duty->history.good_ms;
    if (!duty->is_due)
        return (struct verdict){0};
    if (duty->failure[0])
        return verdict_make(VERDICT_STUCK, "the backup of '%s' failed: %s", duty->name,
                            duty->failure);
    // A first backup may take many intervals.
    if (duty->backup->job[0] && now_ms > duty->backup->begun_ms + times.every_ms + BACKUP_DAY_MS)
        return verdict_make(VERDICT_STUCK, "the backup of '%s' on host '%s' is taking too long",
                            duty->name, duty->backup->host);
    if (!duty->backup->job[0] && good_ms &&
        now_ms >= backup_times_next(&times, good_ms) + times.every_ms)
        return verdict_make(VERDICT_STUCK, "'%s' missed a scheduled backup", duty->name);
    return verdict_make(VERDICT_IN_PROGRESS, "'%s' is due for a backup", duty->name);
}

// ---- after the loss of a host ----

enum disks_fate backup_judge_disks(const struct record_view *view,
                                   const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const struct host_entry *host = record_view_host(view, owner->holder.host);
    if (!owner->holder.host[0] || !own_disks_may_have_data(entry) || host_is_cluster(owner->host))
        return DISKS_AVAILABLE;
    const bool is_gone = !host || !host->status.mod || host->status.declared_dead ||
                         own_disks_holder_is_replaced(view, owner);
    if (!is_gone)
        return host->status.fenced ? DISKS_UNREACHABLE : DISKS_AVAILABLE;
    const bool has_stopped =
        owner->stage == OWNER_NONE || record_view_owner_has_stopped(view, owner);
    return has_stopped && !view->settings.held ? DISKS_LOST : DISKS_UNREACHABLE;
}
