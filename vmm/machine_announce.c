// Announces the machine's addresses to the network after a migration. Otherwise switches send its
// frames to the old host for minutes.
//
// The guest's driver announces the addresses if it can. The host announces them too, several times.
// A frame can get lost, a switch port may have become active only now, and a guest that is paused
// or has another driver announces nothing.
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "devices/virtio/virtio_net.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"

// Delays between the announcements: 50, 150, 250, 350 and 450 ms.
enum { REPETITIONS = 5, FIRST_MS = 50, STEP_MS = 100 };

struct machine_announcer {
    uv_timer_t timer;
    struct machine *machine;
    unsigned repetition;
};

static void announce_nics(struct machine *m)
{
    for (struct device *d = m->devices; d; d = d->next)
        if (strcmp(d->ops->kind, "virtio-net") == 0)
            virtio_net_announce_for_guest(d);
}

static void machine_announce_on_timer(uv_timer_t *timer)
{
    struct machine_announcer *announcer = timer->data;
    announce_nics(announcer->machine);
    if (++announcer->repetition == REPETITIONS)
        machine_announce_stop(announcer->machine);
    else
        uv_timer_start(timer, machine_announce_on_timer, FIRST_MS + STEP_MS * announcer->repetition,
                       0);
}

void machine_announce(struct machine *m)
{
    bool nics = false;
    machine_renew_addresses(m);
    for (struct device *d = m->devices; d; d = d->next) {
        if (strcmp(d->ops->kind, "virtio-net") != 0)
            continue;
        virtio_net_announce(d);
        nics = true;
    }
    if (!nics || m->announcer)
        return;
    announce_nics(m);
    struct machine_announcer *announcer = calloc(1, sizeof(*announcer));
    if (!announcer || uv_timer_init(m->loop, &announcer->timer) != 0) {
        log_warning(
            "cannot repeat the network announcement of the machine's new location: out of memory");
        free(announcer);
        return;
    }
    announcer->machine = m;
    announcer->timer.data = announcer;
    m->announcer = announcer;
    uv_timer_start(&announcer->timer, machine_announce_on_timer, FIRST_MS, 0);
}

static void free_announcer(uv_handle_t *handle)
{
    free(handle->data);
}

void machine_announce_stop(struct machine *m)
{
    if (m->announcer)
        uv_close((uv_handle_t *)&m->announcer->timer, free_announcer);
    m->announcer = NULL;
}
