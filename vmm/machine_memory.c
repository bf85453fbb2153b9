// The RAM of a machine that has arrived from another host, or from a snapshot.
#include <string.h>

#include "base/clock.h"
#include "devices/virtio/virtio_balloon.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_plugged_memory.h"

struct host_memory *machine_host_memory(struct machine *m)
{
    return &m->files.host_memory;
}

void machine_memory_settle_holes(struct machine *m)
{
    struct virtio_balloon_status balloon = {0};
    if (m->balloon)
        virtio_balloon_status(m->balloon, &balloon);
    if (balloon.actual)
        atomic_store(&m->ram.memory.has_holes, true);
    else
        guest_memory_forget_holes(&m->ram.memory);
}

void machine_memory_end_filling(struct machine *m, bool loads_file)
{
    if (loads_file && m->ram.memory.regions[0].from_file)
        m->ram_loader = ram_loader_start(&m->ram.memory, &m->files.host_memory, m->wake_up);
    if (!m->ram_loader)
        host_memory_close(&m->files.host_memory);
}

void machine_memory_serve(struct machine *m)
{
    machine_plugged_memory_serve(m);
    // A freeze would resume a machine that waits for space.
    if (!ram_loader_is_ready(m->ram_loader) || m->holds || m->frozen || m->space ||
        machine_storage_is_slow(m))
        return;
    const uint64_t halted_ns = clock_monotonic_ns();
    bool was_running;
    if (machine_freeze(m, &was_running, &(struct error){0}) != 0)
        return;
    // The freeze serves the guest's requests, and a reset stops the loader.
    const int r = m->ram_loader ? ram_loader_apply(m->ram_loader, halted_ns) : 0;
    machine_unfreeze(m, was_running && r == 0);
    if (r) {
        log_error("lost part of guest RAM: mremap() failed: %s", strerror(-r));
        machine_fail(m);
    }
}

void machine_memory_stop_loading(struct machine *m)
{
    ram_loader_stop(m->ram_loader);
    m->ram_loader = NULL;
}
