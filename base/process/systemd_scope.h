// Moves a running process to a new scope unit of systemd, as `systemd-run --scope` does. The
// process then no longer exits with the login or the service that has started it.
//
// Root gets a scope of the system in machine.slice, which stops after ferry-machines.service, and
// before the network and the file systems. Other users get one of their own service manager.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

#include "base/error.h"

enum { SYSTEMD_UNIT_SIZE = 128 };

struct systemd_scope_config {
    const char *kind, *name; // the unit is ferry-KIND-NAME-PID.scope
    pid_t pid;
    bool delegates_cpu;  // the process may use the controllers cpu and cpuset
    bool stops_at_once;  // the process has nothing to save, so SIGKILL soon follows SIGTERM
    unsigned cpu_weight; // against the other units of the slice, 1 to 10000; 0: the default
};

// A request that is under way. Its members are private.
struct systemd_scope {
    char unit[SYSTEMD_UNIT_SIZE];
    pid_t pid, busctl; // busctl 0: there is no request
    int errors;
};

// Whether the host runs systemd, and FERRY_LOGOUT_CHECK isn't "off".
bool systemd_scope_is_enabled(void);
// Whether, besides, this user has a service manager that can be asked, in this PID namespace.
bool systemd_scope_is_available(void);
// Sends the request, and doesn't wait. Returns 0, or -errno with a message.
int systemd_scope_request(struct systemd_scope *scope, const struct systemd_scope_config *config,
                          struct error *err);
// Waits until the process is in its scope. Children that it has started earlier stay behind. Does
// nothing for a zeroed `scope`. Returns 0, or -errno with a message.
int systemd_scope_await(struct systemd_scope *scope, struct error *err);
// For a service that outlives its starter: both steps, if this is root's process on a host with
// systemd. After a failure, the process stays where it is.
void systemd_scope_adopt(const char *kind, const char *name, pid_t pid);

// Finds the scope of this kind that contains the process.
bool systemd_scope_find(const char *kind, pid_t pid, char unit[SYSTEMD_UNIT_SIZE]);
// Returns 0, or -errno with a message.
int systemd_scope_set_cpu_weight(const char *unit, unsigned weight, struct error *err);

// A service with Type=forking. systemd stops it as soon as no process stays in it.
struct systemd_service {
    char unit[256];
    bool is_of_user;
    bool runs_command;       // such as its ExecStart=, at this moment
    char stop_command[1024]; // ExecStop=, with each word in double quotes; "": none
};

// Returns whether the process is in such a service, and describes the service.
bool systemd_service_find_forking(pid_t pid, struct systemd_service *service);
