#include "host/networks/network_ports.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/bounded_read.h"
#include "base/files/directory_names.h"
#include "base/json_fields.h"
#include "host/networks/network_dns.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_publish.h"

enum { PORT_PATH_SIZE = PATH_MAX + IFNAMSIZ + 8 };

void network_write_host_name(const char *machine, char *out)
{
    for (; *machine; machine++)
        *out++ = *machine == '.' || *machine == '_' ? '-' : *machine;
    *out = 0;
}

bool network_is_same_host_name(const char *machine, const char *other)
{
    char first[NAME_LIMIT + 1], second[NAME_LIMIT + 1];
    if (strlen(machine) > NAME_LIMIT || strlen(other) > NAME_LIMIT)
        return false;
    network_write_host_name(machine, first);
    network_write_host_name(other, second);
    return strcasecmp(first, second) == 0;
}

// ---- files ----

static const char *network_port_path(const char *directory, const char *tap,
                                     char out[PORT_PATH_SIZE])
{
    snprintf(out, PORT_PATH_SIZE, "%s/hosts/%.15s", directory, tap);
    return out;
}

void network_ports_forget(const char *directory, const char *tap)
{
    char path[PORT_PATH_SIZE];
    unlink(network_port_path(directory, tap, path));
}

// The file is one line, "MAC,tag:BRIDGE,[ADDRESS,]HOST-NAME # MACHINE RULES". The tag and the rules
// may be missing.
static json_t *network_port_read(const char *directory, const char *tap)
{
    char line[NETWORK_PORT_LINE_SIZE], mac[NET_MAC_TEXT_SIZE], machine[NAME_LIMIT + 1];
    int end = 0;
    if (bounded_read_file(line, sizeof(line), "%s/hosts/%s", directory, tap) <= 0 ||
        sscanf(line, "%17[^,],%*s # %40s%n", mac, machine, &end) != 2)
        return NULL;
    json_t *port = json_pack("{s:s, s:s, s:s}", "name", machine, "interface", tap, "mac", mac);
    json_object_update_new(port, json_loads(line + end, 0, NULL));
    return port;
}

// ferryd writes a second entry for a cluster's machine, which has only its name. dnsmasq prefers
// the entry with a tag, and tags each request with the name of its interface. Without the
// domain, dnsmasq would take a name such as "101" for a lease time, and "ignore" for a keyword.
static int network_port_write(const struct network *network, const char *directory, const char *tap,
                              const struct network_nic *nic, struct error *err)
{
    char path[PORT_PATH_SIZE], host[NAME_LIMIT + 1];
    json_auto_t *rules = json_object();
    nic_rules_to_json(&nic->rules, rules);
    json_object_set_new(rules, "machine_uuid", json_string(nic->uuid));
    if (nic->forwards)
        json_object_set_new(rules, "forward", json_string(nic->forwards));
    auto_free char *text = json_dumps(rules, JSON_COMPACT);
    if (text && strlen(text) > NETWORK_PORT_LINE_SIZE - 2 * NAME_LIMIT - 80)
        return error_set(err, E2BIG,
                         "the NIC has too many ports and rules. Combine ports into ranges");
    network_write_host_name(nic->machine, host);
    FILE *file = fopen(network_port_path(directory, tap, path), "we");
    bool written =
        text && file && fchmod(fileno(file), 0644) == 0 &&
        fprintf(file, "%s,tag:%s,%s%s%s.%s.internal # %s %s\n", nic->mac, network->bridge,
                json_field_text(rules, "ip"), nic->rules.address ? "," : "", host, network->name,
                nic->machine, text) > 0;
    if (file && fclose(file) != 0)
        written = false;
    return written ? 0 : error_set_errno(err, errno, "cannot write '%s'", path);
}

json_t *network_ports_list(const struct network *network, const char *directory)
{
    char path[PORT_PATH_SIZE];
    json_auto_t *plan = network->cluster.id ? network_read_plan(directory) : NULL;
    auto_free char **taps = directory_names(AT_FDCWD, network_port_path(directory, "", path));
    json_t *ports = json_array();
    for (char **tap = taps; tap && *tap; tap++) {
        if (**tap == '.')
            continue;
        if (!if_nametoindex(*tap))
            network_ports_forget(directory, *tap);
        json_t *port = network_port_read(directory, *tap);
        // In a cluster, the rules follow the machine's record while the machine runs.
        json_object_update(port, json_list_find(json_object_get(plan, "cards"), "mac",
                                                json_field_text(port, "mac")));
        json_array_append_new(ports, port);
    }
    return ports;
}

// ---- a new port ----

int network_ports_check(const struct network *network, const json_t *ports,
                        const struct network_nic *nic, struct error *err)
{
    const uint32_t wanted = nic->rules.address;
    const json_t *port;
    size_t i;
    if (!network->filters && !nic_rules_are_default(&nic->rules))
        return error_set(err, ENOTSUP,
                         "the network was created by an older ferry version and doesn't support "
                         "ip=, open= or router. Remove and recreate it");
    json_array_foreach (network->filters ? ports : NULL, i, port) {
        const char *other = json_field_text(port, "name"), *address = json_field_text(port, "ip");
        if (network->dhcp && strcmp(other, nic->machine) != 0 &&
            network_is_same_host_name(other, nic->machine))
            return error_set(
                err, EADDRINUSE,
                "machine '%s' would have the same hostname as machine '%s'. Choose another name",
                nic->machine, other);
        if (wanted && wanted == subnet_parse_address(address) &&
            strcmp(json_field_text(port, "mac"), nic->mac) != 0)
            return error_set(err, EADDRINUSE, "address %s is in use by machine '%s'", address,
                             other);
    }
    return wanted && network->subnet.prefix ? subnet_check_address(&network->subnet, wanted, err)
                                            : 0;
}

// Like subnet_choose_address(), but stays in the range that the network's notes may have.
static int network_port_choose_free(const struct network *network, const char *mac,
                                    const json_t *taken, uint32_t *address, struct error *err)
{
    char texts[2][SUBNET_ADDRESS_SIZE];
    uint32_t first, last;
    int r = subnet_choose_address(&network->subnet, mac, taken, address, err);
    if (r || !network_find_range(network, &first, &last) || (*address >= first && *address <= last))
        return r;
    const uint32_t count = last - first + 1, start = crc32c(0, mac, strlen(mac)) % count;
    for (uint32_t i = 0; i < count; i++) {
        *address = first + (start + i) % count;
        if (!json_list_find(taken, "ip", subnet_format_address(*address, texts[0])))
            return 0;
    }
    return error_set(err, ENOSPC, "all addresses from %s to %s are in use",
                     subnet_format_address(first, texts[0]), subnet_format_address(last, texts[1]));
}

// Prefers a reserved address, and then the one that the NIC's MAC address already has, because a
// restored or migrated guest still uses the address from its DHCP lease.
static int network_port_choose_address(const struct network *network, const char *directory,
                                       json_t *ports, struct network_nic *nic, struct error *err)
{
    char text[SUBNET_ADDRESS_SIZE];
    json_auto_t *leases = network_dns_leases(directory);
    uint32_t router, *address = &nic->rules.address;
    int r = network_find_router(network, &router, err);
    if (r)
        return r;
    json_auto_t *notes = network_read_notes(network->name);
    json_t *reserved = json_object_get(notes, "reserved");
    const json_t *own =
        json_list_find(ports, "mac", nic->mac) ?: json_list_find(reserved, "mac", nic->mac);
    *address = subnet_parse_address(json_field_text(own, "ip"));
    if (*address)
        return network_ports_check(network, ports, nic, err);
    own = json_list_find(leases, "mac", nic->mac);
    if (json_list_find(reserved, "ip", json_field_text(own, "ip")))
        own = NULL;
    json_array_extend(ports, reserved);
    *address = subnet_parse_address(json_field_text(own, "ip"));
    json_array_append_new(ports, json_pack("{s:s}", "ip", subnet_format_address(router, text)));
    json_array_extend(leases, ports);
    if (*address || network_port_choose_free(network, nic->mac, leases, address, err) == 0)
        return 0;
    // No address is free. If only this host's machines are connected, DHCP leases without a port
    // belong to machines that have stopped, so their addresses can be reused.
    return network->own_bridge && !network->vxlan
               ? network_port_choose_free(network, nic->mac, ports, address, err)
               : -ENOSPC;
}

static int network_port_check_planned(const char *directory, const struct network_nic *nic,
                                      struct error *err)
{
    json_auto_t *plan = network_read_plan(directory);
    const json_t *planned = json_list_find(json_object_get(plan, "cards"), "mac", nic->mac);
    if (planned && strcmp(json_field_text(planned, "uuid"), nic->uuid) == 0)
        return 0;
    return error_set(err, EPERM,
                     "NIC %s isn't registered with the cluster that manages this network. Use "
                     "`ferry vm create` instead",
                     nic->mac);
}

int network_ports_find_address(const struct network *network, const char *directory,
                               const struct network_nic *nic, uint32_t *address, struct error *err)
{
    struct network_nic chosen = *nic;
    json_auto_t *ports = network_ports_list(network, directory);
    int r = 0;
    if (network->cluster.id)
        chosen.rules.address =
            subnet_parse_address(json_field_text(json_list_find(ports, "mac", nic->mac), "ip"));
    else if (network->filters && network->dhcp && !nic->rules.address)
        r = network_port_choose_address(network, directory, ports, &chosen, err);
    *address = chosen.rules.address;
    return r;
}

int network_ports_add(const struct network *network, const char *directory, const char *tap,
                      const struct network_nic *nic, struct error *err)
{
    struct network_nic saved = *nic;
    json_auto_t *ports = network_ports_list(network, directory);
    int r = network->cluster.id ? network_port_check_planned(directory, nic, err)
                                : network_ports_check(network, ports, nic, err);
    if (network->cluster.id)
        saved.rules = (struct nic_rules){0};
    else if (!r)
        r = network_ports_find_address(network, directory, nic, &saved.rules.address, err);
    if (!r)
        r = network_publish_check(network, nic, network->cluster.id || saved.rules.address, err);
    return r ? r : network_port_write(network, directory, tap, &saved, err);
}

int network_ports_update(const struct network *network, const char *directory,
                         const struct network_nic *nic, struct error *err)
{
    json_auto_t *ports = network_ports_list(network, directory);
    const json_t *port = json_list_find(ports, "mac", nic->mac);
    if (network->cluster.id)
        return error_set(err, EPERM,
                         "the rules are managed by the cluster. Use `ferry vm set` instead");
    if (!port)
        return error_set(err, ENOENT, "no attached NIC has MAC address %s", nic->mac);
    const int r = network_ports_check(network, ports, nic, err);
    if (r)
        return r;
    struct network_nic saved = *nic;
    saved.rules.address = subnet_parse_address(json_field_text(port, "ip"));
    return network_port_write(network, directory, json_field_text(port, "interface"), &saved, err);
}
