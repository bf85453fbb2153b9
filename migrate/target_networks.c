// The target's side of source_networks.c and source_commands.c.
#include <fcntl.h>

#include "migrate/target_internal.h"
#include "vmm/machine_forwarding.h"
#include "vmm/machine_guest.h"
#include "vmm/machine_lease.h"

struct link_call {
    struct machine *machine;
    struct user_request request;
    int fd;
    bool has_tls;
};

static void target_networks_link_on_main(void *opaque)
{
    struct link_call *call = opaque;
    // After a failure nobody has the connection, and the source sees its end.
    machine_forwarding_request(call->machine, &call->request, call->fd);
}

// A cluster authorizes and audits each client itself.
static void target_commands_link_on_main(void *opaque)
{
    const struct link_call *call = opaque;
    struct guest_hub *hub = machine_guest_hub(call->machine);
    if (hub && !machine_is_managed(call->machine))
        guest_hub_add_client(hub, fcntl(call->fd, F_DUPFD_CLOEXEC, 0),
                             call->has_tls ? call->request.key : NULL);
}

void target_networks_link(struct migration_target *t, struct channel *channel,
                          const struct migrate_hello *hello)
{
    struct link_call call = {
        t->machine,
        {.kind = USER_REQUEST_FROM_SOURCE, .nic = hello->index, .uuid = t->description.config.uuid},
        channel->fd,
        channel->tls != NULL};
    struct byte_writer key;
    byte_writer_init_fixed(&key, call.request.key, sizeof(call.request.key));
    key.length = sizeof(call.request.key);
    if (random_bytes(call.request.key, key.length) == 0 &&
        channel_send_frame(channel, MIGRATE_NETWORK_KEY, &key) == 0)
        loop_call(t->main,
                  hello->role == MIGRATE_ROLE_COMMANDS ? target_commands_link_on_main
                                                       : target_networks_link_on_main,
                  &call);
    channel_close(channel);
}

struct inject_call {
    struct machine *machine;
    struct byte_reader message;
};

static void target_networks_inject_on_main(void *opaque)
{
    struct inject_call *call = opaque;
    const uint32_t nic = byte_reader_u32(&call->message);
    if (!call->message.failed)
        machine_forwarding_inject_frames(call->machine, nic, &call->message);
}

void target_networks_take_frames(struct migration_target *t, const struct byte_writer *message)
{
    struct inject_call call = {.machine = t->machine};
    byte_reader_init(&call.message, message->data, message->length);
    if (t->outcome == OUTCOME_STARTED)
        loop_call(t->main, target_networks_inject_on_main, &call);
}
