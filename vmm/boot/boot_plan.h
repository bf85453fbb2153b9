// Plans what a loader writes to guest RAM, as a list of pieces. Each piece is checked against the
// memory map and the other pieces when it is added. Only boot_plan_commit() writes, and it cannot
// fail. So a refused image leaves guest RAM unchanged.
//
// Only the loaders use this. Other code uses boot_image.h.
#pragma once

#include "base/error.h"
#include "vmm/boot/boot_image.h"
#include "vmm/boot/memory_map.h"

enum {
    BOOT_PLAN_LIMIT = 96,
    BOOT_PAGE_TABLES_SIZE = 6 * GUEST_PAGE_SIZE, // 4-level tables that map 4 GiB with 2 MiB pages
    BOOT_GDT_ENTRIES = 6,                        // a 64-bit task descriptor uses two entries
};

struct boot_piece {
    const char *what; // for messages: "the kernel", "the initrd"
    uint64_t gpa, size;
    const uint8_t *bytes; // must stay valid until the commit
    uint64_t length;      // length of `bytes`, at most `size`
    bool keep_rest;       // only reserve the memory after `length`, instead of zeroing it
};

struct boot_plan {
    const struct boot_images *images;
    struct guest_memory *memory;
    struct memory_map map;
    struct boot_piece pieces[BOOT_PLAN_LIMIT];
    unsigned count;
    uint8_t page_tables[BOOT_PAGE_TABLES_SIZE];
    uint8_t gdt[BOOT_GDT_ENTRIES * 8];
};

// Returns a piece that consists of `bytes`, which aren't copied. It is empty if `bytes` is NULL.
struct boot_piece boot_piece_at(const char *what, uint64_t gpa, const void *bytes, uint64_t length);
void boot_plan_init(struct boot_plan *plan, const struct boot_images *images,
                    struct guest_memory *memory);
// Adds a piece. Ignores an empty one. Returns 0, -ENOMEM if the range is not all usable RAM, or
// -ENOEXEC if it overlaps another piece. The message does not start with "kernel 'x': " yet.
int boot_plan_add(struct boot_plan *plan, const struct boot_piece *piece, struct error *err);
// Adds a piece at the highest free page-aligned address between `floor` and `ceiling` (the last
// allowed byte). Sets piece->gpa. Otherwise like boot_plan_add().
int boot_plan_add_highest(struct boot_plan *plan, struct boot_piece *piece, uint64_t floor,
                          uint64_t ceiling, struct error *err);
// Adds the command line with its terminating zero, at LAYOUT_BOOT_CMDLINE. Returns -E2BIG with a
// message if it is longer than `limit` characters. `text` must stay valid until the commit.
int boot_plan_add_command_line(struct boot_plan *plan, const char *text, uint64_t limit,
                               struct error *err);
// Adds the GDT and, for long mode, page tables. Sets all fields of *entry except the general
// registers.
int boot_plan_add_tables(struct boot_plan *plan, enum boot_mode mode, struct boot_entry *entry,
                         struct error *err);
struct elf_image;
// Adds the segments of an ELF file at their physical addresses.
int boot_plan_add_elf(struct boot_plan *plan, const struct elf_image *elf, struct error *err);
void boot_plan_commit(const struct boot_plan *plan);

// The loaders of each format. A load fills the empty plan and *entry, and commits as its last step.
bool boot_linux_is(const struct boot_images *images);
// Whether the image has a 64-bit entry.
bool boot_linux_is_64(const struct boot_images *images);
int boot_linux_check(const struct boot_images *images, struct error *err);
int boot_linux_load(struct boot_plan *plan, uint64_t rsdp, struct boot_entry *entry,
                    struct error *err);

int boot_pvh_load(struct boot_plan *plan, const struct elf_image *elf, uint64_t rsdp,
                  struct boot_entry *entry, struct error *err);

// A multiboot 1 header (Multiboot 0.6.96, 3.1).
struct multiboot_header {
    size_t offset; // offset in the file
    uint32_t flags;
    uint32_t header_address, load_address, load_end, bss_end, entry; // only with address fields
};
// Finds the multiboot header. It must be aligned and within the first 8 KiB. Returns false if there
// is none.
bool boot_multiboot_find(const struct boot_images *images, struct multiboot_header *header);
// `elf` is NULL if the file is not an ELF file.
int boot_multiboot_check(const struct boot_images *images, const struct multiboot_header *header,
                         const struct elf_image *elf, struct error *err);
int boot_multiboot_load(struct boot_plan *plan, const struct multiboot_header *header,
                        const struct elf_image *elf, struct boot_entry *entry, struct error *err);
