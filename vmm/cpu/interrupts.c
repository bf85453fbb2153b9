#include "vmm/cpu/interrupts.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "vmm/layout.h"

enum { PIC_PINS = 16, FIRST_VECTOR_GSI = LAYOUT_IOAPIC_PINS, PIT_IOAPIC_PIN = 2 };

static struct kvm_irq_routing_entry pin_route(uint32_t gsi, uint32_t chip, uint32_t pin)
{
    return (struct kvm_irq_routing_entry){
        .gsi = gsi,
        .type = KVM_IRQ_ROUTING_IRQCHIP,
        .u.irqchip = {.irqchip = chip, .pin = pin},
    };
}

// Writes the whole table to KVM. The caller holds the lock.
static int write_routes(struct interrupts *irqs)
{
    unsigned most = LAYOUT_IOAPIC_PINS + PIC_PINS + irqs->vector_count;
    auto_free struct kvm_irq_routing *table =
        calloc(1, sizeof(*table) + most * sizeof(table->entries[0]));
    if (!table)
        return -ENOMEM;
    for (uint32_t gsi = 0; gsi < LAYOUT_IOAPIC_PINS; gsi++) {
        if (gsi < PIC_PINS && gsi != 2) // pin 2 of the first PIC is connected to the second PIC
            table->entries[table->nr++] =
                pin_route(gsi, gsi < 8 ? KVM_IRQCHIP_PIC_MASTER : KVM_IRQCHIP_PIC_SLAVE, gsi % 8);
        // The timer's line reaches the IOAPIC at pin 2, as the MADT says. No other line is
        // connected to that pin.
        if (gsi == 0)
            table->entries[table->nr++] = pin_route(0, KVM_IRQCHIP_IOAPIC, PIT_IOAPIC_PIN);
        else if (gsi != PIT_IOAPIC_PIN)
            table->entries[table->nr++] = pin_route(gsi, KVM_IRQCHIP_IOAPIC, gsi);
    }
    for (unsigned i = 0; i < irqs->vector_count; i++) {
        const struct msi_vector *v = &irqs->vectors[i];
        if (!v->used || !v->routed)
            continue;
        table->entries[table->nr++] = (struct kvm_irq_routing_entry){
            .gsi = FIRST_VECTOR_GSI + i,
            .type = KVM_IRQ_ROUTING_MSI,
            .u.msi = {.address_lo = (uint32_t)v->address,
                      .address_hi = (uint32_t)(v->address >> 32),
                      .data = v->data},
        };
    }
    return kvm_vm_ioctl(irqs->kvm, KVM_SET_GSI_ROUTING, table);
}

static int set_irqfd(struct interrupts *irqs, int vector, bool attach)
{
    struct kvm_irqfd irqfd = {
        .fd = (uint32_t)irqs->vectors[vector].event_fd,
        .gsi = FIRST_VECTOR_GSI + (uint32_t)vector,
        .flags = attach ? 0 : KVM_IRQFD_FLAG_DEASSIGN,
    };
    int r = kvm_vm_ioctl(irqs->kvm, KVM_IRQFD, &irqfd);
    if (r == 0)
        irqs->vectors[vector].attached = attach;
    return r;
}

int interrupts_init(struct interrupts *irqs, const struct kvm *kvm, struct error *err)
{
    *irqs = (struct interrupts){.kvm = kvm};
    pthread_mutex_init(&irqs->lock, NULL);
    int r = write_routes(irqs);
    if (r < 0) {
        interrupts_destroy(irqs);
        return error_set_errno(err, -r, "cannot set up interrupt routing");
    }
    return 0;
}

void interrupts_destroy(struct interrupts *irqs)
{
    for (unsigned i = 0; i < irqs->vector_count; i++)
        interrupts_msi_free(irqs, (int)i);
    free(irqs->vectors);
    pthread_mutex_destroy(&irqs->lock);
}

static void *interrupts_end_reinjection(void *opaque)
{
    const struct interrupts *irqs = opaque;
    kvm_vm_ioctl(irqs->kvm, KVM_REINJECT_CONTROL, &(struct kvm_reinject_control){0});
    return NULL;
}

// The PIT watches its interrupt, to repeat lost ticks. When that ends, KVM waits for a slow grace
// period. A write of the routes makes the same grace period a fast one, so it is repeated
// meanwhile. If something fails here, closing the VM does the work.
void interrupts_detach_pit(struct interrupts *irqs)
{
    pthread_t thread;
    if (pthread_create(&thread, NULL, interrupts_end_reinjection, irqs) != 0)
        return;
    int r = 0;
    while (!r && pthread_tryjoin_np(thread, NULL) != 0) {
        pthread_mutex_lock(&irqs->lock);
        r = write_routes(irqs);
        pthread_mutex_unlock(&irqs->lock);
    }
    if (r)
        pthread_join(thread, NULL);
}

void interrupts_line(struct interrupts *irqs, uint32_t gsi, bool level)
{
    struct kvm_irq_level line = {.irq = gsi, .level = level};
    int r = kvm_vm_ioctl(irqs->kvm, KVM_IRQ_LINE, &line);
    if (r < 0)
        log_error("cannot set interrupt line %u: %s", gsi, strerror(-r));
}

// Returns the index of a free vector, or -errno. Grows the list if it is full. The caller holds
// the lock.
static int take_vector(struct interrupts *irqs)
{
    for (unsigned i = 0; i < irqs->vector_count; i++)
        if (!irqs->vectors[i].used)
            return (int)i;
    if (irqs->vector_count == INTERRUPT_VECTORS)
        return -ENOSPC;
    unsigned count = irqs->vector_count ? 2 * irqs->vector_count : 32;
    struct msi_vector *grown = realloc(irqs->vectors, count * sizeof(*grown));
    if (!grown)
        return -ENOMEM;
    memset(grown + irqs->vector_count, 0, (count - irqs->vector_count) * sizeof(*grown));
    int first = (int)irqs->vector_count;
    irqs->vectors = grown;
    irqs->vector_count = count;
    return first;
}

int interrupts_msi_new(struct interrupts *irqs, int *event_fd)
{
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    pthread_mutex_lock(&irqs->lock);
    int vector = take_vector(irqs);
    if (vector >= 0)
        irqs->vectors[vector] = (struct msi_vector){.used = true, .event_fd = fd};
    pthread_mutex_unlock(&irqs->lock);
    if (vector < 0)
        close(fd);
    else
        *event_fd = fd;
    return vector;
}

int interrupts_msi_update(struct interrupts *irqs, int vector, uint64_t address, uint32_t data,
                          bool masked)
{
    pthread_mutex_lock(&irqs->lock);
    struct msi_vector *v = &irqs->vectors[vector];
    int r = 0;
    if (masked) {
        // Interrupts that the device raises while masked stay in the eventfd until the guest
        // unmasks the vector.
        if (v->attached)
            r = set_irqfd(irqs, vector, false);
    } else {
        if (!v->routed || v->address != address || v->data != data) {
            struct msi_vector before = *v;
            v->address = address;
            v->data = data;
            v->routed = true;
            r = write_routes(irqs);
            if (r < 0)
                *v = before; // KVM's table still has the old message
        }
        // Attaching also delivers a pending interrupt, because KVM then checks the eventfd.
        if (r == 0 && !v->attached)
            r = set_irqfd(irqs, vector, true);
    }
    pthread_mutex_unlock(&irqs->lock);
    return r;
}

void interrupts_msi_free(struct interrupts *irqs, int vector)
{
    pthread_mutex_lock(&irqs->lock);
    struct msi_vector *v = &irqs->vectors[vector];
    if (v->used) {
        if (v->attached)
            set_irqfd(irqs, vector, false);
        close(v->event_fd);
        *v = (struct msi_vector){0}; // the next write of the table removes its route
    }
    pthread_mutex_unlock(&irqs->lock);
}

int interrupts_doorbell(struct interrupts *irqs, const struct doorbell *doorbell, bool add)
{
    struct kvm_ioeventfd event = {
        .datamatch = doorbell->value,
        .addr = doorbell->address,
        .len = doorbell->length,
        .fd = doorbell->event_fd,
        .flags = (doorbell->match ? KVM_IOEVENTFD_FLAG_DATAMATCH : 0) |
                 (doorbell->port ? KVM_IOEVENTFD_FLAG_PIO : 0) |
                 (add ? 0 : KVM_IOEVENTFD_FLAG_DEASSIGN),
    };
    return kvm_vm_ioctl(irqs->kvm, KVM_IOEVENTFD, &event);
}
