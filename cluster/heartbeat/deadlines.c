#include "cluster/heartbeat/deadlines.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "vmm/control/lease_listener.h"

static void deadline_link_close(struct deadline_link *link)
{
    if (link->fd >= 0)
        close(link->fd);
    link->fd = -ENOTCONN;
}

void deadlines_close(struct deadlines *deadlines)
{
    for (size_t i = 0; i < deadlines->count; i++)
        deadline_link_close(&deadlines->links[i]);
    free(deadlines->links);
    *deadlines = (struct deadlines){0};
}

int deadlines_set_targets(struct deadlines *deadlines, const struct lease_target *targets,
                          size_t count)
{
    struct deadline_link *links = calloc(count + 1, sizeof(*links));
    if (!links)
        return -ENOMEM;
    for (size_t i = 0; i < count; i++) {
        links[i] = (struct deadline_link){.target = targets[i], .fd = -ENOTCONN};
        for (size_t k = 0; k < deadlines->count; k++) {
            struct deadline_link *old = &deadlines->links[k];
            if (strcmp(old->target.uuid, targets[i].uuid) != 0)
                continue;
            links[i].fd = old->fd;
            links[i].sent = old->target.epoch == targets[i].epoch ? old->sent : 0;
            old->fd = -ENOTCONN;
        }
    }
    deadlines_close(deadlines);
    *deadlines = (struct deadlines){links, count};
    return 0;
}

// A machine that writes endlessly must not hold up the others, so the number of reads is limited.
static void deadline_link_drop_answers(struct deadline_link *link)
{
    char buffer[4096];
    ssize_t n = 1;
    for (int i = 0; i < 16 && n > 0; i++)
        n = recv(link->fd, buffer, sizeof(buffer), MSG_DONTWAIT);
    if (n >= 0 || (errno != EAGAIN && errno != EINTR))
        deadline_link_close(link);
}

// `path` is the machine's control socket. The socket beside it is served even while the machine
// waits for its storage. A machine that has lost its directory doesn't have that socket.
static int deadline_link_connect(const char *path)
{
    char beside[LOCAL_SOCKET_PATH_LIMIT + sizeof(LEASE_SOCKET)];
    const char *slash = strrchr(path, '/');
    snprintf(beside, sizeof(beside), "%.*s" LEASE_SOCKET, slash ? (int)(slash + 1 - path) : 0,
             path);
    const int fd = local_socket_connect_now(beside);
    return fd >= 0 ? fd : local_socket_connect_now(path);
}

static void deadline_link_refresh(struct deadline_link *link)
{
    if (link->fd >= 0)
        deadline_link_drop_answers(link);
    if (link->fd < 0)
        link->fd = deadline_link_connect(link->target.path);
}

// If a machine doesn't read, so that the line can't be sent as a whole, the connection is closed.
// The next deadline then goes over a new connection.
static void deadline_link_send(struct deadline_link *link, const char *boot_id, uint64_t deadline)
{
    char line[512];
    deadline_link_refresh(link);
    if (link->fd < 0)
        return; // the machine isn't listening yet, or has exited; the agent handles both
    int length = snprintf(line, sizeof(line),
                          "{\"method\":\"lease.renew\",\"params\":{\"quiet\":true,\"uuid\":\"%s\","
                          "\"boot_id\":\"%s\",\"epoch\":%lu,\"deadline_ns\":%lu}}\n",
                          link->target.uuid, boot_id, link->target.epoch, deadline);
    if (send(link->fd, line, (size_t)length, MSG_DONTWAIT | MSG_NOSIGNAL) == length)
        link->sent = deadline;
    else
        deadline_link_close(link);
}

bool deadlines_send(struct deadlines *deadlines, const char *boot_id, uint64_t deadline,
                    uint64_t revision)
{
    bool all_exist = true;
    for (size_t i = 0; i < deadlines->count; i++) {
        struct deadline_link *link = &deadlines->links[i];
        if (link->target.epoch && deadline > link->sent && link->target.owner_mod <= revision)
            deadline_link_send(link, boot_id, deadline);
        all_exist = all_exist && (!link->target.epoch || link->fd != -ENOENT);
    }
    return all_exist;
}

bool deadlines_all_have_stopped(struct deadlines *deadlines, uint64_t now, uint64_t patience_ns)
{
    bool have_stopped = deadlines->count;
    for (size_t i = 0; i < deadlines->count; i++) {
        struct deadline_link *link = &deadlines->links[i];
        deadline_link_refresh(link);
        if (link->fd != -ECONNREFUSED && link->fd != -ENOENT)
            link->gone_since = 0;
        else if (!link->gone_since)
            link->gone_since = now;
        have_stopped = have_stopped && link->gone_since && now - link->gone_since >= patience_ns;
    }
    return have_stopped;
}

const struct lease_target *deadlines_newest(const struct deadlines *deadlines)
{
    const struct lease_target *newest = NULL;
    for (size_t i = 0; i < deadlines->count; i++)
        if (!newest || deadlines->links[i].target.owner_mod > newest->owner_mod)
            newest = &deadlines->links[i].target;
    return newest;
}
