// ferry cluster store: the subcommands of the cluster's key-value store.
#include "programs/ferry/store/store.h"
#include "base/text/hex.h"

#include <stdio.h>
#include <stdlib.h>

#include "programs/ferry/commands.h"

static const struct subcommand *const subcommands[] = {
    &store_get,      &store_put,
    &store_del,      &store_txn_command,
    &store_compact,  &store_watch,
    &store_lease,    &store_status,
    &store_members,  &store_move_leader,
    &store_snapshot, &store_restore_command,
    &store_check,    NULL,
};

const struct option_spec store_plain_options[] = {STORE_OPTIONS};

int store_fail_status(enum store_status status, uint64_t oldest, struct error *err)
{
    if (status == STORE_COMPACTED && oldest)
        return error_set(err, ENODATA, "%s; the oldest revision is %lu", store_status_text(status),
                         oldest);
    return store_admin_error(status, err);
}

static int store_connect(const struct store_options *o, struct store_client **client,
                         struct error *err)
{
    bool tls = o->ca || o->certificate || o->key;
    if (tls && (!o->ca || !o->certificate || !o->key))
        return error_set(err, EINVAL, "--tls-cert, --tls-key and --tls-ca must be used together");
    int r = store_client_create(client, o->addresses, err);
    if (!r && o->timeout)
        store_client_set_timeout(*client, o->timeout);
    if (!r && tls)
        r = store_client_set_tls(*client, o->certificate, o->key, o->ca, err);
    return r || !tls || !o->tls_name ? r : store_client_set_tls_name(*client, o->tls_name, err);
}

int store_use(const struct subcommand *command, void *values, struct error *err)
{
    struct store_options *o = values;
    struct store_client *client = NULL;
    if (!o->addresses || !o->addresses[0])
        return options_usage_error(command,
                                   "no store specified. Pass --store HOST:PORT or set FERRY_STORE");
    int r = store_connect(o, &client, err);
    if (!r)
        r = o->use(command, o, client, err);
    store_client_destroy(client);
    return r;
}

struct store_op store_span_op(enum store_op_kind kind, const struct store_options *o,
                              const char *key, uint8_t *end)
{
    struct store_op op = {.kind = kind, .key = store_string(key)};
    if (o->end) {
        op.span = STORE_UNTIL;
        op.end = store_string(o->end);
    } else if (o->prefix) {
        op.end = (struct store_bytes){end, store_prefix_end(op.key, end)};
        op.span = op.end.length ? STORE_UNTIL : STORE_REST;
    }
    return op;
}

// Adds the bytes as a string, or as "NAME_hex" if they aren't text.
static void store_json_bytes(json_t *object, const char *name, struct store_bytes bytes)
{
    json_t *text = json_stringn(bytes.length ? (const char *)bytes.data : "", bytes.length);
    if (text) {
        json_object_set_new(object, name, text);
        return;
    }
    char field[32];
    char *hex = malloc(2 * bytes.length + 1);
    if (!hex)
        return;
    snprintf(field, sizeof(field), "%s_hex", name);
    json_object_set_new(object, field, json_string(hex_format(bytes.data, bytes.length, hex)));
    free(hex);
}

json_t *store_json_key_value(const struct store_key_value *kv)
{
    json_t *object = json_object();
    store_json_bytes(object, "key", kv->key);
    store_json_bytes(object, "value", kv->value);
    json_object_set_new(object, "create_revision", json_integer((json_int_t)kv->create_revision));
    json_object_set_new(object, "mod_revision", json_integer((json_int_t)kv->mod_revision));
    json_object_set_new(object, "version", json_integer((json_int_t)kv->version));
    if (kv->lease)
        json_object_set_new(object, "lease", json_sprintf("%016lx", kv->lease));
    return object;
}

void store_print_bytes(struct store_bytes bytes)
{
    for (size_t i = 0; i < bytes.length; i++) {
        uint8_t c = bytes.data[i];
        if ((c < 32 && c != '\n' && c != '\t') || c == 127)
            printf("\\x%02x", c);
        else
            putchar(c);
    }
}

const struct subcommand command_store = {
    .name = "cluster store",
    .arguments = "COMMAND ...",
    .summary = "Inspect and repair the cluster's key-value store",
    .group = subcommands,
};
