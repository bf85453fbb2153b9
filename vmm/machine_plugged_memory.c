#include "vmm/machine_plugged_memory.h"

#include <sys/param.h>

#include "base/clock.h"
#include "base/units.h"
#include "devices/virtio/virtio_balloon.h"
#include "devices/virtio/virtio_mem.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/machine_slots.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"

// The largest unit in which Linux adds memory. It can't use a unit that's partly outside the
// region.
#define REGION_ALIGNMENT (UINT64_C(2) << 30)

// ---- placement ----

static void plugged_memory_reduce(struct machine *m, uint64_t blocks, const char *why)
{
    struct boot_size *boot = &m->config.boot_size;
    const uint64_t limit = boot->memory + blocks * MEMORY_BLOCK_SIZE;
    char text[32];
    if (boot->max_memory <= limit)
        return;
    boot->max_memory = limit;
    if (m->config.max_memory || !blocks)
        log_warning("the maximum memory size is limited to %s because %s",
                    units_format_size(limit, text, sizeof(text)), why);
}

static void plugged_memory_fit(struct machine *m, uint64_t gpa)
{
    // The other devices keep the slots that they would have in a machine of a fixed size.
    struct machine_config fixed = m->config; // shares its strings
    fixed.boot_size = (struct boot_size){0};
    machine_slots_assign(&fixed);
    if (machine_slots_used(&fixed) >> MEMORY_DEVICE_SLOT & 1)
        plugged_memory_reduce(m, 0, "another device is using virtio-mem's PCI slot");
    // By default the upper half of the addresses remains free, for Linux's mitigation of L1TF.
    const unsigned bits = cpuid_mappable_bits(m->cpuid) - (m->config.max_memory ? 0 : 1);
    plugged_memory_reduce(m, (MAX(UINT64_C(1) << bits, gpa) - gpa) / MEMORY_BLOCK_SIZE,
                          "the CPU model's phys-bits can't address more");
    plugged_memory_reduce(m, MIN(m->kvm.abilities.slots - FIRST_BLOCK_SLOT, MEMORY_BLOCKS_LIMIT),
                          "KVM has too few memory slots");
}

int machine_plugged_memory_place(struct machine *m, struct error *err)
{
    const struct boot_size *boot = &m->config.boot_size;
    const uint64_t gpa =
        roundup(LAYOUT_HIGH_RAM + layout_high_ram_size(m->layout, boot->memory), REGION_ALIGNMENT);
    if (!m->incoming && boot->max_memory > boot->memory)
        plugged_memory_fit(m, gpa);
    const uint64_t size = boot->max_memory - boot->memory;
    if (!size)
        return 0;
    int r = guest_memory_add_pluggable(&m->ram.memory, gpa, size / MEMORY_BLOCK_SIZE);
    if (r)
        return error_set_errno(err, -r, "cannot set up the machine's maximum memory size");
    return cpuid_check_ram(m->cpuid, gpa + size, err);
}

// ---- the guest's requests ----

static void plugged_memory_update_config(struct machine *m)
{
    const uint64_t requested = virtio_mem_requested(m->memory_device);
    const uint64_t plugged = guest_memory_plugged_size(&m->ram.memory);
    m->config.memory = m->config.boot_size.memory + MAX(requested, plugged);
}

static void plugged_memory_note_change(struct machine *m)
{
    plugged_memory_update_config(m);
    atomic_store(&m->size_changed, true);
    machine_wake(m);
}

// Migrations, snapshots and the RAM loader rely on a constant set of blocks.
static bool plugged_memory_is_busy(const struct machine *m)
{
    return m->holds || ram_loader_is_loading(m->ram_loader);
}

// Unplugging halts the machine, so only progress toward the requested size is unlimited. Drivers
// also need the occasional unplug of their own, such as after kexec.
static int plugged_memory_may_unplug(struct machine *m, struct error *err)
{
    bool last;
    if (machine_storage_is_slow(m)) {
        m->memory_needs_retry = true;
        return error_set(err, EBUSY, "a disk or shared folder is slow to respond");
    }
    if ((!machine_plugged_memory_is_shrinking(m) || m->unplug_failed) &&
        !log_limit_allows(&m->unplug_limit, clock_monotonic_ns(), &last))
        return error_set(err, EBUSY, "the guest is sending too many requests");
    return 0;
}

// Once the machine is frozen, no I/O is in flight, so rings are the only host pointers that
// devices still hold. Guest addresses may outlive a block, because every access looks them up.
static int plugged_memory_unplug(struct machine *m, unsigned first, unsigned count,
                                 struct error *err)
{
    const uint64_t gpa = m->ram.memory.pluggable->gpa + first * MEMORY_BLOCK_SIZE;
    bool was_running;
    if (plugged_memory_may_unplug(m, err))
        return -err->code;
    m->unplug_failed = true;
    int r = machine_freeze(m, &was_running, err);
    if (r)
        return r;
    for (const struct device *d = m->devices; d && !r; d = d->next)
        if (virtio_device_has_ring_in(d, gpa, count * MEMORY_BLOCK_SIZE))
            r = error_set(err, EBUSY, "it contains a queue of device '%s'", d->id);
    if (!r)
        r = ram_unplug(&m->ram, &m->kvm, first, count, err);
    m->unplug_failed = r != 0;
    machine_unfreeze(m, was_running);
    return r;
}

static int plugged_memory_change(void *machine, unsigned first, unsigned count, bool plug)
{
    struct machine *m = machine;
    struct error err = {0};
    bool last;
    if (plugged_memory_is_busy(m)) {
        m->memory_needs_retry = true;
        return -EBUSY;
    }
    const int r = plug ? ram_plug(&m->ram, &m->kvm, first, count, &err)
                       : plugged_memory_unplug(m, first, count, &err);
    if (!r)
        plugged_memory_note_change(m);
    else if (log_limit_allows(&m->memory_log_limit, clock_monotonic_ns(), &last))
        log_warning("cannot %s memory: %s%s", plug ? "plug" : "unplug", err.message,
                    LOG_LIMIT_NOTE(last));
    return r;
}

void machine_plugged_memory_serve(struct machine *m)
{
    if (m->memory_device && m->state == MACHINE_RUNNING)
        virtio_mem_serve(m->memory_device);
}

void machine_plugged_memory_retry(struct machine *m)
{
    if (!m->memory_needs_retry || plugged_memory_is_busy(m) || machine_storage_is_slow(m))
        return;
    m->memory_needs_retry = false;
    virtio_mem_request(m->memory_device, virtio_mem_requested(m->memory_device));
}

// ---- the machine's life cycle ----

int machine_plugged_memory_create_device(struct machine *m, struct error *err)
{
    if (!m->ram.memory.pluggable)
        return 0;
    const struct virtio_environment env = {.machine = &m->bus,
                                           .pci = &m->pci,
                                           .io_thread = m->io_threads[0],
                                           .id = "mem0",
                                           .slot = MEMORY_DEVICE_SLOT};
    const struct virtio_mem_options options = {
        .requested = m->config.memory - m->config.boot_size.memory,
        .wake = machine_wake,
        .change = plugged_memory_change,
        .opaque = m,
    };
    int r = virtio_mem_create(&m->memory_device, &env, &options, err);
    if (!r)
        machine_devices_append(m, m->memory_device);
    return r;
}

int machine_plugged_memory_restore(struct machine *m, const struct memory_blocks *blocks,
                                   struct error *err)
{
    const struct guest_memory_region *region = m->ram.memory.pluggable;
    uint64_t allowed = m->config.memory - machine_config_boot_size(&m->config).memory;
    m->memory_needs_retry = allowed > 0; // the source may have responded with "busy"
    // The highest block comes first, because it determines how much address space is required.
    for (unsigned i = MEMORY_BLOCKS_LIMIT; i-- > 0;) {
        if (!blocks->is_plugged[i])
            continue;
        if (!allowed || i >= region->blocks)
            return error_set(err, EPROTO, "the plugged memory exceeds the machine's memory size");
        allowed -= MEMORY_BLOCK_SIZE;
        if (ram_plug(&m->ram, &m->kvm, i, 1, err))
            return error_prefix(err, "cannot allocate the machine's plugged memory");
    }
    return 0;
}

void machine_plugged_memory_reset(struct machine *m)
{
    // The guest reboots with only its boot memory, which the old balloon target could exhaust.
    if (m->balloon && m->memory_device && virtio_mem_requested(m->memory_device))
        virtio_balloon_set_target(m->balloon, 0);
    // Blocks that remain plugged are only cleared, and the next driver starts by unplugging them.
    if (m->holds || !guest_memory_plugged_size(&m->ram.memory))
        return;
    ram_unplug(&m->ram, &m->kvm, 0, m->ram.memory.pluggable->blocks, &(struct error){0});
    plugged_memory_note_change(m);
}

// ---- resizing ----

uint64_t machine_plugged_memory_total(const struct machine *m)
{
    return machine_config_boot_size(&m->config).memory + guest_memory_plugged_size(&m->ram.memory);
}

bool machine_plugged_memory_is_shrinking(const struct machine *m)
{
    return m->memory_device &&
           guest_memory_plugged_size(&m->ram.memory) > virtio_mem_requested(m->memory_device);
}

int machine_plugged_memory_prepare(struct machine *m, uint64_t bytes, struct error *err)
{
    const struct boot_size boot = machine_config_boot_size(&m->config);
    char least[32], most[32];
    units_format_size(boot.memory, least, sizeof(least));
    units_format_size(boot.max_memory, most, sizeof(most));
    if (bytes == boot.memory)
        return 0;
    if (!m->memory_device)
        return error_set(err, EINVAL, "the machine's memory is fixed at %s while it's running",
                         least);
    if (bytes < boot.memory || bytes > boot.max_memory || (bytes - boot.memory) % MEMORY_BLOCK_SIZE)
        return error_set(err, EINVAL, "the memory size must be from %s to %s, in steps of 128 MiB",
                         least, most);
    return ram_reserve(&m->ram, (unsigned)((bytes - boot.memory) / MEMORY_BLOCK_SIZE), err);
}

void machine_plugged_memory_request(struct machine *m, uint64_t bytes)
{
    if (!m->memory_device)
        return;
    const uint64_t added = bytes - m->config.boot_size.memory;
    // The balloon holds a fixed amount, which the guest would lose on top of the unplugged blocks.
    // It would also keep a restored guest from growing to its full size.
    if (m->balloon && added != virtio_mem_requested(m->memory_device))
        virtio_balloon_set_target(m->balloon, 0);
    virtio_mem_request(m->memory_device, added);
    plugged_memory_update_config(m);
}
