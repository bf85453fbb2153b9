// Gives a restored machine RAM of its own, with huge pages, while its guest runs.
//
// The machine starts on a private mapping of the snapshot's file. That mapping can't have huge
// pages, and each written page is in memory twice. So a thread reads the file, step by step, into
// new memory. For each step the machine is halted briefly: the pages that the guest has changed are
// copied, and the new memory replaces that part of the mapping.
//
// At the host's margin of memory (vmm/host_memory.h), or after an error, the loader exits, and the
// rest of RAM stays mapped from the file.
//
// Threads: call all functions on the main thread.
#pragma once

#include <uv.h>

#include "devices/guest_memory.h"
#include "vmm/host_memory.h"

struct ram_loader;

// Signals `wake_up` when a step is ready, and again each second until it is applied. The arguments
// must outlive the loader, which closes `host` on exit. Returns NULL if it runs out of resources.
struct ram_loader *ram_loader_start(struct guest_memory *memory, struct host_memory *host,
                                    uv_async_t *wake_up);
// Whether a step waits for ram_loader_apply(). NULL is allowed.
bool ram_loader_is_ready(const struct ram_loader *loader);
// Whether more steps may follow. `wake_up` is signaled when that changes. NULL is allowed.
bool ram_loader_is_loading(const struct ram_loader *loader);
// Applies the step. Nothing may write to RAM meanwhile, and no migration or snapshot may be under
// way. `halted_ns` is the CLOCK_MONOTONIC time at which the machine began to halt. Returns 0, or
// -errno if the kernel has taken a part of RAM away: then the machine can't continue.
int ram_loader_apply(struct ram_loader *loader, uint64_t halted_ns);
// Stops the thread, and frees the loader. NULL is allowed.
void ram_loader_stop(struct ram_loader *loader);
