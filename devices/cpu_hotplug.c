#include "devices/cpu_hotplug.h"

#include <pthread.h>
#include <stdlib.h>

#include "base/state.h"

struct cpu_hotplug_state {
    uint32_t present, requested;
    uint64_t inserted; // one bit for each vCPU that the guest has yet to check
    bool removal;      // the guest has yet to read the request to release the highest vCPU
};

struct cpu_hotplug {
    struct device device; // first
    struct bus *ports;
    struct cpu_hotplug_config config;
    pthread_mutex_t lock; // guards `state`
    struct cpu_hotplug_state state;
};

static struct cpu_hotplug_state *cpu_hotplug_lock(struct device *device)
{
    struct cpu_hotplug *h = (struct cpu_hotplug *)device;
    pthread_mutex_lock(&h->lock);
    return &h->state;
}

// Also drops notifications that no longer apply, and updates the event.
static void cpu_hotplug_unlock(struct device *device)
{
    struct cpu_hotplug *h = (struct cpu_hotplug *)device;
    struct cpu_hotplug_state *s = &h->state;
    s->inserted &= (UINT64_MAX >> (64 - s->present)) - 1;
    s->removal &= s->present > s->requested;
    acpi_pm_set_gpe(h->config.pm, CPU_HOTPLUG_GPE, s->inserted || s->removal);
    pthread_mutex_unlock(&h->lock);
}

static uint64_t cpu_hotplug_read(void *opaque, uint64_t offset, unsigned length)
{
    struct cpu_hotplug_state *s = cpu_hotplug_lock(opaque);
    unsigned value = 0;
    if (offset == CPU_HOTPLUG_PRESENT) {
        value = s->present;
    } else if (offset == CPU_HOTPLUG_INSERTED && s->inserted) {
        value = (unsigned)__builtin_ctzll(s->inserted);
        s->inserted &= ~(UINT64_C(1) << value);
    } else if (offset == CPU_HOTPLUG_REMOVAL && s->removal) {
        value = s->present - 1;
        s->removal = false;
    }
    cpu_hotplug_unlock(opaque);
    return value;
}

static void cpu_hotplug_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    const struct cpu_hotplug *h = opaque;
    struct cpu_hotplug_state *s = cpu_hotplug_lock(opaque);
    const uint8_t vcpu = (uint8_t)value;
    const bool is_due = vcpu == s->present - 1 && vcpu >= s->requested;
    const bool ejects = offset == CPU_HOTPLUG_PRESENT;
    if (ejects && is_due)
        s->present--;
    else if (ejects && vcpu < s->present) // the request may have been withdrawn: hand it back
        s->inserted |= UINT64_C(1) << vcpu;
    s->removal |= is_due && offset != CPU_HOTPLUG_INSERTED;
    cpu_hotplug_unlock(opaque);
    if (ejects && is_due)
        h->config.ejected(h->config.opaque);
}

struct cpu_hotplug_counts cpu_hotplug_get(struct device *device)
{
    const struct cpu_hotplug_state *s = cpu_hotplug_lock(device);
    const struct cpu_hotplug_counts counts = {s->present, s->requested};
    pthread_mutex_unlock(&((struct cpu_hotplug *)device)->lock);
    return counts;
}

void cpu_hotplug_set(struct device *device, struct cpu_hotplug_counts counts)
{
    struct cpu_hotplug_state *s = cpu_hotplug_lock(device);
    for (unsigned i = s->present; i < counts.present; i++)
        s->inserted |= UINT64_C(1) << i;
    s->present = counts.present;
    s->requested = counts.requested;
    s->removal = true;
    cpu_hotplug_unlock(device);
}

// The next kernel finds its vCPUs in the MADT, but still has to be asked to release any.
static void cpu_hotplug_reset(struct device *device)
{
    struct cpu_hotplug_state *s = cpu_hotplug_lock(device);
    s->inserted = 0;
    s->removal = true;
    cpu_hotplug_unlock(device);
}

static const struct state_field fields[] = {
    STATE_FIELD(STATE_U32, struct cpu_hotplug_state, present),
    STATE_FIELD(STATE_U32, struct cpu_hotplug_state, requested),
    STATE_FIELD(STATE_U64, struct cpu_hotplug_state, inserted),
    STATE_FIELD(STATE_BOOL, struct cpu_hotplug_state, removal),
    {.name = NULL},
};

static const struct state_section section = {.name = "cpu-hotplug", .version = 1, .fields = fields};

static void cpu_hotplug_save(struct device *device, struct byte_writer *writer)
{
    state_section_save(&section, &((struct cpu_hotplug *)device)->state, writer);
}

static int cpu_hotplug_load(struct device *device, struct byte_reader *reader, struct error *err)
{
    const unsigned cpus = ((struct cpu_hotplug *)device)->config.cpus;
    struct cpu_hotplug_state loaded = {0};
    int r = state_section_load(&section, &loaded, reader, err);
    if (r < 0)
        return r;
    if (!loaded.requested || loaded.requested > loaded.present || loaded.present > cpus)
        return error_set(err, EPROTO,
                         "%u vCPUs are present and %u requested, but the machine has %u",
                         loaded.present, loaded.requested, cpus);
    *cpu_hotplug_lock(device) = loaded;
    cpu_hotplug_unlock(device);
    return 0;
}

static void cpu_hotplug_destroy(struct device *device)
{
    struct cpu_hotplug *h = (struct cpu_hotplug *)device;
    bus_remove(h->ports, h->config.port);
    pthread_mutex_destroy(&h->lock);
    free(h);
}

static const struct bus_handler handler = {.read = cpu_hotplug_read, .write = cpu_hotplug_write};
static const struct device_ops ops = {
    .kind = "cpu-hotplug",
    .reset = cpu_hotplug_reset,
    .save = cpu_hotplug_save,
    .load = cpu_hotplug_load,
    .destroy = cpu_hotplug_destroy,
};

int cpu_hotplug_create(struct device **device, struct bus *ports,
                       const struct cpu_hotplug_config *config, struct error *err)
{
    struct cpu_hotplug *h = malloc(sizeof(*h));
    if (!h)
        return error_set(err, ENOMEM, "vCPU hotplug: out of memory");
    *h = (struct cpu_hotplug){.device = {.ops = &ops, .id = "cpu-hotplug"},
                              .ports = ports,
                              .config = *config,
                              .lock = PTHREAD_MUTEX_INITIALIZER,
                              .state = {.present = config->cpus, .requested = config->cpus}};
    const struct bus_range range = {.start = config->port,
                                    .size = CPU_HOTPLUG_LENGTH,
                                    .handler = &handler,
                                    .opaque = h,
                                    .name = "vCPU hotplug"};
    int r = bus_add(ports, &range);
    if (r < 0) {
        free(h);
        return error_set_errno(err, -r, "cannot register vCPU hotplug port 0x%x", config->port);
    }
    *device = &h->device;
    return 0;
}
