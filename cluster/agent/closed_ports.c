#include "cluster/agent/closed_ports.h"

#include <ifaddrs.h>

#include "base/background.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/data_dir.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/net/net_reach.h"
#include "base/net/resolve.h"
#include "base/text/text_list.h"
#include "cluster/records/networks.h"
#include "cluster/store/client/store_admin.h"

#define REFRESH_NS          (20 * NSEC_PER_SEC)   // for the member list and DNS
#define REFRESH_PER_HOST_NS (100 * NSEC_PER_MSEC) // added, because all hosts query the leader
enum { DNS_STACK_BYTES = 1 << 20 };

// Lookups can't be interrupted, so they run on a detached thread, which may outlive the agent.
static struct {
    atomic_bool is_busy, has_results;
    pthread_mutex_t lock; // guards `results`
    json_t *results; // the bytes of a struct resolved for each name; failures don't replace them
} dns = {.lock = PTHREAD_MUTEX_INITIALIZER};

// `migration` is the --migration-ports option for a client address, or NULL for any other address.
static void closed_ports_add(json_t *hosts, const char *address, const char *migration)
{
    struct host_port at;
    char ports[32];
    const char *slashes = address ? strstr(address, "://") : NULL; // etcd's endpoints are URLs
    const char *host = slashes ? slashes + 3 : address;
    if (!host || !host_port_parse_part(host, strcspn(host, "/"), slashes != NULL, &at))
        return;
    if (!at.port[0])
        strcpy(at.port, strncmp(address, "https:", 6) == 0 ? "443" : "80");
    if (strcmp(at.host, "*") == 0)
        strcpy(at.host, "::");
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
    json_auto_t *everywhere = json_object();
    json_t *own = json_object(), *ports;
    struct ifaddrs *interfaces = NULL;
    const char *name;
    for (size_t i = 0; i < sizeof(driver->listeners) / sizeof(driver->listeners[0]); i++)
        closed_ports_add(own, driver->listeners[i], i ? driver->local.ports : NULL);
    // Other hosts may be unable to resolve a listener's name, so treat it like a wildcard.
    json_object_foreach (own, name, ports)
        if (text_list_has("0.0.0.0 ::", ' ', name) ||
            !resolve_host(name, NULL, RESOLVE_NUMERIC, &(struct resolved){0}))
            json_object_update(everywhere, ports);
    if (json_object_size(everywhere))
        getifaddrs(&interfaces);
    for (const struct ifaddrs *each = interfaces; each; each = each->ifa_next)
        closed_ports_merge(own, each->ifa_addr, everywhere);
    freeifaddrs(interfaces);
    closed_ports_add(own, driver->options->about.address, driver->local.ports);
    json_object_set_new(facts, "ports", own);
}

// Returns a new object with the ports in a host's facts. Client hosts aren't trusted, so apart from
// their advertised address, they can only list private ones.
static json_t *closed_ports_read_report(const struct host_entry *host)
{
    json_auto_t *facts = networks_facts_of(host);
    json_t *report = json_object(), *ports;
    struct host_port advertised;
    const char *name;
    host_port_parse(host->host.address, &advertised);
    json_object_foreach (json_object_get(facts, "ports"), name, ports) {
        struct net_reach parsed;
        const bool is_private =
            !strpbrk(name, ",/") && net_reach_parse(&parsed, name, NULL) == 0 &&
            net_reach_allows(&(struct net_reach){.private = true}, parsed.ranges[0].address);
        const bool is_allowed =
            !host->host.client || is_private || strcmp(name, advertised.host) == 0;
        if (is_allowed && json_is_object(ports)) // any other type would replace others' entries
            json_object_set(report, name, ports);
    }
    return report;
}

// Updates *reports, which has each host's report as of *revision. Returns whether any changed.
static bool closed_ports_follow(struct shared_view *shared, json_t **reports, uint64_t *revision)
{
    json_auto_t *old = *reports;
    *reports = json_object();
    pthread_rwlock_rdlock(&shared->lock); // a stale view will do, so don't query the store
    for (size_t i = 0; i < shared->view.host_count; i++) {
        const struct host_entry *host = &shared->view.hosts[i];
        json_t *known = host->host.mod <= *revision ? json_object_get(old, host->name) : NULL;
        json_object_set_new(*reports, host->name,
                            known ? json_incref(known) : closed_ports_read_report(host));
    }
    *revision = shared->view.revision;
    pthread_rwlock_unlock(&shared->lock);
    return !json_equal(old, *reports);
}

// Adds the reports and the store's member list to `plan`. Returns false if the store is down.
static bool closed_ports_collect(struct agent_driver *driver, json_t *reports, json_t *plan)
{
    struct record_client *records = &driver->ports_records;
    json_auto_t *list = NULL, *copy = json_deep_copy(reports);
    const char *name;
    json_t *entry;
    size_t i;
    json_object_foreach (copy, name, entry)
        json_object_update_recursive(plan, entry);
    pthread_rwlock_rdlock(&driver->shared->lock); // this host's own member may be cut off
    record_client_learn(records, &driver->shared->view, &(struct error){0});
    pthread_rwlock_unlock(&driver->shared->lock);
    if (record_client_revision(records, &(uint64_t){0}, &(struct error){0})) // connects
        return false;
    store_admin_ask(records->client, REQUEST_MEMBERS, &list, &(struct error){0});
    record_client_close(records); // or the leader would hold another connection for every host
    json_t *members = json_object_get(list, "members");
    json_array_extend(members, json_object_get(list, "client_hosts"));
    json_array_foreach (members, i, entry) {
        closed_ports_add(plan, json_field_text(entry, "peer"), NULL);
        // Without a host's own report, assume that its migration ports are the same as ours.
        if (!json_object_size(json_object_get(reports, json_field_text(entry, "name"))))
            closed_ports_add(plan, json_field_text(entry, "client"), driver->local.ports);
    }
    json_array_foreach (json_object_get(list, "etcd"), i, entry)
        closed_ports_add(plan, json_field_text(entry, "name"), NULL);
    return list;
}

// Looks up the names in a plan, and releases it.
static void *closed_ports_resolve(void *opaque)
{
    json_auto_t *plan = opaque;
    const char *name;
    json_t *ports;
    json_object_foreach (plan, name, ports) {
        struct resolved found;
        resolve_host(name, NULL, 0, &found);
        pthread_mutex_lock(&dns.lock);
        const bool is_new = !json_object_get(dns.results, name);
        if (found.count || is_new)
            json_object_set_new(dns.results, name,
                                json_stringn_nocheck((char *)&found, sizeof(found)));
        pthread_mutex_unlock(&dns.lock);
        if (!found.count && is_new)
            log_warning("cannot block guest access to the ports on '%s': %s", name, found.failure);
        atomic_store(&dns.has_results, true);
    }
    atomic_store(&dns.is_busy, false);
    return NULL;
}

// Saves the plan with numeric addresses. Ports are only reopened if nothing is missing from it.
static void closed_ports_save(struct agent_driver *driver, json_t *plan, bool is_complete)
{
    char path[PATH_MAX];
    if (data_dir_path(NET_CLOSED_PORTS_FILE, path, NULL))
        return;
    json_auto_t *hosts = json_object(), *old = json_load_file(path, 0, NULL);
    const char *name;
    json_t *ports;
    json_object_foreach (plan, name, ports) {
        struct resolved found;
        pthread_mutex_lock(&dns.lock);
        const char *cached = json_string_value(json_object_get(dns.results, name));
        if (!resolve_host(name, NULL, RESOLVE_NUMERIC, &found) && cached)
            memcpy(&found, cached, sizeof(found));
        pthread_mutex_unlock(&dns.lock);
        is_complete &= found.count > 0;
        for (unsigned i = 0; i < found.count; i++)
            closed_ports_merge(hosts, &found.addresses[i].any, ports);
    }
    if (!is_complete)
        json_object_update_recursive(hosts, old);
    auto_free char *text = json_dumps(hosts, JSON_COMPACT | JSON_SORT_KEYS);
    if (!text || !json_object_size(hosts) || json_equal(hosts, old))
        return;
    *strrchr(path, '/') = 0;
    data_dir_create(path);
    const int r = replace_file_in(path, NET_CLOSED_PORTS_FILE, text, 0600);
    if (r)
        log_warning("cannot block guest access to the cluster ports: '%s': %s", path, strerror(-r));
    atomic_store(&driver->ports_changed, true);
    sleeper_wake(&driver->thread.sleeper);
}

void *closed_ports_main(void *opaque)
{
    struct agent_driver *driver = opaque;
    json_auto_t *reports = NULL, *plan = NULL;
    uint64_t revision = 0, due_at = 0;
    bool is_complete = false, needs_lookup = false;
    // Right after a restart, the member may not list etcd's endpoints yet.
    const uint64_t settled_at = clock_boottime_ns() + REFRESH_NS;
    dns.results = json_object();
    while (!atomic_load(&driver->thread.stop)) {
        const uint64_t now = clock_boottime_ns();
        const bool is_due =
            closed_ports_follow(driver->shared, &reports, &revision) || now >= due_at;
        if (is_due) {
            json_decref(plan); // the DNS thread may still be reading it
            plan = json_object();
            is_complete = closed_ports_collect(driver, reports, plan) && now >= settled_at;
            due_at = now + REFRESH_NS + json_object_size(plan) * REFRESH_PER_HOST_NS;
            needs_lookup = true;
        }
        if (needs_lookup && !atomic_exchange(&dns.is_busy, true)) {
            needs_lookup = false;
            if (background_start_thread(closed_ports_resolve, json_incref(plan), DNS_STACK_BYTES))
                closed_ports_resolve(plan);
        }
        if (atomic_exchange(&dns.has_results, false) || is_due)
            closed_ports_save(driver, plan, is_complete);
        sleeper_sleep(&driver->ports_thread.sleeper, clock_boottime_ns() + NSEC_PER_SEC);
    }
    record_client_close(&driver->ports_records);
    return NULL;
}
