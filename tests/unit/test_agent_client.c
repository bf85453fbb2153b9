// The client of the guest agent, against agents that are right, late, slow and hostile.
#include <check.h>
#include <pthread.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/text/base64.h"
#include "base/text/printable.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "vmm/control/agent_client.h"

enum { TIMEOUT_MS = AWAIT_LIMIT_MS, SHORT_MS = 50 };

static struct agent_client *client;
static struct error err;
static int agent = -1;
static pthread_t thread;
static const char *answer; // to the command after the synchronization
static const char *before; // sent before everything else, as if for an earlier client
static char request[200];  // the command that the agent got

static void read_line(char *line, size_t size)
{
    size_t length = 0;
    char byte;
    while (recv(agent, &byte, 1, 0) == 1 && byte != '\n')
        if (length + 1 < size)
            line[length++] = byte;
    line[length] = 0;
}

static void send_text(const char *text)
{
    send(agent, text, strlen(text), MSG_NOSIGNAL);
}

static void *agent_main(void *opaque)
{
    char line[200], reply[100];
    if (before)
        send_text(before);
    read_line(line, sizeof(line));
    const char *id = strstr(line, "\"id\":");
    if ((unsigned char)line[0] == 0xff && id) {
        snprintf(reply, sizeof(reply), "\xff{\"return\": %lld}\n", atoll(id + 5));
        send_text(reply);
        read_line(request, sizeof(request));
        send_text(answer);
    }
    return NULL;
}

static void start(const char *stale, const char *reply)
{
    int ends[2];
    before = stale;
    answer = reply;
    err = (struct error){0};
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    ck_assert_int_eq(agent_client_create(&client, ends[0], &err), 0);
    agent = ends[1];
    ck_assert_int_eq(pthread_create(&thread, NULL, agent_main, NULL), 0);
}

static void stop(void)
{
    agent_client_close(client);
    AWAIT_CALL(pthread_join(thread, NULL));
    close(agent);
}

START_TEST(answers)
{
    json_t *result = NULL;
    start(NULL, "{\"return\": {\"pid\": 7}}\n");
    ck_assert_int_eq(agent_client_call(client, "guest-exec", json_pack("{s:s}", "path", "ls"),
                                       TIMEOUT_MS, &result, &err),
                     0);
    ck_assert_int_eq(json_integer_value(json_object_get(result, "pid")), 7);
    ck_assert_str_eq(request, "{\"execute\":\"guest-exec\",\"arguments\":{\"path\":\"ls\"}}");
    json_decref(result);
    stop();
}
END_TEST

START_TEST(answers_for_earlier_clients_are_skipped)
{
    json_t *result = NULL;
    start("half}\n{\"return\": 1}\n\xff{\"return\": 99}\n\xffno JSON\n", "{\"return\": 2}\n");
    ck_assert_int_eq(agent_client_call(client, "guest-ping", NULL, TIMEOUT_MS, &result, &err), 0);
    ck_assert_int_eq(json_integer_value(result), 2);
    json_decref(result);
    stop();
}
END_TEST

static void expect_error(const char *reply, int code, const char *text)
{
    start(NULL, reply);
    ck_assert_int_eq(agent_client_call(client, "guest-ping", NULL, TIMEOUT_MS, NULL, &err), -code);
    ck_assert_msg(strstr(err.message, text) != NULL, "%s", err.message);
    stop();
}

START_TEST(wrong_answers)
{
    expect_error("{\"error\": {\"desc\": \"no \\u001b[31m\"}}\n", EREMOTEIO,
                 "guest-ping: no ?[31m");
    expect_error("{\"error\": 7}\n", EPROTO, "invalid response");
    expect_error("[]\n", EPROTO, "invalid response");
    expect_error("{\"return\": [[[[\n", EPROTO, "invalid JSON");
}
END_TEST

START_TEST(a_long_list_of_interfaces_is_refused)
{
    static const char end[] = "{\"return\": []}\n";
    static char reply[1 << 20];
    memset(reply, ' ', sizeof(reply));
    memcpy(reply + sizeof(reply) - sizeof(end), end, sizeof(end));
    start(NULL, reply);
    ck_assert_ptr_null(agent_client_addresses(client, TIMEOUT_MS, &err));
    ck_assert_msg(strstr(err.message, "too long") != NULL, "%s", err.message);
    stop();
}
END_TEST

START_TEST(silence_ends)
{
    start(NULL, "{\"return\"");
    ck_assert_int_eq(agent_client_call(client, "guest-ping", NULL, SHORT_MS, NULL, &err),
                     -ETIMEDOUT);
    stop();
    start(NULL, "");
    shutdown(agent, SHUT_WR);
    ck_assert_int_eq(agent_client_call(client, "guest-ping", NULL, TIMEOUT_MS, NULL, &err),
                     -ECONNRESET);
    stop();
}
END_TEST

START_TEST(base64)
{
    static const char *const pairs[][2] = {
        {"", ""}, {"f", "Zg=="}, {"fo", "Zm8="}, {"foo", "Zm9v"}, {"foobar", "Zm9vYmFy"}};
    char text[16];
    for (size_t i = 0; i < sizeof(pairs) / sizeof(pairs[0]); i++) {
        base64_encode((const uint8_t *)pairs[i][0], strlen(pairs[i][0]), text);
        ck_assert_str_eq(text, pairs[i][1]);
        size_t length = strlen(text);
        ck_assert_int_eq(base64_decode((uint8_t *)text, &length), 0);
        ck_assert_uint_eq(length, strlen(pairs[i][0]));
        ck_assert_mem_eq(text, pairs[i][0], length);
    }
    static const char *const wrong[] = {"Zg=", "Z", "Zg=a", "Z===", "Zm 9", "===="};
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++) {
        strcpy(text, wrong[i]);
        size_t length = strlen(text);
        ck_assert_msg(base64_decode((uint8_t *)text, &length) == -EINVAL, "%s", wrong[i]);
    }
}
END_TEST

START_TEST(control_characters_are_replaced)
{
    char text[] = "a\x1b[1m\xc2\x9b\xc3\xa4\n\x7f";
    printable_make(text, sizeof(text) - 1, true);
    ck_assert_str_eq(text, "a?[1m??\xc3\xa4\n?");
    printable_make(text, sizeof(text) - 1, false);
    ck_assert_str_eq(text, "a?[1m??\xc3\xa4??");
}
END_TEST

static Suite *make_suite(void)
{
    Suite *s = suite_create("agent-client");
    TCase *t = tcase_create("client");
    tcase_add_test(t, answers);
    tcase_add_test(t, answers_for_earlier_clients_are_skipped);
    tcase_add_test(t, wrong_answers);
    tcase_add_test(t, a_long_list_of_interfaces_is_refused);
    tcase_add_test(t, silence_ends);
    tcase_add_test(t, base64);
    tcase_add_test(t, control_characters_are_replaced);
    suite_add_tcase(s, t);
    return s;
}

int main(void)
{
    return run_suite(make_suite());
}
