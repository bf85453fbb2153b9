#include "cluster/manager/operations.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/clock.h"
#include "base/text/message.h"
#include "base/text/phrases.h"
#include "base/text/text_list.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/verdict.h"
#include "cluster/records/whereabouts.h"

enum {
    PAGE = 200,
    LOAD_SECONDS = 600,
    RESIZE_MS = 180000, // longer than vm.set can wait for a machine's agent and its guest
};

// ---- what has become of an operation ----

static struct operation_status operations_say(enum operation_state state, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
static struct operation_status operations_say(enum operation_state state, const char *format, ...)
{
    struct operation_status status = {.state = state, .percent = -1};
    va_list args;
    va_start(args, format);
    message_vformat(status.text, sizeof(status.text), format, args);
    va_end(args);
    return status;
}

static struct operation_status done(void)
{
    return (struct operation_status){.state = OPERATION_DONE, .percent = 100};
}

// Whether the machine's present host reports this state of its process.
static bool has_state(const struct record_view *view, const struct machine_entry *entry,
                      const char *name)
{
    return entry->owner.stage == OWNER_STARTED && strcmp(machine_state_of(view, entry), name) == 0;
}

static bool runs(const struct record_view *view, const struct machine_entry *entry)
{
    return has_state(view, entry, "running") || has_state(view, entry, "paused");
}

// What the machine's host or the manager has reported last.
static struct operation_status say_state(const struct machine_entry *entry)
{
    const struct state_record *state = &entry->state;
    return operations_say(OPERATION_RUNNING, "%s%s%s", state->mod ? state->state : "pending",
                          state->reason[0] ? ": " : "", state->reason);
}

// For a start, a restart and a restore. The guest that runs must be the one that was requested.
static struct operation_status operations_check_start(const struct record_view *view,
                                                      const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    if (entry->tombstone.mod)
        return operations_say(OPERATION_CANCELLED, PHRASE_DELETED);
    if (!runs(view, entry))
        return say_state(entry);
    if (machine->end.is_requested)
        return operations_say(OPERATION_RUNNING, "stopping");
    return machine->restore[0] ? operations_say(OPERATION_RUNNING, "restoring") : done();
}

// For a lost machine, reports its state instead of `text`, because an operator may have to act.
static struct operation_status operations_say_ending(const struct machine_entry *entry,
                                                     const char *text)
{
    return strcmp(entry->state.state, "lost") == 0 ? say_state(entry)
                                                   : operations_say(OPERATION_RUNNING, "%s", text);
}

static struct operation_status check_stop(const struct machine_entry *entry)
{
    return owner_is_for_guest(&entry->owner) ? operations_say_ending(entry, "stopping") : done();
}

// The desired state has changed since the request. If the agent has stopped the machine, in the
// transaction that has released it, then the start has had its outcome.
static struct operation_status operations_check_superseded(const struct machine_entry *entry,
                                                           const struct operation_record *operation)
{
    const struct machine_record *machine = &entry->machine;
    const bool has_stopped = machine->desired == DESIRED_STOPPED &&
                             machine->mod == entry->owner.mod &&
                             machine->desired_version == operation->desired_version + 1;
    if (has_stopped && machine_is_given_up(entry))
        return operations_say(OPERATION_FAILED, "%s", entry->state.reason);
    if (has_stopped && entry->owner.last_end == GUEST_STOPPED_UNASKED)
        return done();
    return operations_say(OPERATION_CANCELLED, PHRASE_SUPERSEDED " (the machine should now be %s)",
                          desired_state_name(machine->desired));
}

static struct operation_status operations_check_power(const struct record_view *view,
                                                      const struct machine_entry *entry,
                                                      const struct operation_record *operation)
{
    const struct machine_record *machine = &entry->machine;
    const bool is_killed = machine->end.has_grace && !machine->end.grace_ns;
    if (machine->desired_version != operation->desired_version)
        return operations_check_superseded(entry, operation);
    // Only a kill terminates these processes, as on a single host.
    if (!is_killed && runs(view, entry) && entry->state.keeps_deleted_disk)
        return operations_say(OPERATION_FAILED, "%s", entry->state.reason);
    if (!is_killed && machine_record_ends_guest(machine) && has_state(view, entry, "hung"))
        return operations_say(OPERATION_FAILED,
                              "%s. If the process recovers, your request will still be carried out",
                              entry->state.reason);
    struct operation_status status = machine->desired == DESIRED_RUNNING
                                         ? operations_check_start(view, entry)
                                         : check_stop(entry);
    status.has_cut_power = status.state == OPERATION_DONE && operation->had_guest &&
                           entry->owner.last_end == GUEST_POWER_CUT;
    if (status.state == OPERATION_DONE && strcmp(operation->method, "vm.restore") == 0 &&
        entry->owner.restore_has_booted)
        snprintf(status.text, sizeof(status.text),
                 "the guest booted from the restored disks because the snapshot doesn't include "
                 "memory, or the machine's size, nesting, devices or read-only disks changed");
    return status;
}

// Whether the machine's process has started with new memory since the operation began. After a
// switch, the memory is that of the source's epoch.
static bool operations_has_booted_since(const struct owner_record *owner,
                                        const struct operation_record *operation)
{
    return owner->kept_epoch == owner->epoch && owner->mod >= operation->mod &&
           (owner->stage != OWNER_STARTED || owner->usage.since_ms >= operation->begun_ms);
}

static struct operation_status operations_check_migration(const struct record_view *view,
                                                          const struct machine_entry *entry,
                                                          const struct operation_record *operation)
{
    const struct owner_record *owner = &entry->owner;
    const struct migration_record *migration = &owner->migration;
    const char *to = operation->host;
    if (migration->stage == MIGRATION_ABORTED && strcmp(migration->id, operation->before) != 0) {
        char text[RECORD_TEXT_SIZE];
        migration_describe_failure(migration, text, sizeof(text));
        // Another offline migration is refused until the source's process has exited.
        return operations_say(owner->offline ? OPERATION_RUNNING : OPERATION_FAILED, "%s", text);
    }
    if (owner->stage == OWNER_NONE && strcmp(whereabouts_holder(owner), to) == 0)
        return done(); // it was an offline migration
    if (strcmp(owner->host, to) == 0 && !owner->offline && owner->kept_epoch &&
        operations_has_booted_since(owner, operation))
        return operations_say(OPERATION_FAILED,
                              "the guest's memory state was lost, so it is rebooting on '%s' (see "
                              "`ferry vm logs --vmm`)",
                              to);
    if (strcmp(owner->host, to) == 0)
        return runs(view, entry)
                   ? done()
                   : operations_say(OPERATION_RUNNING, "the machine is resuming on '%s'", to);
    if (migration_is_under_way(owner) && strcmp(migration->target, to) == 0)
        return operations_say(OPERATION_RUNNING, "%s%s%s",
                              migration_stage_describe(migration->stage),
                              entry->state.reason[0] ? ": " : "", entry->state.reason);
    if (strcmp(entry->machine.migrate_to, to) == 0)
        return operations_say(OPERATION_RUNNING, "the machine is waiting to migrate to '%s'", to);
    return operations_say(OPERATION_CANCELLED,
                          "the migration ended early because the request was canceled, the machine "
                          "stopped, or the destination couldn't start it");
}

// A machine that another cluster has taken is deleted here, and its tombstone says why.
static struct operation_status operations_check_outbound(const struct record_view *view,
                                                         const struct machine_entry *entry,
                                                         const struct operation_record *operation)
{
    if (!entry || !entry->machine.mod || entry->tombstone.reason[0])
        return done();
    if (entry->tombstone.mod)
        return operations_say(OPERATION_CANCELLED, PHRASE_DELETED);
    if (owner_is_transferred(&entry->owner))
        return operations_say(OPERATION_RUNNING,
                              "the machine is paused until '%s' confirms that it has taken over",
                              operation->host);
    return operations_check_migration(view, entry, operation);
}

// Whether the machine has left the drained host without its memory.
static bool operations_drain_has_rebooted(const struct machine_entry *entry,
                                          const struct operation_record *drain)
{
    const struct owner_record *owner = &entry->owner;
    bool was_there = strcmp(owner->home, drain->name) == 0;
    for (unsigned i = 0; i < owner->pending_cleanup.count; i++)
        was_there |= strcmp(owner->pending_cleanup.hosts[i].host, drain->name) == 0;
    if (!was_there || owner->mod < drain->mod || owner->offline || entry->tombstone.mod ||
        entry->machine.desired != DESIRED_RUNNING)
        return false;
    return owner->stage != OWNER_STARTED || operations_has_booted_since(owner, drain);
}

// The host is empty, which is what a drain is for. But not each machine may have migrated.
static struct operation_status operations_end_drain(const struct record_view *view,
                                                    const struct operation_record *drain)
{
    struct operation_status status = done();
    char names[RECORD_TEXT_SIZE / 2] = "";
    for (size_t i = 0; i < view->machine_count; i++)
        if (operations_drain_has_rebooted(&view->machines[i], drain))
            text_list_add(names, sizeof(names), ", ", "%s", view->machines[i].machine.name);
    if (names[0])
        snprintf(
            status.text, sizeof(status.text),
            "the host is drained, but these machines lost their memory state and are rebooting: %s",
            names);
    return status;
}

static struct operation_status check_drain(const struct record_view *view,
                                           const struct operation_record *operation)
{
    const struct host_entry *host = record_view_host(view, operation->name);
    uint32_t left = 0, all = operation->machines;
    for (size_t i = 0; i < view->machine_count; i++)
        left += machine_occupies_host(view, &view->machines[i], operation->name);
    if (!left)
        return operations_end_drain(view, operation);
    if (!host || !host->host.draining)
        return operations_say(OPERATION_CANCELLED, "the host is no longer draining");
    struct operation_status status = operations_say(
        OPERATION_RUNNING, "%u of %u machines remaining", left, left > all ? left : all);
    status.percent = left < all ? (int)(100 * (all - left) / all) : 0;
    return status;
}

struct operation_status operation_check(const struct record_view *view,
                                        const struct operation_record *operation)
{
    const char *method = operation->method;
    const struct machine_entry *entry = record_view_machine(view, operation->uuid);
    if (operation->state != OPERATION_RUNNING) {
        struct operation_status status = operations_say(operation->state, "%s", operation->reason);
        status.has_cut_power = operation->has_cut_power;
        return status;
    }
    if (strcmp(method, "vm.set") == 0) { // the call stores its own outcome, unless ferryd stops
        const bool is_abandoned = view->time_ms > operation->begun_ms + RESIZE_MS;
        return operations_say(is_abandoned ? OPERATION_FAILED : OPERATION_RUNNING, "%s",
                              operation->reason);
    }
    if (strcmp(method, "cluster.drain") == 0)
        return check_drain(view, operation);
    if (!operation->uuid[0])
        return done();
    if (host_is_cluster(operation->host))
        return operations_check_outbound(view, entry, operation);
    bool deletes = strcmp(method, "vm.delete") == 0;
    if (!entry || !entry->machine.mod)
        return deletes ? done() : operations_say(OPERATION_CANCELLED, PHRASE_DELETED);
    if (deletes)
        return operations_say_ending(entry, "deleting");
    if (strcmp(method, "vm.migrate") == 0) // without a target, the machine was to stay
        return operation->host[0] ? operations_check_migration(view, entry, operation) : done();
    return operations_check_power(view, entry, operation);
}

enum change_outcome operation_end(struct record_client *records, const struct record *record,
                                  const struct operation_status *status, struct error *err)
{
    struct change change;
    uint64_t revision;
    change_clear(&change);
    change_compare(&change, RECORD_OPERATION, record->key.name, record->value.mod);
    struct operation_record *finished =
        &change_put(&change, RECORD_OPERATION, record->key.name)->operation;
    *finished = record->value.operation;
    finished->state = status->state;
    finished->has_cut_power = status->has_cut_power;
    finished->finished_ms = clock_realtime_ns() / NSEC_PER_MSEC;
    snprintf(finished->reason, sizeof(finished->reason), "%s", status->text);
    return record_client_commit(records, &change, &revision, err);
}

// ---- the manager's part ----

struct open_operation {
    struct record record;
    bool finished;
    struct operation_status status; // with `finished`
};

static size_t operations_find(const struct open_operations *operations, const char *id)
{
    size_t i = 0;
    while (i < operations->count && strcmp(operations->open[i].record.key.name, id) != 0)
        i++;
    return i;
}

static void operations_forget(struct open_operations *operations, size_t index)
{
    record_free(RECORD_OPERATION, &operations->open[index].record.value);
    operations->open[index] = operations->open[--operations->count];
}

static void operations_take(struct open_operations *operations, const struct record *record)
{
    size_t index = operations_find(operations, record->key.name);
    if (index < operations->count)
        operations_forget(operations, index);
    if (!record->value.mod || record->value.operation.state != OPERATION_RUNNING)
        return;
    if (array_reserve(operations->open, operations->count, operations->capacity))
        return; // the next full read finds the operation again
    struct open_operation *one = &operations->open[operations->count];
    *one = (struct open_operation){.record = *record};
    if (record_copy(RECORD_OPERATION, &record->value, &one->record.value) == 0)
        operations->count++;
}

void open_operations_init(struct open_operations *operations)
{
    *operations = (struct open_operations){0};
    pthread_mutex_init(&operations->lock, NULL);
}

void open_operations_take(struct open_operations *operations, const struct record *record)
{
    pthread_mutex_lock(&operations->lock);
    operations_take(operations, record);
    pthread_mutex_unlock(&operations->lock);
}

void open_operations_reset(struct open_operations *operations)
{
    pthread_mutex_lock(&operations->lock);
    while (operations->count)
        operations_forget(operations, operations->count - 1);
    free(operations->open);
    operations->open = NULL;
    operations->capacity = 0;
    pthread_mutex_unlock(&operations->lock);
    operations->loading = false;
    operations->after[0] = 0;
    operations->loaded_at = operations->read = operations->total = 0;
}

void open_operations_check(struct open_operations *operations, const struct record_view *view)
{
    pthread_mutex_lock(&operations->lock);
    for (size_t i = 0; i < operations->count; i++) {
        struct open_operation *one = &operations->open[i];
        if (one->record.value.mod > view->revision)
            continue;
        one->status = operation_check(view, &one->record.value.operation);
        one->finished = one->status.state != OPERATION_RUNNING;
    }
    pthread_mutex_unlock(&operations->lock);
}

// Copies the next operation that has finished.
static bool next_finished(struct open_operations *operations, struct open_operation *out)
{
    size_t i = 0;
    pthread_mutex_lock(&operations->lock);
    while (i < operations->count && !operations->open[i].finished)
        i++;
    bool found = i < operations->count;
    if (found) {
        operations->open[i].finished = false;
        *out = operations->open[i];
        found = record_copy_texts(RECORD_OPERATION, &out->record.value) == 0;
    }
    pthread_mutex_unlock(&operations->lock);
    return found;
}

static void end_all(struct open_operations *operations, struct record_client *records,
                    uint64_t limit)
{
    struct open_operation one;
    struct error err;
    while (clock_boottime_ns() < limit && next_finished(operations, &one)) {
        // If this doesn't succeed, the next step tries it again.
        operation_end(records, &one.record, &one.status, &err);
        record_free(RECORD_OPERATION, &one.record.value);
    }
}

struct loading {
    struct open_operations *operations;
    struct record_client *records;
    char old[PAGE][RECORD_NAME_SIZE];
    uint64_t old_mods[PAGE];
    unsigned old_count;
};

static uint64_t kept_ms(const struct open_operations *operations)
{
    const uint64_t most = OPERATIONS_KEPT_HOURS * UINT64_C(3600000);
    return operations->total > OPERATIONS_KEPT ? most * OPERATIONS_KEPT / operations->total : most;
}

static int take_loaded(void *context, struct record *record, uint64_t written_ms)
{
    struct loading *loading = context;
    uint64_t age = clock_realtime_ns() / NSEC_PER_MSEC - written_ms;
    struct open_operations *operations = loading->operations;
    memcpy(operations->after, record->key.name, sizeof(operations->after));
    operations->read++;
    if (record->value.operation.state == OPERATION_RUNNING) {
        open_operations_take(operations, record);
    } else if (age > kept_ms(operations) && (int64_t)age > 0) {
        memcpy(loading->old[loading->old_count], record->key.name, RECORD_NAME_SIZE);
        loading->old_mods[loading->old_count++] = record->value.mod;
    }
    record_free(RECORD_OPERATION, &record->value);
    return 0;
}

// Operations that remain when the time limit is reached are removed after the next full read.
static void operations_remove_old(const struct loading *loading, uint64_t limit)
{
    struct change change;
    struct error err;
    uint64_t revision;
    change_clear(&change);
    for (unsigned i = 0; i < loading->old_count && clock_boottime_ns() < limit; i++) {
        change_compare(&change, RECORD_OPERATION, loading->old[i], loading->old_mods[i]);
        change_remove(&change, RECORD_OPERATION, loading->old[i]);
        if (change.put_count < CHANGE_PUTS && i + 1 < loading->old_count)
            continue;
        record_client_commit(loading->records, &change, &revision, &err);
        change_clear(&change);
    }
}

// Reads the next page of all operations.
static void operations_load(struct open_operations *operations, struct record_client *records,
                            uint64_t now, uint64_t limit)
{
    struct loading loading = {.operations = operations, .records = records};
    struct error err;
    bool more = false;
    if (record_client_list(records, RECORD_OPERATION, operations->after, PAGE, take_loaded,
                           &loading, &more, &err))
        return;
    operations_remove_old(&loading, limit);
    operations->loading = more;
    if (more)
        return;
    operations->after[0] = 0;
    operations->total = operations->read;
    operations->read = 0;
    operations->loaded_at = now;
}

void open_operations_step(struct open_operations *operations, struct record_client *records,
                          uint64_t now, uint64_t limit)
{
    if (operations->loading || !operations->loaded_at ||
        now - operations->loaded_at > LOAD_SECONDS * NSEC_PER_SEC)
        operations_load(operations, records, now, limit);
    end_all(operations, records, limit);
}
