#include "devices/net/user/user_dns.h"

#include <arpa/inet.h>
#include <ctype.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/net/resolve.h"

enum {
    DNS_PORT = 53,
    DNS_HEADER = 12,
    DNS_KIND = 2,      // offset of the bit for answers, and the operation: 0 is a query
    SILENCE_MS = 2000, // shorter than the time after which guests repeat a query
    ANSWER_SIZE = UINT16_MAX - 100,
};

void user_dns_init(struct user_dns *dns, const char *configuration)
{
    *dns = (struct user_dns){.configuration = configuration};
    for (unsigned i = 0; i < USER_DNS_QUERIES; i++)
        dns->queries[i].fd = -1;
}

bool user_dns_takes(const struct user_frame *frame)
{
    uint8_t own[NET_ADDRESS_SIZE];
    if (frame->protocol != IPPROTO_UDP || frame->remote_port != DNS_PORT)
        return false;
    if (!net_address_is_ipv4(frame->remote))
        return inet_pton(AF_INET6, USER_DNS_IPV6, own) == 1 &&
               memcmp(own, frame->remote, sizeof(own)) == 0;
    return inet_pton(AF_INET, USER_DNS_IPV4, own) == 1 && memcmp(own, frame->remote + 12, 4) == 0;
}

unsigned user_dns_read_servers(const char *configuration,
                               char servers[USER_DNS_SERVERS][NET_REACH_TEXT])
{
    char line[256];
    unsigned count = 0;
    FILE *file = fopen(configuration, "re");
    while (file && count < USER_DNS_SERVERS && fgets(line, sizeof(line), file))
        count += sscanf(line, "nameserver %63s", servers[count]) == 1;
    if (file)
        fclose(file);
    return count;
}

// Connects to the server whose turn it is. Returns the socket, or -1.
static int user_dns_connect_server(const struct user_dns *dns)
{
    // Without a server in its configuration, the C library asks the host itself.
    char servers[USER_DNS_SERVERS][NET_REACH_TEXT] = {"127.0.0.1"};
    unsigned count = user_dns_read_servers(dns->configuration, servers);
    struct resolved found;
    if (!resolve_host(servers[count ? dns->server % count : 0], "53", RESOLVE_NUMERIC, &found))
        return -1;
    const struct resolved_address *server = &found.addresses[0];
    int fd = socket(server->any.sa_family, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd >= 0 && connect(fd, &server->any, server->length) < 0) {
        close(fd);
        fd = -1;
    }
    return fd;
}

static void end_query(struct user_dns *dns, unsigned query)
{
    if (dns->queries[query].fd >= 0)
        close(dns->queries[query].fd);
    dns->queries[query].fd = -1;
}

// Returns a free place, or that of the oldest query. Queries that have waited for long mean that
// the next server is asked from now on.
static unsigned user_dns_find_slot(struct user_dns *dns, uint64_t now)
{
    bool silent = false;
    unsigned position = 0;
    for (unsigned i = 0; i < USER_DNS_QUERIES; i++) {
        typeof(dns->queries[0]) *q = &dns->queries[i];
        if (q->fd >= 0 && q->since && now - q->since > SILENCE_MS * NSEC_PER_MSEC) {
            silent = true;
            q->since = 0;
        }
    }
    dns->server += silent;
    for (unsigned i = 0; i < USER_DNS_QUERIES; i++) {
        if (dns->queries[i].fd < 0)
            return i;
        if (dns->queries[i].since < dns->queries[position].since)
            position = i;
    }
    end_query(dns, position);
    return position;
}

void user_dns_ask(struct user_dns *dns, const struct user_frame *f, const uint8_t *frame,
                  size_t length)
{
    // Servers often allow their own host more than queries, such as updates of their names.
    if (f->payload + DNS_HEADER > length || frame[f->payload + DNS_KIND] & 0xf8)
        return;
    uint64_t now = clock_monotonic_ns();
    unsigned position = user_dns_find_slot(dns, now);
    int fd = user_dns_connect_server(dns);
    if (fd < 0 || send(fd, frame + f->payload, length - f->payload, 0) < 0) {
        if (fd >= 0)
            close(fd);
        dns->server++;
        return;
    }
    dns->queries[position].fd = fd;
    dns->queries[position].since = now;
    memset(dns->queries[position].head, 0, USER_FRAME_HEAD);
    memcpy(dns->queries[position].head, frame, length < USER_FRAME_HEAD ? length : USER_FRAME_HEAD);
}

size_t user_dns_answer(struct user_dns *dns, unsigned query, uint8_t *out, size_t size)
{
    uint8_t answer[ANSWER_SIZE];
    ssize_t n = recv(dns->queries[query].fd, answer, sizeof(answer), 0);
    if (n < 0)
        dns->server++; // nothing listens there
    end_query(dns, query);
    return n > 0 ? user_frame_answer(dns->queries[query].head, answer, (size_t)n, out, size) : 0;
}
