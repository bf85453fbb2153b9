#include "devices/firmware/fw_cfg.h"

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

    KEY_SIGNATURE = 0x00,
    KEY_FEATURES = 0x01,
    KEY_DIRECTORY = 0x19,
    KEY_FIRST_FILE = 0x20,
    FEATURE_PORTS = 1, // the interface of this device; the other one is DMA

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
    pthread_mutex_t lock; // guards everything below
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
    static const uint8_t features[4] = {FEATURE_PORTS};
    switch (f->selected) {
    case KEY_SIGNATURE:
        *bytes = (const uint8_t *)"QEMU"; // firmware uses the device only if it says this
        return 4;
    case KEY_FEATURES:
        *bytes = features;
        return sizeof(features);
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
    return r;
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
            error_set_errno(err, -r, "the settings for firmware in the state");
    }
    fw_cfg_write_directory(f);
    pthread_mutex_unlock(&f->lock);
    return r;
}

static void fw_cfg_destroy(struct device *device)
{
    struct fw_cfg *f = fw_cfg_from_device(device);
    bus_remove(f->ports, f->port);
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
        return error_set(err, ENOMEM, "firmware configuration: no memory");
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
        return error_set_errno(err, -r, "firmware configuration: port 0x%x", port);
    }
    pthread_mutex_init(&f->lock, NULL);
    *fw_cfg = f;
    return 0;
}
