#include "vmm/boot/acpi_tables.h"

#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "base/bytes.h"
#include "devices/acpi_pm.h"
#include "vmm/boot/dsdt.h"
#include "vmm/boot/dsdt_firmware.h"
#include "vmm/boot/dsdt_firmware_keyboard.h"
#include "vmm/boot/dsdt_keyboard.h"
#include "vmm/boot/processors.h"
#include "vmm/config/machine_config.h"
#include "vmm/layout.h"

// Addresses of the tables. RSDP and FACS are in the first page, which stays reserved. The other
// tables are between the next page and 1 MiB, which the guest may reclaim. memory_map.c reports
// both areas to the guest.
#define RSDP_ADDRESS   LAYOUT_ACPI_TABLES
#define FACS_ADDRESS   (LAYOUT_ACPI_TABLES + 0x40)
#define TABLES_ADDRESS (LAYOUT_ACPI_TABLES + 0x1000)

enum {
    ALIGNMENT = 16,
    FACS_SIZE = 64,
    HEADER_LENGTH = 4, // offsets of the length and of the checksum
    HEADER_CHECKSUM = 9,
    HEADER_SIZE = 36,

    // FADT (5.2.9): flags.
    FADT_WBINVD = 1 << 0,
    FADT_PROCESSOR_C1 = 1 << 2,
    FADT_NO_SLEEP_BUTTON = 1 << 5,
    FADT_NO_FIXED_RTC = 1 << 6,
    FADT_TIMER_32_BIT = 1 << 8,
    FADT_RESET_REGISTER = 1 << 10,
    // IA-PC boot architecture flags: an 8042 only with a keyboard, no VGA, no ASPM.
    BOOT_LEGACY_DEVICES = 1 << 0,
    BOOT_8042 = 1 << 1,
    BOOT_NO_VGA = 1 << 2,
    BOOT_NO_ASPM = 1 << 4,
    PROFILE_ENTERPRISE_SERVER = 4,
    NO_C_STATE = 0xffff, // this latency means that the state does not exist
    RESET_VALUE = 0x06,
    CMOS_CENTURY = 0x32,

    // Generic addresses (5.2.3.2).
    SPACE_IO = 1,
    ACCESS_BYTE = 1,
    ACCESS_WORD = 2,
    ACCESS_DWORD = 3,

    // MADT (5.2.12).
    MADT_PCAT_COMPATIBLE = 1,
    MADT_LOCAL_APIC = 0,
    MADT_IO_APIC = 1,
    MADT_OVERRIDE = 2,
    MADT_LOCAL_APIC_NMI = 4,
    MADT_LOCAL_X2APIC = 9,
    MADT_LOCAL_X2APIC_NMI = 10,
    MADT_ENABLED = 1,
    MADT_ONLINE_CAPABLE = 2,
    MADT_ACTIVE_HIGH_LEVEL = 1 | 3 << 2,
    MADT_ALL_PROCESSORS = 0xff,
    X2APIC_FROM = 255, // larger IDs do not fit an 8-bit APIC
    NMI_LINT = 1,
};

uint8_t acpi_tables_checksum(const uint8_t *bytes, size_t length)
{
    uint8_t sum = 0;
    for (size_t i = 0; i < length; i++)
        sum = (uint8_t)(sum + bytes[i]);
    return (uint8_t)-sum;
}

// The memory area that the tables are appended to. `at` is the gpa of its start, and `facs` that of
// the FACS.
struct area {
    struct byte_writer writer;
    uint64_t at, facs;
};

// Starts a table: adds padding and writes the header. Returns the table's offset in the area.
static size_t table_begin(struct area *area, const char *signature, uint8_t revision)
{
    struct byte_writer *w = &area->writer;
    while (w->length % ALIGNMENT && !w->failed)
        byte_writer_u8(w, 0);
    size_t start = w->length;
    byte_writer_bytes(w, signature, 4);
    byte_writer_u32(w, 0); // length
    byte_writer_u8(w, revision);
    byte_writer_u8(w, 0); // checksum
    byte_writer_bytes(w, "FERRY ", 6);
    byte_writer_bytes(w, "FERRYVM ", 8);
    byte_writer_u32(w, 1); // OEM revision
    byte_writer_bytes(w, "FRRY", 4);
    byte_writer_u32(w, 1); // creator revision
    return start;
}

// Ends the table: sets its length and checksum. Returns its gpa.
static uint64_t table_end(struct area *area, size_t start)
{
    struct byte_writer *w = &area->writer;
    if (!w->failed) {
        uint8_t *table = w->data + start;
        bytes_put_u32(table + HEADER_LENGTH, (uint32_t)(w->length - start));
        table[HEADER_CHECKSUM] = acpi_tables_checksum(table, w->length - start);
    }
    return area->at + start;
}

static void write_zeros(struct byte_writer *w, unsigned count)
{
    while (count-- > 0)
        byte_writer_u8(w, 0);
}

static void write_address(struct byte_writer *w, uint8_t bits, uint8_t access, uint64_t port)
{
    byte_writer_u8(w, SPACE_IO);
    byte_writer_u8(w, bits);
    byte_writer_u8(w, 0);
    byte_writer_u8(w, access);
    byte_writer_u64(w, port);
}

static uint64_t write_dsdt(struct area *area, const struct acpi_tables_config *config)
{
    static const uint8_t *const variants[2][2] = {
        {dsdt_aml_code, dsdt_keyboard_aml_code},
        {dsdt_firmware_aml_code, dsdt_firmware_keyboard_aml_code}};
    const uint8_t *table = variants[config->firmware][config->keyboard];
    // The DSDT is copied as iasl generated it, with its own header and checksum.
    while (area->writer.length % ALIGNMENT && !area->writer.failed)
        byte_writer_u8(&area->writer, 0);
    uint64_t at = area->at + area->writer.length;
    byte_writer_bytes(&area->writer, table, bytes_get_u32(table + HEADER_LENGTH));
    return at;
}

// Writes the second half of the FADT, which repeats the first half with generic addresses.
static void write_fadt_extended(struct byte_writer *w, uint64_t dsdt)
{
    byte_writer_u64(w, 0); // X_FIRMWARE_CTRL: 0, so the 32-bit field is valid
    byte_writer_u64(w, dsdt);
    write_address(w, 8 * ACPI_PM1_EVENT_LENGTH, ACCESS_WORD, LAYOUT_PORT_PM + ACPI_PM1_EVENT);
    write_zeros(w, 12); // PM1b
    write_address(w, 8 * ACPI_PM1_CONTROL_LENGTH, ACCESS_WORD, LAYOUT_PORT_PM + ACPI_PM1_CONTROL);
    write_zeros(w, 12 + 12); // PM1b, PM2
    write_address(w, 8 * ACPI_PM_TIMER_LENGTH, ACCESS_DWORD, LAYOUT_PORT_PM + ACPI_PM_TIMER);
    write_address(w, 8 * ACPI_GPE0_LENGTH, ACCESS_BYTE, LAYOUT_PORT_GPE0);
    write_zeros(w, 12 + 12 + 12);         // GPE1, sleep control and status of reduced hardware
    byte_writer_bytes(w, "ferry\0\0", 8); // hypervisor vendor
}

static uint64_t write_fadt(struct area *area, uint64_t dsdt, bool keyboard)
{
    struct byte_writer *w = &area->writer;
    size_t start = table_begin(area, "FACP", 6);
    byte_writer_u32(w, (uint32_t)area->facs);
    byte_writer_u32(w, (uint32_t)dsdt);
    byte_writer_u8(w, 0);
    byte_writer_u8(w, PROFILE_ENTERPRISE_SERVER);
    byte_writer_u16(w, LAYOUT_GSI_SCI);
    byte_writer_u32(w, 0); // SMI_CMD: 0, always in ACPI mode
    write_zeros(w, 4);     // ACPI_ENABLE, ACPI_DISABLE, S4BIOS_REQ, PSTATE_CNT
    byte_writer_u32(w, LAYOUT_PORT_PM + ACPI_PM1_EVENT);
    byte_writer_u32(w, 0);
    byte_writer_u32(w, LAYOUT_PORT_PM + ACPI_PM1_CONTROL);
    byte_writer_u32(w, 0);
    byte_writer_u32(w, 0); // PM2
    byte_writer_u32(w, LAYOUT_PORT_PM + ACPI_PM_TIMER);
    byte_writer_u32(w, LAYOUT_PORT_GPE0);
    byte_writer_u32(w, 0); // GPE1
    byte_writer_u8(w, ACPI_PM1_EVENT_LENGTH);
    byte_writer_u8(w, ACPI_PM1_CONTROL_LENGTH);
    byte_writer_u8(w, 0);
    byte_writer_u8(w, ACPI_PM_TIMER_LENGTH);
    byte_writer_u8(w, ACPI_GPE0_LENGTH);
    write_zeros(w, 3); // GPE1 length and base, CST_CNT
    byte_writer_u16(w, NO_C_STATE);
    byte_writer_u16(w, NO_C_STATE);
    write_zeros(w, 2 + 2 + 1 + 1); // flush size and stride, duty cycle
    write_zeros(w, 2);             // alarm day and month: not supported
    byte_writer_u8(w, CMOS_CENTURY);
    byte_writer_u16(w,
                    BOOT_LEGACY_DEVICES | BOOT_NO_VGA | BOOT_NO_ASPM | (keyboard ? BOOT_8042 : 0));
    byte_writer_u8(w, 0);
    byte_writer_u32(w, FADT_WBINVD | FADT_PROCESSOR_C1 | FADT_NO_SLEEP_BUTTON | FADT_NO_FIXED_RTC |
                           FADT_TIMER_32_BIT | FADT_RESET_REGISTER);
    write_address(w, 8, ACCESS_BYTE, LAYOUT_PORT_RESET);
    byte_writer_u8(w, RESET_VALUE);
    byte_writer_u16(w, 0); // ARM
    byte_writer_u8(w, 4);  // of ACPI 6.4
    write_fadt_extended(w, dsdt);
    return table_end(area, start);
}

static void write_cpu(struct byte_writer *w, uint32_t uid, uint32_t apic_id, uint32_t flags)
{
    if (apic_id < X2APIC_FROM) {
        byte_writer_u8(w, MADT_LOCAL_APIC);
        byte_writer_u8(w, 8);
        byte_writer_u8(w, (uint8_t)uid);
        byte_writer_u8(w, (uint8_t)apic_id);
        byte_writer_u32(w, flags);
    } else {
        byte_writer_u8(w, MADT_LOCAL_X2APIC);
        byte_writer_u8(w, 16);
        byte_writer_u16(w, 0);
        byte_writer_u32(w, apic_id);
        byte_writer_u32(w, flags);
        byte_writer_u32(w, uid);
    }
}

// Writes an override: ISA interrupt `source` is connected to `gsi` with these flags.
static void write_override(struct byte_writer *w, uint8_t source, uint32_t gsi, uint16_t flags)
{
    byte_writer_u8(w, MADT_OVERRIDE);
    byte_writer_u8(w, 10);
    byte_writer_u8(w, 0);
    byte_writer_u8(w, source);
    byte_writer_u32(w, gsi);
    byte_writer_u16(w, flags);
}

static uint64_t write_madt(struct area *area, const struct acpi_tables_config *config)
{
    struct byte_writer *w = &area->writer;
    size_t start = table_begin(area, "APIC", 5);
    bool any_x2apic = false;
    byte_writer_u32(w, (uint32_t)LAYOUT_LAPIC);
    byte_writer_u32(w, MADT_PCAT_COMPATIBLE);
    for (unsigned i = 0; i < config->cpus; i++) {
        write_cpu(w, i, config->apic_ids[i], MADT_ENABLED);
        any_x2apic |= config->apic_ids[i] >= X2APIC_FROM;
    }
    for (unsigned i = config->cpus; i < config->max_cpus; i++)
        write_cpu(w, i, i, MADT_ONLINE_CAPABLE);
    byte_writer_u8(w, MADT_IO_APIC);
    byte_writer_u8(w, 12);
    byte_writer_u8(w, 0); // its ID, as in KVM's register
    byte_writer_u8(w, 0);
    byte_writer_u32(w, (uint32_t)LAYOUT_IOAPIC);
    byte_writer_u32(w, 0);
    write_override(w, 0, 2, 0); // the timer
    write_override(w, LAYOUT_GSI_SCI, LAYOUT_GSI_SCI, MADT_ACTIVE_HIGH_LEVEL);
    byte_writer_u8(w, MADT_LOCAL_APIC_NMI);
    byte_writer_u8(w, 6);
    byte_writer_u8(w, MADT_ALL_PROCESSORS);
    byte_writer_u16(w, 0);
    byte_writer_u8(w, NMI_LINT);
    if (any_x2apic) {
        byte_writer_u8(w, MADT_LOCAL_X2APIC_NMI);
        byte_writer_u8(w, 12);
        byte_writer_u16(w, 0);
        byte_writer_u32(w, UINT32_MAX); // all processors
        byte_writer_u8(w, NMI_LINT);
        write_zeros(w, 3);
    }
    return table_end(area, start);
}

// AML encodings (20.2).
#define AML_NAME   "\x08"
#define AML_BYTE   "\x0a"
#define AML_STRING "\x0d"
#define AML_SCOPE  "\x10"
#define AML_METHOD "\x14"
#define AML_DEVICE "\x5b\x82"
#define AML_ARG0   "\x68"
#define AML_ARG1   "\x69"
#define AML_NOTIFY "\x86"
#define AML_EQUAL  "\x93"
#define AML_IF     "\xa0"
#define AML_RETURN "\xa4"

// Appends AML from a format string, in which %c stands for any byte, including 0.
__attribute__((format(printf, 2, 3))) static void aml_write(struct byte_writer *w,
                                                            const char *format, ...)
{
    char code[64];
    va_list arguments;
    va_start(arguments, format);
    byte_writer_bytes(w, code, (size_t)vsnprintf(code, sizeof(code), format, arguments));
    va_end(arguments);
}

// Starts a package, and returns the position of its three-byte PkgLength (20.2.4) for aml_end().
static size_t aml_begin(struct byte_writer *w, const char *opcode)
{
    byte_writer_bytes(w, opcode, strlen(opcode));
    write_zeros(w, 3);
    return w->length - 3;
}

static void aml_end(struct byte_writer *w, size_t start)
{
    if (w->failed)
        return;
    const size_t length = w->length - start;
    w->data[start] = 2 << 6 | (length & 0xf);
    bytes_put_u16(w->data + start + 1, (uint16_t)(length >> 4));
}

// Writes a processor device (8.4), whose methods pass its index to those of processors.asl.
static void write_processor(struct byte_writer *w, uint8_t index)
{
    static const struct {
        const char *name, *call;
        uint8_t arguments;
    } methods[] = {
        {"_STA", AML_RETURN "CSTA", 0}, {"_MAT", AML_RETURN "CMAT", 0}, {"_EJ0", "CEJC", 1}};
    const size_t device = aml_begin(w, AML_DEVICE);
    aml_write(w, "C%03X" AML_NAME "_HID" AML_STRING "ACPI0007%c", index, 0);
    aml_write(w, AML_NAME "_UID" AML_BYTE "%c", index);
    for (unsigned i = 0; index && i < 3; i++) { // vCPU 0 is always present
        const size_t method = aml_begin(w, AML_METHOD);
        aml_write(w, "%s%c%s" AML_BYTE "%c", methods[i].name, methods[i].arguments, methods[i].call,
                  index);
        aml_end(w, method);
    }
    aml_end(w, device);
}

static uint64_t write_ssdt(struct area *area, unsigned max_cpus)
{
    struct byte_writer *w = &area->writer;
    const size_t start = table_begin(area, "SSDT", 2);
    byte_writer_bytes(w, processors_aml_code + HEADER_SIZE,
                      sizeof(processors_aml_code) - HEADER_SIZE);
    const size_t scope = aml_begin(w, AML_SCOPE);
    aml_write(w, "\\_SB_");
    for (unsigned i = 0; i < max_cpus; i++)
        write_processor(w, (uint8_t)i);
    const size_t method = aml_begin(w, AML_METHOD);
    aml_write(w, "CNTF%c", 2);
    for (unsigned i = 1; i < max_cpus; i++) {
        const size_t branch = aml_begin(w, AML_IF);
        aml_write(w, AML_EQUAL AML_ARG0 AML_BYTE "%c" AML_NOTIFY "C%03X" AML_ARG1, (int)i, i);
        aml_end(w, branch);
    }
    aml_end(w, method);
    aml_end(w, scope);
    return table_end(area, start);
}

static uint64_t write_mcfg(struct area *area)
{
    struct byte_writer *w = &area->writer;
    size_t start = table_begin(area, "MCFG", 1);
    write_zeros(w, 8);
    byte_writer_u64(w, LAYOUT_PCI_ECAM);
    byte_writer_u16(w, 0); // segment
    byte_writer_u8(w, 0);  // first bus
    byte_writer_u8(w, 0);  // last bus
    write_zeros(w, 4);
    return table_end(area, start);
}

static uint64_t write_xsdt(struct area *area, const uint64_t *tables, unsigned count)
{
    size_t start = table_begin(area, "XSDT", 1);
    for (unsigned i = 0; i < count; i++)
        byte_writer_u64(&area->writer, tables[i]);
    return table_end(area, start);
}

static void build_rsdp(uint8_t *rsdp, uint64_t xsdt)
{
    memset(rsdp, 0, ACPI_RSDP_SIZE);
    memcpy(rsdp, "RSD PTR ", 8);
    memcpy(rsdp + 9, "FERRY ", 6);
    rsdp[15] = 2; // revision 2: has an XSDT
    bytes_put_u32(rsdp + 20, ACPI_RSDP_SIZE);
    bytes_put_u64(rsdp + 24, xsdt);
    rsdp[8] = acpi_tables_checksum(rsdp, 20);
    rsdp[32] = acpi_tables_checksum(rsdp, ACPI_RSDP_SIZE);
}

static void build_facs(uint8_t *facs)
{
    memset(facs, 0, FACS_SIZE);
    memcpy(facs, "FACS", 4);
    bytes_put_u32(facs + 4, FACS_SIZE);
    facs[32] = 2; // version
}

// Writes all tables except RSDP and FACS. *xsdt returns the address of the XSDT.
static int write_tables(struct area *area, const struct acpi_tables_config *config, uint64_t *xsdt,
                        struct error *err)
{
    if (config->cpus == 0 || config->cpus > MACHINE_CPUS_LIMIT)
        return error_set(err, EINVAL, "cannot build ACPI tables for %u vCPUs (supported: 1 to %d)",
                         config->cpus, MACHINE_CPUS_LIMIT);
    uint64_t dsdt = write_dsdt(area, config);
    uint64_t tables[4] = {write_fadt(area, dsdt, config->keyboard), write_madt(area, config),
                          write_mcfg(area)};
    unsigned count = 3;
    if (config->max_cpus)
        tables[count++] = write_ssdt(area, config->max_cpus);
    *xsdt = write_xsdt(area, tables, count);
    return 0;
}

int acpi_tables_write(const struct acpi_tables_config *config, struct guest_memory *memory,
                      uint64_t *rsdp_address, struct error *err)
{
    uint8_t buffer[ACPI_TABLES_SIZE], rsdp[ACPI_RSDP_SIZE], facs[FACS_SIZE];
    struct area area = {.at = TABLES_ADDRESS, .facs = FACS_ADDRESS};
    uint64_t xsdt = 0;
    byte_writer_init_fixed(&area.writer, buffer, sizeof(buffer));
    int r = write_tables(&area, config, &xsdt, err);
    if (r < 0)
        return r;
    build_rsdp(rsdp, xsdt);
    build_facs(facs);
    if (area.writer.failed ||
        guest_memory_write(memory, TABLES_ADDRESS, buffer, area.writer.length) < 0 ||
        guest_memory_write(memory, FACS_ADDRESS, facs, sizeof(facs)) < 0 ||
        guest_memory_write(memory, RSDP_ADDRESS, rsdp, sizeof(rsdp)) < 0)
        return error_set(err, ENOSPC, "no space for the ACPI tables below 1 MiB");
    *rsdp_address = RSDP_ADDRESS;
    return 0;
}

int acpi_tables_build(const struct acpi_tables_config *config, struct acpi_tables *tables,
                      struct error *err)
{
    struct area area = {0};
    uint64_t xsdt = 0;
    byte_writer_init_fixed(&area.writer, tables->bytes, sizeof(tables->bytes));
    uint8_t *facs = byte_writer_reserve(&area.writer, FACS_SIZE);
    build_facs(facs);
    int r = write_tables(&area, config, &xsdt, err);
    if (r < 0)
        return r;
    if (area.writer.failed)
        return error_set(err, ENOSPC, "the ACPI tables are too large");
    build_rsdp(tables->rsdp, xsdt);
    tables->length = area.writer.length;
    tables->xsdt = (uint32_t)xsdt;
    return 0;
}
