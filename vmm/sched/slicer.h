// The slicer lets the vCPU threads of a machine run as the scheduling policy decides. It needs no
// privileges.
//
// A vCPU thread enters the guest only with a grant from the run queue. The thread's CPU clock
// measures the run. A one-shot CLOCK_MONOTONIC timer ends it by a signal, since timers on the CPU
// clock fire only on the kernel's tick.
//
// A vCPU that halts does so inside KVM, where the slicer cannot see it. Checks in the middle of a
// slice find out that it sleeps. Its CPU is then granted to another vCPU, and the thread stays
// inside KVM, so that an interrupt wakes it immediately. A timer on its CPU clock reports what it
// uses after that, which is charged.
//
// Threads: calls that name a vCPU are made by that vCPU's thread, except slicer_wake() and
// slicer_numbers(), which any thread may call at any time. Other calls are made by one thread at a
// time.
#pragma once

#include <stdatomic.h>

#include "base/error.h"
#include "vmm/sched/cpu_settings.h"
#include "vmm/sched/run_queue.h"

enum { SLICER_WAIT_BUCKETS = 24 }; // bucket n counts waits below 2^n us

struct slicer;

struct slicer_ops {
    // Whether the vCPU sleeps inside KVM, or was never started. Called on its thread.
    bool (*is_asleep)(void *vcpu);
    // Whether the vCPU must stop waiting for a CPU, for example because the machine is paused.
    // Called on its thread.
    bool (*must_leave)(void *vcpu);
    // The total time that the vCPU's thread has spent waiting for the host's scheduler.
    uint64_t (*run_delay_ns)(void *vcpu);
    int signal; // ends KVM_RUN; its handler must make sure that the next KVM_RUN ends as well
};

// Creates the slicer for `count` vCPUs. `vcpus` has the argument of the operations for each of
// them. The run queue belongs to the slicer after success. `dedicated`: the run queue is private
// and has a CPU for each vCPU, so that only caps have an effect and the host's scheduler does the
// rest.
int slicer_create(struct slicer **slicer, unsigned count, void *const *vcpus,
                  const struct slicer_ops *ops, struct run_queue *run_queue,
                  const struct cpu_settings *settings, bool dedicated, struct error *err);
// Call it after all vCPU threads have exited.
void slicer_destroy(struct slicer *slicer);

// Declares that only the first `count` vCPUs are in use, so that the others take up no space in the
// run queue until they're needed.
void slicer_set_count(struct slicer *slicer, unsigned count);
void slicer_configure(struct slicer *slicer, const struct cpu_settings *settings);
// Sets an additional cap for some vCPUs (a bit each), in thousandths of a CPU. 1000 removes it.
void slicer_throttle(struct slicer *slicer, uint64_t vcpus, unsigned thousandths);

// Waits until this vCPU may run. Its thread calls this before it enters the guest, and whenever
// KVM_RUN was interrupted. *steal_ns is the time for which it had to wait. False when must_leave()
// has become true. *failed is -errno when the thread's timers cannot be created; the vCPU then runs
// without slices.
bool slicer_enter(struct slicer *slicer, unsigned index, uint64_t *steal_ns, int *failed);
// Returns the grant, because the vCPU will not run for a while. Called on its thread.
void slicer_leave(struct slicer *slicer, unsigned index);
// Called on the vCPU's thread before it exits.
void slicer_thread_end(struct slicer *slicer, unsigned index);
// Call it after must_leave() has become true, from any thread: ends the wait for a CPU.
void slicer_wake(struct slicer *slicer, unsigned index);

struct slicer_numbers {
    uint64_t waits, steal_ns;              // completed waits for a CPU, and their total time
    uint64_t wakes;                        // waits that followed a sleep
    uint64_t wake_us[SLICER_WAIT_BUCKETS]; // distribution of their length
    uint64_t runs, checks, sleeps;         // grants, checks during them, sleeps that were found
    uint64_t revoked;                      // grants that expired before the run ended
    unsigned share;                        // the fair share at this moment, in thousandths of a CPU
};
void slicer_numbers(struct slicer *slicer, unsigned index, struct slicer_numbers *numbers);
