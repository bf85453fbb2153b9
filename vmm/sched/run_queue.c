#include "vmm/sched/run_queue.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/retry.h"

enum { RUN_QUEUE_VERSION = 4, AREAS = 4, CACHE_LINE = 64, PENDING_WAKES_LIMIT = 16 };
enum {
    MAPPED_LIMIT = 8,      // run queues with a file, in one process
    CORRUPTIONS_LIMIT = 3, // corrupt run queues that a machine abandons before it goes private
};
enum { JOINING = RUN_QUEUE_MEMBERS, JOIN_MS = 3000 };
#define RUN_QUEUE_MAGIC   UINT64_C(0x6472616f42797265) // "eryBoard", a former name
#define MEMBER_LOCKS      (INT64_C(1) << 40)           // far behind the file's contents
#define GRANT_GRACE_NS    (5 * NSEC_PER_MSEC)
#define GRANT_LIMIT_NS    (100 * NSEC_PER_MSEC) // on a host that is busy with other programs
#define DEAD_HOLD_NS      (2 * NSEC_PER_MSEC)
#define LONG_HOLD_NS      (20 * NSEC_PER_MSEC)
#define CHECK_INTERVAL_NS (100 * NSEC_PER_MSEC) // for CPUs that another entity watches
#define STUCK_NS          (2 * NSEC_PER_SEC)    // all areas are locked: corruption
#define AUDIT_NS          NSEC_PER_SEC
#define WAITERS           0x80000000u
// Generations in a file stay below this number. A run queue that became private starts here.
#define PRIVATE_GENERATION (UINT64_C(1) << 40)

// The futex on which a vCPU waits. Each has its own cache line, so that wake-ups of different vCPUs
// do not slow each other down.
struct wake_counter {
    _Alignas(CACHE_LINE) _Atomic uint32_t word;
};

struct area {
    // 0: free; otherwise the holder's member number + 1, with WAITERS when a thread may sleep on
    // it.
    _Alignas(CACHE_LINE) _Atomic uint32_t lock;
    _Atomic uint32_t
        holds; // how often the lock was taken, to distinguish a new hold from the same one
    // The lock guards everything below.
    uint64_t generation;                 // + 1, for which the area was set up; 0 = never
    uint32_t owner[RUN_QUEUE_MEMBERS];   // of each group: member + 1; 0 = none
    uint64_t expiry[SCHED_CPUS_LIMIT];   // of the CPU's grant
    uint32_t watcher[SCHED_CPUS_LIMIT];  // entity + 1 that checks the grant
    uint32_t slowdown[SCHED_CPUS_LIMIT]; // time of runs beyond their CPU time, in 1/16 of it
    struct wake_counter wake_counters[RUN_QUEUE_ENTITIES];
    _Alignas(CACHE_LINE) unsigned char policy[]; // struct sched_policy
};

struct header {
    _Atomic uint64_t magic, version;
    _Atomic uint64_t generation; // the area in use is number generation % AREAS
};

struct run_queue {
    int fd; // -1: private from the beginning
    // Set for good when the file was corrupt or truncated: private memory has replaced it. Any
    // thread may set this, also in a signal handler.
    atomic_bool is_private;
    bool switch_is_logged;
    unsigned corruptions; // corrupt run queues that were abandoned
    uint64_t audited;
    uint32_t member;
    void *memory;
    size_t size;
    struct sched_cpus cpus;
    // Used while the lock is held: the area, and the entities to wake after the lock is released. A
    // thread that was woken earlier would find the lock taken.
    struct area *held;
    uint32_t pending_wakes[PENDING_WAKES_LIMIT];
    unsigned pending_wake_count;
};

static size_t area_size(void)
{
    size_t size = sizeof(struct area) + sched_policy_size(RUN_QUEUE_ENTITIES);
    return (size + 4095) & ~(size_t)4095;
}

// A corrupt index can reach any of SCHED_ENTITIES_LIMIT entities (sched_policy.h). Behind the last
// area there are therefore pages for all of them, which normally stay untouched.
static size_t run_queue_size(void)
{
    size_t last = sizeof(struct area) + sched_policy_size(SCHED_ENTITIES_LIMIT);
    return 4096 + (AREAS - 1) * area_size() + ((last + 4095) & ~(size_t)4095);
}

static struct header *header_of(const struct run_queue *q)
{
    return q->memory;
}

static struct area *area_of(const struct run_queue *q, uint64_t generation)
{
    return (struct area *)((char *)q->memory + 4096 + generation % AREAS * area_size());
}

static struct wake_counter *wake_counter_of(struct area *area, uint32_t id)
{
    return &area->wake_counters[id % RUN_QUEUE_ENTITIES];
}

static struct sched_policy *policy_of(struct area *area)
{
    return (struct sched_policy *)area->policy;
}

static uint64_t generation_of(const struct run_queue *q)
{
    return atomic_load(&header_of(q)->generation);
}

static bool run_queue_is_shared(const struct run_queue *q)
{
    return q->fd >= 0 && !atomic_load(&q->is_private);
}

static void write_header(struct run_queue *q, uint64_t generation)
{
    struct header *header = header_of(q);
    atomic_store(&header->magic, RUN_QUEUE_MAGIC);
    atomic_store(&header->version, RUN_QUEUE_VERSION);
    if (generation)
        atomic_store(&header->generation, generation);
}

// ---- futexes, shared between processes ----

static void futex_wait(_Atomic uint32_t *word, uint32_t value, uint64_t until)
{
    struct timespec deadline = {.tv_sec = (time_t)(until / NSEC_PER_SEC),
                                .tv_nsec = (long)(until % NSEC_PER_SEC)};
    // FUTEX_WAIT_BITSET takes an absolute time of CLOCK_MONOTONIC.
    syscall(SYS_futex, word, FUTEX_WAIT_BITSET, value, &deadline, NULL, FUTEX_BITSET_MATCH_ANY);
}

static void futex_wake(_Atomic uint32_t *word, int count)
{
    syscall(SYS_futex, word, FUTEX_WAKE, count, NULL, NULL, 0);
}

// ---- members ----

static int member_lock(int fd, int command, uint32_t member, short *type)
{
    struct flock lock = {
        .l_type = *type, .l_whence = SEEK_SET, .l_start = MEMBER_LOCKS + member, .l_len = 1};
    int r = fcntl(fd, command, &lock) == 0 ? 0 : -errno;
    *type = lock.l_type;
    return r;
}

static bool member_is_dead(const struct run_queue *q, uint32_t member)
{
    short type = F_WRLCK;
    if (!run_queue_is_shared(q) || member == q->member)
        return false;
    return member_lock(q->fd, F_OFD_GETLK, member, &type) == 0 && type == F_UNLCK;
}

static int become_member(struct run_queue *q)
{
    for (uint32_t member = 0; q->fd >= 0; member++) {
        short type = F_WRLCK;
        if (member == RUN_QUEUE_MEMBERS)
            return -ENOSPC;
        int r = member_lock(q->fd, F_OFD_SETLK, member, &type);
        q->member = member;
        if (r != -EAGAIN && r != -EACCES)
            return r;
    }
    return 0;
}

// ---- private memory ----

// Replaces the file's mapping by empty private memory. Pointers into the mapping stay valid.
// Threads that sleep on a futex of the file notice it when their time is over. Also called in a
// signal handler.
static bool switch_to_private_memory(struct run_queue *q)
{
    bool was = false;
    short type = F_UNLCK;
    if (!atomic_compare_exchange_strong(&q->is_private, &was, true))
        return true; // another thread has begun to do it
    if (mmap(q->memory, q->size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_FIXED, -1,
             0) == MAP_FAILED)
        return false;
    write_header(q, PRIVATE_GENERATION);
    member_lock(q->fd, F_OFD_SETLK, q->member, &type); // now it counts as dead
    return true;
}

// An access beyond the end of a truncated file, or to a hole on a full file system, raises SIGBUS.
// It cannot be prevented by a check before the access.
static _Atomic(struct run_queue *) mapped[MAPPED_LIMIT];
static struct sigaction former_action;
static pthread_once_t bus_errors_once = PTHREAD_ONCE_INIT;

static void on_bus_error(int number, siginfo_t *info, void *context)
{
    int saved = errno;
    for (unsigned i = 0; i < MAPPED_LIMIT && info->si_code > 0; i++) {
        struct run_queue *q = atomic_load(&mapped[i]);
        size_t offset = q ? (size_t)((char *)info->si_addr - (char *)q->memory) : 0;
        if (q && offset < q->size && switch_to_private_memory(q)) {
            errno = saved;
            return;
        }
    }
    // Not a run queue. Returning repeats the access, which then raises the signal for the former
    // handler.
    sigaction(number, &former_action, NULL);
    if (info->si_code <= 0)
        raise(number);
    errno = saved;
}

static void handle_bus_errors(void)
{
    struct sigaction action = {.sa_sigaction = on_bus_error, .sa_flags = SA_SIGINFO};
    sigaction(SIGBUS, &action, &former_action);
}

static int register_mapping(struct run_queue *q, struct error *err)
{
    pthread_once(&bus_errors_once, handle_bus_errors);
    for (unsigned i = 0; i < MAPPED_LIMIT; i++) {
        struct run_queue *none = NULL;
        if (atomic_compare_exchange_strong(&mapped[i], &none, q))
            return 0;
    }
    return error_set(err, EMFILE, "too many shared run queues (maximum: %d per process)",
                     MAPPED_LIMIT);
}

static void unmap(struct run_queue *q)
{
    for (unsigned i = 0; i < MAPPED_LIMIT; i++) {
        struct run_queue *self = q;
        atomic_compare_exchange_strong(&mapped[i], &self, NULL);
    }
    if (q->memory)
        munmap(q->memory, q->size);
}

// Call it without a lock that other threads need: the log may be a slow terminal.
static void log_switch(struct run_queue *q)
{
    if (q->switch_is_logged || !atomic_load(&q->is_private))
        return;
    q->switch_is_logged = true;
    log_warning("the shared run queue (.cpu-board in the runtime directory) is unusable; falling "
                "back to the host scheduler");
}

// ---- the lock ----

// Whether an area can be used again. The lock of a member that died there is released first.
static bool area_is_free(const struct run_queue *q, struct area *area)
{
    uint32_t value = atomic_load(&area->lock);
    if (value && member_is_dead(q, (value & ~WAITERS) - 1))
        atomic_compare_exchange_strong(&area->lock, &value, 0);
    return atomic_load(&area->lock) == 0;
}

static void sched_run_queue_unlock(struct area *area)
{
    if (atomic_exchange(&area->lock, 0) & WAITERS)
        futex_wake(&area->lock, 1);
}

static void wake_all_waiters(struct area *area)
{
    futex_wake(&area->lock, INT32_MAX);
    for (uint32_t id = 0; id < RUN_QUEUE_ENTITIES; id++) {
        atomic_fetch_add(&area->wake_counters[id].word, 1);
        futex_wake(&area->wake_counters[id].word, INT32_MAX);
    }
}

// Makes the next unlocked area the current one, because the lock holder of this one is dead or
// stopped, or its contents are corrupt. False when all other areas are locked too.
static bool switch_area(struct run_queue *q, uint64_t generation)
{
    for (uint64_t next = generation + 1; next < generation + AREAS; next++) {
        uint64_t expected = generation;
        if (!area_is_free(q, area_of(q, next)))
            continue;
        if (atomic_compare_exchange_strong(&header_of(q)->generation, &expected, next))
            wake_all_waiters(area_of(q, generation));
        return true;
    }
    return false;
}

// A generation this high is never reached by counting, so the header is corrupt.
static void reset_corrupt_header(struct run_queue *q, uint64_t generation)
{
    write_header(q, 0);
    if (!atomic_compare_exchange_strong(&header_of(q)->generation, &generation, generation % AREAS))
        return; // another member was faster
    log_warning("the shared run queue header is corrupt; rewriting it");
    if (++q->corruptions > CORRUPTIONS_LIMIT)
        switch_to_private_memory(q);
}

// Switches to the next area. The other members follow, or abandon that one as well.
static void abandon_corrupt_area(struct run_queue *q, struct area *area, uint64_t generation)
{
    write_header(q, 0); // the header may be corrupt as well
    sched_run_queue_unlock(area);
    q->corruptions++;
    log_warning("the shared run queue is corrupt (generation %llu); replacing it",
                (unsigned long long)generation);
    if (!switch_area(q, generation) || q->corruptions > CORRUPTIONS_LIMIT)
        switch_to_private_memory(q);
}

// Waits until the lock was released once, or another area is in use.
static void await_lock(struct run_queue *q, struct area *area, uint64_t generation)
{
    uint32_t holds = atomic_load(&area->holds);
    uint64_t since = clock_monotonic_ns(), now = since;
    for (;;) {
        uint32_t value = atomic_load(&area->lock);
        if (!value || atomic_load(&area->holds) != holds || generation_of(q) != generation)
            return;
        if (value & WAITERS || atomic_compare_exchange_strong(&area->lock, &value, value | WAITERS))
            futex_wait(&area->lock, value | WAITERS, now + DEAD_HOLD_NS);
        now = clock_monotonic_ns();
        bool dead = now - since >= DEAD_HOLD_NS && member_is_dead(q, (value & ~WAITERS) - 1);
        if (atomic_load(&area->holds) != holds)
            return;
        if (run_queue_is_shared(q) && (dead || now - since >= LONG_HOLD_NS) &&
            !switch_area(q, generation) && now - since >= STUCK_NS)
            switch_to_private_memory(q);
    }
}

// A dead member may have held locks. They carry its number, which now belongs to this member.
static void release_stale_locks(struct run_queue *q)
{
    for (unsigned i = 1; i <= AREAS && run_queue_is_shared(q); i++) { // the area in use comes last
        uint64_t generation = generation_of(q), counts = generation % AREAS;
        struct area *area = area_of(q, counts + i);
        uint32_t value = atomic_load(&area->lock);
        if ((value & ~WAITERS) != q->member + 1)
            continue;
        if (i == AREAS)
            switch_area(q, generation); // the dead member may have left it half changed
        atomic_store(&area->lock, 0);
        futex_wake(&area->lock, INT32_MAX);
    }
}

static void run_queue_set_up(struct run_queue *q, struct area *area, uint64_t generation)
{
    // The wake counters keep their values: if they began at 0 again, a waiting thread could miss a
    // change.
    memset(area->owner, 0, sizeof(area->owner));
    memset(area->expiry, 0, sizeof(area->expiry));
    memset(area->watcher, 0, sizeof(area->watcher));
    memset(area->slowdown, 0, sizeof(area->slowdown));
    if (area->generation) // otherwise the file has holes here, which read as zeros
        memset(area->policy, 0, sched_policy_size(RUN_QUEUE_ENTITIES));
    sched_policy_init(policy_of(area), RUN_QUEUE_ENTITIES, RUN_QUEUE_MEMBERS, &q->cpus);
    area->generation = generation + 1;
}

struct sched_policy *run_queue_lock(struct run_queue *q, uint64_t *generation)
{
    for (;;) {
        uint64_t g = generation_of(q);
        struct area *area = area_of(q, g);
        uint32_t free = 0;
        log_switch(q);
        if (g >= PRIVATE_GENERATION && run_queue_is_shared(q)) {
            reset_corrupt_header(q, g);
            continue;
        }
        // After a wait, the lock is taken with WAITERS. Other threads may still sleep on it, and
        // only this flag makes the next unlock wake them.
        bool taken = atomic_compare_exchange_strong(&area->lock, &free, q->member + 1);
        if (!taken) {
            await_lock(q, area, g);
            free = 0;
            taken = atomic_compare_exchange_strong(&area->lock, &free, (q->member + 1) | WAITERS);
        }
        if (!taken)
            continue;
        atomic_fetch_add(&area->holds, 1);
        if (generation_of(q) != g) {
            sched_run_queue_unlock(area);
            continue;
        }
        if (area->generation != g + 1)
            run_queue_set_up(q, area, g);
        if (!sched_policy_is_valid(policy_of(area), RUN_QUEUE_ENTITIES, RUN_QUEUE_MEMBERS)) {
            abandon_corrupt_area(q, area, g);
            continue;
        }
        q->held = area;
        q->pending_wake_count = 0;
        *generation = g;
        return policy_of(area);
    }
}

// ---- grants ----

static void queue_wake(struct run_queue *q, uint32_t id)
{
    _Atomic uint32_t *word = &wake_counter_of(q->held, id)->word;
    atomic_fetch_add(word, 1);
    if (q->pending_wake_count < PENDING_WAKES_LIMIT)
        q->pending_wakes[q->pending_wake_count++] = id;
    else
        futex_wake(word, INT32_MAX);
}

// The value rises immediately, since a grant that expires too early costs fairness, and falls
// slowly.
void run_queue_record_run(struct run_queue *q, uint32_t cpu, uint64_t used, uint64_t passed)
{
    enum { LEAST_NS = 500000, SLOWDOWN_LIMIT = 256 };
    uint32_t *slowdown = &q->held->slowdown[cpu % SCHED_CPUS_LIMIT];
    if (used < LEAST_NS)
        return; // too short for a useful ratio
    uint64_t sample = passed > used ? (passed - used) * 16 / used : 0;
    if (sample > SLOWDOWN_LIMIT)
        sample = SLOWDOWN_LIMIT;
    // Rounded up, so that it reaches 0 again.
    *slowdown =
        sample > *slowdown ? (uint32_t)sample : *slowdown - (*slowdown - (uint32_t)sample + 7) / 8;
}

// When a grant of `budget` ns of CPU time expires that starts now.
static uint64_t expiry_of(const struct area *area, uint32_t cpu, uint64_t budget, uint64_t now)
{
    // Twice the delay that was measured, which is in 1/16 of the CPU time.
    uint64_t length = budget + budget * area->slowdown[cpu % SCHED_CPUS_LIMIT] / 8;
    if (length > GRANT_LIMIT_NS && length > budget)
        length = budget > GRANT_LIMIT_NS ? budget : GRANT_LIMIT_NS;
    return now + length + GRANT_GRACE_NS;
}

void run_queue_grant(struct run_queue *q, uint32_t cpu, uint32_t self)
{
    struct sched_grant grant;
    uint64_t now = clock_monotonic_ns();
    if (cpu == SCHED_NONE || !sched_policy_pick(policy_of(q->held), cpu, now, &grant))
        return;
    q->held->expiry[cpu % SCHED_CPUS_LIMIT] = expiry_of(q->held, cpu, grant.budget, now);
    if (grant.id != self)
        queue_wake(q, grant.id);
}

void run_queue_grant_all(struct run_queue *q, uint32_t self)
{
    for (uint32_t cpu = 0; cpu < SCHED_CPUS_LIMIT; cpu++)
        if (sched_cpus_has(sched_policy_cpus(policy_of(q->held)), cpu))
            run_queue_grant(q, cpu, self);
}

void run_queue_unlock(struct run_queue *q)
{
    struct area *area = q->held;
    uint32_t pending_wakes[PENDING_WAKES_LIMIT];
    unsigned count = q->pending_wake_count;
    // A copy, because the next lock holder changes the struct as soon as the lock is released.
    memcpy(pending_wakes, q->pending_wakes, sizeof(pending_wakes));
    q->held = NULL;
    sched_run_queue_unlock(area);
    for (unsigned i = 0; i < count; i++)
        futex_wake(&wake_counter_of(area, pending_wakes[i])->word, INT32_MAX);
}

uint32_t run_queue_add_group(struct run_queue *q)
{
    uint32_t group = sched_policy_add_group(policy_of(q->held));
    if (group != SCHED_NONE)
        q->held->owner[group % RUN_QUEUE_MEMBERS] = q->member + 1;
    return group;
}

void run_queue_extend_grant(struct run_queue *q, uint32_t cpu, uint64_t left, uint64_t now)
{
    q->held->expiry[cpu % SCHED_CPUS_LIMIT] = expiry_of(q->held, cpu, left, now);
}

// ---- members that died or were stopped ----

static void run_queue_remove_member(struct run_queue *q, uint32_t member, uint64_t now)
{
    struct area *area = q->held;
    for (uint32_t group = 0; group < RUN_QUEUE_MEMBERS; group++) {
        if (area->owner[group] != member + 1)
            continue;
        sched_policy_remove_group(policy_of(area), group, now);
        area->owner[group] = 0;
    }
}

// A vCPU did not end its run in time, so its machine is probably stopped. Its other vCPUs get no
// CPU until they ask again.
static void put_group_to_sleep(struct run_queue *q, uint32_t group, uint64_t now)
{
    struct sched_policy *p = policy_of(q->held);
    for (uint32_t id = 0; id < RUN_QUEUE_ENTITIES; id++) {
        enum sched_state state = sched_policy_state(p, id);
        if ((state != SCHED_WAITING && state != SCHED_THROTTLED) ||
            sched_policy_group(p, id) != group)
            continue;
        sched_policy_suspend(p, id, now);
        queue_wake(q, id); // a machine that is only slow asks again now
    }
}

static void revoke_grant(struct run_queue *q, uint32_t cpu, uint64_t now)
{
    struct area *area = q->held;
    struct sched_policy *p = policy_of(area);
    uint32_t id = sched_policy_current(p, cpu), group = sched_policy_group(p, id);
    uint32_t owner = area->owner[group % RUN_QUEUE_MEMBERS];
    if (owner && member_is_dead(q, owner - 1)) {
        run_queue_remove_member(q, owner - 1, now);
        return;
    }
    sched_policy_suspend(p, id, now);
    put_group_to_sleep(q, group, now);
}

// Whether the entity still belongs to this member. If not, the run queue is corrupt.
static bool owns_entity(const struct run_queue *q, const struct sched_policy *p, uint32_t id)
{
    uint32_t owner = q->held->owner[sched_policy_group(p, id) % RUN_QUEUE_MEMBERS];
    return sched_policy_state(p, id) != SCHED_FREE && owner == q->member + 1;
}

uint64_t run_queue_check_grants(struct run_queue *q, uint32_t id, bool begins, uint64_t now)
{
    struct area *area = q->held;
    struct sched_policy *p = policy_of(area);
    uint64_t again = now + CHECK_INTERVAL_NS;
    // A waiting vCPU has time for the audit, and it is the one that is harmed when corruption stays
    // unnoticed.
    if (now - q->audited >= AUDIT_NS) {
        q->audited = now;
        if (!sched_policy_audit(p) || !owns_entity(q, p, id)) {
            sched_policy_mark_damaged(p);
            return now; // the next lock holder abandons the area
        }
    }
    for (uint32_t cpu = 0; cpu < SCHED_CPUS_LIMIT; cpu++) {
        uint32_t current = sched_policy_current(p, cpu);
        if (!sched_cpus_has(&q->cpus, cpu) || current == SCHED_NONE)
            continue;
        // An expiry that is too far away is corrupt.
        if (now >= area->expiry[cpu] || area->expiry[cpu] - now > 4 * GRANT_LIMIT_NS) {
            revoke_grant(q, cpu, now);
            run_queue_grant_all(q, SCHED_NONE); // also the other CPUs of a machine that died
            continue;
        }
        if (!sched_policy_may_use(p, id, cpu))
            continue;
        if (begins)
            area->watcher[cpu] = id + 1;
        if (area->watcher[cpu] == id + 1 && area->expiry[cpu] < again)
            again = area->expiry[cpu];
    }
    return again;
}

// ---- sleeping ----

uint32_t run_queue_wake_count(struct run_queue *q, uint32_t id)
{
    return atomic_load(&wake_counter_of(q->held, id)->word);
}

void run_queue_wait(struct run_queue *q, uint64_t generation, uint32_t id, uint32_t wake_counter,
                    uint64_t until)
{
    futex_wait(&wake_counter_of(area_of(q, generation), id)->word, wake_counter, until);
}

void run_queue_wake(struct run_queue *q, uint64_t generation, uint32_t id)
{
    struct wake_counter *wake_counter = wake_counter_of(area_of(q, generation), id);
    atomic_fetch_add(&wake_counter->word, 1);
    futex_wake(&wake_counter->word, INT32_MAX);
}

// ---- opening and closing ----

// Only one member at a time may check the file and set it up.
static int lock_for_joining(const struct run_queue *q, struct error *err)
{
    struct retry retry = retry_begin(JOIN_MS, 1);
    do {
        short type = F_WRLCK;
        int r = member_lock(q->fd, F_OFD_SETLK, JOINING, &type);
        if (r != -EAGAIN && r != -EACCES)
            return r < 0 ? error_set_errno(err, -r, "cannot lock the shared run queue") : 0;
    } while (retry_pause(&retry));
    return error_set(err, EBUSY,
                     "timed out waiting for the shared run queue lock; the machine process holding "
                     "it may be suspended");
}

static void unlock_after_joining(const struct run_queue *q)
{
    short type = F_UNLCK;
    member_lock(q->fd, F_OFD_SETLK, JOINING, &type);
}

static bool has_members(const struct run_queue *q)
{
    struct flock lock = {.l_type = F_WRLCK,
                         .l_whence = SEEK_SET,
                         .l_start = MEMBER_LOCKS,
                         .l_len = RUN_QUEUE_MEMBERS};
    return fcntl(q->fd, F_OFD_GETLK, &lock) != 0 || lock.l_type != F_UNLCK;
}

// Initializes a file that no living member uses, whatever it contains, and checks the version of
// one that is in use. Makes the file long enough.
static int prepare_file(const struct run_queue *q, struct error *err)
{
    struct stat status;
    uint64_t head[2] = {0};
    if (fstat(q->fd, &status) < 0)
        return error_set_errno(err, errno, "cannot check the shared run queue");
    if (!S_ISREG(status.st_mode))
        return error_set(err, EPERM,
                         "'.cpu-board' in the runtime directory is not a "
                         "regular file. Remove it so that ferry can recreate it");
    if (!has_members(q) && ftruncate(q->fd, 0) < 0)
        return error_set_errno(err, errno, "cannot clear the shared run queue");
    if (pread(q->fd, head, sizeof(head), 0) < 0)
        return error_set_errno(err, errno, "cannot read the shared run queue");
    if ((head[0] && head[0] != RUN_QUEUE_MAGIC) || (head[1] && head[1] != RUN_QUEUE_VERSION))
        return error_set(err, ENOTSUP,
                         "machines from an incompatible version of ferry are using this runtime "
                         "directory. Stop them first, or use a different --runtime-dir");
    // It must never become shorter: other members have it mapped.
    if (fstat(q->fd, &status) < 0 ||
        ((size_t)status.st_size < q->size && ftruncate(q->fd, (off_t)q->size) < 0))
        return error_set_errno(err, errno, "cannot grow the shared run queue");
    return 0;
}

static int run_queue_map(struct run_queue *q, struct error *err)
{
    q->memory = mmap(NULL, q->size, PROT_READ | PROT_WRITE,
                     q->fd < 0 ? MAP_SHARED | MAP_ANONYMOUS : MAP_SHARED, q->fd, 0);
    if (q->memory == MAP_FAILED) {
        q->memory = NULL;
        return error_set_errno(err, errno, "cannot map the shared run queue");
    }
    int r = q->fd < 0 ? 0 : register_mapping(q, err);
    if (r == 0)
        write_header(q, 0);
    return r;
}

static int join_file(struct run_queue *q, struct error *err)
{
    int r = lock_for_joining(q, err);
    if (r < 0)
        return r;
    r = prepare_file(q, err);
    if (r == 0)
        r = run_queue_map(q, err);
    if (r == 0) {
        r = become_member(q);
        if (r < 0)
            error_set_errno(err, -r, "cannot join the shared run queue (maximum: %d machines)",
                            RUN_QUEUE_MEMBERS);
    }
    unlock_after_joining(q);
    return r;
}

int run_queue_open(struct run_queue **out, int fd, const struct sched_cpus *cpus, struct error *err)
{
    struct run_queue *q = calloc(1, sizeof(*q));
    if (!q) {
        cleanup_close(&fd);
        return error_set_errno(err, ENOMEM, "cannot open the shared run queue");
    }
    q->fd = fd;
    q->cpus = *cpus;
    q->size = run_queue_size();
    int r = fd < 0 ? run_queue_map(q, err) : join_file(q, err);
    if (r == 0) {
        // The former member with this number is dead. Remove what it left.
        uint64_t generation;
        release_stale_locks(q);
        run_queue_lock(q, &generation);
        run_queue_remove_member(q, q->member, clock_monotonic_ns());
        run_queue_grant_all(q, SCHED_NONE);
        run_queue_unlock(q);
        *out = q;
        return 0;
    }
    unmap(q);
    cleanup_close(&fd);
    free(q);
    return r;
}

void run_queue_close(struct run_queue *q)
{
    if (!q)
        return;
    uint64_t generation;
    run_queue_lock(q, &generation);
    run_queue_remove_member(q, q->member, clock_monotonic_ns());
    run_queue_grant_all(q, SCHED_NONE);
    run_queue_unlock(q);
    unmap(q);
    cleanup_close(&q->fd); // releases the lock on the member's byte
    free(q);
}
