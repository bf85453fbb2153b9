// records: writes numbered, timestamped records to scattered 4 KiB blocks of up to two disks, which
// must have the same size. Records alternate between the disks, and each one is flushed before the
// next is written, so a point-in-time copy of the disks always holds a prefix of the sequence.
//
// The guest first checks that its disks hold such a prefix, and then continues the sequence until
// the power button is pressed. pause_us= is the time between records (5000), count= limits how many
// it adds (default: no limit), and flush=0 omits the flushes.
#include "guest/drivers/acpi.h"
#include "guest/drivers/virtio_blk.h"
#include "guest/lib/console.h"
#include "guest/lib/cpu.h"
#include "guest/lib/options.h"
#include "guest/lib/time.h"
#include "guest/tests/test.h"

enum {
    DISKS_LIMIT = 2,
    QUEUE_SIZE = 8,
    BLOCK_SIZE = 4096,
    BLOCK_SECTORS = BLOCK_SIZE / BLK_SECTOR,
    BATCH_BLOCKS = 32,
    STRIDE = 7919, // a prime, so that every block is used before the first is overwritten
    REPORT_NS = 100000000,
    IDLE_NS = 50000000,
};

struct record {
    uint64_t number;  // from 1; 0 in a block that was never written
    uint64_t time_ns; // how long guests have been writing this sequence
    uint8_t padding[BLOCK_SIZE - 3 * sizeof(uint64_t)];
    uint64_t number_again; // detects a torn block
};

static struct {
    struct blk blk;
    struct virtqueue queue;
} disks[DISKS_LIMIT];
static struct record batch[BATCH_BLOCKS];
static uint64_t disk_count, block_count, errors;

static void records_do(uint64_t disk, enum blk_operation what, uint64_t block, uint64_t count)
{
    static struct blk_request request;
    errors += blk_do(&disks[disk].queue, &request, what, block * BLOCK_SECTORS, batch,
                     (uint32_t)(count * BLOCK_SIZE)) != BLK_OK;
}

static uint64_t records_block_of(uint64_t number)
{
    return number / disk_count * STRIDE % block_count;
}

// Finds the newest record, and returns whether the disks hold exactly the records up to it.
static bool records_check(uint64_t *newest, uint64_t *time_ns)
{
    uint64_t oldest = UINT64_MAX, found = 0;
    bool is_intact = true;
    for (uint64_t disk = 0; disk < disk_count; disk++) {
        for (uint64_t block = 0; block < block_count; block++) {
            if (block % BATCH_BLOCKS == 0)
                records_do(disk, BLK_READ, block, BATCH_BLOCKS);
            const struct record *record = &batch[block % BATCH_BLOCKS];
            is_intact &= record->number == record->number_again;
            if (!record->number)
                continue;
            is_intact &=
                record->number % disk_count == disk && records_block_of(record->number) == block;
            found++;
            if (record->number < oldest)
                oldest = record->number;
            if (record->number > *newest) {
                *newest = record->number;
                *time_ns = record->time_ns;
            }
        }
    }
    const uint64_t capacity = disk_count * block_count;
    const uint64_t expected = *newest < capacity ? *newest : capacity;
    return is_intact && found == expected && (!found || oldest == *newest - expected + 1);
}

static void records_write(uint64_t number, uint64_t time_ns, bool flushes)
{
    batch[0].number = batch[0].number_again = number;
    batch[0].time_ns = time_ns;
    records_do(number % disk_count, BLK_WRITE, records_block_of(number), 1);
    if (flushes)
        records_do(number % disk_count, BLK_FLUSH, 0, 0);
}

static bool records_open_disks(void)
{
    for (; disk_count < DISKS_LIMIT && blk_open(&disks[disk_count].blk, disk_count); disk_count++) {
        struct virtio_device *device = &disks[disk_count].blk.device;
        if (!virtqueue_open(&disks[disk_count].queue, device, 0, QUEUE_SIZE))
            return false;
        virtio_ready(device);
    }
    block_count = disks[0].blk.sectors / BLOCK_SECTORS / BATCH_BLOCKS * BATCH_BLOCKS;
    return block_count != 0;
}

bool test_records(void)
{
    uint64_t number = 0, time_ns = 0;
    cpu_start_all();
    if (!records_open_disks() || !acpi_power_button_enable(this_cpu()->apic_id))
        return false;
    const bool is_consistent = records_check(&number, &time_ns);
    console_line("records found=%lu time_ms=%lu consistent=%u", number, time_ns / 1000000,
                 is_consistent);
    const uint64_t last = number + option_number("count", UINT64_MAX / 2);
    const uint64_t pause_ns = option_number("pause_us", 5000) * 1000;
    const uint64_t origin_ns = time_now_ns() - time_ns;
    const bool flushes = option_number("flush", 1);
    for (uint64_t reported_ns = time_ns, seen = 0; is_consistent && !errors;) {
        if (this_cpu()->irq_count[VECTOR_SCI] != seen) {
            seen = this_cpu()->irq_count[VECTOR_SCI];
            if (acpi_power_button_take())
                break;
        }
        if (number == last) {
            time_sleep_ns(IDLE_NS);
            continue;
        }
        time_ns = time_now_ns() - origin_ns;
        records_write(++number, time_ns, flushes);
        if (!errors && (time_ns - reported_ns >= REPORT_NS || number == last)) {
            console_line("records wrote=%lu time_ms=%lu", number, time_ns / 1000000);
            reported_ns = time_ns;
        }
        if (pause_ns)
            time_sleep_ns(pause_ns);
    }
    test_summary("wrote=%lu errors=%lu", number, errors);
    return is_consistent && !errors;
}
