#include "host/networks/network_publish.h"

#include <netinet/in.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_ports.h"
#include "vmm/helpers/port_forward.h"

struct published {
    struct port_forward ports;
    uint32_t address; // of the host; 0: all
    bool is_tcp;
};

// Takes the next entry from a list such as "tcp=8080:80,udp=53". Skips those without numbers, and
// those for IPv6, which only passt has.
static bool publish_next(const char **list, struct published *next)
{
    while (*list && **list) {
        char entry[PORT_FORWARD_SIZE + 8];
        const size_t length = strcspn(*list, ",");
        snprintf(entry, sizeof(entry), "%.*s", (int)length, *list);
        *list += length + ((*list)[length] == ',');
        if (length <= strlen("tcp=") ||
            port_forward_parse(entry + strlen("tcp="), &next->ports, &(struct error){0}) ||
            !next->ports.first || strchr(next->ports.address, ':'))
            continue;
        next->address = subnet_parse_address(next->ports.address);
        next->is_tcp = entry[0] == 't';
        return true;
    }
    return false;
}

// ---- checks ----

struct publish_search {
    const char *forwards, *mac;
    struct error *err;
};

// Returns the first port that both lists have, or 0.
static unsigned publish_find_common(const char *list, const char *other_list)
{
    struct published a, b;
    while (publish_next(&list, &a)) {
        for (const char *rest = other_list; publish_next(&rest, &b);)
            if (a.is_tcp == b.is_tcp && (!a.address || !b.address || a.address == b.address) &&
                a.ports.first <= b.ports.last && b.ports.first <= a.ports.last)
                return a.ports.first > b.ports.first ? a.ports.first : b.ports.first;
    }
    return 0;
}

static int publish_search_network(const struct network *network, const char *directory,
                                  void *opaque)
{
    const struct publish_search *search = opaque;
    json_auto_t *ports = network_ports_list(network, directory);
    const json_t *port;
    size_t i;
    json_array_foreach (ports, i, port) {
        const unsigned common =
            publish_find_common(search->forwards, json_field_text(port, "forward"));
        if (common && strcmp(json_field_text(port, "mac"), search->mac) != 0)
            return error_set(
                search->err, EADDRINUSE,
                "port %u of this host is already in use: the machine '%s' publishes it", common,
                json_field_text(port, "name"));
    }
    return 0;
}

int network_check_unpublished(const char *forwards, const char *mac, struct error *err)
{
    auto_close int lock = forwards ? network_lock_if_any() : -1;
    return lock < 0 ? 0
                    : network_visit(publish_search_network,
                                    &(struct publish_search){forwards, mac, err});
}

int network_publish_check(const struct network *network, const struct network_card *card,
                          bool has_address, struct error *err)
{
    struct published one;
    if (!card->forwards)
        return 0;
    if (!network_may_route(network) || !network->filters)
        return error_set(err, ENOTSUP,
                         "a port can be published only where this host is the guest's gateway: use "
                         "a new network with --nat, or add --net user");
    if (!has_address)
        return error_set(err, ENOTSUP, "a published port needs the card's address: add ip=ADDRESS");
    for (const char *rest = card->forwards; publish_next(&rest, &one);) {
        if (one.address >> 24 == IN_LOOPBACKNET && !network->own_bridge)
            return error_set(err, ENOTSUP,
                             "only a network with a bridge of its own publishes ports at %s",
                             one.ports.address);
        // The kernel translates the ports, so nobody needs the right to listen there.
        if (port_forward_check_allowed(&one.ports, one.is_tcp, err) == -EADDRNOTAVAIL)
            return -EADDRNOTAVAIL;
        if (port_forward_check_free(&one.ports, one.is_tcp, err))
            return -EADDRINUSE;
    }
    return network_visit(publish_search_network,
                         &(struct publish_search){card->forwards, card->mac, err});
}

// ---- rules ----

// A host doesn't use the index of an interface again.
const char *network_publish_marker(const char *tap, char out[SUBNET_ADDRESS_SIZE])
{
    enum { FIRST = 0x7f800000, COUNT = 0x7f0000 }; // from 127.128.0.0 on
    return subnet_format_address(FIRST + if_nametoindex(tap) % COUNT, out);
}

static void publish_write_target(FILE *out, const char *address, const struct published *one)
{
    const struct port_forward *ports = &one->ports;
    fprintf(out, "dnat to %s", address);
    if (ports->guest_first == ports->first)
        return;
    fprintf(out, " : %s dport map {", one->is_tcp ? "tcp" : "udp");
    for (unsigned port = ports->first; port <= ports->last; port++)
        fprintf(out, " %u : %u,", port, port - ports->first + ports->guest_first);
    fputs(" }", out);
}

// nftables can look up only a packet's own addresses in the routes. So the first packet of a
// connection has the marker as its destination for a moment.
static void publish_write_port(FILE *out, const json_t *port)
{
    const char *address = json_field_text(port, "ip");
    char marker[SUBNET_ADDRESS_SIZE];
    struct published one;
    network_publish_marker(json_field_text(port, "interface"), marker);
    for (const char *rest = json_field_text(port, "forward");
         *address && publish_next(&rest, &one);) {
        if (one.address)
            fprintf(out, "ip daddr %s ", one.ports.address);
        fprintf(out,
                "%s dport >= %u %s dport <= %u fib daddr type local "
                "ip daddr set %s fib daddr type broadcast "
                "ip daddr set ct original ip daddr ",
                one.is_tcp ? "tcp" : "udp", one.ports.first, one.is_tcp ? "tcp" : "udp",
                one.ports.last, marker);
        publish_write_target(out, address, &one);
        fprintf(out, "\nip daddr %s ip daddr set ct original ip daddr\n", marker);
    }
}

void network_publish_write_rules(FILE *out, const struct network *network, const json_t *ports)
{
    fprintf(out, "flush chain ip ferry-%s published\ntable ip ferry-%s {\nchain published {\n",
            network->name, network->name);
    for (size_t i = 0; i < json_array_size(ports); i++)
        publish_write_port(out, json_array_get(ports, i));
    fputs("}\n}\n", out);
}
