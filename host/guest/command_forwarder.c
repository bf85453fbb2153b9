#include "host/guest/command_forwarder.h"

#include "base/sandbox/helper_process.h"
#include "base/tls/gnutls_library.h"
#include "vmm/control/guest_hub.h"

static int command_forwarder_prepare(void *arguments, struct error *err)
{
    helper_ignore_signals();
    helper_leave_directory(NULL);
    return gnutls_library_load(err);
}

static int command_forwarder_run(void *arguments, struct error *err)
{
    guest_hub_forward(HELPER_SOCKET);
    return 0;
}

HELPER_KIND(command_forwarder_kind, .name = "ferry-commands", .prepare = command_forwarder_prepare,
            .run = command_forwarder_run);

int command_forwarder_start(int *socket, struct error *err)
{
    return helper_start(&(struct helper_request){.kind = &command_forwarder_kind}, socket, err);
}
