// The target's side of source_networks.c.
#include "migrate/target_internal.h"
#include "vmm/machine_forwarding.h"

struct link_call {
    struct machine *machine;
    struct user_request request;
    int fd;
};

static void target_networks_link_on_main(void *opaque)
{
    struct link_call *call = opaque;
    // After a failure nobody has the connection, and the source sees its end.
    machine_forwarding_request(call->machine, &call->request, call->fd);
}

void target_networks_link(struct migration_target *t, struct channel *channel, unsigned card)
{
    struct link_call call = {
        t->machine, {.kind = USER_REQUEST_FROM_SOURCE, .card = card}, channel->fd};
    struct byte_writer key;
    byte_writer_init_fixed(&key, call.request.key, sizeof(call.request.key));
    key.length = sizeof(call.request.key);
    if (random_bytes(call.request.key, key.length) == 0 &&
        channel_send_frame(channel, MIGRATE_NETWORK_KEY, &key) == 0)
        loop_call(t->main, target_networks_link_on_main, &call);
    channel_close(channel);
}
