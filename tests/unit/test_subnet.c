// Subnets as users write them, and which one is free.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "host/networks/network.h"
#include "tests/unit/run_suite.h"

static struct subnet parse(const char *text)
{
    struct subnet subnet;
    struct error err = {0};
    ck_assert_msg(subnet_parse(text, &subnet, &err) == 0, "%s", err.message);
    return subnet;
}

START_TEST(texts)
{
    static const char *const good[] = {"10.1.2.0/24", "10.0.0.0/8", "192.168.0.248/29"};
    static const char *const bad[] = {"",
                                      "10.1.2.0",
                                      "10.1.2.0/",
                                      "10.1.2.0/7",
                                      "10.1.2.0/30",
                                      "10.1.2/24",
                                      "10.1.2.3/24",
                                      "10.1.2.0/24 ",
                                      "10.1.2.0/24/24",
                                      "256.1.2.0/24",
                                      "fd00::/24",
                                      "lan/24",
                                      "1000000000000000000.1.2.0/24"};
    char text[SUBNET_TEXT_SIZE];
    for (size_t i = 0; i < sizeof(good) / sizeof(good[0]); i++) {
        const struct subnet subnet = parse(good[i]);
        ck_assert_str_eq(subnet_format(&subnet, text), good[i]);
    }
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++) {
        struct subnet subnet;
        struct error err = {0};
        ck_assert_msg(subnet_parse(bad[i], &subnet, &err) == -EINVAL, "'%s'", bad[i]);
        ck_assert(*err.message);
    }
}
END_TEST

START_TEST(overlaps)
{
    static const struct {
        const char *a, *b;
        bool overlap;
    } cases[] = {
        {"10.1.2.0/24", "10.1.2.0/24", true},    {"10.1.2.0/24", "10.1.3.0/24", false},
        {"10.0.0.0/8", "10.1.2.0/24", true},     {"10.1.2.0/24", "10.1.2.128/25", true},
        {"10.1.2.0/25", "10.1.2.128/25", false}, {"10.0.0.0/8", "11.0.0.0/8", false},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const struct subnet a = parse(cases[i].a), b = parse(cases[i].b);
        ck_assert_int_eq(subnet_overlaps(&a, &b), cases[i].overlap);
        ck_assert_int_eq(subnet_overlaps(&b, &a), cases[i].overlap);
    }
}
END_TEST

START_TEST(the_first_free_one)
{
    struct subnet taken[] = {parse("10.87.0.0/23"), parse("10.87.2.128/25"), parse("10.0.0.0/8")};
    struct subnet chosen;
    struct error err = {0};
    char text[SUBNET_TEXT_SIZE];
    ck_assert_int_eq(subnet_choose(taken, 0, &chosen, &err), 0);
    ck_assert_str_eq(subnet_format(&chosen, text), "10.87.0.0/24");
    ck_assert_int_eq(subnet_choose(taken, 2, &chosen, &err), 0);
    ck_assert_str_eq(subnet_format(&chosen, text), "10.87.3.0/24");
    ck_assert_int_eq(subnet_choose(taken, 3, &chosen, &err), 0);
    ck_assert_str_eq(subnet_format(&chosen, text), "192.168.0.0/24");
    taken[0] = parse("192.168.0.0/16");
    ck_assert_int_eq(subnet_choose(taken, 3, &chosen, &err), -ENOSPC);
    ck_assert_ptr_nonnull(strstr(err.message, "--subnet"));
}
END_TEST

START_TEST(names)
{
    static const char *const good[] = {"lan", "a", "0", "lan-2", "abcdefghij"};
    static const char *const bad[] = {"",   "user", "none", "tap", "socket",      "br",  "vx",
                                      "-a", "LAN",  "a/b",  "a.b", "abcdefghijk", "a%d", "a b"};
    for (size_t i = 0; i < sizeof(good) / sizeof(good[0]); i++)
        ck_assert_msg(network_name_is_valid(good[i]), "'%s'", good[i]);
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_msg(!network_name_is_valid(bad[i]), "'%s'", bad[i]);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("subnet");
    TCase *tests = tcase_create("subnet");
    tcase_add_test(tests, texts);
    tcase_add_test(tests, overlaps);
    tcase_add_test(tests, the_first_free_one);
    tcase_add_test(tests, names);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
