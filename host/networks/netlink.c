#include "host/networks/netlink.h"

#include <errno.h>
#include <linux/netlink.h>
#include <string.h>
#include <sys/socket.h>

#include "base/cleanup.h"

enum { REQUEST_SIZE = 1024, ANSWER_SIZE = 32768, ATTRIBUTE_SIZE = 256 };

int netlink_send(int fd, const struct netlink_query *query, uint16_t flags)
{
    union {
        struct nlmsghdr header;
        uint8_t bytes[REQUEST_SIZE];
    } request = {.bytes = {0}};
    size_t used = NLMSG_SPACE(query->head_size);
    memcpy(request.bytes + NLMSG_HDRLEN, query->head, query->head_size);
    for (size_t i = 0; i < 2 && query->attributes[i].data; i++) {
        const size_t size = query->attributes[i].size ?: strlen(query->attributes[i].data) + 1;
        const struct nlattr attribute = {(uint16_t)(NLA_HDRLEN + size), query->attributes[i].type};
        if (size > ATTRIBUTE_SIZE)
            return -ENAMETOOLONG;
        memcpy(request.bytes + used, &attribute, sizeof(attribute));
        memcpy(request.bytes + used + NLA_HDRLEN, query->attributes[i].data, size);
        used += NLA_ALIGN(attribute.nla_len);
    }
    request.header = (struct nlmsghdr){.nlmsg_len = (uint32_t)used,
                                       .nlmsg_type = query->type,
                                       .nlmsg_flags = NLM_F_REQUEST | flags};
    return send(fd, request.bytes, used, 0) < 0 ? -errno : 0;
}

int netlink_dump(const struct netlink_query *query, netlink_visitor *visit, void *opaque)
{
    const size_t start = NLMSG_SPACE(query->head_size);
    auto_free struct nlmsghdr *answer = malloc(ANSWER_SIZE);
    auto_close int fd = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, query->protocol);
    int r = fd < 0 || !answer ? -errno : netlink_send(fd, query, NLM_F_DUMP);
    while (!r) {
        ssize_t left = recv(fd, answer, ANSWER_SIZE, 0);
        if (left < 0 && errno != EINTR)
            return -errno;
        for (struct nlmsghdr *one = answer; NLMSG_OK(one, left); one = NLMSG_NEXT(one, left)) {
            if (one->nlmsg_type == NLMSG_ERROR)
                return ((const struct nlmsgerr *)NLMSG_DATA(one))->error;
            if (one->nlmsg_type == NLMSG_DONE)
                return 0;
            if (one->nlmsg_len < start)
                return -EBADMSG;
            const struct netlink_bytes attributes = {(uint8_t *)one + start,
                                                     one->nlmsg_len - start};
            if (!visit(NLMSG_DATA(one), attributes, opaque))
                return 0;
        }
    }
    return r;
}

int netlink_subscribe(int protocol, unsigned group)
{
    const struct sockaddr_nl events = {.nl_family = AF_NETLINK, .nl_groups = 1u << (group - 1)};
    const int fd = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC | SOCK_NONBLOCK, protocol);
    if (fd < 0)
        return -errno;
    if (bind(fd, (const struct sockaddr *)&events, sizeof(events)) == 0)
        return fd;
    const int r = -errno;
    close(fd);
    return r;
}

void netlink_discard_events(int fd)
{
    char byte;
    while (recv(fd, &byte, 1, 0) >= 0 || errno == ENOBUFS)
        continue;
}

struct netlink_bytes netlink_find(struct netlink_bytes attributes, uint16_t type)
{
    struct nlattr one;
    for (size_t at = 0; at + NLA_HDRLEN <= attributes.size; at += NLA_ALIGN(one.nla_len)) {
        memcpy(&one, attributes.data + at, sizeof(one));
        if (one.nla_len < NLA_HDRLEN || one.nla_len > attributes.size - at)
            break;
        if ((one.nla_type & NLA_TYPE_MASK) == type)
            return (struct netlink_bytes){attributes.data + at + NLA_HDRLEN,
                                          one.nla_len - NLA_HDRLEN};
    }
    return (struct netlink_bytes){0};
}

const char *netlink_find_text(struct netlink_bytes attributes, uint16_t type)
{
    const struct netlink_bytes found = netlink_find(attributes, type);
    return found.size && !found.data[found.size - 1] ? (const char *)found.data : "";
}

uint32_t netlink_find_u32(struct netlink_bytes attributes, uint16_t type)
{
    const struct netlink_bytes found = netlink_find(attributes, type);
    uint32_t value = 0;
    if (found.size == sizeof(value))
        memcpy(&value, found.data, sizeof(value));
    return value;
}
