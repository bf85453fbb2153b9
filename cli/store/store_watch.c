// ferry store watch, lease
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/text/hex.h"
#include "base/units.h"
#include "cli/store/store.h"
#include "cli/text/output.h"

static void print_event(const struct store_options *o, bool gone, const struct store_key_value *kv)
{
    if (o->common.format == OUTPUT_JSON) {
        json_t *object = store_json_key_value(kv);
        json_object_set_new(object, "event", json_string(gone ? "del" : "put"));
        output_json_line(object);
        json_decref(object);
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

enum { STATUS_ELSEWHERE = -1 }; // the member lost its connection to the leader: use another one

// Prints one frame of events. Returns STATUS_OK if the watch continues.
static int print_events(const struct store_options *o, struct watch_frame frame, uint64_t *through)
{
    struct store_key_value kv;
    if (frame.status == STORE_NO_LEADER)
        return STATUS_ELSEWHERE;
    if (frame.status != STORE_OK)
        return store_fail_status(&store_watch, frame.status, frame.oldest, NULL);
    while (watch_frame_next(&frame, &kv))
        print_event(o, frame.kind != STORE_PUT, &kv);
    fflush(stdout);
    *through = frame.through;
    return frame.bytes.failed || ferror(stdout) ? STATUS_FAILED : STATUS_OK;
}

static int store_watch_begin_watch(struct store_client *client, const struct store_op *op,
                                   uint64_t from, uint64_t *through, struct error *err)
{
    struct byte_writer body;
    struct byte_reader answer;
    byte_writer_init(&body);
    byte_writer_blob(&body, op->key.data, op->key.length);
    byte_writer_u8(&body, (uint8_t)op->span);
    byte_writer_blob(&body, op->end.data, op->end.length);
    byte_writer_u64(&body, from);
    enum store_status status =
        store_client_request(client, REQUEST_WATCH, body.data, body.length, &answer, err);
    byte_writer_free(&body);
    if (status != STORE_OK)
        return store_fail_status(&store_watch, status, 0, err);
    byte_reader_u8(&answer);
    uint64_t now = byte_reader_u64(&answer);
    if (!from)
        *through = now;
    return STATUS_OK;
}

// Watches until an error. When a connection breaks, it continues with another member after the last
// revision that it printed.
static int store_watch_follow(const struct store_options *o, struct store_client *client,
                              const struct store_op *op)
{
    uint64_t through = o->revision ? o->revision - 1 : 0;
    for (;;) {
        struct error err = {0};
        struct byte_reader payload;
        uint16_t type;
        int status = store_watch_begin_watch(client, op, through ? through + 1 : 0, &through, &err);
        if (status != STATUS_OK)
            return status;
        for (;;) {
            int r = store_client_next(client, 3600 * NSEC_PER_SEC, &type, &payload, &err);
            if (r == -ETIMEDOUT)
                continue;
            if (r)
                break;
            if (type == PROTOCOL_EVENTS) {
                status = print_events(o, watch_frame_open(payload), &through);
                if (status == STATUS_ELSEWHERE)
                    break;
                if (status != STATUS_OK)
                    return status;
            }
        }
        store_client_leave(client);
    }
}

static int store_watch_run(const struct subcommand *command, struct store_options *o,
                           struct store_client *client)
{
    uint8_t end[STORE_KEY_MAX];
    struct store_op op = store_span_op(STORE_RANGE, o, o->common.arguments[0], end);
    return store_watch_follow(o, client, &op);
}

static const struct option_spec watch_options[] = {
    STORE_OPTION_PREFIX,
    STORE_OPTION_END,
    NUMBER_OPTION("revision", "N", struct store_options, revision,
                  "from that one on, also if it is past (else from now on)"),
    STORE_OPTIONS,
};

const struct subcommand store_watch = {
    .name = "store watch",
    .arguments = "KEY",
    .summary = "prints changes of a key or a range as they come",
    .details =
        "A line an event: revision, put or del, key, value. Each change comes once, in order.",
    .options = watch_options,
    STORE_COMMAND(store_watch_run),
};

// ---- Leases ----

static int lease_request(const struct store_options *o, struct store_client *client,
                         enum protocol_request kind, uint64_t id, bool print)
{
    struct error err = {0};
    struct byte_reader answer;
    uint8_t body[16];
    bytes_put_u64(body, id);
    bytes_put_u64(body + 8, store_seconds(o->ttl));
    size_t length = kind == REQUEST_GRANT ? 16 : 8;
    enum store_status status = store_client_request(client, kind, body, length, &answer, &err);
    if (status != STORE_OK)
        return store_fail_status(&store_lease, status, 0, &err);
    byte_reader_u8(&answer);
    byte_reader_u64(&answer);
    id = byte_reader_u64(&answer);
    uint64_t ttl = byte_reader_u64(&answer);
    if (!print)
        return STATUS_OK;
    if (o->common.format == OUTPUT_JSON) {
        json_t *object = json_pack("{s:I, s:I}", "lease", (json_int_t)id, "ttl", (json_int_t)ttl);
        output_json(object);
        json_decref(object);
    } else {
        printf("lease %" PRIu64 " ttl %" PRIu64 "s\n", id, ttl);
    }
    return STATUS_OK;
}

static int lease_list(const struct store_options *o, struct store_client *client)
{
    size_t i;
    json_t *lease, *object = store_ask_json(&store_lease, client, REQUEST_LEASES);
    if (!object)
        return STATUS_FAILED;
    if (o->common.format == OUTPUT_JSON) {
        output_json(object);
    } else {
        printf("%-20s %10s %10s %6s\n", "LEASE", "TTL", "LEFT", "KEYS");
        json_array_foreach (json_object_get(object, "leases"), i, lease) {
            printf("%-20" PRIu64 " %10lld %10.1f %6lld\n",
                   hex_parse_id(output_text_of(lease, "id")),
                   json_integer_value(json_object_get(lease, "ttl")),
                   json_real_value(json_object_get(lease, "left")),
                   json_integer_value(json_object_get(lease, "keys")));
        }
    }
    json_decref(object);
    return STATUS_OK;
}

static int store_watch_lease_main(const struct subcommand *command, struct store_options *o,
                                  struct store_client *client)
{
    static const struct {
        const char *name;
        enum protocol_request kind;
    } verbs[] = {{"grant", REQUEST_GRANT}, {"revoke", REQUEST_REVOKE}, {"renew", REQUEST_RENEW}};
    const char *verb = o->common.arguments[0], *number = o->common.arguments[1];
    uint64_t id = 0;
    if (number && units_parse_number(number, UINT64_MAX, &id) != 0)
        return options_usage_error(command, "'%s' is not the number of a lease", number);
    if (strcmp(verb, "list") == 0)
        return lease_list(o, client);
    for (size_t i = 0; i < sizeof(verbs) / sizeof(verbs[0]); i++)
        if (strcmp(verb, verbs[i].name) == 0 && (verbs[i].kind == REQUEST_GRANT || number))
            return lease_request(o, client, verbs[i].kind, id, verbs[i].kind != REQUEST_REVOKE);
    options_print_help(command);
    return STATUS_USAGE;
}

static const struct option_spec lease_options[] = {
    DURATION_OPTION("ttl", "TIME", struct store_options, ttl,
                    "grant: how long it lives without renewal (60s; whole seconds)"),
    STORE_OPTIONS,
};

const struct subcommand store_lease = {
    .name = "store lease",
    .arguments = "grant|revoke|renew|list [ID]",
    .summary = "keys that are deleted when their lease isn't renewed",
    .options = lease_options,
    STORE_COMMAND(store_watch_lease_main, .ttl = 60 * NSEC_PER_SEC),
};
