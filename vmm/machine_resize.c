#include "vmm/machine_resize.h"

#include <inttypes.h>
#include <sys/param.h>

#include "devices/cpu_hotplug.h"
#include "devices/virtio/virtio_mem.h"
#include "vmm/config/machine_size.h"
#include "vmm/layout.h"
#include "vmm/machine_balloon.h"
#include "vmm/machine_clock.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_plugged_memory.h"

// ---- vCPUs ----

int machine_resize_create_device(struct machine *m, struct error *err)
{
    if (!m->config.boot_size.cpus)
        return 0;
    const struct cpu_hotplug_config config = {.port = LAYOUT_PORT_CPU_HOTPLUG,
                                              .cpus = m->config.cpus,
                                              .pm = m->acpi_pm,
                                              .ejected = machine_wake,
                                              .opaque = m};
    int r = cpu_hotplug_create(&m->cpu_hotplug, &m->ports, &config, err);
    if (!r)
        machine_devices_append(m, m->cpu_hotplug);
    return r;
}

static struct cpu_hotplug_counts machine_resize_cpu_counts(const struct machine *m)
{
    if (m->cpu_hotplug)
        return cpu_hotplug_get(m->cpu_hotplug);
    return (struct cpu_hotplug_counts){m->vcpus.count, m->vcpus.count};
}

// Returns whether it's up to the caller to unpark the vCPUs.
static bool machine_resize_park(struct machine *m)
{
    const bool were_running = !atomic_load(&m->vcpus.must_park);
    vcpus_park(&m->vcpus);
    return were_running;
}

static void machine_resize_note_vcpus(struct machine *m, unsigned count)
{
    m->config.cpus = count;
    m->size_changed = true;
}

// Keeps only the first `count` vCPUs. All of them must be parked.
static void machine_resize_remove_vcpus(struct machine *m, unsigned count)
{
    struct error why = {0};
    vcpus_shrink(&m->vcpus, count);
    if (cpu_control_resized(&m->cpu, &m->config.cpu_time, &why))
        log_warning("cannot update the CPU settings after removing vCPUs: %s", why.message);
    machine_resize_note_vcpus(m, count);
}

// Grows to `count` vCPUs, or changes nothing. All of them must be parked.
static int machine_resize_add_vcpus(struct machine *m, unsigned count, struct error *err)
{
    const unsigned before = m->vcpus.count;
    int r = vcpus_grow(&m->vcpus, count, m->cpuid, err)
                ?: machine_clock_synchronize(&m->vcpus, before, err);
    if (!r)
        r = cpu_control_resized(&m->cpu, &m->config.cpu_time, err);
    if (r) {
        machine_resize_remove_vcpus(m, before);
        return r;
    }
    machine_lease_trace_vcpus(m, before);
    machine_resize_note_vcpus(m, count);
    return 0;
}

// Firmware starts the vCPUs with a broadcast, and hangs if an unexpected one responds.
static bool machine_resize_guest_accepts_vcpus(const struct machine *m)
{
    return !m->config.firmware || acpi_pm_has_driver(m->acpi_pm);
}

static int machine_resize_request_cpus(struct machine *m, unsigned count, struct error *err)
{
    if (count > m->vcpus.count && !machine_resize_guest_accepts_vcpus(m))
        return error_set(err, ENOTSUP, "the guest hasn't loaded its ACPI driver");
    const bool unparks = machine_resize_park(m);
    const unsigned present = MAX(count, cpu_hotplug_get(m->cpu_hotplug).present);
    int r = count > m->vcpus.count ? machine_resize_add_vcpus(m, count, err) : 0;
    if (!r)
        cpu_hotplug_set(m->cpu_hotplug, (struct cpu_hotplug_counts){present, count});
    if (unparks)
        machine_unpark_vcpus(m);
    return r;
}

// A migration or snapshot has already recorded the number of vCPUs, so an ejected vCPU is kept
// until it finishes. The device's state tells the destination to remove that vCPU too.
static void machine_resize_serve_ejects(struct machine *m)
{
    if (machine_is_held(m) || machine_resize_cpu_counts(m).present == m->vcpus.count)
        return;
    const bool unparks = machine_resize_park(m);
    machine_resize_remove_vcpus(m, machine_resize_cpu_counts(m).present);
    if (unparks)
        machine_unpark_vcpus(m);
}

void machine_resize_reset(struct machine *m)
{
    const unsigned requested = machine_resize_cpu_counts(m).requested;
    if (requested == m->vcpus.count)
        return;
    if (!machine_is_held(m))
        machine_resize_remove_vcpus(m, requested);
    // Firmware counts the vCPUs that respond, so any that had to be kept are present again.
    cpu_hotplug_set(m->cpu_hotplug, (struct cpu_hotplug_counts){m->vcpus.count, requested});
    machine_wake(m);
}

// ---- the whole machine ----

void machine_resize_serve(struct machine *m)
{
    if (m->state != MACHINE_RUNNING && m->state != MACHINE_PAUSED)
        return;
    machine_resize_serve_ejects(m);
    machine_plugged_memory_retry(m);
    machine_balloon_serve(m);
    if (atomic_exchange(&m->size_changed, false))
        machine_emit(m, MACHINE_EVENT_RESIZE);
}

int machine_resize(struct machine *m, uint64_t cpus, uint64_t memory, struct error *err)
{
    const struct boot_size boot = m->config.boot_size;
    if (!boot.cpus)
        return error_set(err, ENOTSUP,
                         "the machine has a fixed size. Start it with --max-cpus or --max-memory");
    if (cpus > boot.max_cpus)
        return error_set(err, EINVAL, "invalid vCPU count %" PRIu64 ": expected 1 to %u", cpus,
                         boot.max_cpus);
    int r = machine_may_change(m, err);
    if (!r && memory)
        r = machine_plugged_memory_prepare(m, memory, err);
    if (!r && cpus)
        r = machine_resize_request_cpus(m, (unsigned)cpus, err);
    if (!r && memory)
        machine_plugged_memory_request(m, memory);
    machine_resize_serve(m);
    return r;
}

static json_t *machine_size_to_json(uint64_t boot, uint64_t max, uint64_t requested,
                                    uint64_t actual, bool has_driver)
{
    return json_pack("{s:I, s:I, s:I, s:I, s:b}", "boot", (json_int_t)boot, "max", (json_int_t)max,
                     "requested", (json_int_t)requested, "actual", (json_int_t)actual, "driver",
                     has_driver);
}

json_t *machine_size_status(struct machine *m)
{
    const struct boot_size boot = machine_config_boot_size(&m->config);
    struct device *device = m->memory_device;
    const uint64_t requested = boot.memory + (device ? virtio_mem_requested(device) : 0);
    const uint64_t actual = machine_plugged_memory_total(m);
    json_t *cpus =
        machine_size_to_json(boot.cpus, boot.max_cpus, machine_resize_cpu_counts(m).requested,
                             m->vcpus.count, machine_resize_guest_accepts_vcpus(m));
    json_t *memory = machine_size_to_json(boot.memory, boot.max_memory, requested, actual,
                                          device && virtio_mem_has_driver(device));
    return json_pack("{s:o, s:o}", "cpus", cpus, "memory", memory);
}
