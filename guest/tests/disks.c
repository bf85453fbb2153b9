// disks: reads and writes disks on command, for the model of disks (tests/lib/disk_guest.py).
//
// Each line from the serial port is a command, in the syntax of the command line:
//
//   do=list                                   prints the size and the checksum of each disk
//   do=write disk=ID at=N count=N value=N     fills sectors with a 64-bit value, and flushes. The
//                                             value 0 makes a hole. flush=0: no flush.
//   do=discard disk=ID at=N count=N value=0   discards sectors
//   do=churn disk=ID                          writes single sectors until the next command
//   do=submit disk=ID                         writes the first sector without waiting. The disk
//                                             can't be used afterwards
//   do=panic                                  reports a kernel panic
//   do=eject disk=ID                          ejects the disk, although the host hasn't asked
//   do=hardware                               prints the vCPUs, the memory and each NIC
//
// Each answer repeats the command's tag=. Disks may be added at any time, and are ejected when the
// host asks.
#include "guest/drivers/hotplug.h"
#include "guest/drivers/ioapic.h"
#include "guest/drivers/lapic.h"
#include "guest/drivers/pvpanic.h"
#include "guest/drivers/serial.h"
#include "guest/drivers/virtio_blk.h"
#include "guest/layout.h"
#include "guest/lib/boot_parameters.h"
#include "guest/lib/console.h"
#include "guest/lib/memory.h"
#include "guest/lib/options.h"
#include "guest/lib/ports.h"
#include "guest/lib/time.h"
#include "guest/tests/test.h"

enum {
    SERIAL_ISA_LINE = 4,
    SLOTS = 32,
    QUEUE_SIZE = 8,
    BUFFER_SECTORS = 256,
    ID_SIZE = 20,
    CHURN_STRIDE = 37, // in sectors
    CHURN_PAUSE_NS = 1000000,
    EJECT_POLL_NS = 50000000,
};
#define CHECKSUM_PRIME 4294967291ul

struct disk {
    struct blk blk;
    struct virtqueue queue;
    char id[ID_SIZE + 1]; // empty if the slot has no disk
};

static struct disk disks[SLOTS], *churning;
static uint64_t buffer[BUFFER_SECTORS * BLK_SECTOR / 8], errors, churned;
static unsigned cpu_total;

static void disk_do(struct disk *disk, enum blk_operation what, uint64_t at, void *data,
                    uint64_t size)
{
    static struct blk_request request;
    errors += blk_do(&disk->queue, &request, what, at, data, (uint32_t)size) != BLK_OK;
}

// Opens the device if it is a new disk. `argument` counts the disks before it.
static bool disk_visit(const struct pci_device *device, void *argument)
{
    if (!virtio_is(device, VIRTIO_BLK))
        return true;
    struct disk *disk = &disks[device->slot];
    unsigned index = (*(unsigned *)argument)++;
    if (disk->id[0])
        return true;
    if (!blk_open(&disk->blk, index) ||
        !virtqueue_open(&disk->queue, &disk->blk.device, 0, QUEUE_SIZE)) {
        errors++;
        return false;
    }
    virtio_ready(&disk->blk.device);
    disk_do(disk, BLK_GET_ID, 0, disk->id, ID_SIZE);
    return true;
}

static void disks_follow_hotplug(void)
{
    uint32_t inserted = port_read32(HOTPLUG_INSERTED), removed = port_read32(HOTPLUG_REMOVAL);
    if (inserted) {
        port_write32(HOTPLUG_INSERTED, inserted);
        pci_visit(disk_visit, &(unsigned){0});
    }
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (!(removed >> slot & 1))
            continue;
        disks[slot].id[0] = 0;
        port_write32(HOTPLUG_REMOVAL, 1u << slot);
        port_write32(HOTPLUG_PRESENT, 1u << slot);
    }
}

// The whole disk as one little-endian number, modulo a prime.
static uint64_t disk_checksum(struct disk *disk)
{
    uint64_t sum = 0;
    for (uint64_t end = disk->blk.sectors, count; end; end -= count) {
        count = end < BUFFER_SECTORS ? end : BUFFER_SECTORS;
        disk_do(disk, BLK_READ, end - count, buffer, count * BLK_SECTOR);
        for (uint64_t i = count * BLK_SECTOR / 8; i--;) {
            uint64_t quotient;
            __asm__("divq %4"
                    : "=a"(quotient), "=d"(sum)
                    : "0"(buffer[i]), "1"(sum), "r"(CHECKSUM_PRIME));
        }
    }
    return sum;
}

static void disk_fill(struct disk *disk, uint64_t at, uint64_t count, uint64_t value)
{
    const bool is_discard = option_is("do", "discard");
    struct {
        uint64_t sector;
        uint32_t count, unmap;
    } hole = {at, (uint32_t)count, !is_discard};
    if (!value) {
        disk_do(disk, is_discard ? BLK_DISCARD : BLK_WRITE_ZEROES, 0, &hole, sizeof(hole));
    } else if (count <= BUFFER_SECTORS) {
        for (uint64_t i = 0; i < count * BLK_SECTOR / 8; i++)
            buffer[i] = value;
        disk_do(disk, BLK_WRITE, at, buffer, count * BLK_SECTOR);
    } else {
        errors++;
    }
}

static void disk_run_command(struct disk *disk, const char *tag)
{
    virtio_config_read(&disk->blk.device, 0, &disk->blk.sectors, sizeof(disk->blk.sectors));
    if (option_is("do", "list")) {
        console_line("disks tag=%s id=%s sectors=%lu ro=%u sum=%lu", tag, disk->id,
                     disk->blk.sectors, disk->blk.read_only, disk_checksum(disk));
    } else if (option_is("disk", disk->id) && option_is("do", "churn")) {
        churning = disk;
        churned = 0;
    } else if (option_is("disk", disk->id) && option_is("do", "submit")) {
        static struct blk_request write = {
            .header.type = BLK_WRITE, .data = (uint8_t *)buffer, .size = BLK_SECTOR};
        errors += !blk_submit(&disk->queue, &write);
        virtqueue_kick(&disk->queue);
    } else if (option_is("disk", disk->id) && option_is("do", "eject")) {
        port_write32(HOTPLUG_PRESENT, 1u << (disk - disks));
    } else if (option_is("disk", disk->id)) {
        disk_fill(disk, option_number("at", 0), option_number("count", 1),
                  option_number("value", 0));
        if (option_number("flush", 1))
            disk_do(disk, BLK_FLUSH, 0, 0, 0);
    }
}

static bool disks_count_nic(const struct pci_device *device, void *count)
{
    *(unsigned *)count += virtio_is(device, VIRTIO_NET);
    return true;
}

static void disks_print_hardware(const char *tag)
{
    enum { NET_F_MAC = 1 << 5, NET_F_STATUS = 1 << 16 };
    struct virtio_device nic;
    uint8_t config[8]; // the MAC address and the status (virtio 1.2, 5.1.4)
    unsigned count = 0;
    pci_visit(disks_count_nic, &count);
    console_line("disks tag=%s cpus=%u memory_kib=%lu", tag, cpu_total, memory_map_total() >> 10);
    for (unsigned i = 0; i < count && virtio_open(&nic, VIRTIO_NET, i, NET_F_MAC | NET_F_STATUS);
         i++) {
        virtio_config_read(&nic, 0, config, sizeof(config));
        console_line("disks tag=%s mac_end=%u link=%s", tag, config[5],
                     config[6] & 1 ? "up" : "down");
    }
}

static void disks_run_command(const char *line)
{
    options_load(line);
    const char *tag = option_string("tag", "");
    if (churning)
        disk_do(churning, BLK_FLUSH, 0, 0, 0);
    churning = 0;
    disks_follow_hotplug();
    if (option_is("do", "hardware"))
        disks_print_hardware(tag);
    if (option_is("do", "panic"))
        port_write8(PANIC_PORT, PANICKED);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (disks[slot].id[0])
            disk_run_command(&disks[slot], tag);
    console_line("disks tag=%s errors=%lu churned=%lu done", tag, errors, churned);
}

bool test_disks(void)
{
    static char line[256];
    cpu_total = cpu_start_all();
    ioapic_route_isa(SERIAL_ISA_LINE, lapic_id(), VECTOR_FIRST_FREE);
    serial_interrupt_on_input();
    pci_visit(disk_visit, &(unsigned){0});
    console_line("disks ready");
    for (size_t length = 0;;) {
        uint64_t seen = this_cpu()->irq_total;
        if (serial_read(&line[length], 1)) {
            if (line[length] != '\n' && ++length < sizeof(line) - 1)
                continue;
            line[length] = 0;
            length = 0;
            disks_run_command(line);
        } else if (churning) {
            churned++;
            disk_fill(churning, churned * CHURN_STRIDE % churning->blk.sectors, 1, churned);
            time_sleep_ns(CHURN_PAUSE_NS);
        } else {
            disks_follow_hotplug();
            time_sleep_until_or(time_tsc() + time_ns_to_tsc(EJECT_POLL_NS), seen);
        }
    }
}
