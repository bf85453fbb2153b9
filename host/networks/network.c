#include "host/networks/network.h"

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
#include "base/json_fields.h"
#include "base/retry.h"
#include "devices/net/net_tap.h"
#include "host/networks/network_dns.h"
#include "host/networks/network_firewall.h"
#include "host/networks/network_forwarding.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_ports.h"
#include "host/networks/network_publish.h"
#include "host/networks/network_rules.h"
#include "host/networks/network_state.h"
#include "host/networks/port_relay.h"

enum { LOCK_MS = 250, LOCK_PAUSE_MS = 5 };

#define FIREWALL_OFF "networks/.firewall-off"

// ---- places ----

int network_find_directory(const char *name, char out[PATH_MAX], struct error *err)
{
    char entry[NETWORK_NAME_LIMIT + 16];
    if (!network_name_is_valid(name))
        return error_set(err, EINVAL,
                         "invalid network name '%s': must match [a-z0-9][a-z0-9-]{0,%d} (reserved "
                         "names: none, user, tap, socket, br, vx)",
                         name, NETWORK_NAME_LIMIT - 1);
    snprintf(entry, sizeof(entry), "networks/%s", name);
    return data_dir_path(entry, out, err);
}

int network_check_right(struct error *err)
{
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct data[_LINUX_CAPABILITY_U32S_3] = {0};
    if (syscall(SYS_capget, &header, data) == 0 &&
        data[CAP_TO_INDEX(CAP_NET_ADMIN)].effective & CAP_TO_MASK(CAP_NET_ADMIN))
        return 0;
    return error_set(err, EPERM,
                     "named networks require root (CAP_NET_ADMIN). Use sudo, or --net user for "
                     "unprivileged networking");
}

int network_lock(bool waits, struct error *err)
{
    char path[PATH_MAX];
    int r = network_check_right(err);
    if (!r)
        r = data_dir_path("networks", path, err);
    if (r)
        return r;
    r = data_dir_create(path);
    int fd = r ? r : open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    struct retry retry = retry_begin(LOCK_MS, LOCK_PAUSE_MS);
    while (fd >= 0 && flock(fd, waits ? LOCK_EX : LOCK_EX | LOCK_NB) != 0) {
        if (errno == EINTR || (errno == EAGAIN && retry_pause(&retry)))
            continue;
        descriptor_close(&fd);
    }
    return fd >= 0 ? fd : error_set_errno(err, r ? -r : errno, "cannot lock '%s'", path);
}

int network_lock_if_any(void)
{
    char path[PATH_MAX];
    if (data_dir_path("networks", path, NULL) || access(path, F_OK) != 0)
        return -ENOENT;
    return network_lock(true, NULL);
}

// ---- the configuration ----

static json_t *network_cluster_to_json(const struct network_in_cluster *cluster)
{
    return json_pack("{s:i, s:s, s:s, s:i, s:i, s:b, s:b}", "id", (int)cluster->id, "host",
                     cluster->host, "uplink", cluster->uplink, "vlan", (int)cluster->vlan, "mtu",
                     (int)cluster->mtu, "encrypted", cluster->is_encrypted, "isolated",
                     cluster->is_isolated);
}

static void network_cluster_from_json(struct network_in_cluster *cluster, const json_t *object)
{
    cluster->id = (uint32_t)json_field_number(object, "id");
    snprintf(cluster->host, sizeof(cluster->host), "%s", json_field_text(object, "host"));
    snprintf(cluster->uplink, sizeof(cluster->uplink), "%s", json_field_text(object, "uplink"));
    cluster->vlan = (unsigned)json_field_number(object, "vlan");
    cluster->mtu = (unsigned)json_field_number(object, "mtu");
    cluster->is_encrypted = json_is_true(json_object_get(object, "encrypted"));
    cluster->is_isolated = json_is_true(json_object_get(object, "isolated"));
}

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
    json_object_set_new(object, "filters", json_boolean(network->filters));
    if (network->cluster.id) {
        json_object_set_new(object, "cluster", network_cluster_to_json(&network->cluster));
        json_object_del(object, "peers"); // they come from the cluster's records
    }
    return object;
}

static int from_json(struct network *network, json_t *object, struct error *err)
{
    const char *bridge, *subnet;
    int own_bridge, dhcp, nat, vxlan;
    json_t *peers = NULL, *peer;
    json_error_t fault;
    size_t i;
    if (json_unpack_ex(object, &fault, 0, "{s:s, s:b, s:s, s:b, s:b, s:i, s?o}", "bridge", &bridge,
                       "own_bridge", &own_bridge, "subnet", &subnet, "dhcp", &dhcp, "nat", &nat,
                       "vxlan", &vxlan, "peers", &peers) != 0)
        return error_set(err, EINVAL, "%s", fault.text);
    if (strlen(bridge) >= sizeof(network->bridge) || json_array_size(peers) > NETWORK_PEERS_LIMIT)
        return error_set(err, EINVAL, "bridge name too long, or too many peers");
    snprintf(network->bridge, sizeof(network->bridge), "%s", bridge);
    network->own_bridge = own_bridge;
    network->dhcp = dhcp;
    network->nat = nat;
    network->vxlan = (uint32_t)vxlan;
    network->filters = json_is_true(json_object_get(object, "filters"));
    network_cluster_from_json(&network->cluster, json_object_get(object, "cluster"));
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
    int r = network_find_directory(name, directory, err);
    if (r)
        return r;
    snprintf(path, sizeof(path), "%s/description.json", directory);
    if (access(path, F_OK) != 0 && errno == ENOENT)
        return error_set(err, ENOENT,
                         "network '%s' not found (see `ferry net ls`). If you need to create it, "
                         "run: ferry net create %s",
                         name, name);
    json_auto_t *object = json_load_file(path, 0, &fault);
    snprintf(network->name, sizeof(network->name), "%s", name);
    r = object ? from_json(network, object, err) : error_set(err, EINVAL, "%s", fault.text);
    return r && err ? error_prefix(err, "cannot load '%s'", path) : r;
}

int network_read(struct network *network, const char *name, struct error *err)
{
    char directory[PATH_MAX];
    return read_network(name, network, directory, err);
}

json_t *network_read_plan(const char *directory)
{
    char path[PATH_MAX + 32];
    snprintf(path, sizeof(path), "%s/plan.json", directory);
    return json_load_file(path, 0, NULL);
}

int network_write_file(const char *directory, const char *name, const char *text, struct error *err)
{
    char path[PATH_MAX + 32];
    snprintf(path, sizeof(path), "%s/%s", directory, name);
    int r = text ? replace_file_in(directory, name, text, 0644) : -ENOMEM;
    if (!r && chmod(path, 0644) != 0) // for dnsmasq's user, whatever the umask is
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot write '%s'", path) : 0;
}

int network_write(const struct network *network, const char *directory, struct error *err)
{
    char path[PATH_MAX + 32];
    static const char *const names[] = {"hosts", "cluster"};
    int r = data_dir_create(directory);
    if (!r && chmod(directory, 0755) != 0)
        r = -errno;
    for (int i = 0; i < (network->cluster.id ? 1 : 2) && !r; i++) {
        snprintf(path, sizeof(path), "%s/%s", directory, names[i]);
        r = data_dir_create(path);
        if (!r && chmod(path, 0755) != 0)
            r = -errno;
    }
    if (r)
        return error_set_errno(err, -r, "cannot create '%s'", path);
    json_auto_t *object = network_to_json(network);
    auto_free char *text = object ? json_dumps(object, JSON_INDENT(2)) : NULL;
    r = network_write_file(directory, "description.json", text, err);
    if (r)
        return r;
    r = sync_directory_of(directory);
    return r ? error_set_errno(err, -r, "cannot write '%s'", directory) : 0;
}

// Removes the directory "cluster", in which ferryd writes the names of the cluster's machines.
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
    static const char *const names[] = {
        "plan.json",     "plan.json.new", "addresses",        "addresses.new",
        "names",         "names.new",     "description.json", "description.json.new",
        "leases",        "leases.new",    "dnsmasq.pid",      "notes.json",
        "notes.json.new"};
    int fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC), r = 0;
    for (size_t i = 0; i < sizeof(names) / sizeof(names[0]) && !r; i++)
        if (unlinkat(fd, names[i], 0) != 0 && errno != ENOENT)
            r = -errno;
    if (!r)
        r = remove_cluster_names(fd);
    if (!r && unlinkat(fd, "hosts", AT_REMOVEDIR) != 0 && errno != ENOENT)
        r = -errno;
    cleanup_close(&fd);
    if (!r && rmdir(directory) != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot remove '%s'", directory) : 0;
}

static bool network_exists(const char *name)
{
    char directory[PATH_MAX], path[PATH_MAX + 32];
    if (network_find_directory(name, directory, NULL) != 0)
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
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "cannot read '%s'", path);
    for (char **name = names; *name && !r; name++)
        if (network_exists(*name))
            r = visit(*name, opaque);
    return r;
}

int network_list(int (*visit)(const char *name, void *opaque), void *opaque, struct error *err)
{
    int lock = network_lock(true, err);
    if (lock < 0)
        return lock;
    close(lock); // visit() may call functions that take the lock
    return visit_all(visit, opaque, err);
}

struct network_visit {
    int (*visit)(const struct network *network, const char *directory, void *opaque);
    void *opaque;
};

static int network_visit_name(const char *name, void *opaque)
{
    const struct network_visit *visit = opaque;
    char directory[PATH_MAX];
    struct network network;
    return read_network(name, &network, directory, NULL)
               ? 0
               : visit->visit(&network, directory, visit->opaque);
}

int network_visit(int (*visit)(const struct network *network, const char *directory, void *opaque),
                  void *opaque)
{
    return visit_all(network_visit_name, &(struct network_visit){visit, opaque}, NULL);
}

// ---- up and down ----

bool network_was_brought_up(const struct network *network, const char *directory)
{
    json_auto_t *ports = network_ports_list(network, directory);
    auto_host_links struct host_links host = {0};
    if (json_array_size(ports))
        return true;
    // A reload of the host's firewall may have removed the rules.
    if (!network->own_bridge)
        return (network->filters && !network_rules_are_lost(network)) ||
               network_dns_is_running(directory) ||
               (network->vxlan && network_links_are_up(network) &&
                network_links_check_name(network, NULL) == 0);
    return if_nametoindex(network->bridge) && host_links_read(&host, NULL) == 0 &&
           network_links_find_bridge(network, &host);
}

int network_open(const char *name, bool waits, struct network *network, char directory[PATH_MAX],
                 struct error *err)
{
    int lock = network_lock(waits, err),
        r = lock < 0 ? lock : read_network(name, network, directory, err);
    if (!r)
        return lock;
    cleanup_close(&lock);
    return r;
}

int network_up(const char *name, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    if (lock < 0)
        return lock;
    int r = network_apply(&network, directory, NETWORK_ALL_PARTS, err);
    return r ? error_prefix(err, "cannot bring up network '%s'", name) : 0;
}

static int network_stop(const struct network *network, const char *directory, struct error *err)
{
    json_auto_t *ports = network_ports_list(network, directory);
    if (json_array_size(ports))
        return error_set(err, EBUSY,
                         "machine '%s' is still using network '%s'. Stop the machine first",
                         json_field_text(json_array_get(ports, 0), "name"), network->name);
    return network_take_down(network, directory, err);
}

int network_down(const char *name, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    return lock < 0 ? lock : network_stop(&network, directory, err);
}

static int network_repair_visitor(const struct network *network, const char *directory,
                                  void *opaque)
{
    struct error *first = opaque, err = {0};
    if (network_was_brought_up(network, directory) &&
        network_apply(network, directory, NETWORK_TRUST_FORWARDING, &err) && !first->code) {
        error_prefix(&err, "cannot repair network '%s'", network->name);
        *first = err;
    }
    return 0;
}

int network_repair_all(struct error *err)
{
    struct error first = {0};
    auto_close int lock = network_lock(false, err);
    if (lock < 0)
        return lock;
    network_visit(network_repair_visitor, &first);
    const int r = network_forwarding_apply(err);
    return first.code ? error_set(err, first.code, "%s", first.message) : r;
}

// ---- the setting for firewalls ----

bool network_may_change_firewall(void)
{
    char path[PATH_MAX];
    return data_dir_path(FIREWALL_OFF, path, NULL) || access(path, F_OK) != 0;
}

static int network_close_firewall(const struct network *network, const char *directory, void *err)
{
    return network_firewall_close(network, err) ? error_prefix(err, "network '%s'", network->name)
                                                : 0;
}

static int network_follow_setting(const struct network *network, const char *directory, void *err)
{
    if (network_was_brought_up(network, directory) &&
        network_apply(network, directory, NETWORK_FIREWALL, err))
        return error_prefix(err, "network '%s'", network->name);
    return 0;
}

int network_allow_firewall_changes(bool allows, struct error *err)
{
    char path[PATH_MAX];
    auto_close int lock = network_lock(true, err);
    int r = lock < 0 ? lock : data_dir_path(FIREWALL_OFF, path, err);
    if (!r && !allows)
        r = network_visit(network_close_firewall, err);
    if (r)
        return r;
    if (!allows)
        r = replace_file(lock, strrchr(path, '/') + 1, "", 0644);
    else if (unlink(path) != 0 && errno != ENOENT)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot update '%s'", path)
             : network_visit(network_follow_setting, err);
}

// ---- machines ----

int network_connect(const char *name, unsigned queues, int *fds, struct error *err)
{
    char directory[PATH_MAX], tap[IFNAMSIZ];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    if (lock < 0)
        return lock;
    snprintf(tap, sizeof(tap), "%s-%%d", network.name);
    if (network_apply(&network, directory, 0, err) || net_tap_make(tap, queues, fds, err))
        return error_prefix(err, "cannot connect to network '%s'", name);
    network_ports_forget(directory, tap);
    return 0;
}

int network_attach(const char *name, const char *tap, const struct network_nic *nic,
                   struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    if (lock < 0)
        return lock;
    int r = network_ports_add(&network, directory, tap, nic, err);
    json_auto_t *ports = network_ports_list(&network, directory);
    if (!r)
        r = network_rules_set_ports(&network, directory, err);
    if (!r)
        r = network_dns_reload(&network, directory, ports, err);
    if (!r)
        r = network_links_attach(&network, tap, nic->forwards, err);
    if (!r && nic->forwards)
        r = network_forwarding_apply(err);
    const json_t *port = json_list_find(ports, "interface", tap);
    if (!r && network_may_route(&network))
        network_publish_forget_stale(port);
    if (!r && port_relay_is_missing(port)) {
        // Only the NIC's predecessor can hold a port now. The watcher starts the relay after it.
        struct error why = {0};
        const int started = port_relay_start(&network, port, &why);
        if (started && started != -EADDRINUSE)
            r = error_set(err, why.code, "%s", why.message);
    }
    return r ? error_prefix(err, "cannot connect to network '%s'", name) : 0;
}

int network_set_open_ports(const char *name, const struct network_nic *nic, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    if (lock < 0)
        return lock;
    int r = network_ports_update(&network, directory, nic, err);
    if (!r)
        r = network_rules_set_ports(&network, directory, err);
    return r ? error_prefix(err, "cannot update open ports on network '%s'", name) : 0;
}

int network_check_nic(const char *name, const struct network_nic *nic, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    if (lock < 0)
        return lock;
    json_auto_t *ports = network_ports_list(&network, directory);
    for (size_t i = json_array_size(ports); nic->is_successor && i-- > 0;)
        if (strcmp(json_field_text(json_array_get(ports, i), "machine_uuid"), nic->uuid) == 0)
            json_array_remove(ports, i);
    const json_t *other = json_list_find(ports, "mac", nic->mac);
    if (other)
        return error_set(err, EADDRINUSE,
                         "machine '%s' is already using MAC address %s on network '%s'. Stop that "
                         "machine, or use a different network or address",
                         json_field_text(other, "name"), nic->mac, name);
    const bool has_address = network.dhcp || nic->rules.address;
    if (network_ports_check(&network, ports, nic, err) ||
        network_publish_check(&network, nic, has_address, err))
        return error_prefix(err, "cannot connect to network '%s'", name);
    return 0;
}

static bool network_is_private(const struct network *network)
{
    return network->own_bridge && !network->vxlan && !network->cluster.uplink[0];
}

bool network_name_is_private(const char *name)
{
    struct network network;
    return network_read(&network, name, &(struct error){0}) == 0 && network_is_private(&network);
}

struct net_addressing network_find_addressing(const char *name, const struct network_nic *nic)
{
    char directory[PATH_MAX];
    struct network network;
    struct error err = {0};
    auto_close int lock = network_open(name, true, &network, directory, &err);
    if (lock < 0)
        return (struct net_addressing){0};
    const bool is_private = network_is_private(&network);
    if (!network.subnet.prefix || (!is_private && !network.dhcp))
        return (struct net_addressing){.kind = NET_ADDRESSING_FOREIGN};
    struct net_addressing found = {.kind =
                                       is_private ? NET_ADDRESSING_PRIVATE : NET_ADDRESSING_SHARED,
                                   .prefix = (uint8_t)network.subnet.prefix,
                                   .has_route = network.nat};
    if (network_find_router(&network, &found.gateway, &err) != 0 ||
        network_ports_find_address(&network, directory, nic, &found.address, &err) != 0)
        return (struct net_addressing){0};
    return found;
}

// ---- create, remove, inspect ----

static int network_has_bridge_of(const struct network *other, const char *directory, void *opaque)
{
    const struct network *network = opaque;
    return other->own_bridge && strcmp(other->name, network->name) != 0 &&
           strcmp(other->bridge, network->bridge) == 0;
}

int network_settle(struct network *network, struct error *err)
{
    network->own_bridge |= !*network->bridge;
    if (!network->own_bridge) {
        // An existing bridge may lead to another DHCP server, so only serve DHCP if a subnet was
        // given.
        network->dhcp = network->dhcp && network->subnet.prefix;
        if (network->nat && !network->subnet.prefix)
            return error_set(err, EINVAL, "NAT on an existing bridge requires a subnet");
        return 0;
    }
    if (!*network->bridge)
        snprintf(network->bridge, sizeof(network->bridge), "br-%s", network->name);
    if (network_visit(network_has_bridge_of, network))
        return error_set(err, EEXIST, "bridge '%s' is in use by another network", network->bridge);
    if (if_nametoindex(network->bridge))
        return error_set(
            err, EEXIST,
            "interface '%s' already exists. Pass --bridge %s to use it, or choose another name",
            network->bridge, network->bridge);
    return network->dhcp || network->nat || network->subnet.prefix
               ? network_settle_subnet(network, err)
               : 0;
}

static int networks_network_create(struct network *network, const char *directory,
                                   struct error *err)
{
    if (network_exists(network->name))
        return error_set(err, EEXIST, "it already exists");
    char tunnel[IFNAMSIZ];
    network_link_name(network, tunnel);
    if (network->vxlan && if_nametoindex(tunnel))
        return error_set(err, EEXIST, "interface '%s' already exists. Choose another name", tunnel);
    network->filters = true;
    int r = network_settle(network, err);
    if (!r)
        r = network_write(network, directory, err);
    if (!r)
        r = network_apply(network, directory, NETWORK_ALL_PARTS, err);
    if (r && network_exists(network->name)) {
        network_take_down(network, directory, NULL);
        network_remove_files(directory, NULL);
    }
    return r;
}

int network_create(struct network *network, struct error *err)
{
    char directory[PATH_MAX];
    auto_close int lock = network_lock(true, err);
    int r = lock < 0 ? lock : network_find_directory(network->name, directory, err);
    if (!r && networks_network_create(network, directory, err) != 0)
        r = error_prefix(err, "cannot create network '%s'", network->name);
    return r;
}

static int network_redefine(struct network *wanted, struct network *old, const char *directory,
                            struct error *err)
{
    const bool has_same_bridge = *wanted->bridge ? wanted->own_bridge == old->own_bridge &&
                                                       strcmp(wanted->bridge, old->bridge) == 0
                                                 : old->own_bridge;
    if (has_same_bridge && wanted->dhcp == old->dhcp && wanted->nat == old->nat &&
        memcmp(&wanted->subnet, &old->subnet, sizeof(old->subnet)) == 0)
        return 0;
    if (network_is_up(old, directory))
        return error_set(err, EBUSY, "the network is active. Stop it before changing its settings");
    int r = network_stop(old, directory, err);
    memcpy(old->bridge, wanted->bridge, sizeof(old->bridge));
    old->own_bridge = wanted->own_bridge;
    old->subnet = wanted->subnet;
    old->dhcp = wanted->dhcp;
    old->nat = wanted->nat;
    if (!r)
        r = network_settle(old, err);
    if (!r) // NICs would keep their addresses of the old subnet
        r = network_write_file(directory, "leases", "", err);
    return r ? r : network_write(old, directory, err);
}

int network_define(struct network *network, bool replaces, struct error *err)
{
    char directory[PATH_MAX];
    struct network old;
    auto_close int lock = network_lock(true, err);
    if (lock < 0)
        return lock;
    network->filters = true;
    int r = read_network(network->name, &old, directory, err);
    if (r == -ENOENT)
        r = network_settle(network, err) ?: network_write(network, directory, err);
    else if (!r)
        r = replaces ? network_redefine(network, &old, directory, err)
                     : error_set(err, EEXIST, "it already exists");
    return r ? error_prefix(err, "cannot define network '%s'", network->name) : 0;
}

int network_destroy(const struct network *network, const char *directory, struct error *err)
{
    int r = network_stop(network, directory, err);
    return r ? r : network_remove_files(directory, err);
}

int network_remove(const char *name, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    return lock < 0 ? lock : network_destroy(&network, directory, err);
}

// In a cluster, a machine's address comes from the plan, because after a migration its DHCP lease
// is on another host.
static json_t *network_list_machines(const struct network *network, const char *directory)
{
    json_auto_t *leases = network_dns_leases(directory);
    json_t *machines = network_ports_list(network, directory), *machine;
    size_t i;
    json_array_foreach (machines, i, machine) {
        const json_t *lease = json_list_find(leases, "mac", json_field_text(machine, "mac"));
        json_object_set(machine, "address",
                        json_object_get(network->cluster.id ? machine : lease, "ip"));
    }
    return machines;
}

int network_inspect(const char *name, json_t **object, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    if (lock < 0)
        return lock;
    *object = network_to_json(&network);
    json_object_set_new(*object, "up", json_boolean(network_is_up(&network, directory)));
    json_object_set_new(*object, "notes", network_read_notes(name));
    json_object_set_new(*object, "machines", network_list_machines(&network, directory));
    return 0;
}

json_t *network_list_leases(const char *name)
{
    char directory[PATH_MAX];
    return network_find_directory(name, directory, NULL) ? NULL : network_dns_leases(directory);
}

// ---- notes ----

json_t *network_read_notes(const char *name)
{
    char directory[PATH_MAX], path[PATH_MAX + 32];
    if (network_find_directory(name, directory, NULL) != 0)
        return NULL;
    snprintf(path, sizeof(path), "%s/notes.json", directory);
    return json_load_file(path, 0, NULL);
}

bool network_find_range(const struct network *network, uint32_t *first, uint32_t *last)
{
    const struct subnet *subnet = &network->subnet;
    const uint32_t size = ~subnet_mask(subnet) + 1;
    json_auto_t *notes = network_read_notes(network->name);
    const json_t *range = json_object_get(notes, "range");
    *first = subnet_parse_address(json_field_text(range, "start"));
    *last = subnet_parse_address(json_field_text(range, "end"));
    if (*first > subnet->address && *first <= *last && *last <= subnet->address + size - 2)
        return true;
    *first = subnet->address + size / 2;
    *last = subnet->address + size - 2;
    return false;
}

int network_write_notes(const char *name, const json_t *notes, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_free char *text = json_dumps(notes, JSON_INDENT(2));
    auto_close int lock = network_open(name, true, &network, directory, err);
    return lock < 0 ? lock : network_write_file(directory, "notes.json", text, err);
}
