#include "base/net/udp_client.h"

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

union udp_control {
    struct cmsghdr header;
    char bytes[CMSG_SPACE(sizeof(struct in6_pktinfo))];
};

static void udp_client_read_arrival(struct udp_client *client, const struct msghdr *message)
{
    const struct cmsghdr *header = CMSG_FIRSTHDR(message);
    if (header && header->cmsg_len <= CMSG_LEN(sizeof(client->arrival)))
        memcpy(&client->arrival, CMSG_DATA(header), header->cmsg_len - CMSG_LEN(0));
    // The routing table chooses the interface for replies, and the source after a multicast.
    if (client->address.any.sa_family == AF_INET) {
        client->arrival.ipv4.ipi_ifindex = 0;
        return;
    }
    if (IN6_IS_ADDR_MULTICAST(&client->arrival.ipv6.ipi6_addr))
        client->arrival.ipv6.ipi6_addr = in6addr_any;
    if (!IN6_IS_ADDR_LINKLOCAL(&client->arrival.ipv6.ipi6_addr))
        client->arrival.ipv6.ipi6_ifindex = 0;
}

ssize_t udp_client_receive(struct udp_client *client, int listener, void *payload, size_t size)
{
    union udp_control control;
    memset(client, 0, sizeof(*client));
    client->listener = listener;
    struct msghdr message = {.msg_name = &client->address,
                             .msg_namelen = sizeof(client->address),
                             .msg_iov = &(struct iovec){payload, size},
                             .msg_iovlen = 1,
                             .msg_control = &control,
                             .msg_controllen = sizeof(control)};
    const ssize_t length = recvmsg(listener, &message, MSG_DONTWAIT);
    if (length >= 0)
        udp_client_read_arrival(client, &message);
    return length;
}

void udp_client_reply(const struct udp_client *client, const void *payload, size_t length)
{
    const bool is_ipv4 = client->address.any.sa_family == AF_INET;
    const size_t size = is_ipv4 ? sizeof(client->arrival.ipv4) : sizeof(client->arrival.ipv6);
    union socket_address to = client->address;
    union udp_control control = {.bytes = {0}};
    control.header.cmsg_len = CMSG_LEN(size);
    control.header.cmsg_level = is_ipv4 ? IPPROTO_IP : IPPROTO_IPV6;
    control.header.cmsg_type = is_ipv4 ? IP_PKTINFO : IPV6_PKTINFO;
    memcpy(control.bytes + CMSG_LEN(0), &client->arrival, size);
    const struct msghdr message = {.msg_name = &to,
                                   .msg_namelen = socket_address_size(&to),
                                   .msg_iov = &(struct iovec){(void *)(uintptr_t)payload, length},
                                   .msg_iovlen = 1,
                                   .msg_control = &control,
                                   .msg_controllen = CMSG_SPACE(size)};
    sendmsg(client->listener, &message, MSG_DONTWAIT);
}
