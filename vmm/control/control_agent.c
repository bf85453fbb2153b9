// The guest agent on the control socket. One client at a time is connected to it, and the others
// wait for their turn, so that answers never reach another client.
#include "vmm/control/control_agent.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/control/control_server.h"
#include "vmm/machine_agent.h"
#include "vmm/machine_guest.h"

enum { WAITING_LIMIT = 32 };

struct waiting {
    struct control_request *request;
    int fd;
    bool thaw;
};

struct control_agent {
    struct control_service service;
    struct machine *machine;
    struct waiting waiting[WAITING_LIMIT]; // first come, first served
    unsigned count;
};

void control_agent_changed(struct control_agent *a)
{
    while (a->count > 0) {
        struct waiting first = a->waiting[0];
        struct error err = {0};
        int r = machine_agent_connect(a->machine, first.fd, first.thaw, &err);
        if (r == -EBUSY)
            return;
        a->count--;
        memmove(a->waiting, a->waiting + 1, a->count * sizeof(a->waiting[0]));
        if (r < 0) {
            close(first.fd);
            control_request_fail_error(first.request, &err);
        } else {
            control_request_reply(first.request, json_object());
        }
    }
}

// {"socket": {"fd": N}, "thaw": BOOL}: answers when the socket is connected to the agent. The
// connection ends when the client closes its end.
static void agent_connect(void *opaque, struct control_request *request, json_t *params)
{
    struct control_agent *a = opaque;
    struct error err = {0};
    int fd = control_request_take_fd(request, json_object_get(params, "socket"), &err);
    if (fd >= 0 && a->count == WAITING_LIMIT) {
        close(fd);
        fd = error_set(&err, EBUSY, "too many clients are waiting for the guest agent");
    }
    if (fd < 0) {
        control_request_fail_error(request, &err);
        return;
    }
    a->waiting[a->count++] =
        (struct waiting){request, fd, json_is_true(json_object_get(params, "thaw"))};
    control_agent_changed(a);
}

// {"socket": {"fd": N}}: makes the socket a client of ferry-guest's hub.
static void control_connect_guest(void *opaque, struct control_request *request, json_t *params)
{
    struct guest_hub *hub = machine_guest_hub(((struct control_agent *)opaque)->machine);
    struct error err = {0};
    int fd = hub ? control_request_take_fd(request, json_object_get(params, "socket"), &err)
                 : error_set(&err, ENOTSUP, "the machine has no ferry-guest port");
    if (fd >= 0 && !guest_hub_add_client(hub, fd, NULL))
        fd = error_set(&err, EBUSY, "too many ferry-guest clients");
    if (fd < 0)
        control_request_fail_error(request, &err);
    else
        control_request_reply(request, json_object());
}

static const struct control_method methods[] = {
    {"agent.connect", agent_connect}, {"guest.connect", control_connect_guest}, {NULL, NULL}};
static const char *const features_with_program[] = {"agent", "guest-program", NULL};
static const char *const features[] = {"agent", NULL};

int control_agent_create(struct control_agent **out, struct control *control,
                         struct machine *machine, struct error *err)
{
    struct control_agent *a = calloc(1, sizeof(*a));
    if (!a)
        return error_set(err, ENOMEM, "control socket: out of memory");
    a->machine = machine;
    a->service = (struct control_service){
        .methods = methods,
        .features = machine_guest_hub(machine) ? features_with_program : features,
        .opaque = a};
    control_add_service(control, &a->service);
    *out = a;
    return 0;
}

void control_agent_destroy(struct control_agent *a)
{
    if (!a)
        return;
    for (unsigned i = 0; i < a->count; i++) {
        close(a->waiting[i].fd);
        control_request_fail(a->waiting[i].request, "failed", "the machine stopped");
    }
    free(a);
}
