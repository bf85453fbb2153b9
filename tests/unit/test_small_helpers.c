// The helpers that load libraries, try again, measure free space and resolve names, and the table
// of built-in devices.
#include <string.h>

#include "base/files/free_space.h"
#include "base/library.h"
#include "base/net/resolve.h"
#include "base/retry.h"
#include "tests/unit/run_suite.h"
#include "vmm/config/machine_slots.h"

START_TEST(a_library_that_is_too_old_names_the_function_and_the_package)
{
    struct {
        unsigned (*version)(void);
        void (*missing)(void);
    } zstd = {0};
    struct error err = {0};
    ck_assert_int_eq(library_load(LIBRARY_ZSTD, LIBRARY_NAME(ZSTD_versionNumber), &zstd, &err), 0);
    ck_assert_uint_gt(zstd.version(), 10000);
    const char *names = LIBRARY_NAME(ZSTD_versionNumber) LIBRARY_NAME(ZSTD_missing);
    ck_assert_int_eq(library_load(LIBRARY_ZSTD, names, &zstd, &err), -ENOSYS);
    ck_assert_ptr_nonnull(strstr(err.message, "ZSTD_missing(). Upgrade the libzstd1 package"));
}
END_TEST

START_TEST(retries_end_at_the_limit_and_their_pauses_grow)
{
    struct retry retry = retry_begin(0, 1);
    errno = EBUSY;
    ck_assert(!retry_pause(&retry));
    ck_assert_int_eq(errno, EBUSY);

    retry = retry_begin(5, 1);
    while (retry_pause(&retry))
        ck_assert_uint_eq(retry.pause_ns, NSEC_PER_MSEC);
    ck_assert_uint_ge(clock_monotonic_ns(), retry.deadline_ns);

    retry = retry_begin(RETRY_FOREVER, 1);
    retry.longest_pause_ns = 2 * NSEC_PER_MSEC;
    for (int i = 0; i < 5; i++)
        ck_assert(retry_pause(&retry));
    ck_assert_uint_eq(retry.pause_ns, retry.longest_pause_ns);
}
END_TEST

START_TEST(a_file_system_without_a_size_is_not_full)
{
    struct free_space space;
    ck_assert_int_eq(free_space_measure(-1, "/proc", &space), -ENODATA);
    ck_assert_uint_eq(space.files_available, UINT64_MAX);
    ck_assert_int_eq(free_space_measure(-1, "/proc/nothing", &space), -ENOENT);
    ck_assert_int_eq(free_space_measure(-1, NULL, &space), -EBADF);
}
END_TEST

START_TEST(addresses_are_resolved_as_the_flags_say)
{
    struct resolved found;
    ck_assert(resolve_host("::1", "80", RESOLVE_NUMERIC, &found));
    ck_assert_uint_eq(found.count, 1);
    ck_assert_uint_eq(found.addresses[0].length, sizeof(struct sockaddr_in6));
    ck_assert_uint_eq(ntohs(found.addresses[0].ipv6.sin6_port), 80);
    ck_assert(resolve_host("*", "80", RESOLVE_LISTEN | RESOLVE_IPV4, &found));
    ck_assert_uint_eq(found.addresses[0].ipv4.sin_addr.s_addr, INADDR_ANY);
    ck_assert(!resolve_host("::1", NULL, RESOLVE_NUMERIC | RESOLVE_IPV4, &found));
    ck_assert(!resolve_host("localhost", NULL, RESOLVE_NUMERIC, &found));
    ck_assert_uint_eq(found.count, 0);
    ck_assert_str_ne(found.failure, "");
}
END_TEST

// Snapshots and machines of earlier versions have the devices in this order. New ones come later.
START_TEST(built_in_devices_keep_their_positions)
{
    static const char *const ids[] = {"console0", "rng0",      "balloon0", "agent0",     "guest0",
                                      "gpu0",     "keyboard0", "tablet0",  "clipboard0", "vsock0"};
    for (size_t i = 0; i < sizeof(ids) / sizeof(ids[0]); i++)
        ck_assert_str_eq(machine_builtin_ids[i], ids[i]);
    auto_config struct machine_config config = {0};
    ck_assert_int_eq(machine_config_init(&config), 0);
    for (unsigned i = 0; i < BUILTIN_DEVICES; i++)
        ck_assert_int_eq(machine_config_has_builtin(&config, i), i <= BUILTIN_RNG);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("small helpers");
    TCase *tests = tcase_create("small helpers");
    tcase_add_test(tests, a_library_that_is_too_old_names_the_function_and_the_package);
    tcase_add_test(tests, retries_end_at_the_limit_and_their_pauses_grow);
    tcase_add_test(tests, a_file_system_without_a_size_is_not_full);
    tcase_add_test(tests, addresses_are_resolved_as_the_flags_say);
    tcase_add_test(tests, built_in_devices_keep_their_positions);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
