#include "guest/lib/ferry_steal.h"

#include "guest/lib/cpu.h"
#include "guest/lib/pages.h"

enum { PAGE_ADDRESS = 0xfe000000u, PAGE_SIZE = 0x2000, PAGE_VERSION = 1 };

struct steal_page_head {
    char magic[8];
    uint32_t version, vcpus;
};

struct steal_page_record {
    uint32_t sequence, padding; // odd while the host writes the record
    uint64_t ferry_steal_ns;
    uint8_t rest[48];
};
_Static_assert(sizeof(struct steal_page_record) == 64, "the page's layout");

static bool present;

bool ferry_steal_start(void)
{
    static const char magic[] = {'F', 'E', 'R', 'R', 'Y', 'C', 'P', 'U'};
    const volatile struct steal_page_head *head = (void *)(uint64_t)PAGE_ADDRESS;
    pages_map_device(PAGE_ADDRESS, PAGE_SIZE);
    present = head->version == PAGE_VERSION;
    for (unsigned i = 0; i < sizeof(magic); i++)
        present = present && head->magic[i] == magic[i];
    return present;
}

uint64_t ferry_steal_ns(void)
{
    const volatile struct steal_page_record *record =
        (void *)((uint64_t)PAGE_ADDRESS + 64 + this_cpu()->apic_id * sizeof(*record));
    uint32_t sequence;
    uint64_t ns;
    if (!present)
        return 0;
    do {
        sequence = record->sequence & ~1u;
        __asm__ volatile("" : : : "memory");
        ns = record->ferry_steal_ns;
        __asm__ volatile("" : : : "memory");
    } while (sequence != record->sequence);
    return ns;
}
