#include "vmm/ram.h"

#include <errno.h>
#include <linux/mman.h>
#include <string.h>
#include <sys/mman.h>

#include "base/units.h"

// Asks for huge pages. Errors are ignored, because the guest is only slower without them.
static void advise(void *start, uint64_t size)
{
    madvise(start, size, MADV_HUGEPAGE);
    madvise(start, size, MADV_DONTDUMP);
}

// Guest and host addresses have the same offset within 2 MiB, so that second-level page tables can
// use 2 MiB entries.
void *ram_map_region(uint64_t size, struct error *err)
{
    uint64_t padded = size + HUGE_PAGE_SIZE;
    uint8_t *mapping =
        mmap(NULL, padded, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (mapping == MAP_FAILED) {
        error_set_errno(err, errno, "cannot reserve address space for guest RAM");
        return NULL;
    }
    uint8_t *start = (uint8_t *)(((uintptr_t)mapping + HUGE_PAGE_SIZE - 1) & ~(HUGE_PAGE_SIZE - 1));
    if (start > mapping)
        munmap(mapping, (size_t)(start - mapping));
    uint8_t *end = mapping + padded;
    if (end > start + size)
        munmap(start + size, (size_t)(end - (start + size)));
    if (mmap(start, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) ==
        MAP_FAILED) {
        char text[32];
        error_set(err, errno, "cannot allocate %s of guest RAM. Try a smaller --memory",
                  units_format_size(size, text, sizeof(text)));
        munmap(start, size);
        return NULL;
    }
    advise(start, size);
    return start;
}

static void *ram_map_huge_pages(uint64_t size, struct error *err)
{
    void *start = mmap(NULL, size, PROT_READ | PROT_WRITE,
                       MAP_PRIVATE | MAP_ANONYMOUS | MAP_HUGETLB | MAP_HUGE_2MB, -1, 0);
    if (start == MAP_FAILED) {
        error_set_errno(
            err, errno,
            "cannot map guest RAM with --hugepages (reserve pages with sysctl vm.nr_hugepages)");
        return NULL;
    }
    madvise(start, size, MADV_DONTDUMP);
    return start;
}

// If a NUMA node or a control group is short of huge pages, this fails, and the guest gets no
// SIGBUS later.
static int ram_preallocate(struct guest_memory *memory, struct host_memory *host, struct error *err)
{
    if (madvise(memory->regions[0].hva, 0, MADV_POPULATE_WRITE) != 0)
        return error_set_errno(err, errno,
                               "cannot preallocate guest RAM (requires Linux 5.14 or later)");
    for (unsigned i = 0; i < memory->count; i++)
        if (host_memory_fill(host, memory->regions[i].hva, memory->regions[i].size, err) != 0)
            return error_prefix(err, "--prealloc");
    memory->is_preallocated = true;
    return 0;
}

static int add_region(struct ram *ram, const struct kvm *kvm, uint64_t gpa, uint64_t size,
                      bool hugepages, struct error *err)
{
    uint32_t slot = ram->memory.count;
    void *hva = hugepages ? ram_map_huge_pages(size, err) : ram_map_region(size, err);
    if (!hva)
        return -err->code;
    int r = guest_memory_add(&ram->memory, gpa, hva, size);
    if (r < 0) {
        munmap(hva, size);
        return error_set_errno(err, -r, "cannot add guest RAM at 0x%llx", (unsigned long long)gpa);
    }
    r = kvm_set_slot(kvm, slot, 0, gpa, hva, size);
    if (r < 0)
        return error_set_errno(err, -r, "cannot register guest RAM at 0x%llx with KVM",
                               (unsigned long long)gpa);
    return 0;
}

int ram_create(struct ram *ram, const struct kvm *kvm, const struct machine_layout *layout,
               uint64_t size, const struct host_tuning *tuning, struct host_memory *host,
               struct error *err)
{
    guest_memory_init(&ram->memory);
    uint64_t low = size < layout->low_ram_end ? size : layout->low_ram_end;
    int r = add_region(ram, kvm, 0, low, tuning->hugepages, err);
    // Regions are added in the order of their addresses, because their numbers are also those of
    // the slots.
    if (r == 0 && layout == &layout_firmware)
        r = add_region(ram, kvm, LAYOUT_FIRMWARE_PAGE, GUEST_PAGE_SIZE, false, err);
    if (r == 0 && size > low)
        r = add_region(ram, kvm, LAYOUT_HIGH_RAM, size - low, tuning->hugepages, err);
    if (r == 0 && tuning->prealloc)
        r = ram_preallocate(&ram->memory, host, err);
    if (r < 0)
        ram_destroy(ram);
    return r;
}

int ram_check_size(uint64_t size, struct error *err)
{
    void *start = ram_map_region(size, err);
    if (!start)
        return -err->code;
    munmap(start, size);
    return 0;
}

void ram_destroy(struct ram *ram)
{
    for (unsigned i = 0; i < ram->memory.count; i++)
        munmap(ram->memory.regions[i].hva, ram->memory.regions[i].size);
    guest_memory_destroy(&ram->memory);
}

void ram_clear(struct ram *ram)
{
    for (unsigned i = 0; i < ram->memory.count; i++) {
        struct guest_memory_region *r = &ram->memory.regions[i];
        // Replaces the mapping instead of clearing it. A mapping of a snapshot file would show the
        // file's contents again after its pages were discarded.
        if (ram->memory.is_preallocated ||
            mmap(r->hva, r->size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED,
                 -1, 0) == MAP_FAILED) {
            memset(r->hva, 0, r->size);
        } else {
            advise(r->hva, r->size);
            r->from_file = false;
        }
        guest_memory_written(&ram->memory, r->gpa, r->size);
    }
}
