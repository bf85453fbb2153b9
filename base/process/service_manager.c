#include "base/process/service_manager.h"

#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/units.h"

static uint64_t read_watchdog(void)
{
    const char *limit = getenv("WATCHDOG_USEC"), *process = getenv("WATCHDOG_PID");
    uint64_t microseconds, pid;
    // WATCHDOG_PID says whose signs of life count: a shell that started this program may have
    // passed on its own environment.
    if (process && (units_parse_number(process, INT32_MAX, &pid) || pid != (uint64_t)getpid()))
        return 0;
    if (!limit || units_parse_number(limit, UINT64_MAX / 1000, &microseconds))
        return 0;
    return microseconds * 1000;
}

void service_manager_find(struct service_manager *manager)
{
    const char *path = getenv("NOTIFY_SOCKET");
    size_t length = path ? strlen(path) : 0;
    *manager = (struct service_manager){.address.sun_family = AF_UNIX};
    if (length > 1 && length < sizeof(manager->address.sun_path) && strchr("/@", path[0])) {
        memcpy(manager->address.sun_path, path, length);
        if (path[0] == '@')
            manager->address.sun_path[0] = 0; // an abstract socket
        manager->length = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + length);
        manager->watchdog_ns = read_watchdog();
    }
    unsetenv("NOTIFY_SOCKET");
    unsetenv("WATCHDOG_USEC");
    unsetenv("WATCHDOG_PID");
}

void service_manager_notify(const struct service_manager *manager, const char *lines)
{
    if (!manager->length)
        return;
    auto_close int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return;
    (void)!sendto(fd, lines, strlen(lines), MSG_NOSIGNAL,
                  (const struct sockaddr *)&manager->address, manager->length);
}

unsigned service_manager_take_sockets(void)
{
    const char *process = getenv("LISTEN_PID"), *sockets = getenv("LISTEN_FDS");
    uint64_t pid, count = 0;
    const bool is_ours = process && sockets && units_parse_number(process, INT32_MAX, &pid) == 0 &&
                         pid == (uint64_t)getpid() &&
                         units_parse_number(sockets, INT16_MAX, &count) == 0;
    unsetenv("LISTEN_PID");
    unsetenv("LISTEN_FDS");
    unsetenv("LISTEN_FDNAMES");
    return is_ours ? (unsigned)count : 0;
}
