#include "tests/unit/linux_memory.h"

#include <asm/processor-flags.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/files/file_range.h"

enum { PAGE = GUEST_PAGE_SIZE, FILE_OFFSET = 3 * PAGE, PRESENT = 1, LARGE = 0x80 };

static void linux_memory_write(const struct linux_memory *m, uint64_t gpa, const void *bytes,
                               size_t length)
{
    if (file_range_write(m->fd, bytes, length, FILE_OFFSET + gpa) != 0)
        abort();
}

void linux_memory_put(const struct linux_memory *m, uint64_t gpa, uint64_t value)
{
    linux_memory_write(m, gpa, &value, sizeof(value));
}

static void linux_memory_map(struct linux_memory *m, uint64_t address, uint64_t gpa,
                             unsigned page_shift)
{
    uint64_t table = LINUX_TOP_TABLE;
    for (unsigned shift = m->vcpu.cr4 & X86_CR4_LA57 ? 48 : 39; shift > page_shift; shift -= 9) {
        const uint64_t slot = table + (address >> shift & 511) * 8;
        uint64_t entry = 0;
        file_range_read(m->fd, &entry, sizeof(entry), FILE_OFFSET + slot);
        if (!entry)
            entry = (m->next_table += PAGE) | PRESENT;
        linux_memory_put(m, slot, entry);
        if (table == LINUX_TOP_TABLE && address == LINUX_IDT)
            linux_memory_put(m, slot + PAGE, entry);
        table = entry - PRESENT;
    }
    linux_memory_put(m, table + (address >> page_shift & 511) * 8,
                     gpa | PRESENT | UINT64_C(1) << 63 | (page_shift > 12 ? LARGE : 0));
}

void linux_memory_add_note(const struct linux_memory *m, uint64_t variable, uint64_t gpa,
                           const char *text)
{
    linux_memory_put(m, gpa, 11 | (uint64_t)strlen(text) << 32);
    linux_memory_write(m, gpa + 12, "VMCOREINFO", 10);
    linux_memory_write(m, gpa + 24, text, strlen(text));
    linux_memory_write(m, gpa + PAGE, text, strlen(text));
    linux_memory_put(m, variable, LINUX_DIRECT_MAP + gpa);
    linux_memory_put(m, variable + 16, LINUX_DIRECT_MAP + gpa + PAGE);
}

struct linux_memory linux_memory_create(uint64_t size, unsigned levels)
{
    struct linux_memory m = {.fd = memfd_create("memory", MFD_CLOEXEC),
                             .layout = {.region_count = 1, .regions = {{0, size, FILE_OFFSET}}},
                             .vcpu = {.cr3 = LINUX_TOP_TABLE,
                                      .cr4 = levels == 5 ? X86_CR4_LA57 : 0,
                                      .idt.base = LINUX_IDT},
                             .next_table = LINUX_USER_TABLE};
    if (ftruncate(m.fd, (off_t)(FILE_OFFSET + size)) < 0)
        abort();
    linux_memory_map(&m, LINUX_DIRECT_MAP, 0, 30);
    linux_memory_map(&m, LINUX_IDT, LINUX_BSS, 12);
    for (uint64_t gpa = LINUX_IMAGE; gpa < LINUX_IMAGE_END; gpa += PAGE)
        linux_memory_map(&m, LINUX_STEXT + gpa - LINUX_IMAGE, gpa, 12);
    linux_memory_add_note(&m, LINUX_VARIABLE, LINUX_NOTE, LINUX_NOTE_TEXT("real"));
    return m;
}
