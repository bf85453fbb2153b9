// Connects the relays of a machine's `user` networks on both hosts, so that the guest's connections
// survive (docs/internals/forwarding.md), and passes on the frames that wait at taps. No failure
// here fails the migration.
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "base/wait_ready.h"
#include "devices/net/net_backend.h"
#include "migrate/source_internal.h"
#include "vmm/machine_forwarding.h"
#include "vmm/machine_lease.h"

#define LINK_LIMIT (10 * NSEC_PER_SEC) // for the key, and again for the relays' handshake

struct network_call {
    struct machine *machine;
    const struct user_request *request;
    int fd, result;
};

static void source_networks_request_on_main(void *opaque)
{
    struct network_call *call = opaque;
    call->result = machine_forwarding_request(call->machine, call->request, call->fd);
}

static int source_networks_request(struct migration_source *s, const struct user_request *request,
                                   int fd)
{
    struct network_call call = {s->machine, request, fd, 0};
    loop_call(s->main, source_networks_request_on_main, &call);
    return call.result;
}

int source_open_link(struct migration_source *s, enum migrate_role role, unsigned index,
                     uint8_t *key)
{
    uint32_t type, length;
    int rc = source_open(s, &s->network, role, index, SILENCE_LIMIT, &(struct error){0});
    if (rc == 0) {
        channel_set_deadline(&s->network, LINK_LIMIT);
        rc = channel_receive_header(&s->network, &type, &length);
    }
    if (rc == 0)
        rc = type == MIGRATE_NETWORK_KEY && length == USER_STREAM_KEY_SIZE
                 ? channel_receive(&s->network, key, length)
                 : -EPROTO;
    return rc;
}

void source_close_link(struct migration_source *s)
{
    pthread_mutex_lock(&s->lock);
    channel_close(&s->network);
    pthread_mutex_unlock(&s->lock);
}

// Opens a connection, and passes it to the NIC's relay, which starts a TLS session of its own.
static int source_networks_connect(struct migration_source *s, unsigned nic)
{
    const struct machine_config *config = machine_config(s->machine);
    struct user_request request = {
        .kind = USER_REQUEST_TO_TARGET, .nic = nic, .uuid = config->uuid};
    if (s->arbiter.present)
        snprintf(request.name, sizeof(request.name), "%s", machine_lease_machine_name(s->machine));
    snprintf(request.text, sizeof(request.text), "%s", s->params.target.text);
    int rc = source_open_link(s, MIGRATE_ROLE_NETWORK, nic, request.key);
    if (rc == 0)
        rc = source_networks_request(s, &request, s->network.fd);
    source_close_link(s);
    return rc;
}

// Waits until the target's relay knows the NIC's connections.
static int source_networks_await(struct migration_source *s, unsigned nic, uint64_t deadline_ns)
{
    const struct user_request request = {.kind = USER_REQUEST_AWAIT, .nic = nic};
    int ends[2];
    char byte;
    if (pipe2(ends, O_CLOEXEC) != 0)
        return -errno;
    auto_close int answer = ends[0];
    int rc = source_networks_request(s, &request, ends[1]);
    close(ends[1]);
    if (rc == 0)
        rc = wait_ready(answer, POLLIN, deadline_ns);
    return rc || read(answer, &byte, 1) == 1 ? rc : -ENOTCONN;
}

void source_networks_list(struct migration_source *s)
{
    const struct machine_config *config = machine_config(s->machine);
    for (unsigned i = 0; i < config->net_count; i++) {
        if (config->nets[i].kind == NET_USER)
            s->user_nics[s->user_nic_count++] = config->nets[i].number;
        else if (net_has_tap(&config->nets[i]))
            s->tap_nics[s->tap_nic_count++] = config->nets[i].number;
    }
}

static void source_networks_give_up(struct migration_source *s, unsigned index, const char *reason)
{
    log_warning("migration: connections on net%u will be dropped: %s", s->user_nics[index], reason);
    atomic_fetch_or(&s->broken_nics, 1u << index);
}

void source_networks_link(struct migration_source *s)
{
    // All NICs share the limit, because the target doesn't wait much longer for the source.
    const uint64_t deadline = clock_monotonic_ns() + LINK_LIMIT;
    for (unsigned i = 0; i < s->user_nic_count; i++) {
        if (clock_monotonic_ns() > deadline || source_networks_connect(s, s->user_nics[i]) != 0 ||
            source_networks_await(s, s->user_nics[i], deadline) != 0)
            source_networks_give_up(
                s, i, "the network isn't running on both hosts, or its relay isn't responding");
    }
}

void source_networks_settle(struct migration_source *s)
{
    for (unsigned i = 0; i < s->user_nic_count; i++) {
        const bool departs = s->result == 0 && !(atomic_load(&s->broken_nics) & 1u << i);
        const struct user_request request = {
            .kind = departs ? USER_REQUEST_DEPART : USER_REQUEST_CANCEL, .nic = s->user_nics[i]};
        if (machine_forwarding_request(s->machine, &request, -1) != 0 && departs)
            source_networks_give_up(s, i, "the NIC's helper process exited");
    }
}

// ---- frames at taps ----

#define FRAMES_PAUSE (1 * NSEC_PER_MSEC)
#define FRAMES_QUIET (10 * NSEC_PER_MSEC)  // without a frame: the senders know the new host
#define FRAMES_LIMIT (200 * NSEC_PER_MSEC) // by then TCP has repeated them anyway

struct frames_call {
    struct machine *machine;
    unsigned nic;
    struct byte_writer message;
};

static void source_networks_take_on_main(void *opaque)
{
    enum { LAST_FRAME = sizeof(uint32_t) + NET_HEADER_SIZE + NET_FRAME_LIMIT };
    struct frames_call *call = opaque;
    machine_forwarding_take_frames(call->machine, call->nic, &call->message,
                                   MIGRATE_NET_FRAMES_LIMIT - LAST_FRAME);
}

// Returns 1 if it has sent frames, 0 if none waits, or -errno.
static int source_networks_send_frames(struct migration_source *s, unsigned nic)
{
    struct frames_call call = {.machine = s->machine, .nic = nic};
    byte_writer_init(&call.message);
    byte_writer_u32(&call.message, nic);
    loop_call(s->main, source_networks_take_on_main, &call);
    const bool any = call.message.length > sizeof(uint32_t);
    const int rc = any ? channel_send_frame(&s->control, MIGRATE_NET_FRAMES, &call.message) : 0;
    if (rc < 0) // nothing may follow a part of a message
        channel_shutdown(&s->control);
    byte_writer_free(&call.message);
    return rc < 0 ? rc : any;
}

// A target of an older version ignores the frames, or closes the connection.
void source_networks_pass_frames(struct migration_source *s, bool lingers)
{
    const uint64_t start = clock_monotonic_ns();
    uint64_t now = start, last_frame = start;
    if (!s->tap_nic_count)
        return;
    channel_set_limit(&s->control, NSEC_PER_SEC);
    while (now - last_frame < FRAMES_QUIET && now - start < FRAMES_LIMIT) {
        bool any = false;
        for (unsigned i = 0; i < s->tap_nic_count; i++) {
            const int rc = source_networks_send_frames(s, s->tap_nics[i]);
            if (rc < 0) {
                s->tap_nic_count = 0; // the connection is broken
                return;
            }
            any |= rc;
        }
        if (!lingers)
            return;
        if (!any)
            clock_sleep_ns(FRAMES_PAUSE);
        now = clock_monotonic_ns();
        last_frame = any ? now : last_frame;
    }
}
