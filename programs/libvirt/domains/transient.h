// Transient domains, which are removed after they stop (docs/internals/libvirt.md).
#pragma once

#include "programs/libvirt/domains/domain.h"

// Changes domain->labels, which the caller saves.
void transient_set(const struct domain *domain, bool is_transient);
bool transient_is_set(const json_t *labels);
// Starts a process that removes the running domain after it stops. If that fails, the next call
// that finds the stopped domain removes it.
void transient_await_end(const struct libvirt_call *call, const char *machine);
