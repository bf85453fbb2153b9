// ferry screen: a Unix socket for VNC viewers. Each viewer gets a process that finds the machine
// anew. So a viewer can connect again after a restart or a migration. A viewer that comes
// over TCP gets one more process, which asks for the password and then uses that socket.
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/control/local_socket.h"
#include "base/net/byte_relay.h"
#include "base/process/run_program.h"
#include "cli/access/screen_link.h"
#include "cli/access/vnc_login.h"
#include "cli/command.h"
#include "cli/commands.h"
#include "migrate/channel.h"

// TigerVNC's. Other programs that are called vncviewer don't know Unix sockets.
static const char viewer_program[] = "xtigervncviewer";

struct screen_options {
    struct common_options common;
    const char *socket, *listen, *password_file;
    struct vnc_login login;
};

enum { LOGINS_LIMIT = 32 };

struct screen_server {
    const struct subcommand *command;
    struct screen_options *options;
    const char *path;
    int listener, tcp_listener; // the second is -1 without --listen
    struct channel_address address;
    pid_t viewer;               // that the command has started; 0 for none
    pid_t logins[LOGINS_LIMIT]; // the processes of TCP connections; 0 for none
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

// Starts a process that ends with this one.
static pid_t screen_fork(const struct screen_server *s)
{
    pid_t parent = getpid(), child = fork();
    if (child != 0)
        return child;
    close(s->listener);
    if (s->tcp_listener >= 0)
        close(s->tcp_listener);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent)
        _exit(STATUS_OK);
    return 0;
}

static void screen_accept(struct screen_server *s)
{
    auto_close int viewer = local_socket_accept(s->listener);
    if (viewer < 0 || screen_fork(s) != 0)
        return;
    // The VNC server will be a copy of this process.
    explicit_bzero(s->options->login.password, sizeof(s->options->login.password));
    screen_serve_viewer(s->command, &s->options->common, viewer);
}

static pid_t *screen_find_login(struct screen_server *s, pid_t process)
{
    for (unsigned i = 0; i < LOGINS_LIMIT; i++)
        if (s->logins[i] == process)
            return &s->logins[i];
    return NULL;
}

static void screen_accept_tcp(struct screen_server *s)
{
    struct channel_address peer = {.length = sizeof(peer.address), .tls = s->address.tls};
    struct error err = {0};
    char text[sizeof(peer.text)];
    auto_close int viewer =
        accept4(s->tcp_listener, (struct sockaddr *)&peer.address, &peer.length, SOCK_CLOEXEC);
    pid_t *place = screen_find_login(s, 0);
    pid_t child = viewer < 0 || !place ? -1 : screen_fork(s);
    if (child > 0)
        *place = child;
    if (child != 0)
        return;
    channel_address_format(&peer, text, sizeof(text));
    if (vnc_login_serve(&s->options->login, viewer, s->path, &err) < 0)
        fprintf(stderr, "ferry: screen: the viewer at %s: %s\n", text, err.message);
    _exit(STATUS_OK);
}

// Serves viewers until a signal arrives, or until the command's own viewer has ended.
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
    struct pollfd states[] = {{.fd = s->listener, .events = POLLIN},
                              {.fd = fd, .events = POLLIN},
                              {.fd = s->tcp_listener, .events = POLLIN}};
    for (;;) {
        for (pid_t child, *login; (child = waitpid(-1, NULL, WNOHANG)) > 0;) {
            if (child == s->viewer)
                return 0;
            if ((login = screen_find_login(s, child)))
                *login = 0;
        }
        if (fd < 0 || poll(states, 3, -1) < 0)
            return error_set_errno(err, errno, "waiting for viewers");
        if (states[1].revents && read(fd, &info, sizeof(info)) > 0 && info.ssi_signo != SIGCHLD)
            return 0;
        if (states[0].revents)
            screen_accept(s);
        if (states[2].revents)
            screen_accept_tcp(s);
    }
}

// ---- where viewers connect ----

// The password stays out of the buffer of standard output, which VNC servers would inherit.
static void screen_print_tcp(const struct screen_server *s)
{
    const struct screen_options *o = s->options;
    char text[sizeof(s->address.text)];
    channel_address_format(&s->address, text, sizeof(text));
    printf("The screen of '%s' is at %s%s, until you press Ctrl-C.\n%s", o->common.arguments[0],
           strstr(text, "//") + 2, s->address.tls ? " with TLS" : "",
           o->password_file ? "" : "Its password is ");
    fflush(stdout);
    if (!o->password_file && write(STDOUT_FILENO, o->login.password, VNC_PASSWORD_LENGTH) > 0)
        putchar('\n');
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
    s->path = path;
    if (o->listen)
        screen_print_tcp(s);
    else if (o->socket || !getenv("DISPLAY") ||
             program_check_installed(viewer_program, "tigervnc-viewer", &ignored) ||
             program_start(arguments, -1, -1, -1, &s->viewer))
        printf("The screen of '%s' is at %s, until you press Ctrl-C.\n"
               "With TigerVNC (tigervnc-viewer):  vncviewer %s\n"
               "From another computer:            ssh -L 5900:%s HOST, and VNC to localhost there\n"
               "For a TCP port instead:           --listen 5900\n%s",
               o->common.arguments[0], path, path, path,
               o->socket ? "" : "For the same path each time:      --socket PATH\n");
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
        return options_usage_error(s->command, "--socket names a file: for TCP, use --listen %s",
                                   o->socket);
    if (!o->listen && (o->password_file || o->login.certificate || o->login.key))
        return options_usage_error(s->command, "a password and TLS are for --listen");
    if (!o->login.certificate != !o->login.key)
        return options_usage_error(s->command, "TLS needs both --tls-cert and --tls-key");
    if (!o->listen)
        return 0;
    snprintf(text, sizeof(text), "%s://%s%s", o->login.key ? "tls" : "tcp",
             strchr(o->listen, ':') ? "" : "127.0.0.1:", o->listen);
    if (channel_address_parse(text, true, &s->address, &err) < 0)
        return options_usage_error(s->command, "--listen '%s': write PORT or ADDRESS:PORT",
                                   o->listen);
    if (!s->address.tls && !screen_is_loopback(&s->address))
        return options_usage_error(s->command,
                                   "others could read the screen and the keys on their way to %s: "
                                   "add --tls-cert and --tls-key",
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
    if (r == 0)
        r = command_run_on_machines(command, &o->common);
    if (r == 0 && o->listen)
        r = screen_open_tcp(&server, err);
    if (r)
        return r;
    if (o->socket)
        return screen_listen(&server, o->socket, err);
    if (!mkdtemp(directory))
        return error_set_errno(err, errno, "making a directory in /tmp");
    snprintf(path, sizeof(path), "%s/vnc", directory);
    r = screen_listen(&server, path, err);
    rmdir(directory);
    return r;
}

static const struct option_spec options[] = {
    TEXT_OPTION("socket", "PATH", struct screen_options, socket,
                "wait for viewers at this Unix socket, and start none (a new one in /tmp)"),
    TEXT_OPTION("listen", "[ADDRESS:]PORT", struct screen_options, listen,
                "wait for viewers at this TCP port, with a password. Other addresses than loopback "
                "need TLS",
                .letter = 'l'),
    TEXT_OPTION("password-file", "FILE", struct screen_options, password_file,
                "the file with that password, which has 8 characters (a new password is printed)"),
    TEXT_OPTION("tls-cert", "FILE", struct screen_options, login.certificate,
                "the certificate for TLS (PEM)"),
    TEXT_OPTION("tls-key", "FILE", struct screen_options, login.key, "its key"),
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
