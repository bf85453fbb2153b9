#include "cluster/agent/network_driver.h"

#include <stdio.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/agent/host_networks.h"
#include "cluster/agent/network_plans.h"
#include "cluster/records/networks.h"
#include "host/networks/network_check.h"

#define CHECK_INTERVAL_NS (5 * NSEC_PER_SEC)

static void network_driver_replace(json_t **member, json_t *value)
{
    json_decref(*member);
    *member = value;
}

bool network_driver_plan(struct network_driver *driver, const char *host,
                         const struct record_view *view, bool is_filtered)
{
    const uint64_t version = network_plans_version(view);
    if (version != driver->version || is_filtered != driver->is_partial) {
        driver->host = host;
        driver->version = version;
        driver->is_partial = is_filtered;
        driver->is_pending = true;
        network_driver_replace(&driver->hosts,
                               view->network_count ? network_plans_hosts(view) : NULL);
        network_driver_replace(&driver->plans, network_plans_make(view, driver->hosts, host));
    }
    return json_object_size(driver->plans);
}

// ---- WireGuard ----

static int network_driver_set_peers(struct network_driver *driver, struct error *err)
{
    json_auto_t *peers = json_array();
    json_t *host;
    size_t i;
    json_array_foreach (driver->hosts, i, host) {
        if (json_object_get(host, "key") &&
            strcmp(json_field_text(host, "name"), driver->host) != 0)
            json_array_append(peers, host);
    }
    int r = json_equal(peers, driver->peers) ? 0 : wireguard_set_peers(peers, err);
    network_driver_replace(&driver->peers, r ? NULL : json_incref(peers));
    return r;
}

// WireGuard is set up as soon as any encrypted network exists, even if this host doesn't use it
// yet. So all hosts know each other's keys before a machine migrates.
static void network_driver_keep_wireguard(struct network_driver *driver,
                                          const struct record_view *view, bool is_due)
{
    struct error *fault = &driver->wireguard_fault;
    bool is_needed = false;
    for (size_t i = 0; i < view->network_count; i++)
        is_needed |= view->networks[i].network.encrypted;
    if (!is_needed && driver->key[0] && wireguard_down(fault) == 0)
        driver->key[0] = 0;
    if (!is_needed || driver->underlay_fault.code || (fault->code && !is_due))
        return;
    if (fault->code || !driver->key[0] || !if_nametoindex(WIREGUARD_INTERFACE)) {
        *fault = (struct error){0};
        network_driver_replace(&driver->peers, NULL);
        if (wireguard_up(driver->host, driver->underlay.mtu, driver->key, fault))
            error_prefix(
                fault,
                "cannot set up encryption (the network was created without --no-encryption)");
    }
    if (!fault->code)
        network_driver_set_peers(driver, fault);
}

// ---- one network ----

static int network_driver_describe(const struct network_driver *driver,
                                   const struct network_entry *entry, struct network *network,
                                   struct error *err)
{
    const struct network_record *record = &entry->network;
    *network = (struct network){
        .own_bridge = true,
        .filters = true,
        .dhcp = record->subnet[0],
        .nat = record->nat,
        .cluster = {.id = record->id,
                    .vlan = record->vlan,
                    .mtu = record->mtu,
                    .is_encrypted = record->encrypted,
                    .is_isolated = record->tenant[0]},
    };
    if (!network_name_is_valid(entry->name) || !record->id ||
        !network_uplink_is_valid(record->uplink))
        return error_set(err, EINVAL, "invalid network record");
    snprintf(network->name, sizeof(network->name), "%.*s", NETWORK_NAME_LIMIT, entry->name);
    snprintf(network->bridge, sizeof(network->bridge), "br-%.*s", NETWORK_NAME_LIMIT, entry->name);
    snprintf(network->cluster.host, sizeof(network->cluster.host), "%s", driver->host);
    snprintf(network->cluster.uplink, sizeof(network->cluster.uplink), "%s", record->uplink);
    return record->subnet[0] ? subnet_parse(record->subnet, &network->subnet, err) : 0;
}

static int network_driver_follow_plan(struct network_driver *driver, const struct network *network,
                                      json_t *plan, struct error *err)
{
    char inner[INET6_ADDRSTRLEN];
    const char *local = network->cluster.uplink[0]      ? ""
                        : network->cluster.is_encrypted ? wireguard_address(driver->host, inner)
                                                        : driver->underlay.address;
    json_object_set_new(plan, "local", json_string(local));
    int r =
        network_cluster_apply(network, plan, !json_object_get(driver->applied, network->name), err);
    if (r == -EAGAIN) {
        driver->is_pending = true;
        return 0;
    }
    json_set_change(driver->applied, network->name, r == 0);
    return r;
}

// A firewall that ferry doesn't know may cut the guests off. Packets show that only while the
// network is set up. So a refusal lasts until the firewall names the bridge, or the next probe
// passes.
static int network_driver_check_firewall(struct network_driver *driver,
                                         const struct network *network, bool is_set_up,
                                         struct error *err)
{
    char text[sizeof(err->message)] = "";
    if (!network_check_has_foreign_firewall(network)) {
        json_object_del(driver->probes, network->name);
        return 0;
    }
    const json_t *last = json_object_get(driver->probes, network->name);
    if (is_set_up && (!last || json_string_length(last))) {
        json_auto_t *differences = json_array();
        const int r =
            network_check(network->name, NETWORK_LOCK_TRY, differences, &(struct error){0});
        if (r > 0)
            network_check_format(network_check_find_fault(differences), text, sizeof(text));
        if (r >= 0)
            json_object_set_new(driver->probes, network->name, json_string(text));
        driver->is_pending |= r == -EAGAIN;
    }
    const char *problem = json_field_text(driver->probes, network->name);
    return *problem ? error_set(err, ENETDOWN, "%s", problem) : 0;
}

static int network_driver_try(struct network_driver *driver, const struct network_entry *entry,
                              bool is_accepted, struct error *err)
{
    json_t *plan = json_object_get(driver->plans, entry->name);
    struct network network;
    if (!entry->network.uplink[0])
        *err = driver->underlay_fault;
    if (!err->code && entry->network.encrypted)
        *err = driver->wireguard_fault;
    int r = err->code ? -err->code : network_driver_describe(driver, entry, &network, err);
    if (!r && !is_accepted)
        r = network_cluster_check(&network, &driver->underlay, err);
    if (!r && plan)
        r = network_driver_follow_plan(driver, &network, plan, err);
    const bool is_set_up = plan && json_object_get(driver->applied, entry->name);
    if (r || !(is_set_up || json_object_get(driver->probes, entry->name)))
        return r;
    return network_driver_check_firewall(driver, &network, is_set_up, err);
}

// Checks a network and applies its plan, if any. Returns its new entry for `verdicts`.
static json_t *network_driver_keep(struct network_driver *driver, const struct network_entry *entry,
                                   bool is_due)
{
    json_t *verdict = json_object_get(driver->verdicts, entry->name);
    const bool is_known = json_field_number(verdict, "id") == entry->network.id;
    const char *problem = json_field_text(verdict, "problem");
    struct error err = {0};
    if (is_known && *problem && !is_due)
        return json_incref(verdict);
    int r = network_driver_try(driver, entry, is_known && !*problem, &err);
    if (r && strcmp(err.message, problem) != 0)
        log_warning("network '%s': %s", entry->name, err.message);
    return json_pack("{s:I, s:s*}", "id", (json_int_t)entry->network.id, "problem",
                     r ? err.message : NULL);
}

// ---- all networks ----

struct network_removal {
    struct network_driver *driver;
    const struct record_view *view;
};

static void network_driver_remove_unused(int directory, const char *name, void *opaque)
{
    const struct network_removal *removal = opaque;
    struct network_driver *driver = removal->driver;
    const struct network_entry *entry = record_view_network(removal->view, name);
    struct network network;
    struct error err = {0};
    if (network_read(&network, name, &err) || strcmp(network.cluster.host, driver->host) != 0 ||
        (entry && entry->network.id == network.cluster.id && json_object_get(driver->plans, name)))
        return;
    json_set_change(driver->applied, name, false);
    if (network_cluster_remove(name, &err) == 0)
        return;
    log_debug("cannot remove network '%s' yet: %s", name, err.message);
    driver->has_unused = true;
}

// Finds the underlay's address and MTU. This is repeated while a network has a problem, because an
// operator may have corrected them.
static void network_driver_find_underlay(struct network_driver *driver, const char *address,
                                         bool is_due)
{
    struct network_underlay found;
    struct error err = {0};
    bool is_needed = !driver->underlay.mtu;
    const char *name;
    json_t *verdict;
    json_object_foreach (driver->verdicts, name, verdict)
        is_needed |= is_due && json_object_get(verdict, "problem");
    if (!is_needed)
        return;
    if (network_find_underlay(address, &found, &err) == 0) {
        if (found.mtu != driver->underlay.mtu)
            driver->key[0] = 0; // set WireGuard up again, with the new MTU
        driver->underlay = found;
    }
    driver->underlay_fault = driver->underlay.mtu ? (struct error){0} : err;
}

bool network_driver_apply(struct network_driver *driver, const struct record_view *view,
                          const char *address)
{
    const uint64_t now = clock_boottime_ns();
    const bool is_due = view->network_count && now - driver->checked_at >= CHECK_INTERVAL_NS;
    // Plans from a filtered view are missing the other hosts' machines. Applying them would
    // disconnect this host's machines from those.
    if (!driver->plans || (driver->is_partial && json_object_size(driver->plans)) ||
        !(driver->is_pending || driver->has_unused || is_due))
        return false;
    driver->checked_at = is_due ? now : driver->checked_at;
    driver->is_pending = driver->has_unused = false;
    driver->applied = driver->applied ? driver->applied : json_object();
    driver->probes = driver->probes ? driver->probes : json_object();
    host_networks_visit(network_driver_remove_unused, &(struct network_removal){driver, view});
    if (view->network_count)
        network_driver_find_underlay(driver, address, is_due);
    network_driver_keep_wireguard(driver, view, is_due);
    json_t *verdicts = json_object();
    for (size_t i = 0; i < view->network_count; i++)
        json_object_set_new(verdicts, view->networks[i].name,
                            network_driver_keep(driver, &view->networks[i], is_due));
    network_driver_replace(&driver->verdicts, verdicts);
    return true;
}

void network_driver_add_facts(const struct network_driver *driver, json_t *facts)
{
    if (!json_object_size(driver->verdicts))
        return;
    json_t *nets = json_array(), *value;
    const char *name;
    size_t i;
    json_array_foreach (json_object_get(facts, "nets"), i, value) {
        if (!json_object_get(driver->verdicts, json_string_value(value)))
            json_array_append(nets, value);
    }
    json_object_foreach (driver->verdicts, name, value) {
        if (!json_object_get(value, "problem"))
            json_array_append_new(nets, json_string(name));
    }
    json_object_update_new(facts, json_pack("{s:o, s:O, s:{s:s, s:s}}", "nets", nets,
                                            "cluster_nets", driver->verdicts, "tunnel", "address",
                                            driver->underlay.address, "key", driver->key));
}

void network_driver_check_machine(const struct network_driver *driver,
                                  const struct machine_entry *entry, struct error *err)
{
    json_auto_t *nics = entry->owner.offline ? NULL : networks_nics(entry, true);
    for (size_t i = 0; i < json_array_size(nics); i++) {
        const char *name = json_field_text(json_array_get(nics, i), "network");
        const char *problem = json_field_text(json_object_get(driver->verdicts, name), "problem");
        if (*problem)
            error_set(err, ENETDOWN, "network '%s': %s", name, problem);
    }
}

void network_driver_close(struct network_driver *driver)
{
    json_t *const values[] = {driver->plans,  driver->hosts,    driver->applied,
                              driver->probes, driver->verdicts, driver->peers};
    for (size_t i = 0; i < sizeof(values) / sizeof(values[0]); i++)
        json_decref(values[i]);
    *driver = (struct network_driver){0};
}
