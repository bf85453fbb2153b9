// The guest-physical address space. A running guest depends on these addresses, so changing one
// requires a new machine version.
#pragma once

#include <stdint.h>

// Where the two kinds of machines differ. Firmware expects that RAM ends at 2 GiB, and chooses the
// places of BARs and ECAM in the range above it. Its own code lies below 4 GiB.
struct machine_layout {
    uint64_t low_ram_end;                // the rest of RAM continues at LAYOUT_HIGH_RAM
    uint32_t pci_window, pci_window_end; // where BARs may be; the last byte is included
    uint64_t generation_id;              // the VM generation ID; the DSDT contains this address too
    uint64_t kvm_identity;               // KVM's own page; its TSS follows (old Intel CPUs only)
};
extern const struct machine_layout layout_direct;   // ferry loads the kernel
extern const struct machine_layout layout_firmware; // UEFI or BIOS

// How many of `memory` bytes of RAM lie at LAYOUT_HIGH_RAM.
static inline uint64_t layout_high_ram_size(const struct machine_layout *layout, uint64_t memory)
{
    return memory > layout->low_ram_end ? memory - layout->low_ram_end : 0;
}

// Without firmware, RAM starts at 0, and the part above LAYOUT_LOW_RAM_END continues at 4 GiB.
#define LAYOUT_LOW_RAM_END UINT64_C(0xc0000000)
#define LAYOUT_HIGH_RAM    UINT64_C(0x100000000)
#define LAYOUT_RAM_MINIMUM UINT64_C(0x1000000) // 16 MiB

// Below 1 MiB. All of it is RAM, but the e820 map marks some of it as reserved.
#define LAYOUT_BOOT_GDT UINT64_C(0x1000)
#define LAYOUT_BOOT_INFO                                                                           \
    UINT64_C(0x2000) // zero page, PVH start info or multiboot info, with its tables
#define LAYOUT_BOOT_PAGES   UINT64_C(0x9000)  // page tables of the 64-bit entry (24 KiB)
#define LAYOUT_BOOT_CMDLINE UINT64_C(0x20000) // command line, up to 64 KiB
#define LAYOUT_EBDA         UINT64_C(0x9fc00) // usable RAM ends here
#define LAYOUT_ACPI_TABLES                                                                         \
    UINT64_C(0xe0000) // RSDP first (ACPI 6.4, 5.2.5.1), then the tables, below 1 MiB
#define LAYOUT_SMBIOS_TABLES UINT64_C(0xf0000) // unless firmware places them (DSP0134, 5.2.1)
#define LAYOUT_BIOS_SERVICES UINT64_C(0xfff00) // code that rejects every BIOS call
#define LAYOUT_RESET_VECTOR  UINT64_C(0xffff0) // the start of a BIOS: code that resets the machine
// The VM generation ID, in the first page of the tables, which guests do not change. The DSDT
// contains this address too.
#define LAYOUT_GENERATION_ID UINT64_C(0xe0810)
#define LAYOUT_ONE_MIB       UINT64_C(0x100000)

// Below 4 GiB.
#define LAYOUT_PCI_WINDOW     UINT32_C(0xc0000000)
#define LAYOUT_PCI_WINDOW_END UINT32_C(0xdfffffff) // last byte
#define LAYOUT_PCI_ECAM       UINT64_C(0xe0000000) // 1 MiB: bus 0
#define LAYOUT_CPU_TIME       UINT64_C(0xfe000000) // read-only: steal time that ferry causes
#define LAYOUT_CPU_TIME_SIZE  UINT64_C(0x2000)
#define LAYOUT_IOAPIC         UINT64_C(0xfec00000)
#define LAYOUT_LAPIC          UINT64_C(0xfee00000)
#define LAYOUT_TEST_MMIO      UINT64_C(0xff000000) // 64 KiB, with --debug-exit
#define LAYOUT_KVM_IDENTITY                                                                        \
    UINT64_C(0xfffbc000) // KVM's own page, and TSS in the next ones (only used by old Intel CPUs)
#define LAYOUT_KVM_IDENTITY_SIZE 0x1000

// With firmware.
#define LAYOUT_FIRMWARE_LOW_RAM_END    UINT64_C(0x80000000)
#define LAYOUT_FIRMWARE_PCI_WINDOW     UINT32_C(0x80000000)
#define LAYOUT_FIRMWARE_PCI_WINDOW_END UINT32_C(0xfebfffff)
// A page of RAM that no memory map mentions, because firmware uses all other RAM as it likes. It
// has the VM generation ID.
#define LAYOUT_FIRMWARE_PAGE         UINT64_C(0xfeffb000)
#define LAYOUT_FIRMWARE_KVM_IDENTITY UINT64_C(0xfeffc000)
#define LAYOUT_FIRMWARE_END          UINT64_C(0x100000000) // of the flash; the reset vector is there
#define LAYOUT_FIRMWARE_LIMIT        UINT64_C(0x800000)    // code and variables have at most 8 MiB

// Interrupt lines (GSI). IRQ0 reaches the IOAPIC at pin 2, as KVM's default routing and the MADT
// say.
enum {
    LAYOUT_GSI_KEYBOARD = 1,
    LAYOUT_GSI_SERIAL = 4,
    LAYOUT_GSI_RTC = 8,
    LAYOUT_GSI_SCI = 9,
    LAYOUT_IOAPIC_PINS = 24,
};

// Ports.
enum {
    LAYOUT_PORT_KEYBOARD_DATA = 0x60, // with a screen
    LAYOUT_PORT_KEYBOARD = 0x64,      // commands and status; without a screen, only resets work
    LAYOUT_PORT_CMOS = 0x70,
    LAYOUT_PORT_CONTROL_A = 0x92, // system control port A: fast reset
    LAYOUT_PORT_VGA_CRTC = 0x3d4, // with a screen and a BIOS: index, and data at +1
    LAYOUT_PORT_SERIAL = 0x3f8,
    LAYOUT_PORT_PCI_CONFIG = 0xcf8,
    LAYOUT_PORT_RESET = 0xcf9,
    LAYOUT_PORT_PM = 0x600,          // PM1 event block (4), PM1 control (2), PM timer at +8 (4)
    LAYOUT_PORT_GPE0 = 0x620,        // GPE0 block: status and enable bytes
    LAYOUT_PORT_HOTPLUG = 0x640,     // PCI hot plug: inserted, removal, present
    LAYOUT_PORT_CPU_HOTPLUG = 0x660, // only in resizable machines
    LAYOUT_PORT_PANIC = 0x505,       // same port as on other hypervisors
    LAYOUT_PORT_DEBUG_EXIT = 0xf4,   // with --debug-exit
    LAYOUT_PORT_FW_CFG = 0x510,      // with firmware: selector (2 bytes) and data at +1
};
