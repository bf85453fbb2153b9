#include "host/networks/network.h"

#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/capability.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/data_dir.h"
#include "base/files/directory_names.h"
#include "base/files/replace_file.h"
#include "base/files/sync_directory.h"
#include "base/ids.h"
#include "devices/net/net_mac.h"
#include "devices/net/net_tap.h"
#include "host/networks/network_dns.h"
#include "host/networks/network_links.h"

enum { ROUTES_LIMIT = 4096 };

// ---- places ----

static int find_directory(const char *name, char out[PATH_MAX], struct error *err)
{
    char entry[NETWORK_NAME_LIMIT + 16];
    if (!network_name_is_valid(name))
        return error_set(
            err, EINVAL,
            "'%s' can't be the name of a network ([a-z0-9][a-z0-9-]{0,%d}, and none of "
            "none, user, tap, socket, br, vx)",
            name, NETWORK_NAME_LIMIT - 1);
    snprintf(entry, sizeof(entry), "networks/%s", name);
    return data_dir_path(entry, out, err);
}

static bool has_right(void)
{
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct data[_LINUX_CAPABILITY_U32S_3] = {0};
    return syscall(SYS_capget, &header, data) == 0 &&
           data[CAP_TO_INDEX(CAP_NET_ADMIN)].effective & CAP_TO_MASK(CAP_NET_ADMIN);
}

// Returns a descriptor that holds the lock until it is closed.
static int lock_networks(struct error *err)
{
    char path[PATH_MAX];
    if (!has_right())
        return error_set(err, EPERM,
                         "named networks need root (CAP_NET_ADMIN): use sudo. Any user can have "
                         "--net user");
    int r = data_dir_path("networks", path, err);
    if (r)
        return r;
    r = data_dir_create(path);
    int fd = r ? r : open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    while (fd >= 0 && flock(fd, LOCK_EX) != 0) {
        if (errno == EINTR)
            continue;
        close(fd);
        fd = -1;
    }
    return fd >= 0 ? fd : error_set_errno(err, r ? -r : errno, "opening '%s'", path);
}

// ---- the description ----

static json_t *network_to_json(const struct network *network)
{
    char subnet[SUBNET_TEXT_SIZE];
    json_t *object =
        json_pack("{s:s, s:s, s:b, s:s, s:b, s:b, s:i, s:[]}", "name", network->name, "bridge",
                  network->bridge, "own_bridge", network->own_bridge, "subnet",
                  network->subnet.prefix ? subnet_format(&network->subnet, subnet) : "", "dhcp",
                  network->dhcp, "nat", network->nat, "vxlan", (int)network->vxlan, "peers");
    for (unsigned i = 0; i < network->peer_count; i++)
        json_array_append_new(json_object_get(object, "peers"), json_string(network->peers[i]));
    return object;
}

static int from_json(struct network *network, json_t *object, struct error *err)
{
    const char *bridge, *subnet;
    int own_bridge, dhcp, nat, vxlan;
    json_t *peers, *peer;
    json_error_t fault;
    size_t i;
    if (json_unpack_ex(object, &fault, 0, "{s:s, s:b, s:s, s:b, s:b, s:i, s:o}", "bridge", &bridge,
                       "own_bridge", &own_bridge, "subnet", &subnet, "dhcp", &dhcp, "nat", &nat,
                       "vxlan", &vxlan, "peers", &peers) != 0)
        return error_set(err, EINVAL, "%s", fault.text);
    if (strlen(bridge) >= sizeof(network->bridge) || json_array_size(peers) > NETWORK_PEERS_LIMIT)
        return error_set(err, EINVAL, "a name is too long, or there are too many peers");
    snprintf(network->bridge, sizeof(network->bridge), "%s", bridge);
    network->own_bridge = own_bridge;
    network->dhcp = dhcp;
    network->nat = nat;
    network->vxlan = (uint32_t)vxlan;
    json_array_foreach (peers, i, peer)
        snprintf(network->peers[network->peer_count++], NETWORK_PEER_SIZE, "%s",
                 json_string_value(peer) ? json_string_value(peer) : "");
    return *subnet ? subnet_parse(subnet, &network->subnet, err) : 0;
}

static int read_network(const char *name, struct network *network, char directory[PATH_MAX],
                        struct error *err)
{
    char path[PATH_MAX + 32];
    json_error_t fault;
    *network = (struct network){0};
    int r = find_directory(name, directory, err);
    if (r)
        return r;
    snprintf(path, sizeof(path), "%s/description.json", directory);
    if (access(path, F_OK) != 0 && errno == ENOENT)
        return error_set(
            err, ENOENT,
            "there is no network named '%s': `ferry net ls` lists them, and `ferry net "
            "create %s` makes it",
            name, name);
    json_auto_t *object = json_load_file(path, 0, &fault);
    snprintf(network->name, sizeof(network->name), "%s", name);
    r = object ? from_json(network, object, err) : error_set(err, EINVAL, "%s", fault.text);
    return r ? error_prefix(err, "'%s'", path) : 0;
}

int network_read(struct network *network, const char *name, struct error *err)
{
    char directory[PATH_MAX];
    return read_network(name, network, directory, err);
}

static int write_network(const struct network *network, const char *directory, struct error *err)
{
    char path[PATH_MAX + 32];
    static const char *const names[] = {"hosts", "cluster"};
    int r = 0;
    for (int i = 0; i < 2 && !r; i++) {
        snprintf(path, sizeof(path), "%s/%s", directory, names[i]);
        r = data_dir_create(path);
        if (!r && chmod(path, 0755) != 0)
            r = -errno;
    }
    if (r)
        return error_set_errno(err, -r, "making '%s'", path);
    json_auto_t *object = network_to_json(network);
    auto_free char *text = object ? json_dumps(object, JSON_INDENT(2)) : NULL;
    if (!text)
        return error_set(err, ENOMEM, "out of memory");
    r = replace_file_in(directory, "description.json", text, 0644);
    if (!r)
        r = sync_directory_of(directory);
    return r ? error_set_errno(err, -r, "writing '%s/description.json'", directory) : 0;
}

// ferryd has written the names of the cluster's machines.
static int remove_cluster_names(int directory)
{
    auto_close int fd = openat(directory, "cluster", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_free char **names = directory_names(fd, ".");
    for (char **name = names; name && *name; name++)
        if (**name != '.')
            unlinkat(fd, *name, 0);
    return unlinkat(directory, "cluster", AT_REMOVEDIR) != 0 && errno != ENOENT ? -errno : 0;
}

static int network_remove_files(const char *directory, struct error *err)
{
    static const char *const names[] = {"description.json", "description.json.new", "leases",
                                        "dnsmasq.pid"};
    int fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC), r = 0;
    for (size_t i = 0; i < sizeof(names) / sizeof(names[0]) && !r; i++)
        if (unlinkat(fd, names[i], 0) != 0 && errno != ENOENT)
            r = -errno;
    if (!r)
        r = remove_cluster_names(fd);
    if (!r && unlinkat(fd, "hosts", AT_REMOVEDIR) != 0 && errno != ENOENT)
        r = -errno;
    if (fd >= 0)
        close(fd);
    if (!r && rmdir(directory) != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "removing '%s'", directory) : 0;
}

static bool network_exists(const char *name)
{
    char directory[PATH_MAX], path[PATH_MAX + 32];
    if (find_directory(name, directory, NULL) != 0)
        return false;
    snprintf(path, sizeof(path), "%s/description.json", directory);
    return access(path, F_OK) == 0;
}

static int visit_all(int (*visit)(const char *name, void *opaque), void *opaque, struct error *err)
{
    char path[PATH_MAX];
    int r = data_dir_path("networks", path, err);
    if (r)
        return r;
    auto_free char **names = directory_names(AT_FDCWD, path);
    if (!names)
        return error_set_errno(err, errno, "reading '%s'", path);
    for (char **name = names; *name && !r; name++)
        if (network_exists(*name))
            r = visit(*name, opaque);
    return r;
}

int network_list(int (*visit)(const char *name, void *opaque), void *opaque, struct error *err)
{
    int lock = lock_networks(err);
    if (lock < 0)
        return lock;
    close(lock); // visit() may call functions that take it
    return visit_all(visit, opaque, err);
}

// ---- machines ----

struct port {
    char tap[IFNAMSIZ], mac[NET_MAC_TEXT_SIZE], machine[NAME_LIMIT + 1];
};

// Reads the next machine from "hosts". Removes the files of those that have ended.
static bool next_port(DIR *hosts, struct port *port)
{
    struct dirent *entry;
    while ((entry = readdir(hosts))) {
        char line[160] = "";
        if (entry->d_name[0] == '.')
            continue;
        if (!if_nametoindex(entry->d_name)) {
            unlinkat(dirfd(hosts), entry->d_name, 0);
            continue;
        }
        int fd = openat(dirfd(hosts), entry->d_name, O_RDONLY | O_CLOEXEC);
        ssize_t n = fd < 0 ? -1 : read(fd, line, sizeof(line) - 1);
        if (fd >= 0)
            close(fd);
        snprintf(port->tap, sizeof(port->tap), "%.15s", entry->d_name);
        if (n > 0 && sscanf(line, "%17[^,],%*s # %40s", port->mac, port->machine) == 2)
            return true;
    }
    return false;
}

static DIR *open_hosts(const char *directory)
{
    char path[PATH_MAX + 8];
    snprintf(path, sizeof(path), "%s/hosts", directory);
    return opendir(path);
}

// Finds the address that DHCP has given. A line is: time, MAC address, address, name, id.
static bool find_lease(const char *directory, const char *mac, char address[SUBNET_ADDRESS_SIZE])
{
    char path[PATH_MAX + 8], line[512], other[NET_MAC_TEXT_SIZE];
    bool found = false;
    snprintf(path, sizeof(path), "%s/leases", directory);
    auto_fclose FILE *leases = fopen(path, "re");
    while (leases && !found && fgets(line, sizeof(line), leases))
        found = sscanf(line, "%*s %17s %15s", other, address) == 2 && strcmp(other, mac) == 0;
    return found;
}

static json_t *list_machines(const char *directory)
{
    struct port port;
    char address[SUBNET_ADDRESS_SIZE];
    json_t *machines = json_array();
    auto_closedir DIR *hosts = open_hosts(directory);
    while (hosts && next_port(hosts, &port)) {
        json_t *machine = json_pack("{s:s, s:s, s:s}", "name", port.machine, "interface", port.tap,
                                    "mac", port.mac);
        if (find_lease(directory, port.mac, address))
            json_object_set_new(machine, "address", json_string(address));
        json_array_append_new(machines, machine);
    }
    return machines;
}

void network_write_host_name(const char *machine, char *out)
{
    for (; *machine; machine++)
        *out++ = *machine == '.' || *machine == '_' ? '-' : *machine;
    *out = 0;
}

static int write_port(const char *directory, const struct port *port, struct error *err)
{
    char path[PATH_MAX + IFNAMSIZ + 8], host[NAME_LIMIT + 1];
    snprintf(path, sizeof(path), "%s/hosts/%s", directory, port->tap);
    network_write_host_name(port->machine, host);
    FILE *file = fopen(path, "we");
    bool written = file && fchmod(fileno(file), 0644) == 0 &&
                   fprintf(file, "%s,%s # %s\n", port->mac, host, port->machine) > 0;
    if (file && fclose(file) != 0)
        written = false;
    return written ? 0 : error_set_errno(err, errno, "writing '%s'", path);
}

int network_check_mac(const char *name, const uint8_t mac[6], struct error *err)
{
    char directory[PATH_MAX], text[NET_MAC_TEXT_SIZE];
    struct port port;
    auto_close int lock = lock_networks(err);
    if (lock < 0)
        return lock;
    int r = find_directory(name, directory, err);
    net_mac_format(mac, text);
    auto_closedir DIR *hosts = r ? NULL : open_hosts(directory);
    while (hosts && !r && next_port(hosts, &port))
        if (strcmp(port.mac, text) == 0)
            r = error_set(
                err, EADDRINUSE,
                "the machine '%s' has the address %s in the network '%s' already: stop it "
                "first, or use another network or address",
                port.machine, text, name);
    return r;
}

int network_name_machine(const char *name, const char *tap, const char *machine,
                         const uint8_t mac[6], struct error *err)
{
    char directory[PATH_MAX];
    struct port port, other;
    auto_close int lock = lock_networks(err);
    if (lock < 0)
        return lock;
    int r = find_directory(name, directory, err);
    snprintf(port.tap, sizeof(port.tap), "%s", tap);
    snprintf(port.machine, sizeof(port.machine), "%s", machine);
    net_mac_format(mac, port.mac);
    auto_closedir DIR *hosts = r ? NULL : open_hosts(directory);
    while (hosts && next_port(hosts, &other))
        continue; // removes the files of machines that have ended
    if (!r)
        r = write_port(directory, &port, err);
    if (!r)
        r = network_dns_reload(directory, err);
    return r ? error_prefix(err, "network '%s'", name) : 0;
}

// ---- up and down ----

static int bring_up(const struct network *network, const char *directory, bool all,
                    struct error *err)
{
    bool links = network_links_are_up(network), dns = network_dns_is_current(directory);
    // An existing bridge is up without the network's own rules and tunnel, such as after a reboot.
    int r = !links || all || !network->own_bridge ? network_links_up(network, err) : 0;
    return !r && network->dhcp && (!links || !dns || all)
               ? network_dns_start(network, directory, err)
               : r;
}

static int take_down(const struct network *network, const char *directory, struct error *err)
{
    int r = network_dns_stop(directory, err);
    return r ? r : network_links_down(network, err);
}

// Reads the network. Returns a descriptor that holds the lock, or -errno with a message.
static int open_network(const char *name, struct network *network, char directory[PATH_MAX],
                        struct error *err)
{
    int lock = lock_networks(err),
        r = lock < 0 ? lock : read_network(name, network, directory, err);
    if (!r)
        return lock;
    if (lock >= 0)
        close(lock);
    return r;
}

int network_up(const char *name, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = open_network(name, &network, directory, err);
    if (lock < 0)
        return lock;
    int r = bring_up(&network, directory, true, err);
    return r ? error_prefix(err, "network '%s'", name) : 0;
}

static int connect_tap(const struct network *network, unsigned queues, int *fds, struct error *err)
{
    char tap[IFNAMSIZ];
    snprintf(tap, sizeof(tap), "%s-%%d", network->name);
    int r = net_tap_make(tap, queues, fds, err);
    if (r)
        return r;
    r = network_links_attach(network, tap, err);
    for (unsigned i = 0; r && i < queues; i++) {
        close(fds[i]);
        fds[i] = -1;
    }
    return r;
}

int network_connect(const char *name, unsigned queues, int *fds, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = open_network(name, &network, directory, err);
    if (lock < 0)
        return lock;
    int r = bring_up(&network, directory, false, err);
    if (!r)
        r = connect_tap(&network, queues, fds, err);
    return r ? error_prefix(err, "network '%s'", name) : 0;
}

// ---- create, remove, inspect ----

struct taken {
    struct subnet subnets[ROUTES_LIMIT]; // first those of routes, then those of networks
    unsigned routes, count;
};

static int add_taken(const char *name, void *opaque)
{
    struct taken *taken = opaque;
    char directory[PATH_MAX];
    struct network other;
    if (taken->count < ROUTES_LIMIT && read_network(name, &other, directory, NULL) == 0 &&
        other.subnet.prefix)
        taken->subnets[taken->count++] = other.subnet;
    return 0;
}

// The host would lose what it reaches there. But a network may be part of a larger route, such as
// that of a VPN.
static int check_subnet(const struct taken *taken, const struct subnet *subnet, struct error *err)
{
    char text[SUBNET_TEXT_SIZE], other[SUBNET_TEXT_SIZE];
    for (unsigned i = 0; i < taken->count; i++)
        if ((i >= taken->routes || taken->subnets[i].prefix >= subnet->prefix) &&
            subnet_overlaps(&taken->subnets[i], subnet))
            return error_set(err, EADDRINUSE,
                             "the subnet %s is in use: this host has a route or a network for %s",
                             subnet_format(subnet, text), subnet_format(&taken->subnets[i], other));
    return 0;
}

static int settle_subnet(struct subnet *subnet, struct error *err)
{
    auto_free struct taken *taken = calloc(1, sizeof(*taken));
    if (!taken)
        return error_set(err, ENOMEM, "out of memory");
    int r = subnet_read_routes(taken->subnets, ROUTES_LIMIT / 2, err);
    if (r >= 0) {
        taken->count = taken->routes = (unsigned)r;
        r = visit_all(add_taken, taken, err); // those that are down have no routes
    }
    if (!r)
        r = subnet->prefix ? check_subnet(taken, subnet, err)
                           : subnet_choose(taken->subnets, taken->count, subnet, err);
    return r;
}

// Sets what the caller has left open.
static int network_settle(struct network *network, struct error *err)
{
    network->own_bridge = !*network->bridge;
    if (!network->own_bridge) {
        // An existing bridge may lead to a network that has a DHCP server.
        network->dhcp = network->dhcp && network->subnet.prefix;
        return network->nat && !network->subnet.prefix
                   ? error_set(err, EINVAL, "NAT at an existing bridge needs the subnet there")
                   : 0;
    }
    snprintf(network->bridge, sizeof(network->bridge), "br-%s", network->name);
    if (if_nametoindex(network->bridge))
        return error_set(
            err, EEXIST,
            "the interface '%s' exists already: use it (--bridge %s), or choose another "
            "name",
            network->bridge, network->bridge);
    return network->dhcp || network->nat || network->subnet.prefix
               ? settle_subnet(&network->subnet, err)
               : 0;
}

static int networks_network_create(struct network *network, const char *directory,
                                   struct error *err)
{
    if (network_exists(network->name))
        return error_set(err, EEXIST, "it exists already");
    int r = network_settle(network, err);
    if (!r)
        r = write_network(network, directory, err);
    if (!r)
        r = bring_up(network, directory, true, err);
    if (r && network_exists(network->name)) {
        take_down(network, directory, NULL);
        network_remove_files(directory, NULL);
    }
    return r;
}

int network_create(struct network *network, struct error *err)
{
    char directory[PATH_MAX];
    auto_close int lock = lock_networks(err);
    int r = lock < 0 ? lock : find_directory(network->name, directory, err);
    if (!r && networks_network_create(network, directory, err) != 0)
        r = error_prefix(err, "network '%s'", network->name);
    return r;
}

static int network_check_unused(const char *name, const char *directory, struct error *err)
{
    struct port port;
    auto_closedir DIR *hosts = open_hosts(directory);
    bool used = hosts && next_port(hosts, &port);
    return used ? error_set(err, EBUSY, "the machine '%s' uses the network '%s': stop it first",
                            port.machine, name)
                : 0;
}

int network_remove(const char *name, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = open_network(name, &network, directory, err);
    if (lock < 0)
        return lock;
    int r = network_check_unused(name, directory, err);
    if (!r)
        r = take_down(&network, directory, err);
    if (!r)
        r = network_remove_files(directory, err);
    return r;
}

int network_inspect(const char *name, json_t **object, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = open_network(name, &network, directory, err);
    if (lock < 0)
        return lock;
    bool up =
        network_links_are_up(&network) && (!network.dhcp || network_dns_is_running(directory));
    *object = network_to_json(&network);
    json_object_set_new(*object, "up", json_boolean(up));
    json_object_set_new(*object, "machines", list_machines(directory));
    return 0;
}
