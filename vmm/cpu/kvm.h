// ferry's interface to KVM: checks of its capabilities, and thin wrappers of the VM's ioctls.
#pragma once

#include <linux/kvm.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"

// Optional capabilities of KVM on which ferry's behavior depends.
struct kvm_abilities {
    bool tsc_deadline;   // the LAPIC timer's TSC-deadline mode
    bool binary_stats;   // KVM_GET_STATS_FD
    bool kvmclock_ctrl;  // KVM can notify the guest's watchdog of a pause
    bool xcrs;           // extended control registers; missing on CPUs without XSAVE
    bool xsave2;         // known after the VM was created, like xsave_size
    bool tsc_control;    // TSC scaling
    uint32_t vcpus;      // maximum for a VM
    uint32_t slots;      // maximum for a VM
    uint32_t xsave_size; // bytes of struct kvm_xsave with the host's features
};

enum { KVM_MSRS_LIMIT = 1024 };

struct kvm {
    int fd;               // /dev/kvm; belongs to the caller. -1 once a machine is built
    int vm_fd;            // -1 before kvm_create_vm()
    size_t run_size;      // size of a vCPU's shared page
    uint32_t nested_size; // maximum bytes of a vCPU's nested state; 0 without nested_enable()
    struct kvm_abilities abilities;
    struct {
        uint32_t count, indices[KVM_MSRS_LIMIT];
    } msrs; // those that KVM lists as a vCPU's state, in the layout of struct kvm_msr_list
};

// Checks the API version and every capability that ferry needs. The message names a missing one.
int kvm_check(struct kvm *kvm, int kvm_fd, struct error *err);
int kvm_create_vm(struct kvm *kvm, uint64_t identity, struct error *err);
// Creates the in-kernel LAPICs, IOAPIC, PICs and PIT (with its speaker port). Set the memory slots
// before: just after this call, a slot waits several milliseconds (docs/internals/kvm.md).
int kvm_create_chips(const struct kvm *kvm, struct error *err);
void kvm_close(struct kvm *kvm);
// Calls an ioctl of the VM and repeats it after EINTR. Returns its result or -errno.
int kvm_vm_ioctl(const struct kvm *kvm, unsigned long request, void *argument);
// Maps [gpa, gpa + size) to host memory. A size of 0 removes the slot. `flags` are KVM_MEM_*.
int kvm_set_slot(const struct kvm *kvm, uint32_t slot, uint32_t flags, uint64_t gpa, void *hva,
                 uint64_t size);
// The frequency of a vCPU's TSC; 0 if KVM doesn't know it.
uint32_t kvm_get_tsc_khz(int vcpu_fd);
