#include "cluster/agent/closed_ports.h"

#include <ifaddrs.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/data_dir.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/net/net_reach.h"
#include "base/net/resolve.h"
#include "cluster/records/networks.h"
#include "cluster/store/client/store_admin.h"

// `migration` is the --migration-ports option for a client address, or NULL for any other address.
static void closed_ports_add(json_t *hosts, const char *address, const char *migration)
{
    struct host_port at;
    char ports[32];
    if (!address || !host_port_parse_part(address, strcspn(address, "/"), false, &at))
        return;
    snprintf(ports, sizeof(ports), "tcp %s-%s", at.port, at.port);
    json_sets_change(hosts, at.host, ports, true);
    if (!migration)
        return;
    snprintf(ports, sizeof(ports), "udp %s-%s", at.port, at.port); // heartbeats
    json_sets_change(hosts, at.host, ports, true);
    snprintf(ports, sizeof(ports), "tcp %s", strcmp(migration, "0") ? migration : "32768-60999");
    json_sets_change(hosts, at.host, ports, true);
}

// Adds a copy of `ports` under a numeric address, unless that is a loopback or link-local one.
static void closed_ports_merge(json_t *hosts, const struct sockaddr *address, json_t *ports)
{
    char text[INET6_ADDRSTRLEN];
    if (!resolve_format(address, text) || strncmp(text, "127.", 4) == 0 || strchr(text, '%'))
        return;
    json_auto_t *entry = json_pack("{s:o}", text, json_copy(ports));
    json_object_update_recursive(hosts, entry);
}

void closed_ports_add_facts(const struct agent_driver *driver, json_t *facts)
{
    json_t *own = json_object();
    struct ifaddrs *interfaces = NULL;
    closed_ports_add(own, driver->options->about.address, driver->local.ports);
    for (size_t i = 0; i < sizeof(driver->listeners) / sizeof(driver->listeners[0]); i++)
        closed_ports_add(own, driver->listeners[i], i ? driver->local.ports : NULL);
    if (json_object_get(own, "0.0.0.0") || json_object_get(own, "::"))
        getifaddrs(&interfaces);
    for (const struct ifaddrs *each = interfaces; each; each = each->ifa_next) {
        closed_ports_merge(own, each->ifa_addr, json_object_get(own, "0.0.0.0"));
        closed_ports_merge(own, each->ifa_addr, json_object_get(own, "::"));
    }
    freeifaddrs(interfaces);
    json_object_set_new(facts, "ports", own);
}

// Returns false if the store didn't respond.
static bool closed_ports_collect(struct agent_driver *driver, json_t *hosts)
{
    json_auto_t *list = NULL, *assumed = json_object();
    json_t *entry;
    size_t i;
    struct record_view all = driver->view; // the agent's own view omits other hosts' facts
    if (shared_view_begin_filtered(driver->shared, &driver->records, &all, &(struct error){0}))
        return false;
    for (i = 0; i < all.host_count; i++) {
        json_auto_t *facts = networks_facts_of(&all.hosts[i]);
        json_object_update_recursive(hosts, json_object_get(facts, "ports"));
    }
    shared_view_end(driver->shared);
    if (driver->records.client)
        store_admin_ask(driver->records.client, REQUEST_MEMBERS, &list, &(struct error){0});
    json_t *members = json_object_get(list, "members");
    json_array_extend(members, json_object_get(list, "client_hosts"));
    // Without a host's own report, assume that its migration ports are the same as ours.
    json_array_foreach (members, i, entry)
        closed_ports_add(assumed, json_field_text(entry, "client"), driver->local.ports);
    json_object_update_missing(hosts, assumed);
    json_array_foreach (members, i, entry)
        closed_ports_add(hosts, json_field_text(entry, "peer"), NULL);
    json_array_foreach (json_object_get(list, "etcd"), i, entry) {
        const char *slashes = strstr(json_field_text(entry, "name"), "//");
        closed_ports_add(hosts, slashes ? slashes + 2 : NULL, NULL);
    }
    return list;
}

static void closed_ports_save(json_t *hosts, bool is_complete)
{
    char path[PATH_MAX];
    if (data_dir_path(NET_CLOSED_PORTS_FILE, path, NULL))
        return;
    json_auto_t *old = json_load_file(path, 0, NULL);
    if (!is_complete)
        json_object_update_recursive(hosts, old);
    auto_free char *text = json_dumps(hosts, JSON_COMPACT | JSON_SORT_KEYS);
    if (!text || !json_object_size(hosts) || json_equal(hosts, old))
        return;
    *strrchr(path, '/') = 0;
    data_dir_create(path);
    const int r = replace_file_in(path, NET_CLOSED_PORTS_FILE, text, 0600);
    if (r)
        log_warning("cannot close the cluster's ports to guests: '%s': %s", path, strerror(-r));
    host_networks_guard(&(struct network_guard){0});
}

void closed_ports_update(struct agent_driver *driver)
{
    uint32_t sum = 0;
    for (size_t i = 0; i < driver->view.host_count; i++) {
        const char *address = driver->view.hosts[i].host.address;
        sum = crc32c(sum, address, strlen(address) + 1);
    }
    if (sum == driver->addresses_sum && clock_boottime_ns() < driver->ports_due_at)
        return;
    driver->addresses_sum = sum;
    json_auto_t *plan = json_object(), *hosts = json_object();
    // Right after a restart, the member may not list etcd's endpoints yet.
    bool is_complete = closed_ports_collect(driver, plan) && driver->ports_due_at;
    const uint64_t start = clock_boottime_ns();
    const char *name;
    json_t *ports;
    json_object_foreach (plan, name, ports) {
        struct resolved found;
        const bool is_late = clock_boottime_ns() - start > 2 * NSEC_PER_SEC;
        is_complete &= resolve_host(name, NULL, is_late ? RESOLVE_NUMERIC : 0, &found);
        for (unsigned i = 0; i < found.count; i++)
            closed_ports_merge(hosts, &found.addresses[i].any, ports);
    }
    // Poll less often if DNS is slow, which delays the agent, or if many hosts query the leader.
    driver->ports_due_at = start + 5 * NSEC_PER_SEC + 50 * (clock_boottime_ns() - start) +
                           json_object_size(plan) * 100 * NSEC_PER_MSEC;
    closed_ports_save(hosts, is_complete);
}
