#include "vmm/machine_lock.h"

#include <errno.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

#include "base/retry.h"

enum { BUSY_MS = 2000 };
enum { QUEUE = 100 };

struct name {
    struct sockaddr_un address;
    socklen_t length;
};

static struct name name_of(const char *host, const struct uuid *uuid)
{
    struct name name = {.address.sun_family = AF_UNIX};
    char text[UUID_TEXT_SIZE];
    // The first byte stays zero, which makes the name abstract.
    int length = snprintf(name.address.sun_path + 1, sizeof(name.address.sun_path) - 1,
                          "ferry/%s/%s", host, uuid_format(uuid, text));
    name.length = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)length);
    return name;
}

// No process accepts the connection, so it stays in the queue until the process exits. The queue is
// long enough for the few questions.
static bool machine_lock_find_holder(const struct name *name, struct ucred *holder)
{
    socklen_t length = sizeof(*holder);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    bool found = fd >= 0 &&
                 connect(fd, (const struct sockaddr *)&name->address, name->length) == 0 &&
                 getsockopt(fd, SOL_SOCKET, SO_PEERCRED, holder, &length) == 0 && holder->pid > 0;
    if (fd >= 0)
        close(fd);
    return found;
}

pid_t machine_lock_holder(const char *host, const struct uuid *uuid)
{
    const struct name name = name_of(host, uuid);
    struct ucred holder;
    bool ours =
        machine_lock_find_holder(&name, &holder) && (holder.uid == 0 || holder.uid == geteuid());
    return ours ? holder.pid : 0;
}

// Any user can take the name, so the message says who has.
static int report_holder(const struct name *name, struct error *err)
{
    struct ucred holder;
    char who[80] = "another process";
    if (machine_lock_find_holder(name, &holder))
        snprintf(who, sizeof(who), "process %d (UID %u)", (int)holder.pid, (unsigned)holder.uid);
    return error_set(err, EEXIST,
                     "%s has locked this machine and may already be running it. Stop that process "
                     "first. To find it, run: ss -xlp | grep '@%s'",
                     who, name->address.sun_path + 1);
}

int machine_lock_take(const char *host, const struct uuid *uuid, struct error *err)
{
    const struct name name = name_of(host, uuid);
    struct retry retry = retry_begin(BUSY_MS, 20);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0), r = 0;
    if (fd < 0)
        return error_set_errno(err, errno, "cannot lock the machine");
    while (!r && bind(fd, (const struct sockaddr *)&name.address, name.length) != 0) {
        if (errno != EADDRINUSE)
            r = error_set_errno(err, errno, "cannot lock the machine");
        else if (!retry_pause(&retry))
            r = report_holder(&name, err);
    }
    // Only a listening socket tells others whose it is.
    if (!r && listen(fd, QUEUE) != 0)
        r = error_set_errno(err, errno, "cannot lock the machine");
    if (r)
        close(fd);
    return r ? r : fd;
}
