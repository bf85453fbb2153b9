#include "cluster/member/etcd/etcd_copy.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/store/etcd/etcd_txn.h"

enum { BEHIND_SECONDS = 2 };
#define PAGE_NS (10 * NSEC_PER_SEC)

static void read_page(struct etcd_copy *copy);
static void etcd_copy_begin_watch(struct etcd_copy *copy, uint64_t from);

// The state machine that changes belong to: the one that is being filled, or the owner's.
static struct state_machine *current(const struct etcd_copy *copy)
{
    return copy->loaded ? *copy->machine : copy->filled;
}

static void drop_filled(struct etcd_copy *copy)
{
    state_machine_destroy(copy->filled);
    copy->filled = NULL;
}

static void stop_watch(struct etcd_copy *copy)
{
    if (copy->watch)
        etcd_cancel(copy->watch);
    copy->watch = NULL;
    copy->joined = (struct etcd_change){0};
    json_decref(copy->parts);
    copy->parts = NULL;
}

// ---- changes ----

static struct etcd_change change_of(uint64_t revision, struct store_bytes tag)
{
    return (struct etcd_change){revision,
                                tag.length == sizeof(uint64_t) ? bytes_get_u64(tag.data) : 0};
}

struct etcd_change etcd_copy_change_in(const char *prefix, const json_t *answer)
{
    const json_t *object = json_array_get(json_object_get(answer, "kvs"), 0);
    struct etcd_change change = {0};
    struct store_key_value kv;
    auto_free uint8_t *buffer = NULL;
    if (object && etcd_key_value(prefix, object, &kv, &buffer) == 0)
        change = change_of(kv.mod_revision, kv.value);
    return change;
}

struct etcd_change etcd_copy_last_change(const struct mvcc *mvcc)
{
    const struct mvcc_version *change = mvcc_newest(mvcc_find(mvcc, etcd_change_key()));
    return change ? change_of(change->mod, mvcc_value(change)) : (struct etcd_change){0};
}

bool etcd_copy_follows(const struct mvcc *mvcc, struct etcd_change change)
{
    const struct mvcc_key *key = mvcc_find(mvcc, etcd_change_key());
    const struct mvcc_version *same = key ? mvcc_version_of(key, change.revision) : NULL;
    if (!same)
        return change.revision < mvcc->compacted || !change.revision;
    return !change.tag || change_of(same->mod, mvcc_value(same)).tag == change.tag;
}

// ---- reading everything ----

// Retries are frequent, so each reason is logged only once.
static void note_fault(struct etcd_copy *copy, const char *reason)
{
    if (strncmp(copy->fault, reason, sizeof(copy->fault) - 1) == 0)
        return;
    snprintf(copy->fault, sizeof(copy->fault), "%s", reason);
    log_warning("cannot read keys from etcd: %s", copy->fault);
}

static int etcd_copy_take_key(struct etcd_copy *copy, const json_t *object,
                              struct store_key_value *kv, uint8_t **buffer)
{
    struct mvcc *mvcc = &copy->filled->mvcc;
    int r = etcd_key_value(copy->prefix, object, kv, buffer);
    if (r)
        return r;
    const struct mvcc_version version = {
        .create = kv->create_revision,
        .mod = kv->mod_revision,
        .version = kv->version,
        .length = (uint32_t)kv->value.length,
        .value = (uint8_t *)kv->value.data,
    };
    if (version.mod > mvcc->revision)
        mvcc->revision = version.mod;
    return mvcc_restore(mvcc, kv->key, &version);
}

// Passes the new copy to the owner, once it has all changes up to `target`.
static void finish_loading(struct etcd_copy *copy)
{
    struct state_machine *machine = copy->filled;
    if (!etcd_copy_follows(&machine->mvcc, copy->target)) {
        etcd_copy_again(copy, "etcd was restored from a backup during the read");
        return;
    }
    copy->filled = NULL;
    copy->loaded = copy->replaced(copy->context, machine);
    copy->fault[0] = 0;
    if (copy->loaded)
        return;
    state_machine_destroy(machine); // the owner is shutting down
    stop_watch(copy);
}

// Called when all keys have been read as of an earlier revision. The watch then adds the changes
// since, so that the copy also has their history.
static void etcd_copy_follow(struct etcd_copy *copy)
{
    struct mvcc *mvcc = &copy->filled->mvcc;
    copy->complete = true;
    mvcc->compacted = mvcc->revision;
    if (mvcc_restored(mvcc))
        drop_filled(copy);
    else if (mvcc->revision >= copy->target.revision)
        finish_loading(copy);
}

// The next page starts with the smallest key that follows `last`.
static void set_next(struct etcd_copy *copy, struct store_bytes last)
{
    if (last.length)
        memcpy(copy->next, last.data, last.length);
    copy->next[last.length] = 0;
    copy->next_length = last.length + 1;
}

static void etcd_copy_take_page(void *context, const struct etcd_result *result)
{
    struct etcd_copy *copy = context;
    const json_t *list = json_object_get(result->answer, "kvs"), *object;
    struct store_key_value kv = {.lease = 0};
    uint8_t *buffer = NULL;
    size_t i;
    int r = result->outcome == ETCD_DONE ? 0 : -EAGAIN;
    copy->reading = false;
    if (result->outcome == ETCD_REFUSED && result->code == ETCD_OUT_OF_RANGE) {
        etcd_copy_begin_watch(copy, 1); // etcd's answer gives the oldest available revision
        return;
    }
    if (result->code == ETCD_TOO_LONG && copy->page > 1) {
        copy->page /= 10;
        read_page(copy);
        return;
    }
    json_array_foreach (list, i, object) {
        free(buffer);
        buffer = NULL;
        if (!r)
            r = etcd_copy_take_key(copy, object, &kv, &buffer);
    }
    if (r) {
        note_fault(copy, result->outcome == ETCD_DONE ? strerror(-r) : result->message);
        drop_filled(copy);
    } else if (json_is_true(json_object_get(result->answer, "more")) && kv.key.data) {
        set_next(copy, kv.key);
        read_page(copy);
    } else {
        etcd_copy_follow(copy);
    }
    free(buffer);
}

// Reads the next keys, as of the same revision.
static void read_page(struct etcd_copy *copy)
{
    json_t *request = json_from_fields((struct json_field[]){
        {"key",
         etcd_encode_bytes(copy->prefix, (struct store_bytes){copy->next, copy->next_length})},
        {"range_end", etcd_prefix_end(copy->prefix)},
        {"limit", json_integer(copy->page)},
        {"revision", json_integer((json_int_t)copy->through)},
        {NULL, NULL},
    });
    copy->reading =
        etcd_call(copy->etcd, "kv/range", request, PAGE_NS, etcd_copy_take_page, copy) == 0;
    if (!copy->reading)
        drop_filled(copy);
}

// Starts a new copy, whose keys are read as of `newest` or earlier.
static int begin_filling(struct etcd_copy *copy, uint64_t newest)
{
    copy->complete = false;
    if (state_machine_create(&copy->filled))
        return -ENOMEM;
    copy->filled->mvcc.compacted = newest; // the loaded keys must not appear as events
    return 0;
}

// Reads all keys as of a revision.
static void etcd_copy_read_all(struct etcd_copy *copy, uint64_t revision)
{
    copy->through = revision;
    copy->page = ETCD_PAGE_KEYS;
    set_next(copy, (struct store_bytes){NULL, 0});
    read_page(copy);
}

static void take_last_change(void *context, const struct etcd_result *result)
{
    struct etcd_copy *copy = context;
    uint64_t now = etcd_number(json_object_get(result->answer, "header"), "revision");
    copy->reading = false;
    if (result->outcome != ETCD_DONE)
        note_fault(copy, result->message);
    if (result->outcome != ETCD_DONE || begin_filling(copy, now))
        return; // tried again by the tick
    copy->target = etcd_copy_change_in(copy->prefix, result->answer);
    etcd_copy_read_all(copy, now > copy->history ? now - copy->history : 1);
}

static void begin_loading(struct etcd_copy *copy)
{
    json_t *request = etcd_change_request(copy->prefix);
    copy->reading =
        etcd_call(copy->etcd, "kv/range", request, PAGE_NS, take_last_change, copy) == 0;
}

// ---- following ----

// The events of one answer.
struct batch {
    uint64_t before; // the copy had all changes up to this revision
    uint32_t sub;    // number of events applied so far in the current revision
};

// Whether the watch continues what the copy has. The watch starts with the copy's last change. If
// etcd has a different change at that revision, it was restored from a backup, and other hosts have
// written since. The owner checks that when all keys are read again.
static bool etcd_copy_is_continued(struct etcd_copy *copy, const struct store_key_value *kv)
{
    const struct etcd_change joined = copy->joined;
    if (!joined.revision || kv->mod_revision < joined.revision)
        return true;
    if (kv->mod_revision > joined.revision)
        return false;
    if (!store_bytes_equal(kv->key, etcd_change_key()))
        return true; // the tag is the revision's last event
    copy->joined = (struct etcd_change){0};
    return change_of(kv->mod_revision, kv->value).tag == joined.tag;
}

// All events of a revision come together.
static int etcd_copy_take_event(struct etcd_copy *copy, const json_t *event, struct batch *batch)
{
    struct mvcc *mvcc = &current(copy)->mvcc;
    const char *type = json_string_value(json_object_get(event, "type"));
    struct store_key_value kv;
    auto_free uint8_t *buffer = NULL;
    int r = etcd_key_value(copy->prefix, json_object_get(event, "kv"), &kv, &buffer);
    uint64_t revision = r ? 0 : kv.mod_revision;
    if (!r && !etcd_copy_is_continued(copy, &kv))
        r = -ESTALE;
    // A member of etcd that lags behind can also send older changes than it was asked for.
    if (r || revision <= batch->before)
        return r;
    if (revision > copy->through) {
        // The previous revision is complete.
        if (copy->through > mvcc->revision && batch->sub)
            mvcc->revision = copy->through;
        copy->through = revision;
        batch->sub = 0;
    }
    struct mvcc_key *key = mvcc_find(mvcc, kv.key);
    if (type && strcmp(type, "DELETE") == 0)
        r = key && mvcc_newest(key) ? mvcc_delete(mvcc, revision, batch->sub++, key) : 0;
    else
        r = mvcc_put(mvcc, revision, batch->sub++, kv.key, kv.value, 0, NULL);
    return r;
}

void etcd_copy_again(struct etcd_copy *copy, const char *reason)
{
    log_info("etcd watch: %s; reloading all keys", reason);
    stop_watch(copy);
    drop_filled(copy);
    copy->loaded = false;
    copy->expected = 0;
}

// Reads all keys as of etcd's oldest revision, because the requested revision was compacted. Pages
// that were read before are discarded: their keys may have been deleted since.
static void take_oldest(struct etcd_copy *copy, uint64_t oldest)
{
    stop_watch(copy);
    drop_filled(copy);
    if (begin_filling(copy, oldest) == 0)
        etcd_copy_read_all(copy, oldest);
}

// etcd sends a large answer in parts. Returns whether all are there, in `parts`.
static bool collect_parts(struct etcd_copy *copy, const json_t *answer)
{
    json_t *events = json_object_get(answer, "events");
    if (!copy->parts)
        copy->parts = json_array();
    if (events && (!copy->parts || json_array_extend(copy->parts, events))) {
        stop_watch(copy); // out of memory; the watch resumes later
        return false;
    }
    return !json_is_true(json_object_get(answer, "fragment"));
}

static void etcd_copy_take_events(void *context, const struct etcd_result *result)
{
    struct etcd_copy *copy = context;
    struct batch batch = {.before = copy->through};
    const json_t *event;
    size_t i;
    int r = 0;
    if (result->outcome != ETCD_DONE) {
        copy->watch = NULL; // the watch has closed, and resumes later
        stop_watch(copy);
        return;
    }
    if (json_is_true(json_object_get(result->answer, "canceled"))) {
        uint64_t oldest = etcd_number(result->answer, "compact_revision");
        if (!oldest)
            stop_watch(copy); // the login has expired, which the next request renews
        else if (!copy->loaded && !copy->complete)
            take_oldest(copy, oldest);
        else
            etcd_copy_again(copy, "the missed changes were compacted");
        return;
    }
    if (!copy->loaded && !copy->complete)
        return; // this watch only looks for the oldest revision
    if (!collect_parts(copy, result->answer))
        return;
    json_array_foreach (copy->parts, i, event)
        if (!r)
            r = etcd_copy_take_event(copy, event, &batch);
    json_decref(copy->parts);
    copy->parts = NULL;
    if (r) {
        etcd_copy_again(copy, r == -ESTALE ? "the revision history changed" : strerror(-r));
        return;
    }
    if (!batch.sub)
        return;
    current(copy)->mvcc.revision = copy->through;
    copy->behind = 0;
    if (copy->loaded)
        copy->changed(copy->context);
    else if (copy->filled->mvcc.revision >= copy->target.revision)
        finish_loading(copy);
}

static void etcd_copy_begin_watch(struct etcd_copy *copy, uint64_t from)
{
    json_t *create = json_from_fields((struct json_field[]){
        {"key", etcd_encode_bytes(copy->prefix, (struct store_bytes){(const uint8_t *)"", 1})},
        {"range_end", etcd_prefix_end(copy->prefix)},
        {"start_revision", json_integer((json_int_t)from)},
        {"fragment", json_true()},
        {NULL, NULL},
    });
    copy->watch = etcd_stream(copy->etcd, "watch", json_pack("{s:o}", "create_request", create),
                              etcd_copy_take_events, copy);
    copy->watches++;
    copy->behind = 0;
}

void etcd_copy_expect(struct etcd_copy *copy, uint64_t revision)
{
    if (revision > copy->expected)
        copy->expected = revision;
}

void etcd_copy_tick(struct etcd_copy *copy, uint64_t now, uint64_t second)
{
    const struct state_machine *machine = current(copy);
    if (!copy->watch || !machine || machine->mvcc.revision >= copy->expected) {
        copy->behind = 0;
    } else if (!copy->behind) {
        copy->behind = now;
    } else if (now - copy->behind > BEHIND_SECONDS * second) {
        log_warning("the etcd watch is lagging; switching to another endpoint");
        stop_watch(copy);
        etcd_leave_endpoint(copy->etcd);
    }
    if (copy->reading || now < copy->again)
        return;
    if (copy->filled && !copy->complete && !copy->watch)
        drop_filled(copy); // the search for the oldest revision has failed
    if (!copy->watch && copy->loaded)
        copy->joined = etcd_copy_last_change(&machine->mvcc);
    if (!copy->watch && (copy->loaded || copy->filled))
        etcd_copy_begin_watch(copy,
                              copy->joined.revision ? copy->joined.revision : copy->through + 1);
    else if (!copy->loaded && !copy->filled)
        begin_loading(copy);
    else
        return;
    copy->again = now + second / 4 + 1;
}

void etcd_copy_free(struct etcd_copy *copy)
{
    json_decref(copy->parts);
    drop_filled(copy);
}
