// A virtio disk in a fake machine, and the requests that its driver sends.
#pragma once

#include <check.h>
#include <string.h>

#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_blk.h"
#include "tests/unit/virtio_driver.h"

enum {
    SLOT = 2,
    SECTOR = 512,
    DISK_SIZE = 1 << 20,
    SECTORS = DISK_SIZE / SECTOR,
    QUEUE_SIZE = 64,
    IN = 0,
    OUT = 1,
    FLUSH = 4,
    GET_ID = 8,
    DISCARD = 11,
    WRITE_ZEROES = 13,
    OK = 0,
    IOERR = 1,
    UNSUPP = 2,
};

#define ALL       UINT64_MAX
#define F_RO      VIRTIO_FEATURE(5)
#define F_FLUSH   VIRTIO_FEATURE(9)
#define F_MQ      VIRTIO_FEATURE(12)
#define F_DISCARD VIRTIO_FEATURE(13)

static struct fake_machine machine;
static struct device *blk;
static struct virtio_driver driver;
static bool write_through; // for the next make_device()

static inline void make_device(struct block_backend *backend, unsigned queues)
{
    const struct virtio_environment env = {.machine = &machine.bus,
                                           .pci = &machine.pci,
                                           .io_thread = machine.thread,
                                           .id = "disk0",
                                           .slot = SLOT};
    const struct virtio_blk_options config = {.backend = backend,
                                              .queues = queues,
                                              .write_through = write_through,
                                              .serial = "a serial of many bytes"};
    struct error err = {0};
    ck_assert_msg(virtio_blk_create(&blk, &env, &config, &err) == 0, "%s", err.message);
    ck_assert_int_eq(pci_bus_assign(&machine.pci, NULL), 0);
    blk->ops->reset(blk);
    driver_open(&driver, &machine, SLOT);
}

static inline void set_up_machine(void)
{
    fake_machine_init(&machine, 64 << 20);
}

static inline void tear_down_machine(void)
{
    blk->ops->destroy(blk);
    fake_machine_destroy(&machine);
}

// A request with one data segment; returns its status.
struct request {
    uint64_t header, data, status;
    uint32_t used;
};

static inline struct request prepare(uint32_t type, uint64_t sector, uint32_t length)
{
    struct request r = {.header = driver_alloc(&driver, 16, 16),
                        .data = driver_alloc(&driver, length ? length : 1, 512),
                        .status = driver_alloc(&driver, 1, 1)};
    bytes_put_u32(driver_hva(&driver, r.header), type);
    bytes_put_u64((uint8_t *)driver_hva(&driver, r.header) + 8, sector);
    *(uint8_t *)driver_hva(&driver, r.status) = 0xee;
    return r;
}

static inline int start_request(const struct request *r, uint32_t type, uint32_t length)
{
    const struct driver_segment segments[] = {{r->header, 16}, {r->data, length}, {r->status, 1}};
    bool to_guest = type == IN || type == GET_ID;
    const struct driver_segment bare[] = {segments[0], segments[2]};
    int head = length == 0
                   ? driver_add(&driver, 0, bare, 1, 1, false)
                   : driver_add(&driver, 0, segments, to_guest ? 1 : 2, to_guest ? 2 : 1, false);
    driver_kick(&driver, 0);
    return head;
}

static inline uint8_t status_of(const struct request *r)
{
    return *(uint8_t *)driver_hva(&driver, r->status);
}

static inline uint8_t run(struct request *r, uint32_t type, uint32_t length)
{
    int head = start_request(r, type, length);
    ck_assert_int_ge(head, 0);
    ck_assert_int_eq(driver_wait_used(&driver, 0, &r->used), head);
    return status_of(r);
}

static inline uint8_t transfer(uint32_t type, uint64_t sector, uint32_t length)
{
    struct request r = prepare(type, sector, length);
    return run(&r, type, length);
}

static inline uint8_t range_request(uint32_t type, uint64_t sector, uint32_t sectors,
                                    uint32_t flags, uint32_t length)
{
    struct request r = prepare(type, 0, length);
    uint8_t *p = driver_hva(&driver, r.data);
    memset(p, 0, length);
    if (length >= 16) {
        bytes_put_u64(p, sector);
        bytes_put_u32(p + 8, sectors);
        bytes_put_u32(p + 12, flags);
    }
    return run(&r, type, length);
}
