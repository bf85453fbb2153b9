#include "host/machines/screen_client.h"

#include <sys/socket.h>

#include "base/cleanup.h"
#include "vmm/screen/vnc_server.h"

enum { CALL_MS = 30000 };

int screen_client_check(const struct control_client *machine, struct error *err)
{
    return control_client_has_feature(machine, "screen")
               ? 0
               : error_set(err, ENOTSUP,
                           "the machine has no screen: it runs with an older version of ferry");
}

static int screen_client_connect(struct control_client *machine, const char *method,
                                 struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "creating a socket");
    int r = control_client_call(machine, method, json_pack("{s:{s:i}}", "socket", "fd", 0), ends, 1,
                                CALL_MS, NULL, err);
    close(ends[0]);
    if (r)
        close(ends[1]);
    return r ? r : ends[1];
}

int screen_client_vnc(struct control_client *machine, const char *name, struct error *err)
{
    int r = screen_client_check(machine, err);
    auto_close int stream = r ? r : screen_client_connect(machine, "screen.watch", err);
    return stream < 0 ? stream : vnc_server_start(stream, name, err);
}

int screen_client_picture(struct control_client *machine, struct error *err)
{
    return screen_client_connect(machine, "screenshot", err);
}
