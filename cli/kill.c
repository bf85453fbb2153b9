// ferry kill
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "cli/cluster/vm.h"
#include "cli/command.h"
#include "cli/commands.h"
#include "cli/kill.h"
#include "cli/text/output.h"
#include "host/machines/saved_machine.h"
#include "vmm/recorded_process.h"

enum { ANSWER_MS = 5000, END_MS = 60000 }; // a busy host can take a long time to free memory

static int kill_by_signal(int process, pid_t pid, const char *name, struct error *err)
{
    if (syscall(SYS_pidfd_send_signal, process, SIGKILL, NULL, 0) != 0 && errno != ESRCH)
        return error_set_errno(err, errno, "'%s' doesn't answer; killing process %d", name,
                               (int)pid);
    fprintf(stderr, "warning: '%s' doesn't answer: its process %d was killed\n", name, (int)pid);
    return 0;
}

// Kills a process that doesn't answer. The pidfd is opened before the lock is checked again:
// otherwise the signal could hit another process that got the same pid after the machine's end.
static int kill_process(const struct runtime_dir *dir, const char *name, struct error *err)
{
    pid_t pid;
    auto_close int process = machine_client_open_process(dir, name, &pid);
    if (process < 0)
        return error_set(err, ESRCH, "'%s' doesn't answer and its process isn't known", name);
    return runtime_dir_is_alive(dir, name) == 1 ? kill_by_signal(process, pid, name, err) : 0;
}

static int kill_report_delay(const char *name, struct error *err)
{
    return error_set(err, ETIMEDOUT, "'%s' was killed, but its process hasn't ended yet", name);
}

static int kill_by_socket(const struct runtime_dir *dir, const char *name, struct error *err)
{
    struct control_client *client = NULL;
    int r = machine_client_connect(dir, name, ANSWER_MS, &client, err);
    if (!r)
        r = control_client_call(client, "kill", NULL, NULL, 0, ANSWER_MS, NULL, err);
    control_client_close(client);
    if (r == -ETIMEDOUT)
        r = kill_process(dir, name, err);
    if (r && r != -ECONNRESET) // the machine may have ended by itself
        return r;
    return machine_client_await_end(dir, name, END_MS) ? 0 : kill_report_delay(name, err);
}

// A hostile process can refuse, or only pretend to end. So the process is killed with a signal if
// it doesn't exit.
int kill_machine(const struct runtime_dir *dir, const char *name, struct error *err)
{
    pid_t pid = 0;
    auto_close int process = recorded_process_open(dir, name, &pid);
    int r = kill_by_socket(dir, name, err);
    if (!recorded_process_outlasts(process, ANSWER_MS))
        return r;
    *err = (struct error){0};
    r = kill_by_signal(process, pid, name, err);
    return !r && recorded_process_outlasts(process, END_MS) ? kill_report_delay(name, err) : r;
}

static int kill_one(const struct runtime_dir *dir, const char *name, void *opaque,
                    struct error *err)
{
    const struct common_options *common = opaque;
    int r = kill_machine(dir, name, err);
    // The machine has ended, but would be started again.
    if (saved_machine_stop_restarts(common->runtime_dir, name) && r == -ESRCH)
        r = 0;
    if (!r)
        output_ended(name, "killed", common->format);
    return r;
}

// The cluster would start the machine again, so set the desired state to stopped first.
int kill_cluster_machine(const struct common_options *common, const char *name, struct error *err)
{
    const struct vm_options o = {.common = *common};
    struct error ignored = {0};
    struct machine_link link;
    int r = vm_change(&o, name, "vm.stop", "stopped", err);
    // If this fails, the machine's host still shuts it down, and kills it after a timeout.
    if (!r && machine_link_open(&link, common, name, &ignored) == 0) {
        machine_link_call(&link, "kill", NULL, NULL, &ignored);
        machine_link_close(&link);
    }
    return r ? r : vm_await_state(&o, name, "stopped", false, err);
}

static int kill_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct common_options *common = opaque;
    int r = kill_cluster_machine(common, name, err);
    if (!r)
        output_ended(name, "killed", common->format);
    return r;
}

// Hints for options that users know from other tools.
static const struct option_hint hints[] = {
    {"-a", "use `ferry kill $(ferry ps -q)`"},
    {"--all", "use `ferry kill $(ferry ps -q)`"},
    {0},
};

const struct subcommand command_kill = {
    .name = "kill",
    .arguments = "NAME...",
    .summary = "ends machines at once, without a shutdown",
    .details = "A machine whose process doesn't answer within 5 seconds gets SIGKILL.",
    .examples = "ferry kill web\n",
    .options = options_common,
    .hints = hints,
    .machines = &(const struct machine_command){.here = kill_one, .in_cluster = kill_in_cluster},
};
