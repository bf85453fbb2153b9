// The first frame in each direction of a connection between two members. It says who the sender
// is, where it can be reached, and what it understands.
#pragma once

#include "cluster/member/member_peers.h"

struct member_hello {
    uint8_t cluster[16];
    uint64_t from, to;
    uint32_t newest_command;
    char address[MEMBER_ADDRESS_SIZE];
    uint8_t abilities;
    uint64_t run;
    char client[MEMBER_ADDRESS_SIZE];
};

// Queues this member's hello for the member with the ID `to`. Sends nothing if out of memory.
void member_hello_send(struct member *member, struct connection *connection, uint64_t to);
// Returns false if the frame is malformed, or has another version.
bool member_hello_decode(struct member_hello *hello, const uint8_t *payload, size_t length);
// Whether the peer is missing PEER_REQUIRED. Such a member is older than the previous release.
bool member_hello_is_too_old(const struct member_hello *hello);
