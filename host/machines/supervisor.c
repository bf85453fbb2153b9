#include "host/machines/supervisor.h"

#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <syslog.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/files/json_file.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "base/retry.h"
#include "base/sandbox/helper_process.h"
#include "base/units.h"
#include "host/machines/incoming_files.h"
#include "host/machines/machine_files.h"
#include "host/machines/machine_program.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/networks/macvtap.h"
#include "host/pools/incoming_volumes.h"
#include "vmm/config/machine_size.h"
#include "vmm/machine.h"
#include "vmm/recorded_process.h"
#include "vmm/runtime_dir.h"

// As in docker: the pauses between restarts double, until the machine has run for a while.
enum {
    FIRST_PAUSE_MS = 100,
    LONGEST_PAUSE_MS = 60000,
    RUN_S = 10,
    REMOVAL_MS = 60000,
    ANSWER_MS = 10000
};
#define RESTART_LOCK "restart"
// The environment variable with the vCPUs and memory of the last run before a series of restarts.
#define PREVIOUS_SIZE "FERRY_PREVIOUS_SIZE"
// A start that hangs must not keep `ferry kill` waiting.
enum { START_MS = 10000, START_POLL_MS = 10 };

// ---- programs ----

// Sends the start request to `program`. Returns 0 or -errno with a message.
static int supervisor_request_start(const char *program, const struct supervisor_task *task,
                                    struct error *err)
{
    const char *const arguments[] = {program, task->config->name, NULL};
    json_auto_t *request =
        json_pack("{s:s, s:b}", "saved", task->config->name, "sandbox_off", task->sandbox_off);
    auto_close int input = memfd_create("request", MFD_CLOEXEC);
    auto_close int output = memfd_create("answer", MFD_CLOEXEC);
    int status = 0;
    pid_t child;
    if (input < 0 || output < 0 || json_file_write(input, request) != 0)
        return error_set_errno(err, errno, "cannot launch the machine");
    lseek(input, 0, SEEK_SET);
    int r = program_start(arguments, input, output, -1, &child);
    if (r)
        return error_set_errno(err, -r, "cannot start %s", program);
    r = program_wait(child, &status);
    if (r)
        return error_set_errno(err, -r, "cannot wait for %s", program);
    if (status == 0)
        return 0;
    lseek(output, 0, SEEK_SET);
    json_auto_t *answer = json_file_read(output, 0, NULL);
    if (answer)
        return error_set(err, EIO, "%s", json_field_text(answer, "text"));
    return error_set(err, EIO, "%s exited without responding", program);
}

// Starts the machine with the version that is installed now. An error goes to the system's log,
// and to `ferry ps`.
static int supervisor_start_again(const struct supervisor_task *task)
{
    char path[PATH_MAX];
    struct error err = {0};
    int r = machine_program_find(path, &err);
    if (!r)
        r = supervisor_request_start(path, task, &err);
    if (!r)
        return 0;
    syslog(LOG_DAEMON | LOG_ERR, "cannot restart '%s': %s", task->config->name, err.message);
    supervisor_announce_restart(task->runtime_dir, task->config->name, &err);
    return r;
}

// ---- restarts ----

// Whether ferry had to send the machine SIGKILL, or has stopped it for the host's shutdown.
static bool supervisor_has_stop_request(const struct supervisor_task *task)
{
    struct runtime_dir dir;
    if (runtime_dir_open(&dir, task->runtime_dir, NULL) != 0)
        return false;
    const bool has_request = runtime_dir_has_stop_request(&dir, task->config->name);
    runtime_dir_close(&dir);
    return has_request;
}

// Goes by the saved policy, which `ferry set` may have changed since the machine's start.
// `restarts` is the number of restarts in a row so far.
static bool wants_restart(const struct supervisor_task *task, enum supervisor_report end,
                          uint64_t restarts)
{
    auto_config struct machine_config saved = {0};
    const struct machine_config *config =
        saved_machine_read_same(task->runtime_dir, task->config, &saved) ? &saved : task->config;
    return restart_policy_follows_end(config->restart) && !supervisor_has_stop_request(task) &&
           (config->restart != RESTART_ON_FAILURE || end != SUPERVISOR_POWERED_OFF) &&
           (!config->restart_limit || restarts < config->restart_limit);
}

static void wait_ms(uint64_t ms)
{
    struct timespec pause = clock_timespec(ms * NSEC_PER_MSEC);
    TEMP_FAILURE_RETRY(nanosleep(&pause, &pause));
}

// The file RESTART_LOCK, which is held until this process exits.
static int restart_lock = -1;

// The file is empty until supervisor_cancel_restart() grows it.
static bool restart_is_cancelled(int lock)
{
    struct stat st;
    return lock >= 0 && fstat(lock, &st) == 0 && st.st_size > 0;
}

// flock() on this file announces a restart. A record lock on it is exclusive during the start.
static int restart_open_lock(const struct runtime_dir *dir, const char *name, int flags)
{
    char path[PATH_MAX];
    if (runtime_dir_path(dir, name, RESTART_LOCK, path) != 0)
        return -1;
    return open(path, O_RDWR | O_CLOEXEC | O_NOFOLLOW | flags, 0600);
}

// Returns false also if the configuration can't be read.
static bool supervisor_has_no_policy(const char *runtime_dir, const char *name)
{
    auto_config struct machine_config saved = {0};
    return saved_machine_read(runtime_dir, name, &saved, &(struct error){0}) == 0 &&
           saved.restart == RESTART_NO;
}

bool supervisor_may_restart(const char *runtime_dir, const char *name)
{
    struct runtime_dir dir;
    if (restart_is_cancelled(restart_lock) || runtime_dir_open(&dir, runtime_dir, NULL) != 0)
        return false;
    bool alive = runtime_dir_may_run(&dir, name);
    runtime_dir_close(&dir);
    return !alive && saved_machine_exists(runtime_dir, name) &&
           !supervisor_has_no_policy(runtime_dir, name) &&
           saved_migration_read(runtime_dir, name) == SAVED_AT_HOME;
}

void supervisor_announce_restart(const char *runtime_dir, const char *name,
                                 const struct error *failure)
{
    struct runtime_dir dir;
    if (!saved_machine_exists(runtime_dir, name) || runtime_dir_open(&dir, runtime_dir, NULL) != 0)
        return;
    if (failure)
        runtime_dir_note_start_error(&dir, name, failure->message);
    if (!restart_is_cancelled(restart_lock)) {
        // A failed start has removed the file.
        cleanup_close(&restart_lock);
        restart_lock = restart_open_lock(&dir, name, O_CREAT | O_TRUNC);
        if (restart_lock >= 0)
            flock(restart_lock, LOCK_EX | LOCK_NB);
    }
    runtime_dir_close(&dir);
}

bool supervisor_is_restarting(const struct runtime_dir *dir, const char *runtime_dir,
                              const char *name)
{
    auto_close int fd = restart_open_lock(dir, name, 0);
    return fd >= 0 && !restart_is_cancelled(fd) && flock(fd, LOCK_SH | LOCK_NB) != 0 &&
           errno == EWOULDBLOCK && supervisor_may_restart(runtime_dir, name);
}

void supervisor_cancel_restart(const struct runtime_dir *dir, const char *name)
{
    auto_close int fd = restart_open_lock(dir, name, 0);
    if (fd >= 0)
        (void)!ftruncate(fd, 1);
}

int supervisor_hold_back(const struct runtime_dir *dir, const char *runtime_dir, const char *name)
{
    if (!name_is_valid(name) || !saved_machine_exists(runtime_dir, name) ||
        supervisor_has_no_policy(runtime_dir, name))
        return -1;
    const int lock = restart_open_lock(dir, name, O_CREAT);
    struct retry retry = retry_begin(START_MS, START_POLL_MS);
    while (lock >= 0 && fcntl(lock, F_OFD_SETLK, &(struct flock){.l_type = F_RDLCK}) != 0 &&
           errno == EAGAIN && retry_pause(&retry))
        continue;
    return lock;
}

// Waits for the commands that hold the supervisor back. Returns the lock's descriptor, or -1.
static int supervisor_lock_start(const struct supervisor_task *task)
{
    struct runtime_dir dir;
    if (runtime_dir_open(&dir, task->runtime_dir, NULL) != 0)
        return -1;
    const int lock = restart_open_lock(&dir, task->config->name, 0);
    runtime_dir_close(&dir);
    if (lock >= 0)
        fcntl(lock, F_OFD_SETLKW, &(struct flock){.l_type = F_WRLCK});
    return lock;
}

// systemd stops a machine with SIGTERM to all its processes. The supervisor still has to clean up
// after the machine then, but must not start it again.
static void supervisor_defer_termination(bool defers)
{
    sigset_t term;
    sigemptyset(&term);
    sigaddset(&term, SIGTERM);
    sigprocmask(defers ? SIG_BLOCK : SIG_UNBLOCK, &term, NULL);
    signal(SIGTERM, SIG_DFL);
}

static uint64_t supervisor_count_restarts(void)
{
    uint64_t restarts = 0;
    units_parse_number(getenv(SUPERVISOR_RESTARTS) ?: "0", 1000000, &restarts);
    return restarts;
}

void supervisor_choose_size(struct machine_config *config)
{
    const uint64_t attempt = supervisor_count_restarts();
    char *previous = getenv(PREVIOUS_SIZE);
    if (!previous || !attempt || attempt % 2)
        return;
    const unsigned cpus = (unsigned)strtoul(previous, &previous, 10);
    const uint64_t memory = strtoull(previous, NULL, 10);
    if (cpus != config->cpus || memory != config->memory)
        syslog(LOG_DAEMON | LOG_WARNING, "restarting '%s' with its previous size", config->name);
    config->cpus = cpus;
    config->memory = memory;
    machine_size_trim_cpu_time(config, machine_size_possible_cpus(config));
}

static void supervisor_remember_size(const struct supervisor_task *task)
{
    struct runtime_dir dir;
    char text[48];
    if (runtime_dir_open(&dir, task->runtime_dir, NULL) != 0)
        return;
    json_auto_t *record = recorded_process_read(&dir, task->config->name);
    runtime_dir_close(&dir);
    snprintf(text, sizeof(text), "%" PRIu64 " %" PRIu64,
             json_field_number(record, "cpus") ?: task->config->cpus,
             json_field_number(record, "memory") ?: task->config->memory);
    setenv(PREVIOUS_SIZE, text, 1);
}

static void restart(const struct supervisor_task *task, enum supervisor_report end, bool ran_long)
{
    char text[16];
    uint64_t restarts = ran_long ? 0 : supervisor_count_restarts();
    if (!restarts)
        supervisor_remember_size(task);
    if (!wants_restart(task, end, restarts) ||
        saved_migration_read(task->runtime_dir, task->config->name) != SAVED_AT_HOME)
        return;
    supervisor_announce_restart(task->runtime_dir, task->config->name, NULL);
    supervisor_defer_termination(false);
    for (; wants_restart(task, end, restarts); restarts++) {
        uint64_t pause = restarts < 10 ? (uint64_t)FIRST_PAUSE_MS << restarts : LONGEST_PAUSE_MS;
        wait_ms(pause < LONGEST_PAUSE_MS ? pause : LONGEST_PAUSE_MS);
        __attribute__((unused)) auto_close int lock = supervisor_lock_start(task);
        // The order matters: `ferry stop --at-shutdown` notes its request before it clears the
        // saved stop.
        if (!supervisor_may_restart(task->runtime_dir, task->config->name) ||
            !wants_restart(task, end, restarts))
            return;
        snprintf(text, sizeof(text), "%u", (unsigned)restarts + 1);
        setenv(SUPERVISOR_RESTARTS, text, 1);
        if (supervisor_start_again(task) == 0)
            return;
    }
}

// ---- the process ----

// Receives the next report, or 0 when the machine's process has exited.
static enum supervisor_report supervisor_receive(int socket)
{
    uint8_t report;
    const ssize_t n = TEMP_FAILURE_RETRY(recv(socket, &report, sizeof(report), 0));
    return n == 1 ? report : 0;
}

// Takes the macvtaps of an incoming machine, and gives them the guest's addresses at the switch.
// Returns the first report that isn't about them.
static enum supervisor_report supervisor_serve_macvtaps(const struct machine_config *config,
                                                        int socket)
{
    int fds[MACHINE_NETS_LIMIT];
    uint8_t report = SUPERVISOR_MACVTAP;
    for (unsigned i = 0; i < config->net_count; i++) {
        fds[i] = -1;
        if (config->nets[i].kind == NET_MACVTAP && report == SUPERVISOR_MACVTAP &&
            descriptor_message_receive(socket, &report, sizeof(report), &fds[i], 0) != 1)
            report = 0;
    }
    if (report == SUPERVISOR_MACVTAP)
        report = supervisor_receive(socket);
    struct error err = {0};
    for (unsigned i = 0; i < config->net_count; i++) {
        auto_close int fd = fds[i];
        uint8_t mac[6];
        machine_config_net_mac(config, i, mac);
        if (fd >= 0 && report == SUPERVISOR_SWITCH && !err.code)
            macvtap_set_address(config->nets[i].interface, fd, mac, &err);
    }
    if (report != SUPERVISOR_SWITCH)
        return report;
    helper_send(socket, &err, sizeof(err), -1);
    return supervisor_receive(socket);
}

// Changes to "/", and makes sure that the machine's next process still finds the same directories.
static void leave_directory(const struct supervisor_task *task)
{
    struct runtime_dir dir;
    const char *data_dir = getenv("FERRY_DATA_DIR");
    auto_free char *whole =
        data_dir && *data_dir && *data_dir != '/' ? realpath(data_dir, NULL) : NULL;
    if (whole)
        setenv("FERRY_DATA_DIR", whole, 1);
    bool chosen = task->runtime_dir || getenv("FERRY_RUNTIME_DIR");
    if (chosen && runtime_dir_open(&dir, task->runtime_dir, NULL) == 0) {
        setenv("FERRY_RUNTIME_DIR", dir.path, 1);
        runtime_dir_close(&dir);
    }
    if (chdir("/") != 0)
        return;
}

// Retries while the migration record is locked. The command that created the machine, or the
// machine's exiting process, may hold that lock for a moment longer.
static void remove_data(const struct supervisor_task *task)
{
    for (unsigned tries = 0;
         tries < 100 && saved_machine_remove(task->runtime_dir, task->config->name, NULL) == -EBUSY;
         tries++)
        wait_ms(FIRST_PAUSE_MS);
}

static void undo_start(const struct supervisor_task *task)
{
    const char *name = task->config->name;
    if (task->incoming_files)
        incoming_files_undo_disks(task->incoming_files, task->config, task->runtime_dir);
    else
        machine_files_undo_disks(task->config, task->new_disks);
    if (task->has_new_config &&
        (task->new_files || !saved_machine_has_files(task->runtime_dir, name)))
        remove_data(task);
    if (task->is_next)
        task->undo(task->opaque);
    // The sandboxed process empties its runtime directory after this socket has closed, but can't
    // remove the directory.
    struct runtime_dir dir;
    close(HELPER_SOCKET);
    poll(&(struct pollfd){.fd = HELPER_FIRST_FD, .events = POLLIN}, 1, REMOVAL_MS);
    if (runtime_dir_open(&dir, task->runtime_dir, NULL) == 0) {
        // A receiver that was killed can't clean up, and would be listed as a stopped machine.
        if (!runtime_dir_remove_empty(&dir, name) && task->incoming_files && task->has_new_config &&
            !saved_machine_has_directory(task->runtime_dir, name))
            runtime_dir_remove(&dir, name, NULL);
        runtime_dir_close(&dir);
    }
}

static int supervisor_commit_disks(const struct supervisor_task *task, struct error *err)
{
    const struct incoming_files *incoming_files = task->incoming_files;
    if (incoming_files->lease)
        return incoming_volumes_commit(&incoming_files->disks, task->config,
                                       incoming_files->lease->epoch, err);
    int r = saved_machine_use_next(task->runtime_dir, task->config->name, err);
    if (!r && task->new_disks)
        r = saved_machine_sync(task->runtime_dir, task->config->name, err);
    return r ? r : incoming_disks_commit(&incoming_files->disks, task->config, err);
}

// After a return under another name, the old logs would keep the former name in `ferry ps`.
static void supervisor_remove_former_logs(const struct supervisor_task *task)
{
    const char *former = task->incoming_files->former_name;
    struct runtime_dir dir;
    if (*former && !saved_machine_has_directory(task->runtime_dir, former) &&
        runtime_dir_open(&dir, task->runtime_dir, NULL) == 0) {
        runtime_dir_remove(&dir, former, NULL);
        runtime_dir_close(&dir);
    }
}

// Makes the received disks the current copies, instead of the old ones. The guest must not run
// before this.
static bool accept_incoming_disks(const struct supervisor_task *task, int socket)
{
    struct error err = {0};
    int old[MACHINE_DISKS_LIMIT];
    int r = incoming_disks_claim_old(&task->incoming_files->disks, task->config, old, &err);
    if (!r && supervisor_commit_disks(task, &err) == 0)
        err.code = 0;
    helper_send(socket, &err, sizeof(err), -1);
    if (!err.code)
        supervisor_remove_former_logs(task);
    if (!err.code && !task->new_disks) // no disk depends on this sync, so the guest needn't wait
        saved_machine_sync(task->runtime_dir, task->config->name, NULL);
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        descriptor_close(&old[i]);
    return err.code == 0;
}

static void supervisor_take_back(const struct supervisor_task *task, int socket)
{
    struct error err = {0};
    char root[PATH_MAX];
    if (saved_machine_root(task->runtime_dir, root, &err) == 0 &&
        inventory_take_back(root, task->config, &err) == 0)
        err.code = 0;
    helper_send(socket, &err, sizeof(err), -1);
}

// `are_old`: the machine keeps running at the source, so the disks that have arrived are old
// copies.
static void supervisor_end_incoming(const struct supervisor_task *task, bool are_old)
{
    struct machine_config config = *task->config;
    struct error err = {0};
    char root[PATH_MAX];
    for (unsigned i = 0; are_old && i < config.disk_count; i++)
        if (task->incoming_files->disks.ways[i])
            config.disks[i].identity.state_count--;
    if (saved_machine_root(task->runtime_dir, root, &err) != 0 ||
        (are_old && saved_machine_write(task->runtime_dir, &config, &err) != 0) ||
        incoming_disks_end(&task->incoming_files->disks, root, &config, are_old, &err) != 0)
        syslog(LOG_DAEMON | LOG_ERR, "%s", err.message);
}

// The inventory needs each arriving disk in the configuration, so pending removals are saved later.
static int supervisor_remove_disks(struct machine_config *saved, void *opaque, struct error *err)
{
    const struct supervisor_task *task = opaque;
    for (unsigned i = 0; i < task->config->disk_count; i++) {
        const struct disk_config *disk =
            machine_config_find_disk(saved, task->config->disks[i].number);
        if (disk && task->incoming_files->removed_disks >> i & 1)
            machine_config_remove_disk(saved, (unsigned)(disk - saved->disks));
    }
    return 0;
}

// Removes a temporary machine whose process was killed, including its runtime directory.
static void remove_dead(const struct supervisor_task *task)
{
    struct runtime_dir dir;
    struct error err = {0};
    if (runtime_dir_open(&dir, task->runtime_dir, &err) == 0) {
        saved_machine_remove_whole(&dir, task->runtime_dir, task->config->name, &err);
        runtime_dir_close(&dir);
    }
    if (err.code)
        syslog(LOG_DAEMON | LOG_ERR, "%s", err.message);
}

static void supervisor_run(int socket, const void *opaque)
{
    struct supervisor_task task = *(const struct supervisor_task *)opaque;
    enum supervisor_report report = task.incoming_files
                                        ? supervisor_serve_macvtaps(task.config, socket)
                                        : supervisor_receive(socket);
    if (report == SUPERVISOR_UNDECIDED) {
        if (task.incoming_files && task.incoming_files->lease &&
            incoming_files_replaces_disks(task.incoming_files) &&
            !accept_incoming_disks(&task, socket))
            undo_start(&task);
        return;
    }
    bool may_have_run = report == SUPERVISOR_STARTING;
    bool has_replaced =
        may_have_run && task.is_next && task.incoming_files && accept_incoming_disks(&task, socket);
    if (may_have_run && task.takes_back)
        supervisor_take_back(&task, socket);
    if (may_have_run)
        report = supervisor_receive(socket);
    struct error err = {0};
    if (report == SUPERVISOR_STARTED && task.incoming_files && task.takes_command &&
        saved_command_spawn(task.runtime_dir, task.config->name, task.takes_command,
                            task.incoming_files->extras_limit, &err) != 0)
        syslog(LOG_DAEMON | LOG_ERR, "cannot take over the machine's command: %s", err.message);
    if (has_replaced && report == SUPERVISOR_NOT_STARTED)
        supervisor_end_incoming(&task, true);
    if (report != SUPERVISOR_STARTED) {
        if (!has_replaced && (report || !may_have_run || task.is_next))
            undo_start(&task);
        return;
    }
    const bool has_arrived = task.incoming_files && !task.incoming_files->lease;
    if (has_arrived && (task.new_disks || has_replaced))
        supervisor_end_incoming(&task, false);
    if (has_arrived)
        saved_machine_note_files(task.runtime_dir, task.config->name);
    auto_config struct machine_config saved = {0};
    if (task.incoming_files && task.incoming_files->removed_disks &&
        saved_machine_edit(task.runtime_dir, task.config->name, &saved, supervisor_remove_disks,
                           &task, &err) != 0)
        syslog(LOG_DAEMON | LOG_ERR, "cannot save the pending disk removal for '%s': %s",
               task.config->name, err.message);
    bool temporary = task.config->temporary;
    if (!temporary && !(task.restarts && restart_policy_follows_end(task.config->restart)))
        return;
    if (task.awaits_resume && supervisor_receive(socket) != SUPERVISOR_STARTED)
        return;
    leave_directory(&task);
    task.runtime_dir = NULL; // now in the environment
    uint64_t start = clock_monotonic_ns();
    report = supervisor_receive(socket);
    // Wait for the machine's process to exit, which releases its locks. The exception is a
    // temporary machine that has reported that it stopped: its process is waiting for the removal
    // below.
    if (!report || !temporary)
        poll(&(struct pollfd){.fd = HELPER_FIRST_FD, .events = POLLIN}, 1, -1);
    if (temporary && !saved_machine_is_disposable(task.runtime_dir, task.config->name)) {
        supervisor_notify(socket, SUPERVISOR_KEPT);
    } else if (temporary && !report) {
        remove_dead(&task);
    } else if (temporary) {
        remove_data(&task);
    } else if (task.restarts && report != SUPERVISOR_STOPPED) {
        restart(&task, report, clock_monotonic_ns() - start > RUN_S * NSEC_PER_SEC);
    }
}

// ---- the machine's side ----

static bool supervisor_has_macvtaps(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind == NET_MACVTAP)
            return true;
    return false;
}

int supervisor_start(const struct supervisor_task *task, int *supervisor, struct error *err)
{
    const struct machine_config *config = task->config;
    *supervisor = -1;
    const bool may_undo = task->new_disks || task->has_new_config;
    const bool holds_macvtaps = task->incoming_files && supervisor_has_macvtaps(config);
    const bool helps_start = task->is_next || task->takes_back || task->takes_command;
    if (!may_undo && !holds_macvtaps && !helps_start && !config->temporary &&
        (!task->restarts || !restart_policy_follows_end(config->restart)))
        return 0;
    auto_close int self = (int)syscall(SYS_pidfd_open, getpid(), 0);
    if (self < 0)
        return error_set_errno(err, errno, "ferry-keeper: pidfd_open() failed");
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, errno, "cannot create a socket for ferry-keeper");
    pid_t child =
        process_fork(&(struct process_spawn){.fds = {-1, -1, -1, ends[1], self}, .fd_count = 5});
    if (child == 0) {
        prctl(PR_SET_NAME, "ferry-keeper");
        helper_ignore_signals();
        supervisor_defer_termination(true);
        log_open(-1, LOG_LEVEL_ERROR);
        supervisor_run(HELPER_SOCKET, task);
        _exit(0);
    }
    close(ends[1]);
    if (child < 0) {
        close(ends[0]);
        return error_set_errno(err, -child, "cannot start ferry-keeper");
    }
    fcntl(ends[0], F_SETFL, O_NONBLOCK);
    *supervisor = ends[0];
    return 0;
}

int supervisor_hold_macvtaps(int supervisor, const struct machine_config *config,
                             const struct machine_files *files, struct error *err)
{
    const uint8_t message = SUPERVISOR_MACVTAP;
    for (unsigned i = 0; i < config->net_count; i++) {
        const int fd = files->net_fds[i][0];
        uint8_t unused[6] = {0x02}; // a local address
        if (config->nets[i].kind != NET_MACVTAP)
            continue;
        int r = random_bytes(unused + 1, sizeof(unused) - 1);
        if (!r)
            r = helper_send(supervisor, &message, sizeof(message), fd);
        if (r)
            return error_set_errno(err, -r, "cannot pass a macvtap device to the supervisor");
        r = macvtap_set_address(config->nets[i].interface, fd, unused, err);
        if (r)
            return r;
    }
    return 0;
}

int supervisor_switch_macvtaps(int supervisor, const struct machine_config *config,
                               struct error *err)
{
    if (!supervisor_has_macvtaps(config))
        return 0;
    supervisor_notify(supervisor, SUPERVISOR_SWITCH);
    return supervisor_await_answer(supervisor, err);
}

void supervisor_notify(int supervisor, enum supervisor_report report)
{
    const uint8_t message = (uint8_t)report;
    if (supervisor >= 0)
        helper_send(supervisor, &message, sizeof(message), -1);
}

int supervisor_await_answer(int supervisor, struct error *err)
{
    struct error answer;
    poll(&(struct pollfd){.fd = supervisor, .events = POLLIN}, 1, ANSWER_MS);
    if (recv(supervisor, &answer, sizeof(answer), MSG_DONTWAIT) != sizeof(answer))
        return error_set(err, EIO, "the machine's supervisor (ferry-keeper) isn't responding");
    if (answer.code)
        *err = answer;
    return -answer.code;
}

bool supervisor_await(int supervisor)
{
    if (supervisor < 0)
        return true;
    poll(&(struct pollfd){.fd = supervisor, .events = POLLIN}, 1, REMOVAL_MS);
    const bool is_kept = supervisor_receive(supervisor) == SUPERVISOR_KEPT;
    close(supervisor);
    return !is_kept;
}
