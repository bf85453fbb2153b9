// Links the hubs of both machines, so that the clients of ferry-guest follow the machine
// (docs/internals/guest-program.md). Only a background command makes the link mandatory.
#include <fcntl.h>
#include <unistd.h>

#include "base/log.h"
#include "migrate/source_internal.h"
#include "vmm/machine_guest.h"

struct commands_call {
    struct migration_source *source;
    uint8_t key[USER_STREAM_KEY_SIZE];
};

static void source_commands_link_on_main(void *opaque)
{
    const struct commands_call *call = opaque;
    const struct migration_source *s = call->source;
    if (machine_state(s->machine) != MACHINE_STOPPED)
        guest_hub_prepare_forwarding(
            machine_guest_hub(s->machine), fcntl(s->params.commands, F_DUPFD_CLOEXEC, 0),
            fcntl(s->network.fd, F_DUPFD_CLOEXEC, 0), s->params.tls ? call->key : NULL);
}

int source_commands_link(struct migration_source *s, struct error *err)
{
    struct commands_call call = {.source = s};
    if (!machine_config(s->machine)->guest_program || !s->params.commands)
        return 0;
    const int r = source_open_link(s, MIGRATE_ROLE_COMMANDS, 0, call.key);
    if (r == 0)
        loop_call(s->main, source_commands_link_on_main, &call);
    else
        log_warning("migration: clients attached to guest commands will be disconnected");
    source_close_link(s);
    return r && s->params.moves_command
               ? error_set_errno(err, -r, "cannot migrate the running command")
               : 0;
}

void source_commands_settle(struct migration_source *s)
{
    struct guest_hub *hub = machine_guest_hub(s->machine);
    if (hub && s->result != 0)
        guest_hub_prepare_forwarding(hub, -1, -1, NULL);
    else if (hub && !(s->target_features & MIGRATE_FEATURE_COMMAND))
        guest_hub_announce(hub, GUEST_FRAME_NO_SUCCESSOR);
    migration_helper_close(&s->params.commands);
}
