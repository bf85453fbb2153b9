#include "cluster/agent/network_plans.h"

#include <arpa/inet.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/net/host_port.h"
#include "cluster/records/networks.h"
#include "cluster/records/quota.h"
#include "host/networks/subnet.h"
#include "host/networks/wireguard.h"

static bool network_is_being_checked(const struct record_view *view,
                                     const struct network_entry *entry)
{
    return view->time_ms < entry->network.check_ms;
}

static void network_plans_mix(uint64_t *version, uint64_t value)
{
    *version = (*version ^ value) * 0x100000001b3; // as FNV-1a does
}

uint64_t network_plans_version(const struct record_view *view)
{
    uint64_t version = 1;
    if (!view->network_count)
        return version;
    for (size_t i = 0; i < view->network_count; i++) {
        network_plans_mix(&version, view->networks[i].network.mod);
        network_plans_mix(&version, network_is_being_checked(view, &view->networks[i]));
    }
    for (size_t i = 0; i < view->host_count; i++)
        network_plans_mix(&version, view->hosts[i].host.mod);
    for (size_t i = 0; i < view->tenant_count; i++)
        network_plans_mix(&version, view->tenants[i].tenant.mod);
    for (size_t i = 0; i < view->machine_count; i++)
        if (view->machines[i].machine.addresses)
            network_plans_mix(&version,
                              view->machines[i].machine.mod + view->machines[i].owner.mod);
    return version;
}

json_t *network_plans_hosts(const struct record_view *view)
{
    json_t *hosts = json_array();
    for (size_t i = 0; i < view->host_count; i++) {
        json_auto_t *facts = networks_facts_of(&view->hosts[i]);
        const json_t *tunnel = json_object_get(facts, "tunnel");
        const char *address = json_field_text(tunnel, "address");
        const char *key = json_field_text(tunnel, "key");
        struct host_port parsed;
        if (!*address && host_port_parse(view->hosts[i].host.address, &parsed))
            address = parsed.host;
        if (subnet_parse_address(address) ||
            inet_pton(AF_INET6, address, &(struct in6_addr){0}) == 1)
            json_array_append_new(hosts, json_pack("{s:s, s:s, s:s*}", "name", view->hosts[i].name,
                                                   "address", address, "key",
                                                   wireguard_key_is_valid(key) ? key : NULL));
    }
    return hosts;
}

// Writes the hosts on which the machine runs, or is about to run. "" is none.
static void network_plans_find_users(const struct owner_record *owner, const char *hosts[2])
{
    const bool runs = owner_is_for_guest(owner);
    hosts[0] = runs ? owner->host : "";
    hosts[1] = !runs                                      ? ""
               : migration_is_under_way(owner)            ? owner->migration.target
               : owner->migration.stage == MIGRATION_DONE ? owner->migration.source
                                                          : "";
}

// Returns the set of the hosts that have one of the NICs.
static json_t *network_plans_users_of(const struct record_view *view, const json_t *nics)
{
    json_t *users = json_object(), *nic;
    size_t i;
    json_array_foreach (nics, i, nic) {
        const char *hosts[2];
        network_plans_find_users(&record_view_machine(view, json_field_text(nic, "uuid"))->owner,
                                 hosts);
        json_set_change(users, hosts[0], true);
        json_set_change(users, hosts[1], true);
    }
    return users;
}

static json_t *network_plan_make(const struct record_view *view, const struct network_entry *entry,
                                 const json_t *hosts, const char *self)
{
    const struct network_record *network = &entry->network;
    json_t *nics = networks_nics_in(view, entry->name, true), *host;
    json_t *peers = json_array(), *addresses = json_array();
    json_auto_t *users = network_plans_users_of(view, nics);
    size_t i;
    json_array_foreach (hosts, i, host) {
        const char *name = json_field_text(host, "name"),
                   *address = json_field_text(host, "address");
        const bool is_ipv4 = subnet_parse_address(address);
        char inner[INET6_ADDRSTRLEN];
        if (is_ipv4 && !json_list_has(addresses, address))
            json_array_append_new(addresses, json_string(address));
        if (strcmp(name, self) != 0 && (network->encrypted || is_ipv4) &&
            (json_object_get(users, name) || network_is_being_checked(view, entry)))
            json_array_append_new(
                peers, json_string(network->encrypted ? wireguard_address(name, inner) : address));
    }
    // By default guests reach only the internet, because hosts may have private addresses that
    // aren't in `addresses`.
    auto_free char *reach = quota_networks(view, network->tenant);
    return json_pack("{s:o, s:o, s:o, s:s}", "cards", nics, "peers", peers, "hosts", addresses,
                     "reach", reach ? reach : "internet");
}

json_t *network_plans_make(const struct record_view *view, const json_t *hosts, const char *host)
{
    json_auto_t *needed = json_object();
    json_t *plans = json_object();
    for (size_t i = 0; view->network_count && i < view->machine_count; i++) {
        const char *users[2];
        network_plans_find_users(&view->machines[i].owner, users);
        if (strcmp(users[0], host) != 0 && strcmp(users[1], host) != 0)
            continue;
        json_auto_t *nics = networks_nics(&view->machines[i], true);
        for (size_t k = 0; k < json_array_size(nics); k++)
            json_set_change(needed, json_field_text(json_array_get(nics, k), "network"), true);
    }
    for (size_t i = 0; i < view->network_count; i++) {
        const struct network_entry *entry = &view->networks[i];
        if (json_object_get(needed, entry->name) || network_is_being_checked(view, entry))
            json_object_set_new(plans, entry->name, network_plan_make(view, entry, hosts, host));
    }
    return plans;
}
