#include "host/networks/network_state.h"

#include <linux/rtnetlink.h>
#include <netinet/in.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "host/networks/network_dns.h"
#include "host/networks/network_firewall.h"
#include "host/networks/network_forwarding.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_ports.h"
#include "host/networks/network_publish.h"
#include "host/networks/network_rules.h"
#include "host/networks/network_watcher.h"
#include "host/networks/port_relay.h"

// ---- reports ----

static void network_add_report(json_t *differences, enum network_severity severity,
                               const char *action, const char *format, va_list values)
{
    json_array_append_new(differences,
                          json_pack("{s:b, s:o*, s:o, s:s}", "fault", severity == NETWORK_FAULT,
                                    "guess", severity == NETWORK_GUESS ? json_true() : NULL, "text",
                                    json_vsprintf(format, values), "action", action));
}

void network_report(json_t *differences, enum network_severity severity, const char *action,
                    const char *format, ...)
{
    va_list values;
    va_start(values, format);
    network_add_report(differences, severity, action, format, values);
    va_end(values);
}

void network_report_repair(json_t *differences, const struct network *network, const char *format,
                           ...)
{
    char action[NETWORK_NAME_LIMIT + 16];
    va_list values;
    snprintf(action, sizeof(action), "ferry net up %s", network->name);
    va_start(values, format);
    network_add_report(differences, NETWORK_FAULT, action, format, values);
    va_end(values);
}

// ---- the subnet ----

// The network's route wins against a larger one of the main table, such as 10.0.0.0/8 through a
// company's router. That hides only the addresses of the subnet, and some hosts leave no choice.
static bool network_may_overlap(const struct subnet *subnet, const struct host_route *route)
{
    return route->subnet.prefix < subnet->prefix && route->table == RT_TABLE_MAIN && !route->is_lan;
}

// Returns the most specific foreign route that overlaps the subnet, or NULL. Prefers those that the
// subnet may not overlap.
static const struct host_route *network_find_overlap(const struct network *network,
                                                     const struct host_links *host)
{
    const struct host_link *bridge = network_links_find_bridge(network, host);
    const struct host_route *worst = NULL;
    unsigned worst_rank = 0;
    for (size_t i = 0; network->own_bridge && network->subnet.prefix && i < host->route_count;
         i++) {
        const struct host_route *route = &host->routes[i];
        // A LAN says more than the host's own address in it.
        unsigned rank = route->table == RT_TABLE_LOCAL ? 2 : 1 + route->subnet.prefix;
        if (network_may_overlap(&network->subnet, route))
            rank = 1;
        if (rank > worst_rank && subnet_overlaps(&route->subnet, &network->subnet) &&
            !(bridge && route->link == bridge->index)) {
            worst = route;
            worst_rank = rank;
        }
    }
    return worst;
}

static const char *network_describe_route(const struct host_links *host,
                                          const struct host_route *route, char *out, size_t size)
{
    const struct host_link *link = host_links_find_index(host, route->link);
    char subnet[SUBNET_TEXT_SIZE], table[32] = "";
    if (route->table != RT_TABLE_MAIN && route->table != RT_TABLE_LOCAL)
        snprintf(table, sizeof(table), " (routing table %u)", route->table);
    snprintf(out, size, "%s%s%s%s", subnet_format(&route->subnet, subnet), link ? " on " : "",
             link ? link->name : "", table);
    return out;
}

static int network_check_routes(const struct network *network, const struct host_links *host,
                                struct error *err)
{
    const struct host_route *route = network_find_overlap(network, host);
    char subnet[SUBNET_TEXT_SIZE], other[100];
    if (!route || network_may_overlap(&network->subnet, route))
        return 0;
    return error_set(
        err, EADDRINUSE,
        "subnet %s overlaps the host's route to %s. Create the network with a different --subnet",
        subnet_format(&network->subnet, subnet),
        network_describe_route(host, route, other, sizeof(other)));
}

// Whether the host would send to the guests through the bridge. The kernel shows its choice by the
// source address of a socket. No packet is sent.
static bool network_is_routed(const struct network *network, const struct host_link *bridge)
{
    const uint32_t router = network->subnet.address + 1;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(router + 1)};
    socklen_t size = sizeof(address);
    auto_close int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    // With this setting, the bridge's route counts only while a machine runs.
    const bool is_dormant =
        !bridge->has_carrier &&
        (host_read_sysctl("ipv4/conf/all/ignore_routes_with_linkdown") ||
         host_read_sysctl("ipv4/conf/%s/ignore_routes_with_linkdown", bridge->name));
    if (fd < 0 || is_dormant)
        return true;
    return connect(fd, (struct sockaddr *)&address, size) == 0 &&
           getsockname(fd, (struct sockaddr *)&address, &size) == 0 &&
           ntohl(address.sin_addr.s_addr) == router;
}

// Some VPNs put a default route into a table that the kernel asks before the main one.
static void network_compare_policy(const struct network *network, const struct host_links *host,
                                   json_t *differences)
{
    char subnet[SUBNET_TEXT_SIZE], action[SUBNET_TEXT_SIZE + 32];
    if (!differences || !network->own_bridge || !network->subnet.prefix ||
        network_check_routes(network, host, &(struct error){0}) ||
        network_is_routed(network, network_links_find_bridge(network, host)))
        return;
    subnet_format(&network->subnet, subnet);
    snprintf(action, sizeof(action), "ip rule add to %s lookup main", subnet);
    network_report(differences, NETWORK_FAULT, action,
                   "the host isn't routing %s to %s, so replies can't reach guests. A VPN may have "
                   "added a routing rule",
                   subnet, network->bridge);
}

static void network_compare_routes(const struct network *network, const struct host_links *host,
                                   json_t *differences)
{
    const struct host_route *route = network_find_overlap(network, host);
    char subnet[SUBNET_TEXT_SIZE], other[100];
    if (route)
        network_report(
            differences,
            network_may_overlap(&network->subnet, route) ? NETWORK_RISK : NETWORK_FAULT,
            "remove the network and recreate it with a different --subnet",
            "subnet %s overlaps the host's route to %s, so only one of them is reachable",
            subnet_format(&network->subnet, subnet),
            network_describe_route(host, route, other, sizeof(other)));
}

struct taken_subnets {
    struct subnet subnets[2 * HOST_ROUTES_LIMIT];
    unsigned count;
    const char *except; // the network that gets the subnet
};

static int network_add_taken(const struct network *other, const char *directory, void *opaque)
{
    struct taken_subnets *taken = opaque;
    if (taken->count < HOST_ROUTES_LIMIT && other->subnet.prefix &&
        strcmp(other->name, taken->except) != 0)
        taken->subnets[taken->count++] = other->subnet;
    return 0;
}

int network_settle_subnet(struct network *network, struct error *err)
{
    auto_host_links struct host_links host;
    auto_free struct taken_subnets *taken = calloc(1, sizeof(*taken));
    struct subnet *subnet = &network->subnet;
    char text[SUBNET_TEXT_SIZE], other[SUBNET_TEXT_SIZE];
    const unsigned first_byte = subnet->address >> 24;
    int r = host_links_read(&host, err);
    if (r || !taken)
        return r ? r : error_set(err, ENOMEM, "out of memory");
    taken->except = network->name;
    network_visit(network_add_taken, taken); // networks that are down have no routes
    if (!subnet->prefix) {
        for (size_t i = 0; i < host.route_count; i++)
            taken->subnets[taken->count++] = host.routes[i].subnet;
        return subnet_choose(taken->subnets, taken->count, subnet, err);
    }
    if (first_byte == 0 || first_byte == IN_LOOPBACKNET || IN_MULTICAST(subnet->address))
        return error_set(err, EINVAL,
                         "subnet %s is reserved. Use a private subnet such as 10.1.2.0/24",
                         subnet_format(subnet, text));
    for (unsigned i = 0; i < taken->count; i++)
        if (subnet_overlaps(&taken->subnets[i], subnet))
            return error_set(err, EADDRINUSE, "subnet %s overlaps another network's subnet (%s)",
                             subnet_format(subnet, text), subnet_format(&taken->subnets[i], other));
    return network_check_routes(network, &host, err);
}

// ---- comparing ----

bool network_is_up(const struct network *network, const char *directory)
{
    return network_links_are_up(network) &&
           !(network->filters && network_rules_are_lost(network)) &&
           (!network->dhcp || network_dns_is_running(directory));
}

static bool network_compare_taps(const struct network *network, const char *directory,
                                 const struct host_links *host, json_t *differences)
{
    const struct host_link *bridge = network_links_find_bridge(network, host);
    json_auto_t *ports = network_ports_list(network, directory);
    const json_t *port;
    bool differs = false;
    size_t i;
    json_array_foreach (ports, i, port) {
        const struct host_link *tap = host_links_find(host, json_field_text(port, "interface"));
        const char *machine = json_field_text(port, "name");
        if (!tap)
            continue;
        if (!bridge || tap->master != bridge->index || !tap->is_up)
            network_report_repair(differences, network,
                                  "tap device %s for machine '%s' isn't attached to bridge %s",
                                  tap->name, machine, network->bridge);
        else if (json_object_get(port, "forward") && network_publish_lacks_marker(tap->name))
            network_report_repair(differences, network,
                                  "ports published by '%s' are only reachable on localhost because "
                                  "tap device %s went down",
                                  machine, tap->name);
        else
            continue;
        differs = true;
    }
    return differs;
}

static bool network_compare_relays(const struct network *network, const char *directory,
                                   json_t *differences)
{
    json_auto_t *ports = network_ports_list(network, directory);
    const json_t *port;
    bool differs = network_publish_has_localnet(network);
    size_t i;
    if (differs)
        network_report(differences, NETWORK_RISK, "run `ferry net up`",
                       "ferry 0.3.0 enabled route_localnet on %s, so only the network's filter "
                       "rules prevent guests from reaching 127.0.0.1 on the host",
                       network->bridge);
    json_array_foreach (ports, i, port) {
        if (!port_relay_is_missing(port))
            continue;
        differs = true;
        network_report(differences, NETWORK_RISK,
                       "stop any other program using these ports, then run `ferry net up`",
                       "ferry isn't listening on the ports published by '%s' (%s), so they may be "
                       "unreachable on localhost",
                       json_field_text(port, "name"), json_field_text(port, "forward"));
    }
    return differs;
}

static unsigned network_compare_with(const struct network *network, const char *directory,
                                     const struct host_links *host, json_t *differences)
{
    unsigned parts = 0;
    network_compare_routes(network, host, differences);
    if (network_links_compare(network, host, differences))
        parts |= NETWORK_LINKS;
    else
        network_compare_policy(network, host, differences);
    if (network_compare_taps(network, directory, host, differences))
        parts |= NETWORK_TAPS;
    if (network_compare_relays(network, directory, differences))
        parts |= NETWORK_RELAYS;
    if (network_firewall_compare(network, differences))
        parts |= NETWORK_FIREWALL;
    if (!network_rules_are_current(network, host)) {
        parts |= NETWORK_RULES;
        if (network_rules_are_lost(network))
            network_report_repair(differences, network,
                                  "the packet filter rules are missing, possibly because the host "
                                  "firewall was reloaded");
    }
    if (network->dhcp && !network_dns_is_current(directory)) {
        parts |= NETWORK_DNS;
        if (!network_dns_is_running(directory))
            network_report_repair(differences, network, "the DHCP and DNS server isn't running");
    }
    return parts;
}

unsigned network_compare(const struct network *network, const char *directory, json_t *differences)
{
    auto_host_links struct host_links host;
    struct error err = {0};
    if (host_links_read(&host, &err) != 0) {
        network_report(differences, NETWORK_FAULT, "", "%s", err.message);
        return NETWORK_ALL_PARTS;
    }
    const unsigned parts = network_compare_with(network, directory, &host, differences);
    if (!(parts & NETWORK_LINKS) && !network_watcher_is_running())
        network_report(differences, NETWORK_RISK, "run `ferry net up`",
                       "ferry-firewall isn't running, so the network's rules won't be restored if "
                       "the host firewall is reloaded");
    return network_forwarding_compare(network, &host, differences) ? parts | NETWORK_FORWARDING
                                                                   : parts;
}

// ---- applying ----

// Errors are ignored for a tap that no longer exists, because a machine can stop at any time.
static int network_attach_taps(const struct network *network, const char *directory,
                               struct error *err)
{
    json_auto_t *ports = network_ports_list(network, directory);
    const json_t *port;
    size_t i;
    json_array_foreach (ports, i, port) {
        const char *tap = json_field_text(port, "interface");
        int r = network_links_attach(network, tap, json_object_get(port, "forward"), err);
        if (r && if_nametoindex(tap))
            return r;
    }
    return 0;
}

static int network_apply_firewall(const struct network *network, bool is_forced, struct error *err)
{
    struct error why = {0};
    if (network_firewall_open(network, &why) == 0)
        return 0;
    log_debug("network '%s': %s", network->name, why.message);
    return is_forced ? error_set(err, why.code, "%s", why.message) : 0;
}

// While the rules were missing, the kernel may have tracked connections of guests and clients of
// published ports without translating them.
static int network_apply_rules(const struct network *network, const char *directory,
                               struct error *err)
{
    json_auto_t *ports = network_ports_list(network, directory);
    network_publish_reset_localnet(network);
    const int r = network_rules_set(network, directory, err);
    for (size_t i = 0; !r && i < json_array_size(ports); i++)
        if (json_object_get(json_array_get(ports, i), "forward"))
            network_publish_forget_stale(json_array_get(ports, i));
    if (!r && network->nat)
        network_publish_forget_outgoing(network, OUTGOING_UNTRANSLATED);
    return r;
}

// A relay that can't start concerns only its own machine, so that is no error here. Returns whether
// nothing is left to do.
static bool network_apply_relays(const struct network *network, const char *directory)
{
    json_auto_t *ports = network_ports_list(network, directory);
    const json_t *port;
    bool is_done = true;
    size_t i;
    json_array_foreach (ports, i, port) {
        if (port_relay_is_missing(port) && port_relay_start(network, port, &(struct error){0}) != 0)
            is_done = false;
    }
    network_publish_reset_localnet(network);
    return is_done && !network_publish_has_localnet(network);
}

bool network_restore_rules(const struct network *network, const char *directory)
{
    auto_host_links struct host_links host;
    struct error err = {0};
    if (host_links_read(&host, &err) != 0)
        return false;
    return network_rules_are_current(network, &host) ||
           network_apply_rules(network, directory, &err) == 0;
}

bool network_restore_access(const struct network *network, const char *directory)
{
    // The openings are wide, and safe only together with the network's rules.
    if (!network_rules_are_lost(network) && network_firewall_compare(network, NULL))
        network_apply_firewall(network, false, NULL);
    const bool has_dns = !network->dhcp || network_dns_is_running(directory) ||
                         network_dns_start(network, directory, &(struct error){0}) == 0;
    return network_apply_relays(network, directory) && has_dns;
}

// No frame passes before the rules exist: a new bridge stays down until then, and forwarding and
// the firewall are opened afterwards.
int network_apply(const struct network *network, const char *directory, unsigned forced,
                  struct error *err)
{
    auto_host_links struct host_links host;
    int r = host_links_read(&host, err);
    // The running machines would lose their DHCP server and the watcher to this namespace.
    if (!r && network_dns_is_out_of_reach(directory))
        r = error_set(
            err, EXDEV,
            "the network belongs to the host's network namespace, but this command is running in a "
            "different one. Run the command without PrivateNetwork= or `ip netns exec`");
    if (!r)
        r = network_watcher_start(err);
    if (r)
        return r;
    unsigned differing = network_compare_with(network, directory, &host, NULL);
    if (!(forced & NETWORK_TRUST_FORWARDING) && network_forwarding_compare(network, &host, NULL))
        differing |= NETWORK_FORWARDING;
    const unsigned parts = forced | differing | (differing & NETWORK_LINKS ? NETWORK_ALL_PARTS : 0);
    // If a route came after the network, the machines that run there keep their network.
    if (differing & NETWORK_LINKS)
        r = network_check_routes(network, &host, err);
    if (!r && parts & NETWORK_LINKS) {
        json_auto_t *plan = network_read_plan(directory);
        r = network_links_make(network, &host, plan, err);
    }
    if (!r && parts & NETWORK_RULES)
        r = network_apply_rules(network, directory, err);
    if (!r && parts & NETWORK_TAPS)
        r = network_attach_taps(network, directory, err);
    if (!r && parts & NETWORK_LINKS)
        r = network_links_enable(network, err);
    if (!r && parts & (NETWORK_RULES | NETWORK_FORWARDING))
        r = network_forwarding_apply(err);
    if (!r && parts & NETWORK_RELAYS)
        network_apply_relays(network, directory);
    if (!r && parts & NETWORK_DNS && network->dhcp)
        r = network_dns_start(network, directory, err);
    if (!r && parts & NETWORK_FIREWALL)
        r = network_apply_firewall(network, forced & NETWORK_FIREWALL, err);
    return r;
}

int network_try_apply(const struct network *network, const char *directory, struct error *err)
{
    auto_host_links struct host_links host;
    int r = host_links_read(&host, err);
    if (r)
        return r;
    const unsigned differing = network_compare_with(network, directory, &host, NULL);
    if (differing & NETWORK_LINKS)
        r = network_check_routes(network, &host, err);
    if (!r && differing & NETWORK_LINKS)
        r = network_links_admit(network, &host, err);
    if (!r)
        r = network_rules_try(network, directory, err);
    if (!r && network->dhcp && differing & (NETWORK_DNS | NETWORK_LINKS))
        r = network_dns_try(err);
    return r;
}

int network_take_down(const struct network *network, const char *directory, struct error *err)
{
    int r = network_firewall_close(network, err);
    if (!r)
        r = network_dns_stop(directory, err);
    if (!r)
        r = network_links_down(network, err);
    if (!r)
        r = network_rules_remove(network, err);
    // Leftover conntrack entries would no longer count toward the tenant's limit.
    if (!r && network->dhcp && network->cluster.is_isolated)
        network_publish_forget_outgoing(network, OUTGOING_TRANSLATED);
    return r ? r : network_forwarding_apply(err);
}
