#include "host/machines/machine_kill.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>

#include "base/cleanup.h"
#include "host/machines/machine_client.h"
#include "vmm/recorded_process.h"

enum { ANSWER_MS = 5000, END_MS = 60000 }; // a busy host can take a long time to free memory

static int kill_by_signal(const struct runtime_dir *dir, int process, pid_t pid, const char *name,
                          struct error *err)
{
    runtime_dir_note_stop_request(dir, name); // the process can't record why it exits
    if (syscall(SYS_pidfd_send_signal, process, SIGKILL, NULL, 0) != 0 && errno != ESRCH)
        return error_set_errno(err, errno, "cannot kill unresponsive machine '%s' (PID %d)", name,
                               (int)pid);
    fprintf(stderr, "warning: '%s' wasn't responding, so process %d was killed\n", name, (int)pid);
    return 0;
}

// Kills a process that doesn't answer. The pidfd is opened before the lock is checked again:
// otherwise the signal could hit another process that got the same pid after the machine stops.
static int kill_process(const struct runtime_dir *dir, const char *name, struct error *err)
{
    pid_t pid;
    auto_close int process = machine_client_open_process(dir, name, &pid);
    if (process < 0)
        return error_set(err, ESRCH, "'%s' isn't responding and its PID is unknown", name);
    return runtime_dir_may_run(dir, name) ? kill_by_signal(dir, process, pid, name, err) : 0;
}

static int kill_report_delay(const char *name, struct error *err)
{
    return error_set(err, ETIMEDOUT, "'%s' was killed, but its process hasn't exited yet", name);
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
    if (r && r != -ECONNRESET) // the machine may have stopped on its own
        return r;
    return machine_client_await_end(dir, name, END_MS) ? 0 : kill_report_delay(name, err);
}

// A hostile process can refuse, or only pretend to exit. So the process is killed with a signal if
// it doesn't exit.
int kill_machine(const struct runtime_dir *dir, const char *name, struct error *err)
{
    pid_t pid = 0;
    auto_close int process = recorded_process_open(dir, name, &pid);
    int r = kill_by_socket(dir, name, err);
    if (process < 0 && r == -EHOSTUNREACH)
        process = recorded_process_open_unreachable(dir, name, &pid);
    if (!recorded_process_outlasts(process, r == -EHOSTUNREACH ? 0 : ANSWER_MS))
        return r;
    *err = (struct error){0};
    r = kill_by_signal(dir, process, pid, name, err);
    return !r && recorded_process_outlasts(process, END_MS) ? kill_report_delay(name, err) : r;
}
