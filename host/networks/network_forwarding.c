#include "host/networks/network_forwarding.h"

#include <netinet/in.h>
#include <string.h>
// This needs the types of <netinet/in.h>.
#include <linux/netfilter.h>

#include "base/crc32c.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "host/networks/host_filter.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_ports.h"
#include "host/networks/network_rules.h"

// The kernel takes each value but 0 for "on", and others write 1. So the setting itself says that
// ferry has turned it on. Whoever turns ip_forward on overwrites it, and so takes it over.
#define ON_BY_FERRY_TEXT "2"
enum { ON_BY_FERRY = 2 };

static const struct filter_chain guard_chain = {NFPROTO_IPV4, "ferry", "forward"};
static const struct filter_chain guard_seal = {NFPROTO_IPV4, "ferry", "complete"};

// Each list has names of interfaces.
struct forwarding_plan {
    json_t *filtered;   // the bridges whose networks' own rules decide what passes
    json_t *routing;    // those of them that need forwarding
    json_t *interfaces; // all other interfaces with a route
    json_t *opened;     // the interfaces whose forwarding is ferry's, or will be
    json_t *bridges;    // those of `opened` that are bridges
    json_t *changes;    // the interfaces to turn on, or off if `routing` is empty
    char comment[16];   // identifies the wanted rules of the guard; "": no guard
};

#define auto_plan __attribute__((cleanup(forwarding_plan_free)))

static void forwarding_plan_free(struct forwarding_plan *plan)
{
    json_t *const lists[] = {plan->filtered, plan->routing, plan->interfaces,
                             plan->opened,   plan->bridges, plan->changes};
    for (size_t i = 0; i < sizeof(lists) / sizeof(lists[0]); i++)
        json_decref(lists[i]);
}

bool network_forwarding_is_users(const char *interface)
{
    const unsigned value = host_read_sysctl("ipv4/conf/%s/forwarding", interface);
    return value && value != ON_BY_FERRY;
}

static int forwarding_add_network(const struct network *network, const char *directory,
                                  void *opaque)
{
    struct forwarding_plan *plan = opaque;
    if (!(network->own_bridge || network->nat) || network_rules_are_lost(network))
        return 0;
    json_auto_t *ports = network->nat ? NULL : network_ports_list(network, directory);
    bool routes = network->nat;
    for (size_t i = 0; i < json_array_size(ports); i++)
        routes |= json_object_get(json_array_get(ports, i), "forward") != NULL;
    json_array_append_new(plan->filtered, json_string(network->bridge));
    if (routes)
        json_array_append_new(plan->routing, json_string(network->bridge));
    return 0;
}

// A bridge without a carrier may be that of a Docker that hasn't started yet.
static bool forwarding_is_interface(const struct forwarding_plan *plan,
                                    const struct host_link *link)
{
    return link->has_route && link->is_up && !link->is_loopback &&
           (link->has_carrier || !host_link_is_bridge(link)) && host_filter_can_name(link->name) &&
           !json_list_has(plan->filtered, link->name);
}

static void forwarding_add_link(struct forwarding_plan *plan, const struct host_link *link,
                                bool is_router)
{
    json_auto_t *name = json_string(link->name);
    const unsigned value = host_read_sysctl("ipv4/conf/%s/forwarding", link->name);
    if (!json_array_size(plan->routing)) {
        if (value == ON_BY_FERRY && !is_router)
            json_array_append(plan->changes, name);
        return;
    }
    const bool is_interface = name && !is_router && forwarding_is_interface(plan, link);
    const bool opens = !value && (is_interface || json_list_has(plan->routing, link->name));
    if (opens)
        json_array_append(plan->changes, name);
    if (is_interface)
        json_array_append(plan->interfaces, name);
    if (is_router || json_list_has(plan->filtered, link->name) || !(opens || value == ON_BY_FERRY))
        return;
    json_array_append(plan->opened, name);
    if (host_link_is_bridge(link))
        json_array_append(plan->bridges, name);
}

static uint32_t forwarding_sum_names(uint32_t sum, const json_t *names)
{
    for (size_t i = 0; i < json_array_size(names); i++) {
        const json_t *name = json_array_get(names, i);
        sum = crc32c(sum, json_string_value(name), json_string_length(name) + 1);
    }
    return crc32c(sum, "", 1);
}

static struct forwarding_plan forwarding_make_plan(const struct host_links *host)
{
    struct forwarding_plan plan = {
        json_array(), json_array(), json_array(), json_array(), json_array(), json_array(), ""};
    const bool is_router = host_read_sysctl("ipv4/ip_forward");
    network_visit(forwarding_add_network, &plan);
    for (size_t i = 0; i < host->link_count; i++)
        if (strcmp(host->links[i].kind, "tun") != 0 || !host->links[i].master) // not for each tap
            forwarding_add_link(&plan, &host->links[i], is_router);
    uint32_t sum = forwarding_sum_names(0, plan.opened);
    sum = forwarding_sum_names(sum, plan.interfaces);
    sum = forwarding_sum_names(sum, plan.filtered);
    if (json_array_size(plan.opened) && json_array_size(plan.interfaces))
        // vocabulary: allow (stored in nft comments)
        snprintf(plan.comment, sizeof(plan.comment), "cards %08x", sum);
    return plan;
}

static bool forwarding_guard_differs(const struct forwarding_plan *plan)
{
    return plan->comment[0] ? !host_filter_is_sealed(&guard_seal, plan->comment)
                            : host_filter_has_rule(&guard_chain, NULL, NULL);
}

bool network_forwarding_compare(const struct network *network, const struct host_links *host,
                                json_t *differences)
{
    auto_plan struct forwarding_plan plan = forwarding_make_plan(host);
    const bool guard_differs = forwarding_guard_differs(&plan);
    char names[100] = "";
    if (!json_list_has(plan.routing, network->bridge))
        return guard_differs || json_array_size(plan.changes);
    for (size_t i = 0; i < json_array_size(plan.changes); i++)
        text_list_add(names, sizeof(names), ", ", "%s",
                      json_string_value(json_array_get(plan.changes, i)));
    if (*names)
        network_report_repair(differences, network, "IP forwarding is disabled on %s", names);
    else if (guard_differs && plan.comment[0] && !host_filter_has_rule(&guard_chain, NULL, NULL))
        network_report_repair(
            differences, network,
            "the host is routing between its interfaces because table 'ip ferry' is missing");
    else if (guard_differs && !plan.comment[0] && host_read_sysctl("ipv4/ip_forward"))
        network_report_repair(differences, network,
                              "ip_forward is now enabled, but ferry is still dropping packets "
                              "between host interfaces");
    return guard_differs || *names;
}

static void forwarding_write_names(FILE *out, const char *key, const json_t *names)
{
    fprintf(out, "%s {", key);
    for (size_t i = 0; i < json_array_size(names); i++)
        fprintf(out, "%s \"%s\"", i ? "," : "", json_string_value(json_array_get(names, i)));
    fputs(" } ", out);
}

static int forwarding_write_guard(FILE *out, const void *opaque, struct error *err)
{
    const struct forwarding_plan *plan = opaque;
    fputs("table ip ferry\ndelete table ip ferry\n", out);
    if (!plan->comment[0])
        return 0;
    // Translated connections are those of published ports, such as a container's.
    fputs("table ip ferry {\nchain forward {\ntype filter hook forward priority filter\n"
          "ct status snat,dnat accept\n",
          out);
    // With br_netfilter, the frames within a bridge pass this chain, too.
    for (size_t i = 0; i < json_array_size(plan->bridges); i++) {
        const char *bridge = json_string_value(json_array_get(plan->bridges, i));
        fprintf(out, "iifname \"%s\" oifname \"%s\" accept\n", bridge, bridge);
    }
    forwarding_write_names(out, "iifname", plan->opened);
    forwarding_write_names(out, "oifname", plan->interfaces);
    fprintf(out, "counter drop comment \"%s\"\n", plan->comment);
    // An interface that appears later, such as a VPN's, gets only answers.
    fputs("ct state established,related accept\n", out);
    forwarding_write_names(out, "iifname", plan->opened);
    forwarding_write_names(out, "oifname !=", plan->filtered);
    fputs("counter drop\n}\n}\n", out);
    host_filter_write_seal(out, &guard_seal, plan->comment);
    return 0;
}

static int forwarding_switch(const json_t *names, const char *value, struct error *err)
{
    char path[64];
    for (size_t i = 0; i < json_array_size(names); i++) {
        const char *name = json_string_value(json_array_get(names, i));
        snprintf(path, sizeof(path), "ipv4/conf/%s/forwarding", name);
        int r = network_write_sysctl(path, value, err);
        if (r && r != -ENOENT) // an interface may vanish at any time
            return error_prefix(err,
                                "cannot configure forwarding on %s (in a container, use --sysctl "
                                "net.ipv4.ip_forward=1)",
                                name);
    }
    return 0;
}

int network_forwarding_apply(struct error *err)
{
    auto_host_links struct host_links host;
    int r = host_links_read(&host, err);
    if (r)
        return r;
    auto_plan struct forwarding_plan plan = forwarding_make_plan(&host);
    const bool is_needed = json_array_size(plan.routing);
    // The guard comes before the first packet, and goes after the last one.
    if (!is_needed)
        r = forwarding_switch(plan.changes, "0", err);
    if (!r && forwarding_guard_differs(&plan))
        r = host_filter_commit(forwarding_write_guard, &plan, err);
    return r || !is_needed ? r : forwarding_switch(plan.changes, ON_BY_FERRY_TEXT, err);
}
