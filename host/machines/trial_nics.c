#include "host/machines/trial_nics.h"

#include <arpa/inet.h>
#include <ifaddrs.h>
#include <net/ethernet.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/local_socket.h"
#include "base/net/resolve.h"
#include "base/retry.h"
#include "base/text/text_list.h"
#include "devices/net/net_tap.h"
#include "host/machines/forwarding.h"
#include "host/machines/machine_files.h"
#include "host/networks/macvtap.h"
#include "host/networks/network.h"
#include "vmm/helpers/helper.h"
#include "vmm/helpers/port_forward.h"
#include "vmm/runtime_dir.h"

// ---- ports ----

// One port at one address of the host.
struct trial_port {
    const char *address; // "" for all
    uint16_t number;
    bool is_tcp;
    const char *interface; // "" for all
};

enum port_holding {
    PORT_NOT_HELD,
    PORT_PARTLY_HELD, // all addresses are wanted, and the predecessor has the port at some
    PORT_HELD,
};

static enum port_holding trial_find_holding_in(const char *forwards, struct trial_port port)
{
    enum port_holding holding = PORT_NOT_HELD;
    auto_free char *entries = forwards ? strdup(forwards) : NULL;
    for (char *rest = entries, *entry; (entry = strsep(&rest, ",")) && *entry;) {
        struct port_forward held;
        if ((*entry == 't') != port.is_tcp ||
            port_forward_parse(entry + strlen("tcp="), &held, NULL) != 0)
            continue;
        // An entry without numbers, such as "all", may have any port.
        if (held.first && (port.number < held.first || port.number > held.last))
            continue;
        if (port_forward_address_covers(held.address, port.address))
            return PORT_HELD;
        if (port_forward_address_covers(port.address, held.address))
            holding = PORT_PARTLY_HELD;
    }
    return holding;
}

static enum port_holding trial_find_holding(const struct machine_trial *trial,
                                            struct trial_port port)
{
    const struct machine_config *predecessor = machine_trial_local_predecessor(trial);
    enum port_holding most = PORT_NOT_HELD;
    for (unsigned i = 0; predecessor && i < predecessor->net_count; i++) {
        const enum port_holding holding =
            trial_find_holding_in(predecessor->nets[i].forwards, port);
        most = holding > most ? holding : most;
    }
    return most;
}

static int trial_bind(struct trial_port port, struct error *err)
{
    struct port_forward one = {.first = port.number, .last = port.number};
    snprintf(one.address, sizeof(one.address), "%s", port.address);
    snprintf(one.interface, sizeof(one.interface), "%s", port.interface);
    return port_forward_check_free(&one, port.is_tcp, err);
}

// Tries a port at each address of the host at which the predecessor doesn't have it.
static int trial_bind_other_addresses(const struct machine_trial *trial, struct trial_port port,
                                      struct error *err)
{
    const int family = strchr(port.address, ':') ? AF_INET6 : AF_INET;
    char text[INET6_ADDRSTRLEN];
    struct ifaddrs *list;
    int r = 0;
    if (getifaddrs(&list) != 0)
        return error_set_errno(err, errno, "cannot list host addresses");
    for (const struct ifaddrs *at = list; at && !r; at = at->ifa_next) {
        if (!resolve_format(at->ifa_addr, text) || at->ifa_addr->sa_family != family)
            continue;
        text[strcspn(text, "%")] = 0; // the scope of a link-local address
        const struct trial_port one = {text, port.number, port.is_tcp, port.interface};
        if (trial_find_holding(trial, one) == PORT_NOT_HELD)
            r = trial_bind(one, err);
    }
    freeifaddrs(list);
    return r;
}

// A machine that returns takes back the ports that this host forwards to it.
static bool trial_is_forwarded(const struct machine_trial *trial,
                               const struct port_forward *forward, bool is_tcp)
{
    struct runtime_dir dir;
    if (runtime_dir_open(&dir, trial->runtime_dir, &(struct error){0}) != 0)
        return false;
    const bool holds = forwarding_holds(dir.path, trial->config, forward, is_tcp);
    runtime_dir_close(&dir);
    return holds;
}

// Tries an entry such as "tcp=8080:80". Returns 1 if its ports are free now, and 0 if they will be.
static int trial_try_forward(const struct machine_trial *trial, const char *entry,
                             struct error *err)
{
    const bool is_tcp = *entry == 't';
    struct port_forward forward;
    int r = port_forward_parse(entry + strlen("tcp="), &forward, err);
    if (!r)
        r = port_forward_check_allowed(&forward, is_tcp, err);
    if (r)
        return r;
    if (!forward.first) // it names no ports, so only opening it can tell
        return 1;
    if (port_is_for_login(trial->login_port) && port_forwards_find_ssh(entry) == trial->login_port)
        return 0;
    bool is_free = true;
    for (unsigned number = forward.first; number <= forward.last && !r; number++) {
        const struct trial_port port = {forward.address, (uint16_t)number, is_tcp,
                                        forward.interface};
        const enum port_holding holding = trial_find_holding(trial, port);
        if (holding == PORT_NOT_HELD)
            r = trial_bind(port, err);
        else if (holding == PORT_PARTLY_HELD)
            r = trial_bind_other_addresses(trial, port, err);
        is_free = is_free && holding == PORT_NOT_HELD;
    }
    if (r)
        return trial_is_forwarded(trial, &forward, is_tcp) ? 0 : r;
    return is_free;
}

int trial_try_ports(const struct machine_trial *trial, const struct net_config *net,
                    char **free_forwards, struct error *err)
{
    char faults[400] = "";
    if (free_forwards)
        *free_forwards = NULL;
    if (!net->forwards)
        return 0;
    const size_t size = strlen(net->forwards) + 1;
    auto_free char *entries = strdup(net->forwards), *found = calloc(1, size);
    if (!entries || !found)
        return error_set(err, ENOMEM, "out of memory");
    for (char *rest = entries, *entry; (entry = strsep(&rest, ",")) && *entry;) {
        struct error why = {0};
        const int r = trial_try_forward(trial, entry, &why);
        if (r < 0)
            text_list_add(faults, sizeof(faults), "; ", "%s", why.message);
        else if (r)
            text_list_add(found, size, ",", "%s", entry);
    }
    if (*faults)
        return error_set(err, EADDRINUSE, "%s", faults);
    if (free_forwards && *found) {
        *free_forwards = found;
        found = NULL;
    }
    return 0;
}

// ---- sockets ----

enum { SOCKET_RELEASE_MS = 2000, SOCKET_PAUSE_MS = 20 };

static bool trial_socket_is_held(const struct machine_trial *trial, const char *path)
{
    const struct machine_config *predecessor = machine_trial_local_predecessor(trial);
    struct stat st;
    if (!predecessor || lstat(path, &st) != 0 || !S_ISSOCK(st.st_mode))
        return false;
    for (unsigned i = 0; i < predecessor->net_count; i++) {
        const struct net_config *net = &predecessor->nets[i];
        if (net->kind == NET_SOCKET && net->listens && strcmp(net->interface, path) == 0)
            return true;
    }
    return predecessor->vsock.socket && strcmp(predecessor->vsock.socket, path) == 0;
}

int trial_try_socket(const struct machine_trial *trial, const char *path, struct error *err)
{
    struct error why = {0};
    int r = local_socket_check_path(path, &why);
    // The helper of a machine that has just stopped keeps its socket for a moment.
    struct retry retry = retry_begin(SOCKET_RELEASE_MS, SOCKET_PAUSE_MS);
    while (r == -EADDRINUSE && !trial->predecessor && retry_pause(&retry))
        r = local_socket_check_path(path, &why);
    if (!r || (r == -EADDRINUSE && trial_socket_is_held(trial, path)))
        return 0;
    *err = why;
    return r;
}

int trial_listen(const struct machine_trial *trial, const char *path, struct error *err)
{
    // With this address, the kernel chooses an abstract name.
    const struct sockaddr unnamed = {.sa_family = AF_UNIX};
    int r = trial_try_socket(trial, path, err);
    if (r)
        return r;
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd >= 0 && bind(fd, &unnamed, sizeof(unnamed.sa_family)) == 0 && listen(fd, 0) == 0)
        return fd;
    r = error_set_errno(err, errno, "cannot create a socket");
    descriptor_close(&fd);
    return r;
}

// ---- a configuration that hinders itself ----

static int trial_check_distinct_ports(const struct machine_config *config, struct error *err)
{
    size_t size = 1;
    for (unsigned i = 0; i < config->net_count; i++)
        size += strlen(config->nets[i].forwards ?: "") + 1;
    auto_free char *all = calloc(1, size);
    if (!all)
        return error_set(err, ENOMEM, "out of memory");
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].forwards && *config->nets[i].forwards)
            text_list_add(all, size, ",", "%s", config->nets[i].forwards);
    return port_forwards_check_distinct(all, err);
}

int trial_check_distinct(const struct machine_config *config, struct error *err)
{
    const char *sockets[MACHINE_NETS_LIMIT + 1];
    unsigned count = 0;
    if (config->vsock.socket)
        sockets[count++] = config->vsock.socket;
    for (const struct net_config *net = config->nets; net < config->nets + config->net_count;
         net++) {
        if (net->kind != NET_SOCKET || !net->listens)
            continue;
        for (unsigned i = 0; i < count; i++)
            if (strcmp(sockets[i], net->interface) == 0)
                return error_set(
                    err, EINVAL,
                    "socket '%s' is used by two devices. Give one of them a different path",
                    net->interface);
        sockets[count++] = net->interface;
    }
    return trial_check_distinct_ports(config, err);
}

// ---- NICs ----

void trial_close_nic(int fds[MACHINE_NET_QUEUES_LIMIT])
{
    for (unsigned i = 0; i < MACHINE_NET_QUEUES_LIMIT; i++)
        cleanup_close(&fds[i]);
    memset(fds, 0xff, MACHINE_NET_QUEUES_LIMIT * sizeof(*fds));
}

static bool trial_tap_is_held(const struct machine_trial *trial, const struct net_config *net)
{
    const struct machine_config *predecessor = machine_trial_local_predecessor(trial);
    for (unsigned i = 0; predecessor && i < predecessor->net_count; i++)
        if (predecessor->nets[i].kind == NET_TAP &&
            strcmp(predecessor->nets[i].interface, net->interface) == 0)
            return true;
    return false;
}

// A tap with one queue refuses a second process. A tap with more would send it some of the
// predecessor's frames, so those queues are closed immediately.
static int trial_open_held_tap(const struct net_config *net, int fds[MACHINE_NET_QUEUES_LIMIT],
                               struct error *err)
{
    struct error why = {0};
    const int r = machine_files_open_net(net, NULL, true, fds, &why);
    if (r && r != -EBUSY) {
        *err = why;
        return r;
    }
    if (!r)
        trial_close_nic(fds);
    return 1;
}

static int trial_discard_port(void *opaque, int fd, bool is_tcp, uint16_t guest_port)
{
    return 0;
}

// This process opens the free ports, and closes them immediately. The helper gets none, because it
// would accept clients, and hold the ports for a moment after the trial.
static int trial_open_user_net(const struct machine_trial *trial, const struct net_config *net,
                               int fds[MACHINE_NET_QUEUES_LIMIT], struct error *err)
{
    struct net_config tried = *net; // borrows the strings
    auto_free char *forwards = NULL;
    tried.forwards = NULL;
    // A named network's message also names the machine that has the port.
    int r = machine_trial_local_predecessor(trial)
                ? 0
                : network_check_unpublished(net->forwards, "", err);
    if (!r)
        r = trial_try_ports(trial, net, &forwards, err);
    if (!r && forwards)
        r = network_check_unpublished(forwards, "", err);
    if (!r && forwards)
        r = port_forwards_open(forwards, trial_discard_port, NULL, err);
    return r ? r : machine_files_open_net(&tried, NULL, true, fds, err);
}

// A peer takes only one connection, which may be the predecessor's. So the helper gets a path at
// which no process listens.
static int trial_open_socket_net(const struct machine_trial *trial, const struct net_config *net,
                                 int *fd, struct error *err)
{
    const int r = net->listens ? trial_try_socket(trial, net->interface, err) : 0;
    return r ? r : helper_stream_start("/dev/null", false, fd, err);
}

// A host only has a cluster network while a machine needs it, so it can vanish during the trial.
static bool trial_network_comes_later(const struct machine_trial *trial, unsigned index,
                                      const char *name)
{
    return trial->cluster_nics & 1u << index &&
           network_read(&(struct network){0}, name, NULL) == -ENOENT;
}

static int trial_open_named_net(const struct machine_trial *trial, unsigned index,
                                const struct net_config *net, int fds[MACHINE_NET_QUEUES_LIMIT],
                                struct error *err)
{
    struct network_nic nic = machine_files_describe_nic(trial->config, index);
    nic.rules = net->rules;
    nic.forwards = net->forwards;
    nic.is_successor = trial->predecessor != NULL;
    int r = network_check_nic(net->interface, &nic, err);
    if (r && trial_network_comes_later(trial, index, net->interface))
        r = network_check_unpublished(net->forwards, nic.mac, err);
    if (r)
        return r;
    if (trial_try_ports(trial, net, NULL, err) != 0)
        return error_prefix(err, "cannot connect to network '%s'", net->interface);
    r = network_try_connect(net->interface, &nic, net->queues, fds, err);
    if (!r || !trial_network_comes_later(trial, index, net->interface))
        return r;
    *err = (struct error){0};
    return net_tap_make((char[IFNAMSIZ]){NETWORK_TRIAL_TAP}, net->queues, fds, err);
}

static int trial_open_net(const struct machine_trial *trial, unsigned index,
                          const struct net_config *net, int fds[MACHINE_NET_QUEUES_LIMIT],
                          struct error *err)
{
    if (net->kind == NET_USER)
        return trial_open_user_net(trial, net, fds, err);
    if (net->kind == NET_SOCKET)
        return trial_open_socket_net(trial, net, &fds[0], err);
    if (net->kind == NET_NAMED)
        return trial_open_named_net(trial, index, net, fds, err);
    if (net->kind == NET_TAP && trial_tap_is_held(trial, net))
        return trial_open_held_tap(net, fds, err);
    return machine_files_open_net(net, NULL, true, fds, err);
}

int trial_open_nic(const struct machine_trial *trial, unsigned index, const struct net_config *net,
                   int fds[MACHINE_NET_QUEUES_LIMIT], struct net_facts *facts, struct error *err)
{
    uint8_t mac[6];
    memset(fds, 0xff, MACHINE_NET_QUEUES_LIMIT * sizeof(*fds));
    int r = trial_open_net(trial, index, net, fds, err);
    if (r)
        return r;
    // A running guest's address must not appear at a second place.
    if (net->kind == NET_MACVTAP &&
        !(trial->predecessor && machine_config_find_net(trial->predecessor, net->number))) {
        machine_config_net_mac(trial->config, index, mac);
        r = macvtap_set_address(net->interface, fds[0], mac, err);
    }
    if (r)
        trial_close_nic(fds);
    unsigned mtu = machine_files_find_mtu(net);
    if (!mtu && net->kind == NET_NAMED) // it is down, but a saved guest has negotiated an MTU
        mtu = ETH_DATA_LEN;
    *facts =
        (struct net_facts){.mtu = (uint16_t)mtu,
                           .addressing = machine_files_find_addressing(trial->config, index, net)};
    return r;
}
