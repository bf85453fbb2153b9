// The shared run queue: one schedule for all machines of a runtime directory, in a file that each
// of them maps.
//
// No process is in charge. A vCPU thread that wants to run, or whose run has finished, takes the
// lock, updates the policy (sched_policy.h), and wakes the vCPU that is next. That takes a few
// microseconds.
//
// A machine that is killed or stopped must not delay the others:
// - Each machine is a member and holds a lock on one byte of the file. It is an OFD lock, which the
//   kernel releases when the process dies. Members whose byte is free are dead; whoever notices
//   that removes their entities.
// - A CPU grant expires. A vCPU that has not finished its run by then was killed or stopped, so it
//   loses the CPU, and the other vCPUs of its machine are not considered until they ask again. A
//   waiting vCPU checks the grants of the CPUs that it may use. On a host that is busy with other
//   programs a run takes longer than the CPU time that it uses. Grants last longer there, since a
//   grant that expires too early lets another vCPU run out of turn.
// - A member that dies or is stopped while it holds the lock leaves the data half changed. The file
//   therefore has several areas, each large enough for a complete run queue. The others switch to
//   the next area and start there with an empty queue. A stopped member that continues finishes its
//   change in the old area, which has no other users by then, and follows. Lags are lost by a
//   switch. That is acceptable, since the lock is held for microseconds only.
//
// Without a file the run queue is private to one machine.
//
// Any member may write anything to the file at any time, so its contents are not trusted
// (sched_policy.h says what the policy does about that). Indexes are masked. Each lock operation
// checks for corruption that was met before, and a waiting vCPU checks the whole queue once a
// second. A corrupt area is abandoned like one whose lock holder has died. A machine replaces the
// file by private memory, for good, after it has abandoned several areas, when all areas stay
// locked for seconds, or when the file was truncated (SIGBUS, which is handled here).
//
// Threads: any, but only one at a time for each run queue that is open. The caller has a lock for
// that, which it takes before run_queue_lock().
#pragma once

#include <stdatomic.h>

#include "base/error.h"
#include "vmm/sched/sched_policy.h"

enum { RUN_QUEUE_ENTITIES = 1024, RUN_QUEUE_MEMBERS = 256 };

struct run_queue;

// Joins the run queue in a file that is open for reading and writing. The descriptor belongs to the
// run queue from then on, also on failure; -1 makes a private run queue. A file without a living
// member is initialized. Errors: -EPERM when it is not a regular file, -ENOTSUP when machines of
// another version use it, -ENOSPC when it has too many members, -EBUSY when a machine was stopped
// while it joined.
int run_queue_open(struct run_queue **run_queue, int fd, const struct sched_cpus *cpus,
                   struct error *err);
// Removes the entities of this member. No other thread is still using the run queue.
void run_queue_close(struct run_queue *run_queue);

// Takes the lock and returns the policy. A changed `generation` means that the run queue is a new,
// empty one: groups and entities have to be added again.
struct sched_policy *run_queue_lock(struct run_queue *run_queue, uint64_t *generation);
// Releases the lock, and then wakes the vCPUs that got a CPU while it was held.
void run_queue_unlock(struct run_queue *run_queue);

// The functions from here to run_queue_wake_count() need the lock.

// Grants an idle CPU to the vCPU that is next, if there is one. `self` is the caller's own entity,
// which needs no waking. Does nothing for the CPU SCHED_NONE.
void run_queue_grant(struct run_queue *run_queue, uint32_t cpu, uint32_t self);
void run_queue_grant_all(struct run_queue *run_queue, uint32_t self);
// Adds a group that belongs to this member. SCHED_NONE when there is no capacity left.
uint32_t run_queue_add_group(struct run_queue *run_queue);
// Records that a run on this CPU used `used` ns of CPU time in `passed` ns. The ratio shows how
// long the next grants must last.
void run_queue_record_run(struct run_queue *run_queue, uint32_t cpu, uint64_t used,
                          uint64_t passed);
// Extends the grant of this CPU, of which `left` ns of CPU time are not used yet.
void run_queue_extend_grant(struct run_queue *run_queue, uint32_t cpu, uint64_t left, uint64_t now);
// Revokes grants that have expired. Returns when to check again. The entity that began to wait last
// (`begins`) is responsible for the CPUs that it may use and gets the earliest expiry; the others
// check rarely.
uint64_t run_queue_check_grants(struct run_queue *run_queue, uint32_t id, bool begins,
                                uint64_t now);
// A counter that changes whenever the entity is woken. Read it before the policy: a wake-up that
// comes afterwards then ends run_queue_wait() immediately.
uint32_t run_queue_wake_count(struct run_queue *run_queue, uint32_t id);

// The last two are called without the lock.

// Sleeps until the wake count is no longer `wake_count`, until the time `until` (CLOCK_MONOTONIC),
// or until a signal arrives.
void run_queue_wait(struct run_queue *run_queue, uint64_t generation, uint32_t id,
                    uint32_t wake_count, uint64_t until);
// Wakes the thread that waits for this entity.
void run_queue_wake(struct run_queue *run_queue, uint64_t generation, uint32_t id);
