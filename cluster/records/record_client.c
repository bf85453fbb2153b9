#include "cluster/records/record_client.h"

#include <errno.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"

static const enum record_kind view_kinds[] = {
    RECORD_SETTINGS,  RECORD_MANAGER, RECORD_HOST,    RECORD_HOST_STATUS, RECORD_RENEWAL,
    RECORD_MACHINE,   RECORD_OWNER,   RECORD_STATE,   RECORD_TOMBSTONE,   RECORD_TENANT,
    RECORD_HOST_COPY, RECORD_NETWORK, RECORD_OVERLOAD};
enum { VIEW_KINDS = sizeof(view_kinds) / sizeof(view_kinds[0]), READ_KEYS_LIMIT = 14 };
#define TURN_NS (30 * NSEC_PER_SEC)

void record_client_close(struct record_client *records)
{
    store_client_destroy(records->client);
    records->client = NULL;
}

uint64_t record_client_time_ms(const struct record_client *records)
{
    long offset = records->clock_offset ? atomic_load(records->clock_offset) : 0;
    return offset ? clock_boottime_ns() / NSEC_PER_MSEC + (uint64_t)offset
                  : clock_realtime_ns() / NSEC_PER_MSEC;
}

// This host's certificate is renewed now and then, but a store client keeps the certificate that it
// started with.
static void drop_old_certificate(struct record_client *records)
{
    const struct file_stamp stamp = file_stamp_read(records->certificate);
    if (!file_stamp_is_known(&stamp))
        return;
    if (!file_stamp_equal(&stamp, &records->certificate_stamp))
        record_client_close(records);
    records->certificate_stamp = stamp;
}

static int record_client_connect_to(const struct record_client *records, const char *addresses,
                                    struct store_client **client, struct error *err)
{
    *client = NULL;
    int r = store_client_create(client, addresses, err);
    if (!r && records->ca)
        r = store_client_set_tls(*client, records->certificate, records->key, records->ca, err);
    if (r) {
        store_client_destroy(*client);
        *client = NULL;
        return r;
    }
    store_client_set_timeout(*client, records->timeout_ns);
    store_client_follow_route(*client, records->route);
    if (records->patches)
        store_client_use_patches(*client);
    if (records->allows_detours)
        store_client_allow_detours(*client);
    return 0;
}

static int record_client_open_client(struct record_client *records, struct error *err)
{
    drop_old_certificate(records);
    if (records->client)
        return 0;
    if (!records->addresses[0] && records->local)
        snprintf(records->addresses, sizeof(records->addresses), "%s", records->local);
    return record_client_connect_to(records, records->addresses, &records->client, err);
}

// A watch that delivers nothing while the cluster is idle.
static struct store_watch record_client_quiet_watch(uint64_t from)
{
    return (struct store_watch){.prefix = RECORD_PREFIX,
                                .except = record_kind_prefix(RECORD_RENEWAL),
                                .lazy = record_kind_prefix(RECORD_MANAGER),
                                .from = from};
}

// If many client hosts start at the same time, they get the records in turn. A host that gave up
// would lose its position in the queue. So it uses a long timeout, once it knows that the store
// answers.
static int record_client_begin_turn(struct record_client *records, struct error *err)
{
    uint64_t revision;
    int r = record_client_revision(records, &revision, err);
    if (!r)
        store_client_set_timeout(records->client, TURN_NS);
    return r;
}

static int record_client_end_turn(struct record_client *records, int r)
{
    if (records->client)
        store_client_set_timeout(records->client, records->timeout_ns);
    if (r == -EAGAIN)
        record_client_close(records); // otherwise the member would still send its large answer
    return r;
}

int record_client_watch_filtered(struct record_client *records, const char *host,
                                 const json_t *machines, struct store_client **client,
                                 struct byte_reader *state, struct error *err)
{
    struct store_watch watch = record_client_quiet_watch(0);
    struct byte_writer filter = {0};
    const json_t *uuid;
    size_t i;
    int r = record_client_begin_turn(records, err);
    if (r)
        return r;
    byte_writer_string(&filter, host);
    json_array_foreach (machines, i, uuid)
        byte_writer_string(&filter, json_string_value(uuid));
    watch.filter = &filter;
    watch.state = state;
    r = filter.failed ? error_set(err, ENOMEM, "out of memory")
                      : store_client_watch(records->client, &watch, err);
    byte_writer_free(&filter);
    if (record_client_end_turn(records, r))
        return r;
    *client = records->client;
    records->client = NULL;
    store_client_set_sticky(*client, true);
    return 0;
}

int record_client_watch(struct record_client *records, uint64_t from, struct store_client **client,
                        struct error *err)
{
    const char *where = records->local ? records->local : records->addresses;
    // A client host has no member of its own, so the watch reuses the connection of the last read.
    bool takes_over = records->without_renewals && records->client;
    int r = takes_over ? 0 : record_client_connect_to(records, where, client, err);
    if (r)
        return r;
    if (takes_over) {
        *client = records->client;
        records->client = NULL;
    }
    store_client_set_sticky(*client, true);
    const struct store_watch all = {.prefix = RECORD_PREFIX, .from = from, .progress = true};
    const struct store_watch few = record_client_quiet_watch(from);
    r = store_client_watch(*client, records->without_renewals ? &few : &all, err);
    if (r) {
        store_client_destroy(*client);
        *client = NULL;
    }
    return r;
}

void record_client_set_addresses(struct record_client *records, const char *addresses)
{
    snprintf(records->addresses, sizeof(records->addresses), "%s", addresses);
    if (records->client && store_client_set_addresses(records->client, addresses, NULL))
        record_client_close(records); // the next request reports the error
}

int record_client_learn(struct record_client *records, const struct record_view *view,
                        struct error *err)
{
    char list[sizeof(records->addresses)];
    int length = snprintf(list, sizeof(list), "%s", records->local ? records->local : "");
    unsigned count = records->local != NULL;
    for (size_t i = 0; i < view->host_count && count < 8; i++) {
        const struct host_record *host = &view->hosts[i].host;
        const char *address = host->address;
        if (!host->mod || host->client || !address[0] ||
            (size_t)length + strlen(address) + 2 > sizeof(list))
            continue;
        length += snprintf(list + length, sizeof(list) - (size_t)length, "%s%s", count ? "," : "",
                           address);
        count++;
    }
    if (!count || strcmp(list, records->addresses) == 0)
        return 0;
    record_client_set_addresses(records, list);
    return record_client_open_client(records, err);
}

// ---- reading ----

int record_view_take(struct record_view *view, const struct store_key_value *kv, struct error *err)
{
    struct record record;
    if (record_key_parse(kv->key, &record.key))
        return 0; // ignore a kind of record that only a later version knows
    const bool marks = view->marks_unreadable && record.key.kind != RECORD_SETTINGS;
    int r = record_decode(record.key.kind, kv->value, &record.value, marks ? NULL : err);
    if (r && !marks)
        return error_prefix(err, "%s%s", record_kind_prefix(record.key.kind), record.key.name);
    record.value.mod = kv->mod_revision;
    r = r ? record_view_mark_unreadable(view, &record.key) : record_view_add(view, &record);
    return r ? error_set(err, ENOMEM, "out of memory") : 0;
}

static int record_client_failed(struct record_client *records, const struct store_result *result,
                                struct error *err)
{
    int code = result->status == STORE_COMPACTED   ? ENODATA
               : result->status == STORE_TOO_LARGE ? EMSGSIZE
                                                   : EAGAIN;
    records->oldest = result->oldest;
    if (err && !err->code)
        error_set(err, code, "store request failed: %s", store_status_text(result->status));
    return -code;
}

// Connects if necessary, and executes a transaction. The caller frees the result if this returns 0.
static int record_client_run_txn(struct record_client *records, const struct store_op *ops,
                                 size_t count, struct store_result *result, struct error *err)
{
    struct store_txn txn = {.then = ops, .then_count = count};
    *err = (struct error){0};
    int r = record_client_open_client(records, err);
    if (!r)
        r = store_client_txn(records->client, &txn, records->stale, result, err);
    if (r)
        return r;
    if (result->status != STORE_OK)
        return record_client_failed(records, result, err);
    *err = (struct error){0};
    return 0;
}

static struct store_op range_of(enum record_kind kind, uint8_t *end)
{
    const char *prefix = record_kind_prefix(kind);
    struct store_op op = {.kind = STORE_RANGE, .key = store_string(prefix)};
    if (prefix[strlen(prefix) - 1] != '/')
        return op;
    op.span = STORE_UNTIL;
    op.end = (struct store_bytes){end, store_prefix_end(op.key, end)};
    return op;
}

// Writes the smallest key that follows `key` to `out`.
static struct store_bytes key_after(struct store_bytes key, uint8_t out[STORE_KEY_MAX + 1])
{
    size_t length = key.length < STORE_KEY_MAX ? key.length : STORE_KEY_MAX;
    memcpy(out, key.data, length);
    out[length] = 0;
    return (struct store_bytes){out, length + 1};
}

// Reads a range as of one revision, with further requests if an answer is full.
static int record_client_read_range(struct record_client *records, struct store_op op,
                                    record_taker *take, void *opaque, struct error *err)
{
    uint8_t next[STORE_KEY_MAX + 1];
    bool more = true;
    int r = 0;
    while (more && !r) {
        struct store_result result;
        r = record_client_run_txn(records, &op, 1, &result, err);
        if (r)
            return r;
        const struct store_op_result *one = &result.ops[0];
        for (size_t i = 0; i < one->key_value_count && !r; i++)
            r = take(opaque, &one->key_values[i], err);
        more = one->more && one->key_value_count;
        if (more)
            op.key = key_after(one->key_values[one->key_value_count - 1].key, next);
        if (!op.revision)
            op.revision = result.revision;
        store_result_free(&result);
    }
    return r < 0 ? r : 0;
}

static int take_for_view(void *opaque, const struct store_key_value *kv, struct error *err)
{
    return record_view_take(opaque, kv, err);
}

// Reads the ranges one by one, because all of them together don't fit into one answer.
static int read_each(struct record_client *records, struct record_view *view, struct store_op *ops,
                     int count, struct error *err)
{
    int r = record_client_revision(records, &view->revision, err);
    for (int k = 0; k < count && !r; k++) {
        ops[k].revision = view->revision;
        r = record_client_read_range(records, ops[k], take_for_view, view, err);
    }
    return r;
}

// Reads all keys of some ranges as of one revision.
static int read_ranges(struct record_client *records, struct record_view *view,
                       struct store_op *ops, int count, struct error *err)
{
    uint8_t next[VIEW_KINDS][STORE_KEY_MAX + 1];
    bool more[VIEW_KINDS] = {false};
    struct store_result result;
    int r = record_client_run_txn(records, ops, (size_t)count, &result, err);
    if (r == -EMSGSIZE)
        return read_each(records, view, ops, count, err);
    if (r)
        return r;
    view->revision = result.revision;
    for (int k = 0; k < count && !r; k++) {
        const struct store_op_result *one = &result.ops[k];
        for (size_t i = 0; i < one->key_value_count && !r; i++)
            r = record_view_take(view, &one->key_values[i], err);
        more[k] = one->more && one->key_value_count;
        if (more[k])
            ops[k].key = key_after(one->key_values[one->key_value_count - 1].key, next[k]);
        ops[k].revision = result.revision;
    }
    store_result_free(&result);
    for (int k = 0; k < count && !r; k++)
        if (more[k])
            r = record_client_read_range(records, ops[k], take_for_view, view, err);
    return r;
}

int record_client_read(struct record_client *records, struct record_view *view, struct error *err)
{
    struct store_op ops[VIEW_KINDS];
    uint8_t ends[VIEW_KINDS][RECORD_KEY_SIZE];
    int count = 0;
    record_view_clear(view);
    for (int i = 0; i < VIEW_KINDS; i++) {
        if (view_kinds[i] == RECORD_RENEWAL && records->without_renewals)
            continue;
        ops[count] = range_of(view_kinds[i], ends[count]);
        count++;
    }
    if (!records->without_renewals)
        return read_ranges(records, view, ops, count, err);
    int r = record_client_begin_turn(records, err);
    return r ? r : record_client_end_turn(records, read_ranges(records, view, ops, count, err));
}

// ---- parts of it ----

static bool is_by_uuid(enum record_kind kind)
{
    return kind == RECORD_MACHINE || kind == RECORD_OWNER || kind == RECORD_STATE ||
           kind == RECORD_TOMBSTONE;
}

// Writes the smallest key that follows that of `name`, and returns its length.
static size_t key_behind(enum record_kind kind, const char *name, uint8_t out[RECORD_KEY_SIZE + 1])
{
    struct record_key key = record_key_of(kind, name);
    record_key_format(&key, (char *)out);
    return strlen((char *)out) + 1;
}

// Finds the last of up to `limit` machines that follow `after`, and whether there are more.
static int find_page(struct record_client *records, const char *after, unsigned limit,
                     char last[UUID_TEXT_SIZE], bool *more, struct error *err)
{
    uint8_t from[RECORD_KEY_SIZE + 1], end[RECORD_KEY_SIZE];
    struct store_op op = range_of(RECORD_MACHINE, end);
    struct store_result result;
    struct record_key key;
    if (after[0])
        op.key = (struct store_bytes){from, key_behind(RECORD_MACHINE, after, from)};
    op.limit = limit;
    op.flags = STORE_KEYS_ONLY;
    int r = record_client_run_txn(records, &op, 1, &result, err);
    if (r)
        return r;
    const struct store_op_result *one = &result.ops[0];
    *more = one->more && one->key_value_count;
    last[0] = 0;
    if (*more && record_key_parse(one->key_values[one->key_value_count - 1].key, &key) == 0)
        snprintf(last, UUID_TEXT_SIZE, "%.36s", key.name);
    store_result_free(&result);
    return 0;
}

int record_client_read_page(struct record_client *records, const char *after, unsigned limit,
                            struct record_view *view, char last[UUID_TEXT_SIZE], bool *more,
                            struct error *err)
{
    struct store_op ops[VIEW_KINDS];
    uint8_t froms[VIEW_KINDS][RECORD_KEY_SIZE + 1], ends[VIEW_KINDS][RECORD_KEY_SIZE + 1];
    record_view_clear(view);
    int r = find_page(records, after, limit, last, more, err);
    for (int i = 0; i < VIEW_KINDS; i++) {
        ops[i] = range_of(view_kinds[i], ends[i]);
        if (!is_by_uuid(view_kinds[i]))
            continue;
        if (after[0])
            ops[i].key = (struct store_bytes){froms[i], key_behind(view_kinds[i], after, froms[i])};
        if (*more)
            ops[i].end = (struct store_bytes){ends[i], key_behind(view_kinds[i], last, ends[i])};
    }
    return r ? r : read_ranges(records, view, ops, VIEW_KINDS, err);
}

// Reads single records in one transaction.
static int record_client_read_keys(struct record_client *records, const struct record_key *keys,
                                   size_t count, struct record_view *view, struct error *err)
{
    char names[READ_KEYS_LIMIT][RECORD_KEY_SIZE];
    struct store_op ops[READ_KEYS_LIMIT] = {0};
    struct store_result result;
    for (size_t i = 0; i < count; i++) {
        record_key_format(&keys[i], names[i]);
        ops[i] = (struct store_op){.kind = STORE_RANGE, .key = store_string(names[i])};
    }
    int r = record_client_run_txn(records, ops, count, &result, err);
    if (r)
        return r;
    view->revision = result.revision;
    for (size_t i = 0; i < count && !r; i++)
        if (result.ops[i].key_value_count)
            r = record_view_take(view, &result.ops[i].key_values[0], err);
    store_result_free(&result);
    return r;
}

int record_client_read_some(struct record_client *records, const struct record_key *keys,
                            size_t count, struct record_view *view, struct error *err)
{
    int r = 0;
    for (size_t at = 0; at < count && !r; at += READ_KEYS_LIMIT) {
        const size_t part = count - at < READ_KEYS_LIMIT ? count - at : READ_KEYS_LIMIT;
        r = record_client_read_keys(records, keys + at, part, view, err);
    }
    return r;
}

int record_client_read_owner(struct record_client *records, const char *uuid,
                             struct record_view *view, struct error *err)
{
    struct record first;
    int r = record_client_get(records, RECORD_OWNER, uuid, &first, err);
    record_view_clear(view);
    if (r)
        return r;
    const struct owner_record *owner = &first.value.owner;
    const char *hosts[] = {owner->host, owner->migration.target, owner->migration.source};
    struct record_key keys[READ_KEYS_LIMIT] = {record_key_of(RECORD_OWNER, uuid),
                                               record_key_of(RECORD_MACHINE, uuid)};
    size_t count = 2;
    for (size_t i = 0; i < sizeof(hosts) / sizeof(hosts[0]); i++)
        if (hosts[i][0])
            keys[count++] = record_key_of(RECORD_HOST_STATUS, hosts[i]);
    r = record_client_read_keys(records, keys, count, view, err);
    const struct machine_entry *entry = r ? NULL : record_view_machine(view, uuid);
    if (!r && (entry ? entry->owner.mod : 0) != first.value.mod)
        return error_set(err, EAGAIN, "the machine's record is being updated");
    return r;
}

static size_t add_hosts(struct record_key *keys, size_t count, const struct owner_record *owner)
{
    const char *last = owner_last_host(owner); // the last host has the logs
    const char *hosts[] = {owner->host, strcmp(last, owner->host) ? last : "",
                           owner->migration.target, owner->migration.source};
    for (size_t i = 0; i < sizeof(hosts) / sizeof(hosts[0]); i++) {
        if (!hosts[i][0])
            continue;
        keys[count++] = record_key_of(RECORD_HOST_STATUS, hosts[i]);
        keys[count++] = record_key_of(RECORD_HOST, hosts[i]);
    }
    return count;
}

int record_client_read_machine(struct record_client *records, const char *name,
                               struct record_view *view, struct error *err)
{
    struct record index, owner = {0};
    record_view_clear(view);
    if (!name || strlen(name) >= RECORD_NAME_SIZE)
        name = "-"; // no machine has this name
    // Try the name as a UUID first, because older versions allowed a machine to be named like
    // another machine's UUID. Every machine has an owner record.
    struct uuid given;
    int r = uuid_parse(name, &given) == 0
                ? record_client_get(records, RECORD_OWNER, name, &owner, err)
                : 0;
    if (r)
        return r;
    index.value.mod = 0;
    if (!owner.value.mod)
        r = record_client_get(records, RECORD_NAME, name, &index, err);
    const char *uuid = index.value.mod ? index.value.uuid.uuid : name;
    if (!r && !owner.value.mod)
        r = record_client_get(records, RECORD_OWNER, uuid, &owner, err);
    if (r)
        return r;
    struct record_key keys[READ_KEYS_LIMIT] = {record_key_of(RECORD_SETTINGS, "")};
    size_t count = 1;
    if (strlen(uuid) < UUID_TEXT_SIZE) {
        keys[count++] = record_key_of(RECORD_MACHINE, uuid);
        keys[count++] = record_key_of(RECORD_OWNER, uuid);
        keys[count++] = record_key_of(RECORD_STATE, uuid);
        keys[count++] = record_key_of(RECORD_TOMBSTONE, uuid);
    }
    count = add_hosts(keys, count, &owner.value.owner);
    return record_client_read_keys(records, keys, count, view, err);
}

int record_client_revision(struct record_client *records, uint64_t *revision, struct error *err)
{
    struct store_op op = {.kind = STORE_RANGE,
                          .key = store_string(record_kind_prefix(RECORD_SETTINGS)),
                          .flags = STORE_COUNT_ONLY};
    struct store_result result;
    int r = record_client_run_txn(records, &op, 1, &result, err);
    if (r)
        return r;
    *revision = result.revision;
    store_result_free(&result);
    return 0;
}

int record_client_get(struct record_client *records, enum record_kind kind, const char *name,
                      struct record *record, struct error *err)
{
    char key[RECORD_KEY_SIZE];
    struct store_result result;
    *record = (struct record){.key = record_key_of(kind, name)};
    record_key_format(&record->key, key);
    struct store_op op = {.kind = STORE_RANGE, .key = store_string(key)};
    int r = record_client_run_txn(records, &op, 1, &result, err);
    if (r)
        return r;
    if (result.ops[0].key_value_count) {
        r = record_decode(kind, result.ops[0].key_values[0].value, &record->value, err);
        record->value.mod = result.ops[0].key_values[0].mod_revision;
        if (r)
            error_prefix(err, "%s", key);
    }
    store_result_free(&result);
    return r;
}

int record_client_find_creation(struct record_client *records, enum record_kind kind,
                                const char *name, uint64_t *revision, struct error *err)
{
    char key[RECORD_KEY_SIZE];
    struct store_result result;
    const struct record_key wanted = record_key_of(kind, name);
    record_key_format(&wanted, key);
    struct store_op op = {.kind = STORE_RANGE, .key = store_string(key)};
    int r = record_client_run_txn(records, &op, 1, &result, err);
    if (r)
        return r;
    *revision = result.ops[0].key_value_count ? result.ops[0].key_values[0].create_revision : 0;
    store_result_free(&result);
    return 0;
}

int record_client_list(struct record_client *records, enum record_kind kind, const char *after,
                       unsigned limit,
                       int (*take)(void *context, struct record *record, uint64_t written_ms),
                       void *context, bool *more, struct error *err)
{
    uint8_t from[RECORD_KEY_SIZE + 1], end[RECORD_KEY_SIZE];
    struct store_result result;
    struct store_op op = range_of(kind, end);
    if (after[0])
        op.key = (struct store_bytes){from, key_behind(kind, after, from)};
    op.limit = limit;
    int r = record_client_run_txn(records, &op, 1, &result, err);
    if (r)
        return r;
    const struct store_op_result *one = &result.ops[0];
    *more = one->more;
    for (size_t i = 0; i < one->key_value_count && !r; i++) {
        const struct store_key_value *kv = &one->key_values[i];
        struct record record = {0};
        if (record_key_parse(kv->key, &record.key) ||
            record_decode(kind, kv->value, &record.value, NULL))
            continue; // a record of a later version
        record.value.mod = kv->mod_revision;
        r = take(context, &record, record_written_ms(kv->value));
    }
    store_result_free(&result);
    return r;
}

int record_client_scan(struct record_client *records, enum record_kind kind, uint64_t revision,
                       record_taker *take, void *opaque, struct error *err)
{
    uint8_t end[RECORD_KEY_SIZE];
    struct store_op op = range_of(kind, end);
    op.revision = revision;
    return record_client_read_range(records, op, take, opaque, err);
}

struct visit {
    int (*visit)(void *opaque, const struct record *record, struct error *err);
    void *opaque;
};

static int record_client_visit_one(void *opaque, const struct store_key_value *kv,
                                   struct error *err)
{
    const struct visit *visit = opaque;
    struct record record;
    if (record_key_parse(kv->key, &record.key))
        return 0;
    int r = record_decode(record.key.kind, kv->value, &record.value, err);
    if (r)
        return error_prefix(err, "%s%s", record_kind_prefix(record.key.kind), record.key.name);
    record.value.mod = kv->mod_revision;
    r = visit->visit(visit->opaque, &record, err);
    record_free(record.key.kind, &record.value);
    return r;
}

int record_client_visit(struct record_client *records, enum record_kind kind, const char *from,
                        const char *to, uint64_t revision,
                        int (*visit)(void *opaque, const struct record *record, struct error *err),
                        void *opaque, struct error *err)
{
    char first[RECORD_KEY_SIZE], last[RECORD_KEY_SIZE];
    uint8_t end[RECORD_KEY_SIZE];
    struct store_op op = range_of(kind, end);
    struct record_key key = record_key_of(kind, from);
    struct visit visiting = {visit, opaque};
    record_key_format(&key, first);
    op.key = store_string(first);
    op.revision = revision;
    key = record_key_of(kind, to);
    record_key_format(&key, last);
    if (to[0])
        op.end = store_string(last);
    return record_client_read_range(records, op, record_client_visit_one, &visiting, err);
}

// ---- writing ----

int record_client_trim(struct record_client *records, enum record_kind kind, unsigned keep,
                       struct error *err)
{
    uint8_t end[RECORD_KEY_SIZE], last[STORE_KEY_MAX + 1];
    struct store_op ops[2] = {range_of(kind, end), range_of(kind, end)};
    struct store_result result;
    ops[0].flags = STORE_COUNT_ONLY;
    ops[1].flags = STORE_KEYS_ONLY;
    ops[1].limit = 1000;
    int r = record_client_run_txn(records, ops, 2, &result, err);
    if (r)
        return r;
    const struct store_op_result *first = &result.ops[1];
    uint64_t surplus = result.ops[0].count > keep ? result.ops[0].count - keep : 0;
    bool more = surplus > first->key_value_count;
    if (more)
        surplus = first->key_value_count;
    struct store_op removal = range_of(kind, end);
    removal.kind = STORE_DELETE;
    if (surplus)
        removal.end = key_after(first->key_values[surplus - 1].key, last);
    store_result_free(&result);
    r = surplus ? record_client_run_txn(records, &removal, 1, &result, err) : 0;
    if (surplus && !r)
        store_result_free(&result);
    return r ? r : more;
}

// The memory that the transaction of a change refers to.
struct encoded_change {
    char compare_keys[CHANGE_COMPARES][RECORD_KEY_SIZE], put_keys[CHANGE_PUTS][RECORD_KEY_SIZE];
    char *values[CHANGE_PUTS];
    struct store_compare compares[CHANGE_COMPARES];
    struct store_op ops[CHANGE_PUTS];
};

// `encoded` is all zero. The caller frees it, even after an error.
static int change_encode(const struct change *change, struct encoded_change *encoded,
                         struct store_txn *txn, struct error *err)
{
    uint64_t now = clock_realtime_ns() / NSEC_PER_MSEC;
    *txn = (struct store_txn){.compares = encoded->compares,
                              .compare_count = change->compare_count,
                              .then = encoded->ops,
                              .then_count = change->put_count};
    for (unsigned i = 0; i < change->compare_count; i++) {
        record_key_format(&change->compares[i].key, encoded->compare_keys[i]);
        encoded->compares[i] = (struct store_compare){.target = STORE_MOD,
                                                      .relation = STORE_EQUAL,
                                                      .key = store_string(encoded->compare_keys[i]),
                                                      .number = change->compares[i].mod};
    }
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        record_key_format(&put->key, encoded->put_keys[i]);
        encoded->ops[i] = (struct store_op){.kind = put->remove ? STORE_DELETE : STORE_PUT,
                                            .key = store_string(encoded->put_keys[i])};
        if (put->remove)
            continue;
        encoded->values[i] = record_encode(put->key.kind, &put->value, now);
        if (!encoded->values[i])
            return error_set(err, ENOMEM, "cannot encode a record: out of memory or invalid JSON");
        encoded->ops[i].value = store_string(encoded->values[i]);
    }
    return 0;
}

static void encoded_change_free(struct encoded_change *encoded)
{
    for (unsigned i = 0; i < CHANGE_PUTS; i++)
        free(encoded->values[i]);
}

static enum change_outcome change_outcome_of(const struct store_result *result)
{
    return result->status != STORE_OK ? CHANGE_UNKNOWN
           : result->succeeded        ? CHANGE_COMMITTED
                                      : CHANGE_REFUSED;
}

enum change_outcome record_client_commit(struct record_client *records, const struct change *change,
                                         uint64_t *revision, struct error *err)
{
    struct encoded_change encoded = {0};
    struct store_txn txn;
    struct store_result result;
    enum change_outcome outcome = CHANGE_UNKNOWN;
    *err = (struct error){0};
    if (!record_client_open_client(records, err) && !change_encode(change, &encoded, &txn, err) &&
        !store_client_txn(records->client, &txn, false, &result, err)) {
        outcome = change_outcome_of(&result);
        if (result.status == STORE_OK) {
            *revision = result.revision;
            *err = (struct error){0};
        } else {
            record_client_failed(records, &result, err);
        }
        store_result_free(&result);
    }
    encoded_change_free(&encoded);
    return outcome;
}

void record_client_commit_all(struct record_client *records, const struct change *changes,
                              size_t count, enum change_outcome *outcomes)
{
    auto_free struct encoded_change *encoded = calloc(count, sizeof(*encoded));
    auto_free struct store_txn *txns = calloc(count, sizeof(*txns));
    auto_free struct store_result *results = calloc(count, sizeof(*results));
    struct error err;
    size_t ready = 0;
    if (encoded && txns && results && !record_client_open_client(records, &err))
        while (ready < count &&
               !change_encode(&changes[ready], &encoded[ready], &txns[ready], &err))
            ready++;
    if (ready)
        store_client_txns(records->client, txns, ready, results, &err);
    for (size_t i = 0; i < count; i++) {
        outcomes[i] = i < ready ? change_outcome_of(&results[i]) : CHANGE_UNKNOWN;
        if (i < ready)
            store_result_free(&results[i]);
        if (encoded)
            encoded_change_free(&encoded[i]);
    }
}

int record_client_report_copy(struct record_client *records, const char *host, const char *address,
                              struct error *err)
{
    struct record last;
    struct change change;
    uint64_t revision, now = clock_realtime_ns() / NSEC_PER_MSEC;
    int r = record_client_get(records, RECORD_HOST_COPY, host, &last, err);
    const struct host_copy_record *old = &last.value.host_copy;
    if (r || (last.value.mod && strcmp(old->address, address) == 0 && now - old->time_ms < 60000))
        return r;
    change_clear(&change);
    change_compare(&change, RECORD_HOST_COPY, host, last.value.mod);
    struct host_copy_record *new = &change_put(&change, RECORD_HOST_COPY, host)->host_copy;
    snprintf(new->address, sizeof(new->address), "%s", address);
    new->time_ms = now;
    // If the change is refused, another host has just reported the same.
    return record_client_commit(records, &change, &revision, err) == CHANGE_UNKNOWN ? -err->code
                                                                                    : 0;
}
