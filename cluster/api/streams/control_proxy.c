#include "cluster/api/streams/control_proxy.h"

#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/control_server.h"
#include "base/json_fields.h"
#include "base/net/byte_pump.h"
#include "cluster/api/streams/daemon_client.h"
#include "cluster/api/streams/record_device.h"
#include "cluster/api/streams/snapshot_stream.h"
#include "cluster/api/tenant_view.h"
#include "cluster/worker/cluster_snapshots.h"
#include "host/dump/dump_snapshot.h"
#include "host/machines/machine_client.h"
#include "host/machines/run_record.h"
#include "host/machines/screen_client.h"
#include "host/machines/ssh_server.h"

enum { CALL_MS = 60000, ENTRY_ID_SIZE = 32 };

struct control_proxy {
    const struct runtime_dir *dir;
    const char *name;
    struct control_client *machine;
    struct control_proxy_caller caller;
    bool over; // the connection no longer speaks the control protocol
    char *input;
    size_t length;
    int fd; // the descriptor that a local caller sent with its request, or -1
};

static void control_proxy_send_line(const json_t *value)
{
    json_dumpf(value, stdout, JSON_COMPACT | JSON_SHORT_NUMBERS);
    putchar('\n');
    fflush(stdout);
}

// ---- methods with descriptors ----

static int change_cpu(struct control_proxy *proxy, json_t *params, json_t **result,
                      struct error *err)
{
    return machine_client_cpu(proxy->dir, proxy->machine, json_object_get(params, "cpu_time"),
                              result, err);
}

// The caller names a device of the machine's record, and this host opens its files.
static int add_device(struct control_proxy *proxy, json_t *params, json_t **result,
                      struct error *err)
{
    const char *id = json_field_text(params, "id");
    *result = json_pack("{s:s}", "id", id);
    return record_device_plug(proxy->dir, proxy->machine, proxy->name, id, err);
}

// Only the agent may change the size, because it has to be reserved first.
static int control_proxy_show_size(struct control_proxy *proxy, json_t *params, json_t **result,
                                   struct error *err)
{
    if (json_object_size(params))
        return error_set(err, EPERM, "cannot resize a cluster machine directly. Use `ferry set`");
    return control_client_call(proxy->machine, "resize", NULL, NULL, 0, CALL_MS, result, err);
}

static void control_proxy_answer(const json_t *request, json_t *result, const char *code,
                                 const struct error *err)
{
    json_t *id = json_object_get(request, "id");
    json_auto_t *line = err ? json_pack("{s:O*, s:{s:s, s:s}}", "id", id, "error", "code", code,
                                        "message", err->message)
                            : json_pack("{s:O*, s:O}", "id", id, "result", result);
    control_proxy_send_line(line);
}

// Waits for a byte from the caller. Until then nothing may follow the answer, because the caller
// still reads lines.
static bool await_caller(void)
{
    char go;
    return read(STDIN_FILENO, &go, 1) == 1;
}

// "agent.connect", "guest.connect", "console.connect" and "screenshot". QEMU's guest agent only
// sends replies, but the others send data unprompted.
static int control_proxy_connect_socket(struct control_proxy *proxy, json_t *request,
                                        struct error *err)
{
    int ends[2];
    const json_t *params = json_object_get(request, "params");
    const char *method = json_string_value(json_object_get(request, "method"));
    bool is_agent = strcmp(method, "agent.connect") == 0;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "cannot create a socket");
    json_t *passed = params ? json_copy((json_t *)(uintptr_t)params) : json_object();
    json_object_set_new(passed, "socket", json_pack("{s:i}", "fd", 0));
    json_auto_t *result = NULL;
    int r = control_client_call(proxy->machine, method, passed, ends, 1, CALL_MS, &result, err);
    close(ends[0]);
    if (!r) {
        control_proxy_answer(request, result, NULL, NULL);
        if (is_agent || await_caller())
            byte_pump_stdio(ends[1]);
        proxy->over = true;
    }
    close(ends[1]);
    return r;
}

static int control_proxy_connect_ssh(struct control_proxy *proxy, json_t *request,
                                     struct error *err)
{
    json_auto_t *record = NULL;
    int r = daemon_client_call(proxy->dir, "vm.show", json_pack("{s:s}", "name", proxy->name),
                               &record, err);
    if (r)
        return r;
    auto_spec struct machine_spec spec = {0};
    machine_spec_read(&spec, record_next_config_json(record), NULL);
    machine_spec_identify(&spec, proxy->name);
    int fd = ssh_server_connect(proxy->machine, &spec.config, err);
    if (fd < 0 && fd != -EAGAIN)
        return fd;
    json_auto_t *result = json_pack("{s:b}", "connected", fd >= 0);
    control_proxy_answer(request, result, NULL, NULL);
    if (fd >= 0) {
        if (await_caller()) // the server speaks first
            byte_pump_stdio(fd);
        proxy->over = true;
        close(fd);
    }
    return 0;
}

static int control_proxy_connect_screen(struct control_proxy *proxy, json_t *request,
                                        struct error *err)
{
    auto_close int fd = screen_client_vnc(proxy->machine, proxy->name, err);
    if (fd < 0)
        return fd;
    json_auto_t *result = json_object();
    control_proxy_answer(request, result, NULL, NULL);
    if (await_caller())
        byte_pump_stdio(fd);
    proxy->over = true;
    return 0;
}

static int send_snapshot(struct control_proxy *proxy, json_t *request, struct error *err)
{
    const char *directory = getenv("TMPDIR");
    json_auto_t *result = NULL;
    bool is_own = proxy->fd >= 0;
    directory = directory && directory[0] == '/' ? directory : "/var/tmp";
    auto_close int fd = is_own ? proxy->fd : open(directory, O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);
    proxy->fd = -1;
    if (fd < 0)
        return error_set_errno(
            err, errno, "cannot create a snapshot file in '%s' on the machine's host", directory);
    const bool is_dump = json_is_true(json_object_get(json_object_get(request, "params"), "dump"));
    int r = is_dump ? dump_snapshot_take(proxy->machine, fd, STDIN_FILENO, &result, err)
                    : control_client_call(proxy->machine, "snapshot",
                                          json_pack("{s:{s:i}}", "file", "fd", 0), &fd, 1, -1,
                                          &result, err);
    if (r && !is_own && strstr(err->message, strerror(ENOSPC)))
        return error_append(err, "Free up space in '%s' on the machine's host", directory);
    if (!r) {
        control_proxy_answer(request, result, NULL, NULL);
        proxy->over = !is_own; // the caller also notices if the file is incomplete
        if (!is_own)
            snapshot_stream_send(fd, stdout);
    }
    return r;
}

// ---- the methods ----

// The methods that the machine can't serve alone. The table of methods (cluster/api/method_table.h)
// lists all methods, and says who may call them.
static const struct special_method {
    const char *name;
    int (*call)(struct control_proxy *proxy, json_t *params, json_t **result, struct error *err);
    int (*take_over)(struct control_proxy *proxy, json_t *request,
                     struct error *err); // answers on its own
} special_methods[] = {
    {.name = "cpu", .call = change_cpu},
    {.name = "resize", .call = control_proxy_show_size},
    {.name = "device.add", .call = add_device},
    {.name = "agent.connect", .take_over = control_proxy_connect_socket},
    {.name = "guest.connect", .take_over = control_proxy_connect_socket},
    {.name = "console.connect", .take_over = control_proxy_connect_socket},
    {.name = "screen.connect", .take_over = control_proxy_connect_screen},
    {.name = "screenshot", .take_over = control_proxy_connect_socket},
    {.name = "ssh.connect", .take_over = control_proxy_connect_ssh},
    {.name = "snapshot", .take_over = send_snapshot},
    {.name = NULL}, // all others
};

static const struct special_method *find_special(const char *name)
{
    const struct special_method *method = special_methods;
    while (method->name && strcmp(method->name, name) != 0)
        method++;
    return method;
}

static bool makes_change(const struct api_method_entry *method, const json_t *params)
{
    return api_method_changes(method) &&
           (!method->reads_without_params || json_object_size(params));
}

static const struct api_method_entry *control_proxy_find_method(const struct control_proxy *proxy,
                                                                const char *name,
                                                                const json_t *params,
                                                                struct error *err)
{
    const struct api_method_entry *found = name ? api_find_machine_method(name) : NULL;
    const char *refused = found && found->here_only && json_object_get(params, found->here_only)
                              ? found->here_only
                              : NULL;
    if (!found || refused) {
        error_set(err, EPERM, "'%.40s'%s%s can only be used on the machine's host",
                  name ? name : "", refused ? " with " : "", refused ? refused : "");
        return NULL;
    }
    if (proxy->caller.read_only && makes_change(found, params)) {
        error_set(err, EACCES,
                  "this operation isn't allowed with tenant or read-only certificates");
        return NULL;
    }
    // Only ferryd's methods count a tenant's changes for its budget.
    if (proxy->caller.is_tenant && (!found->for_tenants || makes_change(found, params))) {
        error_set(err, EACCES, "you can't do this with a tenant certificate");
        return NULL;
    }
    return found;
}

static const char *error_code(const struct error *err)
{
    return err->answer                                                        ? err->answer
           : err->code == EPERM || err->code == EACCES || err->code == EMLINK ? "not-allowed"
                                                                              : "failed";
}

// ---- the audit ----

// Writes an audit entry for a change before it is made, and its result afterwards. `id` must be ""
// for the first call, which sets it to the entry's ID.
static int write_audit(const struct control_proxy *proxy, const char *method,
                       char id[ENTRY_ID_SIZE], const struct error *fault, struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_client_call(proxy->dir, "audit.write",
                               json_pack("{s:s, s:s, s:s, s:s, s:s*, s:s*}", "who",
                                         proxy->caller.name, "origin", proxy->caller.peer_address,
                                         "name", proxy->name, "method", method, "id",
                                         id[0] ? id : NULL, "error", fault ? fault->message : NULL),
                               &result, err);
    snprintf(id, ENTRY_ID_SIZE, "%s", json_field_text(result, "id"));
    return r;
}

static int control_proxy_carry_out(struct control_proxy *proxy, const char *name, json_t *request,
                                   json_t **result, struct error *err)
{
    const struct special_method *special = find_special(name);
    json_t *params = json_object_get(request, "params");
    if (special->take_over)
        return special->take_over(proxy, request, err);
    if (special->call)
        return special->call(proxy, params, result, err);
    return run_record_call(proxy->machine, name, json_incref(params), NULL, 0, CALL_MS, result,
                           err);
}

static int carry_out_audited(struct control_proxy *proxy, const char *name, json_t *request,
                             json_t **result, struct error *err)
{
    char id[ENTRY_ID_SIZE] = "";
    struct error ignored = {0};
    int r = write_audit(proxy, name, id, NULL, err);
    if (r)
        return r;
    r = control_proxy_carry_out(proxy, name, request, result, err);
    write_audit(proxy, name, id, r ? err : NULL, &ignored);
    return r;
}

// ---- requests ----

static void serve_line(struct control_proxy *proxy, const char *line, size_t length)
{
    struct error err = {0};
    json_auto_t *request = json_loadb(line, length, JSON_REJECT_DUPLICATES, NULL), *result = NULL;
    json_t *params = json_object_get(request, "params");
    const char *name = json_string_value(json_object_get(request, "method"));
    const struct api_method_entry *method = control_proxy_find_method(proxy, name, params, &err);
    bool audited =
        method && proxy->caller.name && !method->is_frequent && makes_change(method, params);
    int r;
    if (!method)
        r = -EPERM;
    else if (audited)
        r = carry_out_audited(proxy, name, request, &result, &err);
    else
        r = control_proxy_carry_out(proxy, name, request, &result, &err);
    if (method && proxy->caller.is_tenant) {
        tenant_view_filter(result, method->for_tenants);
        tenant_view_error(proxy->caller.name, method->name, &err);
    }
    if (r == -ECONNRESET)
        proxy->over = true; // the machine closed its connection, so close the caller's too
    else if (r || !find_special(name)->take_over)
        control_proxy_answer(request, result, error_code(&err), r ? &err : NULL);
}

// ---- the connection ----

// Returns false when the machine has stopped.
static bool pass_events(struct control_proxy *proxy)
{
    struct error err;
    json_t *event = NULL;
    int r;
    while ((r = control_client_next_event(proxy->machine, 0, &event, &err)) == 0) {
        if (proxy->caller.is_tenant)
            tenant_view_filter(event, api_find_method("vm.events.subscribe")->for_tenants);
        control_proxy_send_line(event);
        json_decref(event);
    }
    return r == -ETIMEDOUT;
}

static void serve_input(struct control_proxy *proxy)
{
    char *newline;
    while (!proxy->over && (newline = memchr(proxy->input, '\n', proxy->length))) {
        size_t length = (size_t)(newline - proxy->input);
        serve_line(proxy, proxy->input, length);
        proxy->length -= length + 1;
        memmove(proxy->input, newline + 1, proxy->length);
    }
}

// Only callers on this host can send a descriptor, because ferryd only passes on bytes for remote
// callers.
static ssize_t control_proxy_receive(struct control_proxy *proxy)
{
    int fd = -1;
    ssize_t n = descriptor_message_receive(STDIN_FILENO, proxy->input + proxy->length,
                                           CONTROL_LINE_LIMIT + 1 - proxy->length, &fd, 0);
    if (fd >= 0 && proxy->fd >= 0)
        close(proxy->fd);
    proxy->fd = fd >= 0 ? fd : proxy->fd;
    return n;
}

static void control_proxy_serve(struct control_proxy *proxy)
{
    struct pollfd states[] = {{.fd = STDIN_FILENO, .events = POLLIN},
                              {.fd = control_client_descriptor(proxy->machine), .events = POLLIN}};
    // Events can also have arrived during a call, so check for them before each wait.
    while (!proxy->over && pass_events(proxy) && !ferror(stdout)) {
        if (poll(states, 2, -1) < 0 || !states[0].revents)
            continue;
        ssize_t n = control_proxy_receive(proxy);
        if (n <= 0) // also after a line that is too long
            return;
        proxy->length += (size_t)n;
        serve_input(proxy);
    }
}

static int greet(struct control_proxy *proxy, struct error *err)
{
    json_t *hello = NULL;
    int r = control_client_call(proxy->machine, "hello", NULL, NULL, 0, CALL_MS, &hello, err);
    if (r)
        return r;
    json_auto_t *line = json_pack("{s:o}", "hello", hello);
    control_proxy_send_line(line);
    return 0;
}

int control_proxy_serve_machine(const struct runtime_dir *dir, const char *name,
                                const struct control_proxy_caller *caller, struct error *err)
{
    struct control_proxy proxy = {.dir = dir, .name = name, .caller = *caller, .fd = -1};
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &proxy.machine, err);
    if (!r)
        r = greet(&proxy, err);
    proxy.input = malloc(CONTROL_LINE_LIMIT + 1);
    if (!r && proxy.input)
        control_proxy_serve(&proxy);
    if (r) { // the caller gets the error instead of the hello
        tenant_view_error(caller->is_tenant ? caller->name : "", "vm.hello", err);
        json_auto_t *line =
            json_pack("{s:{s:s, s:s}}", "refused", "code", "failed", "message", err->message);
        control_proxy_send_line(line);
    }
    free(proxy.input);
    control_client_close(proxy.machine);
    return r;
}

// ---- disks ----

struct disk_export {
    const json_t *request;
    bool has_answered;
};

static int control_proxy_send_disk(void *opaque, struct block_reader *disk, struct error *err)
{
    struct disk_export *export = opaque;
    json_auto_t *result = json_object();
    control_proxy_answer(export->request, result, NULL, NULL);
    export->has_answered = true;
    int r = snapshot_stream_send_disk(disk, stdout);
    return r ? error_set_errno(err, -r, "cannot send the disk") : 0;
}

static int control_proxy_export_disk(const struct control_proxy *proxy, struct disk_export *export,
                                     struct error *err)
{
    const json_t *params = json_object_get(export->request, "params");
    char id[ENTRY_ID_SIZE] = "";
    const char *snapshot = json_string_value(json_object_get(params, "snapshot"));
    const char *disk = json_field_text(params, "id");
    json_auto_t *located = NULL;
    if (proxy->caller.read_only || proxy->caller.is_tenant)
        return error_set(err, EACCES, "only cluster operators can export disks");
    int r = proxy->caller.name ? write_audit(proxy, "disk.export", id, NULL, err) : 0;
    if (!r)
        r = daemon_client_call(
            proxy->dir, "vm.disk.locate",
            json_pack("{s:s, s:s*}", "name", proxy->name, "disk", snapshot ? NULL : disk), &located,
            err);
    if (!r)
        r = cluster_snapshots_open_disk(json_object_get(located, "source"), snapshot, disk,
                                        control_proxy_send_disk, export, err);
    if (id[0])
        write_audit(proxy, "disk.export", id, r ? err : NULL, &(struct error){0});
    return r;
}

int control_proxy_serve_disk(const struct runtime_dir *dir, const char *name,
                             const struct control_proxy_caller *caller, struct error *err)
{
    const struct control_proxy proxy = {.dir = dir, .name = name, .caller = *caller};
    json_auto_t *hello = json_pack("{s:{s:s}}", "hello", "protocol", CONTROL_PROTOCOL);
    char line[1024];
    control_proxy_send_line(hello);
    json_auto_t *request = fgets(line, sizeof(line), stdin) ? json_loads(line, 0, NULL) : NULL;
    struct disk_export export = {.request = request};
    int r = strcmp(json_field_text(request, "method"), "disk.export") == 0
                ? control_proxy_export_disk(&proxy, &export, err)
                : error_set(err, EINVAL, "this stream only accepts disk.export");
    if (r && !export.has_answered)
        control_proxy_answer(request, NULL, error_code(err), err);
    return r;
}
