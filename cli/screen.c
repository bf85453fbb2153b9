// ferry screen: a Unix socket for VNC viewers. Each viewer gets a process that finds the machine
// anew. So a viewer can connect again after a restart or a migration.
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/control/local_socket.h"
#include "base/net/byte_relay.h"
#include "base/run_program.h"
#include "cli/access/screen_link.h"
#include "cli/command.h"
#include "cli/commands.h"

// TigerVNC's. Other programs that are called vncviewer don't know Unix sockets.
static const char viewer_program[] = "xtigervncviewer";

struct screen_options {
    struct common_options common;
    const char *socket;
};

// Opens the screen once, so that the user learns at once why it isn't possible.
static int screen_try(struct machine_link *link, void *opaque, struct error *err)
{
    auto_close int fd = screen_link_vnc(link, err);
    return fd < 0 ? fd : 0;
}

static void screen_serve_viewer(const struct subcommand *command, struct common_options *common,
                                int viewer)
{
    struct machine_link link;
    struct error err = {0};
    int r = machine_link_open(&link, common, common->arguments[0], &err);
    int fd = r ? r : screen_link_vnc(&link, &err);
    if (fd < 0)
        _exit(command_fail(command, &err));
    const struct byte_relay_end ends[2] = {{.in = viewer, .out = viewer}, {.in = fd, .out = fd}};
    byte_relay_run(ends, -1);
    _exit(STATUS_OK);
}

static void screen_accept(const struct subcommand *command, struct common_options *common,
                          int listener)
{
    auto_close int viewer = local_socket_accept(listener);
    pid_t parent = getpid();
    if (viewer < 0 || fork() != 0)
        return;
    close(listener);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent)
        _exit(STATUS_OK);
    screen_serve_viewer(command, common, viewer);
}

// Serves viewers until a signal arrives, or until the process `viewer` has ended (0 for none).
static int screen_serve(const struct subcommand *command, struct common_options *common,
                        int listener, pid_t viewer, struct error *err)
{
    struct signalfd_siginfo info;
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGINT);
    sigaddset(&signals, SIGTERM);
    sigaddset(&signals, SIGHUP);
    sigaddset(&signals, SIGCHLD);
    sigprocmask(SIG_BLOCK, &signals, NULL);
    auto_close int fd = signalfd(-1, &signals, SFD_CLOEXEC);
    struct pollfd states[] = {{.fd = listener, .events = POLLIN}, {.fd = fd, .events = POLLIN}};
    for (;;) {
        for (pid_t child; (child = waitpid(-1, NULL, WNOHANG)) > 0;)
            if (child == viewer)
                return 0;
        if (fd < 0 || poll(states, 2, -1) < 0)
            return error_set_errno(err, errno, "waiting for viewers");
        if (states[1].revents && read(fd, &info, sizeof(info)) > 0 && info.ssi_signo != SIGCHLD)
            return 0;
        if (states[0].revents)
            screen_accept(command, common, listener);
    }
}

static int screen_listen(const struct subcommand *command, struct screen_options *o,
                         const char *path, struct error *err)
{
    const char *const arguments[] = {viewer_program, path, NULL};
    struct error ignored = {0};
    pid_t viewer = 0;
    auto_close int listener = local_socket_listen(path, err);
    if (listener < 0)
        return listener;
    if (o->socket || !getenv("DISPLAY") ||
        program_check_installed(viewer_program, "tigervnc-viewer", &ignored) ||
        program_start(arguments, -1, -1, -1, &viewer)) {
        printf(
            "The screen of '%s' is at %s, until you press Ctrl-C.\n"
            "With TigerVNC (tigervnc-viewer):  vncviewer %s\n"
            "From another computer:            ssh -L 5900:%s HOST, and VNC to localhost there\n",
            o->common.arguments[0], path, path, path);
        fflush(stdout);
    }
    int r = screen_serve(command, &o->common, listener, viewer, err);
    unlink(path);
    return r;
}

static int screen_run(const struct subcommand *command, void *values, struct error *err)
{
    struct screen_options *o = values;
    char directory[] = "/tmp/ferry-screen.XXXXXX", path[sizeof(directory) + 4];
    int r = command_run_on_machines(command, &o->common);
    if (r)
        return r;
    if (o->socket)
        return screen_listen(command, o, o->socket, err);
    if (!mkdtemp(directory))
        return error_set_errno(err, errno, "making a directory in /tmp");
    snprintf(path, sizeof(path), "%s/vnc", directory);
    r = screen_listen(command, o, path, err);
    rmdir(directory);
    return r;
}

static const struct option_spec options[] = {
    {.name = "socket",
     .kind = OPTION_TEXT,
     .offset = offsetof(struct screen_options, socket),
     .argument = "PATH",
     .help = "wait for viewers at this Unix socket, and start none (a new one in /tmp)"},
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};
const struct subcommand command_screen = {
    .name = "screen",
    .arguments = "NAME",
    .summary = "shows a machine's screen in a VNC viewer",
    .details = "On a desktop with TigerVNC, the command opens its viewer. Otherwise it prints "
               "where viewers\n"
               "can connect, and waits for them. Only this user can use the socket.",
    .options = options,
    OPTION_VALUES(struct screen_options),
    .machines = &(const struct machine_command){.on_link = screen_try},
    .act = screen_run,
};
