// What a guest may reach through `--net user`: the rule, and the frames.
// tests/machine/devices/user_net.sh tries the same with real sockets.
#include <arpa/inet.h>
#include <check.h>
#include <stdlib.h>
#include <string.h>

#include "base/net/net_reach.h"
#include "devices/net/user/user_frame.h"
#include "tests/unit/run_suite.h"

static const struct {
    const char *rule, *address;
    bool allowed;
} cases[] = {
    {"", "8.8.8.8", true},
    {"", "10.1.2.3", true},
    {"", "127.0.0.1", false},
    {"", "0.0.0.0", false},
    {"", "169.254.169.254", false},
    {"", "168.63.129.16", false},
    {"", "224.0.0.1", false},
    {"", "255.255.255.255", false},
    {"", "2001:db8::1", true},
    {"", "fd01::1", true},
    {"", "::1", false},
    {"", "::", false},
    {"", "::127.0.0.1", false},
    {"", "fe80::1", false},
    {"", "febf::1", false},
    {"", "ff02::1", false},
    {"", "fd00:ec2::254", false},
    {"", "64:ff9b::8.8.8.8", true},
    {"", "64:ff9b::169.254.169.254", false},
    {"internet", "8.8.8.8", true},
    {"internet", "192.168.1.1", false},
    {"internet", "172.31.255.255", false},
    {"internet", "172.32.0.1", true},
    {"internet", "fd01::1", false},
    {"private", "192.168.1.1", true},
    {"private", "8.8.8.8", false},
    {"none", "8.8.8.8", false},
    {"none", "10.1.2.3", false},
    {"10.1.0.0/16", "10.1.2.3", true},
    {"10.1.0.0/16", "10.2.2.3", false},
    {"10.1.2.3", "10.1.2.3", true},
    {"10.1.2.3", "10.1.2.2", false},
    {"none,169.254.169.254", "169.254.169.254", true},
    {"0.0.0.0/0", "127.0.0.1", false},
    {"0.0.0.0/0", "2001:db8::1", false},
    {"::/0", "2001:db8::1", true},
    {"::/0", "8.8.8.8", false},
    {"::/0", "::1", false},
};

static void read_address(const char *text, uint8_t address[NET_ADDRESS_SIZE])
{
    uint8_t ipv4[4];
    if (inet_pton(AF_INET, text, ipv4) == 1)
        net_address_map(ipv4, address);
    else
        ck_assert_int_eq(inet_pton(AF_INET6, text, address), 1);
}

START_TEST(rules_allow)
{
    struct net_reach reach;
    struct error err = {0};
    uint8_t address[NET_ADDRESS_SIZE];
    ck_assert_int_eq(net_reach_parse(&reach, cases[_i].rule, &err), 0);
    read_address(cases[_i].address, address);
    ck_assert_msg(net_reach_allows(&reach, address) == cases[_i].allowed, "'%s': %s",
                  cases[_i].rule, cases[_i].address);
}
END_TEST

START_TEST(wrong_rules)
{
    static const char *const wrong[] = {"lan",        "10.1.0.0/33",    "10.1.0.0/",
                                        "10.1.0.0/x", "::ffff:1.2.3.4", "1.2.3",
                                        "fd00::/129", "internet,,"};
    struct net_reach reach;
    struct error err = {0};
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
        ck_assert_msg(net_reach_parse(&reach, wrong[i], &err) < 0, "%s", wrong[i]);
}
END_TEST

// Whoever sends a machine, or describes one without being an administrator, can't open more than
// the default.
START_TEST(usual_rules)
{
    static const struct {
        const char *rule;
        bool usual;
    } rules[] = {{"", true},           {"internet", true},        {"none", true},
                 {"10.0.0.0/8", true}, {"host", false},           {"169.254.169.254", false},
                 {"0.0.0.0/0", false}, {"169.254.0.0/24", false}, {"::/0", false}};
    for (size_t i = 0; i < sizeof(rules) / sizeof(rules[0]); i++)
        ck_assert_msg(net_reach_is_usual(rules[i].rule) == rules[i].usual, "%s", rules[i].rule);
}
END_TEST

// A query from 10.0.0.2:1234 to 10.0.0.1:53.
static const uint8_t query[] = {2, 0,  0,    0,  0, 1,  2,   0,   0,   0,  0,         2,
                                8, 0,  0x45, 0,  0, 32, 0,   0,   0,   0,  64,        17,
                                0, 0,  10,   0,  0, 2,  10,  0,   0,   1,  1234 >> 8, 1234 & 255,
                                0, 53, 0,    12, 0, 0,  'a', 's', 'k', '?'};

START_TEST(frames_are_read)
{
    uint8_t frame[sizeof(query)];
    struct user_frame f = user_frame_read(query, sizeof(query), true);
    ck_assert_int_eq(f.kind, USER_FRAME_PACKET);
    ck_assert_int_eq(f.ends.remote_port, 53);
    ck_assert_int_eq(f.ends.guest_port, 1234);
    ck_assert_mem_eq(query + f.header + 8, "ask?", 4);
    f = user_frame_read(query, sizeof(query), false);
    ck_assert_int_eq(f.ends.guest_port, 53);
    ck_assert_int_eq(f.ends.remote[15], 2);
    for (size_t length = 0; length < sizeof(query); length++)
        ck_assert_int_eq(user_frame_read(query, length, true).kind, USER_FRAME_OTHER);
    memcpy(frame, query, sizeof(query));
    frame[20] = 0x20; // more fragments: the ports may come later
    ck_assert_int_eq(user_frame_read(frame, sizeof(frame), true).kind, USER_FRAME_OTHER);
    frame[20] = 0;
    frame[12] = 0x81; // a VLAN tag
    ck_assert_int_eq(user_frame_read(frame, sizeof(frame), true).kind, USER_FRAME_OTHER);
}
END_TEST

START_TEST(answers_return)
{
    uint8_t answer[USER_FRAME_SMALL];
    struct user_frame f = user_frame_read(query, sizeof(query), true);
    const size_t length = user_frame_write_datagram(&f.ends, "yes", 3, answer);
    ck_assert_uint_eq(length, 14 + 20 + 8 + 3);
    f = user_frame_read(answer, length, false);
    ck_assert_int_eq(f.ends.remote_port, 53);
    ck_assert_int_eq(f.ends.guest_port, 1234);
    ck_assert_int_eq(f.ends.remote[15], 1);
    uint8_t refusal[USER_FRAME_SMALL];
    ck_assert_uint_eq(user_frame_refuse(query, sizeof(query), refusal), 14 + 20 + 8 + 32);
    ck_assert_int_eq(refusal[23], IPPROTO_ICMP);
    ck_assert_uint_eq(user_frame_refuse(refusal, 14 + 20 + 8 + 32, answer), 0); // no answer to it
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("user_net");
    TCase *tests = tcase_create("user_net");
    tcase_add_loop_test(tests, rules_allow, 0, sizeof(cases) / sizeof(cases[0]));
    tcase_add_test(tests, wrong_rules);
    tcase_add_test(tests, usual_rules);
    tcase_add_test(tests, frames_are_read);
    tcase_add_test(tests, answers_return);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
