#include "cluster/agent/local_machines.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/process/process_spawn.h"
#include "base/text/message.h"
#include "base/text/phrases.h"
#include "base/text/printable.h"
#include "cluster/agent/local_links.h"
#include "cluster/agent/lost_machines.h"
#include "cluster/records/cross_cluster.h"
#include "cluster/records/path_policy.h"
#include "cluster/worker/cluster_copy.h"
#include "cluster/worker/cluster_snapshots.h"
#include "cluster/worker/worker_start.h"
#include "host/machines/forwarding.h"
#include "host/machines/machine_program.h"
#include "migrate/migration_limits.h"
#include "vmm/control/migration_sockets.h"
#include "vmm/machine_button.h"

enum { CALL_TIMEOUT_MS = 300, KILL_TIMEOUT_MS = 2000 };

// A ferry-machine that this agent has started.
struct local_spawn {
    struct local_spawn *next;
    char uuid[UUID_TEXT_SIZE];
    pid_t pid;  // 0 once it has exited
    int errors; // its standard error, a memfd
    int output; // its standard output, a memfd
    uint64_t epoch;
    // Of a receiver: the migration that it waits for, and where it listens. Else `migration_id` is
    // "".
    char migration_id[UUID_TEXT_SIZE];
    char address[RECORD_ADDRESS_SIZE], token[80];
    const char *advertised; // replaces all of the receiver's address but its port; or NULL
    bool copies;            // the migration copies disks
    bool has_run;           // the guest was seen running in this process
    char reason[RECORD_TEXT_SIZE];
};

int local_open(struct local_machines *machines, const char *runtime_dir, const char *program,
               const char *boot_id, struct error *err)
{
    *machines = (struct local_machines){0};
    snprintf(machines->boot_id, sizeof(machines->boot_id), "%s", boot_id);
    if (program)
        snprintf(machines->program, sizeof(machines->program), "%s", program);
    int r = program ? 0 : machine_program_find(machines->program, err);
    if (r)
        return r;
    if (access(machines->program, X_OK) != 0)
        return error_set_errno(err, errno, "cannot run '%s', which is required to start machines",
                               machines->program);
    return runtime_dir_open(&machines->dir, runtime_dir, err);
}

static void close_outputs(struct local_spawn *spawn)
{
    if (spawn->errors >= 0)
        close(spawn->errors);
    if (spawn->output >= 0)
        close(spawn->output);
    spawn->errors = spawn->output = -1;
}

void local_close(struct local_machines *machines)
{
    while (machines->spawns) {
        struct local_spawn *spawn = machines->spawns;
        machines->spawns = spawn->next;
        close_outputs(spawn);
        free(spawn);
    }
    local_links_free(machines);
    lost_machines_free(machines);
    runtime_dir_close(&machines->dir);
}

static struct local_spawn *find_spawn(const struct local_machines *machines, const char *uuid)
{
    struct local_spawn *spawn = machines->spawns;
    while (spawn && strcmp(spawn->uuid, uuid) != 0)
        spawn = spawn->next;
    return spawn;
}

static void start_lock_name(const char *uuid, char out[64])
{
    snprintf(out, 64, ".start-%.40s", uuid);
}

void local_read_last_line(int fd, char out[RECORD_TEXT_SIZE])
{
    char text[1024];
    off_t size = lseek(fd, 0, SEEK_END), from = size > 1023 ? size - 1023 : 0;
    ssize_t n = pread(fd, text, sizeof(text) - 1, from);
    while (n > 0 && (text[n - 1] == '\n' || text[n - 1] == ' '))
        n--;
    text[n > 0 ? n : 0] = 0;
    const char *line = strrchr(text, '\n');
    line = line ? line + 1 : text;
    message_format(out, RECORD_TEXT_SIZE, "%s", line);
}

// Also returns true if the lock can't be checked.
static bool start_lock_is_held(const struct local_machines *machines, const char *uuid)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    char name[64];
    start_lock_name(uuid, name);
    auto_close int fd = openat(machines->dir.fd, name, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0)
        return errno != ENOENT;
    return fcntl(fd, F_OFD_GETLK, &lock) != 0 || lock.l_type != F_UNLCK;
}

static bool start_is_under_way(const struct local_machines *machines, const char *uuid)
{
    const struct local_spawn *spawn = find_spawn(machines, uuid);
    return (spawn && spawn->pid) || start_lock_is_held(machines, uuid);
}

// Reads the answer of a start that has finished (host/machines/machine_program.h).
static void local_machines_read_answer(struct local_spawn *spawn, int status)
{
    json_auto_t *answer =
        lseek(spawn->output, 0, SEEK_SET) == 0 ? json_file_read(spawn->output, 0, NULL) : NULL;
    const char *text = json_string_value(json_object_get(answer, "text"));
    const char *address = json_string_value(json_object_get(answer, "address"));
    const char *token = json_string_value(json_object_get(answer, "token"));
    if (address && token && strchr(address, ':')) {
        if (spawn->advertised)
            snprintf(spawn->address, sizeof(spawn->address), "%s%s", spawn->advertised,
                     strrchr(address, ':') + 1);
        else
            snprintf(spawn->address, sizeof(spawn->address), "%s", address);
        snprintf(spawn->token, sizeof(spawn->token), "%s", token);
    }
    bool failed = !answer || json_integer_value(json_object_get(answer, "code")) != 0;
    if (failed && text)
        message_format(spawn->reason, sizeof(spawn->reason), "%s", text);
    else if (failed)
        local_read_last_line(spawn->errors, spawn->reason);
    if (failed && !spawn->reason[0]) // killed, perhaps by the OOM killer
        snprintf(spawn->reason, sizeof(spawn->reason), "its process exited with %s %d",
                 WIFSIGNALED(status) ? "signal" : "status",
                 WIFSIGNALED(status) ? WTERMSIG(status) : WEXITSTATUS(status));
    if (failed)
        log_warning("machine %s: failed to start: %s", spawn->uuid, spawn->reason);
}

void local_reap(struct local_machines *machines)
{
    machines->search.fresh = false;
    for (struct local_spawn *spawn = machines->spawns; spawn; spawn = spawn->next) {
        int status;
        if (!spawn->pid || waitpid(spawn->pid, &status, WNOHANG) != spawn->pid)
            continue;
        spawn->pid = 0;
        local_machines_read_answer(spawn, status);
        close_outputs(spawn);
        // A receiver keeps running in the background, and holds the lock until it exits.
        if (start_is_under_way(machines, spawn->uuid))
            continue;
        char lock[64];
        start_lock_name(spawn->uuid, lock);
        unlinkat(machines->dir.fd, lock, 0);
    }
}

struct listing {
    int (*visit)(const char *uuid, bool alive, void *opaque);
    void *opaque;
};

static int visit_uuid(const char *name, bool alive, void *opaque)
{
    const struct listing *listing = opaque;
    struct uuid uuid;
    return uuid_parse(name, &uuid) == 0 ? listing->visit(name, alive, listing->opaque) : 0;
}

int local_list(struct local_machines *machines,
               int (*visit)(const char *uuid, bool alive, void *opaque), void *opaque,
               struct error *err)
{
    struct listing listing = {visit, opaque};
    return runtime_dir_list(&machines->dir, visit_uuid, &listing, err);
}

// ---- control sockets ----

// Takes ownership of `params`.
static int local_call(struct local_machines *machines, const char *uuid, const char *method,
                      json_t *params, int timeout_ms, json_t **result, struct error *err)
{
    struct control_client *client = local_link_open(machines, uuid, timeout_ms, err);
    if (!client) {
        json_decref(params);
        return -err->code;
    }
    int r = control_client_call(client, method, params, NULL, 0, timeout_ms, result, err);
    if (r && r != -EREMOTEIO)
        local_link_close(machines, uuid); // requests without an answer would pile up
    return r;
}

// Reports how the last process exited. `existed` is false if there never was one on this host.
static void read_end(const struct local_machines *machines, const char *uuid, bool existed,
                     struct local_report *report)
{
    json_auto_t *end = runtime_dir_read_exit(&machines->dir, uuid);
    const char *reason = json_string_value(json_object_get(end, "reason"));
    static const char *const clean[][2] = {{"power-off", PHRASE_GUEST_POWERED_OFF},
                                           {"reboot", PHRASE_GUEST_REBOOTED},
                                           {"exit", PHRASE_GUEST_EXITED}};
    const struct local_spawn *spawn = find_spawn(machines, uuid);
    report->view.epoch = (uint64_t)json_integer_value(json_object_get(end, "epoch"));
    report->view.stopped_at = (uint64_t)json_integer_value(json_object_get(end, "stopped_ns"));
    if (reason) {
        report->view.end = strcmp(reason, "not-started") == 0 ? END_NOT_STARTED : END_FAILED;
        for (int i = 0; i < 3; i++)
            if (strcmp(reason, clean[i][0]) == 0) {
                report->view.end = END_CLEAN;
                reason = clean[i][1];
            }
        const enum button_reason press = button_reason_parse(json_field_text(end, "power_button"));
        // Any client can give `stop` as the reason, so only the note proves that the agent did.
        report->view.has_stopped_on_request =
            press == BUTTON_HOST_SHUTDOWN ||
            runtime_dir_has_stopped_on_request(&machines->dir, uuid);
        report->view.is_unexpected_shutdown =
            report->view.end == END_CLEAN && button_reason_is_crash(press);
        if (report->view.is_unexpected_shutdown)
            reason = press == BUTTON_SIGNAL ? "it was shut down by a signal"
                                            : "its previous host shut down";
        message_format(report->reason, sizeof(report->reason), "%s", reason);
        printable_make(report->reason, strlen(report->reason), false);
    } else if (existed) {
        char death[RUNTIME_DEATH_SIZE];
        runtime_dir_read_death(&machines->dir, uuid, death);
        snprintf(report->reason, sizeof(report->reason), "its process %.*s", RECORD_TEXT_SIZE - 20,
                 death);
    }
    if (spawn && spawn->reason[0]) {
        report->view.end = END_FAILED;
        report->view.epoch = 0;
        snprintf(report->reason, sizeof(report->reason), "%s", spawn->reason);
    }
}

static void list_disks(const json_t *sizes, char disks[DISK_SIZES_SIZE])
{
    const json_t *size;
    size_t i, used = 0;
    disks[0] = 0;
    json_array_foreach (sizes, i, size) {
        uint64_t mib = ((uint64_t)json_integer_value(size) + (1 << 20) - 1) >> 20;
        if (used < DISK_SIZES_SIZE)
            used +=
                (size_t)snprintf(disks + used, DISK_SIZES_SIZE - used, "%s%lu", i ? " " : "", mib);
    }
    if (used >= DISK_SIZES_SIZE)
        disks[0] = 0;
}

static struct process_size local_read_size(const json_t *status)
{
    const json_t *cpus = json_object_get(status, "cpus");
    const json_t *memory = json_object_get(status, "memory");
    return (struct process_size){.requested_cpus = (uint32_t)json_field_number(cpus, "requested"),
                                 .actual_cpus = (uint32_t)json_field_number(cpus, "actual"),
                                 .requested_memory = json_field_number(memory, "requested"),
                                 .actual_memory = json_field_number(memory, "actual")};
}

static void take_query(const json_t *query, struct local_report *report)
{
    const char *state = json_string_value(json_object_get(query, "state"));
    const json_t *lease = json_object_get(query, "lease"), *epoch = json_object_get(lease, "epoch");
    if (!state || !epoch)
        return; // the process is exiting, or doesn't belong to the cluster
    if (json_field_flag(query, "brief_pause")) // "paused" would be shown until the next poll
        state = "running";
    snprintf(report->state, sizeof(report->state), "%s", state);
    const char *problem = json_field_text(query, "waits_for");
    if (strcmp(state, "paused") == 0 && json_field_flag(query, "guest_panicked"))
        problem = PHRASE_PANICKED;
    message_format(report->reason, sizeof(report->reason), "%s",
                   *problem ? problem : json_field_text(query, "disk_problem"));
    printable_make(report->reason, strlen(report->reason), false);
    report->view.keeps_deleted_disk = json_is_true(json_object_get(query, "guest_has_ended"));
    if (report->view.keeps_deleted_disk)
        snprintf(report->reason, sizeof(report->reason),
                 "its previous process is still running and holds the only copy of a deleted disk. "
                 "Save the data with `ferry backup`, then stop the process with `ferry kill`");
    report->is_blocked = report->reason[0];
    report->view.epoch = (uint64_t)json_integer_value(epoch);
    report->view.ran = strcmp(state, "running") == 0 || strcmp(state, "paused") == 0;
    report->view.has_booted = json_is_true(json_object_get(query, "has_booted"));
    report->view.stopped_at = (uint64_t)json_integer_value(json_object_get(lease, "stopped_ns"));
    report->view.can_lift = json_object_get(lease, "revision") != NULL;
    report->view.is_lifted = !json_object_get(lease, "deadline_ns");
    report->view.lease_revision = json_field_number(lease, "revision");
    snprintf(report->view.limit.replica, NAME_LIMIT + 1, "%s", json_field_text(lease, "replica"));
    report->view.limit.max_loss_ns = json_field_number(lease, "max_loss_ns");
    uint64_t disks = (uint64_t)json_integer_value(json_object_get(query, "disk_bytes"));
    report->view.disk_mib = (disks + (1 << 20) - 1) >> 20;
    report->view.writes_disks = disks;
    recorded_disks_from_json(&report->view.identities, json_object_get(query, "disk_identities"));
    list_disks(json_object_get(query, "disk_sizes"), report->view.disks);
    report->size = local_read_size(json_object_get(query, "size"));
    if (strcmp(state, "lease-lost") == 0)
        report->view.process = LOCAL_LOST;
    else if (strcmp(state, "stopped") != 0)
        report->view.process = LOCAL_LIVE;
}

// The process is a receiver whose machine hasn't started yet.
static void set_incoming(const struct local_spawn *spawn, struct local_report *report)
{
    report->view.process = LOCAL_INCOMING;
    report->view.epoch = spawn->epoch;
    snprintf(report->view.migration_id, sizeof(report->view.migration_id), "%s",
             spawn->migration_id);
    snprintf(report->view.address, sizeof(report->view.address), "%s", spawn->address);
    snprintf(report->view.token, sizeof(report->view.token), "%s", spawn->token);
    report->view.copies = spawn->copies;
}

// The machine has no process yet, but a start may be in progress.
static void report_none(struct local_machines *machines, const char *uuid, bool starting,
                        struct local_report *report)
{
    const struct local_spawn *spawn = find_spawn(machines, uuid);
    bool receiver = spawn && spawn->migration_id[0];
    if (starting) {
        report->view.process = LOCAL_STARTING;
        if (receiver && spawn->address[0] && !spawn->has_run)
            set_incoming(spawn, report);
        return;
    }
    read_end(machines, uuid, runtime_dir_is_alive(&machines->dir, uuid) == 0, report);
    report->searched = true;
    if (receiver && !spawn->pid && !spawn->address[0])
        memcpy(report->view.migration_id, spawn->migration_id, sizeof(spawn->migration_id));
}

// Reports how a machine without its directory is reached.
static void explain_lost(const struct local_machines *machines, const struct local_lost *lost,
                         struct local_report *report)
{
    if (report->view.process == LOCAL_STARTING)
        snprintf(
            report->reason, sizeof(report->reason),
            "it is running as process %d, but is unreachable because its directory is missing. It "
            "won't restart until that process exits (`kill` presses its power button)",
            (int)lost->pid);
    else if (report->view.ran)
        snprintf(report->reason, sizeof(report->reason),
                 "its directory or sockets are missing from '%.80s', so its console is unavailable "
                 "until it restarts",
                 machines->dir.path);
}

void local_query(struct local_machines *machines, const char *uuid, struct local_report *report)
{
    struct error err;
    json_auto_t *query = NULL;
    if (report->settled && local_link_recall(machines, uuid, report))
        return;
    struct local_spawn *spawn = find_spawn(machines, uuid);
    const struct local_lost *lost = NULL;
    bool searched = report->searched;
    int runs = 1;
    *report = (struct local_report){0};
    const bool has_directory = lost_machine_has_directory(machines, uuid);
    lost = has_directory ? lost_machine_check_socket(machines, uuid)
                         : lost_machine_confirm(machines, uuid);
    if (!has_directory && !lost) {
        bool starting = start_is_under_way(machines, uuid);
        runs = searched && !starting ? 0 : lost_machine_search(machines, uuid, starting);
        lost = lost_machine_find(machines, uuid);
        if (runs == 0) {
            report_none(machines, uuid, starting, report);
            return;
        }
    }
    // The process is alive, or its lock can't be checked. Until it answers it counts as starting,
    // and not as gone.
    report->view.process = LOCAL_STARTING;
    if (runs < 0)
        snprintf(report->reason, sizeof(report->reason),
                 "cannot check whether its process exited: failed to read /proc: %s",
                 strerror(-runs));
    else if (local_call(machines, uuid, "query", NULL, CALL_TIMEOUT_MS, &query, &err) == 0)
        take_query(query, report);
    if (lost)
        explain_lost(machines, lost, report);
    if (spawn && spawn->migration_id[0] && report->view.process == LOCAL_LIVE &&
        !report->view.ran && report->view.epoch == spawn->epoch)
        set_incoming(spawn, report);
    // An exiting process gives up its directory before its start lock, and must not look like a
    // waiting receiver again.
    if (spawn && report->view.ran && report->view.epoch == spawn->epoch)
        spawn->has_run = true;
    if (report->view.process == LOCAL_LIVE && report->view.ran)
        report->settled = local_link_remember(machines, uuid, report);
}

json_t *local_list_devices(struct local_machines *machines, const char *uuid)
{
    json_auto_t *result = NULL;
    local_call(machines, uuid, "device.list", NULL, CALL_TIMEOUT_MS, &result, &(struct error){0});
    json_t *devices = json_object_get(result, "devices");
    return devices ? json_incref(devices) : json_null();
}

// ---- starting ----

// path_policy_describe(), with the limits of the machine's tenant.
static int local_describe(const struct local_machines *machines, const struct local_start *start,
                          struct machine_spec *spec, struct error *err)
{
    if (start->obstacle.code) {
        *err = start->obstacle;
        return -err->code;
    }
    int r = path_policy_describe(machines->facts, start->path_policy, start->config_text,
                                 start->uuid, spec, err);
    if (!r && start->restore && start->restore[0] && !cluster_restore_is_named(start->restore))
        r = path_policy_resolve(machines->facts, start->path_policy, start->restore,
                                (char[PATH_MAX]){0}, &spec->config.path_rules, err);
    if (!r)
        r = path_policy_limit_networks(&spec->config, start->networks, err);
    // An offline machine binds no ports, which other machines may be using by now.
    if (!r && start->offline)
        r = machine_config_reset(&spec->config, CONFIG_NETS | CONFIG_VSOCK, err);
    return r;
}

static int take_start_lock(const struct local_machines *machines, const char *uuid,
                           struct error *err)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    char name[64];
    start_lock_name(uuid, name);
    int fd = openat(machines->dir.fd, name, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
    if (fd < 0)
        return error_set_errno(err, errno, "'%s/%s'", machines->dir.path, name);
    if (fcntl(fd, F_OFD_SETLK, &lock) == 0)
        return fd;
    int r = error_set_errno(err, errno, "cannot lock '%s/%s'", machines->dir.path, name);
    close(fd);
    return r;
}

// Prepares the entry of a machine for its next start. Returns NULL if the previous start hasn't
// finished.
static struct local_spawn *new_spawn(struct local_machines *machines, const char *uuid,
                                     const char *migration_id, uint64_t epoch, struct error *err)
{
    struct local_spawn *spawn = find_spawn(machines, uuid);
    if (spawn && spawn->pid) {
        error_set(err, EBUSY, "a previous start is still in progress");
        return NULL;
    }
    struct local_spawn *next = spawn ? spawn->next : machines->spawns;
    if (!spawn) {
        spawn = calloc(1, sizeof(*spawn));
        if (!spawn) {
            error_set(err, ENOMEM, "out of memory");
            return NULL;
        }
        machines->spawns = spawn;
    }
    *spawn = (struct local_spawn){.next = next, .errors = -1, .output = -1, .epoch = epoch};
    snprintf(spawn->uuid, sizeof(spawn->uuid), "%s", uuid);
    snprintf(spawn->migration_id, sizeof(spawn->migration_id), "%s", migration_id);
    return spawn;
}

// Starts ferry-machine with the request as its standard input, and the start lock as descriptor 3.
// Its stdout and stderr go to new memfds. The machine outlives ferryd.
static int local_start_machine(const struct local_machines *machines, struct local_spawn *spawn,
                               const char *const *arguments, const json_t *request,
                               struct error *err)
{
    auto_close int input = json_file_in_memory(request);
    if (input < 0)
        return error_set_errno(err, -input, "cannot pass the configuration to ferry-machine");
    auto_close int lock = take_start_lock(machines, spawn->uuid, err);
    if (lock < 0)
        return lock;
    spawn->errors = memfd_create("errors", MFD_CLOEXEC);
    spawn->output = memfd_create("output", MFD_CLOEXEC);
    auto_free char **environment = machine_program_environment();
    if (spawn->errors < 0 || spawn->output < 0 || !environment)
        return error_set_errno(err, errno, "cannot start ferry-machine");
    const pid_t pid =
        process_spawn(&(struct process_spawn){.program = arguments[0],
                                              .arguments = arguments,
                                              .environment = (const char *const *)environment,
                                              .fds = {input, spawn->output, spawn->errors, lock},
                                              .fd_count = 4,
                                              .stays_child = true});
    if (pid < 0)
        return error_set_errno(err, -pid, "cannot start ferry-machine");
    spawn->pid = pid;
    return 0;
}

static json_t *lease_of(const struct local_machines *machines, const struct local_start *start)
{
    return json_pack(
        "{s:s, s:s, s:s*, s:s, s:I, s:I, s:b, s:I, s:s*}", "uuid", start->uuid, "name", start->name,
        "host", machines->host, "boot_id", machines->boot_id, "epoch", (json_int_t)start->epoch,
        "deadline_ns", (json_int_t)start->deadline_ns, "unbounded", start->unbounded, "new_disks",
        (json_int_t)(start->new_disks | start->copy_rules.pinned_disks), "trace", machines->trace);
}

// Starts ferry-machine with a start request. Takes ownership of `origin`, whose fields say where
// the guest comes from: a snapshot or a migration. It is empty for a normal boot.
static int request_start(struct local_machines *machines, struct local_spawn *spawn,
                         const struct local_start *start, json_t *origin, struct error *err)
{
    // The arguments only name the machine, for `ps` and for process_search.h.
    char label[160];
    snprintf(label, sizeof(label), "uuid=%s,%s=%s", start->uuid, machines->host ? "host" : "boot",
             machines->host ? machines->host : machines->boot_id);
    const char *const argv[] = {machines->program, spawn->uuid, machines->dir.path,
                                "--lease",         label,       NULL};
    auto_spec struct machine_spec own = {0};
    json_t *config_json = local_describe(machines, start, &own, err)
                              ? NULL
                              : machine_config_to_request(&own.config, err);
    for (unsigned i = 0; config_json && i < own.config.net_count; i++)
        forwarding_release_ports(machines->dir.path, start->uuid, own.config.nets[i].forwards);
    const json_t *copy = cluster_copy_of(&own);
    if (start->restore && start->restore[0] &&
        strcmp(start->restore, json_field_text(copy, "state")) == 0)
        json_object_update_new(origin, json_pack("{s:b, s:O*}", "is_clone", true, "load_whole",
                                                 json_object_get(copy, "preload")));
    if (start->markers)
        json_object_set(origin, "markers", start->markers);
    if (start->offline)
        json_object_set_new(origin, "offline", json_true());
    json_auto_t *document =
        config_json ? json_pack("{s:s, s:o, s:o, s:o}", "runtime_dir", machines->dir.path,
                                "expected", disk_expectation_to_json(&start->expected),
                                "description", config_json, "lease", lease_of(machines, start))
                    : NULL;
    // Without the fields of `origin`, the machine would boot afresh, perhaps while it runs on
    // another host.
    if (json_object_update(document, origin) != 0) {
        json_decref(document);
        document = NULL;
    }
    json_decref(origin);
    return config_json ? local_start_machine(machines, spawn, argv, document, err) : -err->code;
}

int local_spawn(struct local_machines *machines, const struct local_start *start, struct error *err)
{
    struct local_spawn *spawn = new_spawn(machines, start->uuid, "", start->epoch, err);
    if (!spawn)
        return -err->code;
    char snapshot[PATH_MAX];
    json_t *origin = NULL;
    int r = 0;
    if (!start->restore || !start->restore[0]) {
        origin = json_object();
    } else if (cluster_restore_is_named(start->restore)) {
        origin = json_pack("{s:s}", "restore", start->restore);
    } else {
        r = path_policy_resolve(machines->facts, start->path_policy, start->restore, snapshot, NULL,
                                err);
        if (!r)
            origin = json_pack("{s:s, s:b}", "snapshot", snapshot, "force", start->force);
    }
    if (!r)
        r = request_start(machines, spawn, start, origin, err);
    if (r)
        message_format(spawn->reason, sizeof(spawn->reason), "%s", err->message);
    return r;
}

// Returns the settings of a receiver whose source is in another cluster. It listens on loopback,
// because ferryd carries the connections, and accepts only the total disk size that was offered.
static json_t *local_inbound_receiver(const struct local_machines *machines,
                                      const struct local_start *start)
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, start->config_text, NULL);
    json_int_t bytes = 0;
    for (unsigned i = 0; i < spec.config.disk_count; i++)
        bytes += (json_int_t)spec.config.disks[i].size ?: INBOUND_READ_ONLY_LIMIT;
    // For the receiver, 0 would mean no limit.
    const uint64_t snapshot_bytes = MIN(start->snapshot_bytes, (uint64_t)INT64_MAX) ?: 1;
    return json_pack("{s:s+, s:I, s:I}", "listen", "tcp://127.0.0.1:", machines->ports,
                     "disk_bytes", bytes, "snapshot_bytes", (json_int_t)snapshot_bytes);
}

int local_receive(struct local_machines *machines, const struct local_start *start, const char *id,
                  const char *peer, struct error *err)
{
    struct local_spawn *spawn = new_spawn(machines, start->uuid, id, start->epoch, err);
    if (!spawn)
        return -err->code;
    json_t *settings = start->from_cluster ? local_inbound_receiver(machines, start)
                                           : json_pack("{s:s}", "listen", machines->listen);
    if (machines->ca && !start->from_cluster)
        json_object_update_new(settings,
                               json_pack("{s:s, s:s, s:s, s:s*}", "certificate",
                                         machines->certificate, "key", machines->key, "ca",
                                         machines->ca, "peer", peer[0] ? peer : NULL));
    json_field_set_number(settings, "creatable", start->copy_rules.creatable_files);
    json_field_set_number(settings, "unshared", start->copy_rules.unshared_files);
    json_field_set_number(settings, "guarded", start->copy_rules.guarded_files);
    json_set_change(settings, "needs_variables", start->copy_rules.needs_variables);
    spawn->copies = start->new_disks;
    spawn->advertised = start->from_cluster ? NULL : machines->advertised;
    int r = request_start(machines, spawn, start, json_pack("{s:o}", "receive", settings), err);
    if (r)
        message_format(spawn->reason, sizeof(spawn->reason), "%s", err->message);
    return r;
}

int local_reinstate(struct local_machines *machines, const char *uuid, uint64_t epoch,
                    uint64_t deadline_ns, uint64_t not_started, struct error *err)
{
    json_t *params = json_pack("{s:s, s:s, s:I, s:I}", "uuid", uuid, "boot_id", machines->boot_id,
                               "epoch", (json_int_t)epoch, "deadline_ns", (json_int_t)deadline_ns);
    json_object_set_new(params, "not_started", json_integer((json_int_t)not_started));
    return local_call(machines, uuid, "lease.reinstate", params, KILL_TIMEOUT_MS, NULL, err);
}

int local_change_deadline(struct local_machines *machines, const char *uuid, uint64_t epoch,
                          uint64_t revision, uint64_t deadline_ns, const struct loss_limit *limit,
                          struct error *err)
{
    bool lifts = deadline_ns == LEASE_UNBOUNDED;
    json_t *params = json_pack("{s:s, s:s, s:I, s:I}", "uuid", uuid, "boot_id", machines->boot_id,
                               "epoch", (json_int_t)epoch, "revision", (json_int_t)revision);
    if (!lifts)
        json_object_set_new(params, "deadline_ns", json_integer((json_int_t)deadline_ns));
    if (limit->replica[0] &&
        json_object_update_new(params,
                               json_pack("{s:s, s:I, s:I}", "replica", limit->replica,
                                         "max_loss_ns", (json_int_t)limit->max_loss_ns,
                                         "confirmed_ns", (json_int_t)limit->confirmed_ns)) != 0)
        json_decrefp(&params); // the machine rejects the call, rather than run without the limit
    return local_call(machines, uuid, lifts ? "lease.lift" : "lease.limit", params, CALL_TIMEOUT_MS,
                      NULL, err);
}

int local_outbound_path(const struct local_machines *machines, const char *uuid, char out[PATH_MAX])
{
    int length = snprintf(out, PATH_MAX, "%s/.departure-%s", machines->dir.path, uuid);
    return length < PATH_MAX ? 0 : -ENAMETOOLONG;
}

// Starts a worker for a migrating machine, and adds its socket to the request as `key`.
static int local_add_helper(struct local_machines *machines, const struct local_start *start,
                            const char *task, const char *key, json_t *params, int *fds,
                            unsigned *count, struct error *err)
{
    int ends[2];
    auto_spec struct machine_spec own = {0};
    int r = local_describe(machines, start, &own, err);
    if (r)
        return r;
    json_auto_t *config_json = machine_config_to_request(&own.config, err);
    if (!config_json)
        return -err->code;
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) != 0)
        return error_set_errno(err, errno, "cannot create a socket");
    r = worker_start_detached(task, config_json, ends[1], -1, err);
    close(ends[1]);
    migration_helper_add(params, key, ends[0], fds, count);
    return r;
}

int local_migrate(struct local_machines *machines, const struct local_start *start, uint64_t epoch,
                  const struct migration_record *migration, const struct migration_options *options,
                  const char *peer, bool sends_snapshots, struct error *err)
{
    const char *uuid = start->uuid;
    int fds[MIGRATION_FDS_LIMIT];
    unsigned fd_count = 0;
    // For a migration to another cluster, ferryd carries the connections over TLS. The address is
    // only a placeholder.
    char through[PATH_MAX];
    bool departs =
        host_is_cluster(migration->target) && local_outbound_path(machines, uuid, through) == 0;
    json_auto_t *params = json_pack("{s:I, s:s, s:s*, s:s, s:s}", "epoch", (json_int_t)epoch, "to",
                                    departs ? "tcp://127.0.0.1:1" : migration->address, "host",
                                    departs ? migration->target : NULL, "token", migration->token,
                                    "migration_id", migration->id);
    struct control_client *client = local_link_open(machines, uuid, KILL_TIMEOUT_MS, err);
    int r = client ? 0 : -err->code;
    if (!r && sends_snapshots)
        r = local_add_helper(machines, start, "send-snapshots", "snapshots", params, fds, &fd_count,
                             err);
    if (!r && !departs && start->config_text && start->copy_rules.unshared_files)
        r = local_add_helper(machines, start, "boot-files", "boot_files", params, fds, &fd_count,
                             err);
    const struct migration_limits limits = {
        .downtime_ns = options->downtime_ns ?: MIGRATION_DEFAULT,
        .throttle = options->cpu_kept ? 1000 - options->cpu_kept : MIGRATION_DEFAULT,
        .bandwidth = options->bandwidth,
    };
    if (!r)
        json_object_update_new(params, migration_limits_to_json(&limits));
    if (!r && machines->ca && !departs) {
        const struct tls_files files = {tls_source(machines->certificate),
                                        tls_source(machines->key), tls_source(machines->ca)};
        r = migration_tls_add(params, &files, tls_signer_start_thread, fds, &fd_count, err);
    }
    if (!r && machines->ca && peer[0])
        json_object_set_new(json_object_get(params, "tls"), "peer", json_string(peer));
    if (!r)
        r = migration_sockets_add(params, departs ? through : migration->address, NULL,
                                  connector_start_thread, fds, &fd_count, err);
    if (!r)
        r = control_client_call(client, "migrate.start", json_incref(params), fds, fd_count,
                                KILL_TIMEOUT_MS, NULL, err);
    if (r && r != -EREMOTEIO)
        local_link_close(machines, uuid);
    for (unsigned i = 0; i < fd_count; i++)
        close(fds[i]);
    return r;
}

int local_cancel(struct local_machines *machines, const char *uuid, struct error *err)
{
    return local_call(machines, uuid, "migrate.cancel", NULL, CALL_TIMEOUT_MS, NULL, err);
}

// Each new text causes a write to the store, so the progress is rounded to minutes.
static void describe_progress(const json_t *status, char text[RECORD_TEXT_SIZE])
{
    json_int_t left = json_integer_value(json_object_get(status, "remaining_bytes"));
    json_int_t rate = json_integer_value(json_object_get(status, "bytes_per_second"));
    if (json_is_false(json_object_get(status, "converging")))
        snprintf(text, RECORD_TEXT_SIZE,
                 PHRASE_MIGRATING ", but the transfer can't keep up with guest writes");
    else if (rate > 0 && left / rate >= 60)
        snprintf(text, RECORD_TEXT_SIZE, PHRASE_MIGRATING ", about %d minutes left",
                 (int)(left / rate / 60) + 1);
}

void local_migration(struct local_machines *machines, const char *uuid, char phase[24],
                     char reason[RECORD_TEXT_SIZE])
{
    struct error err;
    json_auto_t *status = NULL;
    phase[0] = reason[0] = 0;
    int r = local_call(machines, uuid, "migrate.status", NULL, CALL_TIMEOUT_MS, &status, &err);
    if (r == -EREMOTEIO)
        snprintf(phase, 24, "none");
    if (r == 0) {
        snprintf(phase, 24, "%s", json_field_text(status, "phase"));
        const char *text = json_string_value(json_object_get(status, "error"));
        message_format(reason, RECORD_TEXT_SIZE, "%s", text ? text : "");
        if (!text)
            describe_progress(status, reason);
    }
}

bool local_knows_migration(struct local_machines *machines, const char *uuid, const char *id)
{
    json_auto_t *status = NULL;
    return local_call(machines, uuid, "migrate.status", NULL, CALL_TIMEOUT_MS, &status,
                      &(struct error){0}) == 0 &&
           strcmp(json_field_text(status, "migration_id"), id) == 0;
}

int local_press_power(struct local_machines *machines, const char *uuid, bool resumes,
                      const char *reason, struct error *err)
{
    if (resumes)
        local_call(machines, uuid, "resume", NULL, CALL_TIMEOUT_MS, NULL, err);
    return local_call(machines, uuid, "power-button", json_pack("{s:s}", "reason", reason),
                      CALL_TIMEOUT_MS, NULL, err);
}

int local_finish(struct local_machines *machines, const char *uuid, struct error *err)
{
    return local_call(machines, uuid, "kill", json_pack("{s:b}", "keep_deleted_disks", true),
                      KILL_TIMEOUT_MS, NULL, err);
}

int local_kill(struct local_machines *machines, const char *uuid, struct error *err)
{
    // A receiver has no control socket until its source has connected.
    const struct local_spawn *spawn = find_spawn(machines, uuid);
    if (spawn && spawn->address[0] && !lost_machine_has_directory(machines, uuid) &&
        !lost_machine_find(machines, uuid)) {
        pid_t pid = process_search_find(&machines->search, uuid);
        if (pid > 0 && kill(pid, SIGKILL) == 0)
            return 0;
    }
    const int r = local_call(machines, uuid, "kill", NULL, KILL_TIMEOUT_MS, NULL, err);
    if (!r)
        return 0;
    // The process hangs, or has no control socket yet.
    const pid_t pid = process_search_find(&machines->search, uuid);
    if (pid <= 0 || !process_search_confirm(&machines->search, pid, uuid))
        return r;
    return kill(pid, SIGKILL) == 0
               ? 0
               : error_set_errno(err, errno, "cannot kill process %d", (int)pid);
}

void local_forget(struct local_machines *machines, const char *uuid)
{
    struct error err;
    char lock[64];
    for (struct local_spawn **at = &machines->spawns; *at; at = &(*at)->next) {
        struct local_spawn *spawn = *at;
        if (strcmp(spawn->uuid, uuid) != 0 || spawn->pid)
            continue;
        *at = spawn->next;
        free(spawn);
        break;
    }
    start_lock_name(uuid, lock);
    unlinkat(machines->dir.fd, lock, 0);
    runtime_dir_remove(&machines->dir, uuid, &err);
}
