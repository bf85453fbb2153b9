#include "libvirt/networks/network_xml.h"

#include <ctype.h>
#include <netinet/ether.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/units.h"
#include "libvirt/rpc/xml_writer.h"

const char *network_xml_derive_name(const char *name, char out[NETWORK_NAME_LIMIT + 1])
{
    char start[5] = "n";
    for (size_t i = 0; i < sizeof(start) - 1 && isalnum((unsigned char)name[i]); i++)
        start[i] = (char)tolower((unsigned char)name[i]);
    if (network_name_is_valid(name))
        snprintf(out, NETWORK_NAME_LIMIT + 1, "%.*s", NETWORK_NAME_LIMIT, name);
    else
        snprintf(out, NETWORK_NAME_LIMIT + 1, "%s-%05x", start,
                 crc32c(0, name, strlen(name)) & 0xfffff);
    return out;
}

// ---- reading ----

static bool network_xml_is_mapped(const struct xml_node *node)
{
    return xml_is_at(node, "network/name|uuid|forward|bridge|ip|dns") ||
           xml_is_at(node, "ip/dhcp|@address|@netmask|@prefix|@family") ||
           xml_is_at(node, "dhcp/host") || xml_is_at(node, "host/@mac|@ip|@name") ||
           xml_is_at(node, "forward/nat|@mode") || xml_is_at(node, "bridge/@name");
}

// The list of what is harmless.
static bool network_xml_is_dropped(const struct xml_node *node)
{
    return xml_is_at(node, "network/mac|domain|mtu|metadata|title|description") ||
           xml_is_at(node, "network/@connections|@ipv6|@trustGuestRxFilters") ||
           xml_is_at(node, "bridge/@stp|@delay|@macTableManager") ||
           xml_is_at(node, "ip/@localPtr") || xml_is_at(node, "dns/@enable|@forwardPlainNames") ||
           xml_is_at(node, "dhcp/range") || xml_is_at(node, "nat/port") ||
           xml_is_at(node, "host/lease") ||
           (xml_is_at(node, "nat/@ipv6") && xml_is(node, "", "no"));
}

// Only mapped elements are entered, so the recursion is shallow.
static int network_xml_check(struct libvirt_call *call, const struct xml_node *parent,
                             json_t *dropped)
{
    int r = 0;
    for (const struct xml_node *node = parent->children; node && !r; node = node->next) {
        const char *name = node->name + (*node->name == '@');
        if (network_xml_is_dropped(node))
            json_array_append_new(dropped, json_sprintf("%s in <%s>", name, parent->name));
        else if (network_xml_is_mapped(node))
            r = network_xml_check(call, node, dropped);
        else
            r = libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML, "ferry's networks have no %s in <%s>",
                             name, parent->name);
    }
    return r;
}

static int network_xml_read_subnet(struct libvirt_call *call, const struct xml_node *ip,
                                   struct subnet *subnet)
{
    const uint32_t address = subnet_parse_address(xml_text(ip, "@address")),
                   mask = subnet_parse_address(xml_text(ip, "@netmask"));
    uint64_t prefix = (uint64_t)__builtin_popcount(mask);
    char text[SUBNET_TEXT_SIZE];
    if (!address || xml_next(ip, "network/ip"))
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "<ip>: ferry's networks have one IPv4 subnet, and no IPv6");
    if ((!mask && units_parse_number(xml_text(ip, "@prefix"), 32, &prefix)) || !prefix ||
        (~mask & (~mask + 1)))
        return libvirt_fail(call, LIBVIRT_INVALID_XML, "<ip> needs a valid netmask or prefix");
    subnet->prefix = (unsigned)prefix;
    subnet->address = address & subnet_mask(subnet);
    int r = subnet_parse(subnet_format(subnet, text), subnet, call->err);
    if (!r && address != subnet->address + 1)
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "<ip address>: the host has the subnet's first address, %s",
                            subnet_format_address(subnet->address + 1, text));
    return r;
}

int network_xml_read_host(struct libvirt_call *call, const struct xml_node *host,
                          const struct network *network, json_t *reserved)
{
    const char *ip = xml_text(host, "@ip"), *name = xml_text(host, "@name");
    char mac[NET_MAC_TEXT_SIZE];
    struct ether_addr bytes;
    if (!network->dhcp || !ether_aton_r(xml_text(host, "@mac"), &bytes) ||
        !subnet_parse_address(ip))
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "a <host> needs a mac, an IPv4 address and a network with DHCP");
    int r = subnet_check_address(&network->subnet, subnet_parse_address(ip), call->err);
    if (r)
        return r;
    net_mac_format(bytes.ether_addr_octet, mac);
    if (json_list_find(reserved, "mac", mac) || json_list_find(reserved, "ip", ip))
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "another <host> has %s or %s", mac, ip);
    return json_array_append_new(reserved, json_pack("{s:s, s:s, s:s*}", "mac", mac, "ip", ip,
                                                     "name", *name ? name : NULL))
               ? error_set(call->err, ENOMEM, "out of memory")
               : 0;
}

int network_xml_read(struct libvirt_call *call, const struct xml_node *root,
                     struct network *network, json_t *reserved, json_t *dropped)
{
    const struct xml_node *ip = xml_find(root, "ip"), *dhcp = xml_find(ip, "dhcp");
    const char *bridge = xml_text(root, "bridge/@name");
    *network = (struct network){.dhcp = dhcp != NULL};
    network_xml_derive_name(xml_text(root, "name"), network->name);
    int r = network_xml_check(call, root, dropped);
    if (r)
        return r;
    if (!xml_is(root, "forward/@mode", "|none|nat|bridge"))
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "<forward mode='%.20s'>: use nat, bridge, or no forwarding",
                            xml_text(root, "forward/@mode"));
    if (xml_is(root, "bridge/@name", "-*|.*|*[!a-z0-9._-]*") ||
        snprintf(network->bridge, IFNAMSIZ, "%s", bridge) >= IFNAMSIZ)
        return libvirt_fail(call, LIBVIRT_INVALID_XML, "'%.40s' can't name a bridge", bridge);
    if (xml_is(root, "forward/@mode", "bridge"))
        return ip || !*bridge
                   ? libvirt_fail(call, LIBVIRT_INVALID_XML,
                                  "<forward mode='bridge'> needs a <bridge name>, and no <ip>")
                   : 0;
    network->own_bridge = true;
    network->nat = xml_find(root, "forward") && !xml_is(root, "forward/@mode", "none");
    r = ip ? network_xml_read_subnet(call, ip, &network->subnet) : 0;
    for (const struct xml_node *node = dhcp ? dhcp->children : NULL; node && !r; node = node->next)
        if (xml_is_at(node, "host"))
            r = network_xml_read_host(call, node, network, reserved);
    return r;
}

// ---- writing ----

static void network_xml_write_dhcp(struct xml_writer *xml, const struct subnet *subnet,
                                   const json_t *reserved)
{
    const uint32_t size = ~subnet_mask(subnet) + 1;
    char first[SUBNET_ADDRESS_SIZE], last[SUBNET_ADDRESS_SIZE];
    const json_t *host;
    size_t i;
    xml_line(xml, "<dhcp>\n<range start='%s' end='%s'/>",
             subnet_format_address(subnet->address + size / 2, first),
             subnet_format_address(subnet->address + size - 2, last));
    json_array_foreach (reserved, i, host) {
        const char *mac = json_field_text(host, "mac"), *ip = json_field_text(host, "ip");
        if (json_object_get(host, "name"))
            xml_line(xml, "<host mac='%s' name='%s' ip='%s'/>", mac, json_field_text(host, "name"),
                     ip);
        else
            xml_line(xml, "<host mac='%s' ip='%s'/>", mac, ip);
    }
    xml_line(xml, "</dhcp>");
}

int network_xml_reply(struct libvirt_call *call, const json_t *object,
                      const struct network *network)
{
    char address[SUBNET_ADDRESS_SIZE], mask[SUBNET_ADDRESS_SIZE];
    struct xml_writer xml = {0};
    xml_line(&xml, "<network>\n<name>%s</name>\n<uuid>%s</uuid>", json_field_text(object, "name"),
             json_field_text(object, "uuid"));
    if (network->nat || !network->own_bridge)
        xml_line(&xml, "<forward mode='%s'/>", network->own_bridge ? "nat" : "bridge");
    xml_line(&xml, "<bridge name='%s'/>", network->bridge);
    if (network->subnet.prefix && network->own_bridge) {
        xml_line(&xml, "<ip address='%s' netmask='%s'>",
                 subnet_format_address(network->subnet.address + 1, address),
                 subnet_format_address(subnet_mask(&network->subnet), mask));
        if (network->dhcp)
            network_xml_write_dhcp(&xml, &network->subnet, json_object_get(object, "reserved"));
        xml_line(&xml, "</ip>");
    }
    xml_line(&xml, "</network>");
    return xml_reply(call, &xml);
}
