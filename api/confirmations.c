#include "api/confirmations.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "store/client/protocol.h"

enum { LINE_LIMIT = 512 };
#define GIVE_UP_NS (2 * NSEC_PER_SEC) // then a new connection is tried

// One question. It belongs to the list until its connection ends.
struct confirmation {
    LIST_ENTRY(confirmation) link;
    struct confirmations *owner;
    struct connection *connection;
    char host[NAME_LIMIT + 1];
    uint64_t begun, asked_at; // CLOCK_BOOTTIME
    char line[LINE_LIMIT];
    size_t length;
};

static void confirmations_forget(struct confirmation *one)
{
    if (one->connection)
        connection_close(one->connection);
    LIST_REMOVE(one, link);
    free(one);
}

static void confirmations_ready(void *context, struct connection *connection)
{
    struct confirmation *one = context;
    char store[STORE_ID_SIZE], question[STORE_ID_SIZE + 40];
    struct tls_subject subject;
    if (!connection_subject(connection, &subject) || subject.client ||
        strcmp(subject.name, one->host) != 0 || !connection_speaks(connection, PROTOCOL_STREAM)) {
        log_warning("at the address of '%s' there is another host, so it can't confirm this one",
                    one->host);
        confirmations_forget(one);
        return;
    }
    host_lease_store(one->owner->lease, store);
    snprintf(question, sizeof(question), "{\"what\":\"confirm\",\"store\":\"%s\"}\n", store);
    // The clock is read before the question is sent, because the deadline counts from then.
    one->asked_at = clock_boottime_ns();
    connection_send_bytes(connection, question, strlen(question));
}

static void confirmations_came(void *context, struct connection *connection, const uint8_t *bytes,
                               size_t length)
{
    struct confirmation *one = context;
    if (one->length + length >= sizeof(one->line)) {
        confirmations_forget(one);
        return;
    }
    memcpy(one->line + one->length, bytes, length);
    one->length += length;
    one->line[one->length] = 0;
    if (!strchr(one->line, '\n'))
        return;
    json_auto_t *answer = json_loads(one->line, 0, NULL);
    if (one->asked_at && json_is_true(json_object_get(answer, "ok")))
        host_lease_confirmed(one->owner->lease, one->host, one->asked_at);
    else
        log_warning("host '%s' doesn't confirm this one: %.300s", one->host, one->line);
    confirmations_forget(one);
}

static void confirmations_closed(void *context, struct connection *connection, const char *reason)
{
    struct confirmation *one = context;
    log_info("host '%s' can't confirm this one: %s", one->host, reason);
    one->connection = NULL;
    confirmations_forget(one);
}

static const struct connection_callbacks callbacks = {
    .ready = confirmations_ready, .closed = confirmations_closed, .bytes = confirmations_came};

static bool is_asked(const struct confirmations *confirmations, const char *host)
{
    const struct confirmation *one;
    LIST_FOREACH (one, &confirmations->questions, link)
        if (strcmp(one->host, host) == 0)
            return true;
    return false;
}

static void confirmations_ask(struct confirmations *confirmations, const struct failsafe_peer *peer)
{
    const struct streams *streams = confirmations->streams;
    if (is_asked(confirmations, peer->host))
        return;
    struct confirmation *one = calloc(1, sizeof(*one));
    if (!one)
        return;
    one->owner = confirmations;
    one->begun = clock_boottime_ns();
    snprintf(one->host, sizeof(one->host), "%s", peer->host);
    LIST_INSERT_HEAD(&confirmations->questions, one, link);
    one->connection =
        streams->dial(streams->context, peer->address, PROTOCOL_STREAM, &callbacks, one);
    if (!one->connection)
        confirmations_forget(one);
}

static void confirmations_tick(uv_timer_t *timer)
{
    struct confirmations *confirmations = timer->data;
    struct confirmation *one, *next;
    uint64_t now = clock_boottime_ns();
    LIST_FOREACH_SAFE (one, &confirmations->questions, link, next) {
        if (now - one->begun > GIVE_UP_NS) {
            log_info("host '%s' can't confirm this one: it doesn't answer", one->host);
            confirmations_forget(one);
        }
    }
    size_t count;
    auto_free struct failsafe_peer *peers = host_lease_peers(confirmations->lease, &count);
    for (size_t i = 0; i < count; i++)
        confirmations_ask(confirmations, &peers[i]);
    // While the lease is renewed, there is nothing to ask.
    uint64_t from = host_lease_asks_from(confirmations->lease);
    if (from > now + FAILSAFE_ASK_MS * NSEC_PER_MSEC)
        uv_timer_start(timer, confirmations_tick, (from - now) / NSEC_PER_MSEC, FAILSAFE_ASK_MS);
}

void confirmations_start(struct confirmations *confirmations, uv_loop_t *loop)
{
    LIST_INIT(&confirmations->questions);
    uv_timer_init(loop, &confirmations->timer);
    confirmations->timer.data = confirmations;
    confirmations->started = true;
    uv_timer_start(&confirmations->timer, confirmations_tick, FAILSAFE_ASK_MS, FAILSAFE_ASK_MS);
}

void confirmations_stop(struct confirmations *confirmations)
{
    struct confirmation *one, *next;
    if (!confirmations->started)
        return;
    confirmations->started = false;
    uv_close((uv_handle_t *)&confirmations->timer, NULL);
    LIST_FOREACH_SAFE (one, &confirmations->questions, link, next)
        confirmations_forget(one);
}
