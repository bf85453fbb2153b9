// ferry cluster store watch, lease
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/text/hex.h"
#include "base/units.h"
#include "programs/ferry/store/store.h"
#include "programs/ferry/text/output.h"

static void print_event(const struct store_options *o, bool gone, const struct store_key_value *kv)
{
    if (o->common.format == OUTPUT_JSON) {
        json_auto_t *object = store_json_key_value(kv);
        json_object_set_new(object, "event", json_string(gone ? "del" : "put"));
        output_json_line(object);
        return;
    }
    printf("%" PRIu64 "\t%s\t", kv->mod_revision, gone ? "del" : "put");
    store_print_bytes(kv->key);
    if (!gone) {
        putchar('\t');
        store_print_bytes(kv->value);
    }
    putchar('\n');
}

// Prints the frames of a watch. Returns 0 if another member has to continue, because the connection
// has broken or the member has lost the leader.
static int store_watch_print_frames(const struct store_options *o, struct store_client *client,
                                    uint64_t *through, struct error *err)
{
    struct byte_reader payload;
    struct store_key_value kv;
    uint16_t type;
    for (;;) {
        int r = store_client_next(client, 3600 * NSEC_PER_SEC, &type, &payload, &(struct error){0});
        if (r == -ETIMEDOUT || (!r && type != PROTOCOL_EVENTS))
            continue;
        if (r)
            return 0;
        struct watch_frame frame = watch_frame_open(payload);
        if (frame.status != STORE_OK)
            return frame.status == STORE_NO_LEADER
                       ? 0
                       : store_fail_status(frame.status, frame.oldest, err);
        while (watch_frame_next(&frame, &kv))
            print_event(o, frame.kind != STORE_PUT, &kv);
        fflush(stdout);
        *through = frame.through;
        if (frame.bytes.failed || ferror(stdout))
            return STATUS_FAILED;
    }
}

static int store_watch_begin_watch(struct store_client *client, const struct store_op *op,
                                   uint64_t from, uint64_t *through, struct error *err)
{
    struct byte_writer body = {0};
    struct byte_reader answer;
    byte_writer_blob(&body, op->key.data, op->key.length);
    byte_writer_u8(&body, (uint8_t)op->span);
    byte_writer_blob(&body, op->end.data, op->end.length);
    byte_writer_u64(&body, from);
    enum store_status status = store_client_send(client, REQUEST_WATCH, &body, &answer, err);
    if (status != STORE_OK)
        return store_admin_error(status, err);
    byte_reader_u8(&answer);
    uint64_t now = byte_reader_u64(&answer);
    if (!from)
        *through = now;
    return STATUS_OK;
}

// Watches until an error. When a connection breaks, it continues with another member after the last
// revision that it printed.
static int store_watch_run(const struct subcommand *command, struct store_options *o,
                           struct store_client *client, struct error *err)
{
    uint8_t end[STORE_KEY_MAX];
    struct store_op op = store_span_op(STORE_RANGE, o, o->common.arguments[0], end);
    uint64_t through = o->revision ? o->revision - 1 : 0;
    int r = 0;
    while (!r) {
        *err = (struct error){0};
        r = store_watch_begin_watch(client, &op, through ? through + 1 : 0, &through, err);
        if (!r)
            r = store_watch_print_frames(o, client, &through, err);
        store_client_leave(client);
    }
    return r;
}

static const struct option_spec watch_options[] = {
    STORE_OPTION_PREFIX,
    STORE_OPTION_END,
    NUMBER_OPTION("revision", "N", struct store_options, revision,
                  "Revision to start from, which can be in the past (default: now)"),
    STORE_OPTIONS,
};

const struct subcommand store_watch = {
    .name = "cluster store watch",
    .arguments = "KEY",
    .summary = "Watch a key or range for changes",
    .details = "Prints each change once and in order, as a line with the revision, operation (put "
               "or del), key and value.",
    .examples = "# Watch all keys that start with app/\n"
                "ferry cluster store watch app/ --prefix\n",
    .options = watch_options,
    STORE_COMMAND(store_watch_run),
};

// ---- Leases ----

static int lease_request(const struct store_options *o, struct store_client *client,
                         enum protocol_request kind, uint64_t id, struct error *err)
{
    struct byte_reader answer;
    uint8_t body[16];
    bytes_put_u64(body, id);
    bytes_put_u64(body + 8, store_seconds(o->ttl));
    size_t length = kind == REQUEST_GRANT ? 16 : 8;
    enum store_status status = store_client_request(client, kind, body, length, &answer, err);
    if (status != STORE_OK)
        return store_admin_error(status, err);
    byte_reader_u8(&answer);
    byte_reader_u64(&answer);
    id = byte_reader_u64(&answer);
    uint64_t ttl = byte_reader_u64(&answer);
    if (kind == REQUEST_REVOKE)
        return STATUS_OK;
    if (o->common.format == OUTPUT_JSON) {
        json_auto_t *object =
            json_pack("{s:I, s:I}", "lease", (json_int_t)id, "ttl", (json_int_t)ttl);
        output_json(object);
    } else {
        printf("lease %" PRIu64 " ttl %" PRIu64 "s\n", id, ttl);
    }
    return STATUS_OK;
}

static void lease_print_list(const json_t *answer)
{
    const json_t *lease;
    size_t i;
    printf("%-20s %10s %10s %6s\n", "LEASE", "TTL", "REMAINING", "KEYS");
    json_array_foreach (json_object_get(answer, "leases"), i, lease)
        printf("%-20" PRIu64 " %10" PRIu64 " %10.1f %6" PRIu64 "\n",
               hex_parse_id(output_text_of(lease, "id")), output_number_of(lease, "ttl"),
               json_real_value(json_object_get(lease, "left")), output_number_of(lease, "keys"));
}

static int lease_list(const struct store_options *o, struct store_client *client, struct error *err)
{
    json_t *answer = NULL;
    int r = store_admin_error(store_admin_ask(client, REQUEST_LEASES, &answer, err), err);
    if (!r)
        output_answer(answer, o->common.format, lease_print_list);
    return r;
}

static int store_watch_lease_main(const struct subcommand *command, struct store_options *o,
                                  struct store_client *client, struct error *err)
{
    static const struct {
        const char *name;
        enum protocol_request kind;
    } verbs[] = {{"grant", REQUEST_GRANT}, {"revoke", REQUEST_REVOKE}, {"renew", REQUEST_RENEW}};
    const char *verb = o->common.arguments[0], *number = o->common.arguments[1];
    uint64_t id = 0;
    if (number && units_parse_number(number, UINT64_MAX, &id) != 0)
        return options_usage_error(command, "invalid lease ID '%s'", number);
    if (options_is_given(command, o->common.given, "ttl") && strcmp(verb, "grant") != 0)
        return options_usage_error(command, "--ttl can only be used with 'grant'");
    if (strcmp(verb, "list") == 0)
        return lease_list(o, client, err);
    for (size_t i = 0; i < sizeof(verbs) / sizeof(verbs[0]); i++)
        if (strcmp(verb, verbs[i].name) == 0 && (verbs[i].kind == REQUEST_GRANT || number))
            return lease_request(o, client, verbs[i].kind, id, err);
    options_print_help(command, false);
    return STATUS_USAGE;
}

static const struct option_spec lease_options[] = {
    DURATION_OPTION("ttl", "TIME", struct store_options, ttl,
                    "Time to live for a new lease, in whole seconds (default: 60s)"),
    STORE_OPTIONS,
};

const struct subcommand store_lease = {
    .name = "cluster store lease",
    .arguments = "grant|revoke|renew|list [ID]",
    .summary = "Manage leases, which delete their keys unless renewed",
    .examples = "# Create a 30-second lease\n"
                "ferry cluster store lease grant --ttl 30s\n",
    .options = lease_options,
    STORE_COMMAND(store_watch_lease_main, .ttl = 60 * NSEC_PER_SEC),
};
