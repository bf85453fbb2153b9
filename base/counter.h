// Counters that one thread writes and any thread may read.
#pragma once

#include <stdatomic.h>
#include <stdint.h>

// There is one writer, so this needs no locked instruction. Readers only need whole values.
static inline void counter_add(_Atomic uint64_t *counter, uint64_t amount)
{
    atomic_store_explicit(counter, atomic_load_explicit(counter, memory_order_relaxed) + amount,
                          memory_order_relaxed);
}
