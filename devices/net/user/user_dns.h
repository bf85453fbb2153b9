// The DNS server of guests with `--net user`: passes queries to the servers that this host has at
// that moment. So the guest keeps its server's address when the host changes networks, and also
// reaches a resolver that listens only at the host's loopback address.
//
// It answers by UDP. passt also offers the servers that the host had at its start, which guests use
// for answers that are too long for UDP.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "devices/net/user/user_frame.h"

// These can be no address of another computer: 169.254.0.0/24 is reserved (RFC 3927).
#define USER_DNS_IPV4 "169.254.0.53"
#define USER_DNS_IPV6 "fd66:6572:7279::53"

enum { USER_DNS_QUERIES = 64, USER_DNS_SERVERS = 3 }; // as many servers as in the C library

struct user_dns {
    struct {
        int fd;         // connected to the server; -1 for none
        uint64_t since; // monotonic; 0 if its server counts as silent
        uint8_t head[USER_FRAME_HEAD];
    } queries[USER_DNS_QUERIES];
    const char *configuration; // /etc/resolv.conf
    unsigned server;           // how many servers were silent; the next one is asked
};

void user_dns_init(struct user_dns *dns, const char *configuration);
// Whether a packet of the guest is for this server.
bool user_dns_takes(const struct user_frame *frame);
void user_dns_ask(struct user_dns *dns, const struct user_frame *f, const uint8_t *frame,
                  size_t length);
// Reads the answer to a query whose socket is readable, and ends the query. Returns the length of
// the frame for the guest, or 0 for none.
size_t user_dns_answer(struct user_dns *dns, unsigned query, uint8_t *out, size_t size);
// Reads the addresses of the servers that the host uses now. Returns how many there are.
unsigned user_dns_read_servers(const char *configuration,
                               char servers[USER_DNS_SERVERS][NET_REACH_TEXT]);
