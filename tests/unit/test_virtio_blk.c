// The virtio disk's requests, errors and limits, with a backend in memory.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "devices/block/change_map.h"
#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_blk.h"
#include "tests/unit/await.h"
#include "tests/unit/fake_block.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_blk_rig.h"

static struct fake_block disk;

static void set_up(void)
{
    set_up_machine();
    fake_block_init(&disk, DISK_SIZE);
    make_device(&disk.backend, 1);
}

static void tear_down(void)
{
    tear_down_machine();
    ck_assert(disk.destroyed);
    fake_block_free(&disk);
}

START_TEST(reads_and_writes)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    struct request r = prepare(OUT, 5, 1024);
    memset(driver_hva(&driver, r.data), 0xab, 1024);
    ck_assert_uint_eq(run(&r, OUT, 1024), OK);
    ck_assert_uint_eq(r.used, 1);
    ck_assert_uint_eq(disk.bytes[5 * SECTOR - 1], 0);
    ck_assert_uint_eq(disk.bytes[5 * SECTOR], 0xab);
    ck_assert_uint_eq(disk.bytes[7 * SECTOR - 1], 0xab);
    ck_assert_uint_eq(disk.bytes[7 * SECTOR], 0);
    r = prepare(IN, 6, 1024);
    ck_assert_uint_eq(run(&r, IN, 1024), OK);
    ck_assert_uint_eq(r.used, 1025);
    ck_assert_uint_eq(*((uint8_t *)driver_hva(&driver, r.data) + 511), 0xab);
    ck_assert_uint_eq(*((uint8_t *)driver_hva(&driver, r.data) + 512), 0);
    ck_assert_uint_eq(transfer(FLUSH, 0, 0), OK);
    ck_assert_uint_eq(disk.operations[BLOCK_FLUSH], 1);
    struct virtio_queue_counters c;
    fake_machine_settle(&machine);
    ck_assert(virtio_device_counters(blk, 0, &c));
    ck_assert_uint_eq(c.requests, 3);
    ck_assert_uint_eq(c.bytes, 2048);
}
END_TEST

// Headers, data and status may lie in any segments (2.7.4.2): here every one byte.
START_TEST(any_framing)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE * 4);
    enum { OUTS = 16, INS = 33 };
    struct driver_segment segments[OUTS + INS];
    uint64_t header = driver_alloc(&driver, 16, 16);
    memset(driver_hva(&driver, header), 0, 16);
    for (unsigned i = 0; i < OUTS; i++)
        segments[i] = (struct driver_segment){header + i, 1};
    uint64_t data = driver_alloc(&driver, 513, 512);
    for (unsigned i = 0; i < INS; i++) // 32 pieces of 16 bytes; the last takes the status as well
        segments[OUTS + i] = (struct driver_segment){data + 16 * i, i < 32 ? 16 : 1};
    for (unsigned i = 0; i < 512; i++)
        disk.bytes[i] = (uint8_t)(i * 7);
    ck_assert_uint_eq(driver_request(&driver, 0, segments, OUTS, INS), 513);
    ck_assert_mem_eq(driver_hva(&driver, data), disk.bytes, 512);
    ck_assert_uint_eq(*((uint8_t *)driver_hva(&driver, data) + 512), OK);
    // And by an indirect table.
    int head = driver_add(&driver, 0, segments, OUTS, INS, true);
    driver_kick(&driver, 0);
    ck_assert_int_eq(driver_wait_used(&driver, 0, NULL), head);
}
END_TEST

START_TEST(ranges_are_checked)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    static const struct {
        uint64_t sector;
        uint32_t length;
        uint8_t status;
    } cases[] = {
        {0, DISK_SIZE, OK},
        {SECTORS - 1, SECTOR, OK},
        {SECTORS, 0, OK},
        {SECTORS, SECTOR, IOERR},
        {SECTORS - 1, 2 * SECTOR, IOERR},
        {UINT64_MAX, SECTOR, IOERR},
        {UINT64_MAX / SECTOR, SECTOR, IOERR},
        {UINT64_MAX / SECTOR + 1, SECTOR, IOERR}, // 0 when multiplied without care
        {UINT64_C(1) << 55, SECTOR, IOERR},
        {0, SECTOR + 1, IOERR},
        {0, 1, IOERR},
    };
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        ck_assert_uint_eq(transfer(IN, cases[i].sector, cases[i].length), cases[i].status);
        ck_assert_uint_eq(transfer(OUT, cases[i].sector, cases[i].length), cases[i].status);
    }
}
END_TEST

START_TEST(discard_and_write_zeroes)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    memset(disk.bytes, 0xff, DISK_SIZE);
    ck_assert_uint_eq(range_request(WRITE_ZEROES, 1, 2, 1, 16), OK);
    ck_assert_uint_eq(disk.bytes[SECTOR - 1], 0xff);
    ck_assert_uint_eq(disk.bytes[SECTOR], 0);
    ck_assert_uint_eq(disk.bytes[3 * SECTOR], 0xff);
    ck_assert_uint_eq(range_request(DISCARD, 8, 8, 0, 16), OK);
    ck_assert_uint_eq(disk.operations[BLOCK_DISCARD], 1);
    static const struct {
        uint32_t type;
        uint64_t sector;
        uint32_t sectors, flags, length;
        uint8_t status;
    } cases[] = {
        {DISCARD, 0, 8, 1, 16, UNSUPP}, // unmap is reserved there
        {DISCARD, 0, 8, 2, 16, UNSUPP},
        {WRITE_ZEROES, 0, 8, 2, 16, UNSUPP},
        {WRITE_ZEROES, 0, 8, 0x80000001, 16, UNSUPP},
        {DISCARD, SECTORS, 1, 0, 16, IOERR},
        {DISCARD, SECTORS - 1, 2, 0, 16, IOERR},
        {WRITE_ZEROES, UINT64_MAX, UINT32_MAX, 0, 16, IOERR},
        {WRITE_ZEROES, UINT64_MAX - 7, 8, 0, 16, IOERR}, // the sum wraps
        {WRITE_ZEROES, UINT64_C(1) << 55, 1, 0, 16, IOERR},
        {DISCARD, 0, UINT32_MAX, 0, 16, IOERR},
        {DISCARD, 0, 8, 0, 15, IOERR},
        {DISCARD, 0, 8, 0, 17, IOERR},
        {DISCARD, 0, 8, 0, 32, IOERR}, // one range was offered
        {DISCARD, 0, 8, 0, 0, IOERR},
        {DISCARD, SECTORS, 0, 0, 16, OK},
    };
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++)
        ck_assert_msg(range_request(cases[i].type, cases[i].sector, cases[i].sectors,
                                    cases[i].flags, cases[i].length) == cases[i].status,
                      "case %u", i);
}
END_TEST

// For backups and for migrations. A request that fails may have been done in part.
START_TEST(each_kind_of_write_is_marked)
{
    enum { PER_BLOCK = DIRTY_BLOCK_SIZE / SECTOR };
    struct change_map *map = change_map_create(DISK_SIZE);
    struct block_changes to_copy, to_back_up;
    ck_assert(!block_changes_init(&to_copy, DISK_SIZE) &&
              !block_changes_init(&to_back_up, DISK_SIZE));
    disk.backend.changes = &to_copy;
    disk.failure = _i ? -EIO : 0;
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    virtio_blk_set_change_map(blk, map, 0);
    transfer(OUT, 2 * PER_BLOCK - 1, 2 * SECTOR);
    range_request(DISCARD, 4 * PER_BLOCK, 2 * PER_BLOCK, 0, 16);
    range_request(WRITE_ZEROES, 8 * PER_BLOCK, 2 * PER_BLOCK, 0, 16);
    range_request(WRITE_ZEROES, 12 * PER_BLOCK, 2 * PER_BLOCK, 1, 16);
    transfer(IN, 20 * PER_BLOCK, SECTOR);
    transfer(FLUSH, 0, 0);
    virtio_blk_set_change_map(blk, NULL, 0);
    disk.backend.changes = NULL;
    change_map_collect(map, 1, &to_back_up);
    ck_assert_uint_eq(block_changes_take(&to_copy, 0), 0x3336);
    ck_assert_uint_eq(block_changes_take(&to_back_up, 0), 0x3336);
    block_changes_free(&to_copy);
    block_changes_free(&to_back_up);
    change_map_free(map);
}
END_TEST

START_TEST(features_that_were_not_taken_are_not_served)
{
    driver_start(&driver, ALL & ~F_DISCARD, 1, QUEUE_SIZE);
    ck_assert_uint_eq(range_request(DISCARD, 0, 8, 0, 16), UNSUPP);
}
END_TEST

START_TEST(identity_is_answered)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    struct request r = prepare(GET_ID, 0, 20);
    ck_assert_uint_eq(run(&r, GET_ID, 20), OK);
    ck_assert_mem_eq(driver_hva(&driver, r.data), "a serial of many byt", 20);
    ck_assert_uint_eq(r.used, 21);
    r = prepare(GET_ID, 0, 8); // a smaller buffer
    memset(driver_hva(&driver, r.data), 0x11, 20);
    ck_assert_uint_eq(run(&r, GET_ID, 8), OK);
    ck_assert_mem_eq(driver_hva(&driver, r.data), "a serial", 8);
    r = prepare(GET_ID, 0, 64); // a larger buffer: the rest isn't touched and not promised
    ck_assert_uint_eq(run(&r, GET_ID, 64), OK);
    ck_assert_uint_eq(r.used, 20);
}
END_TEST

START_TEST(unknown_types_are_unsupported)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    static const uint32_t types[] = {2, 3, 5, 7, 9, 10, 12, 14, 15, 0x80000000, UINT32_MAX};
    for (unsigned i = 0; i < sizeof(types) / sizeof(types[0]); i++) {
        ck_assert_uint_eq(transfer(types[i], 0, 512), UNSUPP);
        ck_assert_uint_eq(transfer(types[i], 0, 0), UNSUPP);
    }
}
END_TEST

START_TEST(host_errors_reach_the_guest)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    static const int errors[] = {-EIO, -ENOSPC, -EINVAL, -ENOMEM};
    for (unsigned i = 0; i < sizeof(errors) / sizeof(errors[0]); i++) {
        disk.failure = errors[i];
        ck_assert_uint_eq(transfer(IN, 0, 512), IOERR);
        ck_assert_uint_eq(transfer(OUT, 0, 512), IOERR);
        ck_assert_uint_eq(transfer(FLUSH, 0, 0), IOERR);
    }
    disk.failure = -EOPNOTSUPP;
    ck_assert_uint_eq(range_request(WRITE_ZEROES, 0, 8, 0, 16), UNSUPP);
    disk.failure = 0;
    ck_assert_uint_eq(transfer(OUT, 0, 512), OK);
    ck_assert_uint_eq(driver_status(&driver) & VIRTIO_CONFIG_S_NEEDS_RESET, 0);
}
END_TEST

START_TEST(writes_are_stable_without_flush)
{
    driver_start(&driver, ALL & ~F_FLUSH, 1, QUEUE_SIZE);
    ck_assert_uint_eq(transfer(OUT, 0, 512), OK);
    ck_assert_uint_eq(disk.operations[BLOCK_FLUSH], 1);
    ck_assert_uint_eq(range_request(WRITE_ZEROES, 0, 8, 0, 16), OK);
    ck_assert_uint_eq(disk.operations[BLOCK_FLUSH], 2);
    ck_assert_uint_eq(transfer(IN, 0, 512), OK);
    ck_assert_uint_eq(disk.operations[BLOCK_FLUSH], 2);
}
END_TEST

// Completes the oldest request in flight with the result that `opaque` points to.
static void complete_oldest(void *opaque)
{
    struct block_request **last = &disk.held;
    while ((*last)->next)
        last = &(*last)->next;
    struct block_request *request = *last;
    *last = NULL;
    disk.held_count--;
    request->result = *(int *)opaque;
    disk.backend.completed(disk.backend.opaque, request);
    disk.backend.settled(disk.backend.opaque);
}

static void complete_with(int result)
{
    fake_machine_settle(&machine);
    ck_assert_uint_gt(disk.held_count, 0);
    io_thread_call(machine.thread, complete_oldest, &result);
}

static void ignore_missing_space(void *opaque)
{
}

// If the first flush fails, it may have dropped any of the writes, even if only space was missing.
START_TEST(write_through_waits_for_a_flush)
{
    const int first_flush = (int[]){0, -EIO, -ENOSPC}[_i];
    struct request writes[3];
    tear_down();
    write_through = true;
    set_up();
    write_through = false;
    disk.hold = true;
    disk.backend.no_space = ignore_missing_space;
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    for (unsigned i = 0; i < 3; i++) {
        writes[i] = prepare(OUT, i, SECTOR);
        start_request(&writes[i], OUT, SECTOR);
    }
    for (unsigned i = 0; i < 3; i++)
        complete_with(0);
    ck_assert_uint_eq(virtio_blk_waiting(blk), 3);
    ck_assert_uint_eq(disk.operations[BLOCK_FLUSH], 1);
    complete_with(first_flush);
    ck_assert_uint_eq(virtio_blk_waiting(blk), 2);
    complete_with(0);
    for (unsigned i = 0; i < 3; i++)
        ck_assert_uint_eq(status_of(&writes[i]), first_flush ? IOERR : OK);
}
END_TEST

START_TEST(flush_that_kept_its_data_waits_for_space)
{
    disk.hold = true;
    disk.backend.no_space = ignore_missing_space;
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    const struct request flush = prepare(FLUSH, 0, 0);
    start_request(&flush, FLUSH, 0);
    fake_machine_settle(&machine);
    disk.held->kept_data = true;
    complete_with(-EDQUOT);
    ck_assert_uint_eq(virtio_blk_waiting(blk), 1);
    blk->ops->quiesce(blk);
    ck_assert_uint_eq(status_of(&flush), OK);
}
END_TEST

START_TEST(request_without_status_breaks_the_queue)
{
    const struct driver_segment header = {driver_alloc(&driver, 16, 16), 16};
    const struct driver_segment status = {driver_alloc(&driver, 16, 16), 16};
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    if (_i == 0) // nothing writable
        driver_add(&driver, 0, &header, 1, 0, false);
    else // no header
        driver_add(&driver, 0, &status, 0, 1, false);
    driver_kick(&driver, 0);
    ck_assert(driver_wait_vector(&driver, 0, DRIVER_TIMEOUT_MS));
    ck_assert(driver_status(&driver) & VIRTIO_CONFIG_S_NEEDS_RESET);
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    ck_assert_uint_eq(transfer(IN, 0, 512), OK);
}
END_TEST

// More requests than the device keeps in flight: the rest waits in the ring and isn't forgotten.
START_TEST(deep_queues_are_served_in_the_end)
{
    blk->ops->destroy(blk);
    disk.hold = true;
    make_device(&disk.backend, 4);
    driver_start(&driver, ALL, 4, 256);
    uint64_t header = driver_alloc(&driver, 16, 16);
    memset(driver_hva(&driver, header), 0, 16);
    const struct driver_segment segments[] = {{header, 16}, {driver_alloc(&driver, 1, 1), 1}};
    for (unsigned queue = 0; queue < 4; queue++) {
        while (driver_add(&driver, queue, segments, 1, 1, false) >= 0)
            ;
        fake_machine_write(&machine, driver.queues[queue].notify_address, 2, queue);
    }
    unsigned waiting = 4 * 128;
    AWAIT_WHILE (waiting > 0) {
        fake_machine_settle(&machine);
        io_thread_call(machine.thread, fake_block_release, &disk);
        for (unsigned queue = 0; queue < 4; queue++)
            while (driver_take_used(&driver, queue, NULL) >= 0)
                waiting--;
    }
    ck_assert_uint_le(disk.held_most, 256);
    ck_assert_uint_gt(disk.held_most, 128);
}
END_TEST

// A chain may ask for 4 GiB, by descriptors that lie on one another: what waits for all requests in
// flight would wait for hundreds of those.
START_TEST(bytes_in_flight_are_limited)
{
    enum { REQUESTS = 8, PIECES = 3, PIECE = 16 << 20 };
    const uint64_t data = 32 << 20;
    blk->ops->destroy(blk);
    fake_block_free(&disk);
    fake_block_init(&disk, (uint64_t)PIECES * PIECE);
    disk.hold = true;
    make_device(&disk.backend, 1);
    driver_start(&driver, ALL, 1, 64);
    uint64_t header = driver_alloc(&driver, 16, 16);
    memset(driver_hva(&driver, header), 0, 16);
    const struct driver_segment segments[] = {{header, 16},
                                              {data, PIECE},
                                              {data, PIECE},
                                              {data, PIECE},
                                              {driver_alloc(&driver, 1, 1), 1}};
    for (unsigned i = 0; i < REQUESTS; i++) {
        ck_assert_int_ge(driver_add(&driver, 0, segments, 1, PIECES + 1, false), 0);
        driver_kick(&driver, 0);
    }
    for (unsigned done = 0; done < REQUESTS;) {
        fake_machine_settle(&machine);
        io_thread_call(machine.thread, fake_block_release, &disk);
        while (driver_take_used(&driver, 0, NULL) >= 0)
            done++;
    }
    ck_assert_uint_eq(disk.held_most, 3); // the third one passed 128 MiB
}
END_TEST

// A paused machine loses its lease, gets it back, and is reset. Later writes of the old system
// would damage the new one.
START_TEST(reset_after_a_lost_lease)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    disk.hold = disk.lost = true;
    struct request r = prepare(IN, 0, 512);
    start_request(&r, IN, 512);
    fake_machine_settle(&machine);
    blk->ops->quiesce(blk);
    ck_assert_uint_eq(disk.held_count, 1);
    disk.lost = false;
    driver_reset(&driver);
    ck_assert_uint_eq(disk.held_count, 0);
}
END_TEST

START_TEST(reset_while_reads_are_in_flight)
{
    disk.hold = true;
    for (unsigned i = 0; i < 20; i++) {
        driver_start(&driver, ALL, 1, QUEUE_SIZE);
        for (unsigned n = 0; n < 8; n++) {
            struct request r = prepare(IN, n, 512);
            start_request(&r, IN, 512);
        }
        driver_reset(&driver);
        ck_assert_uint_eq(disk.held_count, 0);
    }
}
END_TEST

// Of a read that failed anything may have been written, so all of it is marked; the used length
// promises nothing.
START_TEST(failed_reads_are_marked)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    static uint64_t bits[64 << 20 >> 12 >> 6];
    disk.failure = -EIO;
    struct request r = prepare(IN, 0, 8192);
    guest_memory_log_start(&machine.memory);
    ck_assert_uint_eq(run(&r, IN, 8192), IOERR);
    ck_assert_uint_eq(r.used, 0);
    ck_assert_uint_eq(virtio_blk_errors(blk), 1);
    guest_memory_log_take(&machine.memory, 0, bits);
    for (uint64_t page = r.data >> 12; page <= (r.data + 8191) >> 12; page++)
        ck_assert(bits[page / 64] >> (page % 64) & 1);
}
END_TEST

// Runs a request, and returns the lasting error that the disk would report an hour later.
static int error_after(uint32_t type, uint64_t sector, int failure)
{
    const uint64_t hour_ns = 3600 * NSEC_PER_SEC;
    const uint32_t length = type == FLUSH ? 0 : SECTOR;
    struct request r = prepare(type, sector, length);
    disk.failure = failure;
    run(&r, type, length);
    ck_assert_int_eq(virtio_blk_lasting_error(blk, clock_monotonic_ns(), hour_ns), 0);
    ck_assert_uint_eq(virtio_device_oldest_request(blk), UINT64_MAX);
    return virtio_blk_lasting_error(blk, clock_monotonic_ns() + hour_ns, hour_ns);
}

START_TEST(storage_errors_last_until_the_same_operation_succeeds)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    ck_assert_int_eq(error_after(OUT, SECTORS, 0), 0); // beyond the end of the disk
    ck_assert_int_eq(error_after(OUT, 0, -EINVAL), 0);
    ck_assert_int_eq(error_after(IN, 0, -EIO), 0); // a read error expires
    ck_assert_int_eq(error_after(OUT, 0, -ESTALE), ESTALE);
    ck_assert_int_eq(error_after(IN, 0, 0), ESTALE);
    ck_assert_int_eq(error_after(FLUSH, 0, -EIO), EIO);
    ck_assert_int_eq(error_after(OUT, 0, 0), EIO);
    ck_assert_int_eq(error_after(FLUSH, 0, 0), 0);
}
END_TEST

START_TEST(intermittent_errors_are_reported)
{
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    const uint64_t start = clock_monotonic_ns();
    error_after(OUT, 0, -EIO);
    error_after(OUT, 0, -EIO);
    error_after(OUT, 0, 0);
    ck_assert_int_eq(virtio_blk_lasting_error(blk, start, 1), EIO);
}
END_TEST

START_TEST(configuration_tells_the_topology)
{
    uint64_t c = driver.device;
    ck_assert_uint_eq(fake_machine_read(&machine, c, 8), SECTORS);
    ck_assert_uint_eq(fake_machine_read(&machine, c + 12, 4), 254);
    ck_assert_uint_eq(fake_machine_read(&machine, c + 20, 4), 512);
    ck_assert_uint_eq(fake_machine_read(&machine, c + 24, 1), 3);
    ck_assert_uint_eq(fake_machine_read(&machine, c + 34, 2), 1);
    ck_assert_uint_eq(fake_machine_read(&machine, c + 40, 4), 1);
    ck_assert_uint_eq(driver_offered(&driver) & (F_RO | F_MQ), 0);
}
END_TEST

START_TEST(latencies_are_counted)
{
    struct latency_snapshot reads, writes, flushes;
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    for (unsigned i = 0; i < 7; i++)
        ck_assert_uint_eq(transfer(IN, 0, 512), OK);
    ck_assert_uint_eq(transfer(OUT, 0, 512), OK);
    ck_assert_uint_eq(transfer(FLUSH, 0, 0), OK);
    ck_assert_uint_eq(transfer(IN, SECTORS, 512), IOERR); // never reached the backend
    fake_machine_settle(&machine);
    virtio_blk_latency(blk, VIRTIO_BLK_READS, &reads);
    virtio_blk_latency(blk, VIRTIO_BLK_WRITES, &writes);
    virtio_blk_latency(blk, VIRTIO_BLK_FLUSHES, &flushes);
    ck_assert_uint_eq(reads.count, 7);
    ck_assert_uint_gt(reads.total_ns, 0);
    ck_assert_uint_eq(writes.count, 1);
    ck_assert_uint_eq(flushes.count, 1);
}
END_TEST

// A large request at a byte a second is let go, and the next one waits for an hour: until the
// limits change, over a pause as well.
START_TEST(limits_hold_requests_back)
{
    const struct rate_limits slow = {.bytes_per_second = 1, .burst_ns = 1000000};
    const struct rate_limits none = {0};
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    ck_assert_int_eq(virtio_blk_set_limits(blk, &slow), 0);
    ck_assert_uint_eq(transfer(IN, 0, 8 * SECTOR), OK); // let go, and 4095 s owed
    struct request waits = prepare(OUT, 7, SECTOR);
    int head = start_request(&waits, OUT, SECTOR);
    AWAIT(virtio_blk_throttled(blk) != 0);
    ck_assert_int_eq(driver_take_used(&driver, 0, NULL), -1);
    blk->ops->quiesce(blk);
    ck_assert_int_eq(driver_take_used(&driver, 0, NULL), -1);
    blk->ops->resume(blk);
    AWAIT(virtio_blk_throttled(blk) >= 2);
    ck_assert_uint_eq(status_of(&waits), 0xee);
    ck_assert_int_eq(virtio_blk_set_limits(blk, &none), 0);
    ck_assert_int_eq(driver_wait_used(&driver, 0, &waits.used), head);
    ck_assert_uint_eq(status_of(&waits), OK);
    ck_assert_uint_eq(transfer(IN, 0, SECTOR), OK);
}
END_TEST

START_TEST(reset_while_requests_wait_for_limits)
{
    const struct rate_limits slow = {.bytes_per_second = 1, .burst_ns = 1000000};
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    ck_assert_int_eq(virtio_blk_set_limits(blk, &slow), 0);
    ck_assert_uint_eq(transfer(OUT, 0, 8 * SECTOR), OK);
    struct request waits = prepare(OUT, 7, SECTOR);
    start_request(&waits, OUT, SECTOR);
    AWAIT(virtio_blk_throttled(blk) != 0);
    driver_reset(&driver);
    ck_assert_uint_eq(status_of(&waits), 0xee);
    // Who starts anew owes what was done before.
    driver_start(&driver, ALL, 1, QUEUE_SIZE);
    waits = prepare(OUT, 7, SECTOR);
    start_request(&waits, OUT, SECTOR);
    AWAIT(virtio_blk_throttled(blk) >= 2);
    ck_assert_uint_eq(status_of(&waits), 0xee);
}
END_TEST

START_TEST(latency_buckets)
{
    static const struct {
        uint64_t ns;
        unsigned bucket;
    } cases[] = {{0, 0},           {999, 0},         {1000, 1},       {1999, 1},
                 {2000, 2},        {3999, 2},        {4000, 3},       {1000000, 10},
                 {4194303999, 22}, {4194304000, 23}, {UINT64_MAX, 23}};
    static struct latency latency;
    struct latency_snapshot s;
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++)
        ck_assert_uint_eq(latency_bucket(cases[i].ns), cases[i].bucket);
    for (unsigned i = 0; i < 99; i++)
        latency_record(&latency, 3000, 512);
    latency_record(&latency, 500000, 512);
    latency_read(&latency, &s);
    ck_assert_uint_eq(s.count, 100);
    ck_assert_uint_eq(s.buckets[2], 99);
    ck_assert_uint_eq(s.buckets[9], 1);
}
END_TEST

static Suite *make_suite(void)
{
    Suite *s = suite_create("virtio-blk");
    TCase *t = tcase_create("requests");
    tcase_add_checked_fixture(t, set_up, tear_down);
    tcase_add_test(t, reads_and_writes);
    tcase_add_test(t, any_framing);
    tcase_add_test(t, ranges_are_checked);
    tcase_add_test(t, discard_and_write_zeroes);
    tcase_add_loop_test(t, each_kind_of_write_is_marked, 0, 2);
    tcase_add_test(t, features_that_were_not_taken_are_not_served);
    tcase_add_test(t, identity_is_answered);
    tcase_add_test(t, unknown_types_are_unsupported);
    tcase_add_test(t, host_errors_reach_the_guest);
    tcase_add_test(t, writes_are_stable_without_flush);
    tcase_add_loop_test(t, write_through_waits_for_a_flush, 0, 3);
    tcase_add_test(t, flush_that_kept_its_data_waits_for_space);
    tcase_add_loop_test(t, request_without_status_breaks_the_queue, 0, 2);
    tcase_add_test(t, deep_queues_are_served_in_the_end);
    tcase_add_test(t, bytes_in_flight_are_limited);
    tcase_add_test(t, reset_while_reads_are_in_flight);
    tcase_add_test(t, reset_after_a_lost_lease);
    tcase_add_test(t, failed_reads_are_marked);
    tcase_add_test(t, configuration_tells_the_topology);
    tcase_add_test(t, storage_errors_last_until_the_same_operation_succeeds);
    tcase_add_test(t, intermittent_errors_are_reported);
    tcase_add_test(t, latencies_are_counted);
    tcase_add_test(t, latency_buckets);
    tcase_add_test(t, limits_hold_requests_back);
    tcase_add_test(t, reset_while_requests_wait_for_limits);
    suite_add_tcase(s, t);
    return s;
}

int main(void)
{
    return run_suite(make_suite());
}
