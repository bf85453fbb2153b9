// A thread that allocates memory for pages that will arrive soon, while the receiving thread copies
// those that have arrived.
//
// The kernel clears a page before its first use. That takes about as long as copying into it, and
// much longer if this host is itself a guest that gets the page from its own host only then. So the
// source announces the next pieces of RAM (COMING), and two threads share the work. Each piece is
// allocated by the thread that reaches it first.
//
// Threads: ask and finish are called by the one thread that receives.
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "vmm/host_memory.h"

struct ram_prefault;

// NULL if there is no memory or thread for it.
struct ram_prefault *ram_prefault_start(struct host_memory *host);
// These whole pages will be written soon. If too many requests are waiting, this one is dropped.
void ram_prefault_ask(struct ram_prefault *prefault, uint8_t *hva, size_t length);
// Completes the request that contains these bytes, if there is one. NULL is allowed.
void ram_prefault_finish(struct ram_prefault *prefault, uint8_t *hva, size_t length);
// NULL is allowed.
void ram_prefault_stop(struct ram_prefault *prefault);
