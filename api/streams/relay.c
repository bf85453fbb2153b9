#include "api/streams/relay.h"

#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "api/methods.h"
#include "api/streams/daemon_client.h"
#include "api/streams/record_device.h"
#include "api/streams/snapshot_stream.h"
#include "base/control/control_server.h"
#include "base/json_fields.h"
#include "base/net/byte_relay.h"
#include "cluster/worker/cluster_snapshots.h"
#include "host/machines/machine_client.h"
#include "host/machines/run_record.h"
#include "host/machines/screen_client.h"
#include "host/machines/ssh_server.h"

enum { CALL_MS = 60000, ENTRY_ID_SIZE = 32 };

struct relay {
    const struct runtime_dir *dir;
    const char *name;
    struct control_client *machine;
    struct relay_caller caller;
    bool over; // the connection doesn't speak the control protocol any more
    char *input;
    size_t length;
    int fd; // the descriptor that a local caller sent with its request, or -1
};

static void relay_send_line(const json_t *value)
{
    json_dumpf(value, stdout, JSON_COMPACT | JSON_SHORT_NUMBERS);
    putchar('\n');
    fflush(stdout);
}

// ---- methods with descriptors ----

static int change_cpu(struct relay *relay, json_t *params, json_t **result, struct error *err)
{
    return machine_client_cpu(relay->dir, relay->machine, json_object_get(params, "cpu_time"),
                              result, err);
}

// The caller names a device of the machine's record, and this host opens its files.
static int add_device(struct relay *relay, json_t *params, json_t **result, struct error *err)
{
    const char *id = json_field_text(params, "id");
    *result = json_pack("{s:s}", "id", id);
    return record_device_plug(relay->dir, relay->machine, relay->name, id, err);
}

static void relay_answer(const json_t *request, json_t *result, const char *code,
                         const struct error *err)
{
    json_t *id = json_object_get(request, "id");
    json_t *line = err ? json_pack("{s:O*, s:{s:s, s:s}}", "id", id, "error", "code", code,
                                   "message", err->message)
                       : json_pack("{s:O*, s:O}", "id", id, "result", result);
    relay_send_line(line);
    json_decref(line);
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
static int relay_connect_socket(struct relay *relay, json_t *request, struct error *err)
{
    int ends[2];
    const json_t *params = json_object_get(request, "params");
    const char *method = json_string_value(json_object_get(request, "method"));
    bool is_agent = strcmp(method, "agent.connect") == 0;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "creating a socket");
    json_t *passed = params ? json_copy((json_t *)(uintptr_t)params) : json_object();
    json_object_set_new(passed, "socket", json_pack("{s:i}", "fd", 0));
    json_auto_t *result = NULL;
    int r = control_client_call(relay->machine, method, passed, ends, 1, CALL_MS, &result, err);
    close(ends[0]);
    if (!r) {
        relay_answer(request, result, NULL, NULL);
        if (is_agent || await_caller())
            byte_relay_stdio(ends[1]);
        relay->over = true;
    }
    close(ends[1]);
    return r;
}

static int relay_connect_ssh(struct relay *relay, json_t *request, struct error *err)
{
    json_auto_t *record = NULL;
    int r = daemon_client_call(relay->dir, "vm.show", json_pack("{s:s}", "name", relay->name),
                               &record, err);
    if (r)
        return r;
    auto_description struct cluster_description description = {0};
    cluster_description_read(&description, record_next_description(record), NULL);
    cluster_description_identify(&description, relay->name);
    int fd = ssh_server_connect(relay->machine, &description.config, err);
    if (fd < 0 && fd != -EAGAIN)
        return fd;
    json_auto_t *result = json_pack("{s:b}", "connected", fd >= 0);
    relay_answer(request, result, NULL, NULL);
    if (fd >= 0) {
        if (await_caller()) // the server speaks first
            byte_relay_stdio(fd);
        relay->over = true;
        close(fd);
    }
    return 0;
}

static int relay_connect_screen(struct relay *relay, json_t *request, struct error *err)
{
    int fd = screen_client_vnc(relay->machine, relay->name, err);
    if (fd < 0)
        return fd;
    json_auto_t *result = json_object();
    relay_answer(request, result, NULL, NULL);
    if (await_caller())
        byte_relay_stdio(fd);
    relay->over = true;
    close(fd);
    return 0;
}

static int send_snapshot(struct relay *relay, json_t *request, struct error *err)
{
    const char *directory = getenv("TMPDIR");
    json_auto_t *result = NULL;
    bool is_own = relay->fd >= 0;
    directory = directory && directory[0] == '/' ? directory : "/var/tmp";
    int fd = is_own ? relay->fd : open(directory, O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);
    relay->fd = -1;
    if (fd < 0)
        return error_set_errno(err, errno,
                               "creating a file for the snapshot in '%s' on the machine's host",
                               directory);
    int r = control_client_call(relay->machine, "snapshot", json_pack("{s:{s:i}}", "file", "fd", 0),
                                &fd, 1, -1, &result, err);
    if (!r) {
        relay_answer(request, result, NULL, NULL);
        relay->over = !is_own; // the caller also notices if the file is incomplete
        if (!is_own)
            snapshot_stream_send(fd, stdout);
    }
    close(fd);
    return r;
}

// ---- the methods ----

// The methods that the machine can't serve alone. The table of methods (api/method_table.h) lists
// all methods, and says who may call them.
static const struct relayed_method {
    const char *name;
    int (*call)(struct relay *relay, json_t *params, json_t **result, struct error *err);
    int (*take_over)(struct relay *relay, json_t *request, struct error *err); // answers by itself
} special_methods[] = {
    {.name = "cpu", .call = change_cpu},
    {.name = "device.add", .call = add_device},
    {.name = "agent.connect", .take_over = relay_connect_socket},
    {.name = "guest.connect", .take_over = relay_connect_socket},
    {.name = "console.connect", .take_over = relay_connect_socket},
    {.name = "screen.connect", .take_over = relay_connect_screen},
    {.name = "screenshot", .take_over = relay_connect_socket},
    {.name = "ssh.connect", .take_over = relay_connect_ssh},
    {.name = "snapshot", .take_over = send_snapshot},
    {.name = NULL}, // all others
};

static const struct relayed_method *find_special(const char *name)
{
    const struct relayed_method *method = special_methods;
    while (method->name && strcmp(method->name, name) != 0)
        method++;
    return method;
}

static bool makes_change(const struct api_method_entry *method, const json_t *params)
{
    return api_method_changes(method) &&
           (!method->reads_without || json_object_get(params, method->reads_without));
}

static const struct api_method_entry *relay_find_method(const struct relay *relay, const char *name,
                                                        const json_t *params, struct error *err)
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
    if (relay->caller.read_only && makes_change(found, params)) {
        error_set(err, EACCES, "a read-only certificate doesn't allow this (%s)", name);
        return NULL;
    }
    return found;
}

static const char *error_code(const struct error *err)
{
    return err->answer                                 ? err->answer
           : err->code == EPERM || err->code == EACCES ? "not-allowed"
                                                       : "failed";
}

// ---- the audit ----

// Writes an audit entry for a change before it is made, and its result afterwards. `id` must be ""
// for the first call, which sets it to the entry's ID.
static int write_audit(const struct relay *relay, const char *method, char id[ENTRY_ID_SIZE],
                       const struct error *fault, struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_client_call(relay->dir, "audit.write",
                               json_pack("{s:s, s:s, s:s, s:s, s:s*, s:s*}", "who",
                                         relay->caller.name, "origin", relay->caller.peer_address,
                                         "name", relay->name, "method", method, "id",
                                         id[0] ? id : NULL, "error", fault ? fault->message : NULL),
                               &result, err);
    snprintf(id, ENTRY_ID_SIZE, "%s", json_field_text(result, "id"));
    return r;
}

static int relay_carry_out(struct relay *relay, const char *name, json_t *request, json_t **result,
                           struct error *err)
{
    const struct relayed_method *special = find_special(name);
    json_t *params = json_object_get(request, "params");
    if (special->take_over)
        return special->take_over(relay, request, err);
    if (special->call)
        return special->call(relay, params, result, err);
    return run_record_call(relay->machine, name, json_incref(params), NULL, 0, CALL_MS, result,
                           err);
}

static int carry_out_audited(struct relay *relay, const char *name, json_t *request,
                             json_t **result, struct error *err)
{
    char id[ENTRY_ID_SIZE] = "";
    struct error ignored = {0};
    int r = write_audit(relay, name, id, NULL, err);
    if (r)
        return r;
    r = relay_carry_out(relay, name, request, result, err);
    write_audit(relay, name, id, r ? err : NULL, &ignored);
    return r;
}

// ---- requests ----

static void serve_line(struct relay *relay, const char *line, size_t length)
{
    struct error err = {0};
    json_auto_t *request = json_loadb(line, length, JSON_REJECT_DUPLICATES, NULL), *result = NULL;
    json_t *params = json_object_get(request, "params");
    const char *name = json_string_value(json_object_get(request, "method"));
    const struct api_method_entry *method = relay_find_method(relay, name, params, &err);
    bool audited =
        method && relay->caller.name && !method->is_frequent && makes_change(method, params);
    int r = !method   ? -EPERM
            : audited ? carry_out_audited(relay, name, request, &result, &err)
                      : relay_carry_out(relay, name, request, &result, &err);
    if (r == -ECONNRESET)
        relay->over = true; // the machine closed its connection, so close the caller's too
    else if (r || !find_special(name)->take_over)
        relay_answer(request, result, error_code(&err), r ? &err : NULL);
}

// ---- the connection ----

// Returns false when the machine has ended.
static bool pass_events(struct relay *relay)
{
    struct error err;
    json_t *event = NULL;
    int r;
    while ((r = control_client_next_event(relay->machine, 0, &event, &err)) == 0) {
        relay_send_line(event);
        json_decref(event);
    }
    return r == -ETIMEDOUT;
}

static void serve_input(struct relay *relay)
{
    char *newline;
    while (!relay->over && (newline = memchr(relay->input, '\n', relay->length))) {
        size_t length = (size_t)(newline - relay->input);
        serve_line(relay, relay->input, length);
        relay->length -= length + 1;
        memmove(relay->input, newline + 1, relay->length);
    }
}

// Only callers on this host can send a descriptor, because ferryd only relays bytes for remote
// callers.
static ssize_t relay_receive(struct relay *relay)
{
    int fd = -1;
    ssize_t n = descriptor_message_receive(STDIN_FILENO, relay->input + relay->length,
                                           CONTROL_LINE_LIMIT + 1 - relay->length, &fd, 0);
    if (fd >= 0 && relay->fd >= 0)
        close(relay->fd);
    relay->fd = fd >= 0 ? fd : relay->fd;
    return n;
}

static void relay_serve(struct relay *relay)
{
    struct pollfd states[] = {{.fd = STDIN_FILENO, .events = POLLIN},
                              {.fd = control_client_descriptor(relay->machine), .events = POLLIN}};
    // Events can also have arrived during a call, so check for them before each wait.
    while (!relay->over && pass_events(relay) && !ferror(stdout)) {
        if (poll(states, 2, -1) < 0 || !states[0].revents)
            continue;
        ssize_t n = relay_receive(relay);
        if (n <= 0) // also after a line that is too long
            return;
        relay->length += (size_t)n;
        serve_input(relay);
    }
}

static int greet(struct relay *relay, struct error *err)
{
    json_t *hello = NULL;
    int r = control_client_call(relay->machine, "hello", NULL, NULL, 0, CALL_MS, &hello, err);
    if (r)
        return r;
    json_auto_t *line = json_pack("{s:o}", "hello", hello);
    relay_send_line(line);
    return 0;
}

int relay_machine(const struct runtime_dir *dir, const char *name,
                  const struct relay_caller *caller, struct error *err)
{
    struct relay relay = {.dir = dir, .name = name, .caller = *caller, .fd = -1};
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &relay.machine, err);
    if (!r)
        r = greet(&relay, err);
    relay.input = malloc(CONTROL_LINE_LIMIT + 1);
    if (!r && relay.input)
        relay_serve(&relay);
    if (r) { // the caller gets the error instead of the hello
        json_t *line =
            json_pack("{s:{s:s, s:s}}", "refused", "code", "failed", "message", err->message);
        relay_send_line(line);
        json_decref(line);
    }
    free(relay.input);
    control_client_close(relay.machine);
    return r;
}

// ---- disks ----

struct disk_relay {
    const json_t *request;
    bool has_answered;
};

static int relay_send_disk(void *opaque, struct block_reader *disk, struct error *err)
{
    struct disk_relay *export = opaque;
    json_auto_t *result = json_object();
    relay_answer(export->request, result, NULL, NULL);
    export->has_answered = true;
    int r = snapshot_stream_send_disk(disk, stdout);
    return r ? error_set_errno(err, -r, "sending the disk") : 0;
}

static int relay_export_disk(const struct relay *relay, struct disk_relay *export,
                             struct error *err)
{
    const json_t *params = json_object_get(export->request, "params");
    char id[ENTRY_ID_SIZE] = "";
    json_auto_t *located = NULL;
    if (relay->caller.read_only)
        return error_set(err, EACCES, "only operators of the cluster may export disks");
    int r = relay->caller.name ? write_audit(relay, "disk.export", id, NULL, err) : 0;
    if (!r)
        r = daemon_client_call(relay->dir, "vm.disk.locate",
                               json_pack("{s:s}", "name", relay->name), &located, err);
    if (!r)
        r = cluster_snapshots_open_disk(json_object_get(located, "source"),
                                        json_string_value(json_object_get(params, "snapshot")),
                                        json_field_text(params, "id"), relay_send_disk, export,
                                        err);
    if (id[0])
        write_audit(relay, "disk.export", id, r ? err : NULL, &(struct error){0});
    return r;
}

int relay_disk(const struct runtime_dir *dir, const char *name, const struct relay_caller *caller,
               struct error *err)
{
    const struct relay relay = {.dir = dir, .name = name, .caller = *caller};
    json_auto_t *hello = json_pack("{s:{s:s}}", "hello", "protocol", CONTROL_PROTOCOL);
    char line[1024];
    relay_send_line(hello);
    json_auto_t *request = fgets(line, sizeof(line), stdin) ? json_loads(line, 0, NULL) : NULL;
    struct disk_relay export = {.request = request};
    int r = strcmp(json_field_text(request, "method"), "disk.export") == 0
                ? relay_export_disk(&relay, &export, err)
                : error_set(err, EINVAL, "this stream only accepts disk.export");
    if (r && !export.has_answered)
        relay_answer(request, NULL, error_code(err), err);
    return r;
}
