#include "vmm/machine_lease.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "base/files/bounded_read.h"
#include "base/log.h"
#include "vmm/disks/machine_space.h"
#include "vmm/machine_internal.h"

struct machine_lease {
    struct machine *machine;
    struct machine_lease_params params;
    int timer_fd; // uses CLOCK_BOOTTIME, which libuv's timers do not support
    uv_poll_t timer;
    // Guards changes of the epoch and of the deadline with its timers against renewals on another
    // thread. It comes before the vCPUs' lock, and is never held during I/O.
    pthread_mutex_t lock;
    bool was_running;             // before the lease was lost
    _Atomic uint64_t deadline_ns; // the latest one, even when the lease is lost
    uint64_t revision; // of the last call that has lifted or limited the lease in this epoch
    struct loss_limit limit;
    uint64_t granted_ns; // the latest deadline from the host, which `limit` may have shortened
    struct execution_trace *trace;
};

int machine_lease_boot_id(char *out, size_t size)
{
    return bounded_read_line("/proc/sys/kernel/random/boot_id", out, size);
}

// ---- loss of the lease ----

static void machine_lease_lose(struct machine *m)
{
    struct machine_lease *l = m->managed;
    log_error("lease expired (epoch %" PRIu64 "); halting the machine", l->params.epoch);
    if (m->state == MACHINE_CREATED) { // it has not run yet: no memory to keep
        machine_end(m, MACHINE_STOP_LEASE_LOST);
        return;
    }
    l->was_running =
        m->state == MACHINE_RUNNING || (m->frozen && m->frozen_running) || m->space != NULL;
    machine_space_forget(m);
    if (m->state == MACHINE_RUNNING)
        machine_halt(m); // returns when nothing is in flight
    m->state = MACHINE_LEASE_LOST;
    // Flush before unlocking: a write that this host still has in its cache must not reach the disk
    // after the next owner has started.
    machine_disks_flush_and_unlock(m);
    machine_emit(m, MACHINE_EVENT_LEASE_LOST);
}

void machine_lease_check(struct machine *m)
{
    if (!m->managed || m->state == MACHINE_STOPPED || m->state == MACHINE_LEASE_LOST)
        return;
    if (!lease_holds(&m->lease))
        machine_lease_lose(m);
}

static void machine_lease_on_timer(uv_poll_t *timer, int status, int events)
{
    struct machine_lease *l = timer->data;
    uint64_t expirations;
    (void)status;
    (void)events;
    if (read(l->timer_fd, &expirations, sizeof(expirations)) < 0 && errno != EAGAIN)
        log_error("cannot read the lease timer: %s", strerror(errno));
    machine_lease_check(l->machine);
}

static void machine_lease_arm(struct machine_lease *l, uint64_t deadline_ns)
{
    struct itimerspec when = {
        .it_value = {.tv_sec = (time_t)(deadline_ns / NSEC_PER_SEC),
                     .tv_nsec = (long)(deadline_ns % NSEC_PER_SEC)},
    };
    l->deadline_ns = deadline_ns;
    if (deadline_ns != LEASE_UNBOUNDED)
        timerfd_settime(l->timer_fd, TFD_TIMER_ABSTIME, &when, NULL);
}

// ---- execution trace ----

void machine_lease_trace_vcpus(struct machine *m, unsigned first)
{
    struct machine_lease *l = m->managed;
    for (unsigned i = first; l && i < m->vcpus.count; i++)
        m->vcpus.list[i].trace =
            execution_trace_add_slot(l->trace, l->params.epoch, EXECUTION_TRACE_VCPU, i);
}

// Opens new trace slots for the epoch. The machine is halted, and nothing is in flight.
static void begin_tenure(struct machine *m)
{
    struct machine_lease *l = m->managed;
    machine_lease_trace_vcpus(m, 0);
    for (unsigned i = 0; i < m->config.disk_count; i++)
        m->disks[i]->trace =
            execution_trace_add_slot(l->trace, l->params.epoch, EXECUTION_TRACE_DISK, i);
}

// ---- creation ----

static void machine_lease_on_closed(uv_handle_t *handle)
{
    struct machine_lease *l = handle->data;
    close(l->timer_fd);
    pthread_mutex_destroy(&l->lock);
    free(l);
}

void machine_lease_close(struct machine *m)
{
    struct machine_lease *l = m->managed;
    if (!l)
        return;
    m->managed = NULL;
    uv_close((uv_handle_t *)&l->timer, machine_lease_on_closed);
}

int machine_manage(struct machine *m, const struct machine_lease_params *params,
                   struct execution_trace *trace, struct error *err)
{
    char text[UUID_TEXT_SIZE];
    if (!uuid_equal(&params->uuid, &m->config.uuid))
        return error_set(err, EINVAL, "the lease belongs to another machine (expected UUID %s)",
                         uuid_format(&m->config.uuid, text));
    atomic_store(&m->lease.deadline_ns, params->deadline_ns);
    if (!lease_holds(&m->lease))
        return error_set(err, ETIMEDOUT,
                         "the host's cluster lease expired before the machine could start");
    struct machine_lease *l = calloc(1, sizeof(*l));
    if (!l)
        return error_set_errno(err, ENOMEM, "cannot set up the lease");
    l->machine = m;
    l->params = *params;
    l->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    int r = l->timer_fd < 0 ? -errno : uv_poll_init(m->loop, &l->timer, l->timer_fd);
    if (r < 0) {
        if (l->timer_fd >= 0)
            close(l->timer_fd);
        free(l);
        return error_set_errno(err, -r, "cannot set up the lease timer");
    }
    pthread_mutex_init(&l->lock, NULL);
    l->timer.data = l;
    uv_poll_start(&l->timer, UV_READABLE, machine_lease_on_timer);
    machine_lease_arm(l, params->deadline_ns);
    m->managed = l;
    l->trace = trace;
    begin_tenure(m);
    return 0;
}

// ---- calls of the agent ----

bool machine_is_managed(const struct machine *m)
{
    return m->managed != NULL;
}

const char *machine_lease_machine_name(const struct machine *m)
{
    return m->managed->params.name;
}

uint64_t machine_lease_epoch(const struct machine *m)
{
    return m->managed->params.epoch;
}

unsigned machine_lease_new_disks(const struct machine *m)
{
    return m->managed->params.new_disks;
}

uint64_t machine_lease_deadline(const struct machine *m)
{
    return lease_deadline(&m->lease);
}

uint64_t machine_lease_stopped_at(const struct machine *m)
{
    return lease_deadline(&m->lease) == LEASE_LOST ? m->managed->deadline_ns : 0;
}

bool machine_lease_holds(struct machine *m)
{
    return lease_holds(&m->lease);
}

int machine_lease_check_epoch(const struct machine *m, bool given, uint64_t epoch,
                              struct error *err)
{
    if (!m->managed || (given && epoch == m->managed->params.epoch))
        return 0;
    if (!given)
        return error_set(
            err, EPERM,
            "this machine is managed by a cluster, so this operation requires its lease epoch");
    return error_set(err, EPERM, "epoch mismatch: expected %" PRIu64 ", got %" PRIu64,
                     m->managed->params.epoch, epoch);
}

static int machine_lease_check_name(const struct machine *m, const struct machine_lease_name *name,
                                    struct error *err)
{
    if (!m->managed)
        return error_set(err, ENOTSUP,
                         "this machine has no lease because it isn't managed by a cluster");
    if (!uuid_equal(&name->uuid, &m->config.uuid))
        return error_set(err, EXDEV, "the lease belongs to another machine (UUID mismatch)");
    if (strcmp(name->boot_id, m->managed->params.boot_id) != 0)
        return error_set(err, EREMCHG, "the lease deadline is invalid here (boot ID mismatch)");
    return 0;
}

static int machine_lease_extend_locked(struct machine *m, uint64_t epoch, uint64_t deadline_ns,
                                       struct error *err)
{
    struct machine_lease *l = m->managed;
    if (epoch != l->params.epoch)
        return error_set(err, ESTALE, "epoch mismatch: expected %" PRIu64 ", got %" PRIu64,
                         l->params.epoch, epoch);
    if (deadline_ns == LEASE_UNBOUNDED)
        l->limit = (struct loss_limit){0};
    else
        l->granted_ns = MAX(l->granted_ns, deadline_ns);
    deadline_ns = loss_limit_apply(&l->limit, deadline_ns);
    const bool holds = lease_holds(&m->lease);
    if (holds && deadline_ns <= lease_deadline(&m->lease))
        return 0;
    if (holds)
        vcpus_set_deadline(&m->vcpus, deadline_ns);
    if (lease_renew(&m->lease, deadline_ns, clock_boottime_ns()) < 0)
        return error_set(err, ETIMEDOUT,
                         "the lease already expired; reinstating it requires a higher epoch");
    machine_lease_arm(l, deadline_ns);
    return 0;
}

int machine_lease_extend(struct machine *m, const struct machine_lease_name *name,
                         uint64_t deadline_ns, struct error *err)
{
    int r = machine_lease_check_name(m, name, err);
    if (r < 0)
        return r;
    pthread_mutex_lock(&m->managed->lock);
    r = machine_lease_extend_locked(m, name->epoch, deadline_ns, err);
    pthread_mutex_unlock(&m->managed->lock);
    return r;
}

int machine_lease_renew(struct machine *m, const struct machine_lease_name *name,
                        uint64_t deadline_ns, struct error *err)
{
    int r = machine_lease_extend(m, name, deadline_ns, err);
    machine_lease_check(m);
    return r;
}

int machine_lease_confirm(struct machine *m, const struct machine_lease_name *name,
                          const char *replica, uint64_t confirmed_ns, struct error *err)
{
    int r = machine_lease_check_name(m, name, err);
    if (r < 0)
        return r;
    struct machine_lease *l = m->managed;
    pthread_mutex_lock(&l->lock);
    if (name->epoch == l->params.epoch)
        loss_limit_confirm(&l->limit, replica, confirmed_ns);
    r = machine_lease_extend_locked(m, name->epoch, l->granted_ns, err);
    pthread_mutex_unlock(&l->lock);
    return r;
}

const struct loss_limit *machine_lease_loss_limit(const struct machine *m)
{
    return &m->managed->limit;
}

bool machine_lease_can_lift(const struct machine *m, uint64_t *revision)
{
    *revision = m->managed->revision;
    return m->managed->params.deadline_ns != LEASE_UNBOUNDED; // else its vCPUs have no timers
}

// Gives a lease whose deadline was lifted a deadline again. The timers come last: a vCPU that one
// of them interrupts must find the deadline.
static void machine_lease_restore_deadline(struct machine *m, uint64_t deadline_ns)
{
    if (m->managed->params.deadline_ns == LEASE_UNBOUNDED || !lease_limit(&m->lease, deadline_ns))
        return;
    vcpus_set_deadline(&m->vcpus, deadline_ns);
    machine_lease_arm(m->managed, deadline_ns);
}

// A deadline never moves back, so a limit that it already exceeds can't be accepted.
static int machine_lease_set_limit(struct machine *m, const struct loss_limit *limit,
                                   uint64_t deadline_ns, struct error *err)
{
    const uint64_t current = lease_deadline(&m->lease);
    deadline_ns = loss_limit_apply(limit, deadline_ns);
    if (deadline_ns <= clock_boottime_ns() ||
        (current != LEASE_UNBOUNDED && loss_limit_apply(limit, current) != current))
        return error_set(err, EINVAL, "the replica is too far behind");
    m->managed->limit = *limit;
    machine_lease_restore_deadline(m, deadline_ns);
    return 0;
}

int machine_lease_change(struct machine *m, const struct machine_lease_name *name,
                         uint64_t revision, uint64_t deadline_ns, const struct loss_limit *limit,
                         struct error *err)
{
    bool lifts = deadline_ns == LEASE_UNBOUNDED;
    uint64_t last;
    int r = machine_lease_check_name(m, name, err);
    if (r < 0)
        return r;
    if (!machine_lease_can_lift(m, &last) || m->state == MACHINE_CREATED)
        return error_set(err, EBUSY,
                         "the machine hasn't started yet, or its lease never had a deadline");
    if (revision < last || (lifts && revision == last))
        return error_set(err, EBUSY, "stale request: the lease is already at revision %" PRIu64,
                         last);
    if (clock_boottime_ns() >= deadline_ns)
        return error_set(err, EINVAL, "the new deadline is in the past");
    r = machine_lease_renew(m, name, deadline_ns, err);
    if (r < 0)
        return r;
    pthread_mutex_lock(&m->managed->lock);
    // The agent may already rely on the limit from an earlier call with this revision.
    if (!lifts && (revision > last || lease_deadline(&m->lease) == LEASE_UNBOUNDED))
        r = machine_lease_set_limit(m, limit, deadline_ns, err);
    pthread_mutex_unlock(&m->managed->lock);
    if (r == 0)
        m->managed->revision = revision;
    return r;
}

static int check_reinstatement(const struct machine *m, const struct machine_lease_name *name,
                               uint64_t deadline_ns, struct error *err)
{
    if (name->epoch <= m->managed->params.epoch)
        return error_set(err, ESTALE,
                         "reinstating the lease requires an epoch greater than %" PRIu64 "",
                         m->managed->params.epoch);
    if (m->frozen)
        return error_set(err, EBUSY, "a migration or snapshot is still in progress");
    if (m->state != MACHINE_LEASE_LOST && !m->in_doubt)
        return error_set(err, EBUSY, "the machine is %s and still holds its lease",
                         machine_state_name(m->state));
    if (clock_boottime_ns() >= deadline_ns)
        return error_set(err, ETIMEDOUT, "the new deadline is in the past");
    return 0;
}

int machine_lease_reinstate(struct machine *m, const struct machine_lease_name *name,
                            uint64_t deadline_ns, uint64_t not_started, struct error *err)
{
    int r = machine_lease_check_name(m, name, err);
    if (r < 0)
        return r;
    struct machine_lease *l = m->managed;
    machine_lease_check(m);
    r = check_reinstatement(m, name, deadline_ns, err);
    // No other epoch may have used the disks in the meantime.
    if (r == 0)
        r = machine_disks_take(m, name->epoch,
                               not_started > l->params.epoch ? not_started : l->params.epoch, err);
    if (r < 0)
        return r;
    // The disks have this epoch now. A later attempt must find that it is this process's own, even
    // if this one comes too late.
    pthread_mutex_lock(&l->lock);
    l->params.epoch = name->epoch;
    l->revision = 0;
    l->limit = (struct loss_limit){0}; // no record of the new epoch relies on the replica yet
    machine_lease_restore_deadline(m, deadline_ns);
    bool run = m->state == MACHINE_LEASE_LOST ? l->was_running : m->frozen_running;
    vcpus_set_deadline(&m->vcpus, deadline_ns);
    uint64_t now = clock_boottime_ns();
    r = lease_deadline(&m->lease) == LEASE_LOST ? lease_reinstate(&m->lease, deadline_ns, now)
                                                : lease_renew(&m->lease, deadline_ns, now);
    if (r == 0)
        machine_lease_arm(l, deadline_ns);
    pthread_mutex_unlock(&l->lock);
    if (r < 0) {
        machine_disks_unlock(m);
        machine_lease_check(m);
        return error_set(err, ETIMEDOUT, "the new deadline is in the past");
    }
    m->state = MACHINE_PAUSED;
    m->in_doubt = false;
    begin_tenure(m);
    vcpus_finish_exits(&m->vcpus);
    log_info("lease reinstated with epoch %" PRIu64, name->epoch);
    if (run)
        machine_resume_paused(m);
    machine_emit(m, MACHINE_EVENT_REINSTATED);
    machine_wake(m); // the guest may have ejected a vCPU just before it was stopped
    return 0;
}
