// Makes the guest ask DHCP again if it continues in a network with other addresses. The only signal
// that needs no program in the guest is a link that goes down and comes back.
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "devices/virtio/virtio_net.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"

// systemd-networkd ignores a lost link for up to 5 s, and NetworkManager for 6 s.
enum { DOWN_SECONDS = 7, TICK_MS = 1000 };

struct machine_renewal {
    uv_timer_t timer;
    struct machine *machine;
    unsigned seconds; // that the guest has run with its links down
};

static void machine_renewal_end(struct machine *m)
{
    for (struct device *d = m->devices; d; d = d->next)
        if (strcmp(d->ops->kind, "virtio-net") == 0)
            virtio_net_end_renewal(d);
}

static void machine_renewal_on_timer(uv_timer_t *timer)
{
    struct machine_renewal *renewal = timer->data;
    struct machine *m = renewal->machine;
    if (m->state != MACHINE_RUNNING || ++renewal->seconds < DOWN_SECONDS)
        return;
    machine_renewal_end(m);
    machine_renewal_stop(m);
    log_info("network links are back up");
}

void machine_renew_addresses(struct machine *m)
{
    bool any = false;
    for (struct device *d = m->devices; d; d = d->next) {
        if (strcmp(d->ops->kind, "virtio-net") != 0 || !virtio_net_begin_renewal(d))
            continue;
        log_info(
            "addresses changed for %s; taking the link down for %d s to trigger a DHCP renewal",
            d->id, DOWN_SECONDS);
        any = true;
    }
    if (!any)
        return;
    m->renewal = calloc(1, sizeof(*m->renewal));
    if (!m->renewal) {
        machine_renewal_end(m);
        return;
    }
    m->renewal->machine = m;
    uv_timer_init(m->loop, &m->renewal->timer);
    m->renewal->timer.data = m->renewal;
    uv_timer_start(&m->renewal->timer, machine_renewal_on_timer, TICK_MS, TICK_MS);
}

static void machine_renewal_free(uv_handle_t *handle)
{
    free(handle->data);
}

void machine_renewal_stop(struct machine *m)
{
    if (m->renewal)
        uv_close((uv_handle_t *)&m->renewal->timer, machine_renewal_free);
    m->renewal = NULL;
}
