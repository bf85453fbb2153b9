#include "devices/pci_hotplug.h"

#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/state.h"

enum { ASK_LIMIT = 128 }; // Linux reads each of the 31 slots up to four times

struct pci_hotplug {
    struct device device; // first
    struct bus *ports;
    struct pci_hotplug_config config;
    pthread_mutex_t lock; // guards the rest
    uint32_t inserted, removal, ejected;
    uint32_t unanswered; // requested removals of devices that are still there
    uint32_t asked;      // how many times these requests were repeated
};

// Called with the lock held after each change. The event stays raised until the guest has read
// everything.
static void update_event(struct pci_hotplug *h)
{
    acpi_pm_set_gpe(h->config.pm, PCI_HOTPLUG_GPE, h->inserted | h->removal);
}

// Repeats removal requests that the guest may have lost. Linux enables the event before it has
// objects for the slots, and drops requests until then. While it creates these objects, it reads
// which slots have a device: that is the moment to repeat the request. The number of repeats is
// limited, because a guest may have reasons to keep a device.
static void ask_again(struct pci_hotplug *h)
{
    pthread_mutex_lock(&h->lock);
    uint32_t dropped = h->unanswered & ~h->removal & ~h->ejected;
    if (dropped && h->asked < ASK_LIMIT) {
        h->asked++;
        h->removal |= dropped;
        update_event(h);
    }
    pthread_mutex_unlock(&h->lock);
}

static uint32_t pci_hotplug_read_register(struct pci_hotplug *h, unsigned offset)
{
    if (offset == PCI_HOTPLUG_PRESENT) {
        ask_again(h);
        return pci_bus_present(h->config.pci);
    }
    pthread_mutex_lock(&h->lock);
    uint32_t value = offset == PCI_HOTPLUG_INSERTED ? h->inserted : h->removal;
    pthread_mutex_unlock(&h->lock);
    return value;
}

// An access within a register reads the bytes there.
static uint64_t pci_hotplug_port_read(void *opaque, uint64_t offset, unsigned length)
{
    uint64_t value = 0;
    for (unsigned i = 0; i < length && offset + i < PCI_HOTPLUG_LENGTH; i++) {
        uint64_t at = offset + i;
        value |= (uint64_t)(uint8_t)(pci_hotplug_read_register(opaque, at & ~3u) >> (8 * (at & 3)))
                 << (8 * i);
    }
    return value;
}

// Only whole double words count: half a mask would mean other slots.
static void pci_hotplug_port_write(void *opaque, uint64_t offset, unsigned length, uint64_t value)
{
    struct pci_hotplug *h = opaque;
    uint32_t slots = (uint32_t)value;
    if (length != 4 || offset % 4)
        return;
    if (offset == PCI_HOTPLUG_PRESENT)
        slots &= pci_bus_present(h->config.pci);
    pthread_mutex_lock(&h->lock);
    bool ejects = offset == PCI_HOTPLUG_PRESENT && slots;
    if (offset == PCI_HOTPLUG_INSERTED)
        h->inserted &= ~slots;
    else if (offset == PCI_HOTPLUG_REMOVAL)
        h->removal &= ~slots;
    else
        h->ejected |= slots;
    update_event(h);
    pthread_mutex_unlock(&h->lock);
    if (ejects)
        h->config.ejected(h->config.opaque);
}

static const struct bus_handler handler = {.read = pci_hotplug_port_read,
                                           .write = pci_hotplug_port_write};

void pci_hotplug_insert(struct pci_hotplug *h, unsigned slot)
{
    pthread_mutex_lock(&h->lock);
    h->inserted |= UINT32_C(1) << slot;
    update_event(h);
    pthread_mutex_unlock(&h->lock);
}

void pci_hotplug_request_removal(struct pci_hotplug *h, unsigned slot)
{
    pthread_mutex_lock(&h->lock);
    h->removal |= UINT32_C(1) << slot;
    h->unanswered |= UINT32_C(1) << slot;
    h->asked = 0;
    update_event(h);
    pthread_mutex_unlock(&h->lock);
}

void pci_hotplug_forget(struct pci_hotplug *h, unsigned slot)
{
    pthread_mutex_lock(&h->lock);
    h->inserted &= ~(UINT32_C(1) << slot);
    h->removal &= ~(UINT32_C(1) << slot);
    h->ejected &= ~(UINT32_C(1) << slot);
    h->unanswered &= ~(UINT32_C(1) << slot);
    update_event(h);
    pthread_mutex_unlock(&h->lock);
}

uint32_t pci_hotplug_take_ejected(struct pci_hotplug *h, bool only_requested)
{
    pthread_mutex_lock(&h->lock);
    uint32_t slots = only_requested ? h->ejected & h->unanswered : h->ejected;
    h->ejected = 0;
    pthread_mutex_unlock(&h->lock);
    return slots;
}

uint32_t pci_hotplug_unanswered(const struct pci_hotplug *h)
{
    return h->unanswered; // vCPU threads only read it
}

// Life and state

static struct pci_hotplug *pci_hotplug_from_device(struct device *device)
{
    return (struct pci_hotplug *)device; // the first member
}

struct device *pci_hotplug_device(struct pci_hotplug *h)
{
    return &h->device;
}

static void hotplug_reset(struct device *device)
{
    struct pci_hotplug *h = pci_hotplug_from_device(device);
    pthread_mutex_lock(&h->lock);
    // The next kernel finds the current devices automatically. Removals that the last kernel did
    // not answer are requested again.
    h->inserted = h->ejected = 0;
    h->removal = h->unanswered;
    h->asked = 0;
    update_event(h);
    pthread_mutex_unlock(&h->lock);
}

static const struct state_field fields[] = {
    STATE_FIELD(STATE_U32, struct pci_hotplug, inserted),
    STATE_FIELD(STATE_U32, struct pci_hotplug, removal),
    STATE_FIELD(STATE_U32, struct pci_hotplug, ejected),
    STATE_OPTIONAL(STATE_U32, struct pci_hotplug, unanswered),
    STATE_OPTIONAL(STATE_U32, struct pci_hotplug, asked),
    {.name = NULL},
};

static const struct state_section section = {.name = "pci-hotplug", .version = 1, .fields = fields};

static void hotplug_save(struct device *device, struct byte_writer *writer)
{
    struct pci_hotplug *h = pci_hotplug_from_device(device);
    pthread_mutex_lock(&h->lock);
    state_section_save(&section, h, writer);
    pthread_mutex_unlock(&h->lock);
}

static int hotplug_load(struct device *device, struct byte_reader *reader, struct error *err)
{
    struct pci_hotplug *h = pci_hotplug_from_device(device);
    pthread_mutex_lock(&h->lock);
    h->unanswered = h->asked = 0; // missing in states of older versions
    int r = state_section_load(&section, h, reader, err);
    update_event(h);
    pthread_mutex_unlock(&h->lock);
    return r;
}

static void hotplug_destroy(struct device *device)
{
    struct pci_hotplug *h = pci_hotplug_from_device(device);
    bus_remove(h->ports, h->config.port);
    pthread_mutex_destroy(&h->lock);
    free(h);
}

static const struct device_ops ops = {
    .kind = "pci-hotplug",
    .reset = hotplug_reset,
    .save = hotplug_save,
    .load = hotplug_load,
    .destroy = hotplug_destroy,
};

int pci_hotplug_create(struct pci_hotplug **hotplug, struct bus *ports,
                       const struct pci_hotplug_config *config, struct error *err)
{
    struct pci_hotplug *h = calloc(1, sizeof(*h));
    if (!h)
        return error_set(err, ENOMEM, "PCI hotplug: out of memory");
    h->device.ops = &ops;
    snprintf(h->device.id, sizeof(h->device.id), "%s", config->id);
    h->ports = ports;
    h->config = *config;
    pthread_mutex_init(&h->lock, NULL);
    const struct bus_range range = {.start = config->port,
                                    .size = PCI_HOTPLUG_LENGTH,
                                    .handler = &handler,
                                    .opaque = h,
                                    .name = "PCI hot plug"};
    int r = bus_add(ports, &range);
    if (r < 0) {
        pthread_mutex_destroy(&h->lock);
        free(h);
        return error_set_errno(err, -r, "cannot register PCI hotplug port 0x%x", config->port);
    }
    *hotplug = h;
    return 0;
}
