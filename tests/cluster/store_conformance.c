// What cluster/store/state/store.h promises, asked of the members of a running cluster. Whether
// they keep the data themselves or in etcd makes no difference to these tests.
//
//   store_conformance ADDRESSES
//
// The members must keep a history of 3,000 changes (`--history`), so that a compaction comes soon.
#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "cluster/store/client/client.h"

enum { MEMBERS_MAX = 8, WRITES = 120, LARGE = 900000, AT_ONCE = 120, FILLING = 3600 };

static const char *addresses;
static char members[MEMBERS_MAX][64];
static unsigned member_count;
static struct store_client *client;

// Ends a test if a condition doesn't hold.
#define EXPECT(condition)                                                                          \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            printf("# line %d: %s\n", __LINE__, #condition);                                       \
            return false;                                                                          \
        }                                                                                          \
    } while (0)

// ---- requests ----

static struct store_client *open_client(const char *where, bool sticky)
{
    struct store_client *opened;
    struct error err;
    if (store_client_create(&opened, where, &err)) {
        printf("Bail out! %s\n", err.message);
        exit(1);
    }
    store_client_set_timeout(opened, 20 * NSEC_PER_SEC);
    store_client_set_sticky(opened, sticky);
    return opened;
}

// Returns the status, and with STORE_OK a result that the caller frees.
static enum store_status run(struct store_client *at, const struct store_txn *txn,
                             struct store_result *result)
{
    struct error err = {0};
    *result = (struct store_result){0};
    if (store_client_txn(at, txn, false, result, &err)) {
        printf("# %s\n", err.message);
        return STORE_UNKNOWN;
    }
    enum store_status status = result->status;
    if (status == STORE_OK && store_result_fits(result, txn))
        return STORE_OK;
    store_result_free(result);
    return status == STORE_OK ? STORE_INVALID : status;
}

static enum store_status run_ops(const struct store_op *ops, size_t count,
                                 struct store_result *result)
{
    const struct store_txn txn = {.then = ops, .then_count = count};
    return run(client, &txn, result);
}

static struct store_op put_op(const char *key, const char *value)
{
    return (struct store_op){
        .kind = STORE_PUT, .key = store_string(key), .value = store_string(value)};
}

static struct store_op get_op(const char *key)
{
    return (struct store_op){.kind = STORE_RANGE, .key = store_string(key)};
}

static struct store_op span_op(enum store_op_kind kind, const char *key, const char *end)
{
    return (struct store_op){
        .kind = kind, .span = STORE_UNTIL, .key = store_string(key), .end = store_string(end)};
}

// Returns the revision of a write, or 0.
static uint64_t write_op(struct store_op op)
{
    struct store_result result;
    if (run_ops(&op, 1, &result) != STORE_OK)
        return 0;
    uint64_t revision = result.revision;
    store_result_free(&result);
    return revision;
}

static uint64_t put(const char *key, const char *value)
{
    return write_op(put_op(key, value));
}

static uint64_t erase(const char *key)
{
    return write_op((struct store_op){.kind = STORE_DELETE, .key = store_string(key)});
}

// A key without its bytes; version 0: there is none.
struct seen {
    uint64_t create, mod, version;
    char value[32];
};

static bool get_at(struct store_client *at, const char *key, struct seen *seen)
{
    const struct store_op op = get_op(key);
    const struct store_txn txn = {.then = &op, .then_count = 1};
    struct store_result result;
    *seen = (struct seen){0};
    if (run(at, &txn, &result) != STORE_OK)
        return false;
    if (result.ops[0].key_value_count) {
        const struct store_key_value *kv = &result.ops[0].key_values[0];
        *seen = (struct seen){kv->create_revision, kv->mod_revision, kv->version, ""};
        snprintf(seen->value, sizeof(seen->value), "%.*s", (int)kv->value.length, kv->value.data);
    }
    store_result_free(&result);
    return true;
}

static bool has_keys(const struct store_op_result *range, const char *const *keys, size_t count)
{
    if (range->key_value_count != count)
        return false;
    for (size_t i = 0; i < count; i++)
        if (!store_bytes_equal(range->key_values[i].key, store_string(keys[i])))
            return false;
    return true;
}

// ---- keys and transactions ----

static bool test_revisions(void)
{
    struct seen seen;
    uint64_t first = put("t/revisions", "a"), second = put("t/revisions", "b");
    EXPECT(first && second > first);
    EXPECT(get_at(client, "t/revisions", &seen));
    EXPECT(seen.create == first && seen.mod == second && seen.version == 2);
    EXPECT(strcmp(seen.value, "b") == 0);
    EXPECT(erase("t/revisions") > second);
    EXPECT(get_at(client, "t/revisions", &seen) && seen.version == 0);
    uint64_t again = put("t/revisions", "c");
    EXPECT(get_at(client, "t/revisions", &seen));
    EXPECT(seen.create == again && seen.mod == again && seen.version == 1);
    return true;
}

static bool holds(int order, enum store_relation relation)
{
    switch (relation) {
    case STORE_EQUAL:
        return order == 0;
    case STORE_NOT_EQUAL:
        return order != 0;
    case STORE_GREATER:
        return order > 0;
    default:
        return order < 0;
    }
}

// Only `then` or only `otherwise` is executed. Transactions without writes take another way.
static bool decides(struct store_compare compare, bool expected)
{
    const struct store_op writes[2] = {put_op("t/then", ""), put_op("t/otherwise", "")};
    const struct store_op reads[2] = {get_op("t/compares"), get_op("t/none")};
    for (int way = 0; way < 2; way++) {
        const struct store_op *ops = way ? writes : reads;
        const struct store_txn txn = {.compares = &compare,
                                      .compare_count = 1,
                                      .then = &ops[0],
                                      .then_count = 1,
                                      .otherwise = &ops[1],
                                      .otherwise_count = 1};
        struct store_result result;
        EXPECT(run(client, &txn, &result) == STORE_OK);
        bool succeeded = result.succeeded;
        store_result_free(&result);
        if (succeeded != expected)
            printf("# target %d, relation %d, number %" PRIu64 ", way %d\n", compare.target,
                   compare.relation, compare.number, way);
        EXPECT(succeeded == expected);
    }
    return true;
}

static bool test_compares(void)
{
    static const char *const values[] = {"", "valu", "value", "value ", "zzz"};
    struct seen seen;
    put("t/compares", "older");
    put("t/compares", "value");
    EXPECT(get_at(client, "t/compares", &seen));
    const uint64_t numbers[] = {
        [STORE_VERSION] = seen.version, [STORE_CREATE] = seen.create, [STORE_MOD] = seen.mod};
    struct store_compare there = {.key = store_string("t/compares")};
    struct store_compare missing = {.key = store_string("t/none")};
    for (int relation = STORE_EQUAL; relation <= STORE_LESS; relation++) {
        there.relation = missing.relation = (enum store_relation)relation;
        for (int target = STORE_VERSION; target <= STORE_MOD; target++) {
            there.target = missing.target = (enum store_target)target;
            for (int more = -1; more <= 1; more++) {
                there.number = numbers[target] + (uint64_t)(int64_t)more;
                EXPECT(decides(there, holds(-more, there.relation)));
            }
            missing.number = 0;
            EXPECT(decides(missing, holds(0, missing.relation)));
        }
        there.target = missing.target = STORE_VALUE;
        for (size_t i = 0; i < sizeof(values) / sizeof(values[0]); i++) {
            there.value = missing.value = store_string(values[i]);
            EXPECT(decides(there, holds(strcmp("value", values[i]), there.relation)));
        }
        EXPECT(decides(missing, false));
    }
    return true;
}

static bool test_atomic(void)
{
    put("t/atomic/old", "x");
    const struct store_op ops[] = {
        put_op("t/atomic/a", "1"), put_op("t/atomic/b", "2"),
        (struct store_op){.kind = STORE_DELETE, .key = store_string("t/atomic/old")},
        span_op(STORE_RANGE, "t/atomic/", "t/atomic0")};
    static const char *const left[] = {"t/atomic/a", "t/atomic/b"};
    const struct store_compare none = {.target = STORE_VERSION, .key = store_string("t/atomic/a")};
    const struct store_txn txn = {
        .compares = &none, .compare_count = 1, .then = ops, .then_count = 4};
    struct store_result result;
    EXPECT(run(client, &txn, &result) == STORE_OK && result.succeeded);
    EXPECT(result.ops[2].count == 1);
    EXPECT(has_keys(&result.ops[3], left, 2)); // a read sees the writes before it
    for (int i = 0; i < 2; i++)
        EXPECT(result.ops[3].key_values[i].mod_revision == result.revision);
    uint64_t revision = result.revision;
    store_result_free(&result);
    EXPECT(run(client, &txn, &result) == STORE_OK && !result.succeeded && result.op_count == 0);
    store_result_free(&result);
    struct seen seen;
    EXPECT(get_at(client, "t/atomic/b", &seen) && seen.mod == revision && seen.version == 1);
    return true;
}

static bool test_refusals(void)
{
    static struct store_op many[STORE_OPS_MAX + 1];
    static char names[STORE_OPS_MAX + 1][16], bytes[STORE_TXN_BYTES_MAX];
    struct store_result result;
    struct seen seen;
    for (int i = 0; i <= STORE_OPS_MAX; i++) {
        snprintf(names[i], sizeof(names[i]), "t/many/%d", i);
        many[i] = put_op(names[i], "");
    }
    EXPECT(run_ops(many, STORE_OPS_MAX + 1, &result) == STORE_TOO_LARGE);
    EXPECT(run_ops(many, STORE_OPS_MAX - 1, &result) == STORE_OK);
    store_result_free(&result);
    memset(bytes, 'x', sizeof(bytes));
    struct store_op op = put_op("t/large", "");
    op.value = (struct store_bytes){(uint8_t *)bytes, sizeof(bytes)};
    EXPECT(run_ops(&op, 1, &result) == STORE_TOO_LARGE);
    op = put_op("", "");
    op.key = (struct store_bytes){(uint8_t *)bytes, STORE_KEY_MAX + 1};
    EXPECT(run_ops(&op, 1, &result) == STORE_TOO_LARGE);
    op.key = (struct store_bytes){(const uint8_t *)"\0change", 7};
    EXPECT(run_ops(&op, 1, &result) == STORE_INVALID);
    const struct store_op twice[2] = {put_op("t/twice", "1"), put_op("t/twice", "2")};
    EXPECT(run_ops(twice, 2, &result) == STORE_DUPLICATE_KEY);
    EXPECT(get_at(client, "t/twice", &seen) && seen.version == 0);
    return true;
}

// ---- ranges ----

static bool test_ranges(void)
{
    // In the order of unsigned bytes; a prefix comes first.
    static const char *const keys[] = {"t/r/A", "t/r/a", "t/r/a\1", "t/r/ab", "t/r/b", "t/r/\xc3"};
    static const int order[] = {3, 0, 5, 1, 4, 2};
    for (int i = 0; i < 6; i++)
        EXPECT(put(keys[order[i]], "value"));
    const struct store_op write = put_op("t/beside", "");
    struct store_op ops[6];
    for (int i = 0; i < 5; i++)
        ops[i] = span_op(STORE_RANGE, "t/r/", "t/r0");
    ops[1].limit = 2;
    ops[2].flags = STORE_KEYS_ONLY;
    ops[3].flags = STORE_COUNT_ONLY;
    ops[4].key = store_string("t/r/a\1");
    ops[4].end = store_string("t/r/b");
    ops[5] = (struct store_op){
        .kind = STORE_RANGE, .span = STORE_REST, .key = store_string("t/r/b"), .limit = 2};
    // Without and with a write, which takes another way.
    for (int way = 0; way < 2; way++) {
        struct store_op all[7];
        memcpy(all, ops, sizeof(ops));
        all[6] = write;
        struct store_result result;
        EXPECT(run_ops(all, way ? 7 : 6, &result) == STORE_OK);
        const struct store_op_result *r = result.ops;
        EXPECT(has_keys(&r[0], keys, 6) && r[0].count == 6 && !r[0].more);
        EXPECT(store_bytes_equal(r[0].key_values[5].value, store_string("value")));
        EXPECT(has_keys(&r[1], keys, 2) && r[1].count == 6 && r[1].more);
        EXPECT(has_keys(&r[2], keys, 6) && r[2].key_values[0].value.length == 0);
        EXPECT(r[3].key_value_count == 0 && r[3].count == 6);
        EXPECT(has_keys(&r[4], keys + 2, 2) && r[4].count == 2);
        EXPECT(has_keys(&r[5], keys + 4, 2));
        store_result_free(&result);
    }
    return true;
}

static bool test_the_past(void)
{
    struct store_result result;
    uint64_t first = put("t/past", "1");
    put("t/past", "2");
    uint64_t gone = erase("t/past");
    struct store_op op = get_op("t/past");
    op.revision = first;
    EXPECT(run_ops(&op, 1, &result) == STORE_OK && result.ops[0].key_value_count == 1);
    EXPECT(store_bytes_equal(result.ops[0].key_values[0].value, store_string("1")));
    store_result_free(&result);
    op.revision = gone;
    EXPECT(run_ops(&op, 1, &result) == STORE_OK && result.ops[0].key_value_count == 0);
    store_result_free(&result);
    op.revision = gone + 1000000;
    EXPECT(run_ops(&op, 1, &result) == STORE_FUTURE);
    const struct store_op with_write[2] = {op, put_op("t/future", "")};
    struct seen seen;
    EXPECT(run_ops(with_write, 2, &result) == STORE_INVALID);
    EXPECT(get_at(client, "t/future", &seen) && seen.version == 0);
    return true;
}

static bool test_deletion(void)
{
    struct store_result result;
    put("t/d/1", "");
    put("t/d/2", "");
    put("t/d/3", "");
    const struct store_op ops[2] = {
        span_op(STORE_DELETE, "t/d/1", "t/d/3"),
        (struct store_op){.kind = STORE_DELETE, .key = store_string("t/d/none")}};
    EXPECT(run_ops(ops, 2, &result) == STORE_OK);
    EXPECT(result.ops[0].count == 2 && result.ops[1].count == 0);
    store_result_free(&result);
    struct seen seen;
    EXPECT(get_at(client, "t/d/2", &seen) && seen.version == 0);
    EXPECT(get_at(client, "t/d/3", &seen) && seen.version == 1);
    return true;
}

// An answer is cut off at the same place by each member, and the next one continues.
static bool test_a_large_range(void)
{
    static char bytes[LARGE + 1];
    char key[32], from[32] = "t/l/";
    struct store_result result;
    unsigned found = 0, answers = 0;
    memset(bytes, 'x', LARGE);
    for (int i = 0; i < 3; i++) {
        snprintf(key, sizeof(key), "t/l/%d", i);
        // etcd may time out on a busy host, which the store correctly reports as an unknown
        // outcome.
        bool is_stored = false;
        for (int attempt = 0; attempt < 3 && !is_stored; attempt++)
            is_stored = put(key, bytes);
        EXPECT(is_stored);
    }
    for (bool more = true; more; answers++) {
        const struct store_op op = span_op(STORE_RANGE, from, "t/l0");
        EXPECT(run_ops(&op, 1, &result) == STORE_OK);
        const struct store_op_result *one = &result.ops[0];
        EXPECT(one->key_value_count == 1 && one->key_values[0].value.length == LARGE);
        more = one->more;
        snprintf(from, sizeof(from), "t/l/%u", ++found);
        store_result_free(&result);
    }
    EXPECT(found == 3 && answers == 3);
    return write_op(span_op(STORE_DELETE, "t/l/", "t/l0")) > 0;
}

// What one member has done, the others know immediately.
static bool test_linearizable_reads(void)
{
    struct store_client *at[MEMBERS_MAX];
    bool fine = true;
    for (unsigned i = 0; i < member_count; i++)
        at[i] = open_client(members[i], false);
    for (unsigned n = 0; n < 60 && fine; n++) {
        char value[16];
        struct seen seen;
        snprintf(value, sizeof(value), "%u", n);
        const struct store_op op = put_op("t/linear", value);
        const struct store_txn txn = {.then = &op, .then_count = 1};
        struct store_result result;
        fine = run(at[n % member_count], &txn, &result) == STORE_OK;
        if (fine)
            store_result_free(&result);
        for (unsigned i = 0; i < member_count && fine; i++)
            fine = get_at(at[i], "t/linear", &seen) && strcmp(seen.value, value) == 0;
    }
    for (unsigned i = 0; i < member_count; i++)
        store_client_destroy(at[i]);
    return fine;
}

// ---- watches ----

// One event, as text: "REVISION put KEY=VALUE" or "REVISION delete KEY".
struct events {
    unsigned count;
    char list[4 * WRITES][64];
    uint64_t through;
    enum store_status status;
    uint64_t oldest;
};

static bool take_events(struct events *events, struct byte_reader *r)
{
    events->status = (enum store_status)byte_reader_u8(r);
    uint64_t through = byte_reader_u64(r), before = events->through;
    if (events->status == STORE_COMPACTED)
        events->oldest = byte_reader_u64(r);
    uint32_t count = byte_reader_u32(r);
    for (uint32_t i = 0; i < count && events->count < 4 * WRITES; i++) {
        struct store_key_value kv;
        bool is_put = byte_reader_u8(r) == STORE_PUT;
        if (!store_key_value_decode(r, &kv))
            break;
        // All of a revision come in one frame.
        EXPECT(kv.mod_revision > before && kv.mod_revision <= through);
        snprintf(events->list[events->count++], sizeof(events->list[0]),
                 "%" PRIu64 " %s %.*s%s%.*s", kv.mod_revision, is_put ? "put" : "delete",
                 (int)kv.key.length, kv.key.data, is_put ? "=" : "",
                 is_put ? (int)kv.value.length : 0, kv.value.data);
    }
    if (events->status == STORE_OK)
        events->through = through;
    return !r->failed;
}

// Follows a prefix from a revision on, until `until`. The connection ends after each `frames`
// frames, and another one continues (0: it stays).
static bool follow(const char *where, const char *prefix, uint64_t from, uint64_t until,
                   unsigned frames, struct events *events)
{
    struct store_client *watching = open_client(where, true);
    struct error err = {0};
    uint64_t end = clock_monotonic_ns() + 60 * NSEC_PER_SEC;
    bool fine = true;
    events->count = 0;
    events->through = from - 1;
    events->status = STORE_OK;
    while (fine && events->status == STORE_OK && events->through < until) {
        const struct store_watch watch = {
            .prefix = prefix, .from = events->through + 1, .progress = true};
        fine = store_client_watch(watching, &watch, &err) == 0;
        for (unsigned taken = 0; fine && events->status == STORE_OK && events->through < until &&
                                 (!frames || taken < frames);) {
            struct byte_reader payload;
            uint16_t type;
            int r = store_client_next(watching, NSEC_PER_SEC, &type, &payload, &err);
            if (!r && type == PROTOCOL_EVENTS)
                fine = ++taken && take_events(events, &payload);
            fine = fine && (!r || r == -ETIMEDOUT) && clock_monotonic_ns() < end;
        }
        store_client_leave(watching);
    }
    store_client_destroy(watching);
    if (!fine)
        printf("# a watch has ended at revision %" PRIu64 ": %s\n", events->through, err.message);
    return fine;
}

static bool test_watch(void)
{
    static struct events events;
    char expected[5][64];
    uint64_t revisions[5];
    const struct store_op both[2] = {
        put_op("t/w/b", "2"),
        (struct store_op){.kind = STORE_DELETE, .key = store_string("t/w/a")}};
    struct store_result result;
    uint64_t before = put("t/w/a", "0");
    revisions[0] = put("t/w/a", "1");
    EXPECT(put("t/w0", "not in the range"));
    EXPECT(run_ops(both, 2, &result) == STORE_OK);
    revisions[1] = revisions[2] = result.revision;
    store_result_free(&result);
    revisions[3] = put("t/w/a", "3");
    revisions[4] = put("t/w/b", "");
    static const char *const texts[] = {"put t/w/a=1", "put t/w/b=2", "delete t/w/a", "put t/w/a=3",
                                        "put t/w/b="};
    for (int i = 0; i < 5; i++)
        snprintf(expected[i], sizeof(expected[i]), "%" PRIu64 " %s", revisions[i], texts[i]);
    for (unsigned m = 0; m < member_count; m++) {
        EXPECT(follow(members[m], "t/w/", before + 1, revisions[4], 0, &events));
        EXPECT(events.status == STORE_OK && events.count == 5);
        for (int i = 0; i < 5; i++)
            EXPECT(strcmp(events.list[i], expected[i]) == 0);
    }
    return true;
}

// A watch can leave out keys. Then it has to be asked whether it is complete.
static bool test_watch_with_exceptions(void)
{
    static struct events events;
    struct error err = {0};
    uint64_t first = put("t/x/a", "1"), last = put("t/x/quiet/b", "2");
    EXPECT(first && last);
    for (unsigned m = 0; m < member_count; m++) {
        struct store_client *watching = open_client(members[m], true);
        struct byte_reader payload;
        uint16_t type;
        int r = store_client_watch(
            watching,
            &(struct store_watch){.prefix = "t/x/", .except = "t/x/quiet/", .from = first}, &err);
        events = (struct events){.through = first - 1};
        store_client_ask_progress(watching, last);
        while (!r && events.through < last) {
            r = store_client_next(watching, 60 * NSEC_PER_SEC, &type, &payload, &err);
            if (!r && type == PROTOCOL_EVENTS)
                r = take_events(&events, &payload) ? 0 : -EBADMSG;
        }
        store_client_destroy(watching);
        EXPECT(!r && events.count == 1 && strstr(events.list[0], "put t/x/a=1"));
    }
    return true;
}

// Changes of the lazy key cause no frame. Its last value comes with the next one, and only once.
static bool test_watch_with_a_lazy_key(void)
{
    static struct events events;
    struct error err = {0};
    struct store_client *watching = open_client(members[0], true);
    struct byte_reader payload;
    uint16_t type;
    uint64_t first = put("t/l/lazy", "1");
    const struct store_watch watch = {.prefix = "t/l/", .lazy = "t/l/lazy", .from = first};
    int r = store_client_watch(watching, &watch, &err);
    events = (struct events){.through = first - 1};
    for (int i = 0; i < 3 && !r; i++) {
        if (i != 1)
            put("t/l/lazy", i ? "3" : "2");
        uint64_t last = put(i < 2 ? "t/l/other" : "t/m", "x");
        if (i == 2)
            store_client_ask_progress(watching, last);
        r = store_client_next(watching, 60 * NSEC_PER_SEC, &type, &payload, &err);
        if (!r && (!take_events(&events, &payload) || events.through < last))
            r = -EBADMSG;
    }
    store_client_destroy(watching);
    EXPECT(!r && events.count == 4 && strstr(events.list[1], "put t/l/lazy=2") &&
           strstr(events.list[2], "put t/l/other=x") && strstr(events.list[3], "put t/l/lazy=3"));
    return true;
}

struct follower {
    pthread_t thread;
    const char *where;
    uint64_t from;
    unsigned frames;
    struct events events;
    bool fine;
};

static _Atomic uint64_t last_write; // 0: not known yet

static void *follow_writes(void *opaque)
{
    struct follower *f = opaque;
    // The end isn't known before the last write. Until then, a key tells it.
    f->fine = follow(f->where, "t/c/", f->from, f->from + WRITES, f->frames, &f->events);
    while (f->fine && !atomic_load(&last_write))
        usleep(1000);
    static const size_t size = sizeof(f->events.list[0]);
    struct events *rest = f->fine ? malloc(sizeof(*rest)) : NULL;
    if (rest && f->events.through < last_write) {
        f->fine = follow(f->where, "t/c/", f->events.through + 1, last_write, f->frames, rest);
        for (unsigned i = 0; i < rest->count && f->events.count < 4 * WRITES; i++)
            memcpy(f->events.list[f->events.count++], rest->list[i], size);
    }
    free(rest);
    return NULL;
}

// Watches whose connections end all the time, at each member, while there are writes.
static bool test_reconnects(void)
{
    static struct follower followers[2 * MEMBERS_MAX];
    static char expected[WRITES][64];
    char value[16];
    uint64_t revision = put("t/c", "");
    EXPECT(revision);
    for (unsigned i = 0; i < 2 * member_count; i++) {
        followers[i].where = members[i / 2];
        followers[i].from = revision + 1;
        followers[i].frames = 1 + 2 * (i % 2);
        pthread_create(&followers[i].thread, NULL, follow_writes, &followers[i]);
    }
    for (int n = 0; n < WRITES && revision; n++) {
        snprintf(value, sizeof(value), "%d", n);
        revision = put("t/c/key", value);
        snprintf(expected[n], sizeof(expected[n]), "%" PRIu64 " put t/c/key=%d", revision, n);
    }
    atomic_store(&last_write, revision ? revision : 1);
    for (unsigned i = 0; i < 2 * member_count; i++)
        pthread_join(followers[i].thread, NULL);
    EXPECT(revision);
    for (unsigned i = 0; i < 2 * member_count; i++) {
        const struct follower *f = &followers[i];
        EXPECT(f->fine && f->events.count == WRITES);
        for (int n = 0; n < WRITES; n++)
            EXPECT(strcmp(f->events.list[n], expected[n]) == 0);
    }
    return true;
}

static bool is_compacted(uint64_t revision)
{
    struct store_result result;
    struct store_op op = get_op("t/old");
    op.revision = revision;
    enum store_status status = run_ops(&op, 1, &result);
    if (status == STORE_OK)
        store_result_free(&result);
    return status == STORE_COMPACTED;
}

// A watch that comes too late learns the oldest revision that is left, and has all from there on.
static bool test_compaction(void)
{
    static struct events events;
    struct store_op ops[AT_ONCE];
    char names[AT_ONCE][16];
    struct store_result result;
    uint64_t old = put("t/old", "1"), last = 0;
    for (int i = 0; i < AT_ONCE; i++)
        snprintf(names[i], sizeof(names[i]), "t/f/%d", i);
    for (int n = 0; n < FILLING / AT_ONCE; n++) {
        for (int i = 0; i < AT_ONCE; i++)
            ops[i] = put_op(names[i], "");
        EXPECT(run_ops(ops, AT_ONCE, &result) == STORE_OK);
        store_result_free(&result);
    }
    uint64_t end = clock_monotonic_ns() + 60 * NSEC_PER_SEC;
    while (!is_compacted(old) && clock_monotonic_ns() < end)
        usleep(20000);
    EXPECT(is_compacted(old));
    for (unsigned m = 0; m < member_count; m++) {
        // Each member may compact a moment later.
        do
            EXPECT(follow(members[m], "t/f/", old, old + 1, 0, &events));
        while (events.status == STORE_OK && clock_monotonic_ns() < end);
        EXPECT(events.status == STORE_COMPACTED && events.oldest > old && events.count == 0);
        last = put("t/f/last", "1");
        // The member may have compacted further meanwhile. Then it names a later revision.
        for (uint64_t from = 0; events.status == STORE_COMPACTED && events.oldest > from;) {
            from = events.oldest;
            EXPECT(follow(members[m], "t/f/last", from, last, 0, &events));
        }
        EXPECT(events.status == STORE_OK && events.count == m + 1);
    }
    struct seen seen;
    EXPECT(get_at(client, "t/old", &seen) && seen.mod == old); // the current state stays
    return true;
}

// ---- all ----

static const struct {
    const char *name;
    bool (*run)(void);
} tests[] = {
    {"a key has revisions and a version", test_revisions},
    {"comparisons decide", test_compares},
    {"a transaction is one revision, or nothing", test_atomic},
    {"what isn't allowed has no effect", test_refusals},
    {"ranges are sorted, and have limits", test_ranges},
    {"the past can be read", test_the_past},
    {"deletions count", test_deletion},
    {"a large range comes in parts", test_a_large_range},
    {"reads are linearizable at each member", test_linearizable_reads},
    {"a watch delivers each change once and in order", test_watch},
    {"a watch leaves out what it was asked to", test_watch_with_exceptions},
    {"a lazy key comes with other frames", test_watch_with_a_lazy_key},
    {"a watch is complete when its connection ends all the time", test_reconnects},
    {"after a compaction it names the oldest revision", test_compaction},
};

int main(int argc, char **argv)
{
    char list[MEMBERS_MAX * 64], *save = NULL;
    int failures = 0;
    if (argc != 2) {
        fprintf(stderr, "usage: store_conformance ADDRESSES\n");
        return 2;
    }
    addresses = argv[1];
    snprintf(list, sizeof(list), "%s", addresses);
    for (char *one = strtok_r(list, ",", &save); one && member_count < MEMBERS_MAX;
         one = strtok_r(NULL, ",", &save))
        snprintf(members[member_count++], sizeof(members[0]), "%s", one);
    client = open_client(addresses, false);
    for (size_t i = 0; i < sizeof(tests) / sizeof(tests[0]); i++) {
        bool fine = tests[i].run();
        printf("%s - %s\n", fine ? "ok" : "not ok", tests[i].name);
        fflush(stdout);
        failures += !fine;
    }
    store_client_destroy(client);
    return failures ? 1 : 0;
}
