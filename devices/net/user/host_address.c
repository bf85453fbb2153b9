#include "devices/net/user/host_address.h"

#include <errno.h>
#include <linux/netlink.h>
#include <linux/rtnetlink.h>
#include <stddef.h>
#include <string.h>
#include <sys/socket.h>

#include "base/clock.h"

int host_addresses_open(struct host_addresses *addresses)
{
    memset(addresses, 0, sizeof(*addresses));
    addresses->socket = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_ROUTE);
    return addresses->socket < 0 ? -errno : 0;
}

struct route_request {
    struct nlmsghdr header;
    struct rtmsg route;
    struct rtattr attribute;
    uint8_t address[NET_ADDRESS_SIZE];
};

// Asks for the route to an address. The kernel answers before send() returns.
static bool ask_kernel(int socket, const uint8_t *address)
{
    bool old = net_address_is_ipv4(address);
    size_t size = old ? 4 : NET_ADDRESS_SIZE;
    struct route_request request = {
        .header = {.nlmsg_len = (uint32_t)(offsetof(struct route_request, address) + size),
                   .nlmsg_type = RTM_GETROUTE,
                   .nlmsg_flags = NLM_F_REQUEST},
        .route = {.rtm_family = old ? AF_INET : AF_INET6, .rtm_dst_len = (uint8_t)(size * 8)},
        .attribute = {.rta_len = (uint16_t)RTA_LENGTH(size), .rta_type = RTA_DST},
    };
    union {
        struct nlmsghdr header;
        char bytes[4096];
    } answer;
    memcpy(request.address, address + NET_ADDRESS_SIZE - size, size);
    if (send(socket, &request, request.header.nlmsg_len, 0) < 0)
        return true;
    ssize_t n = recv(socket, &answer, sizeof(answer), MSG_DONTWAIT);
    if (n < (ssize_t)NLMSG_LENGTH(sizeof(struct rtmsg)))
        return true;
    if (answer.header.nlmsg_type == NLMSG_ERROR)
        return false; // no route leads there
    const struct rtmsg *route = NLMSG_DATA(&answer.header);
    return answer.header.nlmsg_type != RTM_NEWROUTE || route->rtm_type != RTN_UNICAST;
}

bool host_addresses_have(struct host_addresses *addresses, const uint8_t address[NET_ADDRESS_SIZE])
{
    uint64_t now = clock_monotonic_ns(), words[2];
    memcpy(words, address, sizeof(words));
    uint64_t hash = (words[0] ^ words[1]) * 0x9e3779b97f4a7c15ULL;
    typeof(addresses->kept[0]) *kept = &addresses->kept[(hash >> 32) % HOST_ADDRESSES_KEPT];
    if (kept->until <= now || memcmp(kept->address, address, NET_ADDRESS_SIZE) != 0) {
        kept->is_own = ask_kernel(addresses->socket, address);
        kept->until = now + NSEC_PER_SEC;
        memcpy(kept->address, address, NET_ADDRESS_SIZE);
    }
    return kept->is_own;
}
