#include "cluster/api/streams/daemon_client.h"

#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

int daemon_client_connect(const struct runtime_dir *dir, int timeout_ms,
                          struct control_client **client, struct error *err)
{
    char path[PATH_MAX + 16];
    snprintf(path, sizeof(path), "%s/.ferryd.sock", dir->path);
    int r = control_client_connect(client, path, timeout_ms, err);
    if (r == -ENOENT || r == -ECONNREFUSED)
        error_set(err, ENOENT,
                  "ferryd isn't running on this host (no active socket in '%s'). To start "
                  "it, see `man ferryd`",
                  dir->path);
    return r;
}

int daemon_client_call(const struct runtime_dir *dir, const char *method, json_t *params,
                       json_t **result, struct error *err)
{
    struct control_client *client = NULL;
    int r = daemon_client_connect(dir, DAEMON_CALL_MS, &client, err);
    if (r) {
        json_decref(params);
        return r;
    }
    r = control_client_call(client, method, params, NULL, 0, DAEMON_CALL_MS, result, err);
    control_client_close(client);
    return r && r != -EREMOTEIO ? error_prefix(err, "ferryd") : r;
}

int daemon_client_open_stream(struct control_client *client, const char *host, const char *address,
                              json_t *question, int *fd, struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return error_set_errno(err, errno, "cannot create a socket");
    json_object_update_new(question, json_pack("{s:s, s:s, s:{s:i}}", "host", host, "address",
                                               address, "stream", "fd", 0));
    int r = control_client_call(client, "vm.stream", json_incref(question), &ends[1], 1,
                                DAEMON_CALL_MS, NULL, err);
    close(ends[1]);
    if (r)
        close(ends[0]);
    else
        *fd = ends[0];
    return r;
}
