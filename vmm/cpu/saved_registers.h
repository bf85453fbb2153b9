// Extracts the registers that a debugger needs from a machine's saved state.
#pragma once

#include <linux/kvm.h>

#include "base/bytes.h"
#include "base/error.h"

struct saved_registers {
    struct kvm_regs regs;
    struct kvm_sregs sregs;
};

// Reads vCPU `index` from a state that may be hostile. If the vCPU was running an inner guest,
// which may belong to any guest user, the result has the registers with which the machine's own
// kernel would continue. Returns 1, 0 if there's no such vCPU, or -errno with a message.
int saved_registers_read(struct byte_reader state, unsigned index,
                         struct saved_registers *registers, struct error *err);
