#include "cluster/api/events/event_feed.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/array.h"
#include "base/background.h"
#include "base/clock.h"
#include "cluster/api/events/events.h"
#include "cluster/api/tenant_view.h"

enum { RETRY_MS = 200 };

// A machine's name and tenant, for events about its other records, which only have the UUID. The
// entry is kept until the machine's tombstone is deleted.
struct known_machine {
    char uuid[UUID_TEXT_SIZE];
    char name[NAME_LIMIT + 1];
    char tenant[NAME_LIMIT + 1];
};

// ---- machines ----

// Returns the machine's index, or the index at which to insert it.
static size_t event_feed_index_of(const struct event_feed *feed, const char *uuid, bool *known)
{
    size_t low = 0, high = feed->machine_count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (strcmp(feed->machines[middle].uuid, uuid) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    *known = low < feed->machine_count && strcmp(feed->machines[low].uuid, uuid) == 0;
    return low;
}

static struct known_machine *insert_machine(struct event_feed *feed, size_t at, const char *uuid)
{
    if (array_reserve(feed->machines, feed->machine_count, feed->machine_capacity))
        return NULL;
    struct known_machine *machine = &feed->machines[at];
    memmove(machine + 1, machine, (feed->machine_count - at) * sizeof(*machine));
    feed->machine_count++;
    *machine = (struct known_machine){0};
    snprintf(machine->uuid, sizeof(machine->uuid), "%.36s", uuid);
    return machine;
}

// Learns a machine's name and tenant from its record, or from its tombstone. Returns 0 or -ENOMEM.
static int learn_machine(struct event_feed *feed, const struct record *record)
{
    bool known, is_machine = record->key.kind == RECORD_MACHINE;
    if (!is_machine && record->key.kind != RECORD_TOMBSTONE)
        return 0;
    size_t at = event_feed_index_of(feed, record->key.name, &known);
    if (known && !is_machine)
        return 0;
    struct known_machine *machine =
        known ? &feed->machines[at] : insert_machine(feed, at, record->key.name);
    if (!machine)
        return -ENOMEM;
    const union record_value *value = &record->value;
    snprintf(machine->name, sizeof(machine->name), "%s",
             is_machine ? value->machine.name : value->tombstone.name);
    snprintf(machine->tenant, sizeof(machine->tenant), "%s",
             is_machine ? value->machine.tenant : value->tombstone.tenant);
    return 0;
}

static void event_feed_forget_machine(struct event_feed *feed, const char *uuid)
{
    bool known;
    size_t at = event_feed_index_of(feed, uuid, &known);
    if (!known)
        return;
    feed->machine_count--;
    memmove(feed->machines + at, feed->machines + at + 1,
            (feed->machine_count - at) * sizeof(*feed->machines));
}

// ---- one revision ----

// The events of the revision that is being read.
struct events {
    uint64_t revision;
    struct logged_event *list;
    size_t count, capacity;
};

static int event_feed_add_event(struct event_feed *feed, struct events *events,
                                const struct record_change *change)
{
    const struct record_key *key = &change->record->key;
    bool known = false;
    size_t at = event_feed_index_of(feed, key->name, &known);
    const struct known_machine *machine = known ? &feed->machines[at] : NULL;
    json_auto_t *event =
        event_describe(change, machine ? machine->name : "", machine ? machine->tenant : "");
    if (!event)
        return 0;
    if (array_reserve(events->list, events->count, events->capacity))
        return -ENOMEM;
    struct logged_event *logged = &events->list[events->count];
    *logged = (struct logged_event){.text = json_dumps(event, JSON_COMPACT)};
    if (!logged->text)
        return -ENOMEM;
    if (machine) {
        memcpy(logged->uuid, machine->uuid, sizeof(logged->uuid));
        record_name_of(machine->tenant, machine->name, logged->name);
        memcpy(logged->tenant, machine->tenant, sizeof(logged->tenant));
    }
    if (logged->tenant[0]) {
        tenant_view_filter(event, api_find_method("event.list")->for_tenants);
        logged->tenant_text = json_dumps(event, JSON_COMPACT);
    }
    events->count++;
    return 0;
}

static int flush_events(struct event_feed *feed, struct events *events)
{
    if (!events->count)
        return 0;
    int r = event_log_add(feed->log, events->revision, events->list, events->count);
    if (!r && feed->added)
        feed->added(feed->context);
    events->count = 0;
    return r;
}

static void free_events(struct events *events)
{
    event_log_free_texts(events->list, events->count);
    free(events->list);
}

static int take_change(struct event_feed *feed, struct events *events, bool gone,
                       const struct store_key_value *kv)
{
    struct record record = {0};
    struct error err;
    if (record_key_parse(kv->key, &record.key) || !event_is_of_interest(record.key.kind) ||
        (!gone && record_decode(record.key.kind, kv->value, &record.value, &err)))
        return 0; // the record may be from a later version
    const struct record_change change = {.record = &record,
                                         .gone = gone,
                                         .revision = kv->mod_revision,
                                         .version = kv->version,
                                         .written_ms = feed->written_ms};
    int r = 0;
    if (events->revision != kv->mod_revision)
        r = flush_events(feed, events);
    events->revision = kv->mod_revision;
    if (!r && !gone)
        r = learn_machine(feed, &record);
    if (!r)
        r = event_feed_add_event(feed, events, &change);
    if (gone && record.key.kind == RECORD_TOMBSTONE)
        event_feed_forget_machine(feed, record.key.name);
    record_free(record.key.kind, &record.value);
    return r;
}

// ---- the watch ----

// Takes one frame of the watch. It has all changes of some revisions.
static int event_feed_take_frame(struct event_feed *feed, struct watch_frame frame)
{
    struct events events = {0};
    struct store_key_value kv;
    if (frame.status != STORE_OK)
        return frame.status == STORE_COMPACTED ? -ENODATA : -EAGAIN;
    int error = 0;
    while (!error && watch_frame_next(&frame, &kv)) {
        // Deletions have no time of their own. The manager writes its record all the time, so the
        // last change's time is a good estimate.
        uint64_t written_ms = record_written_ms(kv.value);
        feed->written_ms = written_ms ? written_ms : feed->written_ms;
        error = take_change(feed, &events, frame.kind != STORE_PUT, &kv);
    }
    if (!error)
        error = frame.bytes.failed ? -ENODATA : flush_events(feed, &events);
    free_events(&events);
    if (!error) {
        feed->through = frame.through;
        event_log_advance(feed->log, frame.through);
    }
    return error;
}

static int event_feed_follow(struct event_feed *feed)
{
    struct store_client *client;
    struct error err = {0};
    int r = record_client_watch(&feed->records, feed->through + 1, &client, &err);
    if (!r)
        r = sleeper_add(&feed->thread.sleeper, store_client_descriptor(client));
    while (!r && !atomic_load(&feed->thread.stop)) {
        struct byte_reader payload;
        uint16_t type;
        r = store_client_next(client, 0, &type, &payload, &err);
        if (r == -ETIMEDOUT) {
            sleeper_sleep(&feed->thread.sleeper, UINT64_MAX);
            r = 0;
        } else if (!r && type == PROTOCOL_EVENTS) {
            r = event_feed_take_frame(feed, watch_frame_open(payload));
        }
    }
    store_client_destroy(client);
    return r;
}

// ---- the beginning ----

static int learn_one(void *opaque, const struct store_key_value *kv, struct error *err)
{
    struct record record = {0};
    if (record_key_parse(kv->key, &record.key) ||
        record_decode(record.key.kind, kv->value, &record.value, NULL))
        return 0; // the record may be from a later version
    int r = learn_machine(opaque, &record);
    record_free(record.key.kind, &record.value);
    return r;
}

// Starts with the oldest revision that the store has.
static int event_feed_begin(struct event_feed *feed)
{
    struct record_client *records = &feed->records;
    struct error err;
    uint64_t revision = 1;
    int r;
    do {
        feed->machine_count = 0;
        r = record_client_scan(records, RECORD_MACHINE, revision, learn_one, feed, &err);
        if (!r)
            r = record_client_scan(records, RECORD_TOMBSTONE, revision, learn_one, feed, &err);
        if (r == -ENODATA)
            revision = records->oldest;
    } while (r == -ENODATA && !atomic_load(&feed->thread.stop));
    record_client_close(records);
    if (r)
        return r;
    feed->through = revision;
    event_log_reset(feed->log, revision);
    if (feed->added)
        feed->added(feed->context);
    return 0;
}

static void *event_feed_run(void *opaque)
{
    struct event_feed *feed = opaque;
    bool begun = false;
    background_begin();
    while (!atomic_load(&feed->thread.stop)) {
        int r = begun ? 0 : event_feed_begin(feed);
        begun = begun || !r;
        if (!r)
            r = event_feed_follow(feed);
        // The log has a gap now, so it must be reset. Clients that needed the missing events get an
        // error.
        if (r == -ENODATA || r == -ENOMEM)
            begun = false;
        if (r && !atomic_load(&feed->thread.stop))
            sleeper_sleep(&feed->thread.sleeper, clock_boottime_ns() + RETRY_MS * NSEC_PER_MSEC);
    }
    return NULL;
}

// ---- start and stop ----

int event_feed_start(struct event_feed *feed, struct error *err)
{
    feed->log = event_log_create();
    if (!feed->log)
        return error_set(err, ENOMEM, "out of memory");
    return sleeping_thread_start(&feed->thread, event_feed_run, feed, "the event thread", err);
}

void event_feed_free(struct event_feed *feed)
{
    event_log_free(feed->log);
    feed->log = NULL;
    free(feed->machines);
    feed->machines = NULL;
}
