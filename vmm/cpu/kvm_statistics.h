// KVM's binary statistics (Linux Documentation/virt/kvm/api.rst, KVM_GET_STATS_FD).
#pragma once

#include <stdint.h>

// Returns the value with this name, or 0 if it does not exist.
uint64_t kvm_statistic(int fd, const char *name);
