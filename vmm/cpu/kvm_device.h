// Opens /dev/kvm, and tells users what they can do on a host without a usable KVM.
#pragma once

#include "base/error.h"

// The end of each refusal for lack of KVM.
#define KVM_DEVICE_ADVICE                                                                          \
    "To try ferry under emulation, run `make shell` in the source tree "                           \
    "(docs/guide/hosts.md#without-kvm)"

// Returns a descriptor that the caller closes, or -errno with a message.
int kvm_device_open(struct error *err);
