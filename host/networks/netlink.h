// Reads lists from the kernel by netlink: interfaces, routes, and the chains and rules of nftables.
// That is fast enough for each start of a machine. Changes are left to the programs ip and nft,
// if those can make them.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// A part of an answer. `data` is NULL if the part is missing.
struct netlink_bytes {
    const uint8_t *data;
    size_t size;
};

struct netlink_query {
    int protocol;     // NETLINK_ROUTE or NETLINK_NETFILTER
    uint16_t type;    // such as RTM_GETLINK
    const void *head; // such as a struct ifinfomsg; each answer starts with the same type
    size_t head_size;
    struct {
        uint16_t type;
        const void *data; // NULL: none
        size_t size;      // 0: `data` is a string
    } attributes[2];
};

// Gets an element of the list, which is valid during the call. Returns whether it wants more.
typedef bool netlink_visitor(const void *head, struct netlink_bytes attributes, void *opaque);
// Returns 0 or -errno.
int netlink_dump(const struct netlink_query *query, netlink_visitor *visit, void *opaque);
// Sends a request with additional NLM_F_* flags on a netlink socket. The kernel executes a command
// before this returns. Returns 0 or -errno, which doesn't reflect the command's result.
int netlink_send(int fd, const struct netlink_query *query, uint16_t flags);
// Returns a new descriptor that becomes readable at each event of a group, such as RTNLGRP_LINK, or
// -errno.
int netlink_subscribe(int protocol, unsigned group);
// Reads and forgets all events that have arrived at such a descriptor.
void netlink_discard_events(int fd);

struct netlink_bytes netlink_find(struct netlink_bytes attributes, uint16_t type);
// These two return "" and 0 if the attribute is missing. The number keeps its byte order.
const char *netlink_find_text(struct netlink_bytes attributes, uint16_t type);
uint32_t netlink_find_u32(struct netlink_bytes attributes, uint16_t type);
