#include "vmm/boot/smbios_tables.h"

#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "vmm/boot/acpi_tables.h"
#include "vmm/layout.h"

enum {
    TYPE_SYSTEM = 1,
    TYPE_CHASSIS = 3,
    TYPE_OEM_STRINGS = 11,
    TYPE_END = 127,
    FIRST_HANDLE = 0x100,

    WAKE_UP_POWER_SWITCH = 6,
    CHASSIS_OTHER = 1,
    CHASSIS_SAFE = 3,
    CHASSIS_SECURITY_NONE = 3,

    // The entry point (DSP0134, 5.2.1).
    ANCHOR_SIZE = 31,
    ANCHOR_SPACE = 32,
    ANCHOR_CHECKSUM = 4,
    ANCHOR_MIDDLE = 16,
    ANCHOR_MIDDLE_CHECKSUM = 21,
    ANCHOR_TABLE_LENGTH = 22,
    ANCHOR_TABLE_ADDRESS = 24,
    ANCHOR_STRUCTURES = 28,
    TABLES_LIMIT = UINT16_MAX,
};

struct tables {
    struct byte_writer w;
    unsigned count;
    unsigned largest;
    size_t start; // of the current structure
};

static void smbios_tables_begin(struct tables *t, uint8_t type)
{
    t->start = t->w.length;
    byte_writer_u8(&t->w, type);
    byte_writer_u8(&t->w, 0); // the length, which smbios_tables_end() sets
    byte_writer_u16(&t->w, (uint16_t)(FIRST_HANDLE + t->count));
}

// Ends the formatted part and adds the strings, to which it refers by their numbers from 1 on.
static void smbios_tables_end(struct tables *t, const char *const *strings, unsigned count)
{
    if (!t->w.failed)
        t->w.data[t->start + 1] = (uint8_t)(t->w.length - t->start);
    for (unsigned i = 0; i < count; i++)
        byte_writer_bytes(&t->w, strings[i], strlen(strings[i]) + 1);
    if (count == 0)
        byte_writer_u8(&t->w, 0);
    byte_writer_u8(&t->w, 0);
    t->count++;
    if (t->w.length - t->start > t->largest)
        t->largest = (unsigned)(t->w.length - t->start);
}

static void write_system(struct tables *t, const struct uuid *uuid)
{
    char text[UUID_TEXT_SIZE];
    const uint8_t *u = uuid->bytes;
    const char *const strings[] = {"ferry", "ferry machine", FERRY_VERSION,
                                   uuid_format(uuid, text)};
    // The first three fields of a UUID are little-endian (7.2.1).
    const uint8_t encoded[16] = {u[3], u[2], u[1],  u[0],  u[5],  u[4],  u[7],  u[6],
                                 u[8], u[9], u[10], u[11], u[12], u[13], u[14], u[15]};
    smbios_tables_begin(t, TYPE_SYSTEM);
    for (uint8_t i = 1; i <= 4; i++) // manufacturer, product, version, serial number
        byte_writer_u8(&t->w, i);
    byte_writer_bytes(&t->w, encoded, sizeof(encoded));
    byte_writer_u8(&t->w, WAKE_UP_POWER_SWITCH);
    byte_writer_u8(&t->w, 0); // SKU
    byte_writer_u8(&t->w, 1); // family
    smbios_tables_end(t, strings, 4);
}

static void write_chassis(struct tables *t)
{
    static const char *const strings[] = {"ferry"};
    // Manufacturer and type, states of boot, power supply, heat and security; the rest is unknown.
    static const uint8_t body[18] = {
        1, CHASSIS_OTHER, [5] = CHASSIS_SAFE, CHASSIS_SAFE, CHASSIS_SAFE, CHASSIS_SECURITY_NONE};
    smbios_tables_begin(t, TYPE_CHASSIS);
    byte_writer_bytes(&t->w, body, sizeof(body));
    smbios_tables_end(t, strings, 1);
}

// Returns 0 or -ENOMEM.
static int write_oem_strings(struct tables *t, const struct smbios_config *config)
{
    const char *strings[MACHINE_OEM_STRINGS_LIMIT + 1 + MACHINE_SHARES_LIMIT];
    char *shares[MACHINE_SHARES_LIMIT];
    unsigned count = 0, formatted = 0;
    for (; count < config->oem_string_count; count++)
        strings[count] = config->oem_strings[count];
    if (config->last_oem_string)
        strings[count++] = config->last_oem_string;
    for (; formatted < config->share_count; formatted++) {
        const struct share_config *share = &config->shares[formatted];
        if (asprintf(&shares[formatted], "io.ferry.share:%s %s", share->tag, share->mount) < 0)
            break;
        strings[count++] = shares[formatted];
    }
    if (count) {
        smbios_tables_begin(t, TYPE_OEM_STRINGS);
        byte_writer_u8(&t->w, (uint8_t)count);
        smbios_tables_end(t, strings, count);
    }
    for (unsigned i = 0; i < formatted; i++)
        free(shares[i]);
    return formatted == config->share_count ? 0 : -ENOMEM;
}

static void build_anchor(uint8_t anchor[ANCHOR_SIZE], const struct tables *t, uint32_t address)
{
    memset(anchor, 0, ANCHOR_SIZE);
    memcpy(anchor, "_SM_", 4);
    anchor[5] = ANCHOR_SIZE;
    anchor[6] = 2; // version 2.8
    anchor[7] = 8;
    bytes_put_u16(anchor + 8, (uint16_t)t->largest);
    memcpy(anchor + ANCHOR_MIDDLE, "_DMI_", 5);
    bytes_put_u16(anchor + ANCHOR_TABLE_LENGTH, (uint16_t)t->w.length);
    bytes_put_u32(anchor + ANCHOR_TABLE_ADDRESS, address);
    bytes_put_u16(anchor + ANCHOR_STRUCTURES, (uint16_t)t->count);
    anchor[30] = 0x28;
    anchor[ANCHOR_MIDDLE_CHECKSUM] =
        acpi_tables_checksum(anchor + ANCHOR_MIDDLE, ANCHOR_SIZE - ANCHOR_MIDDLE);
    anchor[ANCHOR_CHECKSUM] = acpi_tables_checksum(anchor, ANCHOR_SIZE);
}

// Builds the tables for this address. The caller frees t->w, also on failure.
static int smbios_tables_build(struct tables *t, uint8_t anchor[ANCHOR_SIZE],
                               const struct smbios_config *config, uint32_t address)
{
    *t = (struct tables){0};
    byte_writer_init(&t->w);
    write_system(t, config->uuid);
    write_chassis(t);
    const int r = write_oem_strings(t, config);
    if (r)
        return r;
    smbios_tables_begin(t, TYPE_END);
    smbios_tables_end(t, NULL, 0);
    build_anchor(anchor, t, address);
    if (t->w.failed)
        return -ENOMEM;
    return t->w.length > TABLES_LIMIT ? -E2BIG : 0;
}

int smbios_tables_add(struct fw_cfg *fw_cfg, const struct smbios_config *config, struct error *err)
{
    struct tables t;
    uint8_t anchor[ANCHOR_SIZE];
    int r = smbios_tables_build(&t, anchor, config, 0); // firmware corrects the address
    if (r == 0)
        r = fw_cfg_add_file(fw_cfg, "etc/smbios/smbios-tables", t.w.data, t.w.length);
    if (r == 0)
        r = fw_cfg_add_file(fw_cfg, "etc/smbios/smbios-anchor", anchor, sizeof(anchor));
    byte_writer_free(&t.w);
    return r < 0 ? error_set_errno(err, -r, "cannot pass the SMBIOS tables to the firmware") : 0;
}

int smbios_tables_write(struct guest_memory *memory, const struct smbios_config *config,
                        struct error *err)
{
    struct tables t;
    uint8_t anchor[ANCHOR_SIZE];
    const uint64_t address = LAYOUT_SMBIOS_TABLES + ANCHOR_SPACE;
    int r = smbios_tables_build(&t, anchor, config, (uint32_t)address);
    if (r == 0 && t.w.length > LAYOUT_BIOS_SERVICES - address)
        r = -E2BIG;
    if (r == 0)
        r = guest_memory_write(memory, address, t.w.data, t.w.length);
    if (r == 0)
        r = guest_memory_write(memory, LAYOUT_SMBIOS_TABLES, anchor, sizeof(anchor));
    byte_writer_free(&t.w);
    return r < 0 ? error_set_errno(err, -r, "cannot write the SMBIOS tables") : 0;
}
