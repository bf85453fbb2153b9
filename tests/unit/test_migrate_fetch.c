// FETCH, with which a cluster's target requests a missing ISO or base image, against hostile peers.
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/clock.h"
#include "tests/unit/await.h"
#include "tests/unit/migrate/fake_sides.h"
#include "tests/unit/run_suite.h"

enum { FIRST_DISK = 2, PIECE_HEADER = 9, MARGIN = 1 << 30 };

static uint64_t available_bytes = UINT32_MAX;

// Replaces the C library's function, to simulate a file system that is almost full.
int fstatvfs(int fd, struct statvfs *fs)
{
    *fs =
        (struct statvfs){.f_frsize = 1, .f_blocks = UINT64_C(1) << 40, .f_bavail = available_bytes};
    return 0;
}

static void send_bytes(struct channel *channel, uint32_t type, const void *bytes, size_t length)
{
    struct byte_writer w;
    byte_writer_init(&w);
    byte_writer_bytes(&w, bytes, length);
    channel_send_frame(channel, type, &w);
    byte_writer_free(&w);
}

// ---- a scripted source ----

static void send_piece(struct channel *channel, uint64_t offset, size_t length)
{
    uint8_t piece[PIECE_HEADER + 1] = {FIRST_DISK};
    bytes_put_u64(piece + 1, offset);
    send_bytes(channel, MIGRATE_IMAGE, piece, PIECE_HEADER + length);
}

// Connects `source` to a new target, and offers a machine with one disk.
static struct migration_target *offer_disk(struct channel *source)
{
    const struct migrate_hello hello = {.major = MIGRATE_VERSION_MAJOR,
                                        .minor = MIGRATE_VERSION_MINOR,
                                        .role = MIGRATE_ROLE_CONTROL};
    static struct migrate_description d = {.streams = 1, .disks = {{.size = DISK_SIZE}}};
    static struct migration_target_params params;
    struct migration_target *target;
    struct error err = {0};
    struct byte_writer w;
    int listen_fd;
    listen_here(&params.listen, &listen_fd);
    ck_assert_int_eq(channel_connect(source, -1, &params.listen, 60 * NSEC_PER_SEC, NULL, &err), 0);
    byte_writer_init(&w);
    migrate_hello_encode(&hello, &w);
    channel_send_frame(source, MIGRATE_HELLO, &w);
    machine_config_init(&d.config);
    strcpy(d.config.name, "fake");
    d.config.kernel = strdup("/fake/kernel");
    d.config.memory = 64 << 20;
    d.image_size[0] = 6;
    ck_assert_int_eq(machine_config_add_disk(&d.config, "/fake/disk,ro", &err), 0);
    byte_writer_reset(&w);
    ck_assert_int_eq(migrate_description_encode(&d, &w, &err), 0);
    channel_send_frame(source, MIGRATE_DESCRIBE, &w);
    send_bytes(source, MIGRATE_IMAGE, "\0\0\0\0\0\0\0\0\0kernel", PIECE_HEADER + 6);
    ck_assert_msg(!migration_target_accept(&target, listen_fd, &params, &err), "%s", err.message);
    machine_config_free(&d.config);
    byte_writer_free(&w);
    return target;
}

static const struct {
    uint64_t size;
    bool is_base, is_full;
    int result;
} files[] = {
    {.size = DISK_SIZE},
    {.size = DISK_SIZE + 511}, // a disk's size excludes a partial sector
    {.size = 5000, .is_base = true},
    {.size = 0, .result = -EPROTO},
    {.size = DISK_SIZE - 1, .result = -EPROTO},
    {.size = 2 * DISK_SIZE, .result = -EPROTO},
    {.size = 2 * DISK_SIZE, .is_base = true, .result = -EPROTO},
    {.size = DISK_SIZE, .is_full = true, .result = -ENOSPC},
    {.size = DISK_SIZE, .is_base = true, .is_full = true, .result = -ENOSPC},
};

START_TEST(test_target_limits_the_file)
{
    struct channel source;
    struct migration_target *target = offer_disk(&source);
    const int fd = memfd_create("copy", MFD_CLOEXEC);
    available_bytes = files[_i].is_full ? MARGIN : MARGIN + 1;
    if (files[_i].is_base)
        migration_target_config(target)->disks[0].base = strdup("/fake/base");
    if (files[_i].size)
        send_piece(&source, 0, 1);
    send_piece(&source, files[_i].size, 0);
    ck_assert_int_eq(migration_target_fetch(target, FIRST_DISK, fd), files[_i].result);
    if (files[_i].result == 0)
        ck_assert_int_eq(lseek(fd, 0, SEEK_END), (off_t)files[_i].size);
    close(fd);
    channel_close(&source);
    migration_target_free(target);
}
END_TEST

// ---- a scripted target ----

// The target repeats its request until the source aborts.
static struct fetcher {
    uint8_t request[2];
    size_t length;
    unsigned expected_copies, copies;
    int listen_fd;
} fetchers[] = {
    {.request = {FIRST_DISK}, .length = 1, .expected_copies = 1},
    {.request = {FIRST_DISK}, .length = 2},
    {.length = 0},
    {.request = {0}, .length = 1},
    {.request = {FIRST_DISK + 1}, .length = 1},
    {.request = {FIRST_DISK + 32}, .length = 1},
};

static void *fetcher_main(void *opaque)
{
    struct fetcher *f = opaque;
    struct channel control;
    struct byte_writer frame;
    const uint8_t welcome[] = {MIGRATE_VERSION_MAJOR, 0, MIGRATE_VERSION_MINOR, 0};
    uint32_t type;
    byte_writer_init(&frame);
    channel_adopt(&control, accept(f->listen_fd, NULL, NULL));
    send_bytes(&control, MIGRATE_WELCOME, welcome, sizeof(welcome));
    while (f->copies < 2 && channel_receive_frame(&control, 1 << 20, &type, &frame) == 0 &&
           type != MIGRATE_ABORT) {
        const bool is_end = type == MIGRATE_IMAGE && frame.length == PIECE_HEADER;
        f->copies += is_end;
        if (is_end || type == MIGRATE_DESCRIBE)
            send_bytes(&control, MIGRATE_FETCH, f->request, f->length);
    }
    channel_close(&control);
    byte_writer_free(&frame);
    return NULL;
}

static void keep_on_source(struct source_side *side, enum arbiter_question question)
{
    migration_source_decide(side->source, question, ARBITER_SOURCE);
}

START_TEST(test_source_serves_each_file_once)
{
    struct fetcher *f = &fetchers[_i];
    struct channel_address address;
    struct source_side source;
    pthread_t thread;
    reset_evidence();
    disk_count = 1;
    all_managed = disks_are_copied = true;
    on_source_ask = keep_on_source;
    listen_here(&address, &f->listen_fd);
    pthread_create(&thread, NULL, fetcher_main, f);
    run_source(&source, &address, 1);
    AWAIT_CALL(pthread_join(thread, NULL));
    check_source_goes_on(&source);
    ck_assert_uint_eq(f->copies, f->expected_copies);
    ck_assert_int_eq(source.result, -EPROTO);
    end_source(&source);
    close(f->listen_fd);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("migrate-fetch");
    TCase *tc = tcase_create("migrate-fetch");
    tcase_add_loop_test(tc, test_target_limits_the_file, 0, sizeof(files) / sizeof(files[0]));
    tcase_add_loop_test(tc, test_source_serves_each_file_once, 0,
                        sizeof(fetchers) / sizeof(fetchers[0]));
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
