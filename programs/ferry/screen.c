// ferry screen: a Unix socket for VNC viewers. Each viewer gets a process that finds the machine
// anew. So a viewer can connect again after a restart or a migration. A viewer that comes
// over TCP gets one more process, which asks for the password and then uses that socket.
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/signalfd.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/control/descriptor_message.h"
#include "base/control/local_socket.h"
#include "base/net/byte_pump.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "host/machines/host_path.h"
#include "migrate/channel.h"
#include "programs/ferry/access/screen_link.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "vmm/screen/vnc_login.h"

// TigerVNC's viewer. Other programs that are called vncviewer don't support Unix sockets.
static const char viewer_program[] = "xtigervncviewer";

struct screen_options {
    struct common_options common;
    const char *socket, *listen, *password_file;
    struct vnc_login login;
};

enum { LOGINS_LIMIT = 32 };

// A TCP connection.
struct screen_login {
    struct helper_child helper;
    struct channel_address peer;
};

struct screen_server {
    const struct subcommand *command;
    struct screen_options *options;
    int listener, tcp_listener; // the second is -1 without --listen
    struct channel_address address;
    pid_t viewer; // the viewer that the command has started; 0 for none
    struct screen_login logins[LOGINS_LIMIT];
    int admitted[2]; // login helpers send connections to the second socket
};

// Opens the screen once, so that the user learns immediately if it is unavailable.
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
    const struct byte_pump_end ends[2] = {{.in = viewer, .out = viewer}, {.in = fd, .out = fd}};
    byte_pump_run(ends, -1);
    _exit(STATUS_OK);
}

// Serves one viewer, in a child process that exits with its parent. Closes `viewer`.
static void screen_add_viewer(struct screen_server *s, int viewer)
{
    if (viewer < 0)
        return;
    const struct process_spawn child = {
        .fds = {-1, -1, STDERR_FILENO, viewer}, .fd_count = 4, .death_signal = SIGKILL};
    if (process_fork(&child) == 0)
        screen_serve_viewer(s->command, &s->options->common, STDERR_FILENO + 1);
    close(viewer);
}

static void screen_accept_admitted(struct screen_server *s)
{
    char byte;
    int viewer = -1;
    descriptor_message_receive(s->admitted[0], &byte, 1, &viewer, MSG_DONTWAIT);
    screen_add_viewer(s, viewer);
}

static struct screen_login *screen_find_login(struct screen_server *s, pid_t process)
{
    for (unsigned i = 0; i < LOGINS_LIMIT; i++)
        if (s->logins[i].helper.pid == process)
            return &s->logins[i];
    return NULL;
}

static void screen_report_login(const struct screen_login *login, const struct error *err)
{
    char text[sizeof(login->peer.text)];
    channel_address_format(&login->peer, text, sizeof(text));
    fprintf(stderr, "ferry screen: viewer %s: %s\n", text, err->message);
}

static void screen_accept_tcp(struct screen_server *s)
{
    struct channel_address peer = {.length = sizeof(peer.address), .tls = s->address.tls};
    struct error err = {0};
    auto_close int viewer =
        accept4(s->tcp_listener, (struct sockaddr *)&peer.address, &peer.length, SOCK_CLOEXEC);
    struct screen_login *login = screen_find_login(s, 0);
    if (viewer < 0 || !login)
        return;
    login->peer = peer;
    if (vnc_login_start(&s->options->login, viewer, s->admitted[1], &login->helper, &err) != 0)
        screen_report_login(login, &err);
}

// Reaps a child that has exited. Returns its ID, or 0 if there is none.
static pid_t screen_reap(struct screen_server *s)
{
    siginfo_t exited = {0};
    struct error err = {0};
    if (waitid(P_ALL, 0, &exited, WEXITED | WNOHANG | WNOWAIT) != 0 || !exited.si_pid)
        return 0;
    struct screen_login *login = screen_find_login(s, exited.si_pid);
    if (!login)
        return waitpid(exited.si_pid, NULL, 0);
    if (helper_child_wait(&login->helper, &err) != 0)
        screen_report_login(login, &err);
    helper_child_close(&login->helper);
    return exited.si_pid;
}

// Serves viewers until a signal arrives, or until the command's own viewer has exited.
static int screen_serve(struct screen_server *s, struct error *err)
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
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, s->admitted) < 0)
        return error_set_errno(err, errno, "cannot wait for viewers");
    struct pollfd states[] = {{.fd = s->listener, .events = POLLIN},
                              {.fd = fd, .events = POLLIN},
                              {.fd = s->tcp_listener, .events = POLLIN},
                              {.fd = s->admitted[0], .events = POLLIN}};
    for (;;) {
        for (pid_t child; (child = screen_reap(s)) > 0;)
            if (child == s->viewer)
                return 0;
        if (fd < 0 || poll(states, 4, -1) < 0)
            return error_set_errno(err, errno, "cannot wait for viewers");
        if (states[1].revents && read(fd, &info, sizeof(info)) > 0 && info.ssi_signo != SIGCHLD)
            return 0;
        if (states[0].revents)
            screen_add_viewer(s, local_socket_accept(s->listener));
        if (states[2].revents)
            screen_accept_tcp(s);
        if (states[3].revents)
            screen_accept_admitted(s);
    }
}

// ---- where viewers connect ----

static void screen_print_tcp(const struct screen_server *s)
{
    const struct screen_options *o = s->options;
    char text[sizeof(s->address.text)];
    channel_address_format(&s->address, text, sizeof(text));
    printf("Serving the screen of '%s' on %s%s. Press Ctrl-C to stop.\n", o->common.arguments[0],
           strstr(text, "//") + 2, s->address.tls ? " with TLS" : "");
    if (!o->password_file)
        printf("Password: %s\n", o->login.password);
}

static int screen_listen(struct screen_server *s, const char *path, struct error *err)
{
    const struct screen_options *o = s->options;
    const char *const arguments[] = {viewer_program, path, NULL};
    struct error ignored = {0};
    auto_close int listener = local_socket_listen(path, err);
    if (listener < 0)
        return listener;
    s->listener = listener;
    if (o->listen)
        screen_print_tcp(s);
    else if (o->socket || !getenv("DISPLAY") ||
             program_check_installed(viewer_program, "tigervnc-viewer", &ignored) ||
             program_start(arguments, -1, -1, -1, &s->viewer))
        printf("Serving the screen of '%s' on %s. Press Ctrl-C to stop.\n"
               "With TigerVNC (tigervnc-viewer):  vncviewer %s\n"
               "From another computer:            ssh -L 5900:%s HOST, then VNC to localhost\n"
               "To use a TCP port instead:        --listen 5900\n"
               "%s",
               o->common.arguments[0], path, path, path,
               o->socket ? "" : "To use a fixed path:              --socket PATH\n");
    fflush(stdout);
    int r = screen_serve(s, err);
    unlink(path);
    return r;
}

static bool screen_is_loopback(const struct channel_address *address)
{
    const struct sockaddr_in *four = (const struct sockaddr_in *)&address->address;
    const struct sockaddr_in6 *six = (const struct sockaddr_in6 *)&address->address;
    return address->address.ss_family == AF_INET
               ? ntohl(four->sin_addr.s_addr) >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET
               : IN6_IS_ADDR_LOOPBACK(&six->sin6_addr);
}

// Returns 0, or the exit status.
static int screen_check_options(struct screen_server *s)
{
    const struct screen_options *o = s->options;
    const char *colon = o->socket ? strrchr(o->socket, ':') : NULL;
    const char *port = colon ? colon + 1 : o->socket;
    struct error err = {0};
    char text[2 * sizeof(s->address.text)];
    if (port && *port && !port[strspn(port, "0123456789")] && !strchr(o->socket, '/'))
        return options_usage_error(s->command, "--socket expects a path. For TCP, use --listen %s",
                                   o->socket);
    if (!o->listen && (o->password_file || o->login.certificate || o->login.key))
        return options_usage_error(s->command, "password and TLS options require --listen");
    if (!o->login.certificate != !o->login.key)
        return options_usage_error(s->command, "--tls-cert and --tls-key must be used together");
    if (!o->listen)
        return 0;
    snprintf(text, sizeof(text), "%s://%s%s", o->login.key ? "tls" : "tcp",
             strchr(o->listen, ':') ? "" : "127.0.0.1:", o->listen);
    if (channel_address_parse(text, true, &s->address, &err) < 0)
        return options_usage_error(
            s->command, "invalid --listen value '%s': expected PORT or ADDRESS:PORT", o->listen);
    if (!s->address.tls && !screen_is_loopback(&s->address))
        return options_usage_error(s->command,
                                   "refusing to listen on %s without TLS because that would expose "
                                   "the screen and keystrokes. Add --tls-cert and --tls-key",
                                   o->listen);
    return 0;
}

static int screen_open_tcp(struct screen_server *s, struct error *err)
{
    int r = vnc_login_prepare(&s->options->login, s->options->password_file, err);
    int fd = r < 0 ? r : channel_listen(&s->address, err);
    if (fd < 0)
        return fd;
    setsockopt(fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &(int){0},
               sizeof(int)); // the server speaks first
    fcntl(fd, F_SETFL, O_NONBLOCK);
    s->tcp_listener = fd;
    return 0;
}

static int screen_run(const struct subcommand *command, void *values, struct error *err)
{
    struct screen_options *o = values;
    struct screen_server server = {.command = command, .options = o, .tcp_listener = -1};
    char directory[] = "/tmp/ferry-screen.XXXXXX", path[sizeof(directory) + 4];
    int r = screen_check_options(&server);
    if (r == 0 && o->socket)
        r = host_path_check_socket(o->socket, o->common.runtime_dir, err);
    if (r == 0)
        r = command_run_on_machines(command, &o->common);
    if (r == 0 && o->listen)
        r = screen_open_tcp(&server, err);
    if (r)
        return r;
    if (o->socket)
        return screen_listen(&server, o->socket, err);
    if (!mkdtemp(directory))
        return error_set_errno(err, errno, "cannot create a directory in /tmp");
    snprintf(path, sizeof(path), "%s/vnc", directory);
    r = screen_listen(&server, path, err);
    rmdir(directory);
    return r;
}

static const struct option_spec options[] = {
    TEXT_OPTION(
        "socket", "PATH", struct screen_options, socket,
        "Listen on this Unix socket instead of opening a viewer (default: a new socket in /tmp)"),
    TEXT_OPTION("listen", "[ADDRESS:]PORT", struct screen_options, listen,
                "Listen on a password-protected TCP port; non-loopback addresses require TLS",
                .letter = 'l'),
    TEXT_OPTION("password-file", "FILE", struct screen_options, password_file,
                "Read the 8-character VNC password from FILE (default: generate and print one)"),
    TEXT_OPTION("tls-cert", "FILE", struct screen_options, login.certificate,
                "TLS certificate (PEM)"),
    TEXT_OPTION("tls-key", "FILE", struct screen_options, login.key, "Private key for --tls-cert"),
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};
const struct subcommand command_screen = {
    .name = "screen",
    .arguments = "NAME",
    .summary = "Open a machine's screen in a VNC viewer",
    .details = "On a desktop with TigerVNC installed, the viewer opens automatically. Otherwise, "
               "ferry prints an address and waits for viewers to connect. The socket is accessible "
               "only to the current user.",
    .examples = "# Open a VNC viewer\n"
                "ferry screen web\n"
                "# Wait for viewers on a local port\n"
                "ferry screen web --listen 5900\n",
    .options = options,
    OPTION_VALUES(struct screen_options),
    .machines = &(const struct machine_command){.need = NEED_GUEST, .on_link = screen_try},
    .act = screen_run,
};
