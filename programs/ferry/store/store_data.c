// ferry cluster store get, put, del, txn, compact
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/text/name_list.h"
#include "base/units.h"
#include "programs/ferry/store/store.h"
#include "programs/ferry/text/output.h"

static json_t *json_result(const struct store_result *result)
{
    json_t *list = json_array();
    for (size_t i = 0; i < result->op_count; i++) {
        const struct store_op_result *op = &result->ops[i];
        json_t *one = json_object();
        if (op->kind == STORE_RANGE) {
            json_t *keys = json_array();
            for (size_t k = 0; k < op->key_value_count; k++)
                json_array_append_new(keys, store_json_key_value(&op->key_values[k]));
            json_object_set_new(one, "keys", keys);
            json_object_set_new(one, "count", json_integer((json_int_t)op->count));
            json_object_set_new(one, "more", json_boolean(op->more));
        } else if (op->kind == STORE_DELETE) {
            json_object_set_new(one, "deleted", json_integer((json_int_t)op->count));
        }
        json_array_append_new(list, one);
    }
    return json_pack("{s:I, s:b, s:o}", "revision", (json_int_t)result->revision, "succeeded",
                     result->succeeded, "results", list);
}

static void print_keys(const struct store_options *o, const struct store_op_result *op)
{
    for (size_t i = 0; i < op->key_value_count; i++) {
        const struct store_key_value *kv = &op->key_values[i];
        if (o->keys_only || o->prefix || o->end) {
            store_print_bytes(kv->key);
            if (!o->keys_only)
                putchar('\t');
        }
        if (!o->keys_only)
            store_print_bytes(kv->value);
        putchar('\n');
    }
    if (o->count_only)
        printf("%lu\n", op->count);
    if (op->more && !o->limit)
        fprintf(stderr, "note: output truncated. To see more, rerun with --end, starting from the "
                        "last key shown\n");
}

// Returns 0 and a result that the caller frees, or -errno with a message.
static int store_data_run(struct store_client *client, const struct store_options *o,
                          const struct store_txn *txn, struct store_result *result,
                          struct error *err)
{
    int r = store_client_txn(client, txn, o->stale, result, err);
    return r ? r : store_fail_status(result->status, result->oldest, err);
}

// Runs one operation as a transaction and prints the result.
static int run_one(struct store_client *client, const struct store_options *o,
                   const struct store_op *op, struct error *err)
{
    struct store_result result;
    int status =
        store_data_run(client, o, &(struct store_txn){.then = op, .then_count = 1}, &result, err);
    if (status != STATUS_OK)
        return status;
    if (o->common.format == OUTPUT_JSON)
        output_answer(json_result(&result), OUTPUT_JSON, NULL);
    else if (op->kind == STORE_RANGE)
        print_keys(o, &result.ops[0]);
    else if (op->kind == STORE_DELETE)
        printf("%lu\n", result.ops[0].count);
    else
        printf("revision %lu\n", result.revision);
    if (op->kind == STORE_RANGE && op->span == STORE_ONE && result.ops[0].count == 0)
        status = STATUS_FAILED; // the key doesn't exist, which only the exit status reports
    store_result_free(&result);
    return status;
}

static int get(const struct subcommand *command, struct store_options *o,
               struct store_client *client, struct error *err)
{
    uint8_t end[STORE_KEY_MAX];
    struct store_op op = store_span_op(STORE_RANGE, o, o->common.arguments[0], end);
    op.limit = o->limit;
    op.revision = o->revision;
    op.flags =
        (uint8_t)((o->keys_only ? STORE_KEYS_ONLY : 0) | (o->count_only ? STORE_COUNT_ONLY : 0));
    return run_one(client, o, &op, err);
}

static const struct option_spec get_options[] = {
    STORE_OPTION_PREFIX,
    STORE_OPTION_END,
    NUMBER_OPTION("limit", "N", struct store_options, limit, "Maximum number of keys"),
    NUMBER_OPTION("revision", "N", struct store_options, revision, "Read keys as of this revision"),
    FLAG_OPTION("stale", struct store_options, stale,
                "Read the member's local copy without contacting other members"),
    FLAG_OPTION("keys-only", struct store_options, keys_only, "Print only the keys"),
    FLAG_OPTION("count", struct store_options, count_only, "Print only the number of keys"),
    STORE_OPTIONS,
};

const struct subcommand store_get = {
    .name = "cluster store get",
    .arguments = "KEY",
    .summary = "Read a key or a range of keys",
    .details = "Exits silently with status 1 if KEY doesn't exist.",
    .examples = "# Read a key\n"
                "ferry cluster store get greeting\n",
    .options = get_options,
    STORE_COMMAND(get),
};

static uint8_t *store_data_read_all(FILE *in, size_t *length)
{
    struct byte_writer w = {0};
    byte_writer_stream(&w, in);
    *length = w.length;
    byte_writer_u8(&w, 0);
    return w.failed ? NULL : w.data;
}

static int store_data_put(const struct subcommand *command, struct store_options *o,
                          struct store_client *client, struct error *err)
{
    char **arguments = o->common.arguments;
    struct store_op op = {.kind = STORE_PUT, .key = store_string(arguments[0]), .lease = o->lease};
    auto_free uint8_t *from_input = NULL;
    if (arguments[1] && strcmp(arguments[1], "-") != 0) {
        op.value = store_string(arguments[1]);
    } else {
        from_input = store_data_read_all(stdin, &op.value.length);
        op.value.data = from_input;
    }
    return run_one(client, o, &op, err);
}

static const struct option_spec put_options[] = {
    NUMBER_OPTION("lease", "ID", struct store_options, lease,
                  "Delete the key when this lease expires or is revoked (decimal ID)"),
    STORE_OPTIONS,
};

const struct subcommand store_put = {
    .name = "cluster store put",
    .arguments = "KEY [VALUE]",
    .summary = "Write a key",
    .details = "If VALUE is - or omitted, it's read from standard input.",
    .examples = "# Write a key\n"
                "ferry cluster store put greeting hello\n",
    .options = put_options,
    STORE_COMMAND(store_data_put),
};

static int del(const struct subcommand *command, struct store_options *o,
               struct store_client *client, struct error *err)
{
    uint8_t end[STORE_KEY_MAX];
    struct store_op op = store_span_op(STORE_DELETE, o, o->common.arguments[0], end);
    return run_one(client, o, &op, err);
}

static const struct option_spec del_options[] = {
    STORE_OPTION_PREFIX,
    STORE_OPTION_END,
    STORE_OPTIONS,
};

const struct subcommand store_del = {
    .name = "cluster store del",
    .arguments = "KEY",
    .summary = "Delete a key or range and print the number deleted",
    .examples = "# Delete a key\n"
                "ferry cluster store del greeting\n",
    .options = del_options,
    STORE_COMMAND(del),
};

// ---- Transactions ----

static struct store_bytes json_bytes(const json_t *value)
{
    return (struct store_bytes){(const uint8_t *)json_string_value(value),
                                json_string_length(value)};
}

// Whether `value` is an object with no other fields than these. A misspelled condition must be an
// error, not ignored.
static bool has_only(const json_t *object, const char *const *names)
{
    const char *name;
    json_t *value;
    if (!json_is_object(object))
        return false;
    json_object_foreach ((json_t *)object, name, value) {
        if (name_list_find(names, name) < 0)
            return false;
    }
    return true;
}

// Reads a count, a revision or a lease. `value` doesn't change if the field is missing. Returns
// false if it isn't a valid number.
static bool store_data_take_number(const json_t *number, uint64_t *value)
{
    if (!number)
        return true;
    *value = (uint64_t)json_integer_value(number);
    return json_is_integer(number) && json_integer_value(number) >= 0;
}

static bool is_list(const json_t *value)
{
    return !value || json_is_array(value);
}

static bool parse_compare(const json_t *object, struct store_compare *compare)
{
    static const char *const fields[] = {"key", "target", "is", "to", NULL};
    static const char *const targets[] = {"version", "create", "mod", "value", "lease", NULL};
    static const char *const relations[] = {"=", "!=", ">", "<", NULL};
    const json_t *to = json_object_get(object, "to");
    int target = name_list_find(targets, json_string_value(json_object_get(object, "target")));
    int relation = name_list_find(relations, json_string_value(json_object_get(object, "is")));
    *compare = (struct store_compare){.key = json_bytes(json_object_get(object, "key"))};
    if (target < 0 || relation < 0 || !has_only(object, fields) || !compare->key.data)
        return false;
    compare->target = (enum store_target)target;
    compare->relation = (enum store_relation)relation;
    if (compare->target == STORE_VALUE)
        compare->value = json_bytes(to);
    return compare->target == STORE_VALUE ? json_is_string(to)
                                          : to && store_data_take_number(to, &compare->number);
}

static bool parse_op(const json_t *object, struct store_op *op)
{
    static const char *const puts[] = {"put", "value", "lease", NULL};
    static const char *const gets[] = {"get", "end", "limit", NULL};
    static const char *const dels[] = {"del", "end", NULL};
    const json_t *put_key = json_object_get(object, "put");
    const json_t *get_key = json_object_get(object, "get");
    const json_t *del_key = json_object_get(object, "del");
    const json_t *end = json_object_get(object, "end");
    *op = (struct store_op){.kind = STORE_PUT, .key = json_bytes(put_key)};
    if (put_key ? !has_only(object, puts) : !has_only(object, gets) && !has_only(object, dels))
        return false;
    if (end && !json_is_string(end))
        return false;
    if (get_key || del_key) {
        op->kind = get_key ? STORE_RANGE : STORE_DELETE;
        op->key = json_bytes(get_key ? get_key : del_key);
        op->span = end ? STORE_UNTIL : STORE_ONE;
        op->end = json_bytes(end);
        return op->key.data != NULL &&
               store_data_take_number(json_object_get(object, "limit"), &op->limit);
    }
    op->value = json_bytes(json_object_get(object, "value"));
    return json_is_string(put_key) &&
           store_data_take_number(json_object_get(object, "lease"), &op->lease);
}

static bool parse_ops(const json_t *list, struct store_op *ops, size_t *count)
{
    size_t i;
    json_t *object;
    *count = json_array_size(list);
    if (*count > STORE_OPS_MAX || !is_list(list))
        return false;
    json_array_foreach (list, i, object) {
        if (!parse_op(object, &ops[i]))
            return false;
    }
    return true;
}

static bool parse_txn(const json_t *object, struct store_txn_decoded *into)
{
    static const char *const fields[] = {"if", "then", "else", NULL};
    const json_t *compares = json_object_get(object, "if");
    struct store_txn *txn = &into->txn;
    size_t i;
    json_t *one;
    txn->compares = into->compares;
    txn->then = into->ops;
    txn->otherwise = into->ops + STORE_OPS_MAX;
    txn->compare_count = json_array_size(compares);
    if (txn->compare_count > STORE_OPS_MAX || !is_list(compares) || !has_only(object, fields))
        return false;
    json_array_foreach (compares, i, one) {
        if (!parse_compare(one, &into->compares[i]))
            return false;
    }
    return parse_ops(json_object_get(object, "then"), into->ops, &txn->then_count) &&
           parse_ops(json_object_get(object, "else"), into->ops + STORE_OPS_MAX,
                     &txn->otherwise_count);
}

static int txn_main(const struct subcommand *command, struct store_options *o,
                    struct store_client *client, struct error *err)
{
    struct store_result result;
    auto_free struct store_txn_decoded *parsed = calloc(1, sizeof(*parsed));
    json_auto_t *object = json_loadf(stdin, JSON_ALLOW_NUL, NULL);
    int status = parsed && object && parse_txn(object, parsed)
                     ? store_data_run(client, o, &parsed->txn, &result, err)
                     : error_set(err, EINVAL, "invalid transaction on standard input (see --help)");
    if (status == STATUS_OK) {
        output_answer(json_result(&result), OUTPUT_JSON, NULL);
        store_result_free(&result);
    }
    return status;
}

const struct subcommand store_txn_command = {
    .name = "cluster store txn",
    .arguments = "",
    .summary = "Run a transaction from JSON input",
    .details = "Input format:\n"
               "  {\"if\": [{\"key\": \"a\", \"target\": \"version|create|mod|value|lease\",\n"
               "           \"is\": \"=|!=|>|<\", \"to\": 1}],\n"
               "   \"then\": [{\"put\": \"a\", \"value\": \"1\", \"lease\": 0},\n"
               "            {\"get\": \"a\", \"end\": \"b\", \"limit\": 10}, {\"del\": \"c\"}],\n"
               "   \"else\": []}\n\n"
               "In the JSON output, \"succeeded\" is true if the \"then\" branch ran.",
    .examples = "# Run a transaction from a file\n"
                "ferry cluster store txn <txn.json\n",
    .options = store_plain_options,
    STORE_COMMAND(txn_main),
};

static int compact(const struct subcommand *command, struct store_options *o,
                   struct store_client *client, struct error *err)
{
    const char *text = o->common.arguments[0];
    struct byte_reader answer;
    uint8_t body[8];
    uint64_t revision;
    if (units_parse_number(text, UINT64_MAX, &revision) != 0)
        return options_usage_error(command, "invalid revision '%s'", text);
    bytes_put_u64(body, revision);
    return store_admin_error(
        store_client_request(client, REQUEST_COMPACT, body, sizeof(body), &answer, err), err);
}

const struct subcommand store_compact = {
    .name = "cluster store compact",
    .arguments = "REVISION",
    .summary = "Discard history older than a revision",
    .examples = "# Discard the history before revision 1000\n"
                "ferry cluster store compact 1000\n",
    .options = store_plain_options,
    STORE_COMMAND(compact),
};
