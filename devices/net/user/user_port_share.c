#include "devices/net/user/user_port_share.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/bounded_read.h"
#include "devices/net/user/user_relay_internal.h"

enum {
    ATTEMPTS = 64,       // for one socket; 99.9% find a port even if 90% of the share is in use
    THROTTLED_RATE = 32, // sockets per second, while the conntrack table is nearly full
};

// The text of the host's sysctls, which also apply to IPv6.
struct user_port_settings {
    char range[32];          // "32768 60999"
    char reserved[32 << 10]; // "40000,41000-41999", in ascending order
};

// Ports must be checked in ascending order, because *list advances past the entries below `port`.
static bool user_port_is_reserved(char **list, unsigned port)
{
    while (**list) {
        char *end;
        const unsigned long first = strtoul(*list, &end, 10);
        const unsigned long last = *end == '-' ? strtoul(end + 1, &end, 10) : first;
        if (port <= last)
            return port >= first;
        *list = *end ? end + 1 : end;
    }
    return false;
}

// Computes the share again if the host's settings have changed.
static void user_port_share_update(struct user_port_share *share, uint32_t seed)
{
    struct user_port_settings settings = {0};
    bounded_read_line("/proc/sys/net/ipv4/ip_local_port_range", settings.range,
                      sizeof(settings.range));
    bounded_read_line("/proc/sys/net/ipv4/ip_local_reserved_ports", settings.reserved,
                      sizeof(settings.reserved));
    const uint32_t checksum = crc32c(0, &settings, sizeof(settings));
    if (share->count && checksum == share->settings_checksum)
        return;
    share->settings_checksum = checksum;
    share->count = share->next = 0;

    uint16_t first = 32768, last = 60999; // Linux's default, in case /proc/sys is hidden
    sscanf(settings.range, "%hu %hu", &first, &last); // NOLINT(cert-err34-c)
    unsigned short generator[3] = {0, (uint16_t)seed, (uint16_t)(seed >> 16)};
    char *reserved = settings.reserved;
    unsigned usable = 0, previous = 0;
    for (unsigned port = first; port <= last; port++) {
        if (user_port_is_reserved(&reserved, port))
            continue;
        usable++;
        if (share->count < usable * 3 / 8) // the third, sixth and eighth port each complete a pair
            share->ports[share->count++] = (uint16_t)(jrand48(generator) < 0 ? previous : port);
        previous = port;
    }
}

// Picks randomly from the older half of the ring. That keeps DNS responses hard to forge, and gives
// a server time to finish the last connection from the same port.
static uint16_t user_port_share_pick(struct user_port_share *share)
{
    uint32_t random = 0;
    random_bytes(&random, sizeof(random));
    const unsigned index = (share->next + random % ((share->count + 1) / 2)) % share->count;
    const uint16_t port = share->ports[index];
    share->ports[index] = share->ports[share->next];
    share->ports[share->next] = port;
    share->next = (share->next + 1) % share->count;
    return port;
}

// connect() fails with EADDRNOTAVAIL both if the port is taken and if IPv6 has no source address.
static bool user_host_has_source_address(const union socket_address *to)
{
    auto_close int probe = user_socket_connect(to, IPPROTO_UDP, 0);
    return probe != -EADDRNOTAVAIL;
}

// A full conntrack table would cut off the host itself. Entries outlive their sockets, so only the
// kernel can count them. A host without connection tracking has neither file.
static bool user_host_conntrack_is_nearly_full(void)
{
    char count[16], max[16];
    bounded_read_file(count, sizeof(count), "/proc/sys/net/netfilter/nf_conntrack_count");
    bounded_read_file(max, sizeof(max), "/proc/sys/net/netfilter/nf_conntrack_max");
    const unsigned long limit = strtoul(max, NULL, 10) / 4 * 3;
    return limit && strtoul(count, NULL, 10) > limit;
}

int user_port_share_connect(struct user_relay *r, const union socket_address *to, int protocol)
{
    struct user_port_share *share = &r->port_share;
    if (r->now >= share->check_at) {
        user_port_share_update(share, r->options->port_seed);
        share->allowance = user_host_conntrack_is_nearly_full() ? THROTTLED_RATE : INT32_MAX;
        share->check_at = r->now + 1;
    }
    if (share->allowance-- <= 0) {
        user_relay_report_limit(
            r, &share->report_at,
            "the host's conntrack table is nearly full, so some of the guest's new connections are "
            "being refused; raise net.netfilter.nf_conntrack_max");
        return -ECONNREFUSED;
    }
    for (unsigned i = 0; i < ATTEMPTS && share->count; i++) {
        const int fd = user_socket_connect(to, protocol, user_port_share_pick(share));
        if (fd != -EADDRINUSE && fd != -EADDRNOTAVAIL)
            return fd;
        if (i == 0 && !user_host_has_source_address(to))
            return -EADDRNOTAVAIL;
    }
    user_relay_report_limit(
        r, &share->report_at,
        "the guest reached the host port limit for --net user, so some new connections are being "
        "refused; use a named network to avoid this limit");
    return -ECONNREFUSED;
}
