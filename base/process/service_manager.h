// Reports to the service manager that has started this program, by the protocol of sd_notify(3):
// one datagram with lines such as "READY=1". Without a service manager nothing happens.
#pragma once

#include <stdint.h>
#include <sys/socket.h>
#include <sys/un.h>

struct service_manager {
    struct sockaddr_un address;
    socklen_t length;     // 0: there is no service manager
    uint64_t watchdog_ns; // it expects a sign of life within this time; 0: it expects none
};

// Reads NOTIFY_SOCKET, WATCHDOG_USEC and WATCHDOG_PID, and removes them from the environment, since
// they aren't meant for the programs that this one starts. Call it before any thread starts.
void service_manager_find(struct service_manager *manager);
// Sends one or more lines. An error is ignored: the service manager has its own time limits.
void service_manager_notify(const struct service_manager *manager, const char *lines);
// Returns how many listening sockets the service manager has passed (sd_listen_fds(3)). They start
// at SERVICE_MANAGER_FIRST_FD. Removes its variables from the environment.
enum { SERVICE_MANAGER_FIRST_FD = 3 };
unsigned service_manager_take_sockets(void);
