#include "programs/ferry/start_at_boot.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <syslog.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/process/process_spawn.h"
#include "base/retry.h"
#include "host/machines/saved_machine.h"
#include "host/machines/supervisor.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"

enum {
    RETRY_MINUTES = 60,
    FIRST_PAUSE_MS = 1000,
    LONGEST_PAUSE_MS = 30000,
    TURN_MS = 5000,          // a start that takes longer continues beside the next one
    LAST_REPORT_MS = 120000, // for such starts, at the end
    REPORT_FD = 3,
};

struct boot {
    const struct start_at_boot *request;
    struct runtime_dir dir;
    int reports[2];   // a pipe: each machine's process writes the exit status of its first attempt
    unsigned pending; // first attempts without a report
    int status;
};

// ---- the process for one machine ----

static void boot_report(int status)
{
    const uint8_t byte = (uint8_t)status;
    fflush(NULL);
    // The caller may wait for the end of the command's output.
    auto_close int null = open("/dev/null", O_WRONLY | O_CLOEXEC);
    dup2(null, STDOUT_FILENO);
    dup2(null, STDERR_FILENO);
    (void)!write(REPORT_FD, &byte, 1);
    close(REPORT_FD);
}

// Only a stop from now on ends the attempts. Fails while a backup holds the stopped machine.
static bool boot_forget_stop(const struct start_at_boot *request, const char *name)
{
    saved_machine_forget_stop(request->runtime_dir, name);
    return saved_migration_read(request->runtime_dir, name) != SAVED_STOPPED;
}

// Storage or an address may come later than this command.
static void boot_keep_trying(const struct start_at_boot *request, const char *name,
                             bool has_old_stop, struct error *err)
{
    struct retry retry = retry_begin(RETRY_MINUTES * 60000, FIRST_PAUSE_MS);
    retry.longest_pause_ns = LONGEST_PAUSE_MS * NSEC_PER_MSEC;
    while (retry_pause(&retry)) {
        if (has_old_stop)
            has_old_stop = !boot_forget_stop(request, name);
        if (has_old_stop)
            continue;
        if (!supervisor_may_restart(request->runtime_dir, name))
            return;
        *err = (struct error){0};
        if (request->start(request->opaque, name, err) == STATUS_OK)
            return;
        supervisor_announce_restart(request->runtime_dir, name, err);
    }
    syslog(LOG_DAEMON | LOG_ERR, "giving up on starting '%s': %s", name, err->message);
}

static _Noreturn void boot_start_machine(const struct start_at_boot *request, const char *name)
{
    struct error err = {0};
    signal(SIGPIPE, SIG_IGN); // the command doesn't wait for ever
    fcntl(REPORT_FD, F_SETFD, FD_CLOEXEC);
    const bool has_old_stop = !boot_forget_stop(request, name);
    const int status = request->start(request->opaque, name, &err);
    if (status != STATUS_OK) {
        command_fail(&command_start, &err);
        fprintf(stderr, "note: will keep trying to start '%s' for %d minutes\n", name,
                RETRY_MINUTES);
        supervisor_announce_restart(request->runtime_dir, name, &err);
    }
    boot_report(status);
    if (status != STATUS_OK)
        boot_keep_trying(request, name, has_old_stop, &err);
    _exit(0);
}

// ---- the command's process ----

static void boot_await_reports(struct boot *boot, int timeout_ms)
{
    struct pollfd reports = {.fd = boot->reports[0], .events = POLLIN};
    uint8_t status;
    while (boot->pending && poll(&reports, 1, timeout_ms) > 0 &&
           read(reports.fd, &status, 1) == 1) {
        boot->pending--;
        if (status != STATUS_OK)
            boot->status = STATUS_FAILED;
    }
}

static int boot_begin_start(struct boot *boot, const char *name, struct error *err)
{
    fflush(NULL);
    const pid_t child = process_fork(&(struct process_spawn){
        .fds = {-1, STDOUT_FILENO, STDERR_FILENO, boot->reports[1]}, .fd_count = REPORT_FD + 1});
    if (child == 0)
        boot_start_machine(boot->request, name);
    if (child < 0)
        return error_set_errno(err, -child, "cannot start a process for '%s'", name);
    // An earlier start that hangs must not cost each machine a whole turn.
    const unsigned earlier = boot->pending;
    boot->pending = 1;
    boot_await_reports(boot, TURN_MS);
    boot->pending += earlier;
    return 0;
}

// Starts the machine if its policy says so. A temporary machine, whose process exited when the host
// went down, is removed.
static int boot_follow_policy(struct boot *boot, const char *name,
                              const struct machine_config *config, struct error *err)
{
    const char *runtime_dir = boot->request->runtime_dir;
    const enum saved_migration migration = saved_migration_read(runtime_dir, name);
    if (migration == SAVED_CREATED)
        return 0;
    if (config->temporary && saved_machine_is_disposable(runtime_dir, name))
        return saved_machine_remove_whole(&boot->dir, runtime_dir, name, err);
    if (migration == SAVED_MIGRATED || migration == SAVED_ARRIVING ||
        !restart_policy_follows_boot(config->restart) ||
        (config->restart == RESTART_UNLESS_STOPPED && migration == SAVED_STOPPED))
        return 0;
    // Retrying can't resolve a doubt, so only report it.
    if (machine_location_require(runtime_dir, name, NEED_START, err) != 0)
        return -err->code;
    return boot_begin_start(boot, name, err);
}

static int boot_visit(const char *name, void *opaque)
{
    struct boot *boot = opaque;
    const char *runtime_dir = boot->request->runtime_dir;
    auto_config struct machine_config config = {0};
    struct error err = {0};
    if (runtime_dir_may_run(&boot->dir, name) || !saved_machine_exists(runtime_dir, name))
        return 0;
    int r = saved_machine_read(runtime_dir, name, &config, &err);
    if (!r)
        r = boot_follow_policy(boot, name, &config, &err);
    if (r)
        boot->status = command_fail(&command_start, &err);
    return 0; // still start the other machines
}

int start_at_boot(const struct start_at_boot *request, struct error *err)
{
    struct boot boot = {.request = request, .status = STATUS_OK};
    if (pipe2(boot.reports, O_CLOEXEC) != 0)
        return error_set_errno(err, errno, "cannot create a pipe");
    int r = runtime_dir_open(&boot.dir, request->runtime_dir, err);
    if (!r) {
        r = saved_machine_list(request->runtime_dir, boot_visit, &boot, err);
        runtime_dir_close(&boot.dir);
    }
    close(boot.reports[1]);
    boot_await_reports(&boot, LAST_REPORT_MS);
    close(boot.reports[0]);
    if (!r && boot.pending)
        r = error_set(err, ETIMEDOUT, "some machines are still starting (see `ferry ps -a`)");
    return r ? r : boot.status;
}
