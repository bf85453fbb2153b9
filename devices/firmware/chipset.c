#include "devices/firmware/chipset.h"

#include <errno.h>
#include <linux/pci_regs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"

enum {
    VENDOR_INTEL = 0x8086,
    // SeaBIOS uses its drivers for virtual machines only with this subsystem.
    SUBSYSTEM_VENDOR = 0x1af4,
    SUBSYSTEM = 0x1100,

    // Host bridge.
    HOST_DEVICE = 0x29c0,
    HOST_PCIEXBAR = 0x60, // 64 bits: bit 0 enables, bits 1 and 2 are the size
    PCIEXBAR_ENABLE = 1,
    PCIEXBAR_SIZE = 6, // 0: 256 MiB
    HOST_PAM = 0x90,   // seven registers
    HOST_PAM_COUNT = 7,

    // LPC bridge.
    LPC_SLOT = 31,
    LPC_DEVICE = 0x2918,
    LPC_CLASS = 0x060100,
    LPC_PMBASE = 0x40,
    PMBASE_IO = 1,
    LPC_ACPI_CONTROL = 0x44,
    ACPI_ENABLE = 0x80,
    LPC_PIRQ_A = 0x60, // routing of INTx, which no device here uses
    LPC_PIRQ_E = 0x68,
    LPC_ROOT_COMPLEX = 0xf0,
};
#define PCIEXBAR_ADDRESS UINT64_C(0xffff0000000) // 256 MiB aligned, below 64 GiB as in the chipset

struct chipset {
    struct device device; // first
    struct pci_bus *pci;
    struct pci_function lpc;
};

// ---- the second place of the ECAM ----

// Called under the lock of the PCI bus.
static void place_ecam(struct pci_function *host)
{
    uint64_t value = bytes_get_u64(host->config + HOST_PCIEXBAR);
    bool enabled = (value & PCIEXBAR_ENABLE) && !(value & PCIEXBAR_SIZE);
    pci_bus_move_ecam(host->bus, enabled ? value & PCIEXBAR_ADDRESS : 0);
}

static void host_config_written(struct pci_function *host, unsigned offset, unsigned length)
{
    if (offset < HOST_PCIEXBAR + 8 && offset + length > HOST_PCIEXBAR)
        place_ecam(host);
}

static const struct pci_function_ops host_ops = {.config_written = host_config_written};

// ---- life and state ----

static struct chipset *chipset_from_device(struct device *device)
{
    return (struct chipset *)device; // the first member
}

// The host bridge has got its values before, because it is the first device.
static void update_ecam(struct chipset *c)
{
    pthread_mutex_lock(&c->pci->lock);
    place_ecam(&c->pci->bridge);
    pthread_mutex_unlock(&c->pci->lock);
}

static void chipset_reset(struct device *device)
{
    struct chipset *c = chipset_from_device(device);
    pci_function_reset(&c->lpc);
    update_ecam(c);
}

static void chipset_save(struct device *device, struct byte_writer *writer)
{
    pci_function_save(&chipset_from_device(device)->lpc, writer);
}

static int chipset_load(struct device *device, struct byte_reader *reader, struct error *err)
{
    struct chipset *c = chipset_from_device(device);
    int r = pci_function_load(&c->lpc, reader, err);
    update_ecam(c);
    return r;
}

static void chipset_destroy(struct device *device)
{
    struct chipset *c = chipset_from_device(device);
    pthread_mutex_lock(&c->pci->lock);
    pci_bus_move_ecam(c->pci, 0);
    pthread_mutex_unlock(&c->pci->lock);
    pci_bus_unplug(c->pci, &c->lpc);
    free(c);
}

static const struct device_ops ops = {
    .kind = "chipset",
    .reset = chipset_reset,
    .save = chipset_save,
    .load = chipset_load,
    .destroy = chipset_destroy,
};

static void set_up_host(struct pci_bus *pci)
{
    static const struct pci_identity identity = {.vendor = VENDOR_INTEL,
                                                 .device = HOST_DEVICE,
                                                 .subsystem_vendor = SUBSYSTEM_VENDOR,
                                                 .subsystem = SUBSYSTEM,
                                                 .class_code = 0x060000};
    pci_bus_set_bridge(pci, &host_ops, &identity);
    uint8_t *writable = pci->bridge.writable;
    bytes_put_u64(writable + HOST_PCIEXBAR, PCIEXBAR_ADDRESS | PCIEXBAR_SIZE | PCIEXBAR_ENABLE);
    memset(writable + HOST_PAM, 0xff, HOST_PAM_COUNT);
}

static void set_up_lpc(struct pci_function *lpc, uint16_t pm_port)
{
    static const struct pci_identity identity = {.vendor = VENDOR_INTEL,
                                                 .device = LPC_DEVICE,
                                                 .subsystem_vendor = SUBSYSTEM_VENDOR,
                                                 .subsystem = SUBSYSTEM,
                                                 .revision = 2,
                                                 .class_code = LPC_CLASS};
    pci_function_init(lpc, NULL, "LPC bridge", &identity);
    // Always decodes. Without these bits, UEFI firmware finds no serial port behind the bridge.
    bytes_put_u16(lpc->writable + PCI_COMMAND, 0);
    bytes_put_u16(lpc->config + PCI_COMMAND,
                  PCI_COMMAND_IO | PCI_COMMAND_MEMORY | PCI_COMMAND_MASTER);
    bytes_put_u32(lpc->config + LPC_PMBASE, pm_port | PMBASE_IO);
    lpc->config[LPC_ACPI_CONTROL] = ACPI_ENABLE;
    bytes_put_u32(lpc->writable + LPC_PIRQ_A, UINT32_MAX);
    bytes_put_u32(lpc->writable + LPC_PIRQ_E, UINT32_MAX);
    bytes_put_u32(lpc->writable + LPC_ROOT_COMPLEX, UINT32_MAX);
}

int chipset_create(struct device **device, struct pci_bus *pci, const struct chipset_config *config,
                   struct error *err)
{
    struct chipset *c = calloc(1, sizeof(*c));
    if (!c)
        return error_set(err, ENOMEM, "chipset: out of memory");
    c->device.ops = &ops;
    snprintf(c->device.id, sizeof(c->device.id), "%s", config->id);
    c->pci = pci;
    set_up_lpc(&c->lpc, config->pm_port);
    int r = pci_bus_plug(pci, &c->lpc, LPC_SLOT);
    if (r < 0) {
        free(c);
        return error_set_errno(err, -r, "chipset: cannot register PCI slot %d", LPC_SLOT);
    }
    set_up_host(pci);
    *device = &c->device;
    return 0;
}
