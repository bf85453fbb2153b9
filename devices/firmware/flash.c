#include "devices/firmware/flash.h"

#include <errno.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "base/log.h"
#include "base/state.h"

enum {
    COMMAND_PROGRAM = 0x10,
    COMMAND_ERASE = 0x20,
    COMMAND_CLEAR_STATUS = 0x50,
    COMMAND_READ_STATUS = 0x70,
    COMMAND_CONFIRM = 0xd0,
    COMMAND_READ_ARRAY = 0xff,
    STATUS_READY = 0x80,

    // A driver that programs many ranges reads little in between. Each mapping costs more than this
    // number of exits.
    READS_BEFORE_MAPPING = 100,
};

struct flash {
    struct device device; // first
    struct machine_bus *machine;
    struct bus *mmio;
    struct flash_config config;
    pthread_mutex_t lock; // guards everything below

    // The last command: one of those that have a next step (program, erase), or that determine what
    // reads return.
    uint8_t mode;
    uint8_t status;
    uint8_t *array;
    int contents; // the file with which the array is still to be filled; -1 for none
    bool filled;
    bool mapped;
    unsigned reads;                    // of the array, since it was mapped last
    uint32_t changed_from, changed_to; // what the file is missing; equal for nothing
    bool write_failed;
};

// ---- the array ----

// If the file has become shorter, the rest is erased. Firmware repairs what isn't whole.
static void flash_fill(struct flash *f)
{
    if (f->filled)
        return;
    f->filled = true;
    ssize_t n = f->contents < 0 ? 0 : file_range_read(f->contents, f->array, f->config.size, 0);
    size_t done = n < 0 ? 0 : (size_t)n;
    if (f->contents >= 0 && done < f->config.size)
        log_error("cannot read the UEFI variables: %s",
                  n < 0 ? strerror((int)-n) : "unexpected end of file");
    memset(f->array + done, 0xff, f->config.size - done);
}

static void map_array(struct flash *f, bool mapped)
{
    const struct machine_ops *ops = f->machine->ops;
    f->reads = 0;
    if (f->mapped == mapped)
        return;
    if (!mapped)
        ops->memory_unmap(f->machine->machine, f->config.address, f->config.size);
    else if (ops->memory_map(f->machine->machine, f->config.address, f->array, f->config.size,
                             true) < 0)
        return; // each read stays an exit
    f->mapped = mapped;
}

// Writes the changes to the file. The guest doesn't notice a failure, because it can't repair it.
static int store_changes(struct flash *f)
{
    const uint32_t at = f->changed_from;
    int r = f->config.fd < 0
                ? 0
                : file_range_write(f->config.fd, f->array + at, f->changed_to - at, at);
    if (r && !f->write_failed)
        log_error("cannot save the UEFI variables: %s", strerror(-r));
    f->write_failed = r != 0;
    if (r)
        return r; // tried again with the next change
    f->changed_from = f->changed_to = 0;
    return 0;
}

static void note_change(struct flash *f, uint32_t from, uint32_t to)
{
    bool none = f->changed_from == f->changed_to;
    if (none || from < f->changed_from)
        f->changed_from = from;
    if (none || to > f->changed_to)
        f->changed_to = to;
}

// ---- commands ----

static void program(struct flash *f, uint32_t offset, unsigned length, uint64_t value)
{
    for (unsigned i = 0; i < length; i++)
        f->array[offset + i] &= (uint8_t)(value >> (8 * i));
    note_change(f, offset, offset + length);
}

static void erase(struct flash *f, uint32_t offset)
{
    uint32_t block = offset & ~(uint32_t)(FLASH_BLOCK_SIZE - 1);
    memset(f->array + block, 0xff, FLASH_BLOCK_SIZE);
    note_change(f, block, block + FLASH_BLOCK_SIZE);
}

static void flash_start_command(struct flash *f, uint8_t command)
{
    f->mode = COMMAND_READ_ARRAY;
    if (command == COMMAND_PROGRAM || command == COMMAND_ERASE || command == COMMAND_READ_STATUS)
        f->mode = command;
    else if (command == COMMAND_CLEAR_STATUS)
        f->status = 0; // also "ready", by which OVMF distinguishes this chip from ROM and RAM
}

static void flash_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    struct flash *f = opaque;
    pthread_mutex_lock(&f->lock);
    flash_fill(f);
    if (f->mode == COMMAND_PROGRAM || f->mode == COMMAND_ERASE) {
        if (f->mode == COMMAND_PROGRAM)
            program(f, (uint32_t)offset, length, value);
        else if ((uint8_t)value == COMMAND_CONFIRM)
            erase(f, (uint32_t)offset);
        f->mode = COMMAND_READ_STATUS;
        f->status = STATUS_READY;
    } else {
        flash_start_command(f, (uint8_t)value);
    }
    if (f->mode == COMMAND_READ_ARRAY)
        store_changes(f);
    else
        map_array(f, false);
    pthread_mutex_unlock(&f->lock);
}

static uint64_t flash_read(void *opaque, uint64_t offset, unsigned length)
{
    struct flash *f = opaque;
    uint64_t value = 0;
    pthread_mutex_lock(&f->lock);
    flash_fill(f);
    bool array = f->mode == COMMAND_READ_ARRAY;
    for (unsigned i = 0; i < length; i++)
        value |= (uint64_t)(array ? f->array[offset + i] : f->status) << (8 * i);
    if (array && ++f->reads >= READS_BEFORE_MAPPING)
        map_array(f, true);
    pthread_mutex_unlock(&f->lock);
    return value;
}

static const struct bus_handler handler = {.read = flash_read, .write = flash_write};

// ---- life and state ----

static struct flash *flash_from_device(struct device *device)
{
    return (struct flash *)device; // the first member
}

static void flash_reset(struct device *device)
{
    struct flash *f = flash_from_device(device);
    pthread_mutex_lock(&f->lock);
    f->mode = COMMAND_READ_ARRAY;
    f->status = 0;
    store_changes(f);
    pthread_mutex_unlock(&f->lock);
}

void flash_start(struct device *device)
{
    struct flash *f = flash_from_device(device);
    pthread_mutex_lock(&f->lock);
    flash_fill(f);
    map_array(f, true);
    pthread_mutex_unlock(&f->lock);
}

int flash_store(struct device *device)
{
    struct flash *f = flash_from_device(device);
    pthread_mutex_lock(&f->lock);
    int r = store_changes(f);
    pthread_mutex_unlock(&f->lock);
    return r || f->config.fd < 0 || fdatasync(f->config.fd) == 0 ? r : -errno;
}

static void flash_quiesce(struct device *device)
{
    struct flash *f = flash_from_device(device);
    pthread_mutex_lock(&f->lock);
    store_changes(f);
    pthread_mutex_unlock(&f->lock);
}

// After a migration or restore, the file of this host gets the contents here, and not at the load:
// until now, the machine may have been running elsewhere.
static void flash_resume(struct device *device)
{
    flash_quiesce(device);
}

static const struct state_field fields[] = {
    STATE_FIELD(STATE_U8, struct flash, mode),
    STATE_FIELD(STATE_U8, struct flash, status),
    {0},
};
static const struct state_section section = {.name = "flash", .version = 1, .fields = fields};

static bool is_erased(const uint8_t *block)
{
    return block[0] == 0xff && memcmp(block, block + 1, FLASH_BLOCK_SIZE - 1) == 0;
}

// Most of the array is erased, so only other blocks are saved: number and contents of each. The
// number behind the last block ends the list.
static void flash_save(struct device *device, struct byte_writer *writer)
{
    struct flash *f = flash_from_device(device);
    uint32_t blocks = f->config.size / FLASH_BLOCK_SIZE;
    pthread_mutex_lock(&f->lock);
    flash_fill(f);
    state_section_save(&section, f, writer);
    byte_writer_u32(writer, blocks);
    for (uint32_t i = 0; i < blocks; i++) {
        const uint8_t *block = f->array + (size_t)i * FLASH_BLOCK_SIZE;
        if (is_erased(block))
            continue;
        byte_writer_u32(writer, i);
        byte_writer_bytes(writer, block, FLASH_BLOCK_SIZE);
    }
    byte_writer_u32(writer, blocks);
    pthread_mutex_unlock(&f->lock);
}

static int load_blocks(struct flash *f, struct byte_reader *reader, struct error *err)
{
    uint32_t blocks = f->config.size / FLASH_BLOCK_SIZE, i;
    if (byte_reader_u32(reader) != blocks)
        return error_set(err, EPROTO, "the saved UEFI variables have the wrong size");
    memset(f->array, 0xff, f->config.size);
    f->filled = true;
    while ((i = byte_reader_u32(reader)) != blocks) {
        if (reader->failed || i > blocks)
            return error_set(err, EPROTO, "the saved UEFI variables are corrupt");
        byte_reader_bytes(reader, f->array + (size_t)i * FLASH_BLOCK_SIZE, FLASH_BLOCK_SIZE);
    }
    return 0;
}

static int flash_load(struct device *device, struct byte_reader *reader, struct error *err)
{
    struct flash *f = flash_from_device(device);
    pthread_mutex_lock(&f->lock);
    int r = state_section_load(&section, f, reader, err);
    if (r == 0)
        r = load_blocks(f, reader, err);
    if (f->mode != COMMAND_PROGRAM && f->mode != COMMAND_ERASE && f->mode != COMMAND_READ_STATUS)
        f->mode = COMMAND_READ_ARRAY;
    note_change(f, 0, f->config.size);
    map_array(f, f->mode == COMMAND_READ_ARRAY);
    pthread_mutex_unlock(&f->lock);
    return r;
}

static void flash_destroy(struct device *device)
{
    struct flash *f = flash_from_device(device);
    map_array(f, false);
    bus_remove(f->mmio, f->config.address);
    munmap(f->array, f->config.size);
    pthread_mutex_destroy(&f->lock);
    free(f);
}

static const struct device_ops ops = {
    .kind = "flash",
    .reset = flash_reset,
    .quiesce = flash_quiesce,
    .resume = flash_resume,
    .save = flash_save,
    .load = flash_load,
    .destroy = flash_destroy,
};

int flash_create(struct device **device, struct machine_bus *machine, struct bus *mmio,
                 const struct flash_config *config, struct error *err)
{
    struct flash *f = calloc(1, sizeof(*f));
    if (!f)
        return error_set(err, ENOMEM, "flash: out of memory");
    f->device.ops = &ops;
    snprintf(f->device.id, sizeof(f->device.id), "%s", config->id);
    f->machine = machine;
    f->mmio = mmio;
    f->config = *config;
    f->mode = COMMAND_READ_ARRAY;
    f->contents = -1;
    f->array = mmap(NULL, config->size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (f->array == MAP_FAILED) {
        free(f);
        return error_set(err, ENOMEM, "flash: out of memory");
    }
    const struct bus_range range = {.start = config->address,
                                    .size = config->size,
                                    .handler = &handler,
                                    .opaque = f,
                                    .name = "flash"};
    int r = bus_add(mmio, &range);
    if (r < 0) {
        munmap(f->array, config->size);
        free(f);
        return error_set_errno(err, -r, "cannot map flash at 0x%llx",
                               (unsigned long long)config->address);
    }
    pthread_mutex_init(&f->lock, NULL);
    *device = &f->device;
    return 0;
}

int flash_set_contents(struct device *device, int fd, struct error *err)
{
    struct flash *f = flash_from_device(device);
    struct stat st;
    if (fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "cannot read the UEFI variables");
    if (st.st_size < (off_t)f->config.size)
        return error_set(err, EINVAL, "the UEFI variable store is %lld bytes (expected %u)",
                         (long long)st.st_size, f->config.size);
    f->contents = fd;
    f->filled = false;
    return 0;
}
