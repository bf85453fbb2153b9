// The virtio disk on real files, with each cache mode and both I/O engines.
#include <check.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "devices/block/block_image.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_blk_rig.h"

static char path[] = "/tmp/ferry-test-blk-XXXXXX";

static void set_up_file(void)
{
    set_up_machine();
    strcpy(path + sizeof(path) - 7, "XXXXXX");
    int fd = mkstemp(path);
    ck_assert_int_ge(fd, 0);
    ck_assert_int_eq(ftruncate(fd, DISK_SIZE), 0);
    close(fd);
}

static void tear_down_file(void)
{
    tear_down_machine();
    unlink(path);
}

static void open_file(const struct block_file_config *config)
{
    struct error err = {0};
    struct block_backend *backend;
    int fd = block_image_open(path, config, &err);
    ck_assert_msg(fd >= 0, "%s", err.message);
    ck_assert_msg(block_file_create(&backend, fd, path, config, &err) == 0, "%s", err.message);
    make_device(backend, 1);
}

static const struct block_file_config file_configs[] = {
    {.cache = BLOCK_CACHE_WRITEBACK, .engine = BLOCK_ENGINE_SYNC},
    {.cache = BLOCK_CACHE_WRITEBACK, .engine = BLOCK_ENGINE_AUTO},
    {.cache = BLOCK_CACHE_NONE, .engine = BLOCK_ENGINE_SYNC},
    {.cache = BLOCK_CACHE_NONE, .engine = BLOCK_ENGINE_AUTO},
    {.cache = BLOCK_CACHE_UNSAFE, .engine = BLOCK_ENGINE_AUTO},
    // As on a host disk with sectors of 4096 bytes.
    {.cache = BLOCK_CACHE_NONE, .engine = BLOCK_ENGINE_SYNC, .direct_alignment = 4096},
    {.cache = BLOCK_CACHE_NONE, .engine = BLOCK_ENGINE_AUTO, .direct_alignment = 4096},
};

static uint8_t pattern(uint64_t position, unsigned round)
{
    return (uint8_t)(position * 31 + position / 512 * 7 + round);
}

// Random writes of all lengths, many in flight, mirrored in memory; then everything is read back.
START_TEST(file_keeps_what_was_written)
{
    open_file(&file_configs[_i]);
    driver_start(&driver, ALL, 1, 256);
    static uint8_t mirror[DISK_SIZE];
    static struct request requests[256];
    memset(mirror, 0, sizeof(mirror));
    uint64_t memory_start = driver.allocated;
    srandom(7);
    for (unsigned round = 0; round < 30; round++) {
        unsigned in_flight = 0;
        driver.allocated = memory_start;
        uint64_t sector = (uint64_t)random() % 64;
        while (sector < SECTORS && in_flight < 60) { // ascending, so that none overlap
            uint32_t sectors = 1 + (uint32_t)random() % 40;
            if (sectors > SECTORS - sector)
                sectors = (uint32_t)(SECTORS - sector);
            struct request r = prepare(OUT, sector, sectors * SECTOR);
            if (round % 3 == 2) // buffers that O_DIRECT may not like
                r.data = driver_alloc(&driver, sectors * SECTOR + 1, 512) + 1;
            uint8_t *p = driver_hva(&driver, r.data);
            for (uint32_t i = 0; i < sectors * SECTOR; i++)
                mirror[sector * SECTOR + i] = p[i] = pattern(sector * SECTOR + i, round);
            int head = start_request(&r, OUT, sectors * SECTOR);
            ck_assert_int_ge(head, 0);
            requests[head] = r;
            in_flight++;
            sector += sectors + (uint64_t)random() % 20;
        }
        while (in_flight-- > 0) {
            int head = driver_wait_used(&driver, 0, NULL);
            ck_assert_int_ge(head, 0);
            ck_assert_uint_eq(status_of(&requests[head]), OK);
        }
        ck_assert_uint_eq(transfer(FLUSH, 0, 0), OK);
    }
    driver.allocated = memory_start;
    for (unsigned odd = 0; odd < 2; odd++) {
        struct request r = prepare(IN, 0, DISK_SIZE);
        r.data += odd;
        driver.allocated += odd;
        ck_assert_uint_eq(run(&r, IN, DISK_SIZE), OK);
        ck_assert_mem_eq(driver_hva(&driver, r.data), mirror, DISK_SIZE);
        // Written back as it was, immediately.
        r = (struct request){r.header, r.data, r.status, 0};
        bytes_put_u32(driver_hva(&driver, r.header), OUT);
        ck_assert_uint_eq(run(&r, OUT, DISK_SIZE), OK);
    }
    struct request r = prepare(IN, 0, DISK_SIZE);
    ck_assert_uint_eq(run(&r, IN, DISK_SIZE), OK);
    ck_assert_mem_eq(driver_hva(&driver, r.data), mirror, DISK_SIZE);
}
END_TEST

// Bytes that are this process's own now, as RLIMIT_DATA counts them.
static rlim_t own_memory(void)
{
    char line[128];
    unsigned long kib = 0;
    FILE *status = fopen("/proc/self/status", "re");
    while (fgets(line, sizeof(line), status) && sscanf(line, "VmData: %lu kB", &kib) != 1)
        ;
    fclose(status);
    return (rlim_t)kib * 1024;
}

// Buffers that O_DIRECT doesn't like are no reason to take as much memory as the guest asks for.
START_TEST(long_requests_take_little_memory)
{
    enum { PIECES = 16, PIECE = 8 << 20, SPARE = 32 << 20 };
    struct driver_segment segments[PIECES + 2];
    struct rlimit old, limit;
    ck_assert_int_eq(truncate(path, PIECES * PIECE), 0);
    open_file(&file_configs[_i]);
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    uint64_t header = driver_alloc(&driver, 16, 16), status = driver_alloc(&driver, 1, 1);
    uint64_t data = (32 << 20) + 1;
    memset(driver_hva(&driver, header), 0, 16);
    segments[0] = (struct driver_segment){header, 16};
    for (unsigned i = 0; i < PIECES; i++)
        segments[1 + i] = (struct driver_segment){data, PIECE};
    segments[PIECES + 1] = (struct driver_segment){status, 1};
    ck_assert_int_eq(getrlimit(RLIMIT_DATA, &old), 0);
    limit = (struct rlimit){own_memory() + SPARE, old.rlim_max};
    ck_assert_int_eq(setrlimit(RLIMIT_DATA, &limit), 0);
    *(uint8_t *)driver_hva(&driver, status) = 0xee;
    driver_request(&driver, 0, segments, 1, PIECES + 1);
    ck_assert_int_eq(setrlimit(RLIMIT_DATA, &old), 0);
    ck_assert_uint_eq(*(uint8_t *)driver_hva(&driver, status), OK);
}
END_TEST

START_TEST(file_zeroes_and_discards)
{
    open_file(&file_configs[_i]);
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    struct request r = prepare(OUT, 0, DISK_SIZE);
    memset(driver_hva(&driver, r.data), 0x77, DISK_SIZE);
    ck_assert_uint_eq(run(&r, OUT, DISK_SIZE), OK);
    ck_assert_uint_eq(range_request(WRITE_ZEROES, 8, 16, 0, 16), OK);
    ck_assert_uint_eq(range_request(WRITE_ZEROES, 64, 512, 1, 16), OK);
    ck_assert_uint_eq(range_request(DISCARD, 1024, 512, 0, 16), OK);
    r = prepare(IN, 0, DISK_SIZE);
    ck_assert_uint_eq(run(&r, IN, DISK_SIZE), OK);
    const uint8_t *p = driver_hva(&driver, r.data);
    ck_assert_uint_eq(p[8 * SECTOR - 1], 0x77);
    ck_assert_uint_eq(p[24 * SECTOR], 0x77);
    for (unsigned i = 8 * SECTOR; i < 24 * SECTOR; i++)
        ck_assert_uint_eq(p[i], 0);
    for (unsigned i = 64 * SECTOR; i < 576 * SECTOR; i++)
        ck_assert_uint_eq(p[i], 0);
    struct stat st;
    ck_assert_int_eq(stat(path, &st), 0);
    ck_assert_int_eq(st.st_size, DISK_SIZE);
}
END_TEST

// What the host's disk needs is no matter of the guest's: its partitions would move.
START_TEST(sectors_are_the_images)
{
    struct stat st;
    ck_assert_int_eq(truncate(path, DISK_SIZE + 3 * SECTOR), 0);
    open_file(&file_configs[_i]);
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    ck_assert_uint_eq(fake_machine_read(&machine, driver.device, 8), SECTORS + 3);
    ck_assert_uint_eq(fake_machine_read(&machine, driver.device + 20, 4), SECTOR);
    // The last sector, behind which the image ends in the middle of a host's sector.
    struct request r = prepare(OUT, SECTORS + 2, SECTOR);
    memset(driver_hva(&driver, r.data), 0x5a, SECTOR);
    ck_assert_uint_eq(run(&r, OUT, SECTOR), OK);
    ck_assert_uint_eq(transfer(FLUSH, 0, 0), OK);
    ck_assert_int_eq(stat(path, &st), 0);
    ck_assert_int_eq(st.st_size, DISK_SIZE + 3 * SECTOR);
    r = prepare(IN, SECTORS + 1, 2 * SECTOR);
    ck_assert_uint_eq(run(&r, IN, 2 * SECTOR), OK);
    const uint8_t *p = driver_hva(&driver, r.data);
    ck_assert_uint_eq(p[SECTOR - 1], 0);
    ck_assert_uint_eq(p[SECTOR], 0x5a);
    ck_assert_uint_eq(p[2 * SECTOR - 1], 0x5a);
}
END_TEST

// A file that became shorter: reads beyond its end fail, they don't hang.
START_TEST(file_cut_short)
{
    open_file(&file_configs[_i]);
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    ck_assert_int_eq(truncate(path, DISK_SIZE / 2), 0);
    ck_assert_uint_eq(transfer(IN, SECTORS - 1, SECTOR), IOERR);
    ck_assert_uint_eq(transfer(IN, SECTORS / 2 - 1, 2 * SECTOR), IOERR);
    ck_assert_uint_eq(transfer(IN, 0, SECTOR), OK);
}
END_TEST

START_TEST(file_grows_at_run_time)
{
    open_file(&file_configs[_i]);
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    ck_assert_uint_eq(transfer(IN, SECTORS, SECTOR), IOERR);
    ck_assert_int_eq(truncate(path, 2 * DISK_SIZE), 0);
    ck_assert_int_eq(virtio_blk_refresh_size(blk, NULL), 0);
    ck_assert(driver_wait_vector(&driver, 0, DRIVER_TIMEOUT_MS));
    ck_assert_uint_eq(fake_machine_read(&machine, driver.device, 8), 2 * SECTORS);
    ck_assert_uint_eq(transfer(OUT, 2 * SECTORS - 1, SECTOR), OK);
}
END_TEST

START_TEST(read_only_file)
{
    struct block_file_config config = file_configs[_i];
    config.read_only = true;
    open_file(&config);
    ck_assert(driver_offered(&driver) & F_RO);
    ck_assert(!(driver_offered(&driver) & F_DISCARD));
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    ck_assert_uint_eq(transfer(IN, 0, SECTOR), OK);
    ck_assert_uint_eq(transfer(OUT, 0, SECTOR), IOERR);
    ck_assert_uint_eq(range_request(WRITE_ZEROES, 0, 8, 0, 16), UNSUPP);
    ck_assert_uint_eq(transfer(FLUSH, 0, 0), OK);
}
END_TEST

static Suite *make_suite(void)
{
    enum { FILES = sizeof(file_configs) / sizeof(file_configs[0]) };
    Suite *s = suite_create("virtio-blk-files");
    TCase *t = tcase_create("files");
    tcase_add_checked_fixture(t, set_up_file, tear_down_file);
    tcase_add_loop_test(t, file_keeps_what_was_written, 0, FILES);
    tcase_add_loop_test(t, long_requests_take_little_memory, 0, FILES);
    tcase_add_loop_test(t, file_zeroes_and_discards, 0, FILES);
    tcase_add_loop_test(t, sectors_are_the_images, 0, FILES);
    tcase_add_loop_test(t, file_cut_short, 0, FILES);
    tcase_add_loop_test(t, file_grows_at_run_time, 0, FILES);
    tcase_add_loop_test(t, read_only_file, 0, FILES);
    suite_add_tcase(s, t);
    return s;
}

int main(void)
{
    return run_suite(make_suite());
}
