// Histograms of request latency, with one bucket for each power of two in microseconds.
//
// One thread records; any thread may take a snapshot. The counters of a snapshot need not match
// exactly.
#pragma once

#include <stdatomic.h>
#include <stdint.h>

// Bucket 0 counts latencies below 1 us. Bucket i counts those from 2^(i-1) to below 2^i us. The
// last bucket counts everything from 2^(LATENCY_BUCKETS - 2) us on, which is about 4 s.
enum { LATENCY_BUCKETS = 24 };

struct latency {
    _Atomic uint64_t total_ns, bytes;
    _Atomic uint64_t buckets[LATENCY_BUCKETS];
};

struct latency_snapshot {
    uint64_t count, total_ns, bytes;
    uint64_t buckets[LATENCY_BUCKETS];
};

unsigned latency_bucket(uint64_t ns);
void latency_record(struct latency *latency, uint64_t ns, uint64_t bytes);
void latency_read(const struct latency *latency, struct latency_snapshot *snapshot);
