// vCPUs: each has one thread. Its run loop serves exits by a table. All of them park together.
//
// Parking: vcpus_request_park() makes every vCPU leave the guest soon. A vCPU is parked when its
// pending exit is completed and it waits for vcpus_unpark(). A vCPU checks for a request only after
// KVM_RUN returned EINTR, so the run loop itself has no extra cost. The thread that requests it
// first sets each vCPU's immediate_exit and then sends the kick signal. The next KVM_RUN therefore
// completes the pending port or MMIO access and returns EINTR, whenever it comes.
//
// The lease: each vCPU checks its deadline before KVM_RUN. Between that check and the entry into
// the guest, the thread can be stopped for any length of time. So each thread has its own timer for
// the deadline. The kernel delivers the timer's signal before the thread continues in user space.
// The handler sets immediate_exit, and KVM_RUN returns without entering the guest. A vCPU whose
// lease is lost parks without completing its pending exit, because even that runs part
// of an instruction.
//
// Threads: create, start, park, unpark and destroy run on the main thread. request_park runs on any
// thread, also inside an exit's handler. vcpus.lock guards `parked` and is never held across a
// call.
#pragma once

#include <linux/kvm.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/bus.h"
#include "devices/execution_trace.h"
#include "devices/lease.h"
#include "vmm/cpu/cpu_time.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/cpu/kvm.h"
#include "vmm/cpu/vcpu_state.h"

enum { VCPU_EXIT_KINDS = 64, VCPU_LAST_EXITS = 16 };

// Why a vCPU cannot continue.
enum vcpu_failure {
    VCPU_OK,
    VCPU_TRIPLE_FAULT,
    VCPU_EMULATION_FAILED, // KVM could not emulate an instruction
    VCPU_INTERNAL_ERROR,   // another KVM_EXIT_INTERNAL_ERROR
    VCPU_ENTRY_FAILED,     // the processor refused to enter the guest
    VCPU_UNKNOWN_EXIT,
    VCPU_RUN_FAILED, // KVM_RUN itself failed; error holds the errno
    VCPU_PANICKED,   // no failure of KVM: the guest's kernel reported a panic
    VCPU_NO_TIMER,   // the lease's timer could not be created; error holds the errno
};

// One line of the crash report's history.
struct vcpu_exit_record {
    uint32_t reason; // KVM_EXIT_*
    uint8_t length;
    bool is_write;
    uint64_t address; // port or gpa
    uint64_t value;
};

struct vcpu {
    struct vcpus *all;
    unsigned index;
    int fd;
    struct kvm_run *run; // shared with KVM; only its thread uses it while it runs
    pthread_t thread;
    bool thread_started;
    timer_t lease_timer; // for the lease's deadline; made by the thread
    bool has_lease_timer;
    struct execution_trace_slot *trace; // changed while it is parked; NULL for none
    bool unfinished;                    // lease lost: it waits with a pending exit
    enum vcpu_failure failure;          // written by the thread before it parks
    bool slicing_failed;                // the failure was logged
    _Atomic pid_t tid;                  // 0 before the thread runs
    int schedstat_fd;                   // schedstat file of its thread, -1 if there is none
    int stats_fd;                       // KVM's statistics of the vCPU, -1 if there are none
    int error;
    uint64_t failure_data[4]; // of the internal error
    uint32_t failure_suberror;
    struct vcpu_exit_record last_exits[VCPU_LAST_EXITS];
    uint64_t exit_count; // last_exits[exit_count % VCPU_LAST_EXITS] is the next to be written
    _Atomic uint64_t exits[VCPU_EXIT_KINDS]; // by reason; written by the thread alone
    struct vcpu_state reset_state;           // the state after power-on
};

enum vcpu_system_event { VCPU_SYSTEM_SHUTDOWN, VCPU_SYSTEM_RESET, VCPU_SYSTEM_CRASH };

struct vcpus_listener {
    // Called on the vCPU's thread after it has asked all vCPUs to park. It parks afterwards.
    void (*failed)(void *opaque, struct vcpu *vcpu);
    void (*system_event)(void *opaque, enum vcpu_system_event event);
    void (*lease_lost)(void *opaque);
    void *opaque;
};

struct vcpus {
    const struct kvm *kvm;
    struct bus *ports, *mmio;
    struct lease *lease; // set between create and start
    struct vcpus_listener listener;
    struct vcpu *list;
    // Only the first `count` of the list's `limit` vCPUs can run. The others either don't exist yet
    // or were removed, in which case they stay parked, because KVM can't destroy a vCPU.
    _Atomic unsigned count;
    unsigned limit;
    atomic_bool must_park;
    atomic_bool ending;   // threads exit instead of waiting
    pthread_mutex_t lock; // guards parked, unfinished, and the lease timers against each other
    // Signaled when `must_park`, `ending` or `parked` changes, or the lease is reinstated.
    pthread_cond_t changed;
    unsigned parked, unfinished;
    uint64_t timers_deadline_ns; // of the last vcpus_set_deadline(), or 0
    struct cpu_time *cpu_time;   // of the machine; receives steal time
    // Decides when the vCPUs may run. If it is NULL, only the host's scheduler decides. Set once.
    _Atomic(struct slicer *) slicer;
};

// Creates the vCPUs with their CPUID, saves their power-on state, and sets `must_park`.
// Changes the APIC IDs in `cpuid`. vcpus_grow() can add vCPUs up to a total of `limit`.
int vcpus_create(struct vcpus *vcpus, const struct kvm *kvm, unsigned count, unsigned limit,
                 struct cpuid_table *cpuid, struct bus *ports, struct bus *mmio,
                 const struct vcpus_listener *listener, struct error *err);
// Starts the threads, which then park.
int vcpus_start(struct vcpus *vcpus, struct error *err);
// These change the number of vCPUs, which must be parked and remain so. Added vCPUs wait for the
// guest to start them. If growing fails, the number is unchanged.
int vcpus_grow(struct vcpus *vcpus, unsigned count, struct cpuid_table *cpuid, struct error *err);
void vcpus_shrink(struct vcpus *vcpus, unsigned count);
// Asks all vCPUs to park, and returns immediately. Any thread may call it.
void vcpus_request_park(struct vcpus *vcpus);
// Asks all vCPUs to park, and waits until each is parked.
void vcpus_park(struct vcpus *vcpus);
void vcpus_unpark(struct vcpus *vcpus);
// Sets the timers to a deadline that the lease is about to get. Call it before the lease is
// renewed: a thread that sees the later deadline must already have a timer for it.
void vcpus_set_deadline(struct vcpus *vcpus, uint64_t deadline_ns);
// Completes exits that were left pending when the lease was lost, after it was reinstated. All
// vCPUs are parked, before and afterwards.
void vcpus_finish_exits(struct vcpus *vcpus);
struct slicer_ops;
extern const struct slicer_ops vcpu_slicer_ops; // their argument is a vCPU of the list
// Makes the vCPUs run only when this slicer lets them. They own the slicer and destroy it. Called
// once, on the main thread.
void vcpus_set_slicer(struct vcpus *vcpus, struct slicer *slicer);
// Makes every vCPU leave the guest for a moment, so that it notices changes.
void vcpus_interrupt(struct vcpus *vcpus);
// The CPU time of the vCPU's thread, and the time for which it waited for a CPU of the host. Both
// are 0 before the thread has started. Main thread only.
uint64_t vcpu_cpu_time_ns(const struct vcpu *v);
uint64_t vcpu_run_delay_ns(const struct vcpu *v);
// Parks the vCPUs, stops their threads and closes all descriptors.
void vcpus_destroy(struct vcpus *vcpus);
// Resets all vCPUs to their power-on state. They must be parked.
int vcpus_reset(struct vcpus *vcpus, struct error *err);

// The name of an exit reason: "io", "mmio", ... Returns NULL for a reason that this version does
// not know.
const char *vcpu_exit_name(uint32_t reason);
const char *vcpu_failure_name(enum vcpu_failure failure);
