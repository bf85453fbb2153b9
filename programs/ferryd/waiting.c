#include "programs/ferryd/waiting.h"

#include <limits.h>
#include <stdio.h>
#include <unistd.h>
#include <uv.h>

#include "base/control/control_server.h"
#include "base/control/local_socket.h"
#include "base/log.h"
#include "cluster/api/methods.h"
#include "programs/ferryd/supervision.h"
#include "vmm/runtime_dir.h"

struct waiting_server {
    const struct waiting *waiting;
    uv_loop_t loop;
    struct control_server *server;
    bool done;
};

static void waiting_answered(void *opaque)
{
    struct waiting_server *server = opaque;
    control_server_destroy(server->server);
    server->server = NULL;
}

// Creates or joins a cluster. This blocks the loop while it waits for the network and the disk.
// That is acceptable, because the loop has no other work, and other callers need the result anyway.
static void waiting_prepare(struct waiting_server *server, struct control_request *request,
                            bool bootstrap, const json_t *etcd, const char *join, const char *role,
                            const char *backup)
{
    struct error err = {0};
    if (server->done) {
        control_request_fail(request, "busy", "this host is already creating or joining a cluster");
        return;
    }
    void *context = server->waiting->context;
    supervision_alive(server->waiting->supervision);
    int r = backup ? server->waiting->restore(context, etcd, backup, &err)
                   : server->waiting->prepare(context, bootstrap, etcd, join, role, &err);
    if (r) {
        log_warning("cannot become a cluster member: %s", err.message);
        control_request_fail_error(request, &err);
        return;
    }
    server->done = true;
    control_request_reply(request, json_pack("{s:b}", "prepared", 1));
    control_server_drain(server->server, waiting_answered, server);
}

static void call_init(struct waiting_server *server, struct control_request *request,
                      const json_t *params)
{
    struct settings_record settings;
    struct error err = {0};
    // Checks the settings first, so that nothing is created if they are invalid.
    if (api_take_settings(params, server->waiting->election_max_ns, &settings, &err))
        control_request_fail_error(request, &err);
    else
        waiting_prepare(server, request, true, json_object_get(params, "etcd"), NULL, NULL, NULL);
}

static void call_restore(struct waiting_server *server, struct control_request *request,
                         const json_t *params)
{
    const char *path = json_string_value(json_object_get(params, "file"));

    if (path[0] != '/')
        control_request_fail(request, "invalid-params", "\"file\" must be an absolute path");
    else
        waiting_prepare(server, request, false, json_object_get(params, "etcd"), NULL, NULL, path);
}

static bool waiting_dispatch(void *opaque, const char *name, struct control_request *request,
                             json_t *params)
{
    const struct api_method_entry *method = api_find_method(name);
    const char *refusal = ((const struct waiting_server *)opaque)->waiting->refusal;
    struct error err = {0};
    if (!method)
        return false;
    bool init = method->call == api_cluster_init, join = method->call == api_cluster_join;
    if (refusal)
        control_request_fail(request, "wrong-state", "%s", refusal);
    else if (!init && !join && method->call != api_cluster_restore)
        control_request_fail(request, "wrong-state",
                             "this host isn't in a cluster yet. Create one with `ferry cluster "
                             "init`, or join one with `ferry cluster join TOKEN@HOST:PORT`");
    else if (api_check_params(method, params, &err))
        control_request_fail_error(request, &err);
    else if (init)
        call_init(opaque, request, params);
    else if (join)
        waiting_prepare(opaque, request, false, NULL,
                        json_string_value(json_object_get(params, "token")),
                        json_string_value(json_object_get(params, "role")), NULL);
    else
        call_restore(opaque, request, params);
    return true;
}

static const char *const features[] = {"waiting", NULL};

int waiting_run(const struct waiting *waiting, struct error *err)
{
    struct waiting_server server = {.waiting = waiting};
    struct control_service service = {
        .features = features, .opaque = &server, .dispatch = waiting_dispatch};
    struct runtime_dir dir;
    char path[PATH_MAX + 16];
    int r = runtime_dir_open(&dir, waiting->runtime_dir, err);
    if (r)
        return r;
    snprintf(path, sizeof(path), "%s/.ferryd.sock", dir.path);
    runtime_dir_close(&dir);
    r = uv_loop_init(&server.loop);
    if (r)
        return error_set(err, -r, "cannot set up the event loop: %s", uv_strerror(r));
    int fd = local_socket_listen(path, err);
    r = fd < 0 ? fd : control_server_create(&server.server, &server.loop, fd, &service, err);
    if (!r) {
        const char *status = waiting->refusal
                                 ? waiting->refusal
                                 : "waiting for `ferry cluster init` or `ferry cluster join`";
        if (waiting->refusal)
            log_error("%s", status);
        else
            log_info("%s", status);
        supervision_start(waiting->supervision, &server.loop, status);
        uv_run(&server.loop, UV_RUN_DEFAULT);
        supervision_stop(waiting->supervision);
    } else if (fd >= 0) {
        close(fd);
    }
    uv_run(&server.loop, UV_RUN_DEFAULT);
    uv_loop_close(&server.loop);
    if (!r && !server.done)
        r = error_set(err, EIO, "the client socket failed");
    return r;
}
