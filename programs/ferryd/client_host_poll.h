// A client host polls the leader for the members' addresses and for revoked certificates. It also
// gets a new certificate for itself when a third of the old certificate's lifetime is left.
//
// A poll blocks until the answers have arrived. Only one may run at a time.
#pragma once

#include "base/error.h"
#include "cluster/member/client_host_file.h"
#include "cluster/member/member.h"
#include "cluster/store/client/client.h"

enum { CLIENT_HOST_IDLE_SECONDS = 10 }; // between polls while the leader reports nothing new

struct id_list {
    uint64_t *ids;
    size_t count;
};

struct client_host_lists {
    uint32_t sum; // checksum of the answer with these lists; 0: none received yet
    struct id_list gone, revoked;
    char (*refused)[TLS_NAME_SIZE]; // digests of refused certificates from other CAs
    size_t refused_count;
};

struct client_host_poll {
    const struct member_options *options; // set once
    struct store_route *route;            // set once
    // The current members. When they change, the poll updates this copy and its file in the data
    // directory.
    struct client_host_file file;
    uint32_t known; // checksum of the lists that the caller already has
    // The result.
    enum store_status status;
    struct error err;
    bool other_cluster, has_lists, renewed;
    bool awaits; // the socket of `client` becomes readable when there is something new
    struct client_host_lists lists;
    // Kept for the next poll.
    struct store_client *client;
    char addresses[2048];
    uint64_t renew_again; // CLOCK_MONOTONIC
};

void client_host_poll(struct client_host_poll *poll);
void client_host_poll_free(struct client_host_poll *poll);
void client_host_lists_free(struct client_host_lists *lists);
