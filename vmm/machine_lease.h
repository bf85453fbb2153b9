// The lease of a machine that a cluster manages. The machine runs only while its host's agent
// renews the lease (devices/lease.h; docs/internals/leases.md explains why). The identity, the
// epoch of this start and the first deadline are passed at the start; without them a managed
// machine does not run.
//
// After the deadline the machine is in the state lease-lost. Its vCPUs are stopped, no new I/O is
// submitted, I/O in flight is awaited and written data is flushed. Only then the disks are
// unlocked. The memory is kept until the process is terminated. At any time,
// machine_lease_reinstate() with a larger epoch resumes it.
//
// Lease and epoch are not part of the machine's configuration or saved state: a migration does not
// carry them. Main thread, unless a comment says otherwise.
#pragma once

#include "base/error.h"
#include "base/ids.h"
#include "devices/execution_trace.h"
#include "devices/lease.h"
#include "vmm/loss_limit.h"
#include "vmm/machine.h"

enum { LEASE_BOOT_ID_SIZE = 64, LEASE_TRACE_SIZE = 256 };

struct machine_lease_params {
    struct uuid uuid;
    char name[NAME_LIMIT + 1];        // in the cluster; "" if it isn't known
    char host[UUID_TEXT_SIZE];        // identity of the host, for the machine's lock, or ""
    uint64_t epoch;                   // epoch of this start; larger than all epochs before
    char boot_id[LEASE_BOOT_ID_SIZE]; // the boot in which the deadlines are valid
    uint64_t deadline_ns;             // CLOCK_BOOTTIME; LEASE_UNBOUNDED for none
    // Until when (CLOCK_BOOTTIME) a machine without a deadline must have begun to start, and a
    // receiver accepts its source. 0: until the deadline.
    uint64_t begin_until_ns;
    // One bit for each disk, in the order of the configuration, that the machine hasn't used
    // before: its image and its epoch file may be missing, and are created.
    unsigned new_disks;
    // The directory for devices/execution_trace.h, or "" for none. The caller opens the trace.
    char trace[LEASE_TRACE_SIZE];
};

// Names the lease that a call refers to. Each field is compared.
struct machine_lease_name {
    struct uuid uuid;
    uint64_t epoch;
    const char *boot_id;
};

// Reads the ID of this boot from /proc/sys/kernel/random/boot_id. Returns 0 or -errno.
int machine_lease_boot_id(char *out, size_t size);

// Makes the machine a managed one, before its first run. `trace` (NULL for none) must outlive the
// machine. Returns 0, -EINVAL if the UUID is not the machine's, or -ETIMEDOUT if the deadline has
// passed.
int machine_manage(struct machine *machine, const struct machine_lease_params *params,
                   struct execution_trace *trace, struct error *err);
bool machine_is_managed(const struct machine *machine);
// The name of a managed machine in its cluster, or "".
const char *machine_lease_machine_name(const struct machine *machine);
// The epoch of a managed machine.
uint64_t machine_lease_epoch(const struct machine *machine);
uint64_t machine_lease_deadline(const struct machine *machine);  // LEASE_LOST if the lease is lost
unsigned machine_lease_new_disks(const struct machine *machine); // one bit for each
// When the lease of a managed machine was lost, and its guest stopped. 0 if the lease is valid.
uint64_t machine_lease_stopped_at(const struct machine *machine);
// Whether the lease is valid. Always true for an unmanaged machine. Any thread.
bool machine_lease_holds(struct machine *machine);
// Checks the epoch for an action that changes which process runs the machine. The caller must name
// the epoch of a managed machine; `given` is false if it did not. Returns 0 or -EPERM.
int machine_lease_check_epoch(const struct machine *machine, bool given, uint64_t epoch,
                              struct error *err);

// Extends the deadline. Ignores an earlier deadline, because calls can overtake each other. Returns
// 0; -ENOTSUP for an unmanaged machine; -EXDEV (UUID), -ESTALE (epoch) or -EREMCHG (boot) if the
// call names another lease; -ETIMEDOUT if this lease is lost.
int machine_lease_renew(struct machine *machine, const struct machine_lease_name *name,
                        uint64_t deadline_ns, struct error *err);
// The same for any thread. If the lease turns out to be lost, the main thread's timer stops the
// machine.
int machine_lease_extend(struct machine *machine, const struct machine_lease_name *name,
                         uint64_t deadline_ns, struct error *err);
// Whether a managed machine was started with a deadline, so that machine_lease_change() works.
// *revision is that of the last such call in this epoch, or 0.
bool machine_lease_can_lift(const struct machine *machine, uint64_t *revision);
// Lifts the deadline if `deadline_ns` is LEASE_UNBOUNDED, and else restores it. Calls can overtake
// each other, so the one with the larger `revision` wins, and among equal ones the deadline. Errors
// as above; -EBUSY if the call is outdated or the deadline can't be lifted; -EINVAL if the new one
// has passed. A restored deadline is subject to `limit`, until it's lifted or the epoch changes.
int machine_lease_change(struct machine *machine, const struct machine_lease_name *name,
                         uint64_t revision, uint64_t deadline_ns, const struct loss_limit *limit,
                         struct error *err);
// Returns the limit of a managed machine.
const struct loss_limit *machine_lease_loss_limit(const struct machine *machine);
// Applies loss_limit_confirm(), which may extend the deadline. Errors as for machine_lease_renew().
int machine_lease_confirm(struct machine *machine, const struct machine_lease_name *name,
                          const char *replica, uint64_t confirmed_ns, struct error *err);
// Lets this process run the machine again under a larger epoch, if it is lease-lost, or in doubt
// after a migration. Locks the disks first, and checks that no other epoch has used them.
// `not_started` is an epoch that the caller knows never ran (0 for none), so its mark on the disks
// is ignored. Errors as above; -EAGAIN if another process has locked a disk, -EBUSY in another
// state.
int machine_lease_reinstate(struct machine *machine, const struct machine_lease_name *name,
                            uint64_t deadline_ns, uint64_t not_started, struct error *err);
