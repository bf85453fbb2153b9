#include "devices/virtio/latency.h"

#include "base/counter.h"

unsigned latency_bucket(uint64_t ns)
{
    uint64_t us = ns / 1000;
    unsigned bucket = us == 0 ? 0 : 64 - (unsigned)__builtin_clzll(us);
    return bucket < LATENCY_BUCKETS ? bucket : LATENCY_BUCKETS - 1;
}

void latency_record(struct latency *l, uint64_t ns, uint64_t bytes)
{
    counter_add(&l->total_ns, ns);
    counter_add(&l->bytes, bytes);
    counter_add(&l->buckets[latency_bucket(ns)], 1);
}

void latency_read(const struct latency *l, struct latency_snapshot *s)
{
    s->count = 0;
    s->bytes = atomic_load_explicit(&l->bytes, memory_order_relaxed);
    s->total_ns = atomic_load_explicit(&l->total_ns, memory_order_relaxed);
    for (unsigned i = 0; i < LATENCY_BUCKETS; i++) {
        s->buckets[i] = atomic_load_explicit(&l->buckets[i], memory_order_relaxed);
        s->count += s->buckets[i];
    }
}
