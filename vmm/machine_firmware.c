// Machines that start with firmware: its code and variables below 4 GiB, and the settings that it
// reads. The first vCPU starts at the reset vector, as KVM creates it.
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/text/phrases.h"
#include "devices/firmware/chipset.h"
#include "devices/firmware/flash.h"
#include "devices/generation_id.h"
#include "devices/screen/ramfb.h"
#include "vmm/boot/boot_disk.h"
#include "vmm/boot/smbios_tables.h"
#include "vmm/boot/table_loader.h"
#include "vmm/layout.h"
#include "vmm/machine_internal.h"

// A BIOS expects its last 128 KiB also below 1 MiB, where a PC's chipset shows them at first.
enum { BIOS_COPY_SIZE = 128 << 10, CODE_SIZE_LEAST = BIOS_COPY_SIZE };
// With less, it hangs without a message.
#define UEFI_MEMORY_LEAST (UINT64_C(128) << 20)

// ---- code and variables ----

// Maps the file so that it ends at 4 GiB. All machines share its pages, and one that starts without
// firmware needs none of them until its first reset. Only the guest reads here: if another process
// truncates the file, the guest fails, and not this process.
static int map_code(struct machine *m, struct error *err)
{
    struct stat st;
    if (m->files.kernel_fd < 0 || fstat(m->files.kernel_fd, &st) < 0)
        return error_set(err, EINVAL, "the machine's firmware is missing");
    if (!S_ISREG(st.st_mode) || st.st_size < CODE_SIZE_LEAST ||
        st.st_size > (off_t)LAYOUT_FIRMWARE_LIMIT || st.st_size % GUEST_PAGE_SIZE)
        return error_set(err, EINVAL,
                         "unsupported firmware size (%lld bytes): expected 128 KiB to 8 MiB",
                         (long long)st.st_size);
    size_t size = (size_t)st.st_size;
    void *bytes = mmap(NULL, size, PROT_READ, MAP_PRIVATE, m->files.kernel_fd, 0);
    if (bytes == MAP_FAILED)
        return error_set_errno(err, errno, "cannot map the firmware");
    m->firmware.code = bytes;
    m->firmware.code_size = size;
    int r = m->bus.ops->memory_map(m, LAYOUT_FIRMWARE_END - size, bytes, size, true);
    return r < 0 ? error_set_errno(err, -r, "cannot load the firmware") : 0;
}

// UEFI's code and variables fill a power of two. A machine from another host gets the contents with
// its state.
static int create_flash(struct machine *m, struct error *err)
{
    size_t whole = 1;
    while (whole <= m->firmware.code_size)
        whole <<= 1;
    const struct flash_config config = {.id = "flash0",
                                        .address = LAYOUT_FIRMWARE_END - whole,
                                        .size = (uint32_t)(whole - m->firmware.code_size),
                                        .fd = m->config.firmware_vars ? m->files.vars_fd : -1};
    int r = flash_create(&m->firmware.flash, &m->bus, &m->mmio, &config, err);
    if (r < 0)
        return r;
    machine_devices_append(m, m->firmware.flash);
    return m->incoming ? 0 : flash_set_contents(m->firmware.flash, m->files.vars_fd, err);
}

int machine_firmware_refresh(struct machine *m, struct error *err)
{
    bool fresh = m->state == MACHINE_CREATED && !m->incoming;
    return fresh && m->firmware.flash && m->config.firmware_vars
               ? flash_set_contents(m->firmware.flash, m->files.vars_fd, err)
               : 0;
}

int machine_firmware_create(struct machine *m, struct error *err)
{
    const struct chipset_config chipset = {.id = "chipset0", .pm_port = LAYOUT_PORT_PM};
    struct device *device;
    if (m->config.firmware == FIRMWARE_UEFI && m->config.memory < UEFI_MEMORY_LEAST)
        return error_set(err, EINVAL, PHRASE_UEFI_MEMORY);
    int r = chipset_create(&device, &m->pci, &chipset, err);
    if (r < 0)
        return r;
    machine_devices_append(m, device);
    r = fw_cfg_create(&m->firmware.settings, &m->ports, "fw-cfg0", LAYOUT_PORT_FW_CFG, err);
    if (r < 0)
        return r;
    machine_devices_append(m, fw_cfg_device(m->firmware.settings));
    if (m->config.screen)
        r = fw_cfg_enable_dma(m->firmware.settings, &m->ram.memory, RAMFB_FILE, err);
    if (r == 0)
        r = map_code(m, err);
    if (r == 0 && m->config.firmware == FIRMWARE_UEFI)
        r = create_flash(m, err);
    return r;
}

void machine_firmware_destroy(struct machine *m)
{
    size_t size = m->firmware.code_size;
    if (m->firmware.code) {
        m->bus.ops->memory_unmap(m, LAYOUT_FIRMWARE_END - size, size);
        munmap(m->firmware.code, size);
    }
    m->firmware = (struct machine_firmware){0};
}

// ---- settings ----

static bool machine_firmware_is_listed(const struct machine_config *config, unsigned number)
{
    for (unsigned i = 0; i < config->boot_count; i++)
        if (config->boot[i] == number)
            return true;
    return false;
}

// Appends a disk in the notation of Open Firmware, which UEFI and BIOS understand.
static void add_boot_disk(struct machine *m, unsigned number, struct byte_writer *w)
{
    char line[64];
    const struct device *disk = machine_devices_find_disk(m, number);
    if (!disk)
        return;
    int n = snprintf(line, sizeof(line), "/pci@i0cf8/scsi@%x/disk@0,0\n", virtio_device_slot(disk));
    byte_writer_bytes(w, line, (size_t)n);
}

// Whether a disk certainly has nothing that a BIOS starts. Unchanged parts of an overlay, and disks
// of an NBD server, can't be read here.
static bool machine_firmware_is_empty(const struct machine *m, unsigned index)
{
    // A disk that isn't cached is read in whole blocks.
    static _Alignas(GUEST_PAGE_SIZE) uint8_t block[GUEST_PAGE_SIZE];
    int fd = m->lock_fds[index];
    if (m->config.disks[index].base || disk_config_is_served(&m->config.disks[index]))
        return false;
    return pread(fd, block, sizeof(block), 0) < BOOT_DISK_SECTOR || !boot_disk_has_boot_code(block);
}

// A BIOS tries only one disk. So an installer must come first while the other disks are empty, and
// the installed system afterwards.
static void add_bios_disk(struct machine *m, struct byte_writer *w)
{
    const struct machine_config *config = &m->config;
    unsigned i = 0;
    while (i < config->disk_count && machine_firmware_is_empty(m, i))
        i++;
    if (i < config->disk_count)
        add_boot_disk(m, config->disks[i].number, w);
}

struct smbios_config machine_firmware_smbios(const struct machine *m)
{
    return (struct smbios_config){.uuid = &m->config.uuid,
                                  .oem_strings = m->config.oem_strings,
                                  .oem_string_count = m->config.oem_string_count,
                                  .last_oem_string = m->config.secret_oem_string,
                                  .shares = m->config.shares,
                                  .share_count = m->config.share_count};
}

// Lists all disks, so that firmware doesn't try the network before the second one.
static int add_boot_order(struct machine *m)
{
    const struct machine_config *config = &m->config;
    struct byte_writer w = {0};
    if (config->firmware == FIRMWARE_BIOS && !config->boot_count)
        add_bios_disk(m, &w);
    for (unsigned i = 0; i < config->boot_count; i++)
        add_boot_disk(m, config->boot[i], &w);
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!machine_firmware_is_listed(config, config->disks[i].number))
            add_boot_disk(m, config->disks[i].number, &w);
    byte_writer_u8(&w, 0);
    int r =
        w.failed ? -ENOMEM : fw_cfg_add_file(m->firmware.settings, "bootorder", w.data, w.length);
    byte_writer_free(&w);
    return r;
}

// UEFI has its own driver for the plain framebuffer. A BIOS runs the VGA BIOS that it finds here.
static int add_screen(struct machine *m)
{
    enum { VGA_BIOS_LIMIT = 128 << 10 };
    static const uint8_t no_picture[RAMFB_FILE_SIZE];
    int r = fw_cfg_add_file(m->firmware.settings, RAMFB_FILE, no_picture, sizeof(no_picture));
    if (r < 0 || m->files.initrd_fd < 0)
        return r;
    auto_free uint8_t *code = malloc(VGA_BIOS_LIMIT);
    ssize_t n = code ? pread(m->files.initrd_fd, code, VGA_BIOS_LIMIT, 0) : -1;
    return n < 0 ? -errno
                 : fw_cfg_add_file(m->firmware.settings, "vgaroms/ramfb.bin", code, (size_t)n);
}

static int add_settings(struct machine *m, struct error *err)
{
    struct fw_cfg *settings = m->firmware.settings;
    const uint8_t cpus[2] = {(uint8_t)m->config.cpus}, max_cpus[2] = {(uint8_t)m->vcpus.limit},
                  serial[2] = {LAYOUT_PORT_SERIAL & 0xff, LAYOUT_PORT_SERIAL >> 8};
    fw_cfg_clear(settings);
    int r = fw_cfg_add(settings, FW_CFG_CPUS, cpus, sizeof(cpus));
    if (r == 0)
        r = fw_cfg_add(settings, FW_CFG_MAX_CPUS, max_cpus, sizeof(max_cpus));
    // SeaBIOS then also has its screen and keyboard on the serial port.
    if (r == 0)
        r = fw_cfg_add_file(settings, "etc/sercon-port", serial, sizeof(serial));
    if (r == 0)
        r = add_boot_order(m);
    if (r == 0 && m->config.screen)
        r = add_screen(m);
    if (r < 0)
        return error_set_errno(err, -r, "cannot pass settings to the firmware");

    uint32_t apic_ids[MACHINE_CPUS_LIMIT];
    for (unsigned i = 0; i < m->config.cpus; i++)
        apic_ids[i] = i;
    const struct acpi_tables_config acpi = {.cpus = m->config.cpus,
                                            .max_cpus = m->config.boot_size.max_cpus,
                                            .apic_ids = apic_ids,
                                            .firmware = true,
                                            .keyboard = m->config.screen};
    const struct smbios_config smbios = machine_firmware_smbios(m);
    r = table_loader_add(settings, &acpi, err);
    return r < 0 ? r : smbios_tables_add(settings, &smbios, err);
}

static int copy_bios(struct machine *m)
{
    const uint64_t gpa = LAYOUT_ONE_MIB - BIOS_COPY_SIZE;
    void *copy = guest_memory_slice(&m->ram.memory, gpa, BIOS_COPY_SIZE);
    ssize_t n = copy ? pread(m->files.kernel_fd, copy, BIOS_COPY_SIZE,
                             (off_t)(m->firmware.code_size - BIOS_COPY_SIZE))
                     : 0;
    guest_memory_written(&m->ram.memory, gpa, BIOS_COPY_SIZE);
    if (n == BIOS_COPY_SIZE)
        return 0;
    return n < 0 ? -errno : -EIO;
}

int machine_firmware_boot(struct machine *m, struct error *err)
{
    int r = add_settings(m, err);
    if (r < 0)
        return r;
    if (m->firmware.flash)
        flash_start(m->firmware.flash);
    r = generation_id_write(&m->ram.memory, m->layout->generation_id, NULL);
    if (r == 0 && m->config.firmware == FIRMWARE_BIOS)
        r = copy_bios(m);
    return r < 0 ? error_set_errno(err, -r, "cannot start the firmware") : 0;
}
