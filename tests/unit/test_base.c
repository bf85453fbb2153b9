// base/: byte cursor, units, ids, guest memory, declared state.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <locale.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/files/file_watch.h"
#include "base/files/replace_file.h"
#include "base/ids.h"
#include "base/io_thread.h"
#include "base/log.h"
#include "base/state.h"
#include "base/text/hex.h"
#include "base/text/message.h"
#include "base/units.h"
#include "devices/guest_memory.h"
#include "tests/unit/run_suite.h"

START_TEST(bytes_round_trip)
{
    struct byte_writer w;
    byte_writer_init(&w);
    byte_writer_u8(&w, 0x12);
    byte_writer_u16(&w, 0x3456);
    byte_writer_u32(&w, 0x789abcde);
    byte_writer_u64(&w, UINT64_C(0x0123456789abcdef));
    byte_writer_string(&w, "ferry");
    ck_assert(!w.failed);
    ck_assert_uint_eq(w.data[1], 0x56); // little-endian
    struct byte_reader r;
    byte_reader_init(&r, w.data, w.length);
    char text[6];
    ck_assert_uint_eq(byte_reader_u8(&r), 0x12);
    ck_assert_uint_eq(byte_reader_u16(&r), 0x3456);
    ck_assert_uint_eq(byte_reader_u32(&r), 0x789abcde);
    ck_assert_uint_eq(byte_reader_u64(&r), UINT64_C(0x0123456789abcdef));
    ck_assert(byte_reader_string(&r, text, sizeof(text)));
    ck_assert_str_eq(text, "ferry");
    ck_assert_uint_eq(byte_reader_left(&r), 0);
    byte_writer_free(&w);
}
END_TEST

START_TEST(bytes_reader_refuses_every_truncation)
{
    struct byte_writer w;
    byte_writer_init(&w);
    byte_writer_u32(&w, 1);
    byte_writer_blob(&w, "abcdefgh", 8);
    for (size_t length = 0; length < w.length; length++) {
        uint8_t *exact = malloc(length ? length : 1); // a sanitizer sees a read past its end
        memcpy(exact, w.data, length);
        struct byte_reader r;
        byte_reader_init(&r, exact, length);
        size_t blob;
        byte_reader_u32(&r);
        ck_assert_ptr_null(byte_reader_blob(&r, 100, &blob));
        ck_assert(r.failed);
        ck_assert_uint_eq(byte_reader_left(&r), 0);
        ck_assert_uint_eq(byte_reader_u64(&r), 0);
        free(exact);
    }
    byte_writer_free(&w);
}
END_TEST

START_TEST(bytes_reader_keeps_limits)
{
    struct byte_writer w;
    struct byte_reader r;
    size_t length;
    char text[4];
    byte_writer_init(&w);
    byte_writer_u32(&w, UINT32_MAX);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_ptr_null(byte_reader_blob(&r, SIZE_MAX, &length));
    byte_writer_reset(&w);
    byte_writer_string(&w, "long");
    byte_reader_init(&r, w.data, w.length);
    ck_assert(!byte_reader_string(&r, text, sizeof(text)));
    byte_writer_reset(&w);
    byte_writer_blob(&w, "a\0b", 3);
    byte_reader_init(&r, w.data, w.length);
    ck_assert(!byte_reader_string(&r, text, sizeof(text)));
    byte_writer_free(&w);
    uint8_t small[3];
    byte_writer_init_fixed(&w, small, sizeof(small));
    byte_writer_u16(&w, 1);
    byte_writer_u16(&w, 2);
    ck_assert(w.failed);
    ck_assert_uint_eq(w.length, 2);
}
END_TEST

START_TEST(units_sizes)
{
    static const struct {
        const char *text;
        int rc;
        uint64_t bytes;
    } cases[] = {
        {"0", 0, 0},
        {"512M", 0, UINT64_C(512) << 20},
        {"4G", 0, UINT64_C(4) << 30},
        {"4GiB", 0, UINT64_C(4) << 30},
        {"1k", 0, 1024},
        {"10B", 0, 10},
        {"18446744073709551615", 0, UINT64_MAX},
        {"18446744073709551616", -ERANGE, 0},
        {"16777216T", -ERANGE, 0}, // 2^64
        {"17179869184G", -ERANGE, 0},
        {"", -EINVAL, 0},
        {"-1", -EINVAL, 0},
        {"1.5G", 0, UINT64_C(1536) << 20},
        {"1.1GiB", 0, UINT64_C(1126) << 20},
        {"1.5", -EINVAL, 0},
        {"1.G", -EINVAL, 0},
        {"G", -EINVAL, 0},
        {"1GG", -EINVAL, 0},
        {" 1", -EINVAL, 0},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        uint64_t bytes = 0;
        ck_assert_msg(units_parse_size(cases[i].text, &bytes) == cases[i].rc, "%s", cases[i].text);
        if (cases[i].rc == 0)
            ck_assert_uint_eq(bytes, cases[i].bytes);
    }
    // A small number is in MiB for a machine's memory.
    uint64_t bytes = 0;
    ck_assert_int_eq(units_parse_memory("1024", &bytes), 0);
    ck_assert_uint_eq(bytes, UINT64_C(1) << 30);
    ck_assert_int_eq(units_parse_memory("536870912", &bytes), 0);
    ck_assert_uint_eq(bytes, UINT64_C(512) << 20);
    ck_assert_int_eq(units_parse_memory("2G", &bytes), 0);
    ck_assert_uint_eq(bytes, UINT64_C(2) << 30);
}
END_TEST

START_TEST(units_others)
{
    uint64_t v;
    uint32_t share;
    char text[32];
    ck_assert_int_eq(units_parse_duration("10ms", &v), 0);
    ck_assert_uint_eq(v, 10000000);
    ck_assert_int_eq(units_parse_duration("2h", &v), 0);
    ck_assert_int_eq(units_parse_duration("90d", &v), 0);
    ck_assert_uint_eq(v, UINT64_C(7776000000000000));
    ck_assert_int_eq(units_parse_duration("10", &v), -EINVAL);
    ck_assert_int_eq(units_parse_duration("18446744073709551615s", &v), -ERANGE);
    ck_assert_int_eq(units_parse_duration("9223372036854775807ns", &v), 0);
    ck_assert_int_eq(units_parse_duration("9223372036854775808ns", &v), -ERANGE);
    ck_assert_int_eq(units_parse_share("150%", &share), 0);
    ck_assert_uint_eq(share, 1500);
    ck_assert_int_eq(units_parse_share("0.25", &share), 0);
    ck_assert_uint_eq(share, 250);
    ck_assert_int_eq(units_parse_share("12.5%", &share), 0);
    ck_assert_uint_eq(share, 125);
    ck_assert_int_eq(units_parse_share("x", &share), -EINVAL);
    ck_assert_int_eq(units_parse_number("65", 64, &v), -ERANGE);
    ck_assert_str_eq(units_format_size(UINT64_C(1536) << 20, text, sizeof(text)), "1.5 GiB");
    ck_assert_str_eq(units_format_size(17, text, sizeof(text)), "17 B");
}
END_TEST

START_TEST(hex_bytes)
{
    static const uint8_t bytes[] = {0x00, 0x9a, 0xbf, 0xff};
    // Each of them has a fault in one of the first eight characters.
    static const char *const wrong[] = {"",         "009abff",  "009abfg0", "009abf0g",
                                        "0x9abfff", " 09abfff", "+09abfff", "009a:fff"};
    char text[2 * sizeof(bytes) + 1];
    uint8_t parsed[sizeof(bytes)];
    ck_assert_str_eq(hex_format(bytes, sizeof(bytes), text), "009abfff");
    ck_assert(hex_parse("009abfff", parsed, sizeof(parsed)));
    ck_assert_mem_eq(parsed, bytes, sizeof(bytes));
    memset(parsed, 0, sizeof(parsed));
    ck_assert(hex_parse("009ABFfF and more", parsed, sizeof(parsed)));
    ck_assert_mem_eq(parsed, bytes, sizeof(bytes));
    ck_assert_str_eq(hex_format(bytes, 0, text), "");
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++) {
        char *exact = strdup(wrong[i]); // a sanitizer sees a read past its end
        ck_assert_msg(!hex_parse(exact, parsed, sizeof(parsed)), "'%s'", exact);
        free(exact);
    }
}
END_TEST

START_TEST(hex_ids)
{
    ck_assert_uint_eq(hex_parse_id("0123456789abcdef"), UINT64_C(0x0123456789abcdef));
    ck_assert_uint_eq(hex_parse_id("ffffffffffffffff and more"), UINT64_MAX);
    ck_assert_uint_eq(hex_parse_id("0000000000000000"), 0);
    ck_assert_uint_eq(hex_parse_id("123456789abcdef"), 0);
    ck_assert_uint_eq(hex_parse_id(""), 0);
}
END_TEST

START_TEST(ids_uuid_and_names)
{
    struct uuid a, b;
    char text[UUID_TEXT_SIZE];
    ck_assert_int_eq(uuid_generate_random(&a), 0);
    ck_assert_int_eq(uuid_parse(uuid_format(&a, text), &b), 0);
    ck_assert(uuid_equal(&a, &b));
    ck_assert_int_eq(text[14], '4');
    ck_assert_int_eq(uuid_parse("00000000-0000-0000-0000-00000000000", &b), -EINVAL);
    ck_assert_int_eq(uuid_parse("00000000-0000-0000-0000-0000000000000", &b), -EINVAL);
    ck_assert_int_eq(uuid_parse("0000000000000-0000-0000-0000-00000000", &b), -EINVAL);
    ck_assert(name_is_valid("web-1.example_x"));
    ck_assert(!name_is_valid(""));
    ck_assert(!name_is_valid(".hidden"));
    ck_assert(!name_is_valid("../x"));
    ck_assert(!name_is_valid("Upper"));
    ck_assert(!name_is_valid("a23456789012345678901234567890123456789012"));
}
END_TEST

// Two regions with a hole: [0, 4 pages) and [8, 10 pages).
struct two_regions {
    struct guest_memory mem;
    uint8_t *host;
};

static void two_regions_init(struct two_regions *t)
{
    t->host =
        mmap(NULL, 6 * GUEST_PAGE_SIZE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    guest_memory_init(&t->mem);
    // In the wrong order, to see them sorted.
    ck_assert_int_eq(guest_memory_add(&t->mem, 8 * GUEST_PAGE_SIZE, t->host + 4 * GUEST_PAGE_SIZE,
                                      2 * GUEST_PAGE_SIZE),
                     0);
    ck_assert_int_eq(guest_memory_add(&t->mem, 0, t->host, 4 * GUEST_PAGE_SIZE), 0);
}

static void two_regions_free(struct two_regions *t)
{
    guest_memory_destroy(&t->mem);
    munmap(t->host, 6 * GUEST_PAGE_SIZE);
}

START_TEST(memory_slice_finds_ram_only)
{
    static const struct {
        uint64_t gpa, length;
        int64_t offset; // -1: not found
    } cases[] = {
        {0, 0x4000, 0},
        {0, 0x4001, -1},
        {0x3fff, 1, 0x3fff},
        {0x3fff, 2, -1}, // crosses the end
        {0x4000, 1, -1}, // the hole
        {0x4000, 0, -1},
        {0x7fff, 2, -1}, // begins in the hole
        {0x8000, 0x2000, 0x4000},
        {0x9fff, 1, 0x5fff},
        {0xa000, 0, -1},
        {0x8000, UINT64_MAX, -1},
        {UINT64_MAX, 1, -1},
        {UINT64_MAX, UINT64_MAX, -1}, // the sum wraps
        {0x10, UINT64_MAX - 0xf, -1}, // the sum wraps to 0
    };
    struct two_regions t;
    two_regions_init(&t);
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        void *p = guest_memory_slice(&t.mem, cases[i].gpa, cases[i].length);
        ck_assert_ptr_eq(p, cases[i].offset < 0 ? NULL : t.host + cases[i].offset);
    }
    two_regions_free(&t);
}
END_TEST

START_TEST(memory_add_refuses)
{
    struct two_regions t;
    two_regions_init(&t);
    ck_assert_int_eq(guest_memory_add(&t.mem, 0x3000, t.host, 0x1000), -EINVAL);
    ck_assert_int_eq(guest_memory_add(&t.mem, 0x7000, t.host, 0x2000), -EINVAL);
    ck_assert_int_eq(guest_memory_add(&t.mem, 0x4800, t.host, 0x1000), -EINVAL);
    ck_assert_int_eq(guest_memory_add(&t.mem, 0x4000, t.host, 0), -EINVAL);
    ck_assert_int_eq(guest_memory_add(&t.mem, UINT64_MAX - 0xfff, t.host, 0x2000), -EINVAL);
    ck_assert_uint_eq(guest_memory_size(&t.mem), 6 * GUEST_PAGE_SIZE);
    two_regions_free(&t);
}
END_TEST

START_TEST(memory_log_has_exactly_the_written_pages)
{
    struct two_regions t;
    uint64_t bitmap = 0;
    two_regions_init(&t);
    guest_memory_written(&t.mem, 0, 0x4000); // before the log: forgotten
    guest_memory_log_start(&t.mem);
    guest_memory_slice(&t.mem, 0x2000, 16);  // reading never marks
    guest_memory_written(&t.mem, 0x0fff, 2); // two pages
    guest_memory_written(&t.mem, 0x3000, 0);
    guest_memory_written(&t.mem, 0x4000, 0x1000); // the hole
    guest_memory_log_take(&t.mem, 0, &bitmap);
    ck_assert_uint_eq(bitmap, 3);
    guest_memory_log_take(&t.mem, 0, &bitmap); // ORs, and was cleared
    ck_assert_uint_eq(bitmap, 3);
    bitmap = 0;
    guest_memory_log_take(&t.mem, 0, &bitmap);
    ck_assert_uint_eq(bitmap, 0);
    ck_assert_int_eq(guest_memory_write(&t.mem, 0x9ffe, "ab", 2), 0);
    ck_assert_int_eq(guest_memory_write(&t.mem, 0x9fff, "ab", 2), -EFAULT);
    guest_memory_log_take(&t.mem, 1, &bitmap);
    ck_assert_uint_eq(bitmap, 2);
    guest_memory_log_stop(&t.mem);
    guest_memory_written(&t.mem, 0, 1);
    bitmap = 0;
    guest_memory_log_take(&t.mem, 0, &bitmap);
    ck_assert_uint_eq(bitmap, 0);
    two_regions_free(&t);
}
END_TEST

struct sample {
    uint8_t small[3];
    uint16_t medium;
    uint32_t large;
    uint64_t huge;
    bool flag;
};

static const struct state_field sample_fields[] = {
    STATE_ARRAY(STATE_U8, struct sample, small),  STATE_FIELD(STATE_U16, struct sample, medium),
    STATE_FIELD(STATE_U32, struct sample, large), STATE_FIELD(STATE_U64, struct sample, huge),
    STATE_FIELD(STATE_BOOL, struct sample, flag), {0},
};
static const struct state_section sample_section = {"sample", 1, sample_fields};

// The same with a field that old readers may skip.
struct sample2 {
    struct sample old;
    uint32_t extra;
};
START_TEST(state_round_trip_and_every_truncation)
{
    struct sample in = {{1, 2, 3}, 4, 5, 6, true}, out = {0};
    struct byte_writer w;
    struct byte_reader r;
    struct error err = {0};
    byte_writer_init(&w);
    state_section_save(&sample_section, &in, &w);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(state_section_load(&sample_section, &out, &r, &err), 0);
    ck_assert_uint_eq(byte_reader_left(&r), 0);
    ck_assert_uint_eq(out.small[2], 3);
    ck_assert_uint_eq(out.huge, 6);
    ck_assert(out.flag);
    for (size_t length = 0; length < w.length; length++) {
        byte_reader_init(&r, w.data, length);
        ck_assert_int_lt(state_section_load(&sample_section, &out, &r, &err), 0);
        ck_assert_int_ne(err.message[0], 0);
    }
    byte_writer_free(&w);
}
END_TEST

START_TEST(state_versions)
{
    static const struct state_field some[] = {STATE_ARRAY(STATE_U8, struct sample, small),
                                              STATE_FIELD(STATE_U16, struct sample, medium),
                                              {0}};
    static const struct state_field with_optional[] = {
        {"small", STATE_U8, offsetof(struct sample2, old.small), 3, 1, false},
        {"medium", STATE_U16, offsetof(struct sample2, old.medium), 1, 1, false},
        {"extra", STATE_U32, offsetof(struct sample2, extra), 1, 1, true},
        {0},
    };
    static const struct state_section old = {"s", 1, some}, added = {"s", 1, with_optional};
    static const struct state_section newer = {"s", 2, with_optional};
    struct sample a = {{7, 8, 9}, 10, 0, 0, false};
    struct sample2 b = {.extra = 99};
    struct byte_writer w;
    struct byte_reader r;
    struct error err = {0};
    byte_writer_init(&w);
    // A reader with one optional field more takes a stream without it, and keeps its own value.
    state_section_save(&old, &a, &w);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(state_section_load(&added, &b, &r, &err), 0);
    ck_assert_uint_eq(b.extra, 99);
    ck_assert_uint_eq(b.old.medium, 10);
    // And the other way round: the optional field is skipped.
    byte_writer_reset(&w);
    state_section_save(&added, &b, &w);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(state_section_load(&old, &a, &r, &err), 0);
    ck_assert_uint_eq(byte_reader_left(&r), 0);
    // A newer version, an unknown field and another name are refused and named.
    byte_writer_reset(&w);
    state_section_save(&newer, &b, &w);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(state_section_load(&old, &a, &r, &err), -ENOTSUP);
    byte_writer_reset(&w);
    state_section_save(&sample_section, &a, &w);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(state_section_load(&old, &a, &r, &err), -EPROTO);
    ck_assert_ptr_nonnull(strstr(err.message, "sample"));
    static const struct state_section renamed = {"sample", 1, some};
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(state_section_load(&renamed, &a, &r, &err), -ENOTSUP);
    ck_assert_ptr_nonnull(strstr(err.message, "large"));
    // A field that this version must have isn't there.
    byte_writer_reset(&w);
    state_section_save(&renamed, &a, &w);
    byte_reader_init(&r, w.data, w.length);
    ck_assert_int_eq(state_section_load(&sample_section, &a, &r, &err), -EBADMSG);
    byte_writer_free(&w);
}
END_TEST

static void add_one(void *opaque)
{
    ++*(int *)opaque;
}

struct call_from_inside {
    struct io_thread *thread;
    int count;
};

static void call_again(void *opaque)
{
    struct call_from_inside *c = opaque;
    io_thread_call(c->thread, add_one, &c->count); // on the thread itself: a plain call
}

START_TEST(io_thread_calls)
{
    struct call_from_inside c = {0};
    ck_assert_int_eq(io_thread_start(&c.thread, "test"), 0);
    for (int i = 0; i < 1000; i++)
        io_thread_call(c.thread, add_one, &c.count);
    ck_assert_int_eq(c.count, 1000);
    io_thread_call(c.thread, call_again, &c);
    ck_assert_int_eq(c.count, 1001);
    io_thread_stop(c.thread);
}
END_TEST

START_TEST(long_paths_keep_the_reason)
{
    struct error err = {0};
    char path[3000] = "/";
    while (strlen(path) < sizeof(path) - 20)
        strcat(path, _i ? "a f\303\266lder/" : "f\303\266lder/");
    strcat(path, "x.img");
    error_set_errno(&err, ENOENT, "renaming '%s' to '%s'", path, path);
    error_prefix(&err, "disk '%s'", path);
    ck_assert_ptr_nonnull(strstr(err.message, "/x.img': renaming '/"));
    ck_assert_ptr_nonnull(strstr(err.message, "/x.img' to '/"));
    ck_assert_ptr_nonnull(strstr(err.message, "/x.img': No such file or directory"));
    ck_assert_uint_ne(mbstowcs(NULL, setlocale(LC_CTYPE, "C.UTF-8") ? err.message : "", 0),
                      SIZE_MAX);
    error_set(&err, EINVAL, "%s: the reason", path + 1);
    ck_assert_ptr_nonnull(strstr(err.message, "x.img: the reason"));
}
END_TEST

START_TEST(only_the_first_operation_says_cannot)
{
    static const char *const cases[][3] = {
        {"cannot start 'a'", "cannot open 'b': why", "cannot start 'a': failed to open 'b': why"},
        {"cannot start 'a'", "cannot start 'a': why", "cannot start 'a': why"},
        {"cannot start 'a'", "cannot start 'a' twice", "cannot start 'a' twice"},
        {"cannot add disk1", "cannot add disk10", "cannot add disk1: failed to add disk10"},
        {"cannot start", "disk0: cannot read", "cannot start: disk0: failed to read"},
        {"note: cannot start", "cannot read", "note: cannot start: failed to read"},
        {"cannot start", "it cannot read", "cannot start: it cannot read"},
        {"disk0", "cannot read", "disk0: cannot read"},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct error inner, outer;
        error_refuse(&inner, "busy", EBUSY, "%s", cases[i][1]);
        error_set(&outer, EIO, "%s: %s", cases[i][0], inner.message);
        ck_assert_str_eq(outer.message, cases[i][2]);
        ck_assert_int_eq(error_prefix(&inner, "%s", cases[i][0]), -EBUSY);
        ck_assert_str_eq(inner.message, cases[i][2]);
        ck_assert(error_is(&inner, "busy"));
    }
    char full[] = "cannot start: cannot read"; // there is no space for the longer wording
    message_fit(full, sizeof(full), sizeof(full));
    ck_assert_str_eq(full, "cannot start: cannot read");
}
END_TEST

START_TEST(relayed_messages_refer_to_the_other_host)
{
    char text[] = "this disk doesn't fit on this host. This host's limit is 1 GiB";
    message_from_peer(text);
    ck_assert_str_eq(text, "this disk doesn't fit on that host. That host's limit is 1 GiB");
}
END_TEST

START_TEST(long_messages_keep_the_command)
{
    struct error err;
    char command[100], text[sizeof(err.message)];
    ck_assert_ptr_nonnull(setlocale(LC_CTYPE, "C.UTF-8"));
    snprintf(command, sizeof(command), "ferry disk rm /%070d", 1);
    error_set(&err, EIO, "run: %s", command);
    for (int i = 0; i < 50; i++)
        error_prefix(&err, "cannot read \342\202\254\342\202\254\342\202\254 %d", i);
    for (size_t size = 16; size <= sizeof(text); size++) {
        message_format(text, size, "%s", err.message);
        ck_assert_uint_lt(strlen(text), size);
        ck_assert_uint_ne(mbstowcs(NULL, text, 0), SIZE_MAX);
        ck_assert_msg(size < 200 || (strstr(text, "cannot read") == text && strstr(text, command)),
                      "%s", text);
    }
}
END_TEST

START_TEST(long_log_lines_keep_their_end)
{
    char line[2000] = "";
    int ends[2];
    ck_assert_int_eq(pipe(ends), 0);
    log_open(ends[1], LOG_LEVEL_WARNING);
    log_write(LOG_LEVEL_WARNING, "cannot start: cannot open '/%01500d': the reason", 1);
    ck_assert_int_gt(read(ends[0], line, sizeof(line) - 1), 0);
    ck_assert(strstr(line, "cannot start: failed to open") && strstr(line, "1': the reason\n"));
}
END_TEST

START_TEST(error_sentences)
{
    struct error err = {0};
    ck_assert_int_eq(error_set_errno(&err, ENOENT, "kernel '%s'", "x"), -ENOENT);
    ck_assert_int_eq(error_prefix(&err, "run"), -ENOENT);
    ck_assert_str_eq(err.message, "run: kernel 'x': No such file or directory");
    ck_assert_int_eq(error_set(NULL, EIO, "no listener"), -EIO);
}
END_TEST

START_TEST(log_limit_counts_by_the_minute)
{
    struct log_limit limit = {0};
    uint64_t now = 5 * NSEC_PER_SEC;
    for (unsigned minute = 0; minute < 3; minute++, now += 60 * NSEC_PER_SEC) {
        bool last = false;
        for (unsigned i = 0; i < LOG_LINES_A_MINUTE; i++) {
            ck_assert(!last && log_limit_allows(&limit, now + i, &last));
        }
        ck_assert(last);
        ck_assert(!log_limit_allows(&limit, now + 60 * NSEC_PER_SEC - 1, &last) && !last);
    }
}
END_TEST

// Names in messages come from users, clients and certificates.
START_TEST(log_writes_one_line)
{
    char line[200];
    int ends[2];
    ck_assert_int_eq(pipe(ends), 0);
    log_open(ends[1], LOG_LEVEL_WARNING);
    log_write(LOG_LEVEL_WARNING, "no '%s'", "a\n2026-01-01 error \x1b[2J");
    log_open(STDERR_FILENO, LOG_LEVEL_WARNING);
    ssize_t length = read(ends[0], line, sizeof(line) - 1);
    ck_assert_int_gt(length, 0);
    line[length] = 0;
    ck_assert_ptr_eq(strchr(line, '\n'), line + length - 1);
    ck_assert_ptr_nonnull(strstr(line, "no 'a?2026-01-01 error ?[2J'"));
    close(ends[0]);
    close(ends[1]);
}
END_TEST

START_TEST(files_are_replaced_whole)
{
    char directory[] = "/tmp/ferry-replace.XXXXXX", path[64], text[16] = "";
    struct stat st;
    ck_assert_ptr_nonnull(mkdtemp(directory));
    snprintf(path, sizeof(path), "%s/note", directory);
    ck_assert_int_eq(replace_file_in(directory, "note", "a longer text", 0600), 0);
    ck_assert_int_eq(replace_file_in(directory, "note", "short", 0640), 0);
    int fd = open(path, O_RDONLY);
    ck_assert_int_eq(read(fd, text, sizeof(text)), 5);
    ck_assert_str_eq(text, "short");
    ck_assert_int_eq(fstat(fd, &st), 0);
    ck_assert_int_eq(st.st_mode & 0777, 0640);
    close(fd);
    ck_assert_int_eq(unlink(path), 0);
    ck_assert_int_eq(replace_file_in(path, "note", "", 0600), -ENOENT);
    ck_assert_int_eq(mkdir(path, 0700), 0);
    ck_assert_int_eq(replace_file_in(directory, "note", "text", 0600), -EISDIR);
    ck_assert_int_eq(rmdir(path), 0);
    ck_assert_int_eq(rmdir(directory), 0); // nothing is left of the failure
}
END_TEST

START_TEST(each_part_of_a_stamp_counts)
{
    const struct file_stamp others[] = {{9, 2, 3, 4}, {1, 9, 3, 4}, {1, 2, 9, 4}, {1, 2, 3, 9}};
    const struct file_stamp stamp = {1, 2, 3, 4}, same = stamp;
    char text[FILE_STAMP_TEXT_SIZE], other[FILE_STAMP_TEXT_SIZE];
    ck_assert(file_stamp_equal(&stamp, &same));
    ck_assert(!file_stamp_equal(&stamp, &others[_i]));
    ck_assert_str_ne(file_stamp_format(&stamp, text), file_stamp_format(&others[_i], other));
}
END_TEST

START_TEST(a_write_with_the_old_time_is_noticed)
{
    char path[] = "/tmp/ferry-stamp-XXXXXX";
    const struct timespec times[] = {{.tv_sec = 1}, {.tv_sec = 1}};
    struct file_watch watch = {.paths = {path}};
    const int fd = mkstemp(path);
    ck_assert_int_eq(futimens(fd, times), 0);
    ck_assert(file_watch_changed(&watch));
    ck_assert(!file_watch_changed(&watch));
    ck_assert_int_eq(write(fd, "new", 3), 3);
    ck_assert_int_eq(futimens(fd, times), 0);
    ck_assert(file_watch_changed(&watch));
    close(fd);
    unlink(path);
    ck_assert(file_watch_changed(&watch));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("base");
    TCase *tests = tcase_create("base");
    tcase_add_test(tests, bytes_round_trip);
    tcase_add_test(tests, bytes_reader_refuses_every_truncation);
    tcase_add_test(tests, bytes_reader_keeps_limits);
    tcase_add_test(tests, units_sizes);
    tcase_add_test(tests, units_others);
    tcase_add_test(tests, hex_bytes);
    tcase_add_test(tests, hex_ids);
    tcase_add_test(tests, ids_uuid_and_names);
    tcase_add_test(tests, memory_slice_finds_ram_only);
    tcase_add_test(tests, memory_add_refuses);
    tcase_add_test(tests, memory_log_has_exactly_the_written_pages);
    tcase_add_test(tests, state_round_trip_and_every_truncation);
    tcase_add_test(tests, state_versions);
    tcase_add_test(tests, io_thread_calls);
    tcase_add_test(tests, error_sentences);
    tcase_add_test(tests, only_the_first_operation_says_cannot);
    tcase_add_test(tests, relayed_messages_refer_to_the_other_host);
    tcase_add_test(tests, long_messages_keep_the_command);
    tcase_add_test(tests, long_log_lines_keep_their_end);
    tcase_add_loop_test(tests, long_paths_keep_the_reason, 0, 2);
    tcase_add_test(tests, log_limit_counts_by_the_minute);
    tcase_add_test(tests, log_writes_one_line);
    tcase_add_test(tests, files_are_replaced_whole);
    tcase_add_loop_test(tests, each_part_of_a_stamp_counts, 0, 4);
    tcase_add_test(tests, a_write_with_the_old_time_is_noticed);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
