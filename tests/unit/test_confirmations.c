// The questions of a host that can't renew its lease (api/confirmations.c). The connections
// and the host's lease are fakes, so each answer can come from the wrong host or at the wrong time.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "api/confirmations.h"
#include "base/clock.h"
#include "base/tls/tls.h"
#include "store/client/protocol.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

static struct fake {
    const struct connection_callbacks *callbacks;
    void *owner;
    struct tls_subject subject;
    bool has_subject, speaks;
    char sent[200];
    uint64_t sent_at;
    char confirmed[NAME_LIMIT + 1];
    uint64_t asked_at;
    unsigned confirmations;
} fake;
static char place; // stands for a connection

// ---- fakes of other parts ----

bool connection_subject(const struct connection *connection, struct tls_subject *subject)
{
    *subject = fake.subject;
    return fake.has_subject;
}

bool connection_speaks(const struct connection *connection, const char *protocol)
{
    return fake.speaks && strcmp(protocol, PROTOCOL_STREAM) == 0;
}

void connection_send_bytes(struct connection *connection, const void *bytes, size_t length)
{
    fake.sent_at = clock_boottime_ns();
    snprintf(fake.sent, sizeof(fake.sent), "%.*s", (int)length, (const char *)bytes);
}

void connection_close(struct connection *connection)
{
}

struct failsafe_peer *host_lease_peers(struct host_lease *lease, size_t *count)
{
    struct failsafe_peer *peers = calloc(1, sizeof(*peers));
    strcpy(peers->host, "b");
    *count = 1;
    return peers;
}

uint64_t host_lease_asks_from(struct host_lease *lease)
{
    return 0;
}

void host_lease_store(struct host_lease *lease, char store[STORE_ID_SIZE])
{
    strcpy(store, "c/7");
}

void host_lease_confirmed(struct host_lease *lease, const char *host, uint64_t asked_at)
{
    snprintf(fake.confirmed, sizeof(fake.confirmed), "%s", host);
    fake.asked_at = asked_at;
    fake.confirmations++;
}

static struct connection *dial(void *context, const char *address, const char *protocol,
                               const struct connection_callbacks *callbacks, void *owner)
{
    fake.callbacks = callbacks;
    fake.owner = owner;
    return (struct connection *)&place;
}

// ---- tests ----

// Returns how many confirmations come from this answer. `early`: before the question is sent.
static unsigned ask(bool has_subject, const char *name, bool client, bool speaks, bool early,
                    const char *answer)
{
    struct streams streams = {.dial = dial};
    struct confirmations confirmations = {.streams = &streams};
    uv_loop_t loop;
    fake = (struct fake){.has_subject = has_subject, .speaks = speaks};
    snprintf(fake.subject.name, sizeof(fake.subject.name), "%s", name);
    fake.subject.client = client;
    ck_assert_int_eq(uv_loop_init(&loop), 0);
    confirmations_start(&confirmations, &loop);
    AWAIT_WHILE (!fake.owner)
        uv_run(&loop, UV_RUN_ONCE);
    struct connection *connection = (struct connection *)&place;
    uint64_t began = clock_boottime_ns();
    if (!early)
        fake.callbacks->ready(fake.owner, connection);
    if (fake.sent[0] || early) {
        size_t half = strlen(answer) / 2;
        fake.callbacks->bytes(fake.owner, connection, (const uint8_t *)answer, half);
        ck_assert_uint_eq(fake.confirmations, 0); // half an answer
        fake.callbacks->bytes(fake.owner, connection, (const uint8_t *)answer + half,
                              strlen(answer) - half);
    }
    if (fake.confirmations) {
        ck_assert_str_eq(fake.confirmed, "b");
        ck_assert_uint_ge(fake.asked_at, began);
        ck_assert_uint_le(fake.asked_at, fake.sent_at);
    }
    confirmations_stop(&confirmations);
    AWAIT_CALL(uv_run(&loop, UV_RUN_DEFAULT));
    ck_assert_int_eq(uv_loop_close(&loop), 0);
    return fake.confirmations;
}

START_TEST(test_only_the_host_itself_confirms)
{
    ck_assert_uint_eq(ask(true, "b", false, true, false, "{\"ok\": true}\n"), 1);
    ck_assert_str_eq(fake.sent, "{\"what\":\"confirm\",\"store\":\"c/7\"}\n");
    ck_assert_uint_eq(ask(true, "c", false, true, false, "{\"ok\": true}\n"), 0);
    ck_assert_uint_eq(ask(true, "b", true, true, false, "{\"ok\": true}\n"), 0);
    ck_assert_uint_eq(ask(false, "b", false, true, false, "{\"ok\": true}\n"), 0);
    ck_assert_uint_eq(ask(true, "b", false, false, false, "{\"ok\": true}\n"), 0);
}
END_TEST

START_TEST(test_only_its_answer_counts)
{
    ck_assert_uint_eq(ask(true, "b", false, true, true, "{\"ok\": true}\n"), 0); // to what?
    ck_assert_uint_eq(ask(true, "b", false, true, false, "{\"ok\": false}\n"), 0);
    ck_assert_uint_eq(ask(true, "b", false, true, false, "{\"error\": \"ok\"}\n"), 0);
    ck_assert_uint_eq(ask(true, "b", false, true, false, "true\n"), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("confirmations");
    TCase *tc = tcase_create("confirmations");
    tcase_add_test(tc, test_only_the_host_itself_confirms);
    tcase_add_test(tc, test_only_its_answer_counts);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
