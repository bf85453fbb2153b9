#include "programs/libvirt/networks/network_xml.h"

#include <ctype.h>
#include <netinet/ether.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/units.h"
#include "programs/libvirt/rpc/xml_writer.h"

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

static int network_xml_read_subnet(struct libvirt_call *call, const struct xml_node *ip,
                                   struct subnet *subnet)
{
    const uint32_t address = subnet_parse_address(xml_take_text(ip, "@address")),
                   mask = subnet_parse_address(xml_take_text(ip, "@netmask"));
    uint64_t prefix = (uint64_t)__builtin_popcount(mask);
    char text[SUBNET_TEXT_SIZE];
    if (!address)
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "<ip>: only one IPv4 subnet per network is supported (no IPv6)");
    if ((!mask && units_parse_number(xml_take_text(ip, "@prefix"), 32, &prefix)) || !prefix ||
        (~mask & (~mask + 1)))
        return libvirt_fail(call, LIBVIRT_INVALID_XML, "<ip> requires a valid netmask or prefix");
    subnet->prefix = (unsigned)prefix;
    subnet->address = address & subnet_mask(subnet);
    int r = subnet_parse(subnet_format(subnet, text), subnet, call->err);
    if (!r && address != subnet->address + 1)
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "<ip address> must be the first address in the subnet (%s)",
                            subnet_format_address(subnet->address + 1, text));
    return r;
}

int network_xml_read_host(struct libvirt_call *call, const struct xml_node *host,
                          const struct network *network, json_t *reserved)
{
    const char *ip = xml_take_text(host, "@ip"), *name = xml_text(host, "@name");
    char mac[NET_MAC_TEXT_SIZE];
    struct ether_addr bytes;
    if (!network->dhcp || !ether_aton_r(xml_take_text(host, "@mac"), &bytes) ||
        !subnet_parse_address(ip))
        return libvirt_fail(
            call, LIBVIRT_UNSUPPORTED_XML,
            "<host> requires a MAC address, an IPv4 address and a network with DHCP");
    int r = subnet_check_address(&network->subnet, subnet_parse_address(ip), call->err);
    if (r)
        return r;
    net_mac_format(bytes.ether_addr_octet, mac);
    if (json_list_find(reserved, "mac", mac) || json_list_find(reserved, "ip", ip))
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "a <host> entry for %s or %s already exists",
                            mac, ip);
    return json_array_append_new(reserved, json_pack("{s:s, s:s, s:s*}", "mac", mac, "ip", ip,
                                                     "name", *name ? name : NULL))
               ? error_set(call->err, ENOMEM, "out of memory")
               : 0;
}

static int network_xml_check_range(struct libvirt_call *call, const struct xml_node *range,
                                   const struct subnet *subnet)
{
    const uint32_t start = subnet_parse_address(xml_take_text(range, "@start")),
                   end = subnet_parse_address(xml_take_text(range, "@end"));
    char text[SUBNET_TEXT_SIZE];
    if (start <= subnet->address || start > end || end >= (subnet->address | ~subnet_mask(subnet)))
        return libvirt_fail(call, LIBVIRT_INVALID_XML,
                            "<range> must be within %s, and its start must not be after its end",
                            subnet_format(subnet, text));
    return 0;
}

json_t *network_xml_get_range(const struct xml_node *root)
{
    const struct xml_node *range = xml_find(root, "ip/dhcp/range");
    return range ? json_pack("{s:s, s:s}", "start", xml_text(range, "@start"), "end",
                             xml_text(range, "@end"))
                 : NULL;
}

json_t *network_xml_complete_range(json_t *range, const struct subnet *subnet)
{
    const uint32_t size = ~subnet_mask(subnet) + 1;
    char start[SUBNET_ADDRESS_SIZE], end[SUBNET_ADDRESS_SIZE];
    if (range)
        return json_incref(range);
    return json_pack("{s:s, s:s}", "start",
                     subnet_format_address(subnet->address + size / 2, start), "end",
                     subnet_format_address(subnet->address + size - 2, end));
}

static int network_xml_read_addresses(struct libvirt_call *call, const struct xml_node *ip,
                                      struct network *network, json_t *reserved)
{
    const struct xml_node *dhcp = xml_take(ip, "dhcp"), *range = xml_find(dhcp, "range");
    network->dhcp = dhcp != NULL;
    int r = network_xml_read_subnet(call, ip, &network->subnet);
    if (!r && range)
        r = network_xml_check_range(call, range, &network->subnet);
    for (const struct xml_node *node = dhcp ? dhcp->children : NULL; node && !r; node = node->next)
        if (xml_is_at(node, "host"))
            r = network_xml_read_host(call, node, network, reserved);
    return r;
}

int network_xml_read(struct libvirt_call *call, const struct xml_node *root,
                     struct network *network, json_t *reserved, const struct xml_notes *notes)
{
    const struct xml_node *ip = xml_find(root, "ip"), *forward = xml_take(root, "forward");
    const char *name = xml_take_text(root, "name"), *bridge = xml_take_text(root, "bridge/@name");
    *network = (struct network){.own_bridge = !xml_take_if(forward, "@mode", "bridge")};
    network->nat = forward && xml_take_if(forward, "@mode", "|nat");
    xml_take_if(forward, "@mode", "none");
    xml_take(root, "uuid"); // objects_define() reads it
    network_xml_derive_name(name, network->name);
    // virt-manager gives each network such a domain.
    if (strcmp(xml_text(root, "domain/@name"), name) == 0) {
        xml_take_whole(xml_find(root, "domain"));
        xml_note(notes->changed, "the DNS domain is %s.internal", network->name);
    }
    if (xml_is(root, "bridge/@name", "-*|.*|*[!a-z0-9._-]*") ||
        snprintf(network->bridge, IFNAMSIZ, "%s", bridge) >= IFNAMSIZ)
        return libvirt_fail(call, LIBVIRT_INVALID_XML, "invalid bridge name '%.40s'", bridge);
    if (!network->own_bridge && (ip || !*bridge))
        return libvirt_fail(
            call, LIBVIRT_INVALID_XML,
            "<forward mode='bridge'> requires <bridge name> and cannot be used with <ip>");
    const int r = ip ? network_xml_read_addresses(call, ip, network, reserved) : 0;
    return r ?: xml_check_rest(call, root, notes);
}

// ---- writing ----

static void network_xml_write_dhcp(struct xml_writer *xml, const struct subnet *subnet,
                                   const json_t *object)
{
    json_auto_t *range = network_xml_complete_range(json_object_get(object, "range"), subnet);
    const json_t *reserved = json_object_get(object, "reserved"), *host;
    size_t i;
    xml_line(xml, "<dhcp>\n<range start='%s' end='%s'/>", json_field_text(range, "start"),
             json_field_text(range, "end"));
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
            network_xml_write_dhcp(&xml, &network->subnet, object);
        xml_line(&xml, "</ip>");
    }
    xml_line(&xml, "</network>");
    return xml_reply(call, &xml);
}
