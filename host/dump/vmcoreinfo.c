#include "host/dump/vmcoreinfo.h"

#include <asm/processor-flags.h>
#include <elf.h>
#include <stdlib.h>
#include <string.h>

#include "base/files/file_range.h"

#define KERNEL_MAP  UINT64_C(0xffffffff80000000) // Linux's __START_KERNEL_map
#define KERNEL_HALF UINT64_C(0xff00000000000000) // the lowest kernel address with five levels
#define FRAME_MASK  UINT64_C(0x000ffffffffff000)
#define UNMAPPED    UINT64_MAX

enum {
    ENTRY_PRESENT = 1 << 0,
    ENTRY_LARGE = 1 << 7,
    PTI_USER_TABLE = 1 << 12, // with page table isolation, the user's table follows the kernel's
    BSS_LIMIT = 64 << 20,     // bytes, enough for debug kernels
    NEIGHBORHOOD = 64,        // bytes between the variables vmcoreinfo_note and vmcoreinfo_data
    READS_LIMIT = 1 << 17,
};

struct note_search {
    int fd;
    const struct snapshot_layout *layout;
    uint64_t top_table;
    unsigned levels, reads;
};

// Returns the index of the region that contains the whole range, or -1.
static int vmcoreinfo_region(const struct note_search *s, uint64_t gpa, uint64_t length)
{
    for (unsigned i = 0; i < s->layout->region_count; i++) {
        const struct snapshot_region *r = &s->layout->regions[i];
        if (gpa >= r->gpa && length <= r->size && gpa - r->gpa <= r->size - length)
            return (int)i;
    }
    return -1;
}

static bool vmcoreinfo_read(struct note_search *s, uint64_t gpa, void *out, size_t length)
{
    const int index = vmcoreinfo_region(s, gpa, length);
    if (index < 0 || ++s->reads > READS_LIMIT)
        return false;
    const struct snapshot_region *r = &s->layout->regions[index];
    return file_range_read_all(s->fd, out, length, r->offset + (gpa - r->gpa)) == 0;
}

// Returns the physical address of a kernel address, or UNMAPPED (Intel SDM vol. 3, 4.5).
static uint64_t vmcoreinfo_translate(struct note_search *s, uint64_t address)
{
    uint64_t entry = s->top_table;
    for (unsigned level = s->levels; address >= KERNEL_HALF && level-- > 0;) {
        const uint64_t span = (uint64_t)GUEST_PAGE_SIZE << 9 * level;
        const uint64_t slot = (entry & FRAME_MASK) + address / span % 512 * sizeof(entry);
        if (!vmcoreinfo_read(s, slot, &entry, sizeof(entry)) || !(entry & ENTRY_PRESENT))
            break;
        if (level == 0 || entry & ENTRY_LARGE)
            return (entry & FRAME_MASK & ~(span - 1)) + address % span;
    }
    return UNMAPPED;
}

static bool vmcoreinfo_read_note(struct note_search *s, uint64_t gpa, struct vmcoreinfo *info)
{
    struct {
        Elf64_Nhdr header;
        char name[12];
    } note;
    if (!vmcoreinfo_read(s, gpa, &note, sizeof(note)) ||
        memcmp(note.name, "VMCOREINFO", sizeof("VMCOREINFO")) != 0 ||
        note.header.n_descsz >= sizeof(info->text))
        return false;
    info->text[note.header.n_descsz] = 0;
    return vmcoreinfo_read(s, gpa + sizeof(note), info->text, note.header.n_descsz);
}

static uint64_t vmcoreinfo_number(const struct vmcoreinfo *info, const char *key, int base)
{
    const char *line = strstr(info->text, key);
    return line ? strtoull(line + strlen(key), NULL, base) : 0;
}

// Whether the page tables map the kernel where the note claims, with `variable` as a part of it.
static bool vmcoreinfo_locate_image(struct note_search *s, uint64_t variable,
                                    struct vmcoreinfo *info)
{
    const uint64_t phys_base = vmcoreinfo_number(info, "\nNUMBER(phys_base)=", 10);
    info->image_address = vmcoreinfo_number(info, "\nSYMBOL(_stext)=", 16);
    info->image_gpa = info->image_address - KERNEL_MAP + phys_base;
    info->image_size = (variable & FRAME_MASK) - info->image_gpa;
    const int region = vmcoreinfo_region(s, info->image_gpa, info->image_size);
    info->image_region = (unsigned)region;
    return region >= 0 && info->image_address >= KERNEL_MAP &&
           vmcoreinfo_translate(s, info->image_address) == info->image_gpa &&
           vmcoreinfo_translate(s, variable - phys_base + KERNEL_MAP) == variable;
}

// Linux builds the note from a page of text, and keeps the two pointers side by side. This tells
// them from a dangling pointer to a page that now belongs to a process.
static bool vmcoreinfo_has_original(struct note_search *s, uint64_t variable, const char *text)
{
    char original[GUEST_PAGE_SIZE];
    uint64_t pointers[2 * NEIGHBORHOOD / sizeof(uint64_t)];
    if (!vmcoreinfo_read(s, variable - NEIGHBORHOOD, pointers, sizeof(pointers)))
        return false;
    for (size_t i = 0; i < sizeof(pointers) / sizeof(pointers[0]); i++)
        if (pointers[i] % GUEST_PAGE_SIZE == 0 &&
            vmcoreinfo_read(s, vmcoreinfo_translate(s, pointers[i]), original, sizeof(original)) &&
            memcmp(original, text, strlen(text)) == 0)
            return true;
    return false;
}

// The IDT is at the start of the kernel's .bss section. Starting there skips the parts of the image
// that were freed after booting, which may still be mapped even though processes now own them.
static bool vmcoreinfo_search(struct note_search *s, uint64_t idt, struct vmcoreinfo *info)
{
    uint64_t words[GUEST_PAGE_SIZE / sizeof(uint64_t)];
    const uint64_t bss = vmcoreinfo_translate(s, idt);
    for (uint64_t page = bss;
         page - bss < BSS_LIMIT && vmcoreinfo_read(s, page, words, sizeof(words));
         page += sizeof(words)) {
        for (size_t i = 0; i < sizeof(words) / sizeof(words[0]); i++) {
            if (words[i] < KERNEL_HALF || words[i] % GUEST_PAGE_SIZE)
                continue;
            const uint64_t variable = page + i * sizeof(words[0]);
            const uint64_t note = vmcoreinfo_translate(s, words[i]);
            info->direct_map = words[i] - note;
            if (vmcoreinfo_read_note(s, note, info) && vmcoreinfo_locate_image(s, variable, info) &&
                vmcoreinfo_has_original(s, variable, info->text))
                return true;
        }
    }
    *info = (struct vmcoreinfo){0};
    return false;
}

bool vmcoreinfo_find(int fd, const struct snapshot_layout *layout,
                     const struct saved_registers *vcpu, struct vmcoreinfo *info)
{
    const unsigned levels = vcpu->sregs.cr4 & X86_CR4_LA57 ? 5 : 4;
    struct note_search current = {fd, layout, vcpu->sregs.cr3, levels, 0};
    struct note_search kernel = {fd, layout, vcpu->sregs.cr3 - PTI_USER_TABLE, levels, 0};
    // The order matters: without isolation, the preceding page may belong to a process.
    return vmcoreinfo_search(&current, vcpu->sregs.idt.base, info) ||
           (vcpu->sregs.cr3 & PTI_USER_TABLE &&
            vmcoreinfo_search(&kernel, vcpu->sregs.idt.base, info));
}
