#include "host/machines/machine_client.h"

#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/wait_ready.h"
#include "host/machines/forwarding.h"
#include "host/machines/machine_scope.h"
#include "host/machines/run_record.h"
#include "host/machines/saved_machine.h"
#include "vmm/helpers/port_forward.h"
#include "vmm/recorded_process.h"
#include "vmm/sched/cpu_cgroup.h"

enum { PORTS_RELEASE_MS = 10000 };

// Returns the --runtime-dir option that leads to the machine's data directory, whose location
// depends on whether the user chose the runtime directory.
static const char *machine_client_find_option(const struct runtime_dir *dir, const char *name)
{
    struct runtime_dir usual;
    if (saved_machine_exists(dir->path, name) || !saved_machine_exists(NULL, name) ||
        runtime_dir_open(&usual, NULL, NULL) != 0)
        return dir->path;
    const bool is_usual = strcmp(usual.path, dir->path) == 0;
    runtime_dir_close(&usual);
    return is_usual ? NULL : dir->path;
}

// Whether a machine without a process may be on another host. If so, `note` receives the details.
static bool machine_client_is_elsewhere(const struct runtime_dir *dir, const char *name,
                                        struct error *note)
{
    const struct machine_location location =
        machine_location_read(dir, machine_client_find_option(dir, name), name);
    struct error why;
    if (machine_location_admit(&location, name, NEED_GUEST, &why) == 0)
        return false;
    error_set(note, ESRCH, "%s", why.message);
    return true;
}

// Explains why the machine isn't running.
static int machine_client_describe_dead(const struct runtime_dir *dir, const char *name,
                                        struct error *err)
{
    json_auto_t *status = runtime_dir_read_exit(dir, name);
    const char *reason = json_string_value(json_object_get(status, "reason"));
    char death[RUNTIME_DEATH_SIZE];
    if (machine_client_is_elsewhere(dir, name, err))
        return -ESRCH;
    // ferry kills a machine once its command has exited.
    json_auto_t *command = runtime_dir_read_json(dir, name, RUNTIME_COMMAND_RECORD);
    if (json_field_flag(command, "has_exited"))
        error_set(err, ESRCH, "'%s' is not running (exited %u)", name,
                  (unsigned)json_field_number(command, "exit_status"));
    else if (reason && strcmp(reason, "crash") == 0)
        error_set(err, ESRCH, "'%s' is not running (crash). For details, run: ferry logs %s", name,
                  name);
    else if (reason)
        error_set(err, ESRCH, "'%s' is not running (%s)", name, reason);
    else {
        runtime_dir_read_death(dir, name, death);
        error_set(err, ESRCH, "'%s' is not running because its process %s", name, death);
    }
    return -ESRCH;
}

// A temporary or cluster machine leaves nothing else behind, but `ferry ps` still lists it.
static bool machine_client_is_only_forwarded(const struct runtime_dir *dir, const char *name,
                                             struct error *note)
{
    json_auto_t *nics = forwarding_list(dir->path, NULL);
    const json_t *nic = json_list_find(nics, "name", name);
    const json_t *managed = json_list_find(nics, "cluster_name", name);
    if (nic)
        error_set(note, ENOENT,
                  "'%s' migrated to %s, and this host only forwards its traffic. To stop that, "
                  "run: ferry migrate --stop-forwarding %s",
                  name, json_field_text(nic, "target"), name);
    else if (managed)
        error_set(note, ENOENT,
                  "'%s' migrated to another cluster host. Start ferryd here, or use that host",
                  name);
    return nic || managed;
}

int machine_client_refuse_absent(const struct runtime_dir *dir, const char *name, struct error *err)
{
    struct error why;
    if (machine_client_is_elsewhere(dir, name, err))
        return -ESRCH;
    const bool exists = saved_machine_exists(machine_client_find_option(dir, name), name);
    if (!exists && machine_client_is_only_forwarded(dir, name, err))
        return -ENOENT;
    if (!exists)
        return error_set(err, ENOENT,
                         "machine '%s' not found. To list machines, run `ferry ps -a` (or `ferry "
                         "vm ls` in a cluster)",
                         name);
    if (runtime_dir_read_start_error(dir, name, why.message, sizeof(why.message)))
        return error_set(err, ENOENT, "'%s' is not running (start failed): %s", name, why.message);
    return error_set(err, ENOENT,
                     "machine '%s' is not running, and there's no record that it has run since "
                     "this host booted. To start it, run: ferry start %s",
                     name, name);
}

int machine_client_refuse_unreachable(const struct runtime_dir *dir, const char *name,
                                      struct error *err)
{
    enum { END_MS = 1000 }; // a temporary machine deletes its own lock just before it exits
    pid_t pid = 0;
    auto_close int process = recorded_process_open_unreachable(dir, name, &pid);
    if (!recorded_process_outlasts(process, END_MS))
        return 0;
    return error_set(err, EHOSTUNREACH,
                     "'%s' is running but unreachable because its files in '%s' were deleted. Shut "
                     "it down with `kill -TERM %d`, or force it to stop: ferry kill %s",
                     name, dir->path, (int)pid, name);
}

int machine_client_connect(const struct runtime_dir *dir, const char *name, int timeout_ms,
                           struct control_client **client, struct error *err)
{
    char path[PATH_MAX];
    int alive = name_is_valid(name) ? runtime_dir_is_alive(dir, name) : -ENOENT;
    if (alive == -ENOENT && machine_client_refuse_unreachable(dir, name, err) != 0)
        return -EHOSTUNREACH;
    if (alive == -ENOENT)
        return machine_client_refuse_absent(dir, name, err);
    if (alive < 0)
        return error_set_errno(err, -alive, "cannot check the state of '%s'", name);
    if (!alive)
        return machine_client_describe_dead(dir, name, err);
    if (runtime_dir_path(dir, name, "control.sock", path) != 0)
        return error_set(err, ENAMETOOLONG, "path too long for machine '%s'", name);
    int r = control_client_connect(client, path, timeout_ms, err);
    if (r == -ENOENT || r == -ECONNREFUSED)
        return error_set(err, EAGAIN, "'%s' is starting or stopping. Try again in a moment", name);
    return r ? error_prefix(err, "'%s'", name) : 0;
}

int machine_client_connect_agent(const struct runtime_dir *dir, const char *name, bool thaw,
                                 int timeout_ms, struct agent_client **client, struct error *err)
{
    struct control_client *control;
    int r = machine_client_connect(dir, name, timeout_ms, &control, err);
    if (r)
        return r;
    r = agent_client_connect(control, thaw, timeout_ms, client, err);
    control_client_close(control);
    return r;
}

static int machine_client_send(const struct runtime_dir *dir, const char *name, const char *method,
                               json_t *params, json_t **result, struct error *err)
{
    struct control_client *client = NULL;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (r)
        return r;
    r = control_client_call(client, method, json_incref(params), NULL, 0, ACCESS_TIMEOUT_MS, result,
                            err);
    if (r)
        error_prefix(err, "'%s'", name);
    control_client_close(client);
    return r;
}

int machine_client_call(const struct runtime_dir *dir, const char *name, const char *method,
                        json_t **result, struct error *err)
{
    return machine_client_send(dir, name, method, NULL, result, err);
}

int machine_client_open_stream(struct control_client *machine, const char *method, int timeout_ms,
                               struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "cannot create a socket");
    int r = control_client_call(machine, method, json_pack("{s:{s:i}}", "socket", "fd", 0), ends, 1,
                                timeout_ms, NULL, err);
    close(ends[0]);
    if (r)
        close(ends[1]);
    return r ? r : ends[1];
}

int machine_client_press(const struct runtime_dir *dir, const char *name, const char *reason,
                         struct error *err)
{
    json_auto_t *params = json_pack("{s:s}", "reason", reason);
    return machine_client_send(dir, name, "power-button", params, NULL, err);
}

int machine_client_open_process(const struct runtime_dir *dir, const char *name, pid_t *pid)
{
    char path[PATH_MAX];
    auto_close int socket = runtime_dir_path(dir, name, "control.sock", path) == 0
                                ? local_socket_connect_now(path)
                                : -1;
    pid_t listener = socket < 0 ? 0 : local_socket_peer_pid(socket);
    if (pid)
        *pid = listener;
    return listener > 0 ? (int)syscall(SYS_pidfd_open, listener, 0) : -1;
}

bool machine_client_await_end(const struct runtime_dir *dir, const char *name, int timeout_ms)
{
    struct retry retry = retry_begin(timeout_ms < 0 ? RETRY_FOREVER : (uint64_t)timeout_ms, 1);
    retry.longest_pause_ns = 50 * NSEC_PER_MSEC;
    while (runtime_dir_may_run(dir, name)) {
        if (clock_monotonic_ns() >= retry.deadline_ns)
            return false;
        auto_close int process = machine_client_open_process(dir, name, NULL);
        if (process >= 0)
            wait_ready(process, POLLIN, retry.deadline_ns);
        // While a machine starts or stops, only its lock shows that it is alive.
        retry_pause(&retry);
    }
    retry = retry_begin(PORTS_RELEASE_MS, 1);
    while (port_forwards_are_marked(dir->fd, name) && !runtime_dir_may_run(dir, name) &&
           retry_pause(&retry))
        continue;
    return true;
}

bool machine_client_has_migrated(const struct runtime_dir *dir, const char *name,
                                 struct error *note)
{
    json_auto_t *summary = NULL;
    struct error ignored = {0};
    int r = machine_client_call(dir, name, "query", &summary, &ignored);
    if (r ? r == -ENOENT || r == -ETIMEDOUT
          : strcmp(json_field_text(summary, "state"), "stopped") != 0)
        return false;
    // A process that still answers may not have written its exit status yet, so wait for it.
    if (!r)
        machine_client_await_end(dir, name, ACCESS_TIMEOUT_MS);
    return machine_client_is_elsewhere(dir, name, note);
}

// `changed` is the machine's answer to a change of its settings. A machine that has started without
// any has no control groups of its own, but its scope competes with the other scopes all the same.
static int machine_client_update_scope(struct control_client *client, const json_t *changed,
                                       struct error *err)
{
    struct cpu_settings settings = {0};
    json_auto_t *stats = NULL;
    int r = cpu_settings_from_json(&settings, changed, err);
    if (!r)
        r = control_client_call(client, "stats", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &stats, err);
    if (r)
        return r;
    const size_t vcpus = json_array_size(json_object_get(stats, "vcpus"));
    if (!cpu_cgroup_is_wanted(&settings) || vcpus > CPU_SETTINGS_VCPUS)
        return 0;
    return machine_scope_update_weight(control_client_peer_pid(client), &settings, (unsigned)vcpus,
                                       err);
}

int machine_client_cpu(const struct runtime_dir *dir, struct control_client *client,
                       json_t *changes, json_t **result, struct error *err)
{
    if (!changes)
        return control_client_call(client, "cpu", NULL, NULL, 0, ACCESS_TIMEOUT_MS, result, err);
    // A machine that has no slicer yet needs the shared run queue of this host.
    int fd = runtime_dir_open_run_queue(dir, err);
    if (fd < 0)
        return fd;
    json_t *params = json_pack("{s:O, s:{s:i}}", "cpu_time", changes, "run_queue", "fd", 0);
    json_auto_t *changed = NULL;
    int r = run_record_call(client, "cpu", params, &fd, 1, ACCESS_TIMEOUT_MS, &changed, err);
    close(fd);
    if (!r && machine_scope_is_found(control_client_peer_pid(client)))
        r = machine_client_update_scope(client, changed, err);
    if (!r && result)
        *result = json_incref(changed);
    return r;
}
