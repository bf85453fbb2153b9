#include "programs/ferry/guest/background.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/options.h"
#include "base/process/run_program.h"
#include "programs/ferry/guest/stop_signals.h"

// A signal before the command's start ends the whole run, as it does without --detach.
static int background_await(pid_t child, int ready, struct error *err)
{
    struct pollfd fds[] = {{.fd = ready, .events = POLLIN}, {.fd = -1, .events = POLLIN}};
    char byte;
    int status = 0;
    if (stop_signals_begin(0, &(struct error){0}) == 0)
        fds[1].fd = stop_signals_fd();
    while (poll(fds, 2, -1) < 0 || !fds[0].revents) {
        if (!stop_signals_status() || fds[1].fd < 0)
            continue;
        kill(child, SIGTERM);
        fds[1].fd = -1;
    }
    if (read(ready, &byte, 1) == 1)
        return stop_signals_status();
    const int r = program_wait(child, &status);
    if (r)
        return error_set_errno(err, -r, "cannot wait for the background process");
    if (stop_signals_status())
        return stop_signals_status();
    return WIFEXITED(status) ? WEXITSTATUS(status) : STATUS_SIGNAL + WTERMSIG(status);
}

int background_detach(int *ready, struct error *err)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0)
        return error_set_errno(err, errno, "cannot create a pipe");
    auto_close int input = ends[0];
    fflush(NULL);
    const pid_t child = fork();
    const int code = errno;
    if (child == 0) {
        *ready = ends[1];
        return OPTIONS_GO;
    }
    close(ends[1]);
    return child < 0 ? error_set_errno(err, code, "cannot start a process")
                     : background_await(child, input, err);
}

// A caller's pipe or lock must not stay open. ferry's own descriptors are all close-on-exec.
static void background_close_inherited(void)
{
    auto_free char **names = directory_names(AT_FDCWD, "/proc/self/fd");
    for (char **name = names; name && *name; name++) {
        const int fd = (int)strtol(*name, NULL, 10);
        if (fd > STDERR_FILENO && fcntl(fd, F_GETFD) == 0)
            close(fd);
    }
}

void background_leave(int ready, int log)
{
    auto_close int null = open("/dev/null", O_RDWR | O_CLOEXEC);
    fflush(NULL);
    setsid();
    dup2(null, STDIN_FILENO);
    dup2(null, STDOUT_FILENO);
    dup2(log, STDERR_FILENO);
    background_close_inherited();
    (void)!chdir("/");
    (void)!write(ready, "", 1);
    close(ready);
}
