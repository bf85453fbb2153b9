// Requests to `ferry serve-disks`: what the server accepts.
#include <check.h>
#include <string.h>

#include "devices/block/disk_right.h"
#include "tests/unit/run_suite.h"

static bool accepts(uint32_t action, const char *name, struct disk_right_request *got)
{
    struct disk_right_request request = {
        .action = action, .create = true, .key = {1, 2}, .epoch = 7, .most = 6};
    uint8_t bytes[DISK_RIGHT_REQUEST];
    memcpy(request.name, name, strnlen(name, sizeof(request.name)));
    disk_right_encode(&request, bytes);
    return disk_right_decode(bytes, got);
}

START_TEST(a_request_arrives_as_it_was)
{
    struct disk_right_request got;
    ck_assert(accepts(DISK_RIGHT_CLAIM, "web-1.img", &got));
    ck_assert_int_eq(got.action, DISK_RIGHT_CLAIM);
    ck_assert(got.create);
    ck_assert_uint_eq(got.key[1], 2);
    ck_assert_uint_eq(got.epoch, 7);
    ck_assert_uint_eq(got.most, 6);
    ck_assert_str_eq(got.name, "web-1.img");
}
END_TEST

START_TEST(names_stay_in_the_directory)
{
    static const char *const bad[] = {"",          ".",         "..",      "../a",   "a/b",
                                      "/a",        ".a",        "-a",      "a b",    "a\n",
                                      "one.epoch", "one.owner", "one.map", "one\xff"};
    struct disk_right_request got;
    char long_one[DISK_RIGHT_NAME + 1];
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++)
        ck_assert_msg(!accepts(DISK_RIGHT_CONNECT, bad[i], &got), "%s", bad[i]);
    memset(long_one, 'a', DISK_RIGHT_NAME); // without a terminating zero in the request
    long_one[DISK_RIGHT_NAME] = 0;
    ck_assert(!accepts(DISK_RIGHT_CONNECT, long_one, &got));
    ck_assert(!accepts(0, "one", &got));
    ck_assert(!accepts(DISK_RIGHT_LIST + 1, "", &got));
    ck_assert(accepts(DISK_RIGHT_REMOVE, "1f2e3d4c", &got));
    ck_assert(!accepts(DISK_RIGHT_SPACE, "one", &got));
    ck_assert(accepts(DISK_RIGHT_REMOVE, "", &got));
}
END_TEST

int main(void)
{
    Suite *s = suite_create("rights to disks");
    TCase *t = tcase_create("disk right");
    tcase_add_test(t, a_request_arrives_as_it_was);
    tcase_add_test(t, names_stay_in_the_directory);
    suite_add_tcase(s, t);
    return run_suite(s);
}
