// The log of events that clients follow: nothing is lost or repeated, whatever their buffers hold.
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/api/events/event_log.h"
#include "tests/unit/run_suite.h"

static struct event_log *log_;

static struct logged_event event(const char *tenant, const char *name, const char *text)
{
    struct logged_event one = {.text = strdup(text)};
    if (tenant[0])
        ck_assert_int_gt(asprintf(&one.tenant_text, "masked %s", text), 0);
    snprintf(one.tenant, sizeof(one.tenant), "%s", tenant);
    snprintf(one.name, sizeof(one.name), "%s", name);
    snprintf(one.uuid, sizeof(one.uuid), "uuid-%s", name);
    return one;
}

static void add(uint64_t revision, const char *tenant, const char *name, const char *text)
{
    const struct logged_event one = event(tenant, name, text);
    ck_assert_int_eq(event_log_add(log_, revision, &one, 1), 0);
}

// Two events in one revision.
static void add_pair(uint64_t revision)
{
    const struct logged_event two[] = {event("red", "a", "1"), event("blue", "b", "2")};
    ck_assert_int_eq(event_log_add(log_, revision, two, 2), 0);
}

static void set_up(void)
{
    log_ = event_log_create();
    ck_assert_ptr_nonnull(log_);
}

static void tear_down(void)
{
    event_log_free(log_);
}

// Reads all that follows `after` through a buffer of `size` bytes.
static char *read_all(struct event_filter filter, uint64_t after, size_t size)
{
    static char all[4096];
    struct event_cursor cursor = {.after = after};
    size_t length = 0;
    ssize_t n;
    while ((n = event_log_read(log_, &filter, &cursor, all + length, size)) > 0)
        length += (size_t)n;
    ck_assert_int_eq(n, 0);
    all[length] = 0;
    return all;
}

START_TEST(test_the_number_follows_all_events_of_its_revision)
{
    const struct event_filter all = {0}, red = {.tenant = "red"},
                              b = {.name = "uuid-b", .uuid = "uuid-b"};
    event_log_reset(log_, 4);
    add_pair(5);
    add(7, "red", "c", "3");
    ck_assert_str_eq(read_all(all, 4, 100), "data: 1\n\ndata: 2\nid: 5\n\ndata: 3\nid: 7\n\n");
    ck_assert_str_eq(read_all(red, 4, 100), "data: masked 1\nid: 5\n\ndata: masked 3\nid: 7\n\n");
    ck_assert_str_eq(read_all(b, 4, 100), "data: 2\nid: 5\n\n");
    ck_assert_str_eq(read_all(all, 5, 100), "data: 3\nid: 7\n\n");
    ck_assert_str_eq(read_all(all, 7, 100), "");
}
END_TEST

START_TEST(test_any_buffer_gets_the_same)
{
    event_log_reset(log_, 4);
    add_pair(5);
    add_pair(6);
    add(9, "", "", "longer than the smallest buffers");
    char *whole = strdup(read_all((struct event_filter){0}, 4, 1000));
    for (size_t size = 1; size < 100; size++)
        ck_assert_str_eq(read_all((struct event_filter){0}, 4, size), whole);
    free(whole);
}
END_TEST

// So a broken connection rarely ends within a revision, whose events would be sent again.
START_TEST(test_a_revision_that_fits_is_written_as_a_whole)
{
    char out[64];
    const struct event_filter all = {0};
    struct event_cursor cursor = {.after = 4};
    event_log_reset(log_, 4);
    add_pair(5);
    add_pair(6);
    ck_assert_int_eq(event_log_read(log_, &all, &cursor, out, 40), 24);
    ck_assert_uint_eq(cursor.after, 5);
    ck_assert_int_eq(event_log_read(log_, &all, &cursor, out, 40), 24);
    ck_assert_uint_eq(cursor.after, 6);
}
END_TEST

START_TEST(test_a_cursor_advances_without_events_of_its_own)
{
    char out[64];
    const struct event_filter green = {.tenant = "green"};
    struct event_cursor cursor = {.after = 4};
    event_log_reset(log_, 4);
    add_pair(5);
    event_log_advance(log_, 20);
    ck_assert_int_eq(event_log_read(log_, &green, &cursor, out, sizeof(out)), 0);
    ck_assert_uint_eq(cursor.after, 20);
}
END_TEST

START_TEST(test_old_events_are_dropped_and_missed)
{
    enum { SIZE = 100000 };
    char *text = malloc(SIZE + 1), out[64];
    const struct event_filter all = {0};
    struct event_cursor cursor = {.after = 1};
    uint64_t oldest, newest;
    ck_assert(!event_log_range(log_, &oldest, &newest));
    ck_assert_int_eq(event_log_read(log_, &all, &cursor, out, sizeof(out)), 0);
    event_log_reset(log_, 1);
    memset(text, 'x', SIZE);
    text[SIZE] = 0;
    for (uint64_t i = 2; i < 1000; i++)
        add(i, "", "", text);
    free(text);
    ck_assert(event_log_range(log_, &oldest, &newest));
    ck_assert_uint_eq(newest, 999);
    ck_assert_uint_gt(oldest, 999 - EVENT_LOG_BYTES / SIZE - 1);
    ck_assert_int_eq(event_log_read(log_, &all, &cursor, out, sizeof(out)), -ENODATA);
    cursor.after = oldest - 1;
    ck_assert_int_eq(event_log_read(log_, &all, &cursor, out, sizeof(out)), -ENODATA);
    cursor.after = oldest;
    ck_assert_int_eq(event_log_read(log_, &all, &cursor, out, sizeof(out)), sizeof(out));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("event log");
    TCase *tcase = tcase_create("event log");
    tcase_add_checked_fixture(tcase, set_up, tear_down);
    tcase_add_test(tcase, test_the_number_follows_all_events_of_its_revision);
    tcase_add_test(tcase, test_any_buffer_gets_the_same);
    tcase_add_test(tcase, test_a_revision_that_fits_is_written_as_a_whole);
    tcase_add_test(tcase, test_a_cursor_advances_without_events_of_its_own);
    tcase_add_test(tcase, test_old_events_are_dropped_and_missed);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
