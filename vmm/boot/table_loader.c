#include "vmm/boot/table_loader.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"

#define TABLES_FILE "etc/acpi/tables"
#define RSDP_FILE   "etc/acpi/rsdp"

enum {
    COMMAND_SIZE = 128,
    COMMANDS_LIMIT = 32,
    ALLOCATE = 1,       // file (56 bytes), u32 alignment, u8 zone
    ADD_POINTER = 2,    // file with the pointer, file that it points to, u32 offset, u8 size
    ADD_CHECKSUM = 3,   // file, u32 offset of the checksum, u32 start, u32 length
    ZONE_HIGH = 1,      // anywhere below 4 GiB
    ZONE_F_SEGMENT = 2, // where guests search for the RSDP
    FACS_ALIGNMENT = 64,
    RSDP_ALIGNMENT = 16,

    // Offsets in tables (ACPI 6.4, 5.2.5.3 to 5.2.9).
    RSDP_CHECKSUM = 8, // of the first 20 bytes
    RSDP_FIRST_LENGTH = 20,
    RSDP_XSDT = 24,
    RSDP_EXTENDED_CHECKSUM = 32,
    TABLE_LENGTH = 4,
    TABLE_CHECKSUM = 9,
    TABLE_HEADER = 36,
    FADT_FACS = 36,
    FADT_DSDT = 40,
    FADT_X_DSDT = 140,
};

struct script {
    uint8_t bytes[COMMANDS_LIMIT * COMMAND_SIZE];
    unsigned count;
};

static uint8_t *add_command(struct script *s, uint32_t command, const char *file)
{
    uint8_t *c = s->bytes + (size_t)COMMAND_SIZE * s->count++;
    bytes_put_u32(c, command);
    memcpy(c + 4, file, strlen(file));
    return c + 4 + FW_CFG_NAME_SIZE; // the command's other values
}

static void table_loader_allocate(struct script *s, const char *file, uint32_t alignment,
                                  uint8_t zone)
{
    uint8_t *values = add_command(s, ALLOCATE, file);
    bytes_put_u32(values, alignment);
    values[4] = zone;
}

// Adds the address of the tables to the pointer at `offset`.
static void add_pointer(struct script *s, const char *file, uint32_t offset, uint8_t size)
{
    uint8_t *values = add_command(s, ADD_POINTER, file);
    memcpy(values, TABLES_FILE, sizeof(TABLES_FILE));
    bytes_put_u32(values + FW_CFG_NAME_SIZE, offset);
    values[FW_CFG_NAME_SIZE + 4] = size;
}

// Firmware sums up all bytes, so the checksum itself must be 0 until then.
static void add_checksum(struct script *s, const char *file, uint8_t *bytes, uint32_t checksum,
                         uint32_t start, uint32_t length)
{
    uint8_t *values = add_command(s, ADD_CHECKSUM, file);
    bytes_put_u32(values, checksum);
    bytes_put_u32(values + 4, start);
    bytes_put_u32(values + 8, length);
    bytes[checksum] = 0;
}

static void add_table_checksum(struct script *s, struct acpi_tables *t, uint32_t table)
{
    add_checksum(s, TABLES_FILE, t->bytes, table + TABLE_CHECKSUM, table,
                 bytes_get_u32(t->bytes + table + TABLE_LENGTH));
}

static void write_script(struct script *s, struct acpi_tables *t)
{
    table_loader_allocate(s, TABLES_FILE, FACS_ALIGNMENT, ZONE_HIGH);
    table_loader_allocate(s, RSDP_FILE, RSDP_ALIGNMENT, ZONE_F_SEGMENT);
    uint32_t end = t->xsdt + bytes_get_u32(t->bytes + t->xsdt + TABLE_LENGTH);
    for (uint32_t at = t->xsdt + TABLE_HEADER; at < end; at += 8) {
        uint32_t table = (uint32_t)bytes_get_u64(t->bytes + at);
        add_pointer(s, TABLES_FILE, at, 8);
        if (memcmp(t->bytes + table, "FACP", 4) != 0)
            continue;
        add_pointer(s, TABLES_FILE, table + FADT_FACS, 4);
        add_pointer(s, TABLES_FILE, table + FADT_DSDT, 4);
        add_pointer(s, TABLES_FILE, table + FADT_X_DSDT, 8);
        add_table_checksum(s, t, table);
    }
    add_table_checksum(s, t, t->xsdt);
    add_pointer(s, RSDP_FILE, RSDP_XSDT, 8);
    add_checksum(s, RSDP_FILE, t->rsdp, RSDP_CHECKSUM, 0, RSDP_FIRST_LENGTH);
    add_checksum(s, RSDP_FILE, t->rsdp, RSDP_EXTENDED_CHECKSUM, 0, ACPI_RSDP_SIZE);
}

int table_loader_add(struct fw_cfg *fw_cfg, const struct acpi_tables_config *config,
                     struct error *err)
{
    struct work {
        struct acpi_tables tables;
        struct script script;
    } *work = calloc(1, sizeof(*work));
    if (!work)
        return error_set(err, ENOMEM, "not enough memory for the ACPI tables");
    int r = acpi_tables_build(config, &work->tables, err);
    if (r == 0) {
        write_script(&work->script, &work->tables);
        r = fw_cfg_add_file(fw_cfg, TABLES_FILE, work->tables.bytes, work->tables.length);
        if (r == 0)
            r = fw_cfg_add_file(fw_cfg, RSDP_FILE, work->tables.rsdp, ACPI_RSDP_SIZE);
        if (r == 0)
            r = fw_cfg_add_file(fw_cfg, "etc/table-loader", work->script.bytes,
                                (size_t)COMMAND_SIZE * work->script.count);
        if (r < 0)
            error_set_errno(err, -r, "cannot pass the ACPI tables to the firmware");
    }
    free(work);
    return r;
}
