#include "vmm/ram.h"

#include <errno.h>
#include <linux/mman.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

// Asks for huge pages. Errors are ignored, because the guest is only slower without them.
static void advise(void *start, uint64_t size)
{
    madvise(start, size, MADV_HUGEPAGE);
    madvise(start, size, MADV_DONTDUMP);
}

// Maps zero pages over a range. Discarding its pages wouldn't be enough, because a mapping of a
// snapshot file would then show the file's contents again.
static bool ram_replace(void *start, uint64_t size)
{
    if (mmap(start, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) ==
        MAP_FAILED)
        return false;
    advise(start, size);
    return true;
}

// Guest and host addresses have the same offset within 2 MiB, so that second-level page tables can
// use 2 MiB entries. The range is read-only, so it doesn't count as committed memory.
static uint8_t *ram_reserve_aligned(uint64_t size)
{
    uint64_t padded = size + HUGE_PAGE_SIZE;
    uint8_t *mapping =
        mmap(NULL, padded, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (mapping == MAP_FAILED)
        return NULL;
    uint8_t *start = (uint8_t *)(((uintptr_t)mapping + HUGE_PAGE_SIZE - 1) & ~(HUGE_PAGE_SIZE - 1));
    if (start > mapping)
        munmap(mapping, (size_t)(start - mapping));
    uint8_t *end = mapping + padded;
    if (end > start + size)
        munmap(start + size, (size_t)(end - (start + size)));
    return start;
}

void *ram_map_region(uint64_t size, struct error *err)
{
    uint8_t *start = ram_reserve_aligned(size);
    if (!start) {
        error_set_errno(err, errno, "cannot reserve address space for guest RAM");
        return NULL;
    }
    if (!ram_replace(start, size)) {
        error_set(err, errno, "cannot allocate the guest's RAM. Try a smaller --memory");
        munmap(start, size);
        return NULL;
    }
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
    for (unsigned i = 0; i < ram->memory.count; i++) {
        const struct guest_memory_region *r = &ram->memory.regions[i];
        if (r->hva)
            munmap(r->hva, r->blocks ? ram->reserved_blocks * MEMORY_BLOCK_SIZE : r->size);
    }
    guest_memory_destroy(&ram->memory);
}

void ram_clear(struct ram *ram)
{
    for (unsigned i = 0; i < ram->memory.count; i++) {
        struct guest_memory_region *r = &ram->memory.regions[i];
        bool is_replaced = true;
        for (uint64_t at = 0, length; (length = guest_memory_next_extent(r, &at)); at += length) {
            if (ram->memory.is_preallocated || !ram_replace(r->hva + at, length)) {
                memset(r->hva + at, 0, length);
                is_replaced = false;
            }
            guest_memory_written(&ram->memory, r->gpa + at, length);
        }
        r->from_file &= !is_replaced;
    }
}

// ---- the pluggable region ----

// A buffer can span blocks, so the region needs one contiguous range that never moves. It's
// reserved on first use, and is smaller than the region if RLIMIT_AS requires that.
int ram_reserve(struct ram *ram, unsigned blocks, struct error *err)
{
    struct guest_memory_region *region = ram->memory.pluggable;
    for (unsigned n = region->blocks; !region->hva; n = MAX(n / 2, blocks)) {
        region->hva = ram_reserve_aligned(n * MEMORY_BLOCK_SIZE);
        ram->reserved_blocks = region->hva ? n : 0;
        if (n == blocks)
            break;
    }
    if (blocks > ram->reserved_blocks)
        return error_set(err, ENOMEM,
                         "the machine's process is out of address space. Start it with a higher "
                         "`ulimit -v`");
    return 0;
}

static int ram_set_block_slot(const struct ram *ram, const struct kvm *kvm, unsigned block, bool on)
{
    const struct guest_memory_region *region = ram->memory.pluggable;
    const uint64_t offset = block * MEMORY_BLOCK_SIZE;
    return kvm_set_slot(kvm, FIRST_BLOCK_SLOT + block, 0, region->gpa + offset,
                        region->hva + offset, on ? MEMORY_BLOCK_SIZE : 0);
}

int ram_plug(struct ram *ram, const struct kvm *kvm, unsigned first, unsigned count,
             struct error *err)
{
    int r = ram_reserve(ram, first + count, err);
    if (r)
        return r;
    uint8_t *hva = ram->memory.pluggable->hva + first * MEMORY_BLOCK_SIZE;
    // With strict overcommit accounting, this is where the host can refuse.
    if (mprotect(hva, count * MEMORY_BLOCK_SIZE, PROT_READ | PROT_WRITE) != 0)
        return error_set_errno(err, errno, "the host's overcommit or data size limit was reached");
    advise(hva, count * MEMORY_BLOCK_SIZE);
    for (unsigned i = 0; i < count; i++) {
        r = ram_set_block_slot(ram, kvm, first + i, true);
        if (!r)
            continue;
        while (i-- > 0)
            ram_set_block_slot(ram, kvm, first + i, false);
        madvise(hva, count * MEMORY_BLOCK_SIZE, MADV_DONTNEED);
        return error_set_errno(err, -r, "KVM rejected the memslot");
    }
    for (unsigned i = 0; i < count; i++)
        guest_memory_set_plugged(&ram->memory, first + i, true);
    return 0;
}

int ram_unplug(struct ram *ram, const struct kvm *kvm, unsigned first, unsigned count,
               struct error *err)
{
    const struct guest_memory_region *region = ram->memory.pluggable;
    for (unsigned i = first; i < first + count; i++) {
        if (!region->plugged[i])
            continue;
        int r = ram_set_block_slot(ram, kvm, i, false);
        if (r)
            return error_set_errno(err, -r, "KVM didn't remove the memslot");
        guest_memory_set_plugged(&ram->memory, i, false);
        // The range remains writable, so that even a stale pointer couldn't crash the process.
        uint8_t *hva = region->hva + i * MEMORY_BLOCK_SIZE;
        if (!ram_replace(hva, MEMORY_BLOCK_SIZE))
            madvise(hva, MEMORY_BLOCK_SIZE, MADV_DONTNEED);
    }
    return 0;
}
