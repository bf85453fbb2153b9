#include "devices/firmware/fw_cfg.h"

#include <endian.h>
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/state.h"

enum {
    PORT_SELECTOR = 0, // 16 bits, write-only
    PORT_DATA = 1,
    PORTS = 2,
    PORT_DMA = 4, // the gpa of a request, big-endian; writing its lower half starts it
    DMA_PORTS = 8,

    KEY_SIGNATURE = 0x00,
    KEY_FEATURES = 0x01,
    KEY_DIRECTORY = 0x19,
    KEY_FIRST_FILE = 0x20,
    FEATURE_PORTS = 1,
    FEATURE_DMA = 2,

    DMA_REQUEST_SIZE = 16, // big-endian: u32 control, u32 length, u64 gpa
    DMA_ERROR = 1 << 0,
    DMA_READ = 1 << 1,
    DMA_SELECT = 1 << 3, // the key is in the upper half
    DMA_WRITE = 1 << 4,

    DIRECTORY_ENTRY = 64, // big-endian: u32 size, u16 key, u16 0, name
    ITEM_LIMIT = 1 << 20, // of a saved state
};

struct item {
    uint16_t key;
    char name[FW_CFG_NAME_SIZE]; // empty if it is no file
    uint8_t *bytes;
    uint32_t length;
};

struct fw_cfg {
    struct device device; // first
    struct bus *ports;
    uint16_t port;
    struct guest_memory *memory; // NULL without DMA
    const char *writable;
    pthread_mutex_t lock; // guards everything below
    uint32_t dma_high;    // the upper half of the next request's gpa
    uint16_t selected;
    uint32_t offset; // of the next byte in the selected item
    struct item items[FW_CFG_ITEMS];
    unsigned item_count;
    uint8_t directory[4 + FW_CFG_ITEMS * DIRECTORY_ENTRY];
    uint32_t directory_length;
};

// ---- items ----

static void put_big_endian(uint8_t *out, uint32_t value, unsigned length)
{
    for (unsigned i = 0; i < length; i++)
        out[i] = (uint8_t)(value >> (8 * (length - 1 - i)));
}

static void fw_cfg_write_directory(struct fw_cfg *f)
{
    uint32_t files = 0;
    memset(f->directory, 0, sizeof(f->directory));
    for (unsigned i = 0; i < f->item_count; i++) {
        const struct item *item = &f->items[i];
        if (!item->name[0])
            continue;
        uint8_t *entry = f->directory + 4 + files++ * DIRECTORY_ENTRY;
        put_big_endian(entry, item->length, 4);
        put_big_endian(entry + 4, item->key, 2);
        memcpy(entry + 8, item->name, sizeof(item->name));
    }
    put_big_endian(f->directory, files, 4);
    f->directory_length = 4 + files * DIRECTORY_ENTRY;
}

static int add_item(struct fw_cfg *f, uint16_t key, const char *name, const void *bytes,
                    size_t length)
{
    if (f->item_count == FW_CFG_ITEMS || length > ITEM_LIMIT || strlen(name) >= FW_CFG_NAME_SIZE)
        return -ENOSPC;
    struct item *item = &f->items[f->item_count];
    *item = (struct item){.key = key, .length = (uint32_t)length, .bytes = malloc(length + 1)};
    if (!item->bytes)
        return -ENOMEM;
    memcpy(item->bytes, bytes, length);
    memcpy(item->name, name, strlen(name));
    f->item_count++;
    return 0;
}

static void clear_items(struct fw_cfg *f)
{
    while (f->item_count > 0)
        free(f->items[--f->item_count].bytes);
}

int fw_cfg_add(struct fw_cfg *f, uint16_t key, const void *bytes, size_t length)
{
    pthread_mutex_lock(&f->lock);
    int r = add_item(f, key, "", bytes, length);
    pthread_mutex_unlock(&f->lock);
    return r;
}

int fw_cfg_add_file(struct fw_cfg *f, const char *name, const void *bytes, size_t length)
{
    pthread_mutex_lock(&f->lock);
    int r = add_item(f, (uint16_t)(KEY_FIRST_FILE + f->item_count), name, bytes, length);
    fw_cfg_write_directory(f);
    pthread_mutex_unlock(&f->lock);
    return r;
}

void fw_cfg_clear(struct fw_cfg *f)
{
    pthread_mutex_lock(&f->lock);
    clear_items(f);
    fw_cfg_write_directory(f);
    pthread_mutex_unlock(&f->lock);
}

// ---- ports ----

// Finds the contents of the selected item. Returns its length, 0 for an unknown key.
static uint32_t find_selected(const struct fw_cfg *f, const uint8_t **bytes)
{
    static const uint8_t features[2][4] = {{FEATURE_PORTS}, {FEATURE_PORTS | FEATURE_DMA}};
    switch (f->selected) {
    case KEY_SIGNATURE:
        *bytes = (const uint8_t *)"QEMU"; // firmware uses the device only if it says this
        return 4;
    case KEY_FEATURES:
        *bytes = features[f->memory != NULL];
        return sizeof(features[0]);
    case KEY_DIRECTORY:
        *bytes = f->directory;
        return f->directory_length;
    default:
        break;
    }
    for (unsigned i = 0; i < f->item_count; i++) {
        if (f->items[i].key != f->selected)
            continue;
        *bytes = f->items[i].bytes;
        return f->items[i].length;
    }
    return 0;
}

static uint64_t fw_cfg_port_read(void *opaque, uint64_t offset, unsigned length)
{
    struct fw_cfg *f = opaque;
    const uint8_t *bytes = NULL;
    uint8_t value = 0;
    if (offset != PORT_DATA)
        return 0;
    pthread_mutex_lock(&f->lock);
    if (f->offset < find_selected(f, &bytes))
        value = bytes[f->offset++];
    pthread_mutex_unlock(&f->lock);
    return value;
}

static void fw_cfg_port_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    struct fw_cfg *f = opaque;
    if (offset != PORT_SELECTOR || length != 2)
        return;
    pthread_mutex_lock(&f->lock);
    f->selected = (uint16_t)value;
    f->offset = 0;
    pthread_mutex_unlock(&f->lock);
}

static const struct bus_handler handler = {.read = fw_cfg_port_read, .write = fw_cfg_port_write};

// ---- DMA ----

static struct item *fw_cfg_find_file(struct fw_cfg *f, const char *name)
{
    for (unsigned i = 0; i < f->item_count; i++)
        if (strcmp(f->items[i].name, name) == 0)
            return &f->items[i];
    return NULL;
}

// Reads, writes or skips a part of the selected item. Returns false for an error.
static bool fw_cfg_transfer(struct fw_cfg *f, uint32_t control, uint32_t length, uint64_t gpa)
{
    const uint8_t *bytes = NULL;
    uint32_t size = find_selected(f, &bytes), left = f->offset < size ? size - f->offset : 0;
    uint32_t inside = length < left ? length : left;
    if (control & DMA_READ) {
        uint8_t *out = length <= ITEM_LIMIT ? guest_memory_slice(f->memory, gpa, length) : NULL;
        if (!out)
            return false;
        if (inside)
            memcpy(out, bytes + f->offset, inside);
        memset(out + inside, 0, length - inside);
        guest_memory_written(f->memory, gpa, length);
    } else if (control & DMA_WRITE) {
        struct item *item = fw_cfg_find_file(f, f->writable);
        if (!item || item->bytes != bytes || !inside || inside != length ||
            guest_memory_read(f->memory, gpa, item->bytes + f->offset, length) < 0)
            return false;
    }
    f->offset += inside;
    return true;
}

static void fw_cfg_serve_dma(struct fw_cfg *f, uint64_t gpa)
{
    uint8_t request[DMA_REQUEST_SIZE];
    if (guest_memory_read(f->memory, gpa, request, sizeof(request)) < 0)
        return;
    uint32_t control = be32toh(bytes_get_u32(request));
    if (control & DMA_SELECT) {
        f->selected = (uint16_t)(control >> 16);
        f->offset = 0;
    }
    bool done = fw_cfg_transfer(f, control, be32toh(bytes_get_u32(request + 4)),
                                be64toh(bytes_get_u64(request + 8)));
    put_big_endian(request, done ? 0 : DMA_ERROR, 4);
    guest_memory_write(f->memory, gpa, request, 4);
}

static uint64_t fw_cfg_dma_read(void *opaque, uint64_t offset, unsigned length)
{
    return bytes_get_u64("QEMU CFG") >> 8 * offset;
}

static void fw_cfg_dma_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    struct fw_cfg *f = opaque;
    if (length != 4 || offset % 4)
        return;
    pthread_mutex_lock(&f->lock);
    if (offset)
        fw_cfg_serve_dma(f, (uint64_t)f->dma_high << 32 | be32toh((uint32_t)value));
    f->dma_high = offset ? 0 : be32toh((uint32_t)value);
    pthread_mutex_unlock(&f->lock);
}

int fw_cfg_enable_dma(struct fw_cfg *f, struct guest_memory *memory, const char *writable,
                      struct error *err)
{
    static const struct bus_handler dma = {.read = fw_cfg_dma_read, .write = fw_cfg_dma_write};
    const struct bus_range range = {f->port + PORT_DMA, DMA_PORTS, &dma, f, "fw_cfg"};
    int r = bus_add(f->ports, &range);
    if (r < 0)
        return error_set_errno(err, -r, "cannot register the fw_cfg DMA ports");
    f->memory = memory;
    f->writable = writable;
    return 0;
}

bool fw_cfg_read_file(struct fw_cfg *f, const char *name, void *bytes, size_t length)
{
    pthread_mutex_lock(&f->lock);
    const struct item *item = fw_cfg_find_file(f, name);
    bool found = item && item->length == length;
    if (found)
        memcpy(bytes, item->bytes, length);
    pthread_mutex_unlock(&f->lock);
    return found;
}

// ---- life and state ----

static struct fw_cfg *fw_cfg_from_device(struct device *device)
{
    return (struct fw_cfg *)device; // the first member
}

struct device *fw_cfg_device(struct fw_cfg *f)
{
    return &f->device;
}

static void fw_cfg_reset(struct device *device)
{
    struct fw_cfg *f = fw_cfg_from_device(device);
    pthread_mutex_lock(&f->lock);
    f->selected = 0;
    f->offset = 0;
    f->dma_high = 0;
    pthread_mutex_unlock(&f->lock);
}

static const struct state_field fields[] = {
    STATE_FIELD(STATE_U16, struct fw_cfg, selected),
    STATE_FIELD(STATE_U32, struct fw_cfg, offset),
    STATE_FIELD(STATE_U32, struct fw_cfg, item_count),
    {0},
};
static const struct state_section section = {.name = "fw-cfg", .version = 1, .fields = fields};

// The items are part of the state, because another version of ferry may have made other ones, and
// the guest may be in the middle of one.
static void fw_cfg_save(struct device *device, struct byte_writer *writer)
{
    struct fw_cfg *f = fw_cfg_from_device(device);
    pthread_mutex_lock(&f->lock);
    state_section_save(&section, f, writer);
    for (unsigned i = 0; i < f->item_count; i++) {
        byte_writer_u16(writer, f->items[i].key);
        byte_writer_string(writer, f->items[i].name);
        byte_writer_blob(writer, f->items[i].bytes, f->items[i].length);
    }
    if (f->memory)
        byte_writer_u32(writer, f->dma_high);
    pthread_mutex_unlock(&f->lock);
}

static int load_items(struct fw_cfg *f, uint32_t count, struct byte_reader *reader)
{
    int r = 0;
    for (uint32_t i = 0; i < count && r == 0; i++) {
        char name[FW_CFG_NAME_SIZE];
        size_t length;
        uint16_t key = byte_reader_u16(reader);
        byte_reader_string(reader, name, sizeof(name));
        const uint8_t *bytes = byte_reader_blob(reader, ITEM_LIMIT, &length);
        r = reader->failed ? -EPROTO : add_item(f, key, name, bytes, length);
    }
    if (f->memory)
        f->dma_high = byte_reader_u32(reader);
    return r == 0 && reader->failed ? -EPROTO : r;
}

static int fw_cfg_load(struct device *device, struct byte_reader *reader, struct error *err)
{
    struct fw_cfg *f = fw_cfg_from_device(device);
    pthread_mutex_lock(&f->lock);
    clear_items(f);
    int r = state_section_load(&section, f, reader, err);
    uint32_t count = f->item_count;
    f->item_count = 0;
    if (r == 0) {
        r = load_items(f, count, reader);
        if (r < 0)
            error_set_errno(err, -r, "cannot load the saved firmware settings");
    }
    fw_cfg_write_directory(f);
    pthread_mutex_unlock(&f->lock);
    return r;
}

static void fw_cfg_destroy(struct device *device)
{
    struct fw_cfg *f = fw_cfg_from_device(device);
    bus_remove(f->ports, f->port);
    if (f->memory)
        bus_remove(f->ports, f->port + PORT_DMA);
    clear_items(f);
    pthread_mutex_destroy(&f->lock);
    free(f);
}

static const struct device_ops ops = {
    .kind = "fw-cfg",
    .reset = fw_cfg_reset,
    .save = fw_cfg_save,
    .load = fw_cfg_load,
    .destroy = fw_cfg_destroy,
};

int fw_cfg_create(struct fw_cfg **fw_cfg, struct bus *ports, const char *id, uint16_t port,
                  struct error *err)
{
    struct fw_cfg *f = calloc(1, sizeof(*f));
    if (!f)
        return error_set(err, ENOMEM, "firmware configuration: out of memory");
    f->device.ops = &ops;
    snprintf(f->device.id, sizeof(f->device.id), "%s", id);
    f->ports = ports;
    f->port = port;
    fw_cfg_write_directory(f);
    const struct bus_range range = {
        .start = port, .size = PORTS, .handler = &handler, .opaque = f, .name = "fw_cfg"};
    int r = bus_add(ports, &range);
    if (r < 0) {
        free(f);
        return error_set_errno(err, -r, "cannot register fw_cfg port 0x%x", port);
    }
    pthread_mutex_init(&f->lock, NULL);
    *fw_cfg = f;
    return 0;
}
