#include "vmm/machine_agent.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "devices/virtio/virtio_serial.h"
#include "vmm/machine_internal.h"

// What the machine still has to request from the agent. It is saved as the device's note.
enum { NOTE_THAW = 1, NOTE_SET_TIME = 2 };

// A shorter pause is no reason to step the guest's clock.
#define LONG_PAUSE_NS (10 * NSEC_PER_SEC)

static void machine_agent_on_changed(void *opaque)
{
    struct machine *m = opaque;
    atomic_store(&m->agent_changed, true);
    machine_wake(m);
}

int machine_agent_create(struct device **device, const struct virtio_environment *env,
                         struct error *err)
{
    struct machine *m = env->machine->machine;
    const struct virtio_serial_options options = {
        .port = "org.qemu.guest_agent.0", .changed = machine_agent_on_changed, .opaque = m};
    int r = virtio_serial_create(&m->agent, env, &options, err);
    *device = m->agent;
    return r;
}

bool machine_has_agent_port(const struct machine *m)
{
    return m->agent != NULL;
}

bool machine_agent_is_open(const struct machine *m)
{
    return m->agent && virtio_serial_is_open(m->agent);
}

int machine_agent_connect(struct machine *m, int fd, bool thaw, struct error *err)
{
    if (!m->agent)
        return error_set(err, ENOTSUP,
                         "the machine has no guest agent port. Start it with --agent on");
    if (m->state != MACHINE_RUNNING)
        return error_set(err, ECANCELED, "the guest agent is unavailable while the machine is %s",
                         machine_state_name(m->state));
    // The client that froze the file systems may have gone just now. The thaw comes before the next
    // client, which would find them frozen.
    bool thaw_first = machine_agent_is_open(m) && (virtio_serial_note(m->agent) & NOTE_THAW);
    int r = thaw_first ? -EBUSY : virtio_serial_connect(m->agent, fd);
    if (r == -ENOTCONN)
        return error_set(err, ENOTCONN,
                         "the guest agent isn't running. Wait for the guest to boot, or install "
                         "qemu-guest-agent in it");
    if (r == -EBUSY)
        return error_set(err, EBUSY, "the guest agent is in use by another client");
    if (r < 0)
        return error_set_errno(err, -r, "cannot connect to the guest agent");
    if (thaw)
        virtio_serial_set_note(m->agent, virtio_serial_note(m->agent) | NOTE_THAW);
    return 0;
}

// 0xff makes the agent drop what an earlier client has sent of a request.
static bool request(struct machine *m, const char *command)
{
    char text[160];
    int length = snprintf(text, sizeof(text), "\xff{\"execute\": %s}\n", command);
    return virtio_serial_send(m->agent, text, (size_t)length);
}

static bool machine_agent_set_time(struct machine *m)
{
    char command[100];
    snprintf(command, sizeof(command), "\"guest-set-time\", \"arguments\": {\"time\": %" PRIu64 "}",
             clock_realtime_ns());
    return request(m, command);
}

void machine_agent_serve(struct machine *m)
{
    if (!machine_agent_is_open(m) || m->state != MACHINE_RUNNING)
        return;
    uint32_t note = virtio_serial_note(m->agent), left = note;
    // The agent refuses to set the time while file systems are frozen.
    if ((left & NOTE_THAW) && request(m, "\"guest-fsfreeze-thaw\""))
        left &= ~(uint32_t)NOTE_THAW;
    if (left == NOTE_SET_TIME && machine_agent_set_time(m))
        left = 0;
    if (left != note)
        virtio_serial_set_note(m->agent, left);
}

bool machine_agent_clock_is_wrong(const struct machine *m)
{
    bool long_pause =
        m->halted_since && clock_boottime_ns() - m->halted_since >= (uint64_t)LONG_PAUSE_NS;
    return m->clock_is_wrong || long_pause;
}

void machine_agent_resumed(struct machine *m)
{
    const bool set_clock = machine_agent_clock_is_wrong(m);
    m->clock_is_wrong = false;
    machine_guest_resumed(m, set_clock && !machine_agent_is_open(m));
    if (set_clock && machine_agent_is_open(m))
        virtio_serial_set_note(m->agent, virtio_serial_note(m->agent) | NOTE_SET_TIME);
    machine_agent_serve(m);
}
