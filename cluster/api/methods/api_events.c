// vm.events: what has happened to machines since a revision, from the history of the store
#include <string.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "cluster/api/events/events.h"
#include "cluster/api/methods.h"

enum { EVENTS_LIMIT = 1000, QUIET_MS = 300 };

// An answer that is being built.
struct history {
    struct api_call *call;
    const char *uuid; // only events of this machine; NULL: of all
    json_t *events;
    uint64_t through; // the answer has all events up to this revision
    // Only events since this time (CLOCK_REALTIME), searching the store's whole history; 0: all.
    uint64_t since_ms;
    uint64_t now_ms;  // when the previous record was written; 0: unknown
    json_t *own;      // set of UUIDs of the caller's tenant's machines
    json_t *arrivals; // by UUID: the revision in which such a machine came from another cluster
};

// Another cluster chooses the UUID of its offer, which may be that of a deleted machine.
static int history_find_arrivals(struct history *history)
{
    struct api_call *call = history->call;
    for (size_t i = 0; call->caller->tenant[0] && i < call->view.machine_count; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        uint64_t revision;
        if (!entry->machine.ticket[0] || !api_sees(call, entry->machine.tenant))
            continue;
        const int r = record_client_find_creation(&call->records, RECORD_MACHINE, entry->uuid,
                                                  &revision, &call->err);
        if (r)
            return r;
        if (!revision) // it has just been deleted
            revision = entry->machine.mod;
        if (json_object_set_new(history->arrivals, entry->uuid, json_integer((json_int_t)revision)))
            return error_set(&call->err, ENOMEM, "out of memory");
    }
    return 0;
}

// Events of hosts are for callers who see all tenants. Most records of a machine don't say which
// tenant owns it, but the machine record does, and comes first.
static bool is_seen(struct history *history, const struct record *record, uint64_t revision)
{
    const struct api_call *call = history->call;
    const char *uuid = record->key.name, *tenant = NULL;
    const struct machine_entry *entry = record_view_machine(&call->view, uuid);
    if (!call->caller->tenant[0])
        return true;
    if (record->key.kind == RECORD_HOST || record->key.kind == RECORD_HOST_STATUS)
        return false;
    if (record->key.kind == RECORD_MACHINE && record->value.machine.name[0])
        tenant = record->value.machine.tenant;
    else if (record->key.kind == RECORD_TOMBSTONE && record->value.tombstone.name[0])
        tenant = record->value.tombstone.tenant;
    else if (entry && entry->machine.mod && revision >= json_field_number(history->arrivals, uuid))
        tenant = entry->machine.tenant;
    if (tenant && api_sees(call, tenant))
        json_object_set_new(history->own, uuid, json_true());
    return json_object_get(history->own, uuid);
}

// Finds a machine's name and tenant. Both are "" if the machine is deleted by now. Then only an
// earlier event has them.
static void find_names(const struct history *history, const struct record *record,
                       const char **name, const char **tenant)
{
    const struct machine_entry *entry = record_view_machine(&history->call->view, record->key.name);
    const struct machine_record *machine = &record->value.machine;
    const struct tombstone_record *tombstone = &record->value.tombstone;
    *name = *tenant = "";
    if (record->key.kind == RECORD_TOMBSTONE && tombstone->name[0]) {
        *name = tombstone->name;
        *tenant = tombstone->tenant;
        return;
    }
    if (record->key.kind != RECORD_MACHINE || !machine->name[0])
        machine = entry && entry->machine.mod ? &entry->machine : NULL;
    if (machine) {
        *name = machine->name;
        *tenant = machine->tenant;
    }
}

static int api_events_add_event(struct history *history, bool gone,
                                const struct store_key_value *kv)
{
    struct record record = {0};
    struct error err;
    // Deletions have no time of their own. The manager writes its record all the time, so the last
    // change's time is a good estimate.
    uint64_t written_ms = record_written_ms(kv->value);
    history->now_ms = written_ms ? written_ms : history->now_ms;
    if (history->now_ms && history->now_ms < history->since_ms)
        return 0;
    if (record_key_parse(kv->key, &record.key) || !event_is_of_interest(record.key.kind) ||
        (history->uuid && strcmp(history->uuid, record.key.name) != 0) ||
        (!gone && record_decode(record.key.kind, kv->value, &record.value, &err)))
        return 0;
    const struct record_change change = {.record = &record,
                                         .gone = gone,
                                         .revision = kv->mod_revision,
                                         .version = kv->version,
                                         .written_ms = history->now_ms};
    const char *name, *tenant;
    find_names(history, &record, &name, &tenant);
    json_t *event =
        is_seen(history, &record, kv->mod_revision) ? event_describe(&change, name, tenant) : NULL;
    int r = event && json_array_append_new(history->events, event) ? -ENOMEM : 0;
    record_free(record.key.kind, &record.value);
    return r;
}

static int api_events_take_frame(struct history *history, struct watch_frame frame)
{
    struct api_call *call = history->call;
    struct store_key_value kv;
    if (frame.status == STORE_COMPACTED && history->since_ms) {
        history->through = frame.oldest - 1;
        return -ENODATA; // the caller retries from the oldest revision
    }
    if (frame.status == STORE_COMPACTED)
        return error_refuse(
            &call->err, "compacted", ENODATA,
            "events from that revision are no longer available (oldest revision: %lu)",
            frame.oldest);
    if (frame.status != STORE_OK)
        return error_set(&call->err, EAGAIN, "cluster store: %s", store_status_text(frame.status));
    int error = 0;
    while (!error && watch_frame_next(&frame, &kv))
        error = api_events_add_event(history, frame.kind != STORE_PUT, &kv);
    if (error || frame.bytes.failed)
        return error_set(&call->err, EBADMSG, "malformed event from the cluster store");
    history->through = frame.through;
    return 0;
}

static int api_events_watch(struct history *history)
{
    struct api_call *call = history->call;
    const struct store_watch watch = {.prefix = RECORD_PREFIX, .from = history->through + 1};
    return store_client_watch(call->records.client, &watch, &call->err);
}

// Reads all events up to the revision of the view. It also stops if the watch pauses, because the
// request occupies one of few threads. The client then asks again.
static int read_history(struct history *history)
{
    struct api_call *call = history->call;
    struct store_client *client = call->records.client;
    int r = api_events_watch(history);
    while (!r && history->through < call->view.revision &&
           json_array_size(history->events) < EVENTS_LIMIT) {
        struct byte_reader payload;
        uint16_t type;
        r = store_client_next(client, QUIET_MS * NSEC_PER_MSEC, &type, &payload, &call->err);
        if (r == -ETIMEDOUT) {
            call->err = (struct error){0};
            return 0;
        }
        if (!r && type == PROTOCOL_EVENTS)
            r = api_events_take_frame(history, watch_frame_open(payload));
        if (r == -ENODATA && !call->err.code)
            r = api_events_watch(history);
    }
    return r;
}

// Returns NULL with an error if the name is neither that of a machine nor a UUID.
static const char *uuid_of(struct api_call *call, const char *name)
{
    struct uuid uuid;
    const struct machine_entry *entry = api_search_machine(call, name);
    if (entry)
        return entry->uuid;
    if (uuid_parse(name, &uuid) == 0)
        return name; // perhaps of a deleted machine
    error_refuse(&call->err, "not-found", ENOENT,
                 "machine '%s' not found. If it was deleted, specify its UUID. To list machines, "
                 "run: ferry vm ls",
                 name);
    return NULL;
}

int api_vm_events(struct api_call *call)
{
    const char *name = api_text(call, "name");
    uint64_t since_ms = api_number(call, "since_ms", 0);
    int r = name ? api_read_machine(call) : api_read(call);
    if (r)
        return r;
    const char *uuid = name ? uuid_of(call, name) : NULL;
    if (name && !uuid)
        return -call->err.code;
    struct history history = {
        .call = call,
        .uuid = uuid,
        .events = json_array(),
        .through = api_number(call, "since", since_ms ? 0 : call->view.revision),
        .since_ms = since_ms,
        .own = json_object(),
        .arrivals = json_object(),
    };
    if (history.through < call->view.revision)
        r = history_find_arrivals(&history) ?: read_history(&history);
    json_decref(history.arrivals);
    json_decref(history.own);
    call->result =
        json_pack("{s:o, s:I, s:b}", "events", history.events, "revision",
                  (json_int_t)history.through, "more", history.through < call->view.revision);
    return r;
}
