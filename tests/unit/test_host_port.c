// The parser of network addresses: names, both kinds of IP addresses, ports.
#include <check.h>
#include <string.h>

#include "base/net/host_port.h"
#include "tests/unit/run_suite.h"

START_TEST(addresses)
{
    static const struct {
        const char *text, *host, *port; // host NULL: refused
    } cases[] = {
        {"host1:7000", "host1", "7000"},
        {"10.0.0.1:0", "10.0.0.1", "0"},
        {"[fd00::1]:65535", "fd00::1", "65535"},
        {"[fe80::1%2]:1", "fe80::1%2", "1"},
        {"*:7000", "*", "7000"},
        {"host1:70000", NULL, NULL}, // getaddrinfo() would take it for 4464
        {"host1:65536", NULL, NULL},
        {"host1:-1", NULL, NULL},
        {"host1:+1", NULL, NULL},
        {"host1:http", NULL, NULL},
        {"host1:1 ", NULL, NULL},
        {"host1:", NULL, NULL},
        {"host1", NULL, NULL},
        {":7000", NULL, NULL},
        {"", NULL, NULL},
        {"fd00::1:7000", NULL, NULL}, // perhaps all of it is the address
        {"::1", NULL, NULL},
        {"[fd00::1]", NULL, NULL},
        {"[fd00::1]7000", NULL, NULL},
        {"[fd00::1:7000", NULL, NULL},
        {"[host1]:7000", NULL, NULL},
        {"[]:7000", NULL, NULL},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct host_port endpoint;
        bool good = host_port_parse(cases[i].text, &endpoint);
        ck_assert_msg(good == (cases[i].host != NULL), "'%s'", cases[i].text);
        if (!good)
            continue;
        ck_assert_str_eq(endpoint.host, cases[i].host);
        ck_assert_str_eq(endpoint.port, cases[i].port);
    }
}
END_TEST

START_TEST(parts_and_lengths)
{
    struct host_port endpoint;
    char text[400];
    ck_assert(host_port_parse_part("server/export", 6, true, &endpoint));
    ck_assert_str_eq(endpoint.host, "server");
    ck_assert_str_eq(endpoint.port, "");
    ck_assert(host_port_parse_part("[fd00::1]/x", 9, true, &endpoint));
    ck_assert_str_eq(endpoint.host, "fd00::1");
    ck_assert(host_port_parse_part("server:77:88", 9, false, &endpoint));
    ck_assert_str_eq(endpoint.port, "77");
    memset(text, 'a', sizeof(text));
    strcpy(text + HOST_SIZE - 1, ":1");
    ck_assert(host_port_parse(text, &endpoint));
    strcpy(text + HOST_SIZE, ":1");
    text[HOST_SIZE - 1] = 'a';
    ck_assert(!host_port_parse(text, &endpoint));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("host and port");
    TCase *tests = tcase_create("host and port");
    tcase_add_test(tests, addresses);
    tcase_add_test(tests, parts_and_lengths);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
