#include "host/networks/network_check.h"

#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "devices/net/net_tap.h"
#include "host/networks/host_filter.h"
#include "host/networks/network_firewall.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_ports.h"
#include "host/networks/network_probe.h"
#include "host/networks/network_rules.h"
#include "host/networks/network_state.h"

enum { DROPS_LIMIT = 3 }; // findings of one kind for each NIC

unsigned network_find_mtu(const char *name)
{
    char directory[PATH_MAX];
    struct network network;
    struct error ignored = {0};
    auto_close int lock = network_open(name, true, &network, directory, &ignored);
    return lock < 0 ? 0 : net_tap_mtu(network.bridge);
}

const json_t *network_check_find_fault(const json_t *differences)
{
    const json_t *difference;
    size_t i;
    json_array_foreach (differences, i, difference) {
        if (json_is_true(json_object_get(difference, "fault")))
            return difference;
    }
    return NULL;
}

const char *network_check_format(const json_t *difference, char *out, size_t size)
{
    const char *action = json_field_text(difference, "action");
    snprintf(out, size, "%s%s%s%s", json_field_text(difference, "text"), *action ? " (" : "",
             action, *action ? ")" : "");
    return out;
}

int network_repair(const char *name, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, true, &network, directory, err);
    return lock < 0 ? lock : network_apply(&network, directory, 0, err);
}

int network_check(const char *name, enum network_locking locking, json_t *differences,
                  struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock =
        network_open(name, locking == NETWORK_LOCK_WAIT, &network, directory, err);
    if (lock < 0)
        return lock;
    json_auto_t *compared = json_array(), *probed = json_array();
    const unsigned parts = network_compare(&network, directory, compared);
    const bool can_probe = !(parts & NETWORK_LINKS) && !network_rules_are_lost(&network);
    const int r = can_probe ? network_probe(&network, probed, err) : NETWORK_DOWN;
    // What the probe has seen replaces the guesses about foreign firewalls.
    const bool has_probed = can_probe && r >= 0;
    for (size_t i = 0; i < json_array_size(compared); i++)
        if (!has_probed || !json_object_get(json_array_get(compared, i), "guess"))
            json_array_append(differences, json_array_get(compared, i));
    json_array_extend(differences, probed);
    return r;
}

bool network_check_has_foreign_firewall(const struct network *network)
{
    json_auto_t *differences = json_array();
    const bool lacks_opening = network_firewall_compare(network, differences);
    // A missing opening counts only where ferry has tried to make it.
    return json_array_size(differences) >
           (size_t)(lacks_opening && !if_nametoindex(network->bridge));
}

// ---- dropped packets ----

// Reports an element of one of the sets that network_rules.c fills. Returns whether it has done so.
static bool network_check_report_drop(const struct network *network, const json_t *port,
                                      const char *set, const json_t *value, uint64_t packets,
                                      json_t *differences)
{
    const char *text = json_is_string(value) ? json_string_value(value) : "";
    const unsigned number = (unsigned)json_integer_value(value);
    const char *own_address = json_field_text(port, "ip");
    char what[200], action[200];
    snprintf(action, sizeof(action), "to allow this, use --net %s,router", network->name);
    if (strcmp(set, "foreign_addresses") == 0 && subnet_parse_address(text)) {
        snprintf(what, sizeof(what), "the guest is using source address %s instead of %s", text,
                 own_address);
        if (subnet_check_address(&network->subnet, subnet_parse_address(text), NULL) == 0)
            snprintf(action, sizeof(action),
                     "assign that address with --net %s,ip=%s, or use DHCP in the guest",
                     network->name, text);
    } else if (strcmp(set, "foreign_macs") == 0) {
        snprintf(what, sizeof(what), "the guest is using MAC address %s instead of %s", text,
                 json_field_text(port, "mac"));
    } else if (strcmp(set, "dhcp_answers") == 0) {
        snprintf(what, sizeof(what), "the guest is acting as a DHCP server");
    } else if (strcmp(set, "tagged_frames") == 0) {
        snprintf(what, sizeof(what), "the guest is sending VLAN-tagged frames");
    } else if (strncmp(set, "closed_", strlen("closed_")) == 0) {
        const char *protocol = set + strlen("closed_");
        snprintf(what, sizeof(what),
                 "guest port %.3s:%u isn't open to the clients trying to reach it", protocol,
                 number);
        snprintf(action, sizeof(action), "to allow access, add open=%.3s:%u to --net %s", protocol,
                 number, network->name);
    } else {
        return false;
    }
    network_report(differences, strstr(set, "closed_") ? NETWORK_RISK : NETWORK_FAULT, action,
                   "%s (%llu packet%s dropped by the filter)", what, (unsigned long long)packets,
                   packets == 1 ? "" : "s");
    return true;
}

// The key of each element is a tap, or a tap and a value.
static void network_check_set(const struct network *network, const json_t *port, const json_t *set,
                              json_t *differences)
{
    const json_t *entry;
    unsigned reported = 0;
    size_t i;
    json_array_foreach (json_object_get(set, "elem"), i, entry) {
        const json_t *element = json_object_get(entry, "elem");
        const json_t *key = json_object_get(element, "val"), *pair = json_object_get(key, "concat");
        if (reported < DROPS_LIMIT &&
            json_equal(pair ? json_array_get(pair, 0) : key, json_object_get(port, "interface")))
            reported += network_check_report_drop(
                network, port, json_field_text(set, "name"), json_array_get(pair, 1),
                json_field_number(json_object_get(element, "counter"), "packets"), differences);
    }
}

static void network_check_drops(const struct network *network, const json_t *port,
                                json_t *differences)
{
    auto_free char *text = NULL;
    host_filter_list("--json", &text, NULL, "list table bridge ferry-%s", network->name);
    json_auto_t *table = text ? json_loads(text, 0, NULL) : NULL;
    const json_t *object;
    size_t i;
    json_array_foreach (json_object_get(table, "nftables"), i, object)
        network_check_set(network, port, json_object_get(object, "set"), differences);
}

// ---- all networks ----

struct network_survey {
    const char *machine;
    json_t *differences;
};

static int network_check_visit(const struct network *network, const char *directory, void *opaque)
{
    const struct network_survey *survey = opaque;
    json_auto_t *ports = network_ports_list(network, directory), *found = json_array();
    bool counts = !survey->machine && network_was_brought_up(network, directory);
    json_t *one;
    size_t i;
    json_array_foreach (ports, i, one) {
        if (!survey->machine)
            break;
        const bool has_name =
            !network->cluster.id && strcmp(json_field_text(one, "name"), survey->machine) == 0;
        if (!has_name && strcmp(json_field_text(one, "machine_uuid"), survey->machine) != 0)
            continue;
        counts = !network->cluster.is_isolated; // a tenant learns nothing about the host
        network_check_drops(network, one, found);
    }
    if (counts)
        network_compare(network, directory, found);
    json_array_foreach (found, i, one)
        json_object_set_new(one, "network", json_string(network->name));
    json_array_extend(survey->differences, found);
    return 0;
}

void network_check_all(const char *machine, json_t *differences)
{
    auto_close int lock = network_lock_if_any();
    if (lock >= 0)
        network_visit(network_check_visit, &(struct network_survey){machine, differences});
}
