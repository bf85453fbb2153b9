// Loads a multiboot 1 kernel (Multiboot Specification 0.6.96).

#include <stdio.h>
#include <string.h>

#include "base/bytes.h"
#include "vmm/boot/boot_plan.h"
#include "vmm/boot/elf_image.h"
#include "vmm/layout.h"

enum {
    HEADER_MAGIC = 0x1badb002,
    HEADER_SEARCH = 8192,
    HEADER_SIZE = 12,
    HEADER_SIZE_ADDRESSES = 32,
    FLAG_PAGE_ALIGN = 1 << 0,
    FLAG_MEMORY = 1 << 1,
    FLAG_VIDEO = 1 << 2, // the info structure reports no video mode
    FLAG_ADDRESSES = 1 << 16,
    FLAGS_REQUIRED = 0xffff, // flags that a loader must support or refuse
    BOOT_MAGIC = 0x2badb002,

    // The info structure and its tables, in one block at LAYOUT_BOOT_INFO.
    INFO_MEMORY = 1 << 0,
    INFO_COMMAND_LINE = 1 << 2,
    INFO_MODULES = 1 << 3,
    INFO_MEMORY_MAP = 1 << 6,
    INFO_LOADER_NAME = 1 << 9,
    INFO_SIZE = 120,
    MODULE_OFFSET = INFO_SIZE,
    MODULE_SIZE = 16,
    LOADER_OFFSET = MODULE_OFFSET + MODULE_SIZE,
    LOADER_SIZE = 8, // "ferry" and zeroes; the last zero is also the module's empty string
    MAP_OFFSET = LOADER_OFFSET + LOADER_SIZE,
    MAP_ENTRY_SIZE = 24,
    BLOCK_SIZE = MAP_OFFSET + MEMORY_MAP_LIMIT * MAP_ENTRY_SIZE,
};

bool boot_multiboot_find(const struct boot_images *images, struct multiboot_header *header)
{
    const uint8_t *kernel = images->kernel;
    size_t end = images->kernel_size < HEADER_SEARCH ? images->kernel_size : HEADER_SEARCH;
    for (size_t at = 0; at + HEADER_SIZE <= end; at += 4) {
        uint32_t flags = bytes_get_u32(kernel + at + 4);
        if (bytes_get_u32(kernel + at) != HEADER_MAGIC ||
            (uint32_t)(HEADER_MAGIC + flags + bytes_get_u32(kernel + at + 8)) != 0)
            continue;
        *header = (struct multiboot_header){.offset = at, .flags = flags};
        if (flags & FLAG_ADDRESSES && images->kernel_size - at >= HEADER_SIZE_ADDRESSES) {
            header->header_address = bytes_get_u32(kernel + at + 12);
            header->load_address = bytes_get_u32(kernel + at + 16);
            header->load_end = bytes_get_u32(kernel + at + 20);
            header->bss_end = bytes_get_u32(kernel + at + 24);
            header->entry = bytes_get_u32(kernel + at + 28);
        }
        return true;
    }
    return false;
}

// Computes the position of an image that has address fields (3.1.3).
static int address_piece(const struct boot_images *images, const struct multiboot_header *header,
                         struct boot_piece *piece, struct error *err)
{
    uint64_t before = (uint64_t)header->header_address - header->load_address;
    if (images->kernel_size - header->offset < HEADER_SIZE_ADDRESSES)
        return error_set(err, ENOEXEC, "the multiboot header is truncated");
    if (header->header_address < header->load_address || before > header->offset)
        return error_set(err, ENOEXEC, "invalid addresses in the multiboot header");
    uint64_t start = header->offset - before; // position in the file
    uint64_t length = header->load_end ? (uint64_t)header->load_end - header->load_address
                                       : images->kernel_size - start;
    if (header->load_end && header->load_end < header->load_address)
        return error_set(err, ENOEXEC, "invalid addresses in the multiboot header");
    if (length > images->kernel_size - start)
        return error_set(err, ENOEXEC,
                         "the file is truncated: the multiboot header specifies %llu bytes, but "
                         "only %llu are present",
                         (unsigned long long)length,
                         (unsigned long long)(images->kernel_size - start));
    uint64_t size = header->bss_end ? (uint64_t)header->bss_end - header->load_address : length;
    if (header->bss_end && (header->bss_end < header->load_address || size < length))
        return error_set(err, ENOEXEC, "invalid addresses in the multiboot header");
    if (header->entry < header->load_address || header->entry - header->load_address >= size)
        return error_set(err, ENOEXEC, "multiboot entry point 0x%x is outside the loaded image",
                         header->entry);
    *piece = (struct boot_piece){.what = "the kernel",
                                 .gpa = header->load_address,
                                 .size = size,
                                 .bytes = images->kernel + start,
                                 .length = length};
    return 0;
}

int boot_multiboot_check(const struct boot_images *images, const struct multiboot_header *header,
                         const struct elf_image *elf, struct error *err)
{
    uint32_t unknown =
        header->flags & FLAGS_REQUIRED & ~(FLAG_PAGE_ALIGN | FLAG_MEMORY | FLAG_VIDEO);
    uint64_t entry;
    struct boot_piece piece;
    if (unknown)
        return error_set(err, ENOEXEC,
                         "unsupported multiboot features 0x%x (supported: module alignment, memory "
                         "info and video info)",
                         unknown);
    if (header->flags & FLAG_ADDRESSES)
        return address_piece(images, header, &piece, err);
    if (!elf)
        return error_set(err, ENOEXEC,
                         "a non-ELF kernel requires address fields in its multiboot header");
    if (elf->is_64)
        return error_set(err, ENOEXEC,
                         "a 64-bit ELF kernel requires a PVH note or multiboot address fields");
    if (!elf_image_physical(elf, elf->entry, &entry))
        return error_set(err, ENOEXEC, "entry point 0x%llx is outside all ELF segments",
                         (unsigned long long)elf->entry);
    return 0;
}

// Writes "NAME OPTIONS". By convention, the first word is the kernel's name. Spaces in the name
// would shift the options, so they are replaced.
static void join_command_line(const struct boot_images *images, char *out, size_t size)
{
    const char *name = basename(images->kernel_name);
    int length = snprintf(out, size, "%.255s", name);
    for (int i = 0; i < length; i++)
        if (out[i] == ' ' || out[i] == '\t')
            out[i] = '_';
    if (images->command_line[0])
        snprintf(out + length, size - (size_t)length, " %s", images->command_line);
}

static void boot_multiboot_write_memory(const struct memory_map *map, uint8_t *block)
{
    uint64_t upper = 0;
    for (unsigned i = 0; i < map->count; i++) {
        const struct memory_map_entry *e = &map->entries[i];
        uint8_t *entry = block + MAP_OFFSET + (size_t)i * MAP_ENTRY_SIZE;
        bytes_put_u32(entry, MAP_ENTRY_SIZE - 4); // the size field does not include itself
        bytes_put_u64(entry + 4, e->start);
        bytes_put_u64(entry + 12, e->size);
        bytes_put_u32(entry + 20, e->kind);
        if (e->start == LAYOUT_ONE_MIB && e->kind == MEMORY_USABLE)
            upper = e->size;
    }
    bytes_put_u32(block + 4, (uint32_t)(LAYOUT_EBDA / 1024)); // KiB above 0, then above 1 MiB
    bytes_put_u32(block + 8, (uint32_t)(upper / 1024));
    bytes_put_u32(block + 44, map->count * MAP_ENTRY_SIZE);
    bytes_put_u32(block + 48, (uint32_t)LAYOUT_BOOT_INFO + MAP_OFFSET);
}

static void boot_multiboot_write_block(const struct boot_plan *plan,
                                       const struct boot_piece *module, uint8_t *block)
{
    uint32_t flags = INFO_MEMORY | INFO_COMMAND_LINE | INFO_MEMORY_MAP | INFO_LOADER_NAME;
    bytes_put_u32(block + 16, (uint32_t)LAYOUT_BOOT_CMDLINE);
    if (module->size > 0) {
        flags |= INFO_MODULES;
        bytes_put_u32(block + 20, 1);
        bytes_put_u32(block + 24, (uint32_t)LAYOUT_BOOT_INFO + MODULE_OFFSET);
        bytes_put_u32(block + MODULE_OFFSET, (uint32_t)module->gpa);
        bytes_put_u32(block + MODULE_OFFSET + 4, (uint32_t)(module->gpa + module->size));
        bytes_put_u32(block + MODULE_OFFSET + 8,
                      (uint32_t)LAYOUT_BOOT_INFO + LOADER_OFFSET + LOADER_SIZE - 1);
    }
    memcpy(block + LOADER_OFFSET, "ferry", 6);
    bytes_put_u32(block + 64, (uint32_t)LAYOUT_BOOT_INFO + LOADER_OFFSET);
    bytes_put_u32(block, flags);
    boot_multiboot_write_memory(&plan->map, block);
}

// Adds the kernel and finds its entry address.
static int add_kernel(struct boot_plan *plan, const struct multiboot_header *header,
                      const struct elf_image *elf, uint64_t *entry, struct error *err)
{
    if (!(header->flags & FLAG_ADDRESSES)) {
        elf_image_physical(elf, elf->entry, entry); // boot_multiboot_check() has checked the entry
        return boot_plan_add_elf(plan, elf, err);
    }
    struct boot_piece piece;
    int r = address_piece(plan->images, header, &piece, err);
    if (r < 0)
        return r;
    *entry = header->entry;
    return boot_plan_add(plan, &piece, err);
}

int boot_multiboot_load(struct boot_plan *plan, const struct multiboot_header *header,
                        const struct elf_image *elf, struct boot_entry *entry, struct error *err)
{
    const struct boot_images *images = plan->images;
    static const size_t name_capacity = 256;
    uint8_t block[BLOCK_SIZE] = {0};
    char command_line[0x10000 + 512];
    if (strlen(images->command_line) + name_capacity >= sizeof(command_line))
        return error_set(err, E2BIG, "the command line is too long (maximum: 64 KiB)");
    join_command_line(images, command_line, sizeof(command_line));
    const struct boot_piece block_piece =
        boot_piece_at("the multiboot info", LAYOUT_BOOT_INFO, block, sizeof(block));
    struct boot_piece module =
        boot_piece_at("the module (initrd)", 0, images->initrd, images->initrd_size);
    int r = boot_plan_add_tables(plan, BOOT_PROTECTED_MODE, entry, err);
    if (r)
        return r;
    r = boot_plan_add(plan, &block_piece, err);
    if (r)
        return r;
    r = boot_plan_add_command_line(plan, command_line, UINT64_MAX, err);
    if (r)
        return r;
    r = add_kernel(plan, header, elf, &entry->rip, err);
    if (r)
        return r;
    r = boot_plan_add_highest(plan, &module, LAYOUT_ONE_MIB, LAYOUT_HIGH_RAM - 1, err);
    if (r < 0)
        return r;
    boot_multiboot_write_block(plan, &module, block);
    boot_plan_commit(plan);
    entry->rax = BOOT_MAGIC;
    entry->rbx = LAYOUT_BOOT_INFO;
    return 0;
}
