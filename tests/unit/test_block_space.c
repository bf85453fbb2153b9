// Disks whose host has no space left: the guest's writes wait for some, and none gets an error.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/mount.h>
#include <unistd.h>

#include "devices/block/block_image.h"
#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_blk.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/virtio_driver.h"

enum {
    SLOT = 2,
    QUEUE_SIZE = 128,
    WRITE = 1, // the request's type
    REQUESTS = 32,
    LENGTH = 128 << 10,
    DISK_SIZE = REQUESTS * LENGTH,
    HEADER = 16,
    NO_STATUS = 0xff,
};

#define PLACE "/tmp"
#define PATH  PLACE "/disk"

static struct fake_machine machine;
static struct device *blk;
static struct block_backend *backend;
static struct virtio_driver driver;
static atomic_uint missing;
static uint64_t data[REQUESTS], statuses[REQUESTS]; // addresses

static void no_space(void *opaque)
{
    atomic_fetch_add(&missing, 1);
}

// Only this process sees the small file system.
static bool make_place(void)
{
    return unshare(CLONE_NEWNS) == 0 && mount(NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL) == 0 &&
           mount("none", PLACE, "tmpfs", 0, "size=1M") == 0;
}

static void make_disk(enum block_engine engine)
{
    const struct virtio_environment env = {.machine = &machine.bus,
                                           .pci = &machine.pci,
                                           .io_thread = machine.thread,
                                           .id = "disk0",
                                           .slot = SLOT};
    const struct block_file_config config = {.engine = engine};
    struct error err = {0};
    int fd = open(PATH, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    ck_assert(fd >= 0 && ftruncate(fd, DISK_SIZE) == 0);
    ck_assert_msg(block_file_create(&backend, fd, PATH, &config, &err) == 0, "%s", err.message);
    backend->no_space = no_space;
    const struct virtio_blk_options options = {.backend = backend};
    ck_assert_msg(virtio_blk_create(&blk, &env, &options, &err) == 0, "%s", err.message);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    blk->ops->reset(blk);
    driver_open(&driver, &machine, SLOT);
    driver_start(&driver, UINT64_MAX, 1, QUEUE_SIZE);
}

static void write_all(void)
{
    for (unsigned i = 0; i < REQUESTS; i++) {
        uint64_t header = driver_alloc(&driver, HEADER, 16);
        data[i] = driver_alloc(&driver, LENGTH, 4096);
        statuses[i] = driver_alloc(&driver, 1, 1);
        memset(driver_hva(&driver, header), 0, HEADER);
        *(uint32_t *)driver_hva(&driver, header) = WRITE;
        *(uint64_t *)driver_hva(&driver, header + 8) = (uint64_t)i * LENGTH / 512;
        memset(driver_hva(&driver, data[i]), (int)i + 1, LENGTH);
        *(uint8_t *)driver_hva(&driver, statuses[i]) = NO_STATUS;
        const struct driver_segment segments[] = {
            {header, HEADER}, {data[i], LENGTH}, {statuses[i], 1}};
        ck_assert_int_ge(driver_add(&driver, 0, segments, 2, 1, false), 0);
        driver_kick(&driver, 0);
    }
    fake_machine_settle(&machine);
}

static unsigned count_statuses(uint8_t wanted)
{
    unsigned count = 0;
    for (unsigned i = 0; i < REQUESTS; i++)
        count += *(uint8_t *)driver_hva(&driver, statuses[i]) == wanted;
    return count;
}

static void check_file(void)
{
    static uint8_t bytes[LENGTH];
    int fd = open(PATH, O_RDONLY | O_CLOEXEC);
    for (unsigned i = 0; i < REQUESTS; i++) {
        ck_assert_int_eq(pread(fd, bytes, LENGTH, (off_t)i * LENGTH), LENGTH);
        ck_assert(memcmp(bytes, driver_hva(&driver, data[i]), LENGTH) == 0);
    }
    close(fd);
}

static const enum block_engine engines[] = {BLOCK_ENGINE_SYNC, BLOCK_ENGINE_AUTO};

START_TEST(writes_wait_for_space)
{
    if (!make_place()) {
        printf("# a small file system can't be made here: %s\n", strerror(errno));
        return;
    }
    fake_machine_init(&machine, 32 << 20);
    make_disk(engines[_i]);
    write_all();
    blk->ops->quiesce(blk);
    ck_assert_uint_gt(atomic_load(&missing), 0);
    ck_assert_int_eq(backend->lacking, -ENOSPC);
    ck_assert_uint_gt(count_statuses(NO_STATUS), 0);
    ck_assert_uint_eq(count_statuses(0) + count_statuses(NO_STATUS), REQUESTS);
    // Still none: the attempt changes nothing.
    blk->ops->resume(blk);
    blk->ops->quiesce(blk);
    ck_assert_int_eq(backend->lacking, -ENOSPC);
    ck_assert_int_eq(mount(NULL, PLACE, NULL, MS_REMOUNT, "size=16M"), 0);
    blk->ops->resume(blk);
    blk->ops->quiesce(blk);
    ck_assert_int_eq(backend->lacking, 0);
    ck_assert(!backend->holding);
    ck_assert_uint_eq(count_statuses(0), REQUESTS);
    check_file();
    blk->ops->destroy(blk);
    fake_machine_destroy(&machine);
}
END_TEST

// What waits is dropped by a reset: nothing of it is written later, or reported to the next driver.
START_TEST(reset_while_writes_wait)
{
    if (!make_place())
        return;
    fake_machine_init(&machine, 32 << 20);
    make_disk(engines[_i]);
    write_all();
    driver_reset(&driver);
    ck_assert_uint_eq(count_statuses(NO_STATUS), 0);
    blk->ops->quiesce(blk);
    ck_assert_int_eq(mount(NULL, PLACE, NULL, MS_REMOUNT, "size=16M"), 0);
    driver_open(&driver, &machine, SLOT);
    driver_start(&driver, UINT64_MAX, 1, QUEUE_SIZE);
    write_all();
    blk->ops->quiesce(blk);
    ck_assert_uint_eq(count_statuses(0), REQUESTS);
    check_file();
    blk->ops->destroy(blk);
    fake_machine_destroy(&machine);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("block-space");
    TCase *tests = tcase_create("space");
    tcase_add_loop_test(tests, writes_wait_for_space, 0, 2);
    tcase_add_loop_test(tests, reset_while_writes_wait, 0, 2);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
