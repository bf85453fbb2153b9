// network.list, show, create and remove
#include <net/ethernet.h>
#include <stdio.h>

#include "base/json_fields.h"
#include "cluster/agent/network_plans.h"
#include "cluster/api/addressing.h"
#include "cluster/api/methods.h"
#include "cluster/records/networks.h"
#include "host/networks/host_links.h"
#include "host/networks/network_cluster.h"
#include "host/networks/wireguard.h"

enum { FIRST_ID = 1 << 23 }; // smaller numbers are left to other software's tunnels

// ---- reading ----

static json_t *api_network_machines(const struct api_call *call, const char *name)
{
    json_t *nics = networks_nics_in(&call->view, name, true), *nic;
    size_t i;
    json_array_foreach (nics, i, nic) {
        const struct machine_entry *entry =
            record_view_machine(&call->view, json_field_text(nic, "uuid"));
        json_object_set_new(nic, "host", json_string(entry->owner.host));
    }
    return nics;
}

// Returns the facts "cluster_nets" of the hosts that are alive, by the hosts' names.
static json_t *api_network_verdicts(const struct api_call *call)
{
    json_t *all = json_object();
    for (size_t i = 0; i < call->view.host_count; i++) {
        const struct host_entry *host = &call->view.hosts[i];
        json_auto_t *facts = networks_facts_of(host);
        json_t *verdicts = json_object_get(facts, "cluster_nets");
        if (host->status.mod && !host->status.fenced)
            json_object_set(all, host->name, verdicts ? verdicts : json_null());
    }
    return all;
}

static json_t *api_network_describe(const struct api_call *call, const struct network_entry *entry,
                                    json_t *verdicts)
{
    const struct network_record *network = &entry->network;
    json_t *refusals = json_array(), *awaited = json_array(), *of_host;
    const char *host;
    json_object_foreach (verdicts, host, of_host) {
        const json_t *verdict = json_object_get(of_host, entry->name);
        if (json_field_number(verdict, "id") != network->id)
            json_array_append_new(awaited, json_string(host));
        else if (json_object_get(verdict, "problem"))
            json_array_append_new(refusals, json_pack("{s:s, s:s}", "host", host, "reason",
                                                      json_field_text(verdict, "problem")));
    }
    const size_t hosts =
        json_object_size(verdicts) - json_array_size(awaited) - json_array_size(refusals);
    return json_from_fields((const struct json_field[]){
        {"name", json_string(entry->name)},
        {"tenant", json_string(network->tenant)},
        {"subnet", json_string(network->subnet)},
        {"nat", json_boolean(network->nat)},
        {"encrypted", json_boolean(network->encrypted)},
        {"uplink", json_string(network->uplink)},
        {"vlan", json_integer(network->vlan)},
        {"mtu", json_integer(network->mtu)},
        {"machines", api_network_machines(call, entry->name)},
        {"hosts", json_integer((json_int_t)hosts)},
        {"refusals", refusals},
        {"awaited", awaited},
        {0},
    });
}

int api_network_list(struct api_call *call)
{
    int r = api_read(call);
    if (r)
        return r;
    json_auto_t *verdicts = api_network_verdicts(call);
    json_t *list = json_array();
    for (size_t i = 0; i < call->view.network_count; i++) {
        if (!api_sees(call, call->view.networks[i].network.tenant))
            continue;
        json_t *network = api_network_describe(call, &call->view.networks[i], verdicts);
        const size_t nics = json_array_size(json_object_get(network, "machines"));
        json_object_del(network, "machines");
        json_object_set_new(network, "cards", json_integer((json_int_t)nics));
        json_array_append_new(list, network);
    }
    call->result = json_pack("{s:o}", "networks", list);
    return 0;
}

int api_network_show(struct api_call *call)
{
    const struct network_entry *entry =
        api_read(call) ? NULL : addressing_find_network(call, api_text(call, "network"));
    if (!entry)
        return -call->err.code;
    json_auto_t *verdicts = api_network_verdicts(call);
    call->result = api_network_describe(call, entry, verdicts);
    return 0;
}

// ---- the request for a new network ----

static int api_network_check_request(struct api_call *call)
{
    const char *name = api_text(call, "network"), *uplink = api_text(call, "uplink");
    const bool needs_addresses = api_text(call, "subnet") || json_field_flag(call->params, "nat");
    struct error *err = &call->err;
    if (!network_name_is_valid(name))
        return error_set(err, EINVAL,
                         "invalid network name '%s': use up to %d lowercase letters, digits and "
                         "hyphens, and avoid keywords reserved by --net",
                         name, NETWORK_NAME_LIMIT);
    if (uplink && !network_uplink_is_valid(uplink))
        return error_set(err, EINVAL, "invalid network interface name '%s'", uplink);
    if (!uplink && api_number(call, "vlan", 0))
        return error_set(err, EINVAL, "a VLAN requires an uplink");
    if (uplink && needs_addresses)
        return error_set(err, EINVAL,
                         "an uplink cannot be used with a subnet or NAT because the external "
                         "network provides addressing and routing");
    if (json_field_flag(call->params, "no_dhcp") && needs_addresses)
        return error_set(err, EINVAL, "a cluster network requires DHCP to use a subnet or NAT");
    return 0;
}

// Checks WireGuard and the MTU on this host, to fail early if all hosts are likely to fail. Each
// host checks again when it sets up the network.
static int api_network_check_tunnel(struct api_call *call, struct network_record *network)
{
    struct network_underlay underlay;
    struct error why = {0};
    if (network->encrypted && wireguard_check(&why))
        return error_set(&call->err, ENOTSUP,
                         "host '%s' can't encrypt the network with WireGuard: %s. On trusted "
                         "links, you can pass --no-encryption instead",
                         call->api->host, why.message);
    int r =
        network_find_underlay(call->api->address ? call->api->address : "", &underlay, &call->err);
    if (r)
        return r;
    const unsigned largest = underlay.mtu - network_tunnel_overhead(network->encrypted);
    if (network->mtu > largest && api_number(call, "mtu", 0))
        return error_set(&call->err, EINVAL,
                         "the MTU is too large for the network between the hosts (maximum: %u)",
                         largest);
    network->mtu = network->mtu < largest ? network->mtu : largest;
    return 0;
}

static int api_network_read_request(struct api_call *call, struct network_record *network)
{
    *network = (struct network_record){
        .nat = json_field_flag(call->params, "nat"),
        .encrypted = !api_text(call, "uplink") && !json_field_flag(call->params, "no_encryption"),
        .vlan = (uint32_t)api_number(call, "vlan", 0),
        .mtu = (uint32_t)api_number(call, "mtu", ETHERMTU),
    };
    snprintf(network->tenant, sizeof(network->tenant), "%s",
             json_field_text(call->params, "tenant"));
    snprintf(network->uplink, sizeof(network->uplink), "%s",
             json_field_text(call->params, "uplink"));
    int r = api_network_check_request(call);
    // The ID is random, so that a host that has missed a network's removal can't reach a later
    // network through its old tunnel.
    if (!r && random_bytes(&network->id, sizeof(network->id)))
        r = error_set(&call->err, EIO, "getrandom() failed");
    network->id = FIRST_ID + network->id % (FIRST_ID / 2);
    return r || network->uplink[0] ? r : api_network_check_tunnel(call, network);
}

// ---- what must be unique ----

static int api_network_check_unused(struct api_call *call, const char *advice)
{
    const char *name = api_text(call, "network");
    for (size_t i = 0; i < call->view.machine_count; i++) {
        const struct machine_entry *entry = &call->view.machines[i];
        json_auto_t *nics =
            networks_described_nics(entry->uuid, &entry->machine, &(struct error){0});
        if (json_list_find(nics, "network", name))
            return error_set(&call->err, EBUSY,
                             "machine '%s' has a NIC on network '%s'. To continue, %sremove the "
                             "NIC or the machine",
                             entry->machine.name, name, advice);
    }
    return 0;
}

static int api_network_check_hosts(struct api_call *call, const char *name)
{
    for (size_t i = 0; i < call->view.host_count; i++) {
        const struct host_entry *host = &call->view.hosts[i];
        json_auto_t *facts = networks_facts_of(host);
        if (json_list_has(json_object_get(facts, "nets"), name) &&
            !json_object_get(json_object_get(facts, "cluster_nets"), name))
            return error_refuse(
                &call->err, "exists", EEXIST,
                "host '%s' already has a local network named '%s'. Choose a different name",
                host->name, name);
    }
    return 0;
}

// Hosts route between a network and the outside, so no two networks can have the same addresses.
static const char *api_network_find_overlap(const struct record_view *view,
                                            const struct subnet *subnet)
{
    struct subnet other;
    for (size_t i = 0; i < view->network_count; i++)
        if (subnet_parse(view->networks[i].network.subnet, &other, NULL) == 0 &&
            subnet_overlaps(subnet, &other))
            return view->networks[i].name;
    return NULL;
}

// Chooses a free /24 from 10.80.0.0 up to 10.87.0.0, where the subnets of host-local networks
// start.
static int api_network_choose_subnet(struct api_call *call, struct subnet *subnet)
{
    const uint32_t first = 10u << 24 | 80u << 16, end = 10u << 24 | 87u << 16;
    const uint32_t second = 172u << 24 | 16u << 16;
    auto_host_links struct host_links host;
    int r = host_links_read(&host, &call->err);
    if (r)
        return r;
    for (*subnet = (struct subnet){first, 24}; subnet->address < end; subnet->address += 256)
        if (!host_links_overlap(&host, subnet) && !api_network_find_overlap(&call->view, subnet))
            return 0;
    // A VPN may take all of 10.0.0.0/8. Docker uses 172.17.0.0 and upwards.
    for (*subnet = (struct subnet){second, 24}; subnet->address < second + 0x10000;
         subnet->address += 256)
        if (!host_links_overlap(&host, subnet) && !api_network_find_overlap(&call->view, subnet))
            return 0;
    return error_set(&call->err, ENOSPC, "no free subnet found. Specify one with --subnet");
}

static int api_network_set_subnet(struct api_call *call, struct network_record *network)
{
    const char *wanted = api_text(call, "subnet");
    struct subnet subnet;
    int r = wanted ? subnet_parse(wanted, &subnet, &call->err)
                   : api_network_choose_subnet(call, &subnet);
    if (r)
        return r;
    subnet_format(&subnet, network->subnet);
    const char *other = api_network_find_overlap(&call->view, &subnet);
    if (other)
        return error_refuse(&call->err, "exists", EEXIST, "subnet %s overlaps with network '%s'",
                            network->subnet, other);
    json_auto_t *hosts = network_plans_hosts(&call->view);
    for (size_t i = 0; i < json_array_size(hosts); i++) {
        const json_t *host = json_array_get(hosts, i);
        if ((subnet_parse_address(json_field_text(host, "address")) & subnet_mask(&subnet)) ==
            subnet.address)
            return error_set(
                &call->err, EINVAL,
                "the address of host '%s' is within subnet %s. Choose a different subnet",
                json_field_text(host, "name"), network->subnet);
    }
    return 0;
}

static bool api_network_id_is_taken(const struct record_view *view, uint32_t id)
{
    for (size_t i = 0; i < view->network_count; i++)
        if (view->networks[i].network.id == id)
            return true;
    return false;
}

static int api_network_settle(struct api_call *call, void *opaque)
{
    struct network_record *network = opaque;
    const char *name = api_text(call, "network");
    if (record_view_network(&call->view, name))
        return error_refuse(&call->err, "exists", EEXIST, "network '%s' already exists", name);
    for (size_t i = 0; network->uplink[0] && i < call->view.network_count; i++) {
        const struct network_entry *other = &call->view.networks[i];
        if (strcmp(other->network.uplink, network->uplink) == 0 &&
            other->network.vlan == network->vlan)
            return error_refuse(&call->err, "exists", EEXIST,
                                "network '%s' already uses this uplink and VLAN", other->name);
    }
    while (api_network_id_is_taken(&call->view, network->id))
        network->id++;
    int r = api_network_check_hosts(call, name);
    if (!r)
        r = api_network_check_unused(call, "choose a different name, or ");
    return r || network->uplink[0] || json_field_flag(call->params, "no_dhcp")
               ? r
               : api_network_set_subnet(call, network);
}

// ---- changes ----

// Rewrites the tenant's record in the same transaction. Removing a tenant requires that record to
// be unchanged, so the tenant can't be removed while it gets a network.
static int api_network_hold_tenant(struct api_call *call, const char *name, struct change *change)
{
    const struct tenant_entry *entry = record_view_tenant(&call->view, name);
    if (!entry)
        return api_check_tenant(call, name);
    change_compare(change, RECORD_TENANT, name, entry->tenant.mod);
    struct tenant_record *tenant = &change_put(change, RECORD_TENANT, name)->tenant;
    *tenant = entry->tenant;
    tenant->changes++;
    return 0;
}

int api_network_create(struct api_call *call, struct change *change)
{
    struct network_record *network =
        &change_put(change, RECORD_NETWORK, api_text(call, "network"))->network;
    int r = api_network_read_request(call, network);
    if (!r && network->tenant[0])
        r = api_network_hold_tenant(call, network->tenant, change);
    return r ? r : addressing_decide(call, change, api_network_settle, network);
}

static int api_network_check_removal(struct api_call *call, void *opaque)
{
    return addressing_find_network(call, api_text(call, "network"))
               ? api_network_check_unused(call, "")
               : -call->err.code;
}

int api_network_remove(struct api_call *call, struct change *change)
{
    change_remove(change, RECORD_NETWORK, api_text(call, "network"));
    return addressing_decide(call, change, api_network_check_removal, NULL);
}
