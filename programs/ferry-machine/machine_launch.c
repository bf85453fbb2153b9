#include "programs/ferry-machine/machine_launch.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/options.h"
#include "host/machines/incoming_check.h"
#include "host/machines/machine_scope.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/machines/supervisor.h"
#include "host/rename/machine_rename.h"
#include "host/snapshots/snapshots.h"
#include "programs/ferry-machine/machine_process.h"
#include "vmm/config/machine_size.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/qcow2/backing_record.h"

// A trial gets more time than its slowest helper may take to start. Its helpers exit immediately.
enum { TRIAL_LIMIT_SECONDS = 150, TRIAL_HELPERS_SECONDS = 5 };

// ---- in a new process ----

// The child sends this report to its parent. Both run the same program, so the layout matches.
struct start_report {
    int status;
    char name[NAME_LIMIT + 1];
    struct error err;
    char untried[TRIAL_UNTRIED_SIZE];
};

// `trial` is NULL for a real start.
static void start_report_send(int *fd, int status, const char *name,
                              const struct machine_trial *trial, const struct error *err)
{
    struct start_report report = {.status = status, .err = *err};
    snprintf(report.name, sizeof(report.name), "%s", name);
    if (trial)
        memcpy(report.untried, trial->untried, sizeof(report.untried));
    // The starter may have exited already. That must not stop the machine.
    signal(SIGPIPE, SIG_IGN);
    if (write(*fd, &report, sizeof(report)) < 0)
        log_debug("the command that started the machine already exited");
    close(*fd);
    *fd = -1;
}

static void on_detached_start(void *opaque, const char *name)
{
    const struct error none = {0};
    // From here on no path is opened by name. Leave the current directory, so that its file system
    // can be unmounted.
    if (chdir("/") != 0)
        log_debug("chdir() failed: keeping the current working directory");
    start_report_send(opaque, STATUS_OK, name, NULL, &none);
}

// Runs in the child and becomes the machine. The only descriptors that it keeps from the caller are
// the report's pipe, the snapshot, the record of migrations and the observer's socket.
static int run_detached(struct machine_config *config, struct start_request *request, int report_fd)
{
    // The report's pipe gets the first descriptor, the others the next ones. ASIDE_FD keeps them
    // out of the way until the pipe has its number.
    enum { KEPT_FD = 3, ASIDE_FD = 200 };
    int report = KEPT_FD;
    struct error err = {0};
    if (request->snapshot)
        snapshot_move_fd(request->snapshot, ASIDE_FD);
    int *const kept[] = {&request->record, &request->observer, NULL};
    for (int *const *fd = kept; *fd; fd++)
        if (**fd)
            **fd = fcntl(**fd, F_DUPFD_CLOEXEC, ASIDE_FD);
    int null_fd = open("/dev/null", O_RDWR);
    dup2(null_fd, STDIN_FILENO);
    dup2(null_fd, STDOUT_FILENO);
    dup2(null_fd, STDERR_FILENO);
    dup2(report_fd, KEPT_FD);
    fcntl(KEPT_FD, F_SETFD, FD_CLOEXEC);
    int first_unused = KEPT_FD + 1;
    if (request->snapshot)
        snapshot_move_fd(request->snapshot, first_unused++);
    for (int *const *fd = kept; *fd; fd++)
        if (**fd)
            **fd = dup3(**fd, first_unused++, O_CLOEXEC);
    close_range((unsigned)first_unused, ~0U, 0);
    request->started = on_detached_start;
    // `request` isn't used after machine_process_run() returns, so it can point to a local
    // variable.
    // cppcheck-suppress autoVariables
    request->opaque = &report;
    if (request->trial)
        alarm(TRIAL_LIMIT_SECONDS);
    int status = machine_process_run(config, request, &err);
    if (report >= 0)
        start_report_send(&report, status, config->name, request->trial, &err);
    return status;
}

// Waits for the report. The pipe closes when the child has sent it, or dies.
static int await_report(int fd, pid_t child, const struct start_request *request, int failure,
                        struct error *err)
{
    struct start_report report;
    const ssize_t n = TEMP_FAILURE_RETRY(read(fd, &report, sizeof(report)));
    if (n != sizeof(report)) {
        int how = 0;
        waitpid(child, &how, 0);
        if (request->trial && WIFSIGNALED(how) && WTERMSIG(how) == SIGALRM)
            error_set(err, ETIMEDOUT,
                      "timed out starting the machine. Check that its storage is responding");
        else if (WIFSIGNALED(how))
            error_set(err, EIO, "the machine process was killed by signal %d", WTERMSIG(how));
        else
            error_set(err, EIO, "the machine process exited unexpectedly");
        return failure;
    }
    if (request->trial)
        memcpy(request->trial->untried, report.untried, sizeof(report.untried));
    if (report.status != STATUS_OK)
        *err = report.err;
    else if (request->started)
        request->started(request->opaque, report.name);
    return report.status;
}

// Waits for a trial's process and for its helpers, of which this process is the subreaper. The real
// start may need the ports and locks that they have opened.
static void machine_launch_await_trial(void)
{
    const struct timespec limit = {.tv_sec = TRIAL_HELPERS_SECONDS};
    sigset_t child_exited;
    sigemptyset(&child_exited);
    sigaddset(&child_exited, SIGCHLD);
    sigprocmask(SIG_BLOCK, &child_exited, NULL);
    for (pid_t exited; (exited = waitpid(-1, NULL, WNOHANG | __WALL)) >= 0;)
        if (!exited && sigtimedwait(&child_exited, NULL, &limit) < 0 && errno == EAGAIN)
            return;
}

// A detached process can't print notes or warnings, so checksums are computed before the fork. The
// machine repeats the check under its locks, and reports any error.
static void machine_launch_record_backing(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (config->disks[i].backing[0])
            backing_record_check_disk(&config->disks[i], BACKING_CREATE, &(struct error){0});
}

int machine_launch(struct machine_config *config, struct start_request *request, struct error *err)
{
    int ends[2], failure = start_failure_status(config);
    const struct machine_lease_params *lease = request->lease;
    // This process was started late. The cluster may have given up this start long ago.
    if (lease && lease->begin_until_ns && clock_boottime_ns() >= lease->begin_until_ns) {
        error_set(err, ETIMEDOUT,
                  "the host's cluster lease expired before the machine could start");
        return failure;
    }
    if (request->command)
        return machine_process_run(config, request, err);
    if (!request->trial && !request->incoming && !request->snapshot)
        machine_launch_record_backing(config);
    if (pipe2(ends, O_CLOEXEC) != 0) {
        error_set_errno(err, errno, "cannot create a pipe");
        return failure;
    }
    // Ctrl-C reaches this process, too. The starter stops the machine then, and must learn that it
    // runs.
    static const int stops[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT};
    for (size_t i = 0; request->awaits_client && i < sizeof(stops) / sizeof(stops[0]); i++)
        signal(stops[i], SIG_IGN);
    if (request->trial)
        prctl(PR_SET_CHILD_SUBREAPER, 1);
    fflush(NULL);
    pid_t child = fork();
    if (child == 0) {
        // A session of its own has no terminal, and gets none of the signals that a terminal sends.
        setsid();
        _exit(run_detached(config, request, ends[1]));
    }
    if (child < 0)
        error_set_errno(err, errno, "cannot start a process");
    close(ends[1]);
    int status = child < 0 ? failure : await_report(ends[0], child, request, failure, err);
    close(ends[0]);
    if (request->trial)
        machine_launch_await_trial();
    return status;
}

// ---- where the machine comes from ----

int machine_launch_with_command(struct machine_config *config, struct start_request *request,
                                struct error *err)
{
    struct saved_command command;
    // With `awaits_client`, the caller runs a command itself, as `ferry run` does in a cached boot.
    if (request->no_command || request->offline || request->command || request->awaits_client)
        return machine_launch(config, request, err);
    int r = saved_command_read_for(request->runtime_dir, config, &command, err);
    if (r && request->snapshot) { // the memory is worth more than the command
        fprintf(stderr, "warning: resuming '%s' without its command: %s\n", config->name,
                err->message);
        *err = (struct error){0};
        saved_command_free(&command);
        return machine_launch(config, request, err);
    }
    if (!r && command.arguments && !command.is_prepared)
        fprintf(stderr,
                "warning: booting '%s' without its command because the first run stopped before "
                "--setup and --in finished\n",
                config->name);
    request->awaits_client = command.is_prepared;
    saved_command_free(&command);
    if (!r && request->awaits_client)
        r = machine_scope_enter(request->runtime_dir, config, err);
    const int status = r ? STATUS_FAILED : machine_launch(config, request, err);
    if (status != STATUS_OK || !request->awaits_client)
        return status;
    return saved_command_start(request->runtime_dir, config->name, err) ? STATUS_FAILED : STATUS_OK;
}

int machine_launch_saved(const char *name, struct start_request *request, struct error *err)
{
    struct machine_config config = {0};
    request->save = request->again = true;
    // An interrupted restore may still change the configuration.
    int r = request->record
                ? 0
                : snapshot_restore_recover(SNAPSHOTS_OF(request->runtime_dir, name), err);
    if (!r)
        r = saved_machine_read(request->runtime_dir, name, &config, err);
    if (!r)
        supervisor_choose_size(&config);
    if (!r && request->snapshot) // a saved configuration has no boot size
        r = machine_size_resume(&config, snapshot_config(request->snapshot), err);
    // The machine's process checks this again, when no other process can start the machine. But by
    // then the logs of the previous run no longer exist.
    if (!r && !request->force)
        r = machine_location_require(request->runtime_dir, name, NEED_START, err);
    if (!r && config.temporary && saved_machine_is_held(request->runtime_dir, name)) {
        config.temporary = false; // if the disk is too full to save that, the hold still applies
        saved_machine_write(request->runtime_dir, &config, &(struct error){0});
    }
    if (!r && request->offline && config.temporary)
        r = error_set(
            err, EINVAL,
            "cannot migrate '%s' offline: it was created with --rm and is removed when it stops",
            name);
    cpu_settings_note_removed_backend(&config.cpu_time);
    int status = r ? STATUS_FAILED : machine_launch_with_command(&config, request, err);
    machine_config_free(&config);
    return status;
}

// Copies the requested configuration to `record`, and checks that the migration stream matches it.
static int machine_launch_read_request(const struct start_request *request,
                                       struct machine_offer *offer, struct machine_config *record,
                                       struct error *err)
{
    int r = machine_config_copy(record, request->requested, err);
    if (r || config_origin_is_trusted(request->origin))
        return r ? r : machine_offer_confirm(offer, record, err);
    return uuid_equal(&offer->uuid, &record->uuid)
               ? 0
               : error_set(err, EPERM,
                           "the source sent a different machine from the one it announced");
}

// A name that the source alone has chosen must not belong to another machine. Users would mistake
// the incoming machine for the existing one.
static int machine_launch_check_name(const struct start_request *request, const char *name,
                                     bool is_known, const char *command, struct error *err)
{
    if (request->name || request->lease || is_known)
        return 0;
    if (!name_is_free(name) && !request->force)
        return error_set(
            err, EPERM,
            "name '%s' is reserved for cluster machines. Pass a different NAME to `ferry %s`", name,
            command);
    if (!saved_machine_has_directory(request->runtime_dir, name))
        return 0;
    return request->incoming
               ? incoming_check_refuse_name(request->runtime_dir, name,
                                            "pass a different name to `ferry receive`", err)
               : saved_machine_refuse_name(request->runtime_dir, name, err);
}

// A cluster names the disks to copy by their positions in its record. If the positions differ, a
// wrong disk would be replaced, or the only copy of a disk would stay behind as an old copy.
static int machine_launch_check_copies(const struct start_request *request,
                                       const struct machine_config *config, struct error *err)
{
    const struct machine_config *record = &request->grants->devices;
    for (unsigned i = 0; i < record->disk_count; i++) {
        const struct disk_config *disk = &record->disks[i], *sent = &config->disks[i];
        bool fits = i < config->disk_count
                        ? sent->number == disk->number && sent->read_only == disk->read_only
                        : disk->read_only;
        if (request->lease->new_disks & 1u << i && !fits)
            return error_set(
                err, EPERM,
                "disk%u can't be copied because the attached disks don't match the machine's "
                "configuration. If the guest ejected a disk, use `ferry vm restart`",
                disk->number);
    }
    return 0;
}

// An option for a device that the machine doesn't have is probably meant for another of its
// devices.
static int machine_launch_check_options(const struct machine_config *options,
                                        const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < options->disk_count; i++)
        if (!machine_config_find_disk(config, options->disks[i].number))
            return error_set(err, ENODEV, "invalid --disk: the machine has no disk%u",
                             options->disks[i].number);
    for (unsigned i = 0; i < options->net_count; i++)
        if (options->nets[i].kind != NET_NONE &&
            !machine_config_find_net(config, options->nets[i].number))
            return error_set(err, ENODEV, "invalid --net: the machine has no NIC named net%u",
                             options->nets[i].number);
    return options->vsock.socket && !config->vsock.socket
               ? error_set(err, ENODEV, "cannot use --vsock: the machine has no vsock device")
               : 0;
}

// Renaming the old copy turns a return under another name into an ordinary return.
static int machine_launch_prepare_name(struct start_request *request,
                                       const struct machine_config *config, const char *command,
                                       struct error *err)
{
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, request->runtime_dir, err);
    if (r)
        return r;
    r = runtime_dir_await_receiver(&dir, config->name, err);
    char old[NAME_LIMIT + 1] = "";
    if (!r && !request->lease)
        r = incoming_check_find_copy(&dir, request->runtime_dir, config, old, err);
    runtime_dir_close(&dir);
    if (r || !*old || strcmp(old, config->name) == 0)
        return r;
    r = machine_launch_check_name(request, config->name, false, command, err);
    if (!r)
        r = machine_rename_old_copy(request->runtime_dir, old, config->name, err);
    if (!r)
        strcpy(request->incoming_files.former_name, old);
    return r;
}

int machine_launch_admit(struct machine_config *config, struct start_request *request,
                         const char *origin, const char *command, struct error *err)
{
    struct machine_offer *offer = request->incoming
                                      ? &migration_target_description(request->incoming)->offer
                                      : snapshot_offer(request->snapshot);
    auto_config struct machine_config known = {0};
    bool is_requested = request->requested;
    if (request->origin && !is_requested && offer->has_host_settings)
        return error_set(
            err, EPERM,
            "cannot accept the machine because the source didn't send its restart policy or "
            "limits, which would be lost. Upgrade ferry on the source, or use `ferry receive`");
    int r = is_requested ? machine_launch_read_request(request, offer, &known, err) : 0;
    if (!r && request->incoming && request->lease)
        r = machine_launch_check_copies(request, config, err);
    if (r)
        return r;
    snprintf(config->name, sizeof(config->name), "%s", offer->name.unchecked);
    if (request->name)
        machine_config_rename(config, request->name);
    if (request->incoming && machine_launch_prepare_name(request, config, command, err))
        return -err->code;
    bool is_known = is_requested || (!request->lease &&
                                     saved_machine_read_same(request->runtime_dir, config, &known));
    // A machine that was temporary here may have become permanent on another host.
    known.temporary = known.temporary && is_requested;
    r = machine_launch_check_name(request, config->name, is_known, command, err);
    request->own_images = request->grants->config != NULL;
    const struct machine_config *record = request->own_images ? &request->grants->devices
                                          : is_known          ? &known
                                                              : NULL;
    grants_take_settings(record, config);
    // A configuration from this host is complete: the source can add nothing to it.
    if (!r && request->incoming && !request->own_images)
        r = incoming_files_choose(&request->incoming_files, request->grants,
                                  migration_target_description(request->incoming),
                                  request->runtime_dir, err);
    if (!r)
        r = grants_apply(request->grants, offer, record, config, origin, command, err);
    if (!r && !request->own_images && !request->origin)
        r = machine_launch_check_options(&request->grants->devices, config, err);
    if (!r && cpu_model_is_nested(config->cpu_model) &&
        !(record && cpu_model_is_nested(record->cpu_model)))
        log_warning("%s uses nested virtualization, which exposes more of this host's kernel",
                    origin);
    return r ? r : start_request_manage(config, request->lease, err);
}

// The cluster alone decides where its machines run, and the snapshot doesn't say whether this
// machine is still running. In a cluster, a machine's process has its UUID as its name. With
// --force, the copy becomes an independent machine.
static int check_snapshot_cluster(struct machine_config *config,
                                  const struct start_request *request, struct error *err)
{
    char uuid[UUID_TEXT_SIZE];
    const struct claim name = snapshot_offer(request->snapshot)->name;
    if (request->lease || strcmp(name.unchecked, uuid_format(&config->uuid, uuid)) != 0)
        return 0;
    if (!request->force)
        return error_set(err, EPERM,
                         "the snapshot belongs to a cluster machine that may still be running. To "
                         "restore it as a separate machine, pass --force");
    return uuid_generate_random(&config->uuid) ? error_set(err, EIO, "cannot generate a UUID") : 0;
}

int machine_launch_snapshot(const char *path, struct start_request *request, struct error *err)
{
    int r = snapshot_open(&request->snapshot, path, err);
    if (r)
        return STATUS_FAILED;
    struct machine_config *config = snapshot_config(request->snapshot);
    int status = STATUS_FAILED;
    // For a named snapshot, the restore has saved a configuration that matches the memory. The
    // configuration in the file was written by the machine's process, which must not choose files
    // of the host.
    if (request->again)
        status = machine_launch_saved(request->name, request, err);
    else if (check_snapshot_cluster(config, request, err) == 0 &&
             machine_launch_admit(config, request, "the snapshot", "restore", err) == 0)
        status = machine_launch(config, request, err);
    snapshot_close(request->snapshot);
    return status;
}
