#include "vmm/helpers/helper_user_net.h"

#include <errno.h>
#include <fcntl.h>
#include <jansson.h>
#include <linux/landlock.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/control/local_socket.h"
#include "base/crc32c.h"
#include "base/files/data_dir.h"
#include "base/files/file_stamp.h"
#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/process/run_program.h"
#include "base/retry.h"
#include "base/sandbox/helper_process.h"
#include "base/sandbox/sandbox_user.h"
#include "base/text/message.h"
#include "base/wait_ready.h"
#include "devices/net/net_stream.h"
#include "devices/net/user/user_engine.h"
#include "devices/net/user/user_relay.h"
#include "devices/net/user/user_request.h"
#include "devices/net/user/user_usage.h"
#include "vmm/helpers/helper.h"
#include "vmm/helpers/port_forward.h"

#define RESOLVER_CONFIGURATION "/etc/resolv.conf"

enum {
    NEARBY_PORTS = 32,
    NOBODY = 65534,
    START_LIMIT_MS = 30000,                                        // for each process
    EXIT_LIMIT_MS = 10000,                                         // for an engine, after delivery
    FORWARDS_SIZE = PORT_FORWARDS_LIMIT * (PORT_FORWARD_SIZE + 5), // with "tcp=" and commas
    RELAY_DESCRIPTORS = 16384,                                     // its sandbox allows no more
    FLOW_DESCRIPTORS = 2048, // of those, for UDP flows, DNS queries and links
};

// How long the links of former hosts stay open after the machine's process has exited.
#define RESTART_LIMIT (30 * NSEC_PER_SEC)

struct user_net_arguments {
    struct net_reach reach;
    char forwards[FORWARDS_SIZE];
    char allow[(NET_REACH_RANGES + 4) * NET_REACH_TEXT];
    char machine_path[LOCAL_SOCKET_PATH_LIMIT]; // "" if unknown
    char closed_ports_path[PATH_MAX];
};

struct user_net_helper {
    struct user_net_arguments *arguments;
    char new_name[NAME_LIMIT + 1];     // of a returning machine, once it has arrived; or empty
    struct helper_child relay, engine; // the engine runs while the published ports are open
    struct helper_child last_engine;   // it still passes the guest's last bytes on to slow peers
    int guard;                         // to ferry-net-guard; -1 while there is none
    unsigned free_sockets;             // how many more the relay can take for those ports
    int control;                       // to the machine's process; -1 while there is none
    int mark;                          // of port_forwards_mark()
    int machine_end;                   // a copy of the machine's socket to the relay, or -1
    struct file_stamp closed_ports;    // the version of that file that the relay has
    // Where the last migration reached this host. The family is 0 after the address was used.
    struct sockaddr_in6 arrival;

    struct user_request migration; // the last TO_TARGET, or FROM_SOURCE if that came later
    bool is_forwarding;            // the machine has migrated away
    bool is_waiting;               // the machine has stopped here, and may start again
    bool is_dismissed;             // a user has stopped the machine: don't wait
    const char *end_reason;        // for the log; NULL if the relay has exited on its own
    int listener; // in the runtime directory, from the start of a migration on; else -1
    char path[LOCAL_SOCKET_PATH_LIMIT + 16];
    uint64_t limit_ns, limited_at; // of FORWARDING_LIMIT, or of the wait
    int ender;                     // the client that waits for the end, or -1
};

// A machine of a cluster has its UUID as its name.
static bool helper_user_net_is_of_cluster(const struct user_net_helper *h)
{
    return uuid_parse(basename(h->arguments->machine_path), &(struct uuid){0}) == 0;
}

// Opens a file in the machine's directory, which the machine can write to. Returns -1 on failure.
static int helper_user_net_open(const struct user_net_arguments *a, const char *name, int flags)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/%s", a->machine_path, name);
    return *a->machine_path ? open(path, flags | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0600) : -1;
}

// ---- the relay ----

enum { RELAY_MACHINE = HELPER_FIRST_FD };

// The guest sends what this process reads, so it gives up all privileges that it doesn't need. It
// must find the resolver's configuration, which may be a link to any place, and GnuTLS for a
// migration.
static int relay_prepare(void *options, struct error *err)
{
    enum { READ = LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_READ_DIR };
    static const struct sandbox_readable places[] = {{"/", READ}, {0}};
    static const struct sandbox_readable few[] = {
        {RESOLVER_CONFIGURATION, LANDLOCK_ACCESS_FS_READ_FILE},
        {"/proc/sys/net", READ},
        {"/run", READ},
        {"/usr/lib", READ},
        {"/usr/lib64", READ},
        {0}};
    // Named networks keep this network's guests out by the owner of the relay's sockets.
    struct sandbox_access sandbox = {
        .readable = places, .keeps_network = true, .binds_ports = true, .file_user = NOBODY};
    struct error why = {0};
    int lock; // held until the process exits
    if (geteuid() == 0 && sandbox_user_take("relay", &sandbox.user, &lock, &why) < 0) {
        sandbox.user = 0;
        sandbox.readable = few; // root could read all others
    }
    int r = helper_enter_sandbox(&sandbox, err);
    if (r) {
        struct user_request report = {.kind = USER_REQUEST_REPORT};
        message_format(report.text, sizeof(report.text), "%s", err->message);
        helper_send(HELPER_SOCKET, &report, sizeof(report), -1);
    }
    return r;
}

static int relay_run(void *arguments, struct error *err)
{
    struct user_relay_options *options = arguments;
    options->resolver_configuration = RESOLVER_CONFIGURATION;
    user_relay_run(options);
    return 0;
}

HELPER_KIND(relay_helper, .name = "ferry-relay", .calls = CALLS_READ_FILES | CALLS_CONNECT,
            .prepare = relay_prepare, .run = relay_run);

// ---- the engine ----

enum { ENGINE_FRAMES = HELPER_FIRST_FD, ENGINE_USAGE };

static int engine_prepare(void *options, struct error *err)
{
    user_usage_attach(ENGINE_USAGE);
    const int r = user_engine_load(err);
    return r ? r : helper_enter_sandbox(NULL, err);
}

static int engine_run(void *options, struct error *err)
{
    return user_engine_run(options, err);
}

HELPER_KIND(engine_helper, .name = "ferry-slirp", .prepare = engine_prepare, .run = engine_run);

// The last line with `search` or `domain` counts, as in the C library.
static void engine_read_search_domains(char search[USER_ENGINE_SEARCH_SIZE])
{
    char line[1024];
    auto_fclose FILE *file = fopen(RESOLVER_CONFIGURATION, "re");
    while (file && fgets(line, sizeof(line), file))
        if (sscanf(line, "search %255[^\n#;]", search) != 1)
            sscanf(line, "domain %255s", search);
    if (strlen(search) == USER_ENGINE_SEARCH_SIZE - 1) { // a part of a name is another domain
        size_t length = strlen(search);
        while (length && !strchr(" \t", search[length - 1]))
            length--;
        search[length] = 0;
    }
    if (strcmp(search, ".") == 0) // systemd-resolved writes this for none
        *search = 0;
}

// ---- the guard ----

static int helper_user_net_run_for(struct user_net_arguments *arguments, int control);

// The machine's sandbox can't start a helper. So this process keeps a copy of the socket to the
// machine, and takes the place of a helper that was killed. A byte from the helper dismisses it.
static int guard_run(void *arguments, struct error *err)
{
    const int control = HELPER_FIRST_FD;
    struct pollfd fds[] = {{.fd = control}, {.fd = HELPER_SOCKET, .events = POLLIN}};
    helper_leave_directory(((const struct user_net_arguments *)arguments)->machine_path);
    while (poll(fds, 2, -1) < 0)
        continue;
    if (fds[0].revents || recv(HELPER_SOCKET, &(char){0}, 1, 0) > 0)
        return 0;
    close(HELPER_SOCKET);
    prctl(PR_SET_NAME, "ferry-user-net");
    helper_report(control, "ferry-user-net was killed; restarting it");
    return helper_user_net_run_for(arguments, control);
}

HELPER_KIND(guard_helper, .name = "ferry-net-guard", .calls = CALLS_PROGRAMS,
            .capabilities = HELPER_ALL_CAPABILITIES, .run = guard_run);

// After a failure, the next turn of the loop tries again.
static void helper_user_net_start_guard(struct user_net_helper *h)
{
    const struct helper_request request = {.kind = &guard_helper,
                                           .arguments = h->arguments,
                                           .size = sizeof(*h->arguments),
                                           .fds = {h->control},
                                           .fd_count = 1};
    if (h->guard < 0 && h->control >= 0)
        helper_start(&request, &h->guard, &(struct error){0});
}

// ---- starting both ----

// Returns a new list of the ports that the user has published. *login returns the port that ferry
// has chosen for `ferry ssh`, or 0.
static json_t *helper_user_net_list_ports(const char *forwards, uint16_t *login)
{
    auto_free char *copy = strdup(forwards);
    json_t *ports = json_array();
    *login = 0;
    for (char *rest = copy, *entry; (entry = strsep(&rest, ","));) {
        if (port_is_for_login(port_forwards_find_ssh(entry)))
            *login = port_forwards_find_ssh(entry);
        else if (*entry)
            json_array_append_new(ports, json_string(entry));
    }
    return ports;
}

// Makes the socket between the machine and the relay. Returns the relay's end, or -1.
static int helper_user_net_make_wire(struct user_net_helper *h)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return -1;
    h->machine_end = ends[0];
    return ends[1];
}

// Returns 0 or -errno.
static int helper_user_net_send_relay(struct user_net_helper *h, const struct user_request *request,
                                      int fd)
{
    const uint64_t deadline = clock_monotonic_ns() + START_LIMIT_MS * NSEC_PER_MSEC;
    int r = helper_send(h->relay.socket, request, sizeof(*request), fd);
    while (r == -EAGAIN && wait_ready(h->relay.socket, POLLOUT, deadline) == 0)
        r = helper_send(h->relay.socket, request, sizeof(*request), fd);
    return r;
}

static void helper_user_net_tell_relay(struct user_net_helper *h, enum user_request_kind kind,
                                       int fd)
{
    const struct user_request request = {.kind = kind};
    helper_send(h->relay.socket, &request, sizeof(request), fd);
}

// The relay's sandbox can't open the data directory, so it receives each version of the file.
static void helper_user_net_pass_closed_ports(struct user_net_helper *h)
{
    const struct user_request request = {.kind = USER_REQUEST_CLOSED_PORTS};
    const struct file_stamp stamp = file_stamp_read(h->arguments->closed_ports_path);
    if (file_stamp_equal(&stamp, &h->closed_ports))
        return;
    auto_close int fd = open(h->arguments->closed_ports_path, O_RDONLY | O_CLOEXEC);
    if ((fd >= 0 || errno == ENOENT) && helper_user_net_send_relay(h, &request, fd) == 0)
        h->closed_ports = stamp;
}

// Starts the engine, waits until it is confined, and connects it to the relay.
static int helper_user_net_start_engine(struct user_net_helper *h, struct error *err)
{
    struct user_engine_options options = {.frames = ENGINE_FRAMES, .calls = HELPER_SOCKET};
    int ends[2];
    engine_read_search_domains(options.search);
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return error_set_errno(err, errno, "cannot start %s", engine_helper.name);
    auto_close int frames = ends[0];
    auto_close int usage = helper_user_net_open(h->arguments, USER_USAGE_FILE, O_RDWR);
    const struct helper_request request = {.kind = &engine_helper,
                                           .arguments = &options,
                                           .size = sizeof(options),
                                           .fds = {ends[1], usage},
                                           .fd_count = 2};
    int r = helper_child_start(&request, &h->engine, err);
    close(ends[1]);
    if (r)
        return r;
    r = helper_await_connection(h->engine.socket, START_LIMIT_MS, err);
    if (r)
        return r;
    recv(h->engine.socket, &(char){0}, 1, 0);
    helper_user_net_tell_relay(h, USER_REQUEST_ENGINE, frames);
    helper_user_net_tell_relay(h, USER_REQUEST_ENGINE_CALLS, h->engine.socket);
    // This process may have root privileges, so it reads nothing from an engine that has seen a
    // frame.
    descriptor_close(&h->engine.socket);
    return 0;
}

// An engine without a relay exits on its own, once its peers have taken their data.
static void helper_user_net_retire_engine(struct user_net_helper *h)
{
    if (!h->engine.pid)
        return;
    helper_child_close(&h->last_engine);
    h->last_engine = h->engine;
    h->engine = (struct helper_child){0};
}

static void helper_user_net_reap_last_engine(struct user_net_helper *h)
{
    if (!h->last_engine.pid || waitpid(h->last_engine.pid, NULL, WNOHANG) <= 0)
        return;
    h->last_engine.pid = 0;
    helper_child_close(&h->last_engine);
}

static void helper_user_net_await_last_engine(struct user_net_helper *h)
{
    int status;
    if (h->last_engine.pid)
        program_wait_within(h->last_engine.pid, USER_ENGINE_DELIVERY_MS + EXIT_LIMIT_MS, &status);
}

// Retires the engine, and reports a signal that has killed it before.
static void helper_user_net_end_engine(struct user_net_helper *h)
{
    char text[NET_STREAM_TEXT];
    siginfo_t end = {0};
    // The relay's exit makes the engine exit. A dying engine closes its sockets before it can be
    // reaped, so the wait is needed in both cases.
    struct retry retry = retry_begin(1000, 1);
    while (h->engine.pid && h->control >= 0 &&
           waitid(P_PID, (id_t)h->engine.pid, &end, WEXITED | WNOHANG | WNOWAIT) == 0 &&
           !end.si_pid && retry_pause(&retry))
        continue;
    helper_user_net_retire_engine(h);
    if (!end.si_pid || end.si_code == CLD_EXITED)
        return;
    snprintf(text, sizeof(text), "%s was killed by signal %d", engine_helper.name, end.si_status);
    helper_report(h->control, text);
}

static int helper_user_net_start_relay(struct user_net_helper *h, struct error *err)
{
    uint16_t login;
    auto_close int wire = helper_user_net_make_wire(h);
    if (wire < 0)
        return error_set_errno(err, errno, "cannot start %s", relay_helper.name);
    json_auto_t *ports = helper_user_net_list_ports(h->arguments->forwards, &login);
    // All of a machine's NICs use the same host ports, even after a restart.
    const char *path = h->arguments->machine_path;
    const uint32_t port_seed = *path ? crc32c(0, path, strlen(path)) : (uint32_t)getpid();
    const struct user_relay_options options = {.machine = RELAY_MACHINE,
                                               .engine = -1,
                                               .helper = HELPER_SOCKET,
                                               .reach = h->arguments->reach,
                                               .port_seed = port_seed,
                                               .publishes_ports = json_array_size(ports) > 0};
    const struct helper_request request = {.kind = &relay_helper,
                                           .arguments = &options,
                                           .size = sizeof(options),
                                           .fds = {wire},
                                           .fd_count = 1};
    return helper_child_start(&request, &h->relay, err);
}

static int helper_user_net_pass_port(void *opaque, int fd, bool tcp, uint16_t guest_port)
{
    struct user_net_helper *h = opaque;
    const struct user_request request = {
        .kind = tcp ? USER_REQUEST_TCP_PORT : USER_REQUEST_UDP_PORT, .guest_port = guest_port};
    if (!h->free_sockets)
        return -EMFILE;
    h->free_sockets--;
    return helper_user_net_send_relay(h, &request, fd);
}

// Binds the published ports, and passes them to the relay. A new engine closes them again.
static int helper_user_net_publish(struct user_net_helper *h, struct error *err)
{
    struct rlimit files = {0};
    getrlimit(RLIMIT_NOFILE, &files);
    const unsigned descriptors = (unsigned)MIN(files.rlim_max, RELAY_DESCRIPTORS);
    h->free_sockets = descriptors - MIN(FLOW_DESCRIPTORS, descriptors / 2);
    return port_forwards_open(h->arguments->forwards, helper_user_net_pass_port, h, err);
}

// Returns once the relay has handled all requests so far, and fills *counts.
static int helper_user_net_await_relay(struct user_net_helper *h, uint64_t limit_ns,
                                       struct user_counts *counts)
{
    const struct user_request request = {.kind = USER_REQUEST_COUNT};
    const uint64_t deadline = clock_monotonic_ns() + limit_ns;
    int ends[2];
    if (pipe2(ends, O_CLOEXEC | O_NONBLOCK) != 0)
        return -errno;
    auto_close int answer = ends[0];
    wait_ready(h->relay.socket, POLLOUT, deadline);
    helper_send(h->relay.socket, &request, sizeof(request), ends[1]);
    close(ends[1]);
    if (wait_ready(answer, POLLIN, deadline) != 0)
        return -ETIMEDOUT;
    return read(answer, counts, sizeof(*counts)) == sizeof(*counts) ? 0 : -EPIPE;
}

// Gives the relay an engine and the published ports. Reports a failure to `control`.
static bool helper_user_net_connect(struct user_net_helper *h, int control)
{
    struct user_counts counts;
    struct error err = {0};
    int r = helper_user_net_start_engine(h, &err);
    if (!r)
        r = helper_user_net_publish(h, &err);
    if (r) {
        helper_report(control, err.message);
        return false;
    }
    // A relay that has failed reports its own reason.
    helper_user_net_await_relay(h, START_LIMIT_MS * NSEC_PER_MSEC, &counts);
    return true;
}

static bool helper_user_net_start_both(struct user_net_helper *h)
{
    struct error err = {0};
    if (helper_user_net_start_relay(h, &err) != 0) {
        helper_report(h->control, err.message);
        return false;
    }
    h->closed_ports = (struct file_stamp){0};
    helper_user_net_pass_closed_ports(h);
    if (!helper_user_net_connect(h, h->control))
        return false;
    helper_provide(h->control, h->machine_end);
    return true;
}

// ---- requests of the machine and the relay, which may both be hostile ----

// Returns false at the end of the connection. The caller closes *fd.
static bool helper_user_net_receive(int socket, struct user_request *request, int *fd)
{
    *request = (struct user_request){0};
    ssize_t n = descriptor_message_receive(socket, request, sizeof(*request), fd, MSG_DONTWAIT);
    request->name[sizeof(request->name) - 1] = request->text[sizeof(request->text) - 1] = 0;
    // If the other end has closed with unread messages, one reset precedes its last requests.
    return n > 0 || n == -EAGAIN || n == -ECONNRESET;
}

// Nothing is forwarded that the user couldn't see and stop.
static bool helper_user_net_listen(struct user_net_helper *h)
{
    const char *machine = h->arguments->machine_path;
    uint32_t number;
    if (h->listener < 0 && *machine && random_bytes(&number, sizeof(number)) == 0) {
        snprintf(h->path, sizeof(h->path), "%.*s" FORWARDING_SOCKET_PREFIX "%08x",
                 (int)(basename(machine) - machine), machine, number);
        // Commands remove a socket that refuses them, so it gets its name once it listens.
        char early[sizeof(h->path)];
        strcpy(early, h->path);
        *strrchr(early, '-') = '_';
        h->listener = local_socket_listen(early, &(struct error){0});
        if (h->listener >= 0 && rename(early, h->path) != 0) {
            unlink(early);
            descriptor_close(&h->listener);
        }
    }
    return h->listener >= 0;
}

static void helper_user_net_stop_forwarding(struct user_net_helper *h)
{
    h->is_forwarding = h->is_waiting = false;
    h->limit_ns = 0;
}

static void helper_user_net_release_machine(struct user_net_helper *h)
{
    helper_send(h->guard, "", 1, -1);
    descriptor_close(&h->guard);
    descriptor_close(&h->control);
    descriptor_close(&h->machine_end);
}

// Returns zeroes if the relay doesn't answer in time.
static struct user_counts helper_user_net_count(struct user_net_helper *h, uint64_t limit_ns)
{
    struct user_counts counts = {0};
    helper_user_net_await_relay(h, limit_ns, &counts);
    return counts;
}

// Stops the engine, and frees the published ports. Returns whether former hosts still need the
// relay.
static bool helper_user_net_close_ports(struct user_net_helper *h)
{
    helper_user_net_tell_relay(h, USER_REQUEST_ENGINE, -1);
    // The relay would exit with an engine that it still uses, so its answer comes first.
    const struct user_counts counts = helper_user_net_count(h, 3 * NSEC_PER_SEC);
    helper_user_net_retire_engine(h);
    return counts.former_hosts > 0;
}

// The published ports of former hosts outlast a restart of the machine.
static void helper_user_net_await_restart(struct user_net_helper *h)
{
    if (h->is_forwarding || h->is_dismissed || h->listener < 0 || !helper_user_net_close_ports(h))
        return;
    h->is_waiting = true;
    h->limited_at = clock_monotonic_ns();
    h->limit_ns = RESTART_LIMIT;
}

static void helper_user_net_serve_machine(struct user_net_helper *h)
{
    struct user_request request;
    socklen_t size = sizeof(h->arrival);
    auto_close int fd = -1;
    if (!helper_user_net_receive(h->control, &request, &fd)) {
        helper_user_net_release_machine(h);
        helper_user_net_await_restart(h);
        return;
    }
    if (!h->relay.pid || request.kind > USER_REQUEST_DEPART)
        return;
    if (request.kind == USER_REQUEST_TO_TARGET) {
        if (!helper_user_net_listen(h))
            return;
        h->migration = request;
    } else if (request.kind == USER_REQUEST_FROM_SOURCE) {
        getsockname(fd, (struct sockaddr *)&h->arrival, &size);
        if (!h->is_forwarding && helper_user_net_listen(h))
            h->migration = request;
    } else if (request.kind == USER_REQUEST_DEPART) {
        helper_user_net_tell_relay(h, USER_REQUEST_UNREAD, h->machine_end);
        helper_user_net_release_machine(h);
        h->is_forwarding = h->listener >= 0;
    }
    helper_send(h->relay.socket, &request, sizeof(request), fd);
}

// The relay's sandbox forbids listening. It gets one port for each migration to this host.
static void helper_user_net_open_port(struct user_net_helper *h)
{
    struct sockaddr_in6 address = h->arrival;
    h->arrival.sin6_family = 0;
    if (address.sin6_family != AF_INET && address.sin6_family != AF_INET6)
        return;
    // The firewalls of a cluster's hosts admit a range of ports for migrations.
    const uint16_t first = ntohs(address.sin6_port); // same place for IPv4
    const unsigned nearby =
        helper_user_net_is_of_cluster(h) && first >= IPPORT_RESERVED ? NEARBY_PORTS : 0;
    for (unsigned i = 1; i <= nearby + 1; i++) {
        auto_close int fd =
            socket(address.sin6_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
        address.sin6_port =
            i <= nearby && first + i <= UINT16_MAX ? htons((uint16_t)(first + i)) : 0;
        setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
        if (bind(fd, (struct sockaddr *)&address, sizeof(address)) == 0 &&
            listen(fd, LOCAL_SOCKET_BACKLOG) == 0) {
            helper_user_net_tell_relay(h, USER_REQUEST_LISTENER, fd);
            return;
        }
    }
}

// Returns false if the relay has exited.
static bool helper_user_net_serve_relay(struct user_net_helper *h)
{
    struct user_request request;
    auto_close int fd = -1;
    if (!helper_user_net_receive(h->relay.socket, &request, &fd))
        return false;
    if (request.kind == USER_REQUEST_REPORT)
        helper_report(h->control, request.text);
    else if (request.kind == USER_REQUEST_LISTEN)
        helper_user_net_open_port(h);
    else if (request.kind == USER_REQUEST_HOME)
        helper_user_net_stop_forwarding(h);
    if (request.kind == USER_REQUEST_HOME && name_is_valid(h->new_name)) {
        char *path = h->arguments->machine_path, *name = basename(path);
        port_forwards_mark(&h->mark, path, false);
        snprintf(name, LOCAL_SOCKET_PATH_LIMIT - (size_t)(name - path), "%s", h->new_name);
    }
    return true;
}

// ---- requests of commands and ferryd ----

// Text that isn't UTF-8 must not hide the whole description.
static json_t *helper_user_net_text(const char *text)
{
    json_t *string = json_string(text);
    return string ? string : json_string("");
}

static void helper_user_net_describe(struct user_net_helper *h, int client)
{
    const char *name = basename(h->arguments->machine_path);
    char uuid[UUID_TEXT_SIZE];
    uint16_t login;
    const bool is_of_cluster = helper_user_net_is_of_cluster(h);
    const struct user_counts counts = helper_user_net_count(h, NSEC_PER_SEC);
    json_t *ports = helper_user_net_list_ports(h->arguments->forwards, &login);
    if (!h->engine.pid)
        json_array_clear(ports);
    json_auto_t *nic = json_from_fields((const struct json_field[]){
        {"name", helper_user_net_text(name)},
        {"cluster_name", helper_user_net_text(is_of_cluster ? h->migration.name : "")},
        {"uuid", json_string(uuid_format(&h->migration.uuid, uuid))},
        {"card", json_integer(h->migration.nic)},
        {"target", helper_user_net_text(h->migration.text)},
        {"forwards", helper_user_net_text(h->arguments->forwards)},
        {"allow", helper_user_net_text(h->arguments->allow)},
        {"ports", ports},
        {"login_port", json_integer(login)},
        {"connections", json_integer(counts.connections)},
        {"udp_flows", json_integer(counts.udp_flows)},
        {"former_hosts", json_integer(counts.former_hosts)},
        {"is_away", json_boolean(h->is_forwarding)},
        {"has_ports", json_boolean(h->engine.pid)},
        {0},
    });
    if (nic)
        json_file_write(client, nic);
}

static bool helper_user_net_open_ports(struct user_net_helper *h, int control)
{
    if (helper_user_net_connect(h, control))
        return true;
    helper_user_net_close_ports(h);
    return false;
}

// If the machine returns, the relay keeps forwarding until the migration is complete, and also if
// the migration fails.
static bool helper_user_net_take_machine(struct user_net_helper *h, int control)
{
    if (h->control >= 0 || control < 0 ||
        (!h->engine.pid && !helper_user_net_open_ports(h, control)))
        return false;
    auto_close int wire = helper_user_net_make_wire(h);
    if (wire < 0)
        return false;
    if (h->is_waiting)
        helper_user_net_stop_forwarding(h);
    h->control = fcntl(control, F_DUPFD_CLOEXEC, 0);
    helper_user_net_tell_relay(h, USER_REQUEST_MACHINE, wire);
    helper_provide(h->control, h->machine_end);
    return true;
}

// The machine's process has exited, so the helper itself writes to the machine's log. That
// process may have replaced the file.
static void helper_user_net_log_end(const struct user_net_helper *h)
{
    auto_close int fd = helper_user_net_open(h->arguments, "log", O_WRONLY | O_APPEND);
    log_open(fd, LOG_LEVEL_INFO);
    log_info("net%u: stopped forwarding %s: %s", h->migration.nic,
             h->is_forwarding ? "from this host" : "from previous hosts",
             h->end_reason ? h->end_reason
                           : "all connections closed, the machine stopped, or a link went down");
    log_open(-1, LOG_LEVEL_ERROR);
}

static void helper_user_net_end_for_client(struct user_net_helper *h, int client, bool keeps_others)
{
    if (h->is_forwarding && h->control >= 0) // the machine is returning
        return;
    helper_user_net_describe(h, client);
    if (h->control >= 0) {
        h->is_dismissed = true;
        return;
    }
    if (keeps_others && h->is_forwarding && helper_user_net_close_ports(h))
        return;
    h->end_reason = "requested by a command";
    helper_user_net_log_end(h);
    helper_user_net_stop_forwarding(h);
    h->ender = fcntl(client, F_DUPFD_CLOEXEC, 0);
}

static void helper_user_net_serve_client(struct user_net_helper *h)
{
    struct forwarding_request request = {0};
    auto_close int client = local_socket_accept(h->listener), passed = -1;
    if (client < 0 || wait_ready(client, POLLIN, clock_monotonic_ns() + NSEC_PER_SEC) != 0 ||
        descriptor_message_receive(client, &request, sizeof(request), &passed, 0) <
            (ssize_t)offsetof(struct forwarding_request, name))
        return;
    if (request.kind == FORWARDING_LIMIT && h->is_forwarding) {
        h->limited_at = h->limit_ns ? h->limited_at : clock_monotonic_ns();
        h->limit_ns = request.limit_ns;
    } else if (request.kind == FORWARDING_END || request.kind == FORWARDING_RELEASE) {
        helper_user_net_end_for_client(h, client, request.kind == FORWARDING_RELEASE);
    } else if (request.kind == FORWARDING_DESCRIBE ||
               (request.kind == FORWARDING_TAKE_BACK && helper_user_net_take_machine(h, passed))) {
        if (request.kind == FORWARDING_TAKE_BACK)
            memcpy(h->new_name, request.name, NAME_LIMIT);
        helper_user_net_describe(h, client);
    }
}

// ---- the loop ----

// The pause keeps a guard that can't start from using a whole CPU.
static void helper_user_net_replace_guard(struct user_net_helper *h)
{
    descriptor_close(&h->guard);
    wait_ready(h->control, POLLIN, clock_monotonic_ns() + HELPER_PAUSE_MS * NSEC_PER_MSEC);
}

// Serves requests until the relay exits, or is no longer wanted.
static void helper_user_net_serve(struct user_net_helper *h)
{
    while (h->control >= 0 || h->is_forwarding || h->is_waiting) {
        port_forwards_mark(&h->mark, h->arguments->machine_path, h->control >= 0);
        helper_user_net_reap_last_engine(h);
        helper_user_net_start_guard(h);
        struct pollfd fds[] = {{.fd = h->relay.socket, .events = POLLIN},
                               {.fd = h->control, .events = POLLIN},
                               {.fd = h->listener, .events = POLLIN},
                               {.fd = h->guard}};
        const uint64_t elapsed = clock_monotonic_ns() - h->limited_at;
        const bool is_limited = h->limit_ns && h->control < 0;
        if (is_limited && elapsed >= h->limit_ns) {
            h->end_reason =
                h->is_waiting ? "the machine didn't restart" : "the host drain deadline passed";
            return;
        }
        poll(fds, 4, is_limited ? MIN(clock_poll_ms(h->limit_ns - elapsed), 1000) : 1000);
        helper_user_net_pass_closed_ports(h);
        if (fds[0].revents && !helper_user_net_serve_relay(h))
            return;
        // Clients come last, so that they see all that the machine has done before.
        if (fds[1].revents)
            helper_user_net_serve_machine(h);
        else if (fds[2].revents)
            helper_user_net_serve_client(h);
        else if (fds[3].revents)
            helper_user_net_replace_guard(h);
    }
}

static void helper_user_net_end_both(struct user_net_helper *h)
{
    if (h->is_forwarding || h->is_waiting)
        helper_user_net_log_end(h);
    helper_child_close(&h->relay);
    port_forwards_mark(&h->mark, h->arguments->machine_path, false);
    descriptor_close(&h->machine_end);
    helper_user_net_end_engine(h);
    helper_user_net_stop_forwarding(h);
    if (h->listener >= 0)
        unlink(h->path);
    descriptor_close(&h->listener);
    descriptor_close(&h->ender);
}

// Requests are refused meanwhile, so that a migration doesn't wait for a relay that isn't there.
static void helper_user_net_pause(struct user_net_helper *h)
{
    const uint64_t end = clock_monotonic_ns() + HELPER_PAUSE_MS * NSEC_PER_MSEC;
    while (h->control >= 0 && wait_ready(h->control, POLLIN, end) == 0)
        helper_user_net_serve_machine(h);
}

static int helper_user_net_run_for(struct user_net_arguments *arguments, int control)
{
    struct user_net_helper h = {.arguments = arguments,
                                .control = control,
                                .guard = -1,
                                .mark = -1,
                                .machine_end = -1,
                                .listener = -1,
                                .ender = -1};
    helper_leave_directory(arguments->machine_path);
    while (h.control >= 0) {
        if (helper_user_net_start_both(&h))
            helper_user_net_serve(&h);
        const bool is_returning = h.is_forwarding; // the relay exited just as the machine came back
        helper_user_net_end_both(&h);
        if (!is_returning)
            helper_user_net_pause(&h);
    }
    helper_user_net_await_last_engine(&h);
    return 0;
}

static int helper_user_net_run(void *arguments, struct error *err)
{
    return helper_user_net_run_for(arguments, HELPER_SOCKET);
}

// The engine and the relay need root's capabilities to build their sandboxes.
HELPER_KIND(user_net_helper, .name = "ferry-user-net", .calls = CALLS_PROGRAMS,
            .capabilities = HELPER_ALL_CAPABILITIES, .run = helper_user_net_run);

// ---- starting ----

int helper_user_net_check(struct error *err)
{
    return user_engine_load(err);
}

int helper_user_net_start(const struct helper_user_net_options *o, int *socket, struct error *err)
{
    struct user_net_arguments arguments = {0};
    const struct helper_request request = {
        .kind = &user_net_helper, .arguments = &arguments, .size = sizeof(arguments)};
    snprintf(arguments.forwards, sizeof(arguments.forwards), "%s", o->forwards ? o->forwards : "");
    snprintf(arguments.allow, sizeof(arguments.allow), "%s", o->allow ? o->allow : "");
    snprintf(arguments.machine_path, sizeof(arguments.machine_path), "%s",
             o->machine_path ? o->machine_path : "");
    data_dir_path(NET_CLOSED_PORTS_FILE, arguments.closed_ports_path, NULL);
    int r = net_reach_parse(&arguments.reach, o->allow, err);
    if (r < 0)
        return r;
    // If the helper created this file, it could race with the removal of the directory.
    auto_close int usage = helper_user_net_open(&arguments, USER_USAGE_FILE, O_RDWR | O_CREAT);
    posix_fallocate(usage, 0, USER_USAGE_SIZE);
    r = helper_start(&request, socket, err);
    if (r == 0 && o->at_once) {
        r = helper_await_connection(*socket, 2 * START_LIMIT_MS, err);
        if (r < 0)
            close(*socket);
    }
    return r;
}
