#include "cluster/store/client/store_admin.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/text/hex.h"
#include "base/tls/tls.h"

enum { SECRET_BYTES = (STORE_SECRET_SIZE - 1) / 2 };

static void store_admin_copy_text(char *to, size_t size, const json_t *object, const char *name)
{
    snprintf(to, size, "%s", json_field_text(object, name));
}

static void store_admin_take_member(struct store_member *to, const json_t *object)
{
    const char *id = json_string_value(json_object_get(object, "id"));
    *to = (struct store_member){
        .id = id ? hex_parse_id(id) : 0,
        .stored = (uint64_t)json_integer_value(json_object_get(object, "match")),
    };
    store_admin_copy_text(to->name, sizeof(to->name), object, "name");
    store_admin_copy_text(to->role, sizeof(to->role), object, "role");
    store_admin_copy_text(to->peer, sizeof(to->peer), object, "peer");
    store_admin_copy_text(to->client, sizeof(to->client), object, "client");
}

int store_admin_error(enum store_status status, struct error *err)
{
    if (status == STORE_OK)
        return 0;
    if (err->code && (status == STORE_UNKNOWN || status == STORE_NO_LEADER))
        return -err->code;
    return error_set(err, EAGAIN, "%s", store_status_text(status));
}

enum store_status store_admin_ask(struct store_client *client, enum protocol_request kind,
                                  json_t **object, struct error *err)
{
    struct byte_reader answer;
    size_t length;
    enum store_status status = store_client_request(client, kind, NULL, 0, &answer, err);
    if (status != STORE_OK)
        return status;
    byte_reader_u8(&answer);
    byte_reader_u64(&answer);
    const uint8_t *text = byte_reader_blob(&answer, byte_reader_left(&answer), &length);
    *object = text ? json_loadb((const char *)text, length, 0, NULL) : NULL;
    if (*object)
        return STORE_OK;
    error_set(err, EBADMSG, "malformed response from the store");
    return STORE_UNKNOWN;
}

enum store_status store_admin_members(struct store_client *client, struct store_members *members,
                                      struct error *err)
{
    size_t i;
    json_t *object, *member;
    enum store_status status = store_admin_ask(client, REQUEST_MEMBERS, &object, err);
    if (status != STORE_OK)
        return status;
    members->count = 0;
    json_array_foreach (json_object_get(object, "members"), i, member) {
        if (members->count < STORE_MEMBERS_MAX)
            store_admin_take_member(&members->members[members->count++], member);
    }
    json_decref(object);
    return STORE_OK;
}

// Says in `err` why members weren't removed. Returns `status`.
static enum store_status store_admin_explain_removal(enum store_status status, struct error *err)
{
    if (status == STORE_BUSY)
        error_set(err, EAGAIN,
                  "a voter change is still in progress. Check that the voters are up with `ferry "
                  "cluster store members`, then try again");
    else if (status != STORE_OK && !err->code)
        error_set(err, EBUSY, "%s", store_status_text(status));
    return status;
}

enum store_status store_admin_retire(struct store_client *client, uint64_t id, struct error *err)
{
    struct byte_reader answer;
    uint8_t body[8];
    bytes_put_u64(body, id);
    enum store_status status =
        store_client_request(client, REQUEST_MEMBER_RETIRE, body, sizeof(body), &answer, err);
    return store_admin_explain_removal(status, err);
}

enum store_status store_admin_remove(struct store_client *client, const uint64_t *ids,
                                     unsigned count, struct error *err)
{
    struct byte_writer body = {0};
    struct byte_reader answer;
    byte_writer_u16(&body, (uint16_t)count);
    for (unsigned i = 0; i < count; i++)
        byte_writer_u64(&body, ids[i]);
    enum store_status status =
        store_client_send(client, REQUEST_MEMBER_REMOVE, &body, &answer, err);
    return store_admin_explain_removal(status, err);
}

enum store_status store_admin_move_leader(struct store_client *client, uint64_t id,
                                          struct error *err)
{
    struct byte_writer body = {0};
    struct byte_reader answer;
    byte_writer_u64(&body, id);
    return store_client_send(client, REQUEST_MOVE_LEADER, &body, &answer, err);
}

enum store_status store_admin_token(struct store_client *client, uint64_t seconds, const char *ca,
                                    char token[STORE_TOKEN_SIZE], struct error *err)
{
    struct byte_writer body = {0};
    struct byte_reader answer;
    uint8_t random[SECRET_BYTES], fingerprint[TLS_FINGERPRINT_BYTES];
    if (ca && tls_ca_fingerprint(tls_source(ca), fingerprint, err))
        return STORE_INVALID;
    if (random_bytes(random, sizeof(random))) {
        error_set(err, EIO, "getrandom() failed");
        return STORE_BUSY;
    }
    hex_format(random, sizeof(random), token);
    byte_writer_u64(&body, clock_realtime_ns() / NSEC_PER_SEC + seconds);
    byte_writer_string(&body, token);
    byte_writer_u64(&body, seconds); // older members ignore it, and use the date
    enum store_status status = store_client_send(client, REQUEST_TOKEN, &body, &answer, err);
    if (ca) {
        token[STORE_SECRET_SIZE - 1] = '.';
        hex_format(fingerprint, sizeof(fingerprint), token + STORE_SECRET_SIZE);
    }
    return status;
}

int store_token_parse(const char *token, size_t length, const char *ca,
                      char secret[STORE_SECRET_SIZE], struct error *err)
{
    uint8_t bytes[TLS_FINGERPRINT_BYTES];
    char digits[2 * TLS_FINGERPRINT_BYTES + 1];
    bool has_ca = length == STORE_TOKEN_SIZE - 1 && token[STORE_SECRET_SIZE - 1] == '.';
    if (length != STORE_SECRET_SIZE - 1 && !has_ca)
        return error_set(err, EINVAL,
                         "invalid token '%.*s'. To create one, run: ferry cluster token",
                         (int)length, token);
    memcpy(secret, token, STORE_SECRET_SIZE - 1);
    secret[STORE_SECRET_SIZE - 1] = 0;
    if (!has_ca)
        return 0;
    if (!ca)
        return error_set(
            err, EINVAL,
            "the token is for a cluster that uses TLS. Pass --tls-cert, --tls-key and --tls-ca");
    int r = tls_ca_fingerprint(tls_source(ca), bytes, err);
    if (r)
        return r;
    hex_format(bytes, sizeof(bytes), digits);
    if (memcmp(digits, token + STORE_SECRET_SIZE, sizeof(digits) - 1) != 0)
        return error_set(err, EACCES,
                         "CA file '%s' doesn't match the cluster that issued the token", ca);
    return 0;
}

int store_token_split(const char *token, size_t length, char secret[STORE_SECRET_SIZE],
                      uint8_t fingerprint[TLS_FINGERPRINT_BYTES], struct error *err)
{
    if (length == STORE_SECRET_SIZE - 1)
        return error_set(err, EINVAL,
                         "the token is for a cluster without TLS (it has no CA fingerprint). To "
                         "join, pass --insecure");
    if (length != STORE_TOKEN_SIZE - 1 || token[STORE_SECRET_SIZE - 1] != '.')
        return error_set(err, EINVAL,
                         "invalid token '%.*s'. To create one, run: ferry cluster token",
                         (int)length, token);
    memcpy(secret, token, STORE_SECRET_SIZE - 1);
    secret[STORE_SECRET_SIZE - 1] = 0;
    if (!hex_parse(token + STORE_SECRET_SIZE, fingerprint, TLS_FINGERPRINT_BYTES))
        return error_set(err, EINVAL,
                         "invalid token '%.*s'. To create one, run: ferry cluster token",
                         (int)length, token);
    return 0;
}

int store_admin_snapshot(struct store_client *client,
                         int (*piece)(void *context, const void *bytes, size_t length),
                         void *context, struct error *err)
{
    struct byte_reader r;
    uint16_t type;
    bool done = false;
    enum store_status status = store_client_request(client, REQUEST_SNAPSHOT, NULL, 0, &r, err);
    if (status != STORE_OK)
        return store_admin_error(status, err);
    while (!done) {
        int error = store_client_next(client, 30 * NSEC_PER_SEC, &type, &r, err);
        if (error || type != PROTOCOL_CHUNK)
            return error_set(err, EIO, "the member stopped sending data");
        done = byte_reader_u8(&r);
        size_t length = byte_reader_left(&r);
        const uint8_t *bytes = byte_reader_view(&r, length);
        error = length ? piece(context, bytes, length) : 0;
        if (error)
            return error;
    }
    return 0;
}
