// An execution trace shows when a machine ran and wrote to its disks. Tests use it to prove that no
// machine ever runs twice.
//
// Each machine has one file, which all processes that ever run this machine on one kernel map and
// share. The file survives SIGKILL, because its pages belong to the page cache.
// build/tests/cluster/trace_check reads such files and reports overlaps.
//
// Each thread writes to a slot of its own. A slot belongs to one epoch and has the times, on
// CLOCK_BOOTTIME, at which the thread first began to act, and last began and ended. A vCPU begins
// when it compares the deadline before KVM_RUN. A disk begins when it submits a write. So a
// beginning proves that the machine acted at that time. An end is an upper bound only, since a
// thread that was stopped in between records it late.
//
// Layout, little-endian: a header of 4096 bytes, then slots of 64.
#pragma once

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"

#define EXECUTION_TRACE_MAGIC "ferryWT1"
enum {
    EXECUTION_TRACE_HEADER_SIZE = 4096,
    EXECUTION_TRACE_SLOTS = 4096,
    EXECUTION_TRACE_BOOT_SIZE = 40
};
enum execution_trace_kind { EXECUTION_TRACE_NONE, EXECUTION_TRACE_VCPU, EXECUTION_TRACE_DISK };

struct execution_trace_slot {
    _Atomic uint32_t kind; // written last
    uint32_t index, pid, unused;
    uint64_t epoch;
    _Atomic uint64_t first_ns, last_begun_ns, last_finished_ns, count;
    uint64_t process; // identifies the process; a PID is not unique across PID namespaces
};

struct execution_trace {
    char magic[8];
    struct uuid uuid;
    char boot_id[EXECUTION_TRACE_BOOT_SIZE]; // times of different boots cannot be compared
    _Atomic uint32_t used;                   // number of used slots
    uint8_t unused[EXECUTION_TRACE_HEADER_SIZE - 8 - 16 - EXECUTION_TRACE_BOOT_SIZE - 4];
    struct execution_trace_slot slots[EXECUTION_TRACE_SLOTS];
};

// Maps DIRECTORY/UUID.trace, and creates it if it does not exist. Returns 0 or -errno.
int execution_trace_open(struct execution_trace **file, const char *directory,
                         const struct uuid *uuid, struct error *err);
// `file` may be NULL.
void execution_trace_close(const struct execution_trace *file);
// Returns a new slot, or NULL if `file` is NULL or full. Any thread may call it.
struct execution_trace_slot *execution_trace_add_slot(struct execution_trace *file, uint64_t epoch,
                                                      enum execution_trace_kind kind,
                                                      unsigned index);

// Only the thread that owns the slot may call these two.
static inline void execution_trace_begin(struct execution_trace_slot *slot, uint64_t now)
{
    if (atomic_load_explicit(&slot->first_ns, memory_order_relaxed) == 0)
        atomic_store_explicit(&slot->first_ns, now, memory_order_relaxed);
    atomic_store_explicit(&slot->last_begun_ns, now, memory_order_relaxed);
    atomic_store_explicit(&slot->count,
                          atomic_load_explicit(&slot->count, memory_order_relaxed) + 1,
                          memory_order_relaxed);
}
static inline void execution_trace_end(struct execution_trace_slot *slot, uint64_t now)
{
    atomic_store_explicit(&slot->last_finished_ns, now, memory_order_relaxed);
}
