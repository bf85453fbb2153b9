// The parts of the web server without files, sockets and clocks: what it reads from requests, and
// its limits for clients.
#include <arpa/inet.h>
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/share.h"
#include "cluster/api/web/limits.h"
#include "cluster/api/web/parse.h"
#include "cluster/api/web/turns.h"
#include "tests/unit/run_suite.h"

#define SECOND UINT64_C(1000000000)

START_TEST(reads_tokens)
{
    char token[WEB_TOKEN_SIZE], longest[WEB_TOKEN_SIZE + 8] = "Bearer ";
    ck_assert(web_parse_bearer("Bearer abc.def", token));
    ck_assert_str_eq(token, "abc.def");
    ck_assert(web_parse_bearer("bearer  x", token));
    ck_assert_str_eq(token, "x");
    static const char *const wrong[] = {"", "Bearer", "Bearer ", "Basic abc", "Bearer a b", "abc"};
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
        ck_assert_msg(!web_parse_bearer(wrong[i], token), "'%s'", wrong[i]);
    ck_assert(!web_parse_bearer(NULL, token));
    memset(longest + 7, 'a', WEB_TOKEN_SIZE);
    ck_assert(!web_parse_bearer(longest, token));
}
END_TEST

START_TEST(compares_origins)
{
    ck_assert(web_origin_is("https://h1:8443", "h1:8443"));
    ck_assert(web_origin_is("https://H1", "h1"));
    ck_assert(!web_origin_is("http://h1:8443", "h1:8443"));
    ck_assert(!web_origin_is("https://h1:9000", "h1:8443"));
    ck_assert(!web_origin_is("https://h1:8443.evil.example", "h1:8443"));
    ck_assert(!web_origin_is("null", "h1"));
    ck_assert(!web_origin_is("https://", ""));
    ck_assert(!web_origin_is(NULL, "h1"));
    ck_assert(!web_origin_is("https://h1", NULL));
}
END_TEST

START_TEST(finds_tags)
{
    ck_assert(web_tag_is_listed("\"a\"", "\"a\""));
    ck_assert(web_tag_is_listed("\"x\", W/\"a\"", "\"a\""));
    ck_assert(web_tag_is_listed("\"x,\" ,\"a\"", "\"a\""));
    ck_assert(web_tag_is_listed("*", "\"a\""));
    ck_assert(!web_tag_is_listed("\"ab\"", "\"a\""));
    ck_assert(!web_tag_is_listed("\"x\"a\"", "\"a\""));
    ck_assert(!web_tag_is_listed("", "\"a\""));
    ck_assert(!web_tag_is_listed(NULL, "\"a\""));
}
END_TEST

START_TEST(reads_revisions)
{
    uint64_t revision;
    ck_assert(web_parse_revision("\"123\"", &revision));
    ck_assert_uint_eq(revision, 123);
    ck_assert(web_parse_revision("W/\"124\"", &revision));
    ck_assert_uint_eq(revision, 124);
    static const char *const wrong[] = {"",      "123",    "\"\"",
                                        "\"",    "*",      "\"1\", \"2\"",
                                        "W/1",   "\"-1\"", "\"99999999999999999999999999\"",
                                        "\"1x\""};
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
        ck_assert_msg(!web_parse_revision(wrong[i], &revision), "'%s'", wrong[i]);
    ck_assert(!web_parse_revision(NULL, &revision));
}
END_TEST

START_TEST(knows_who_accepts_gzip)
{
    ck_assert(web_accepts_gzip("gzip, deflate, br"));
    ck_assert(web_accepts_gzip("br;q=1.0, GZIP;q=0.8"));
    ck_assert(!web_accepts_gzip("br, gzip;q=0"));
    ck_assert(!web_accepts_gzip("xgzip, gzipx"));
    ck_assert(!web_accepts_gzip("identity"));
    ck_assert(!web_accepts_gzip(NULL));
}
END_TEST

START_TEST(files_stay_in_their_directory)
{
    static const char *const right[] = {"/index.html", "/assets/page-1_2.js", "/a.b.c"};
    static const char *const wrong[] = {"",      "/",      "index.html", "/../secret", "/a/../b",
                                        "//etc", "/.git",  "/a/.b",      "/a/",        "/a b",
                                        "/a\\b", "/a/./b", "/%2e%2e",    "/a\nb",      "/\xc3\xa4"};
    for (size_t i = 0; i < sizeof(right) / sizeof(right[0]); i++)
        ck_assert_msg(web_path_is_file(right[i]), "'%s'", right[i]);
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
        ck_assert_msg(!web_path_is_file(wrong[i]), "'%s'", wrong[i]);
}
END_TEST

START_TEST(decodes_paths)
{
    char path[64];
    ck_assert(web_decode_path("/v1/machines/a%20b?x=%zz", path));
    ck_assert_str_eq(path, "/v1/machines/a b");
    // A "/" in a name is none between the parts.
    ck_assert(web_decode_path("/v1/machines/acme%2fweb/start", path));
    ck_assert_str_eq(path, "/v1/machines/acme\1web/start");
    web_restore_slashes(path);
    ck_assert_str_eq(path, "/v1/machines/acme/web/start");
    ck_assert(web_decode_path("/..%2Fsecret", path));
    ck_assert(!web_path_is_file(path));
    static const char *const wrong[] = {"/%00", "/%01", "/%", "/%2", "/%2x", "/\1", "/%0a", "/%7f"};
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
        ck_assert_msg(!web_decode_path(wrong[i], path), "'%s'", wrong[i]);
}
END_TEST

// ---- limits ----

static struct sockaddr_storage address_of(const char *text)
{
    struct sockaddr_storage place = {.ss_family = strchr(text, ':') ? AF_INET6 : AF_INET};
    void *bytes = strchr(text, ':') ? (void *)&((struct sockaddr_in6 *)&place)->sin6_addr
                                    : (void *)&((struct sockaddr_in *)&place)->sin_addr;
    ck_assert_int_eq(inet_pton(place.ss_family, text, bytes), 1);
    return place;
}

static struct limits *make_limits(void)
{
    struct limits *limits = calloc(1, sizeof(*limits));
    limits_init(limits, LIMITS_CONNECTIONS);
    return limits;
}

static struct limits_address *admit(struct limits *limits, const char *text, uint64_t now)
{
    struct sockaddr_storage place = address_of(text);
    struct limits_address *address = limits_admit(limits, (struct sockaddr *)&place, now);
    struct limits_address *crowded = address ? limits_crowded(limits, address) : NULL;
    if (crowded) // its oldest connection ends
        limits_disconnected(limits, crowded, false);
    if (address)
        limits_connected(limits, address);
    return address;
}

START_TEST(one_address_cannot_take_all_places)
{
    struct limits *limits = make_limits();
    struct limits_address *greedy = NULL;
    for (unsigned i = 0; i < 2 * LIMITS_UNKNOWN_EACH; i++)
        greedy = admit(limits, "10.0.0.1", SECOND);
    ck_assert_uint_eq(greedy->unknown, LIMITS_UNKNOWN_EACH);
    // Those who have authenticated themselves make place for others.
    ck_assert(limits_authenticated(limits, greedy));
    ck_assert_uint_eq(greedy->unknown, LIMITS_UNKNOWN_EACH - 1);
    ck_assert_ptr_null(limits_crowded(limits, greedy));
    free(limits);
}
END_TEST

START_TEST(many_addresses_keep_none_out)
{
    struct limits *limits = make_limits();
    char text[20];
    for (unsigned i = 0; i < 2 * LIMITS_UNKNOWN; i++) {
        snprintf(text, sizeof(text), "10.0.0.%u", i % 5);
        admit(limits, text, (1 + i) * SECOND);
    }
    ck_assert_uint_eq(limits->unknown, LIMITS_UNKNOWN);
    struct limits_address *other = admit(limits, "10.0.1.1", 9000 * SECOND);
    ck_assert_uint_eq(other->unknown, 1);
    ck_assert_uint_eq(limits->unknown, LIMITS_UNKNOWN);
    // It keeps its place while the others continue.
    for (unsigned i = 0; i < LIMITS_UNKNOWN; i++)
        admit(limits, "10.0.0.1", (9001 + i) * SECOND);
    ck_assert_uint_eq(other->unknown, 1);
    free(limits);
}
END_TEST

START_TEST(a_network_of_ipv6_is_one_client)
{
    struct limits *limits = make_limits();
    struct limits_address *one = admit(limits, "2001:db8:0:1::1", SECOND);
    ck_assert_ptr_eq(admit(limits, "2001:db8:0:1:ffff::2", SECOND), one);
    ck_assert_ptr_ne(admit(limits, "2001:db8:0:2::1", SECOND), one);
    // An IPv4 client can come through a socket for both.
    ck_assert_ptr_eq(admit(limits, "::ffff:10.0.0.1", SECOND), admit(limits, "10.0.0.1", SECOND));
    ck_assert_ptr_ne(admit(limits, "::ffff:10.0.0.2", SECOND), admit(limits, "10.0.0.1", SECOND));
    free(limits);
}
END_TEST

START_TEST(connections_are_limited_by_rate)
{
    struct limits *limits = make_limits();
    struct limits_address *one;
    unsigned count = 0;
    while ((one = admit(limits, "10.0.0.1", SECOND))) {
        limits_disconnected(limits, one, false);
        count++;
    }
    ck_assert_uint_eq(count, LIMITS_CONNECTS_BURST);
    for (count = 0; (one = admit(limits, "10.0.0.1", 2 * SECOND)); count++)
        limits_disconnected(limits, one, false);
    ck_assert_uint_eq(count, LIMITS_CONNECTS_RATE);
    free(limits);
}
END_TEST

START_TEST(guesses_are_limited)
{
    struct limits *limits = make_limits();
    struct limits_address *one = admit(limits, "10.0.0.1", SECOND);
    for (unsigned i = 0; i < LIMITS_FAILURES_BURST; i++) {
        ck_assert(limits_may_try(one, SECOND));
        limits_failed(one);
    }
    ck_assert(!limits_may_try(one, SECOND));
    ck_assert(limits_may_try(one, 3 * SECOND));
    free(limits);
}
END_TEST

START_TEST(every_party_gets_a_part)
{
    size_t used = 0, parts[8] = {0};
    for (int i = 0; i < 8; i++)
        while (share_allows(1000, used, parts[i], 1)) {
            parts[i]++;
            used++;
        }
    ck_assert_uint_eq(parts[0], 333);
    ck_assert_uint_eq(parts[1], 222);
    ck_assert_uint_ge(parts[7], 15);
    ck_assert(!share_allows(1000, 0, 0, 501));
    ck_assert(!share_allows(1000, 1000, 0, 1));
    ck_assert(!share_allows(1000, 0, 0, SIZE_MAX));
}
END_TEST

// More addresses than are remembered: those with connections stay.
START_TEST(addresses_are_forgotten_in_turn)
{
    struct limits *limits = make_limits();
    struct limits_address *first = admit(limits, "10.0.0.1", SECOND), *one;
    char text[20];
    for (unsigned i = 0; i < 2 * LIMITS_ADDRESSES; i++) {
        snprintf(text, sizeof(text), "10.1.%u.%u", i >> 8, i & 255);
        one = admit(limits, text, (2 + i) * SECOND);
        ck_assert_ptr_nonnull(one);
        ck_assert_ptr_ne(one, first);
        limits_disconnected(limits, one, false);
    }
    ck_assert_ptr_eq(admit(limits, "10.0.0.1", 9000 * SECOND), first);
    ck_assert_uint_eq(first->unknown, 2);
    ck_assert_uint_eq(limits->unknown, 2);
    free(limits);
}
END_TEST

// ---- workers ----

// Begins as many requests as are allowed, and returns their number.
static unsigned fill(struct turns *turns, const char *caller, bool slow)
{
    static struct turn places[4 * TURNS];
    static unsigned next;
    for (unsigned count = 0;; count++) {
        struct turn *turn = &places[next++ % (4 * TURNS)];
        *turn = (struct turn){caller, slow};
        if (!turns_allow(turns, turn))
            return count;
        turns_begin(turns, turn);
    }
}

START_TEST(one_caller_cannot_take_all_workers)
{
    struct turns turns = {0};
    ck_assert_uint_eq(fill(&turns, "alice", false), TURNS / 2);
    ck_assert_uint_eq(turns_of(&turns, "alice"), TURNS / 2);
    ck_assert_uint_eq(fill(&turns, "bob", false), TURNS / 2);
    ck_assert_uint_eq(fill(&turns, "carol", false), 0);
}
END_TEST

START_TEST(slow_requests_leave_workers_for_others)
{
    struct turns turns = {0};
    ck_assert_uint_eq(fill(&turns, "alice", true), TURNS_SLOW / 2);
    ck_assert_uint_eq(fill(&turns, "bob", true), TURNS_SLOW / 2);
    ck_assert_uint_eq(fill(&turns, "carol", true), 0);
    ck_assert_uint_eq(fill(&turns, "carol", false), TURNS - TURNS_SLOW);
    const struct turn *first = turns.running[0], other = {"dave", true};
    turns_end(&turns, first);
    turns_end(&turns, &other); // never began
    ck_assert_uint_eq(turns.count, TURNS - 1);
    ck_assert(turns_allow(&turns, &other));
}
END_TEST

int main(void)
{
    TCase *requests = tcase_create("requests"), *limits = tcase_create("limits");
    TCase *workers = tcase_create("workers");
    tcase_add_test(requests, reads_tokens);
    tcase_add_test(requests, compares_origins);
    tcase_add_test(requests, finds_tags);
    tcase_add_test(requests, reads_revisions);
    tcase_add_test(requests, knows_who_accepts_gzip);
    tcase_add_test(requests, files_stay_in_their_directory);
    tcase_add_test(requests, decodes_paths);
    tcase_add_test(limits, one_address_cannot_take_all_places);
    tcase_add_test(limits, many_addresses_keep_none_out);
    tcase_add_test(limits, every_party_gets_a_part);
    tcase_add_test(limits, a_network_of_ipv6_is_one_client);
    tcase_add_test(limits, connections_are_limited_by_rate);
    tcase_add_test(limits, guesses_are_limited);
    tcase_add_test(limits, addresses_are_forgotten_in_turn);
    tcase_add_test(workers, one_caller_cannot_take_all_workers);
    tcase_add_test(workers, slow_requests_leave_workers_for_others);
    Suite *suite = suite_create("web");
    suite_add_tcase(suite, requests);
    suite_add_tcase(suite, limits);
    suite_add_tcase(suite, workers);
    return run_suite(suite);
}
