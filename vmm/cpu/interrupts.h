// Interrupt lines, MSI vectors and doorbells on KVM: routes, irqfd and ioeventfd.
//
// The route table has the 24 pins of the IOAPIC (the first 16 also lead to the PICs), and one MSI
// route for each vector that the guest has programmed, at GSI 24 + vector. KVM accepts only whole
// tables, and each change waits for a grace period in the kernel. So the table is written only when
// the message of an unmasked vector has changed.
//
// Threads: any thread may call these functions. The mutex guards the vectors and the table.
#pragma once

#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>

#include "devices/machine_ops.h"
#include "vmm/cpu/kvm.h"

// Enough for the largest machine, whose disks each have a queue for each vCPU. KVM allows 4096
// routes.
enum { INTERRUPT_VECTORS = 2048 };

struct msi_vector {
    bool used;
    bool attached; // the irqfd is registered, so KVM delivers the interrupt
    bool routed;   // the table has a route with the message below
    int event_fd;
    uint64_t address;
    uint32_t data;
};

struct interrupts {
    const struct kvm *kvm;
    pthread_mutex_t lock;
    struct msi_vector *vectors; // grows up to INTERRUPT_VECTORS
    unsigned vector_count;
};

// Sets the routes of the pins. Returns 0 or -errno with a message.
int interrupts_init(struct interrupts *irqs, const struct kvm *kvm, struct error *err);
void interrupts_destroy(struct interrupts *irqs);
// For a VM that never runs again: does the slowest part of closing it, in less time.
void interrupts_detach_pit(struct interrupts *irqs);

void interrupts_line(struct interrupts *irqs, uint32_t gsi, bool level);
int interrupts_msi_new(struct interrupts *irqs, int *event_fd);
int interrupts_msi_update(struct interrupts *irqs, int vector, uint64_t address, uint32_t data,
                          bool masked);
void interrupts_msi_free(struct interrupts *irqs, int vector);
int interrupts_doorbell(struct interrupts *irqs, const struct doorbell *doorbell, bool add);
