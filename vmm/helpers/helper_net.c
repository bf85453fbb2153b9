// Helpers that provide connections: for network cards, to passt or another machine; for disks, to
// an NBD server.
#include <errno.h>
#include <fcntl.h>
#include <linux/landlock.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/net/tcp.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "base/sandbox/helper_process.h"
#include "base/sandbox/sandbox_user.h"
#include "devices/block/block_nbd.h"
#include "devices/block/disk_right.h"
#include "devices/net/net_stream.h"
#include "vmm/helpers/helper.h"
#include "vmm/helpers/nbd_tls.h"
#include "vmm/helpers/port_forward.h"
#include "vmm/net_reach.h"
#include "vmm/user_net/user_dns.h"
#include "vmm/user_net/user_relay.h"

enum {
    PAUSE_MS = 500,
    CHANGE_MS = 20, // after a connection that ended because the disk has a new owner
    CONNECT_MS = 5000,
    SERVER_SILENCE_MS = 30000,
    PASST_READY_MS = 5000,                                         // limit for opening ports
    FORWARDS_SIZE = PORT_FORWARDS_LIMIT * (PORT_FORWARD_SIZE + 5), // each with "tcp=" and a comma
    PASST_ARGUMENTS = 40 + 2 * PORT_FORWARDS_LIMIT
};

#define RESOLVER_CONFIGURATION "/etc/resolv.conf"

// The parameters and state of a network's helper.
struct net_helper {
    const char *path;     // socket's path; or
    const char *forwards; // port forwards of passt; or
    const struct block_nbd_place *nbd;
    struct nbd_tls *tls;    // of the present connection to an NBD server; NULL for none
    int listen_fd;          // -1 if it connects
    struct net_reach reach; // with passt: what the guest may reach
    pid_t passt;            // 0 if none runs
    struct helper_child relay;
    int errors; // passt's standard error
    bool ready; // passt has opened its ports
    char line[NET_STREAM_TEXT - 20],
        reason[NET_STREAM_TEXT - 20]; // the present reason, and the last one that was reported
    size_t line_length;
};

// Waits for an event on `fd` (-1 for none). Returns false if the machine has ended, and true on an
// event or a timeout.
static bool wait_for(int control, int fd, short events, int timeout_ms)
{
    struct pollfd fds[2] = {{.fd = control, .events = POLLRDHUP}, {.fd = fd, .events = events}};
    int n = poll(fds, 2, timeout_ms);
    return n < 0 ? errno == EINTR : fds[0].revents == 0;
}

// The reason reported last since the last connection. A reason is reported only once: attempts fail
// repeatedly for the same reason, and a guest without a driver leaves the messages in the socket.
static char reported[NET_STREAM_TEXT];

static void helper_net_report(int control, const char *text)
{
    char bounded[NET_STREAM_TEXT];
    snprintf(bounded, sizeof(bounded), "%.*s", NET_STREAM_TEXT - 1, text);
    if (strcmp(bounded, reported) != 0)
        helper_send(control, bounded, strlen(bounded), -1);
    memcpy(reported, bounded, sizeof(reported));
}

// ---- passt ----

// The process between the machine and passt, which refuses what the guest may not reach.
enum { RELAY_CONTROL = HELPER_FIRST_FD, RELAY_MACHINE, RELAY_PASST }; // its sockets

static void report_refused(void *opaque, const char *address)
{
    char text[NET_STREAM_TEXT];
    snprintf(text, sizeof(text),
             "the guest may not reach %s (--net user,allow=... changes it); later attempts are "
             "refused without a message",
             address);
    helper_net_report(RELAY_CONTROL, text);
}

// The guest sends what this process reads, so it gives up all rights that it doesn't need. It must
// find the resolver's configuration, which may be a link to any place.
static int relay_prepare(void *reach, struct error *err)
{
    static const struct sandbox_readable places[] = {
        {"/", LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_READ_DIR}, {0}};
    static const struct sandbox_readable few[] = {
        {"/etc/resolv.conf", LANDLOCK_ACCESS_FS_READ_FILE},
        {"/run", LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_READ_DIR},
        {0}};
    struct sandbox_places sandbox = {.readable = places, .keeps_network = true};
    struct error why = {0};
    int lock; // held until the process ends
    if (geteuid() == 0 && sandbox_user_take("passt", &sandbox.user, &lock, &why) < 0) {
        sandbox.user = 0;
        sandbox.readable = few; // root could read all others
    }
    int r = helper_enter_sandbox(&sandbox, err);
    if (r)
        helper_net_report(RELAY_CONTROL, err->message);
    return r;
}

static int relay_run(void *reach, struct error *err)
{
    const struct user_relay_options options = {.machine = RELAY_MACHINE,
                                               .passt = RELAY_PASST,
                                               .reach = *(const struct net_reach *)reach,
                                               .resolver_configuration = RESOLVER_CONFIGURATION,
                                               .refused = report_refused};
    user_relay_run(&options);
    return 0;
}

HELPER_KIND(relay_helper, .name = "ferry-relay", .calls = CALLS_READ_FILES | CALLS_INTERNET,
            .prepare = relay_prepare, .run = relay_run);

// Starts it with passt's socket, which it closes here. Returns the machine's end, or -errno.
static int helper_net_start_relay(struct net_helper *h, int passt, int control)
{
    int ends[2], r = socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0 ? -errno : 0;
    if (r == 0) {
        struct error err = {0};
        const struct helper_request request = {.kind = &relay_helper,
                                               .arguments = &h->reach,
                                               .size = sizeof(h->reach),
                                               .fds = {control, ends[1], passt},
                                               .fd_count = 3};
        r = helper_child_start(&request, &h->relay, &err);
        if (r) {
            helper_net_report(control, err.message);
            close(ends[0]);
        }
        close(ends[1]);
    }
    close(passt);
    return r < 0 ? r : ends[0];
}

// passt takes the guest's addresses from the interface of the default route. Without one, these
// stand in: the guest can be reached through its ports, and has a network when the host has one.
static const char *const addresses[] = {
    "--interface",   "lo",        "--address", "10.0.2.15",  "--netmask",
    "255.255.255.0", "--gateway", "10.0.2.2",  "--mac-addr", "52:55:0a:00:02:02"};

// Adds the DNS servers that the guest learns by DHCP: the relay, and then those of the host, which
// answer by TCP, too.
static unsigned add_servers(char **arguments)
{
    static char servers[USER_DNS_SERVERS][NET_REACH_TEXT];
    unsigned count = 0, found = user_dns_read_servers(RESOLVER_CONFIGURATION, servers);
    arguments[count++] = "--dns";
    arguments[count++] = USER_DNS_IPV4;
    arguments[count++] = "--dns";
    arguments[count++] = USER_DNS_IPV6;
    for (unsigned i = 0; i < found; i++) {
        struct net_reach server = {0};
        struct error err;
        if (net_reach_add(&server, servers[i], &err) != 0 || server.range_count == 0 ||
            !net_reach_allows(&net_reach_default, server.ranges[0].address))
            continue; // only the host reaches it
        arguments[count++] = "--dns";
        arguments[count++] = servers[i];
    }
    return count;
}

static pid_t spawn_passt(const char *forwards, bool has_route, int socket, int errors)
{
    char text[FORWARDS_SIZE];
    // By default, passt leads the gateway's address to the host's loopback address.
    char *arguments[PASST_ARGUMENTS] = {
        "passt", "--foreground", "--quiet", "--no-map-gw", "--fd", "3", "--pid", "/proc/self/fd/2"};
    unsigned count = 8;
    char *rest = text;
    count += add_servers(arguments + count);
    for (size_t i = 0; !has_route && i < sizeof(addresses) / sizeof(addresses[0]); i++)
        arguments[count++] = (char *)addresses[i];
    snprintf(text, sizeof(text), "%s", forwards);
    for (char *word; (word = strsep(&rest, ","));) {
        if (strncmp(word, "tcp=", 4) != 0 && strncmp(word, "udp=", 4) != 0)
            continue;
        arguments[count++] = word[0] == 't' ? "-t" : "-u";
        arguments[count++] = word + 4;
    }
    fchmod(errors, 0622); // passt opens it again as another user
    return process_spawn(&(struct process_spawn){.program = "passt",
                                                 .arguments = (const char *const *)arguments,
                                                 .environment = (const char *const *)environ,
                                                 .fds = {-1, -1, errors, socket},
                                                 .fd_count = 4,
                                                 .death_signal = SIGTERM});
}

// Handles one line of passt's output. passt writes its process ID when it has opened its ports. Any
// other line may be the reason for a failure; the last one before passt ends counts.
static void helper_net_take_line(struct net_helper *h)
{
    h->line[h->line_length] = 0;
    if (h->line_length && strspn(h->line, "0123456789") == h->line_length)
        h->ready = true;
    else if (h->line_length && strncmp(h->line, "Failed to send", 14) != 0) // to syslog
        snprintf(h->reason, sizeof(h->reason), "%s", h->line);
    h->line_length = 0;
}

// Reads passt's standard error. Returns false at its end.
static bool helper_net_read_errors(struct net_helper *h)
{
    char text[512];
    ssize_t n;
    while ((n = read(h->errors, text, sizeof(text))) > 0)
        for (ssize_t i = 0; i < n; i++) {
            if (text[i] == '\n')
                helper_net_take_line(h);
            else if (h->line_length < sizeof(h->line) - 1)
                h->line[h->line_length++] = text[i];
        }
    return n < 0 && (errno == EAGAIN || errno == EINTR);
}

// Waits until passt is ready. Returns false if passt or the machine has ended.
static bool wait_until_ready(struct net_helper *h, int control)
{
    uint64_t end = clock_monotonic_ns() + PASST_READY_MS * NSEC_PER_MSEC;
    while (!h->ready) {
        uint64_t now = clock_monotonic_ns();
        if (now >= end)
            return true; // passt may still become ready
        if (!wait_for(control, h->errors, POLLIN, (int)((end - now) / NSEC_PER_MSEC) + 1) ||
            !helper_net_read_errors(h))
            return h->ready;
    }
    return true;
}

// Ends passt, and reports the reason if it ended by itself.
static void end_passt(struct net_helper *h, int control)
{
    char text[NET_STREAM_TEXT];
    int status = 0;
    helper_child_close(&h->relay);
    if (h->passt <= 0)
        return;
    kill(h->passt, SIGTERM);
    waitpid(h->passt, &status, 0);
    h->passt = 0;
    helper_net_read_errors(h);
    close(h->errors);
    if (WIFSIGNALED(status) && WTERMSIG(status) != SIGTERM)
        snprintf(text, sizeof(text), "passt was ended by signal %d", WTERMSIG(status));
    else if (WIFEXITED(status) && WEXITSTATUS(status) != 0)
        snprintf(text, sizeof(text), "passt has ended: %s",
                 h->reason[0] ? h->reason : "no reason given");
    else
        return;
    helper_net_report(control, text);
}

static int run_passt(struct net_helper *h, bool has_route, int control)
{
    struct error err = {0};
    int ends[2], errors[2];
    // passt continues without a port that only some of its addresses have.
    if (port_forwards_check_free(h->forwards, &err) != 0) {
        helper_net_report(control, err.message);
        return -err.code;
    }
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return -errno;
    if (pipe2(errors, O_CLOEXEC | O_NONBLOCK) < 0) {
        int r = -errno;
        close(ends[0]);
        close(ends[1]);
        return r;
    }
    h->ready = false;
    h->reason[0] = 0;
    h->line_length = 0;
    h->passt = spawn_passt(h->forwards, has_route, ends[1], errors[1]);
    close(ends[1]);
    close(errors[1]);
    h->errors = errors[0];
    if (wait_until_ready(h, control))
        return helper_net_start_relay(h, ends[0], control);
    close(ends[0]);
    if (h->passt < 0)
        close(h->errors);
    return -EIO; // end_passt() reports the reason
}

static int start_passt(struct net_helper *h, int control)
{
    int fd = run_passt(h, true, control);
    // passt exits with the same status for all faults, so only its text tells.
    if (fd != -EIO || !strstr(h->reason, "interface not usable"))
        return fd;
    waitpid(h->passt, NULL, 0);
    close(h->errors);
    h->passt = 0;
    return run_passt(h, false, control);
}

// ---- sockets ----

static int connect_path(const char *path)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    snprintf(address.sun_path, sizeof(address.sun_path), "%s", path);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd >= 0 && connect(fd, (struct sockaddr *)&address, sizeof(address)) == 0)
        return fd;
    int code = errno;
    if (fd >= 0)
        close(fd);
    return -code;
}

static int connect_peer(const char *path, int control)
{
    char text[NET_STREAM_TEXT];
    int fd = connect_path(path);
    if (fd < 0) {
        snprintf(text, sizeof(text), "no process listens there yet: %s: %s", strerror(-fd), path);
        helper_net_report(control, text);
    }
    return fd;
}

// ---- NBD ----

// Connects, but stops waiting when the machine ends. Returns the descriptor or -errno.
static int connect_address(int control, const struct addrinfo *at)
{
    int fd = socket(at->ai_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return -errno;
    int code = connect(fd, at->ai_addr, at->ai_addrlen) == 0 ? 0 : errno;
    if (code == EINPROGRESS) {
        struct pollfd ends[2] = {{.fd = control, .events = POLLRDHUP},
                                 {.fd = fd, .events = POLLOUT}};
        socklen_t length = sizeof(code);
        if (poll(ends, 2, CONNECT_MS) <= 0 || ends[0].revents)
            code = ETIMEDOUT;
        else
            getsockopt(fd, SOL_SOCKET, SO_ERROR, &code, &length);
    }
    if (code == 0) {
        const int on = 1;
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
        // Detects a lost server before the guest needs it. A server that is only slow keeps its
        // connection, since requests would fail with it.
        tcp_limit_silence(fd, SERVER_SILENCE_MS, true);
        return fd;
    }
    close(fd);
    return -code;
}

// Resolves the host and connects. *why returns the reason if the lookup failed.
static int connect_host(int control, const struct block_nbd_place *place, const char **why)
{
    struct addrinfo *found, hints = {.ai_socktype = SOCK_STREAM};
    int r = getaddrinfo(place->server.host, place->server.port, &hints, &found);
    if (r != 0) {
        *why = gai_strerror(r);
        return -EHOSTUNREACH;
    }
    r = -EHOSTUNREACH;
    for (struct addrinfo *at = found; at && r < 0; at = at->ai_next)
        r = connect_address(control, at);
    freeaddrinfo(found);
    return r;
}

static int connect_nbd(struct net_helper *h, int control)
{
    const struct block_nbd_place *place = h->nbd;
    char text[NET_STREAM_TEXT];
    const char *why = NULL;
    struct error err = {0};
    int machine;
    if (place->fenced) {
        if (nbd_tls_start_owned(&h->tls, place, &machine, &err) == 0)
            return machine;
        helper_net_report(control, err.message);
        return -err.code;
    }
    int fd = *place->path ? connect_path(place->path) : connect_host(control, place, &why);
    if (fd < 0) {
        snprintf(text, sizeof(text), "its server can't be reached: %s", why ? why : strerror(-fd));
        helper_net_report(control, text);
    }
    if (fd < 0 || !place->tls)
        return fd;
    int r = nbd_tls_start(&h->tls, fd, place, &machine, &err);
    if (r == 0)
        return machine;
    helper_net_report(control, err.message);
    return r;
}

// Waits until the connection or the machine ends.
static void helper_net_await_end(struct net_helper *h, int control, int *fd)
{
    if (!h->tls) {
        wait_for(control, *fd, POLLRDHUP, -1);
        return;
    }
    close(*fd); // the machine has it
    *fd = -1;
    nbd_tls_run(h->tls, control);
    h->tls = NULL;
}

// Obtains the next connection. Returns -errno if there is none yet.
static int helper_net_obtain(struct net_helper *h, int control)
{
    if (h->forwards)
        return start_passt(h, control);
    if (h->nbd)
        return connect_nbd(h, control);
    if (h->listen_fd < 0)
        return connect_peer(h->path, control);
    if (!wait_for(control, h->listen_fd, POLLIN, -1))
        return -ECANCELED;
    return local_socket_accept(h->listen_fd);
}

static int helper_net_serve(struct net_helper h)
{
    const int control = HELPER_SOCKET;
    for (;;) {
        int fd = helper_net_obtain(&h, control);
        uint64_t began = clock_monotonic_ns();
        if (fd >= 0)
            reported[0] = 0;
        if (fd >= 0 && helper_send(control, "c", 1, fd) == 0)
            helper_net_await_end(&h, control, &fd);
        if (fd >= 0)
            close(fd);
        end_passt(&h, control);
        // Pause before the next attempt, so that attempts that fail at once do not use a whole CPU.
        bool lasted = clock_monotonic_ns() - began >= PAUSE_MS * NSEC_PER_MSEC;
        if (!wait_for(control, -1, 0, lasted && h.nbd && h.nbd->fenced ? CHANGE_MS : PAUSE_MS))
            return 0;
    }
}

// ---- the kinds ----

struct passt_arguments {
    struct net_reach reach;
    char forwards[FORWARDS_SIZE];
};

static int helper_passt_run(void *arguments, struct error *err)
{
    const struct passt_arguments *passt = arguments;
    return helper_net_serve(
        (struct net_helper){.forwards = passt->forwards, .reach = passt->reach, .listen_fd = -1});
}

// passt and the relay need root's capabilities to build their sandboxes.
HELPER_KIND(passt_helper, .name = "ferry-passt", .variables = "PATH", .calls = CALLS_PROGRAMS,
            .capabilities = HELPER_ALL_CAPABILITIES, .run = helper_passt_run);

// With an empty path, it has a listening socket.
static int helper_stream_run(void *arguments, struct error *err)
{
    const char *path = arguments;
    return helper_net_serve(
        (struct net_helper){.path = path, .listen_fd = *path ? -1 : HELPER_FIRST_FD});
}

HELPER_KIND(stream_helper, .name = "ferry-net", .calls = CALLS_SOCKETS,
            .capabilities = HELPER_FILE_ACCESS, .run = helper_stream_run);

struct nbd_arguments {
    struct block_nbd_place place;
    uint8_t key[DISK_RIGHT_KEY]; // if the place is fenced
};

static int helper_nbd_run(void *arguments, struct error *err)
{
    const struct nbd_arguments *nbd = arguments;
    disk_right_set_key(nbd->key);
    return helper_net_serve((struct net_helper){.nbd = &nbd->place, .listen_fd = -1});
}

// It reads the certificates for each connection, because they may have been renewed.
HELPER_KIND(nbd_helper, .name = "ferry-nbd", .calls = CALLS_READ_FILES | CALLS_SOCKETS,
            .capabilities = HELPER_FILE_ACCESS, .run = helper_nbd_run);

// ---- starting ----

int helper_passt_check(struct error *err)
{
    return program_check_installed("passt", "passt", NULL) == 0
               ? 0
               : error_set(err, ENOENT,
                           "network 'user' needs passt, which isn't installed (Debian: "
                           "apt-get install passt)");
}

int helper_passt_start(const char *forwards, const char *allow, bool at_once, int *socket,
                       struct error *err)
{
    struct passt_arguments passt = {0};
    const struct helper_request request = {
        .kind = &passt_helper, .arguments = &passt, .size = sizeof(passt)};
    snprintf(passt.forwards, sizeof(passt.forwards), "%s", forwards ? forwards : "");
    int r = helper_passt_check(err);
    if (r == 0)
        r = net_reach_parse(&passt.reach, allow, err);
    if (r < 0)
        return r;
    r = helper_start(&request, socket, err);
    if (r == 0 && at_once) {
        r = helper_await_connection(*socket, 2 * PASST_READY_MS, err);
        if (r < 0) {
            error_prefix(err, "network 'user'");
            close(*socket);
        }
    }
    return r;
}

int helper_stream_start(const char *path, bool listens, int *socket, struct error *err)
{
    auto_close int listener = listens ? local_socket_listen(path, err) : -1;
    if (listens && listener < 0)
        return error_prefix(err, "network socket");
    const char *peer = listens ? "" : path;
    const struct helper_request request = {.kind = &stream_helper,
                                           .arguments = peer,
                                           .size = strlen(peer) + 1,
                                           .fds = {listener},
                                           .fd_count = listens};
    return helper_start(&request, socket, err);
}

int helper_nbd_start(const char *address, int *socket, struct error *err)
{
    struct nbd_arguments nbd = {0};
    const struct helper_request request = {
        .kind = &nbd_helper, .arguments = &nbd, .size = sizeof(nbd)};
    int r = block_nbd_parse(address, &nbd.place, err);
    if (r == 0 && nbd.place.fenced)
        memcpy(nbd.key, disk_right_key(), sizeof(nbd.key));
    return r < 0 ? r : helper_start(&request, socket, err);
}
