#include "devices/net/user/user_dns.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/net/resolve.h"
#include "devices/net/user/user_relay_internal.h"

enum {
    DNS_PORT = 53,
    DNS_HEADER = 12,
    PREFIX = 2,  // in TCP, each message follows its length
    SERVERS = 3, // as many as the C library uses
    QUERY_LIMIT = 1232,
    // Guests repeat a query after five seconds, so all servers must have had their turn by then.
    NEXT_SERVER_MS = 2000,
    PATIENCE_MS = 4500,
    LIFETIME_MS = 15000, // of a query, and of a silent TCP connection
    NAME_ERROR = 3,      // the response code for a name that doesn't exist
};

// The sockets are edge-triggered, so a message can stay in its socket until it is complete.
struct user_query {
    int client;            // the TCP connection; -1 for UDP
    struct user_ends ends; // for UDP
    uint64_t began_ms;
    size_t length; // of the message; 0 while a TCP connection waits for its next query
    uint8_t message[PREFIX + QUERY_LIMIT];
    unsigned server_count, asked;
    struct {
        union socket_address address;
        int fd; // -1 once the server has failed
        bool has_query;
    } servers[SERVERS];
};

bool user_dns_is_server(const struct user_ends *ends)
{
    return ends->remote_port == DNS_PORT && (user_address_equals(ends->remote, USER_DNS_IPV4) ||
                                             user_address_equals(ends->remote, USER_DNS_IPV6));
}

static uint64_t user_dns_now_ms(void)
{
    return clock_monotonic_ns() / NSEC_PER_MSEC;
}

// Whether this is a standard query with one question, which isn't for a zone transfer.
static bool user_dns_is_query(const uint8_t *message, size_t length)
{
    enum { LONGEST_LABEL = 63, IXFR = 251, AXFR = 252 };
    size_t at = DNS_HEADER;
    if (length < DNS_HEADER || length > QUERY_LIMIT || message[2] & 0xf8)
        return false;
    if (message[4] != 0 || message[5] != 1)
        return false;
    while (at < length && message[at] && message[at] <= LONGEST_LABEL)
        at += 1 + message[at];
    if (at + 5 > length || message[at])
        return false;
    const unsigned type = (unsigned)message[at + 1] << 8 | message[at + 2];
    return type != IXFR && type != AXFR;
}

static bool user_dns_parse_server(const char *text, union socket_address *server)
{
    struct resolved found;
    if (!resolve_host(text, "53", RESOLVE_NUMERIC, &found))
        return false;
    memcpy(server, &found.addresses[0].any, found.addresses[0].length);
    return true;
}

static void user_dns_read_servers(struct user_query *q, const char *configuration)
{
    char line[256], text[NET_REACH_TEXT];
    FILE *file = configuration ? fopen(configuration, "re") : NULL;
    q->server_count = 0;
    while (file && q->server_count < SERVERS && fgets(line, sizeof(line), file))
        if (sscanf(line, "nameserver %63s", text) == 1)
            q->server_count += user_dns_parse_server(text, &q->servers[q->server_count].address);
    if (file)
        fclose(file);
    if (!q->server_count) // the C library then asks the host itself
        q->servers[q->server_count++].address =
            user_address_make(USER_IPV4(127, 0, 0, 1), DNS_PORT);
}

static void user_dns_watch(struct user_dns *dns, int fd, uint32_t events)
{
    epoll_ctl(dns->epoll, EPOLL_CTL_ADD, fd, &(struct epoll_event){.events = events | EPOLLET});
}

// Makes the query wait for its next message.
static void user_query_reset(struct user_query *q)
{
    while (q->asked)
        cleanup_close(&q->servers[--q->asked].fd);
    q->length = 0;
    q->began_ms = user_dns_now_ms();
}

static void user_dns_remove(struct user_dns *dns, unsigned index)
{
    struct user_query *q = dns->queries[index];
    user_query_reset(q);
    cleanup_close(&q->client);
    free(q);
    for (dns->count--; index < dns->count; index++)
        dns->queries[index] = dns->queries[index + 1];
}

// Returns NULL without memory.
static struct user_query *user_dns_add(struct user_dns *dns)
{
    struct user_query *q = calloc(1, sizeof(*q));
    if (!q)
        return NULL;
    if (dns->count == USER_DNS_QUERIES)
        user_dns_remove(dns, 0);
    q->client = -1;
    dns->queries[dns->count++] = q;
    return q;
}

static bool user_query_begin(struct user_relay *r, struct user_query *q, const uint8_t *message,
                             size_t length)
{
    if (!user_dns_is_query(message, length))
        return false;
    q->message[0] = (uint8_t)(length >> 8);
    q->message[1] = (uint8_t)length;
    memcpy(q->message + PREFIX, message, length);
    q->length = length;
    q->began_ms = user_dns_now_ms();
    user_dns_read_servers(q, r->options->resolver_configuration);
    return true;
}

// Copies the next message to `buffer` + PREFIX, and leaves it in the socket. Returns its length, 0
// if it is still to come, or -1 if the socket has failed.
static ssize_t user_dns_peek(int fd, bool is_tcp, uint8_t buffer[PREFIX + UINT16_MAX])
{
    const size_t skipped = is_tcp ? 0 : PREFIX;
    ssize_t n = recv(fd, buffer + skipped, PREFIX + UINT16_MAX - skipped, MSG_PEEK);
    if (n <= 0)
        return n < 0 && errno == EAGAIN ? 0 : -1;
    if (is_tcp) {
        if (n < PREFIX || n - PREFIX < (buffer[0] << 8 | buffer[1]))
            return 0;
        n = buffer[0] << 8 | buffer[1];
    }
    return n < DNS_HEADER ? -1 : n;
}

// Sends the query to a server if that is still to do, and then returns as user_dns_peek() does.
static ssize_t user_query_poll_server(struct user_query *q, unsigned index, uint8_t *buffer)
{
    const bool is_tcp = q->client >= 0;
    const size_t skipped = is_tcp ? 0 : PREFIX, size = PREFIX + q->length - skipped;
    const int fd = q->servers[index].fd;
    if (!q->servers[index].has_query) {
        const ssize_t n = send(fd, q->message + skipped, size, MSG_NOSIGNAL);
        if (n != (ssize_t)size)
            return n < 0 && errno == EAGAIN ? 0 : -1;
        q->servers[index].has_query = true;
    }
    return user_dns_peek(fd, is_tcp, buffer);
}

static void user_query_ask_next(struct user_relay *r, struct user_query *q)
{
    const bool is_tcp = q->client >= 0;
    const int fd = user_port_share_connect(r, &q->servers[q->asked].address,
                                           is_tcp ? IPPROTO_TCP : IPPROTO_UDP);
    if (fd >= 0)
        user_dns_watch(&r->dns, fd, is_tcp ? EPOLLIN | EPOLLOUT : EPOLLIN);
    q->servers[q->asked].fd = fd;
    q->servers[q->asked++].has_query = false;
}

// Asks the servers in turn. Returns as user_dns_peek() does.
static ssize_t user_query_find_answer(struct user_relay *r, struct user_query *q, uint8_t *buffer)
{
    const uint64_t age_ms = user_dns_now_ms() - q->began_ms;
    bool is_waiting = false; // for an earlier server
    for (unsigned i = 0; i < q->server_count; i++) {
        if (i == q->asked && is_waiting && age_ms < (uint64_t)i * NEXT_SERVER_MS)
            break;
        if (i == q->asked)
            user_query_ask_next(r, q);
        const ssize_t n = q->servers[i].fd < 0 ? -1 : user_query_poll_server(q, i, buffer);
        const unsigned code = n > 0 ? buffer[PREFIX + 3] & 15 : 0;
        const bool has_failed = code && code != NAME_ERROR && i + 1 < q->server_count;
        if (n < 0 || has_failed) {
            descriptor_close(&q->servers[i].fd);
        } else if (n == 0) {
            is_waiting = true;
        } else if (!code || !is_waiting || age_ms >= PATIENCE_MS) {
            return n;
        } else {
            break; // a slow first server may know an internal name that this server doesn't
        }
    }
    return is_waiting ? 0 : -1;
}

// Does all that is possible without waiting. Returns false if the query has finished.
static bool user_query_advance(struct user_relay *r, struct user_query *q)
{
    enum { IS_ANSWER = 0x80, SERVER_FAILURE = 2 };
    uint8_t buffer[PREFIX + UINT16_MAX];
    while (user_dns_now_ms() - q->began_ms < LIFETIME_MS) {
        if (!q->length) {
            const ssize_t n = user_dns_peek(q->client, true, buffer);
            if (n <= 0)
                return n == 0;
            if (recv(q->client, buffer, PREFIX + (size_t)n, 0) != PREFIX + n ||
                !user_query_begin(r, q, buffer + PREFIX, (size_t)n))
                return false;
        }
        ssize_t n = user_query_find_answer(r, q, buffer);
        if (n == 0)
            return true;
        if (n < 0) { // so that the guest doesn't wait for its timeout
            n = (ssize_t)q->length;
            memcpy(buffer, q->message, PREFIX + q->length);
            buffer[PREFIX + 2] |= IS_ANSWER;
            buffer[PREFIX + 3] = SERVER_FAILURE;
        }
        if (q->client < 0) {
            user_relay_send_datagram(r, &q->ends, buffer + PREFIX, (size_t)n);
            return false;
        }
        if (send(q->client, buffer, PREFIX + (size_t)n, MSG_NOSIGNAL) != PREFIX + n)
            return false;
        user_query_reset(q);
    }
    return false;
}

void user_dns_ask(struct user_relay *r, const struct user_ends *ends, const uint8_t *message,
                  size_t length)
{
    // If each query replaced a young one, a busy guest would get no answers at all.
    if (r->dns.count == USER_DNS_QUERIES &&
        user_dns_now_ms() - r->dns.queries[0]->began_ms < NEXT_SERVER_MS)
        return;
    struct user_query *q = user_dns_add(&r->dns);
    if (!q)
        return;
    q->ends = *ends;
    if (!user_query_begin(r, q, message, length) || !user_query_advance(r, q))
        user_dns_remove(&r->dns, r->dns.count - 1);
}

int user_dns_connect(struct user_relay *r)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, ends) != 0)
        return -errno;
    struct user_query *q = user_dns_add(&r->dns);
    if (!q) {
        close(ends[0]);
        close(ends[1]);
        return -ENOMEM;
    }
    q->client = ends[0];
    user_query_reset(q);
    user_dns_watch(&r->dns, q->client, EPOLLIN);
    return ends[1];
}

void user_dns_serve(struct user_relay *r)
{
    struct epoll_event ignored[USER_DNS_QUERIES];
    epoll_wait(r->dns.epoll, ignored, USER_DNS_QUERIES, 0);
    r->dns.next_tick_ns = clock_monotonic_ns() + USER_DNS_TICK_MS * NSEC_PER_MSEC;
    for (unsigned i = 0; i < r->dns.count;) {
        if (user_query_advance(r, r->dns.queries[i]))
            i++;
        else
            user_dns_remove(&r->dns, i);
    }
}

void user_dns_clear(struct user_dns *dns)
{
    while (dns->count)
        user_dns_remove(dns, dns->count - 1);
}
