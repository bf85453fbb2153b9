// What may be forwarded, and whether the host's ports are free.
#include <arpa/inet.h>
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "tests/unit/run_suite.h"
#include "vmm/helpers/port_forward.h"

START_TEST(specifications)
{
    static const struct {
        const char *text;
        int first, last; // -1: refused
    } cases[] = {
        {"8080", 8080, 8080},
        {"8080:80", 8080, 8080},
        {"127.0.0.1/2222:22", 2222, 2222},
        {"127.0.0.1%lo/2222:22", 2222, 2222},
        {"100-110:200-210", 100, 110},
        {"~25", 0, 0},
        {"all", 0, 0},
        {"none", 0, 0},
        {"65535", 65535, 65535},
        {"65536", -1, -1},
        {"99999", -1, -1},
        {"80:99999", -1, -1},
        {"18446744073709551697", -1, -1},
        {"0", -1, -1},
        {"", -1, -1},
        {"30-20", -1, -1},
        {"100-110:200-211", -1, -1},
        {"80:", -1, -1},
        {"80x", -1, -1},
        {"80/80:80", -1, -1},
        {"::1/80", 80, 80},
        {"-80", -1, -1},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct port_forward forward;
        struct error err = {0};
        int rc = port_forward_parse(cases[i].text, &forward, &err);
        ck_assert_msg((rc < 0) == (cases[i].first < 0), "'%s': %d", cases[i].text, rc);
        if (rc < 0)
            continue;
        ck_assert_int_eq(forward.first, cases[i].first);
        ck_assert_int_eq(forward.last, cases[i].last);
    }
}
END_TEST

START_TEST(taken_ports)
{
    int type = _i ? SOCK_STREAM : SOCK_DGRAM, fd = socket(AF_INET, type | SOCK_CLOEXEC, 0);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof(address);
    struct error err = {0};
    ck_assert_int_eq(bind(fd, (struct sockaddr *)&address, sizeof(address)), 0);
    if (_i)
        ck_assert_int_eq(listen(fd, 1), 0);
    ck_assert_int_eq(getsockname(fd, (struct sockaddr *)&address, &length), 0);
    struct port_forward forward = {.first = ntohs(address.sin_port)};
    forward.last = forward.first;
    ck_assert_int_eq(port_forward_check_free(&forward, _i, &err), -EADDRINUSE);
    char number[8];
    snprintf(number, sizeof(number), "%u", forward.first);
    ck_assert_msg(strstr(err.message, number), "%s", err.message);
    strcpy(forward.address, "127.0.0.2");
    ck_assert_int_eq(port_forward_check_free(&forward, _i, &err), 0);
    close(fd);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("port-forward");
    TCase *tc = tcase_create("port-forward");
    tcase_add_test(tc, specifications);
    tcase_add_loop_test(tc, taken_ports, 0, 2);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
