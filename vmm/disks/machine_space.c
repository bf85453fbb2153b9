#include "vmm/disks/machine_space.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#include "base/log.h"
#include "devices/block/block_nbd.h"
#include "vmm/machine_internal.h"

// Time until the next attempt. It doubles each time.
enum { FIRST_WAIT_MS = 500, WAIT_LIMIT_MS = 30000 };

struct machine_space {
    uv_timer_t timer;
    struct machine *machine;
    unsigned wait_ms;
    struct error reason;
};

void machine_space_is_missing(void *opaque)
{
    struct machine *m = opaque;
    atomic_store(&m->space_missing, true);
    machine_wake(m);
}

static void free_space(uv_handle_t *handle)
{
    free(handle->data);
}

void machine_space_forget(struct machine *m)
{
    if (m->space)
        uv_close((uv_handle_t *)&m->space->timer, free_space);
    m->space = NULL;
}

const char *machine_space_reason(const struct machine *m)
{
    return m->space ? m->space->reason.message : NULL;
}

int machine_space_check(const struct machine *m, struct error *err)
{
    for (unsigned i = 0; i < m->config.disk_count; i++)
        if (m->disks[i]->lacking)
            return error_set(
                err, ENOSPC,
                "%s for disk '%s' on %s. The machine is paused and will resume when space is "
                "available%s",
                m->disks[i]->lacking == -EDQUOT ? "quota exceeded" : "no space left",
                m->config.disks[i].path,
                block_nbd_is_address(m->config.disks[i].path) ? "its server" : "this host",
                m->disks[i]->holding && m->disks[i]->unsaved
                    ? ". If it doesn't, restart the disk's NBD server, or kill and restart the "
                      "machine"
                    : "");
    return 0;
}

static void machine_space_on_timer(uv_timer_t *timer)
{
    struct machine_space *space = timer->data;
    struct error err = {0};
    // A migration or snapshot has stopped the machine as well, and tries the writes itself.
    if (machine_resume(space->machine, false, &err) == 0)
        return;
    space->wait_ms = space->wait_ms < WAIT_LIMIT_MS / 2 ? 2 * space->wait_ms : WAIT_LIMIT_MS;
    uv_timer_start(timer, machine_space_on_timer, space->wait_ms, 0);
}

static void wait(struct machine *m, const struct error *reason)
{
    struct machine_space *space = m->space ? m->space : calloc(1, sizeof(*space));
    if (!space || (!m->space && uv_timer_init(m->loop, &space->timer) != 0)) {
        log_error("%s. Automatic resume is unavailable (out of memory), so use `ferry resume`",
                  reason->message);
        free(space);
        return;
    }
    space->reason = *reason;
    if (m->space)
        return;
    log_warning("machine paused: %s", reason->message);
    space->machine = m;
    space->timer.data = space;
    space->wait_ms = FIRST_WAIT_MS;
    m->space = space;
    uv_timer_start(&space->timer, machine_space_on_timer, space->wait_ms, 0);
}

void machine_space_serve(struct machine *m)
{
    struct error reason = {0};
    if (!atomic_exchange(&m->space_missing, false) || m->state != MACHINE_RUNNING)
        return;
    machine_halt(m); // which tries the writes once more
    machine_lease_check(m);
    if (m->state != MACHINE_RUNNING)
        return;
    if (machine_space_check(m, &reason) == 0) {
        machine_resume_paused(m);
        return;
    }
    m->state = MACHINE_PAUSED;
    wait(m, &reason);
    machine_emit(m, MACHINE_EVENT_PAUSED);
}

int machine_space_settle(struct machine *m, struct error *err)
{
    if (machine_space_check(m, err) == 0)
        return 0;
    for (unsigned i = 0; i < m->config.disk_count; i++)
        if (m->disks[i]->lacking)
            machine_disk_retry(m, i);
    *err = (struct error){0};
    int r = machine_space_check(m, err);
    if (r < 0)
        wait(m, err);
    else
        log_info("disk space is available again; resuming the machine");
    return r;
}
