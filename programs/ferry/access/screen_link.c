#include "programs/ferry/access/screen_link.h"

#include <sys/socket.h>
#include <unistd.h>

#include "host/machines/screen_client.h"

// The control proxy starts to send when it gets a byte.
static int screen_link_proxied(struct machine_link *link, const char *method, struct error *err)
{
    int r = machine_link_call(link, method, NULL, NULL, err);
    if (r)
        return r;
    int fd = control_client_release(link->client);
    link->client = NULL;
    if (send(fd, "", 1, MSG_NOSIGNAL) == 1)
        return fd;
    close(fd);
    return error_set(err, ECONNRESET, "connection closed by the machine's host");
}

int screen_link_vnc(struct machine_link *link, struct error *err)
{
    if (link->is_proxied)
        return screen_link_proxied(link, "screen.connect", err);
    return screen_client_vnc(link->client, link->name, err);
}

int screen_link_picture(struct machine_link *link, struct error *err)
{
    if (link->is_proxied)
        return screen_link_proxied(link, "screenshot", err);
    return screen_client_picture(link->client, err);
}
