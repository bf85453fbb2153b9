#include "programs/libvirt/domains/vnc_port.h"

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/wait.h>

#include "base/cleanup.h"
#include "base/control/descriptor_message.h"
#include "base/log.h"
#include "base/net/byte_pump.h"
#include "base/process/process_spawn.h"
#include "base/retry.h"
#include "host/machines/machine_client.h"
#include "host/machines/screen_client.h"
#include "migrate/channel.h"
#include "programs/libvirt/session.h"

enum { LAST_FREE_PORT = 6899, VIEWERS_LIMIT = 32, LISTEN_MS = 2000, LISTEN_PAUSE_MS = 10 };
enum { SOCKET_FD = 3, LOCK_FD, MACHINE_FD }; // in the new processes

struct vnc_port {
    const char *runtime_dir, *machine;
    struct vnc_login login;
};

// The listening process locks a range that belongs to this run of the machine. Its length is the
// port. So there is no record that could outlive the process.
static struct flock vnc_port_range(const struct domain *domain, unsigned port)
{
    return (struct flock){
        .l_type = F_WRLCK, .l_start = ((off_t)1 << 32) + ((off_t)domain->id << 16), .l_len = port};
}

unsigned vnc_port_find(const struct libvirt_call *call, const struct domain *domain)
{
    struct flock range = vnc_port_range(domain, 1);
    auto_close int fd = domain_open_locks(call);
    return fd >= 0 && fcntl(fd, F_OFD_GETLK, &range) == 0 && range.l_type != F_UNLCK
               ? (unsigned)range.l_len
               : 0;
}

// ---- a viewer ----

// Returns a connection of the login's helper, once the viewer has given the password, or -1.
static int vnc_port_admit(const struct vnc_login *login, int viewer)
{
    struct helper_child helper;
    int ends[2], admitted = -1;
    char byte;
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) != 0 ||
        vnc_login_start(login, viewer, ends[1], &helper, &(struct error){0}) != 0)
        return -1;
    close(ends[1]);
    close(viewer);
    descriptor_message_receive(ends[0], &byte, 1, &admitted, 0);
    return admitted;
}

static void vnc_port_pump(const struct vnc_port *port)
{
    struct control_client *client = NULL;
    struct runtime_dir dir;
    struct error err = {0};
    signal(SIGPIPE, SIG_IGN);
    const int viewer = *port->login.password ? vnc_port_admit(&port->login, SOCKET_FD) : SOCKET_FD;
    if (viewer < 0 || runtime_dir_open(&dir, port->runtime_dir, &err) ||
        machine_client_connect(&dir, port->machine, ACCESS_TIMEOUT_MS, &client, &err))
        return;
    const int server = screen_client_vnc(client, port->machine, &err);
    control_client_close(client);
    const struct byte_pump_end ends[2] = {{.in = viewer, .out = viewer},
                                          {.in = server, .out = server}};
    if (server >= 0)
        byte_pump_run(ends, -1);
}

// ---- the listening process ----

static void vnc_port_accept_viewers(const struct vnc_port *port)
{
    struct pollfd fds[] = {{.fd = SOCKET_FD, .events = POLLIN},
                           {.fd = MACHINE_FD, .events = POLLIN}};
    unsigned viewers = 0;
    while ((poll(fds, 2, -1) >= 0 || errno == EINTR) && !fds[1].revents) {
        auto_close int viewer = accept4(SOCKET_FD, NULL, NULL, SOCK_CLOEXEC);
        while (viewers && waitpid(-1, NULL, WNOHANG) > 0)
            viewers--;
        if (viewer < 0 || viewers == VIEWERS_LIMIT)
            continue;
        setsockopt(viewer, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
        const pid_t child = process_fork(&(struct process_spawn){
            .fds = {-1, -1, -1, viewer}, .fd_count = 4, .death_signal = SIGKILL});
        if (child == 0) {
            vnc_port_pump(port);
            _exit(0);
        }
        viewers += child > 0;
    }
}

static void vnc_port_start(const struct libvirt_call *call, const struct domain *domain,
                           const json_t *labels, int listener)
{
    struct vnc_port port = {.runtime_dir = call->runtime_dir, .machine = domain->machine};
    struct sockaddr_in address = {0};
    socklen_t length = sizeof(address);
    getsockname(listener, (struct sockaddr *)&address, &length);
    struct flock range = vnc_port_range(domain, ntohs(address.sin_port));
    auto_close int lock = domain_open_locks(call);
    auto_close int process = machine_client_open_process(call->dir, domain->machine, NULL);
    if (lock < 0 || process < 0 || fcntl(lock, F_OFD_SETLK, &range) != 0)
        return; // the machine has stopped, or another client has opened a port
    snprintf(port.login.password, sizeof(port.login.password), "%s",
             json_field_text(json_object_get(labels, "vnc"), "password"));
    const struct process_spawn spawn = {.fds = {-1, -1, -1, listener, lock, process},
                                        .fd_count = MACHINE_FD + 1};
    if (process_fork(&spawn) != 0)
        return;
    prctl(PR_SET_NAME, "ferry-vnc-port");
    vnc_port_accept_viewers(&port);
    _exit(0);
}

// The process of the domain's last run may need a moment to close a fixed port.
static int vnc_port_open(const json_t *vnc, unsigned limit_ms, struct error *err)
{
    const uint64_t fixed = json_field_number(vnc, "port");
    struct channel_address address;
    char text[64];
    if (fixed && (fixed < VNC_FIRST_PORT || fixed > UINT16_MAX))
        return error_set(err, EINVAL, "the VNC port must be between %d and 65535", VNC_FIRST_PORT);
    snprintf(text, sizeof(text), "tcp://127.0.0.1:%u-%u", fixed ? (unsigned)fixed : VNC_FIRST_PORT,
             fixed ? (unsigned)fixed : LAST_FREE_PORT);
    if (fixed)
        *strrchr(text, '-') = 0;
    int fd = channel_address_parse(text, true, &address, err) ?: channel_listen(&address, err);
    struct retry retry = retry_begin(limit_ms, LISTEN_PAUSE_MS);
    while (fd == -EADDRINUSE && fixed && retry_pause(&retry))
        fd = channel_listen(&address, err);
    if (fd < 0)
        return error_prefix(err, "cannot open the VNC port for <graphics>");
    *err = (struct error){0};
    setsockopt(fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &(int){0},
               sizeof(int)); // the server speaks first
    fcntl(fd, F_SETFL, O_NONBLOCK);
    return fd;
}

void vnc_port_admit_labels(json_t *labels)
{
    json_t *vnc = json_object_get(labels, "vnc");
    const uint64_t wanted = json_field_number(vnc, "port");
    if (!wanted)
        return;
    auto_close int trial =
        wanted <= LAST_FREE_PORT ? vnc_port_open(vnc, LISTEN_MS, &(struct error){0}) : -EPERM;
    if (trial < 0)
        json_object_set_new(vnc, "port", json_integer(0));
}

int vnc_port_listen(struct libvirt_call *call, const json_t *labels, int *listener)
{
    const json_t *vnc = json_object_get(labels, "vnc");
    *listener = -1;
    if (!json_is_object(vnc))
        return 0;
    const int fd = vnc_port_open(vnc, LISTEN_MS, call->err);
    if (fd < 0)
        return fd;
    *listener = fd;
    return 0;
}

void vnc_port_serve(struct libvirt_call *call, const char *machine, const json_t *labels,
                    int listener)
{
    auto_domain struct domain domain = {0};
    if (listener >= 0 && domain_open(call, machine, false, &domain) == 0 && domain.client &&
        domain.running->config.screen)
        vnc_port_start(call, &domain, labels, listener);
}

unsigned vnc_port_provide(struct libvirt_call *call, const struct domain *domain)
{
    const json_t *vnc = json_object_get(domain->labels, "vnc");
    const unsigned port = domain->running ? vnc_port_find(call, domain) : 0;
    struct error why = {0};
    if (port || !domain->client || !domain->running || !domain->running->config.screen ||
        !json_is_object(vnc) || call->session->is_read_only)
        return port;
    auto_close int listener = vnc_port_open(vnc, 0, &why);
    if (listener < 0)
        log_warning("%s: %s", domain->machine, why.message);
    else
        vnc_port_start(call, domain, domain->labels, listener);
    return vnc_port_find(call, domain);
}

void vnc_port_renew(struct libvirt_call *call, const char *machine)
{
    auto_domain struct domain domain = {0};
    if (domain_open(call, machine, false, &domain) == 0)
        vnc_port_provide(call, &domain);
}
