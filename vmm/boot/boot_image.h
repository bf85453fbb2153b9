// Loads kernel images. Recognizes the format of a file by its content, checks the file, loads it
// into guest RAM, and returns the state in which the first vCPU must start.
//
// Formats: Linux bzImage with the 64-bit entry (boot protocol 2.12 and later) or the 32-bit entry
// (2.10 and later), ELF with a PVH note (32-bit entry), and multiboot 1 (ELF, or with address
// fields in the header). An ELF file with both a PVH note and a multiboot header starts through
// PVH.
//
// All functions depend only on their arguments and guest memory. They use neither KVM nor files.
// The first start and each reset make the same call, so the caller keeps the images' bytes.
//
// Everything is checked before the first byte of guest RAM is written.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/guest_memory.h"

struct boot_images {
    const uint8_t *kernel;
    size_t kernel_size;
    const char *kernel_name; // for error messages
    const uint8_t *initrd;   // NULL for none
    size_t initrd_size;
    const char *command_line; // "" for none
};

// Refuses files that no guest could use, before they are read: a claimed size costs nothing, but
// reading the file uses the host's memory. A kernel file may contain symbols that are not loaded,
// so it has a fixed limit. An initrd must fit into `memory` bytes of RAM. Returns 0, or -ENOEXEC or
// -ENOMEM with a message.
int boot_image_check_sizes(uint64_t kernel_size, uint64_t initrd_size, uint64_t memory,
                           struct error *err);

enum boot_protocol { BOOT_LINUX, BOOT_PVH, BOOT_MULTIBOOT };

// Properties of a kernel that are known before the machine exists.
struct boot_image_info {
    enum boot_protocol protocol;
    const char *protocol_name; // "Linux 64-bit", "Linux 32-bit", "PVH", "multiboot"
    bool lives_at_cpl3;        // has the ELF note of owner "ferry", type 1
};

enum boot_mode { BOOT_LONG_MODE, BOOT_PROTECTED_MODE };

// The state in which the first vCPU starts. General registers without a field are 0. RFLAGS is 2
// (interrupts off). The IDT limit is 0. Other control registers and MSRs have their values after a
// reset.
//
// The GDT is in guest memory at gdt_base. Segments are flat (base 0, limit 4 GiB, granularity
// set, present, DPL 0, accessed):
//   CS = code_selector: type 0xb; long mode: L = 1, D = 0; protected mode: L = 0, D = 1
//   DS, ES, FS, GS, SS = data_selector: type 0x3, D = 1
//   TR = task_selector: type 0xb (busy TSS, 64-bit in long mode, 32-bit otherwise), S = 0, G = 0,
//        base 0, limit 0x67;  LDT: unusable
// Long mode: 4-level paging is on (cr0, cr3, cr4, efer as below), and 2 MiB pages map the first
// 4 GiB 1:1. Protected mode: paging is off, and cr3 is 0.
struct boot_entry {
    enum boot_mode mode;
    uint64_t rip, rsp, rax, rbx, rsi;
    uint64_t cr0, cr3, cr4, efer;
    uint64_t gdt_base;
    uint16_t gdt_limit;
    uint16_t code_selector, data_selector, task_selector;
    bool lives_at_cpl3;
    const char *protocol_name; // a static string
};

// Recognizes the format and checks the header. Returns 0, or -ENOEXEC with a message that starts
// with "kernel 'NAME':".
int boot_image_probe(const struct boot_images *images, struct boot_image_info *info,
                     struct error *err);
// Loads the kernel, initrd, command line and the boot protocol's tables. `rsdp` is the gpa of the
// ACPI root pointer. The ACPI tables may be written before or afterwards. Returns 0, or an error
// with a message: -ENOEXEC, -ENOMEM (the guest's RAM is too small) or -E2BIG (command line). After
// an error, guest RAM is unchanged.
int boot_image_load(const struct boot_images *images, struct guest_memory *memory, uint64_t rsdp,
                    struct boot_entry *entry, struct error *err);
