#include "cluster/agent/lost_machines.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"

static struct local_lost **find_lost(struct local_machines *machines, const char *uuid)
{
    struct local_lost **at = &machines->lost;
    while (*at && strcmp((*at)->uuid, uuid) != 0)
        at = &(*at)->next;
    return at;
}

static void forget_lost(struct local_machines *machines, const char *uuid)
{
    struct local_lost **at = find_lost(machines, uuid), *lost = *at;
    if (!lost)
        return;
    *at = lost->next;
    free(lost);
}

static int add_lost(struct local_machines *machines, const char *uuid, pid_t pid, const char *path)
{
    struct local_lost *lost = calloc(1, sizeof(*lost));
    if (!lost)
        return -ENOMEM;
    *lost = (struct local_lost){.next = machines->lost, .pid = pid};
    snprintf(lost->uuid, sizeof(lost->uuid), "%s", uuid);
    snprintf(lost->path, sizeof(lost->path), "%s", path);
    machines->lost = lost;
    log_warning("machine %s is running as process %d, but its directory or sockets are missing "
                "from '%s'. Either they were deleted or ferryd's runtime directory changed",
                uuid, (int)pid, machines->dir.path);
    return 1;
}

bool lost_machine_has_directory(const struct local_machines *machines, const char *uuid)
{
    int alive = runtime_dir_is_alive(&machines->dir, uuid);
    return alive != 0 && alive != -ENOENT;
}

const struct local_lost *lost_machine_check_socket(struct local_machines *machines,
                                                   const char *uuid)
{
    char path[PATH_MAX], way_in[LOCAL_SOCKET_PATH_LIMIT];
    const struct local_lost *lost = *find_lost(machines, uuid);
    if (runtime_dir_path(&machines->dir, uuid, "control.sock", path) || access(path, F_OK) == 0) {
        forget_lost(machines, uuid);
        return NULL;
    }
    machines->search.host = machines->host;
    pid_t pid = lost ? 0 : process_search_socket(&machines->search, uuid, way_in);
    if (pid && way_in[0])
        add_lost(machines, uuid, pid, way_in);
    return *find_lost(machines, uuid);
}

int lost_machine_search(struct local_machines *machines, const char *uuid, bool starting)
{
    char path[LOCAL_SOCKET_PATH_LIMIT];
    machines->search.host = machines->host;
    machines->search.boot_id = machines->boot_id;
    pid_t pid = process_search_find(&machines->search, uuid);
    if (pid <= 0)
        return pid;
    process_search_socket(&machines->search, uuid, path);
    if (lost_machine_has_directory(machines, uuid)) // the directory has appeared in the meantime
        return 1;
    return starting && !path[0] ? 0 : add_lost(machines, uuid, pid, path);
}

const struct local_lost *lost_machine_confirm(struct local_machines *machines, const char *uuid)
{
    struct local_lost *lost = *find_lost(machines, uuid);
    if (lost && !process_search_confirm(&machines->search, lost->pid, uuid)) {
        forget_lost(machines, uuid);
        return NULL;
    }
    if (lost && !lost->path[0]) // the process may have only just started
        process_search_socket(&machines->search, uuid, lost->path);
    return lost;
}

const struct local_lost *lost_machine_find(const struct local_machines *machines, const char *uuid)
{
    return *find_lost((struct local_machines *)machines, uuid);
}

int local_control_path(const struct local_machines *machines, const char *uuid, char out[PATH_MAX])
{
    const struct local_lost *lost = lost_machine_find(machines, uuid);
    if (!lost)
        return runtime_dir_path(&machines->dir, uuid, "control.sock", out);
    snprintf(out, PATH_MAX, "%s", lost->path);
    return 0;
}

void lost_machines_free(struct local_machines *machines)
{
    while (machines->lost)
        forget_lost(machines, machines->lost->uuid);
    process_search_free(&machines->search);
}
