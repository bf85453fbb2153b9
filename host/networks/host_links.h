// All interfaces and IPv4 routes of this host, whoever has made them. Nothing here changes them.
#pragma once

#include <net/if.h>

#include "host/networks/subnet.h"

struct host_link {
    char name[IFNAMSIZ];
    char kind[16];  // such as "bridge" or "veth"; "" for hardware
    char alias[32]; // may be cut off
    unsigned index, master;
    uint8_t mac[6];
    uint16_t last_source_port; // of a VXLAN tunnel; 0: the kernel's default
    bool is_up, has_carrier, is_loopback;
    bool has_stp;     // a bridge that runs the spanning tree protocol
    bool has_route;   // it has an IPv4 address, or a route leads through it
    bool has_gateway; // a route leads to a router behind it
};

// A route of any table, or an address of the host. A default route is listed as its gateway.
struct host_route {
    struct subnet subnet;
    unsigned link, table;
    bool is_lan; // the kernel has made the route for an address of the link
};

enum { HOST_ROUTES_LIMIT = 32768 };

struct host_links {
    struct host_link *links;
    struct host_route *routes; // the first HOST_ROUTES_LIMIT
    size_t link_count, route_count;
    bool has_default_route;
};

#define auto_host_links __attribute__((cleanup(host_links_free)))

// Returns 0, or -errno with a message. The caller frees `host`, even after an error.
int host_links_read(struct host_links *host, struct error *err);
void host_links_free(struct host_links *host);
// These two return NULL if there is no such interface.
const struct host_link *host_links_find(const struct host_links *host, const char *name);
const struct host_link *host_links_find_index(const struct host_links *host, unsigned index);
// Whether a route overlaps the subnet.
bool host_links_overlap(const struct host_links *host, const struct subnet *subnet);
bool host_link_is_bridge(const struct host_link *link);
// Whether the interface is a bridge that leads out of the host, unlike one for containers.
bool host_links_is_outer_bridge(const struct host_links *host, const struct host_link *link);
// Reads a number below /proc/sys/net. Returns 0 if it is missing.
unsigned host_read_sysctl(const char *format, ...) __attribute__((format(printf, 1, 2)));
