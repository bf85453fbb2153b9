#include "cluster/store/etcd/etcd_txn.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/text/base64.h"
#include "cluster/store/etcd/etcd.h"

struct store_bytes etcd_change_key(void)
{
    return (struct store_bytes){(const uint8_t *)ETCD_CHANGE_KEY, sizeof(ETCD_CHANGE_KEY) - 1};
}

// ---- to etcd ----

json_t *etcd_encode_bytes(const char *prefix, struct store_bytes bytes)
{
    size_t before = strlen(prefix), length = before + bytes.length;
    auto_free uint8_t *whole = malloc(length + 1);
    if (!whole)
        return NULL;
    memcpy(whole, prefix, before);
    if (bytes.length)
        memcpy(whole + before, bytes.data, bytes.length);
    return base64_to_json(whole, length);
}

json_t *etcd_prefix_end(const char *prefix)
{
    uint8_t end[STORE_KEY_MAX];
    size_t length = store_prefix_end(store_string(prefix), end);
    return etcd_encode_bytes("", (struct store_bytes){end, length});
}

json_t *etcd_change_request(const char *prefix)
{
    return json_from_fields((struct json_field[]){
        {"key", etcd_encode_bytes(prefix, etcd_change_key())},
        {NULL, NULL},
    });
}

static json_t *etcd_txn_number(uint64_t value)
{
    return json_sprintf("%llu", (unsigned long long)value);
}

static json_t *compare_request(const char *prefix, const struct store_compare *compare)
{
    static const char *const targets[] = {[STORE_VERSION] = "VERSION",
                                          [STORE_CREATE] = "CREATE",
                                          [STORE_MOD] = "MOD",
                                          [STORE_VALUE] = "VALUE",
                                          [STORE_LEASE] = "LEASE"};
    static const char *const fields[] = {[STORE_VERSION] = "version",
                                         [STORE_CREATE] = "create_revision",
                                         [STORE_MOD] = "mod_revision",
                                         [STORE_VALUE] = "value",
                                         [STORE_LEASE] = "lease"};
    static const char *const relations[] = {[STORE_EQUAL] = "EQUAL",
                                            [STORE_NOT_EQUAL] = "NOT_EQUAL",
                                            [STORE_GREATER] = "GREATER",
                                            [STORE_LESS] = "LESS"};
    return json_from_fields((struct json_field[]){
        {"key", etcd_encode_bytes(prefix, compare->key)},
        {"target", json_string(targets[compare->target])},
        {"result", json_string(relations[compare->relation])},
        {fields[compare->target], compare->target == STORE_VALUE
                                      ? etcd_encode_bytes("", compare->value)
                                      : etcd_txn_number(compare->number)},
        {NULL, NULL},
    });
}

// Adds the end of a range. A range without a start skips the cluster's own keys.
static int add_span(const char *prefix, const struct store_op *op, json_t *object)
{
    static const uint8_t first_visible[1] = {1};
    struct store_bytes from = op->key;
    if (op->span != STORE_ONE && !from.length)
        from = (struct store_bytes){first_visible, 1};
    int r = json_object_set_new(object, "key", etcd_encode_bytes(prefix, from));
    if (!r && op->span != STORE_ONE)
        r = json_object_set_new(object, "range_end",
                                op->span == STORE_REST ? etcd_prefix_end(prefix)
                                                       : etcd_encode_bytes(prefix, op->end));
    return r;
}

static json_t *etcd_txn_op_request(const char *prefix, const struct store_op *op)
{
    static const char *const names[] = {[STORE_RANGE] = "request_range",
                                        [STORE_PUT] = "request_put",
                                        [STORE_DELETE] = "request_delete_range"};
    json_t *fields = json_object(), *request = json_object();
    int r = !fields || !request || add_span(prefix, op, fields);
    if (op->kind == STORE_PUT) {
        r = r || json_object_set_new(fields, "value", etcd_encode_bytes("", op->value));
        r = r || json_object_set_new(fields, "lease", etcd_txn_number(op->lease));
    } else if (op->kind == STORE_RANGE) {
        r = r || json_object_set_new(fields, "limit", etcd_txn_number(op->limit));
        r = r || json_object_set_new(fields, "revision", etcd_txn_number(op->revision));
        r = r ||
            json_object_set_new(fields, "keys_only", json_boolean(op->flags & STORE_KEYS_ONLY));
        r = r ||
            json_object_set_new(fields, "count_only", json_boolean(op->flags & STORE_COUNT_ONLY));
    }
    r = json_object_set_new(request, names[op->kind], fields) || r;
    if (!r)
        return request;
    json_decref(request);
    return NULL;
}

static bool has_writes(const struct store_op *ops, size_t count)
{
    return !store_txn_is_read_only(&(struct store_txn){.then = ops, .then_count = count});
}

// The last operation rewrites the change key, or reads it if nothing else is written. So the answer
// always tells the store's revision.
static json_t *branch_request(const char *prefix, const struct store_op *ops, size_t count,
                              struct store_bytes tag)
{
    const struct store_op change = {.kind = has_writes(ops, count) ? STORE_PUT : STORE_RANGE,
                                    .key = etcd_change_key(),
                                    .value = tag,
                                    .flags = STORE_KEYS_ONLY};
    json_t *list = json_array();
    bool failed = !list;
    for (size_t i = 0; i < count; i++)
        failed = failed || json_array_append_new(list, etcd_txn_op_request(prefix, &ops[i]));
    failed = failed || json_array_append_new(list, etcd_txn_op_request(prefix, &change));
    if (!failed)
        return list;
    json_decref(list);
    return NULL;
}

json_t *etcd_txn_request(const char *prefix, const struct store_txn *txn, uint64_t tag)
{
    uint8_t bytes[sizeof(tag)];
    const struct store_bytes value = {bytes, sizeof(bytes)};
    bytes_put_u64(bytes, tag);
    json_t *compares = json_array();
    bool failed = !compares;
    for (size_t i = 0; i < txn->compare_count; i++)
        failed =
            failed || json_array_append_new(compares, compare_request(prefix, &txn->compares[i]));
    if (failed) {
        json_decref(compares);
        compares = NULL;
    }
    return json_from_fields((struct json_field[]){
        {"compare", compares},
        {"success", branch_request(prefix, txn->then, txn->then_count, value)},
        {"failure", branch_request(prefix, txn->otherwise, txn->otherwise_count, value)},
        {NULL, NULL},
    });
}

// ---- from etcd ----

// Decodes a field in base64 at `at`, and returns its length, or -EBADMSG.
static long etcd_txn_decode(const json_t *object, const char *name, uint8_t *at)
{
    const json_t *value = json_object_get(object, name);
    size_t length = json_string_length(value);
    if (length)
        memcpy(at, json_string_value(value), length);
    return base64_decode(at, &length) ? -EBADMSG : (long)length;
}

int etcd_key_value(const char *prefix, const json_t *object, struct store_key_value *kv,
                   uint8_t **buffer)
{
    size_t before = strlen(prefix);
    size_t key_size = json_string_length(json_object_get(object, "key"));
    size_t value_size = json_string_length(json_object_get(object, "value"));
    uint8_t *bytes = *buffer = malloc(key_size + value_size + 1);
    if (!bytes)
        return -ENOMEM;
    long key = etcd_txn_decode(object, "key", bytes),
         value = etcd_txn_decode(object, "value", bytes + key_size);
    if (key <= (long)before || key > (long)before + STORE_KEY_MAX || value < 0 ||
        memcmp(bytes, prefix, before) != 0)
        return -EBADMSG;
    *kv = (struct store_key_value){
        .key = {bytes + before, (size_t)key - before},
        .value = {bytes + key_size, (size_t)value},
        .create_revision = etcd_number(object, "create_revision"),
        .mod_revision = etcd_number(object, "mod_revision"),
        .version = etcd_number(object, "version"),
        .lease = etcd_number(object, "lease"),
    };
    return 0;
}

// Cuts a range off where the store itself does. `*left` bytes are left for all ranges.
static int etcd_txn_answer_range(const char *prefix, const json_t *range, size_t *left,
                                 struct byte_writer *w)
{
    const json_t *list = json_object_get(range, "kvs"), *object;
    bool more = json_is_true(json_object_get(range, "more"));
    size_t i, start = w->length;
    uint32_t given = 0;
    byte_writer_u8(w, STORE_RANGE);
    byte_writer_u64(w, etcd_number(range, "count"));
    size_t more_at = w->length;
    byte_writer_u8(w, 0);
    byte_writer_u32(w, 0);
    json_array_foreach (list, i, object) {
        struct store_key_value kv;
        uint8_t *buffer;
        int r = etcd_key_value(prefix, object, &kv, &buffer);
        size_t size = r ? 0 : kv.key.length + kv.value.length;
        bool cut = size > *left ||
                   (given && w->length - start + (r ? 0 : kv.value.length) > STORE_RANGE_BYTES_MAX);
        if (!r && !cut)
            store_key_value_encode(w, &kv);
        free(buffer);
        if (r)
            return r;
        more = more || cut;
        if (cut)
            break;
        *left -= size;
        given++;
    }
    if (w->failed)
        return -ENOMEM;
    w->data[more_at] = more;
    byte_writer_patch_u32(w, more_at + 1, given);
    return 0;
}

static int answer_op(const char *prefix, const struct store_op *op, const json_t *response,
                     size_t *left, struct byte_writer *w)
{
    static const char *const names[] = {[STORE_RANGE] = "response_range",
                                        [STORE_PUT] = "response_put",
                                        [STORE_DELETE] = "response_delete_range"};
    const json_t *result = json_object_get(response, names[op->kind]);
    if (!json_is_object(result))
        return -EBADMSG;
    if (op->kind == STORE_RANGE)
        return etcd_txn_answer_range(prefix, result, left, w);
    byte_writer_u8(w, (uint8_t)op->kind);
    if (op->kind == STORE_DELETE)
        byte_writer_u64(w, etcd_number(result, "deleted"));
    return 0;
}

int etcd_txn_answer(const char *prefix, const struct store_txn *txn, const json_t *answer,
                    struct byte_writer *w)
{
    bool succeeded = json_is_true(json_object_get(answer, "succeeded"));
    const json_t *responses = json_object_get(answer, "responses");
    const struct store_op *ops = succeeded ? txn->then : txn->otherwise;
    size_t count = succeeded ? txn->then_count : txn->otherwise_count;
    size_t left = STORE_ANSWER_BYTES_MAX;
    const json_t *last = json_object_get(json_array_get(responses, count), "response_range");
    const json_t *change = json_array_get(json_object_get(last, "kvs"), 0);
    uint64_t revision = has_writes(ops, count)
                            ? etcd_number(json_object_get(answer, "header"), "revision")
                            : etcd_number(change, "mod_revision");
    if (json_array_size(responses) != count + 1 || !revision)
        return -EBADMSG;
    byte_writer_u8(w, STORE_OK);
    byte_writer_u64(w, revision);
    byte_writer_u8(w, succeeded);
    byte_writer_u16(w, (uint16_t)count);
    for (size_t i = 0; i < count; i++) {
        int r = answer_op(prefix, &ops[i], json_array_get(responses, i), &left, w);
        if (r)
            return r;
    }
    return w->failed ? -ENOMEM : 0;
}
