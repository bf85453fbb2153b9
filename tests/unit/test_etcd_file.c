// etcd.json, which operators edit when the login of etcd changes.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster/member/etcd/etcd_file.h"
#include "tests/unit/run_suite.h"

#define HEAD                                                                                       \
    "{\"v\": 1,\n\"cluster\": \"00112233445566778899aabbccddeeff\", \"id\": "                      \
    "\"0000000000000007\",\n"

// Returns what etcd_file_load() does with this text, and its message.
static int load(const char *text, struct error *err)
{
    char directory[] = "/tmp/ferry-etcd-file.XXXXXX", path[64];
    struct etcd_file file;
    ck_assert_ptr_nonnull(mkdtemp(directory));
    snprintf(path, sizeof(path), "%s/etcd.json", directory);
    FILE *out = fopen(path, "w");
    ck_assert_ptr_nonnull(out);
    fputs(text, out);
    ck_assert_int_eq(fclose(out), 0);
    *err = (struct error){0};
    int r = etcd_file_load(&file, directory, err);
    if (!r) {
        ck_assert_uint_eq(file.id, 7);
        ck_assert_str_eq(file.options.password, "secret");
    }
    etcd_file_free(&file);
    unlink(path);
    rmdir(directory);
    return r;
}

START_TEST(test_load)
{
    struct error err;
    int r = load(
        HEAD "\"endpoints\": [\"http://a:2379\"], \"prefix\": \"/f/\", \"password\": \"secret\"}",
        &err);
    ck_assert_msg(r == 0, "%s", err.message);
}
END_TEST

// Messages go to the log, which others can read.
START_TEST(test_no_password_in_messages)
{
    static const struct {
        const char *text, *message;
    } cases[] = {
        {HEAD "\"user\": \"root\", \"password\": \"my\\\"secret\"secret\"}", "line 3"},
        {HEAD "\"password\": secret}", "line 3"},
        {HEAD "\"endpoints\": [\"http://root:secret@a:2379\"], \"prefix\": \"/f/\"}",
         "can't contain credentials"},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct error err;
        ck_assert_int_ne(load(cases[i].text, &err), 0);
        ck_assert_msg(strstr(err.message, cases[i].message) && !strstr(err.message, "secret"), "%s",
                      err.message);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("etcd.json");
    TCase *tests = tcase_create("etcd.json");
    tcase_add_test(tests, test_load);
    tcase_add_test(tests, test_no_password_in_messages);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
