// Requests, watches and transactions.
#include <poll.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/ids.h"
#include "cluster/store/client/client_internal.h"

enum { RETRY_NS = 50000000 };
enum { DETOUR_MAX = 4096 }; // bytes of a transaction; a renewal has fewer

int store_client_descriptor(const struct store_client *client)
{
    return client->link.stream.fd;
}

int store_client_next(struct store_client *client, uint64_t timeout_ns, uint16_t *type,
                      struct byte_reader *payload, struct error *err)
{
    return store_link_next(&client->link, client->route, timeout_ns, type, payload, err);
}

// Sends the link's next request, as a patch if that is possible.
static int client_send_next(struct store_client *client, enum protocol_request kind,
                            const void *body, size_t length, uint64_t deadline)
{
    struct store_link *link = &client->link;
    uint8_t patch[TXN_BASE_MAX];
    long size = -1;
    link->request++;
    if (kind == REQUEST_TXN && client->patches && !link->refuses_patches) {
        size = txn_patch_make(&link->base, link->request, body, length, patch);
        txn_base_keep(&link->base, link->request, body, length);
    }
    link->was_patch = size >= 0;
    return link->was_patch
               ? store_link_send(&client->link, REQUEST_TXN_PATCH, patch, (size_t)size, deadline)
               : store_link_send(&client->link, kind, body, length, deadline);
}

// Sends a transaction that the member should pass on to the leader.
static int client_send_by_detour(struct store_client *client, const void *body, size_t length,
                                 uint64_t deadline)
{
    uint8_t flagged[DETOUR_MAX];
    memcpy(flagged, body, length);
    flagged[0] |= PROTOCOL_MAY_PASS_ON;
    return client_send_next(client, REQUEST_TXN, flagged, length, deadline);
}

// Whether a patch may not have fitted what the member has kept. Then the member has executed
// nothing, and gets whole transactions from now on.
static bool link_note_refused_patch(struct store_link *link, const struct byte_reader *answer)
{
    struct byte_reader r = *answer;
    uint8_t status = byte_reader_u8(&r);
    if (!link->was_patch || (status != STORE_INVALID && status != STORE_DENIED))
        return false;
    link->refuses_patches = true;
    return true;
}

static bool tries_elsewhere(enum store_status status)
{
    return status == STORE_NOT_LEADER || status == STORE_NO_LEADER || status == STORE_BUSY;
}

// The pause grows after a second of an outage, and differs between clients: thousands of them would
// otherwise keep the members from electing a leader.
//
// A request that is sent just before the deadline gets no answer in time, so its outcome would be
// unknown although all members have refused it. Therefore the last pause lasts until the deadline.
static void client_pause(const struct store_client *client, uint64_t deadline)
{
    uint64_t now = clock_monotonic_ns(), left = now < deadline ? deadline - now : 0;
    uint64_t outage = now - client->failing_since, random = 0, pause = left;
    uint64_t most = client->timeout < 2 * NSEC_PER_SEC ? client->timeout : 2 * NSEC_PER_SEC;
    uint64_t growth = outage < NSEC_PER_SEC ? 0 : MIN(outage, most);
    random_bytes(&random, sizeof(random));
    if (left >= 2 * RETRY_NS) {
        pause = RETRY_NS / 2 + random % (RETRY_NS + growth / 4);
        pause = pause < left - RETRY_NS ? pause : left - RETRY_NS;
    }
    poll(NULL, 0, (int)(pause / NSEC_PER_MSEC + 1));
}

// Waits for the answer to the request that was just sent. Returns false if none came.
static bool client_await_answer(struct store_client *client, enum protocol_request kind,
                                uint64_t deadline, struct byte_reader *answer, struct error *err)
{
    uint64_t now = clock_monotonic_ns();
    uint16_t type;
    int r = store_client_next(client, now < deadline ? deadline - now : 0, &type, answer, err);
    // More frames follow the answers to these two, and would be sent in vain.
    if (r == -ETIMEDOUT && kind != REQUEST_WATCH && kind != REQUEST_SNAPSHOT)
        store_client_note_late_answer(client);
    else if (r)
        store_link_close(&client->link);
    if (r == -ETIMEDOUT)
        error_set(
            err, ETIMEDOUT,
            "the store timed out. The request may have been applied, or may be applied later");
    return !r;
}

enum store_status store_client_request(struct store_client *client, enum protocol_request kind,
                                       const void *body, size_t length, struct byte_reader *answer,
                                       struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + client->timeout;
    *answer = (struct byte_reader){0};
    enum store_status status = STORE_NO_LEADER;
    bool refused = false; // a member answered, and refused the request
    bool reason_known = false;
    struct error unreached = {0}; // why the leader that a member has named can't be reached
    unsigned hints = 0;
    const bool may_pass_on = kind == REQUEST_TXN && length > 0 && length <= DETOUR_MAX;
    bool asks_again = false; // the same member, which is to pass on the request
    error_set(err, ETIMEDOUT, "timed out waiting for the store");
    if (!client->failing_since)
        client->failing_since = clock_monotonic_ns();
    while (clock_monotonic_ns() < deadline) {
        struct error why = {0};
        const bool is_detour = asks_again, is_leader = client->hint[0];
        asks_again = false;
        if (store_client_connect_any(client, deadline, &why)) {
            // If the last attempt only ran out of time, the earlier reason is more useful.
            if (err && (why.code != ETIMEDOUT || !reason_known))
                *err = why;
            reason_known = true;
            if (is_leader && (why.code != ETIMEDOUT || !unreached.code))
                unreached = why;
            // This member does not belong to the pinned CA. Another attempt will not change that.
            if (client->pinned && client->link.stream.fault[0])
                return STORE_NO_LEADER;
            client_pause(client, deadline);
            continue;
        }
        if (is_detour ? client_send_by_detour(client, body, length, deadline)
                      : client_send_next(client, kind, body, length, deadline)) {
            // Part of the request may have arrived. The member discards an incomplete frame, so it
            // is safe to repeat the request.
            store_link_close(&client->link);
            client_pause(client, deadline);
            continue;
        }
        if (!client_await_answer(client, kind, deadline, answer, err))
            return STORE_UNKNOWN; // the member may have executed the request
        if (link_note_refused_patch(&client->link, answer)) {
            *answer = (struct byte_reader){0};
            continue;
        }
        status = answer->length > answer->offset ? (enum store_status)answer->data[answer->offset]
                                                 : STORE_UNKNOWN;
        if (err)
            *err = (struct error){0}; // the status says what is wrong
        if (!tries_elsewhere(status) || client->sticky) {
            client->failing_since = 0;
            store_client_settle_kept(client);
            return status;
        }
        refused = true;
        if (may_pass_on && !is_detour && status == STORE_NOT_LEADER &&
            store_client_misses_leader(client, *answer)) {
            asks_again = true;
            *answer = (struct byte_reader){0};
            continue;
        }
        if (status == STORE_NOT_LEADER)
            store_client_take_hint(client, *answer);
        else if (status != STORE_BUSY) // a busy member may accept it a moment later
            store_client_set_aside(client, &client->link);
        *answer = (struct byte_reader){0}; // it was in the link's buffer
        // Two members may name each other for a moment.
        if (!client->hint[0] || ++hints > 2)
            client_pause(client, deadline);
    }
    if (refused && status == STORE_NOT_LEADER && unreached.code)
        error_set(err, ETIMEDOUT, "%s (the leader is unreachable)", unreached.message);
    else if (refused)
        error_set(err, ETIMEDOUT, "store request failed: %s", store_status_text(status));
    return refused ? status : STORE_NO_LEADER;
}

enum store_status store_client_send(struct store_client *client, enum protocol_request kind,
                                    struct byte_writer *body, struct byte_reader *answer,
                                    struct error *err)
{
    enum store_status status = STORE_BUSY;
    if (!body->failed)
        status = store_client_request(client, kind, body->data, body->length, answer, err);
    byte_writer_free(body);
    return status;
}

// ---- watches ----

int store_client_watch(struct store_client *client, const struct store_watch *watch,
                       struct error *err)
{
    uint8_t end[STORE_KEY_MAX];
    struct byte_writer body = {0};
    struct byte_reader answer;
    byte_writer_string(&body, watch->prefix);
    byte_writer_u8(&body, STORE_UNTIL);
    byte_writer_blob(&body, end, store_prefix_end(store_string(watch->prefix), end));
    byte_writer_u64(&body, watch->from);
    byte_writer_u8(&body, (watch->progress ? PROTOCOL_WATCH_PROGRESS : 0) |
                              (watch->except ? PROTOCOL_WATCH_EXCEPT : 0) |
                              (watch->lazy ? PROTOCOL_WATCH_LAZY : 0) |
                              (watch->filter ? PROTOCOL_WATCH_FILTERED : 0));
    if (watch->except)
        byte_writer_string(&body, watch->except);
    if (watch->lazy)
        byte_writer_string(&body, watch->lazy);
    if (watch->filter)
        byte_writer_bytes(&body, watch->filter->data, watch->filter->length);
    enum store_status status = store_client_send(client, REQUEST_WATCH, &body,
                                                 watch->filter ? watch->state : &answer, err);
    if (status == STORE_OK)
        return 0;
    bool refused = status == STORE_INVALID || (watch->filter && status == STORE_TOO_LARGE);
    return error_set(err, refused ? EINVAL : EAGAIN, "store request failed: %s",
                     store_status_text(status));
}

// Sends a request with the id of the last one, and doesn't wait for its answer.
static void client_post(struct store_client *client, enum protocol_request kind, const void *body,
                        size_t length)
{
    if (client->link.stream.fd >= 0 &&
        store_link_send(&client->link, kind, body, length, clock_monotonic_ns() + client->timeout))
        store_link_close(&client->link); // store_client_next() reports it
}

void store_client_ask_progress(struct store_client *client, uint64_t revision)
{
    uint8_t body[sizeof(revision)];
    bytes_put_u64(body, revision);
    client_post(client, REQUEST_PROGRESS, body, sizeof(body));
}

void store_client_await_access(struct store_client *client, uint32_t sum)
{
    uint8_t body[sizeof(sum)];
    bytes_put_u32(body, sum);
    client_post(client, REQUEST_ACCESS_WAIT, body, sizeof(body));
}

// ---- transactions ----

// The caller frees the body, even if it has failed.
static void client_encode_txn(struct byte_writer *body, const struct store_txn *txn, bool stale)
{
    byte_writer_init(body);
    byte_writer_u8(body, stale ? PROTOCOL_STALE : 0);
    store_txn_encode(body, txn);
}

static int client_decode_result(struct store_result *result, const struct store_txn *txn,
                                const struct byte_reader *answer, struct error *err)
{
    if (store_result_decode(result, answer->data + answer->offset, byte_reader_left(answer)))
        return error_set(err, EBADMSG, "malformed response from the store");
    if (store_result_fits(result, txn))
        return 0;
    store_result_free(result);
    return error_set(err, EBADMSG, "the store's response doesn't match the request");
}

int store_client_txn(struct store_client *client, const struct store_txn *txn, bool stale,
                     struct store_result *result, struct error *err)
{
    struct byte_writer body;
    struct byte_reader answer;
    *result = (struct store_result){.status = store_txn_check(txn, false)};
    if (result->status != STORE_OK)
        return 0;
    client_encode_txn(&body, txn, stale);
    if (body.failed) {
        byte_writer_free(&body);
        return error_set(err, ENOMEM, "store client: out of memory");
    }
    result->status = store_client_send(client, REQUEST_TXN, &body, &answer, err);
    if (result->status == STORE_UNKNOWN || tries_elsewhere(result->status))
        return 0;
    return client_decode_result(result, txn, &answer, err);
}

// Returns how many it has sent.
static size_t client_send_txns(struct store_client *client, const struct store_txn *txns,
                               size_t count, uint64_t deadline)
{
    size_t sent = 0;
    while (sent < count && client->link.stream.fd >= 0) {
        struct byte_writer body;
        client_encode_txn(&body, &txns[sent], false);
        client->link.request++;
        if (body.failed ||
            store_link_send(&client->link, REQUEST_TXN, body.data, body.length, deadline))
            store_link_close(&client->link);
        else
            sent++;
        byte_writer_free(&body);
    }
    return sent;
}

void store_client_txns(struct store_client *client, const struct store_txn *txns, size_t count,
                       struct store_result *results, struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + client->timeout, first = client->link.request + 1;
    size_t sent = count > 1 ? client_send_txns(client, txns, count, deadline) : 0;
    struct byte_reader answer;
    for (size_t i = 0; i < count; i++)
        results[i] = (struct store_result){.status = i < sent ? STORE_UNKNOWN : STORE_NO_LEADER};
    for (size_t left = sent; left; left--) {
        uint64_t now = clock_monotonic_ns();
        uint16_t type;
        client->link.earlier = sent - 1;
        int r = store_client_next(client, now < deadline ? deadline - now : 0, &type, &answer, err);
        client->link.earlier = 0;
        if (r) {
            store_link_close(&client->link);
            break;
        }
        size_t at = client->link.answered - first;
        store_result_free(&results[at]);
        if (client_decode_result(&results[at], &txns[at], &answer, err))
            results[at] = (struct store_result){.status = STORE_UNKNOWN};
    }
    if (count && tries_elsewhere(results[0].status) &&
        store_client_txn(client, &txns[0], false, &results[0], err))
        results[0] = (struct store_result){.status = STORE_UNKNOWN};
}
