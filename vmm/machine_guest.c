#include "vmm/machine_guest.h"

#include <stdlib.h>

#include "devices/pvpanic.h"
#include "devices/virtio/virtio_serial.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_lease.h"

struct machine_guest {
    uv_poll_t poll; // first
    struct guest_hub *hub;
};

// An incoming machine's devices may still be loading.
static bool machine_guest_has_started(void *opaque)
{
    const struct machine *m = opaque;
    return m->state == MACHINE_RUNNING || m->state == MACHINE_PAUSED;
}

static bool guest_port_is_open(void *opaque)
{
    return machine_guest_is_open(opaque);
}

static bool guest_port_write(void *opaque, const void *bytes, size_t length)
{
    const struct machine *m = opaque;
    return m->state == MACHINE_RUNNING && !m->frozen &&
           virtio_serial_send(m->guest_port, bytes, length);
}

static size_t guest_port_read(void *opaque, void *bytes, size_t size)
{
    const struct machine *m = opaque;
    return m->state == MACHINE_RUNNING && !m->frozen
               ? virtio_serial_receive(m->guest_port, bytes, size)
               : 0;
}

static char *machine_guest_stats(void *opaque)
{
    json_auto_t *stats = machine_stats(opaque);
    return json_dumps(stats, JSON_COMPACT);
}

// A frozen machine may already run on another host. The hub then asks again, or passes the request
// on. A machine that was paused by a panic is kept after its command ends, so that it can be
// dumped.
static void machine_guest_kill(void *opaque)
{
    struct machine *m = opaque;
    const bool is_kept = m->config.on_panic == ON_PANIC_PAUSE && m->panic & PVPANIC_PANICKED &&
                         (m->state == MACHINE_PAUSED || atomic_load(&m->request));
    if (!m->frozen && !is_kept && !machine_is_managed(m))
        machine_finish(m);
}

static const struct guest_hub_machine hub_machine = {.has_started = machine_guest_has_started,
                                                     .is_open = guest_port_is_open,
                                                     .write = guest_port_write,
                                                     .read = guest_port_read,
                                                     .stats = machine_guest_stats,
                                                     .kill = machine_guest_kill};

void machine_guest_on_changed(void *opaque)
{
    struct machine *m = opaque;
    atomic_store(&m->guest_changed, true);
    machine_wake(m);
}

static void machine_guest_on_sockets(uv_poll_t *poll, int status, int events)
{
    guest_hub_serve(((struct machine_guest *)poll)->hub);
}

int machine_guest_create(struct device **device, const struct virtio_environment *env,
                         struct error *err)
{
    struct machine *m = env->machine->machine;
    const struct virtio_serial_options options = {.port = GUEST_PORT_NAME,
                                                  .changed = machine_guest_on_changed,
                                                  .keeps_output = true,
                                                  .opaque = m};
    struct guest_hub *hub = guest_hub_create(&hub_machine, m);
    struct machine_guest *guest = hub ? calloc(1, sizeof(*guest)) : NULL;
    int r = guest ? uv_poll_init(m->loop, &guest->poll, guest_hub_descriptor(hub)) : -errno;
    if (!guest || r) {
        guest_hub_finish(hub);
        free(guest);
        return error_set_errno(err, -r, "cannot create the ferry-guest port");
    }
    guest->hub = hub;
    m->guest = guest;
    uv_poll_start(&guest->poll, UV_READABLE, machine_guest_on_sockets);
    r = virtio_serial_create(&m->guest_port, env, &options, err);
    *device = m->guest_port;
    return r;
}

struct guest_hub *machine_guest_hub(const struct machine *m)
{
    return m->guest ? m->guest->hub : NULL;
}

bool machine_guest_is_open(const struct machine *m)
{
    return m->guest_port && virtio_serial_is_open(m->guest_port);
}

void machine_guest_resumed(struct machine *m, bool set_clock)
{
    m->guest_needs_time |= set_clock && machine_guest_is_open(m);
    if (m->guest)
        machine_guest_on_changed(m);
}

static void machine_guest_report_panic(struct machine *m)
{
    char reason[PANIC_REASON_SIZE];
    for (int port = 0; port < CONSOLE_PORTS; port++)
        if (panic_watch_take(&m->console.panics[port], reason))
            guest_hub_suspect_panic(m->guest->hub, reason);
}

void machine_guest_serve(struct machine *m)
{
    if (!m->guest || !atomic_exchange(&m->guest_changed, false))
        return;
    if (m->guest_needs_time && m->state == MACHINE_RUNNING) {
        m->guest_needs_time = false;
        guest_hub_set_guest_clock(m->guest->hub);
    }
    guest_hub_serve(m->guest->hub);
    machine_guest_report_panic(m);
}

void machine_guest_event(struct machine *m, enum machine_event event)
{
    if (!m->guest)
        return;
    machine_guest_report_panic(m); // clients need the reason before a crash or reset
    if (event == MACHINE_EVENT_STOPPED && m->stop_reason != MACHINE_STOP_MIGRATED)
        guest_hub_send_last_stats(m->guest->hub);
    if (event == MACHINE_EVENT_CRASHED || event == MACHINE_EVENT_GUEST_CRASHED)
        guest_hub_announce(m->guest->hub, GUEST_FRAME_CRASHED);
    else if (event == MACHINE_EVENT_RESET)
        guest_hub_announce(m->guest->hub, GUEST_FRAME_RESET);
    else if (event == MACHINE_EVENT_PAUSED || event == MACHINE_EVENT_RUNNING)
        machine_guest_on_changed(m);
    else if (event == MACHINE_EVENT_STOPPED)
        guest_hub_detach(m->guest->hub, machine_stop_reason_name(m->stop_reason));
}

static void machine_guest_free(uv_handle_t *handle)
{
    free(handle);
}

struct guest_hub *machine_guest_release(struct machine *m)
{
    struct guest_hub *hub = m ? machine_guest_hub(m) : NULL;
    if (!hub)
        return NULL;
    guest_hub_detach(hub, machine_stop_reason_name(MACHINE_STOP_FAILED));
    if (m->stop_reason == MACHINE_STOP_MIGRATED)
        guest_hub_pass_clients(hub);
    uv_close((uv_handle_t *)&m->guest->poll, machine_guest_free);
    m->guest = NULL;
    return hub;
}
