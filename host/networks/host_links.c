#include "host/networks/host_links.h"

#include <arpa/inet.h>
#include <linux/rtnetlink.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "base/files/bounded_read.h"
#include "host/networks/netlink.h"

// VPNs replace the default route by a few large ones, such as 0.0.0.0/1 and 128.0.0.0/1.
enum { SUBNET_PREFIX_LEAST = 8 };

struct host_reading {
    struct host_links *host;
    size_t capacity;
    bool lacks_memory;
};

static bool host_links_add_link(const void *head, struct netlink_bytes attributes, void *opaque)
{
    struct host_reading *reading = opaque;
    struct host_links *host = reading->host;
    const struct ifinfomsg *message = head;
    const struct netlink_bytes info = netlink_find(attributes, IFLA_LINKINFO);
    const struct netlink_bytes mac = netlink_find(attributes, IFLA_ADDRESS);
    reading->lacks_memory = array_reserve(host->links, host->link_count, reading->capacity) != 0;
    if (reading->lacks_memory)
        return false;
    struct host_link *link = &host->links[host->link_count++];
    *link = (struct host_link){.index = (unsigned)message->ifi_index,
                               .master = netlink_find_u32(attributes, IFLA_MASTER),
                               .is_up = message->ifi_flags & IFF_UP,
                               .has_carrier = message->ifi_flags & IFF_RUNNING,
                               .is_loopback = message->ifi_flags & IFF_LOOPBACK};
    snprintf(link->name, sizeof(link->name), "%s", netlink_find_text(attributes, IFLA_IFNAME));
    snprintf(link->alias, sizeof(link->alias), "%s", netlink_find_text(attributes, IFLA_IFALIAS));
    snprintf(link->kind, sizeof(link->kind), "%s", netlink_find_text(info, IFLA_INFO_KIND));
    if (mac.size == sizeof(link->mac))
        memcpy(link->mac, mac.data, mac.size);
    const struct netlink_bytes source_ports =
        netlink_find(netlink_find(info, IFLA_INFO_DATA), IFLA_VXLAN_PORT_RANGE);
    struct ifla_vxlan_port_range range = {0};
    if (strcmp(link->kind, "vxlan") == 0 && source_ports.size == sizeof(range))
        memcpy(&range, source_ports.data, sizeof(range));
    link->last_source_port = ntohs(range.high);
    link->has_stp = host_link_is_bridge(link) &&
                    netlink_find_u32(netlink_find(info, IFLA_INFO_DATA), IFLA_BR_STP_STATE);
    return true;
}

static bool host_links_add_route(const void *head, struct netlink_bytes attributes, void *opaque)
{
    struct host_links *host = opaque;
    const struct rtmsg *message = head;
    const uint32_t gateway = ntohl(netlink_find_u32(attributes, RTA_GATEWAY));
    struct host_route route = {
        .subnet = {ntohl(netlink_find_u32(attributes, RTA_DST)), message->rtm_dst_len},
        .link = netlink_find_u32(attributes, RTA_OIF),
        .table = netlink_find_u32(attributes, RTA_TABLE),
        .is_lan = message->rtm_protocol == RTPROT_KERNEL};
    if (message->rtm_type != RTN_UNICAST && message->rtm_type != RTN_LOCAL)
        return true;
    struct host_link *link = (struct host_link *)host_links_find_index(host, route.link);
    if (link) {
        link->has_route = true;
        link->has_gateway |= gateway != 0;
    }
    if (route.subnet.prefix < SUBNET_PREFIX_LEAST) {
        host->has_default_route |= route.table == RT_TABLE_MAIN;
        route.subnet = (struct subnet){gateway, 32};
    }
    if (route.subnet.address)
        host->routes[host->route_count++] = route;
    return host->route_count < HOST_ROUTES_LIMIT;
}

int host_links_read(struct host_links *host, struct error *err)
{
    const struct ifinfomsg any_link = {0};
    const struct rtmsg ipv4 = {.rtm_family = AF_INET};
    const struct netlink_query links = {.protocol = NETLINK_ROUTE,
                                        .type = RTM_GETLINK,
                                        .head = &any_link,
                                        .head_size = sizeof(any_link)};
    const struct netlink_query routes = {
        .protocol = NETLINK_ROUTE, .type = RTM_GETROUTE, .head = &ipv4, .head_size = sizeof(ipv4)};
    struct host_reading reading = {.host = host};
    *host = (struct host_links){.routes = malloc(HOST_ROUTES_LIMIT * sizeof(*host->routes))};
    int r = netlink_dump(&links, host_links_add_link, &reading);
    if (!host->routes || reading.lacks_memory)
        r = -ENOMEM;
    if (!r)
        r = netlink_dump(&routes, host_links_add_route, host);
    return r ? error_set_errno(err, -r, "cannot list host interfaces and routes") : 0;
}

void host_links_free(struct host_links *host)
{
    free(host->links);
    free(host->routes);
    *host = (struct host_links){0};
}

const struct host_link *host_links_find(const struct host_links *host, const char *name)
{
    for (size_t i = 0; i < host->link_count; i++)
        if (strcmp(host->links[i].name, name) == 0)
            return &host->links[i];
    return NULL;
}

const struct host_link *host_links_find_index(const struct host_links *host, unsigned index)
{
    for (size_t i = 0; i < host->link_count; i++)
        if (host->links[i].index == index)
            return &host->links[i];
    return NULL;
}

bool host_links_overlap(const struct host_links *host, const struct subnet *subnet)
{
    for (size_t i = 0; i < host->route_count; i++)
        if (subnet_overlaps(&host->routes[i].subnet, subnet))
            return true;
    return false;
}

bool host_link_is_bridge(const struct host_link *link)
{
    return strcmp(link->kind, "bridge") == 0;
}

bool host_links_is_outer_bridge(const struct host_links *host, const struct host_link *link)
{
    if (!host_link_is_bridge(link))
        return false;
    for (const struct host_link *port = host->links; port < host->links + host->link_count;
         port++) {
        const bool is_interface =
            !port->kind[0] || strcmp(port->kind, "bond") == 0 || strcmp(port->kind, "vlan") == 0;
        if (port->master == link->index && is_interface)
            return true;
    }
    return link->has_gateway;
}

unsigned host_read_sysctl(const char *format, ...)
{
    char path[96], text[16];
    va_list values;
    va_start(values, format);
    vsnprintf(path, sizeof(path), format, values);
    va_end(values);
    bounded_read_file(text, sizeof(text), "/proc/sys/net/%s", path);
    return (unsigned)strtoul(text, NULL, 10);
}
