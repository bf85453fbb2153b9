// What tells a cluster's storage from an empty mount point and from a copy. Each row changes one
// fact of a start that is allowed. tests/cluster/test_storage_proofs.sh has real hosts.
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "host/disks/storage_marker.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"

#define COUNT(table) ((int)(sizeof(table) / sizeof((table)[0])))

static struct storage_marker marker;
static int directory;

static void begin(void)
{
    scene_begin("disk");
    directory = open(".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
}

static int read_marker(void)
{
    auto_close int fd = storage_marker_open(directory, O_RDONLY, &marker);
    return fd < 0 ? fd : 0;
}

static const struct {
    const char *stamp, *accepted;
    bool is_copy;
} stamps[] = {
    {"12 500 9.1", "12 500 9.1", false}, {"12 500 9.2", "12 500 9.1", false}, // a new owner or mode
    {"13 500 9.1", "12 500 9.1", true},  {"123 500 9.1", "12 500 9.1", true},
    {"12 501 9.1", "12 500 9.1", true}, // the first file of another file system
    {"12 0 9.1", "12 500 9.1", false},   {"~13 500 9.1", "~12 500 9.1", false},
    {"12 500 9.1", "~12 500 9.1", true},
};

START_TEST(a_copy_has_another_inode_or_birth)
{
    ck_assert_int_eq(storage_marker_is_copy(stamps[_i].stamp, stamps[_i].accepted),
                     stamps[_i].is_copy);
}
END_TEST

START_TEST(only_a_file_with_an_id_is_a_marker)
{
    begin();
    scene_put(STORAGE_MARKER_NAME, "something else, which is long enough");
    ck_assert_int_eq(read_marker(), -ENOENT);
    scene_put(STORAGE_MARKER_NAME, "");
    ck_assert_int_eq(read_marker(), -ENOENT);
    ck_assert_int_eq(storage_marker_create(directory), 0);
    ck_assert_int_eq(read_marker(), 0);
}
END_TEST

START_TEST(no_marker_is_written_through_a_link)
{
    struct stat status;
    begin();
    scene_put("other", "");
    ck_assert_int_eq((_i ? symlink : link)("other", STORAGE_MARKER_NAME), 0);
    ck_assert_int_lt(storage_marker_create(directory), 0);
    ck_assert(stat("other", &status) == 0 && status.st_size == 0);
}
END_TEST

static const struct {
    const char *member, *value; // replaces a member of the expectation
    const char *disk;
    const char *refusal;
} starts[] = {
    {0},
    {"marker", "0123456789abcdef", .refusal = "recognized as cluster storage"},
    {"directory", "/", .refusal = "recognized as cluster storage"},
    {"accepted", "1 0 9.1", .refusal = "may be stale"},
    {"stamp", "1 0 9.1", .refusal = "cannot verify"},
    {"stamp", "", .refusal = "cannot verify"},
    {.disk = "/proc/version", .refusal = "cannot verify"}, // a file of another mount
};

START_TEST(a_start_needs_the_proved_marker)
{
    auto_config struct machine_config config = {.disk_count = 1};
    struct error err = {0};
    begin();
    ck_assert_int_eq(storage_marker_create(directory), 0);
    ck_assert_int_eq(read_marker(), 0);
    config.disks[0].path = strdup(starts[_i].disk ?: scene_path("@"));
    json_auto_t *expected =
        json_pack("[{s:i, s:s, s:s, s:s, s:s}]", "number", 0, "directory", scene_path("."),
                  "marker", marker.id, "accepted", marker.stamp, "stamp", marker.stamp);
    if (starts[_i].member)
        json_object_set_new(json_array_get(expected, 0), starts[_i].member,
                            json_string(starts[_i].value));
    ck_assert_int_eq(storage_markers_check(&config, expected, &err),
                     starts[_i].refusal ? -ESTALE : 0);
    ck_assert_ptr_nonnull(strstr(err.message, starts[_i].refusal ?: ""));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("storage markers");
    TCase *tests = tcase_create("storage markers");
    tcase_add_loop_test(tests, a_copy_has_another_inode_or_birth, 0, COUNT(stamps));
    tcase_add_test(tests, only_a_file_with_an_id_is_a_marker);
    tcase_add_loop_test(tests, no_marker_is_written_through_a_link, 0, 2);
    tcase_add_loop_test(tests, a_start_needs_the_proved_marker, 0, COUNT(starts));
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
