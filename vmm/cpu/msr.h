// Model-specific registers (Intel SDM vol. 4; AMD APM vol. 2, appendix A).
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

enum {
    MSR_IA32_TSC = 0x10,
    MSR_IA32_FEAT_CTL = 0x3a,
    MSR_IA32_TSC_ADJUST = 0x3b,
    MSR_IA32_ARCH_CAPABILITIES = 0x10a,
    MSR_IA32_MISC_ENABLE = 0x1a0,
    MSR_MTRR_DEFAULT_TYPE = 0x2ff,
    MSR_IA32_TSC_DEADLINE = 0x6e0,
};
#define MSR_EFER UINT32_C(0xc0000080)

// These access one MSR of a vCPU, and return -EIO if KVM refuses. With the descriptor of /dev/kvm,
// msr_read() returns what the host supports of an MSR that lists features.
int msr_read(int fd, uint32_t index, uint64_t *value);
int msr_write(int vcpu_fd, uint32_t index, uint64_t value);
// Judges a value that KVM has refused to write. Returns 0 if the guest loses nothing, or -ENOTSUP
// with a message that names the MSR. `is_nested` means that the guest has VMX or SVM.
int msr_check_refused(int vcpu_fd, uint32_t index, uint64_t value, bool is_nested,
                      struct error *err);
