#include "store/client/client.h"

#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/crc32c.h"
#include "base/ids.h"
#include "base/net/host_port.h"
#include "base/net/tcp.h"
#include "base/tls/tls_stream.h"
#include "store/client/txn_patch.h"
#include "store/net/connection.h"

enum { ADDRESSES_MAX = 16, RETRY_NS = 50000000, SILENCE_MS = 30000, PATIENCE_MAX = 3 };
#define QUEUE_NS      (8 * NSEC_PER_SEC)  // see store_client_follow_route()
#define NEXT_ROUTE_NS (5 * NSEC_PER_SEC)  // the same
#define CALM_NS       (60 * NSEC_PER_SEC) // without an answer that was given up; then patience ends

// A connection to one member.
struct store_link {
    char address[MEMBER_ADDRESS_SIZE];
    struct tls_stream stream; // plain to the member of this host
    bool is_shaking;          // its TLS handshake isn't complete
    uint64_t opened_at;
    uint64_t owed_until;   // an answer is late, and is given up at this time; 0: none is
    uint64_t request;      // the id of the last one
    uint64_t earlier;      // so many requests before it wait for their answers, too
    uint64_t answered;     // the id in the last returned frame
    struct byte_writer in; // received bytes
    size_t taken;          // length of the last returned frame in `in`
    struct txn_base base;  // what the member has kept for a patch
    bool was_patch;        // the last request was one
    bool refuses_patches;  // as members of version 0.1.0 do
    bool is_no_member;     // its certificate is a client host's, so it may only name a member
    bool is_spare;         // it was kept while another member answered
};

struct store_client {
    char addresses[ADDRESSES_MAX][MEMBER_ADDRESS_SIZE];
    unsigned count, next;
    char hint[MEMBER_ADDRESS_SIZE]; // address of the leader, if a member has named one
    struct store_link link;         // the one in use
    // Links to members that were slow or have refused a request, until one member answers, and
    // spare links. The oldest comes first.
    struct store_link kept[ADDRESSES_MAX];
    unsigned kept_count;
    uint64_t failing_since; // no member has accepted a request since then; 0: one has
    unsigned patience;      // doublings of the time for a late answer
    uint64_t gave_up_at;    // when the last one was given up
    uint64_t timeout;
    bool sticky, patches;
    struct store_route *route; // or NULL
    bool keeps_spares;
    uint64_t spare_at;   // no spare link is opened before this time; 0: it isn't chosen yet
    unsigned next_spare; // counts through the addresses
    struct tls_credentials *credentials;
    char *tls_files[3]; // the certificate, key and CA that are loaded when TLS is needed, or NULL
    bool pinned;
    uint8_t pin[TLS_FINGERPRINT_BYTES];
    char *tls_name; // required name in the member's certificate, or NULL
};

int store_client_set_addresses(struct store_client *client, const char *addresses,
                               struct error *err)
{
    client->count = client->next = 0;
    do {
        size_t length = strcspn(addresses, ",");
        if (length == 0 || length >= MEMBER_ADDRESS_SIZE || client->count == ADDRESSES_MAX)
            return error_set(err, EINVAL, "'%s': not a list of addresses HOST:PORT or unix:PATH",
                             addresses);
        snprintf(client->addresses[client->count++], MEMBER_ADDRESS_SIZE, "%.*s", (int)length,
                 addresses);
        addresses += length + (addresses[length] == ',');
    } while (*addresses);
    return 0;
}

static void link_init(struct store_link *link)
{
    *link = (struct store_link){.stream.fd = -1};
    byte_writer_init(&link->in);
}

int store_client_create(struct store_client **out, const char *addresses, struct error *err)
{
    struct store_client *client = calloc(1, sizeof(*client));
    if (!client)
        return error_set(err, ENOMEM, "store client: out of memory");
    link_init(&client->link);
    client->timeout = 5 * NSEC_PER_SEC;
    int r = store_client_set_addresses(client, addresses, err);
    if (r)
        free(client);
    else
        *out = client;
    return r;
}

static bool is_local(const char *address)
{
    return strncmp(address, "unix:", 5) == 0;
}

int store_client_set_tls(struct store_client *client, const char *certificate, const char *key,
                         const char *ca, struct error *err)
{
    const char *files[] = {certificate, key, ca};
    if (!is_local(client->addresses[0]))
        return tls_credentials_load(&client->credentials, tls_source(certificate), tls_source(key),
                                    tls_source(ca), err);
    // Most clients never leave the member of their own host. Loading takes longer than a request.
    for (int i = 0; i < 3; i++) {
        client->tls_files[i] = files[i] ? strdup(files[i]) : NULL;
        if (files[i] && !client->tls_files[i])
            return error_set(err, ENOMEM, "store client: out of memory");
    }
    return 0;
}

int store_client_set_pin(struct store_client *client,
                         const uint8_t fingerprint[TLS_FINGERPRINT_BYTES], struct error *err)
{
    client->pinned = true;
    memcpy(client->pin, fingerprint, sizeof(client->pin));
    return tls_credentials_none(&client->credentials, err);
}

int store_client_set_tls_name(struct store_client *client, const char *name, struct error *err)
{
    free(client->tls_name);
    client->tls_name = strdup(name);
    return client->tls_name ? 0 : error_set(err, ENOMEM, "store client: out of memory");
}

void store_client_set_timeout(struct store_client *client, uint64_t ns)
{
    client->timeout = ns;
}

void store_client_set_sticky(struct store_client *client, bool sticky)
{
    client->sticky = sticky;
}

void store_client_use_patches(struct store_client *client)
{
    client->patches = true;
}

void store_client_follow_route(struct store_client *client, struct store_route *route)
{
    client->route = route;
}

void store_client_share_route(const struct store_client *client, struct store_route *route,
                              uint64_t ns)
{
    pthread_mutex_lock(&route->lock);
    memcpy(route->address, client->link.address, sizeof(route->address));
    // A relay doesn't say where it leads.
    route->until = is_local(route->address) ? 0 : clock_monotonic_ns() + ns;
    route->lost_at = 0;
    pthread_mutex_unlock(&route->lock);
}

// A leader that was killed may be back at once. As a follower, it would make handshakes in vain.
static void client_doubt_route(const struct store_client *client)
{
    struct store_route *route = client->route;
    if (!route)
        return;
    pthread_mutex_lock(&route->lock);
    if (!route->lost_at && strcmp(route->address, client->link.address) == 0)
        route->lost_at = clock_monotonic_ns();
    pthread_mutex_unlock(&route->lock);
}

// The reason of a failure of TLS stays.
static void link_close(struct store_link *link)
{
    tls_stream_end(&link->stream);
    byte_writer_free(&link->in);
    link->taken = 0;
    link->is_shaking = false;
    link->owed_until = 0;
    link->base.length = 0;
    link->refuses_patches = false;
    link->is_spare = link->is_no_member = false;
}

static bool link_is_closed_by_member(const struct store_link *link)
{
    return poll(&(struct pollfd){.fd = link->stream.fd, .events = POLLRDHUP}, 1, 0) > 0;
}

static void client_disconnect(struct store_client *client)
{
    link_close(&client->link);
}

// Removes a link from the kept ones, and returns it.
static struct store_link client_remove_kept(struct store_client *client, unsigned at)
{
    const struct store_link link = client->kept[at];
    memmove(&client->kept[at], &client->kept[at + 1], (--client->kept_count - at) * sizeof(link));
    return link;
}

static void client_close_kept(struct store_client *client, unsigned at)
{
    struct store_link link = client_remove_kept(client, at);
    link_close(&link);
}

static struct store_link *client_find_kept(struct store_client *client, const char *where)
{
    for (unsigned i = 0; i < client->kept_count; i++)
        if (strcmp(client->kept[i].address, where) == 0)
            return &client->kept[i];
    return NULL;
}

// Whether this is one of the client's addresses, and needs no name server. That could block for any
// time, although the store answers.
static bool client_may_keep_spare(const struct store_client *client, const char *where)
{
    struct host_port place;
    struct in6_addr number;
    bool listed = false;
    for (unsigned i = 0; i < client->count; i++)
        listed = listed || strcmp(client->addresses[i], where) == 0;
    return client->keeps_spares && listed && !is_local(where) && host_port_parse(where, &place) &&
           (inet_pton(AF_INET, place.host, &number) || inet_pton(AF_INET6, place.host, &number));
}

// A member has answered, so the kept links are closed, or become spare ones.
static void client_settle_kept(struct store_client *client)
{
    for (unsigned i = client->kept_count; i--;) {
        struct store_link *link = &client->kept[i];
        link->is_spare = !link->owed_until && !link->is_no_member &&
                         client_may_keep_spare(client, link->address);
        if (!link->is_spare)
            client_close_kept(client, i);
    }
}

// Whether the member's kernel hasn't confirmed data in time. After a broken network, TCP needs
// longer to repeat them than to connect.
static bool link_repeats_data(const struct store_link *link)
{
    struct tcp_info info;
    socklen_t size = sizeof(info);
    return !is_local(link->address) &&
           (getsockopt(link->stream.fd, IPPROTO_TCP, TCP_INFO, &info, &size) ||
            info.tcpi_retransmits || info.tcpi_probes);
}

// Lets the next attempt use another member. The link is kept, unless its network is broken.
static void client_set_aside(struct store_client *client)
{
    struct store_link *link = &client->link;
    if (strcmp(client->addresses[client->next % client->count], link->address) == 0)
        client->next++;
    if (link->stream.fd < 0 || client->kept_count == ADDRESSES_MAX || link_repeats_data(link)) {
        client_disconnect(client);
        return;
    }
    client->kept[client->kept_count++] = *link;
    link_init(link);
}

// Goes on with the kept link to this address. Returns false if there is none.
static bool client_take_kept(struct store_client *client, const char *where)
{
    const struct store_link *kept = client_find_kept(client, where);
    if (kept)
        client->link = client_remove_kept(client, (unsigned)(kept - client->kept));
    return kept != NULL;
}

// The late answer may never come. If the member is only slow, the next one gets twice the time.
static void client_give_up_answer(struct store_client *client)
{
    client->gave_up_at = clock_monotonic_ns();
    client->patience += client->patience < PATIENCE_MAX;
    client_disconnect(client);
}

// A local socket may be a client host's relay, and doesn't show whether the member behind it is
// alive. So its first late answer is given up at once.
static void client_note_late_answer(struct store_client *client)
{
    uint64_t now = clock_monotonic_ns();
    if (now - client->gave_up_at > CALM_NS)
        client->patience = 0;
    bool local = is_local(client->link.address);
    if (!client->link.owed_until)
        client->link.owed_until = now + ((local ? 1 : 4) * client->timeout << client->patience);
    if (local && !client->patience)
        client_give_up_answer(client);
    client_set_aside(client);
}

void store_client_leave_silent_relay(struct store_client *client)
{
    for (unsigned i = client->kept_count; i--;)
        if (is_local(client->kept[i].address) && client->kept[i].owed_until)
            client_close_kept(client, i);
}

void store_client_leave(struct store_client *client)
{
    client_disconnect(client);
}

void store_client_destroy(struct store_client *client)
{
    if (!client)
        return;
    client_disconnect(client);
    while (client->kept_count)
        client_close_kept(client, 0);
    tls_credentials_free(client->credentials);
    free(client->tls_name);
    for (int i = 0; i < 3; i++)
        free(client->tls_files[i]);
    free(client);
}

static int connect_tcp(struct tls_stream *stream, const char *where, uint64_t deadline)
{
    struct host_port place;
    if (!host_port_parse(where, &place))
        return -EINVAL;
    int r = tls_stream_connect(stream, place.host, place.port, deadline, NULL);
    // Requests have a timeout, but a watch waits without one and would not notice a dead member.
    if (!r)
        tcp_limit_silence(stream->fd, SILENCE_MS, false);
    return r;
}

static int load_tls(struct store_client *client)
{
    char **files = client->tls_files;
    struct error err = {0};
    int r = tls_credentials_load(&client->credentials, tls_source(files[0]), tls_source(files[1]),
                                 tls_source(files[2]), &err);
    if (r)
        snprintf(client->link.stream.fault, sizeof(client->link.stream.fault), "%.*s",
                 TLS_FAILURE_SIZE - 1, err.message);
    return r;
}

static int begin_tls(struct store_client *client)
{
    int r = client->credentials ? 0 : load_tls(client);
    if (r)
        return r;
    struct tls_stream *stream = &client->link.stream;
    int opened = tls_session_open(&stream->session, client->credentials, false, GNUTLS_NONBLOCK,
                                  client->tls_name);
    if (opened) {
        stream->session = NULL;
        return opened;
    }
    if (client->pinned)
        tls_session_pin(stream->session, client->pin);
    gnutls_transport_set_int(stream->session, stream->fd);
    client->link.is_shaking = true;
    client->link.opened_at = clock_monotonic_ns();
    return 0;
}

// Goes on with the link's handshake, if that isn't complete.
static int client_await_link(struct store_client *client, uint64_t deadline)
{
    struct store_link *link = &client->link;
    int r = link->is_shaking
                ? tls_handshake(link->stream.session, link->stream.fd, deadline, link->stream.fault)
                : 0;
    struct tls_subject subject;
    if (link->is_shaking && !r)
        link->is_no_member = !tls_session_subject(link->stream.session, &subject) ||
                             strcmp(subject.unit, MEMBER_UNIT_CLIENT_HOST) == 0;
    link->is_shaking = r == -ETIMEDOUT;
    if (r == -ETIMEDOUT)
        client_set_aside(client);
    else if (r)
        client_disconnect(client);
    return r;
}

// Whether a kept link can take a request. If the member has closed it, the outcome would be
// unknown. The request doesn't wait for a late answer, because it needs all its time for its own.
static bool client_may_resume(struct store_client *client)
{
    struct store_link *link = &client->link;
    struct byte_reader late;
    uint16_t type;
    if (link_is_closed_by_member(link))
        return false;
    if (link->owed_until)
        store_client_next(client, 0, &type, &late, NULL);
    if (link->owed_until && clock_monotonic_ns() >= link->owed_until)
        client_give_up_answer(client);
    return link->stream.fd >= 0;
}

static int client_connect_to(struct store_client *client, const char *where, uint64_t deadline)
{
    struct store_link *link = &client->link;
    bool is_unix = is_local(where);
    client_disconnect(client);
    if (client_take_kept(client, where) && client_may_resume(client))
        return client_await_link(client, deadline);
    client_disconnect(client);
    link->stream.fault[0] = 0;
    snprintf(link->address, sizeof(link->address), "%s", where);
    if (is_unix)
        link->stream.fd = local_socket_connect_now(where + 5);
    int r = is_unix ? link->stream.fd : connect_tcp(&link->stream, where, deadline);
    if (r >= 0 && !is_unix && (client->credentials || client->tls_files[2]))
        r = begin_tls(client);
    if (r >= 0)
        return client_await_link(client, deadline);
    client_disconnect(client);
    return r;
}

static int client_send_request(struct store_client *client, enum protocol_request kind,
                               const void *body, size_t length, uint64_t deadline);

// The member of a spare link may have died without a sign, and a write would wait for it for all
// its time. So it first gets a request that changes nothing. Any answer shows that it is alive.
static int client_try_spare(struct store_client *client, uint64_t deadline)
{
    struct byte_reader answer;
    uint64_t now = clock_monotonic_ns();
    uint16_t type;
    client->link.is_spare = false;
    client->link.request++;
    int r = client_send_request(client, REQUEST_PROGRESS, NULL, 0, deadline);
    if (!r)
        r = store_client_next(client, now < deadline ? deadline - now : 0, &type, &answer, NULL);
    if (r == -ETIMEDOUT)
        client_note_late_answer(client);
    else if (r)
        client_disconnect(client);
    return r;
}

// Returns 0 with the member's address, -EAGAIN while the next route is awaited, or -ENOENT.
static int route_read(struct store_route *route, char where[MEMBER_ADDRESS_SIZE])
{
    uint64_t now = clock_monotonic_ns();
    int r = -ENOENT;
    pthread_mutex_lock(&route->lock);
    if (now < route->until && (!route->lost_at || now < route->lost_at + NEXT_ROUTE_NS))
        r = route->lost_at ? -EAGAIN : 0;
    memcpy(where, route->address, MEMBER_ADDRESS_SIZE);
    pthread_mutex_unlock(&route->lock);
    return r;
}

static bool link_is_ready(const struct store_link *link)
{
    return !link->is_shaking && !link->owed_until && !link->is_no_member &&
           !is_local(link->address);
}

// Whether the kept links reach all members but one. Then one of them belongs to the majority.
static bool client_has_enough_links(const struct store_client *client)
{
    unsigned members = 0, ready = 0;
    for (unsigned i = 0; i < client->count; i++)
        members += !is_local(client->addresses[i]);
    for (unsigned i = 0; i < client->kept_count; i++)
        ready += link_is_ready(&client->kept[i]);
    return ready >= 2 && ready + 1 >= members;
}

// Whether to go on with a kept link, instead of a new handshake with the next member.
static bool client_prefers(const struct store_client *client, const struct store_link *link)
{
    uint64_t now = clock_monotonic_ns();
    if (link->is_shaking)
        return client->route && now - link->opened_at < QUEUE_NS;
    if (!client->keeps_spares || !link_is_ready(link))
        return false;
    // A member that has refused is asked again for the time of an election.
    return link->is_spare ||
           (client_has_enough_links(client) && now - client->failing_since < 2 * client->timeout);
}

// Chooses the address for the next attempt. Returns false if there is none for now.
static bool client_choose_member(struct store_client *client, char where[MEMBER_ADDRESS_SIZE])
{
    const char *chosen = client->hint[0] ? client->hint : NULL;
    int r = !chosen && client->route ? route_read(client->route, where) : -ENOENT;
    if (r != -ENOENT)
        return r == 0;
    for (unsigned i = 0; !chosen && i < client->kept_count; i++)
        chosen = client_prefers(client, &client->kept[i]) ? client->kept[i].address : NULL;
    memcpy(where, chosen ? chosen : client->addresses[client->next++ % client->count],
           MEMBER_ADDRESS_SIZE);
    client->hint[0] = 0;
    return true;
}

static int client_connect_any(struct store_client *client, uint64_t deadline, struct error *err)
{
    char where[MEMBER_ADDRESS_SIZE];
    // A request to a member that is known to be gone would have an unknown outcome.
    if (client->link.stream.fd >= 0 &&
        !(client->keeps_spares && link_is_closed_by_member(&client->link)))
        return 0;
    if (!client_choose_member(client, where))
        return error_set(err, EAGAIN, "store: the connection to the leader at %s is lost", where);
    client->spare_at = 0;
    // Limit the time for one member, so that time remains for the others if it is dead.
    uint64_t soon = clock_monotonic_ns() + NSEC_PER_SEC;
    soon = soon < deadline ? soon : deadline;
    int r = client_connect_to(client, where, soon);
    if (!r && client->link.is_spare)
        r = client_try_spare(client, soon);
    if (r == -ECONNREFUSED)
        client_doubt_route(client);
    if (r && client->link.stream.fault[0])
        return error_set(err, EPROTO, "store: no connection to %s: TLS: %s", where,
                         client->link.stream.fault);
    if (r)
        return error_set_errno(err, -r, "store: no connection to %s", where);
    return 0;
}

// ---- spare links ----

// After an outage, all clients lack the same links. They open them when the members have calmed
// down, and at different times.
static void client_put_off_spares(struct store_client *client)
{
    uint64_t random = 0;
    random_bytes(&random, sizeof(random));
    client->spare_at = clock_monotonic_ns() + 8 * client->timeout + random % (16 * client->timeout);
}

// Returns an address without a complete link, or NULL. They take turns.
static const char *client_missing_spare(struct store_client *client)
{
    for (unsigned i = 0; i < client->count; i++) {
        const char *where = client->addresses[client->next_spare++ % client->count];
        const struct store_link *kept = client_find_kept(client, where);
        if (strcmp(where, client->link.address) != 0 && client_may_keep_spare(client, where) &&
            (!kept || kept->is_shaking || link_is_closed_by_member(kept)))
            return where;
    }
    return NULL;
}

void store_client_keep_spares(struct store_client *client)
{
    client->keeps_spares = true;
    if (!client->spare_at)
        client_put_off_spares(client);
    if (client->failing_since || clock_monotonic_ns() < client->spare_at)
        return;
    const char *where = client_missing_spare(client);
    int r = -ENOENT;
    if (where) {
        const struct store_link in_use = client->link;
        link_init(&client->link);
        r = client_connect_to(client, where, clock_monotonic_ns() + client->timeout / 8);
        if (!r && client->kept_count < ADDRESSES_MAX)
            client->kept[client->kept_count++] = client->link;
        else
            client_disconnect(client);
        client->link = in_use;
        client_settle_kept(client);
    } else if (client->kept_count && is_local(client->link.address)) {
        client_disconnect(client); // one of the spare links leads to the leader, without the relay
    }
    // A slow handshake goes on at the next call.
    if (r && !(where && client_find_kept(client, where)))
        client_put_off_spares(client);
}

// ---- requests ----

static int receive_some(struct store_client *client, uint64_t deadline)
{
    uint8_t buffer[65536];
    ssize_t n = tls_stream_read(&client->link.stream, buffer, sizeof(buffer), deadline);
    if (n <= 0)
        return n == -ETIMEDOUT ? -ETIMEDOUT : -ECONNRESET;
    byte_writer_bytes(&client->link.in, buffer, (size_t)n);
    return client->link.in.failed ? -ENOMEM : 0;
}

// A member that expects TLS answers plain text with an alert: a record of type 21, version 3.x.
static bool was_answered_in_tls(const struct store_client *client)
{
    const struct byte_writer *in = &client->link.in;
    return !client->link.stream.session && in->length >= 2 && in->data[0] == 21 && in->data[1] == 3;
}

static int connection_lost(struct store_client *client, int error, struct error *err)
{
    bool tls = was_answered_in_tls(client);
    client_doubt_route(client);
    client_disconnect(client);
    if (tls)
        return error_set(err, EPROTO,
                         "store: the member speaks TLS: give --tls-cert, --tls-key and --tls-ca");
    if (client->link.stream.fault[0])
        return error_set(err, EPROTO, "store: TLS: %s", client->link.stream.fault);
    return error_set_errno(err, -error, "store: the connection is lost");
}

static bool frame_is_referral(uint16_t type, struct byte_reader payload)
{
    return type == PROTOCOL_ANSWER && byte_reader_u8(&payload) == STORE_NOT_LEADER;
}

// A stolen client host could confirm renewals, while the real store fences their hosts.
static int client_refuse_impostor(struct store_client *client, struct error *err)
{
    client_disconnect(client);
    return error_set(err, EPROTO,
                     "store: %s answers as a member, but has the certificate of a client host",
                     client->link.address);
}

int store_client_descriptor(const struct store_client *client)
{
    return client->link.stream.fd;
}

int store_client_next(struct store_client *client, uint64_t timeout_ns, uint16_t *type,
                      struct byte_reader *payload, struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + timeout_ns;
    struct byte_writer *in = &client->link.in;
    if (client->link.stream.fd < 0)
        return error_set(err, ENOTCONN, "store: not connected");
    for (;;) {
        if (client->link.taken) {
            memmove(in->data, in->data + client->link.taken, in->length - client->link.taken);
            in->length -= client->link.taken;
            client->link.taken = 0;
        }
        long length = in->length ? connection_frame_check(in->data, in->length, type) : 0;
        if (length < 0 &&
            was_answered_in_tls(client)) // as by a leader to whom a local member refers
            return connection_lost(client, -EPROTO, err);
        if (length < 0) {
            client_disconnect(client);
            return error_set(err, EBADMSG, "store: the answer is damaged or of another version");
        }
        if (length > 0) {
            client->link.taken = (size_t)length;
            client->link.owed_until = 0;
            byte_reader_init(payload, in->data + CONNECTION_HEADER,
                             (size_t)length - CONNECTION_HEADER);
            client->link.answered = byte_reader_u64(payload);
            if (client->link.is_no_member && !frame_is_referral(*type, *payload))
                return client_refuse_impostor(client, err);
            if (client->link.request - client->link.answered <= client->link.earlier &&
                !payload->failed)
                return 0;
            continue; // the answer to an earlier request that was given up
        }
        int r = receive_some(client, deadline);
        if (r == -ETIMEDOUT)
            return r;
        if (r)
            return connection_lost(client, r, err);
    }
}

static int client_send_request(struct store_client *client, enum protocol_request kind,
                               const void *body, size_t length, uint64_t deadline)
{
    struct byte_writer w;
    byte_writer_init(&w);
    byte_writer_u32(&w, (uint32_t)(9 + length));
    byte_writer_u32(&w, 0);
    byte_writer_u16(&w, CONNECTION_VERSION);
    byte_writer_u16(&w, PROTOCOL_REQUEST);
    byte_writer_u64(&w, client->link.request);
    byte_writer_u8(&w, (uint8_t)kind);
    byte_writer_bytes(&w, body, length);
    if (!w.failed)
        byte_writer_patch_u32(&w, 4, crc32c(0, w.data + 8, w.length - 8));
    int r = w.failed ? -ENOMEM : tls_stream_write(&client->link.stream, w.data, w.length, deadline);
    byte_writer_free(&w);
    return r;
}

// Sends the link's next request, as a patch if that is possible.
static int client_send_next(struct store_client *client, enum protocol_request kind,
                            const void *body, size_t length, uint64_t deadline)
{
    struct store_link *link = &client->link;
    uint8_t patch[TXN_BASE_MAX];
    long size = -1;
    link->request++;
    if (kind == REQUEST_TXN && client->patches && !link->refuses_patches) {
        size = txn_patch_make(&link->base, link->request, body, length, patch);
        txn_base_keep(&link->base, link->request, body, length);
    }
    link->was_patch = size >= 0;
    return link->was_patch
               ? client_send_request(client, REQUEST_TXN_PATCH, patch, (size_t)size, deadline)
               : client_send_request(client, kind, body, length, deadline);
}

// Whether the member may not have understood a patch. Then it has executed nothing, and gets whole
// transactions from now on.
static bool link_note_refused_patch(struct store_link *link, const struct byte_reader *answer)
{
    struct byte_reader r = *answer;
    uint8_t status = byte_reader_u8(&r);
    if (!link->was_patch || (status != STORE_INVALID && status != STORE_DENIED))
        return false;
    link->refuses_patches = true;
    return true;
}

static bool tries_elsewhere(enum store_status status)
{
    return status == STORE_NOT_LEADER || status == STORE_NO_LEADER || status == STORE_BUSY;
}

// If the leader is slow, this member is asked again, because another one would cost a handshake.
// This host's member comes before it: it costs none, and may be the leader.
static void take_hint(struct store_client *client, struct byte_reader answer)
{
    char asked[MEMBER_ADDRESS_SIZE];
    memcpy(asked, client->link.address, sizeof(asked));
    byte_reader_u8(&answer);
    byte_reader_u64(&answer);
    if (!byte_reader_string(&answer, client->hint, sizeof(client->hint)))
        client->hint[0] = 0;
    client_set_aside(client);
    for (unsigned i = 0; client->hint[0] && i < client->count; i++)
        if (strcmp(client->addresses[i], asked) == 0)
            client->next = is_local(client->addresses[0]) ? 0 : i;
}

// The pause grows after a second of an outage, and differs between clients: thousands of them would
// otherwise keep the members from electing a leader.
//
// A request that is sent just before the deadline gets no answer in time, so its outcome would be
// unknown although all members have refused it. Therefore the last pause lasts until the deadline.
static void client_pause(const struct store_client *client, uint64_t deadline)
{
    uint64_t now = clock_monotonic_ns(), left = now < deadline ? deadline - now : 0;
    uint64_t outage = now - client->failing_since, random = 0, pause = left;
    uint64_t most = client->timeout < 2 * NSEC_PER_SEC ? client->timeout : 2 * NSEC_PER_SEC;
    uint64_t growth = outage < NSEC_PER_SEC ? 0 : outage < most ? outage : most;
    random_bytes(&random, sizeof(random));
    if (left >= 2 * RETRY_NS) {
        pause = RETRY_NS / 2 + random % (RETRY_NS + growth / 4);
        pause = pause < left - RETRY_NS ? pause : left - RETRY_NS;
    }
    poll(NULL, 0, (int)(pause / NSEC_PER_MSEC + 1));
}

// Waits for the answer to the request that was just sent. Returns false if none came.
static bool client_await_answer(struct store_client *client, enum protocol_request kind,
                                uint64_t deadline, struct byte_reader *answer, struct error *err)
{
    uint64_t now = clock_monotonic_ns();
    uint16_t type;
    int r = store_client_next(client, now < deadline ? deadline - now : 0, &type, answer, err);
    // More frames follow the answers to these two, and would be sent in vain.
    if (r == -ETIMEDOUT && kind != REQUEST_WATCH && kind != REQUEST_SNAPSHOT)
        client_note_late_answer(client);
    else if (r)
        client_disconnect(client);
    if (r == -ETIMEDOUT)
        error_set(err, ETIMEDOUT, "store: no answer in time: %s", store_status_text(STORE_UNKNOWN));
    return !r;
}

enum store_status store_client_request(struct store_client *client, enum protocol_request kind,
                                       const void *body, size_t length, struct byte_reader *answer,
                                       struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + client->timeout;
    *answer = (struct byte_reader){0};
    enum store_status status = STORE_NO_LEADER;
    bool refused = false; // a member answered, and refused the request
    bool reason_known = false;
    unsigned hints = 0;
    error_set(err, ETIMEDOUT, "store: no answer in time");
    if (!client->failing_since)
        client->failing_since = clock_monotonic_ns();
    while (clock_monotonic_ns() < deadline) {
        struct error why = {0};
        if (client_connect_any(client, deadline, &why)) {
            // If the last attempt only ran out of time, the earlier reason is more useful.
            if (err && (why.code != ETIMEDOUT || !reason_known))
                *err = why;
            reason_known = true;
            // This member does not belong to the pinned CA. Another attempt will not change that.
            if (client->pinned && client->link.stream.fault[0])
                return STORE_NO_LEADER;
            client_pause(client, deadline);
            continue;
        }
        if (client_send_next(client, kind, body, length, deadline)) {
            // Part of the request may have arrived. The member discards an incomplete frame, so it
            // is safe to repeat the request.
            client_disconnect(client);
            client_pause(client, deadline);
            continue;
        }
        if (!client_await_answer(client, kind, deadline, answer, err))
            return STORE_UNKNOWN; // the member may have executed the request
        if (link_note_refused_patch(&client->link, answer)) {
            *answer = (struct byte_reader){0};
            continue;
        }
        status = answer->length > answer->offset ? (enum store_status)answer->data[answer->offset]
                                                 : STORE_UNKNOWN;
        if (err)
            *err = (struct error){0}; // the status says what is wrong
        if (!tries_elsewhere(status) || client->sticky) {
            client->failing_since = 0;
            client_settle_kept(client);
            return status;
        }
        refused = true;
        if (status == STORE_NOT_LEADER)
            take_hint(client, *answer);
        else if (status != STORE_BUSY)
            client_set_aside(client);
        *answer = (struct byte_reader){0}; // it was in the link's buffer
        // Two members may name each other for a moment.
        if (!client->hint[0] || ++hints > 2)
            client_pause(client, deadline);
    }
    if (refused)
        error_set(err, ETIMEDOUT, "store: %s", store_status_text(status));
    return refused ? status : STORE_NO_LEADER;
}

enum store_status store_client_send(struct store_client *client, enum protocol_request kind,
                                    struct byte_writer *body, struct byte_reader *answer,
                                    struct error *err)
{
    enum store_status status = STORE_BUSY;
    if (!body->failed)
        status = store_client_request(client, kind, body->data, body->length, answer, err);
    byte_writer_free(body);
    return status;
}

int store_client_watch(struct store_client *client, const struct store_watch *watch,
                       struct error *err)
{
    uint8_t end[STORE_KEY_MAX];
    struct byte_writer body;
    struct byte_reader answer;
    byte_writer_init(&body);
    byte_writer_string(&body, watch->prefix);
    byte_writer_u8(&body, STORE_UNTIL);
    byte_writer_blob(&body, end, store_prefix_end(store_string(watch->prefix), end));
    byte_writer_u64(&body, watch->from);
    byte_writer_u8(&body, (watch->progress ? PROTOCOL_WATCH_PROGRESS : 0) |
                              (watch->except ? PROTOCOL_WATCH_EXCEPT : 0) |
                              (watch->lazy ? PROTOCOL_WATCH_LAZY : 0) |
                              (watch->part ? PROTOCOL_WATCH_PART : 0));
    if (watch->except)
        byte_writer_string(&body, watch->except);
    if (watch->lazy)
        byte_writer_string(&body, watch->lazy);
    if (watch->part)
        byte_writer_bytes(&body, watch->part->data, watch->part->length);
    enum store_status status =
        store_client_send(client, REQUEST_WATCH, &body, watch->part ? watch->state : &answer, err);
    if (status == STORE_OK)
        return 0;
    bool refused = status == STORE_INVALID || (watch->part && status == STORE_TOO_LARGE);
    return error_set(err, refused ? EINVAL : EAGAIN, "store: %s", store_status_text(status));
}

// Sends a request with the id of the last one, and doesn't wait for its answer.
static void client_post(struct store_client *client, enum protocol_request kind, const void *body,
                        size_t length)
{
    if (client->link.stream.fd >= 0 &&
        client_send_request(client, kind, body, length, clock_monotonic_ns() + client->timeout))
        client_disconnect(client); // store_client_next() reports it
}

void store_client_ask_progress(struct store_client *client, uint64_t revision)
{
    uint8_t body[sizeof(revision)];
    bytes_put_u64(body, revision);
    client_post(client, REQUEST_PROGRESS, body, sizeof(body));
}

void store_client_await_access(struct store_client *client, uint32_t sum)
{
    uint8_t body[sizeof(sum)];
    bytes_put_u32(body, sum);
    client_post(client, REQUEST_ACCESS_WAIT, body, sizeof(body));
}

// The caller frees the body, also if it has failed.
static void client_encode_txn(struct byte_writer *body, const struct store_txn *txn, bool stale)
{
    byte_writer_init(body);
    byte_writer_u8(body, stale ? PROTOCOL_STALE : 0);
    store_txn_encode(body, txn);
}

static int client_decode_result(struct store_result *result, const struct store_txn *txn,
                                const struct byte_reader *answer, struct error *err)
{
    if (store_result_decode(result, answer->data + answer->offset, byte_reader_left(answer)))
        return error_set(err, EBADMSG, "store: the answer can't be understood");
    if (store_result_fits(result, txn))
        return 0;
    store_result_free(result);
    return error_set(err, EBADMSG, "store: the answer is to another question");
}

int store_client_txn(struct store_client *client, const struct store_txn *txn, bool stale,
                     struct store_result *result, struct error *err)
{
    struct byte_writer body;
    struct byte_reader answer;
    *result = (struct store_result){.status = store_txn_check(txn, false)};
    if (result->status != STORE_OK)
        return 0;
    client_encode_txn(&body, txn, stale);
    if (body.failed) {
        byte_writer_free(&body);
        return error_set(err, ENOMEM, "store client: out of memory");
    }
    result->status = store_client_send(client, REQUEST_TXN, &body, &answer, err);
    if (result->status == STORE_UNKNOWN || tries_elsewhere(result->status))
        return 0;
    return client_decode_result(result, txn, &answer, err);
}

// Returns how many it has sent.
static size_t client_send_txns(struct store_client *client, const struct store_txn *txns,
                               size_t count, uint64_t deadline)
{
    size_t sent = 0;
    while (sent < count && client->link.stream.fd >= 0) {
        struct byte_writer body;
        client_encode_txn(&body, &txns[sent], false);
        client->link.request++;
        if (body.failed ||
            client_send_request(client, REQUEST_TXN, body.data, body.length, deadline))
            client_disconnect(client);
        else
            sent++;
        byte_writer_free(&body);
    }
    return sent;
}

void store_client_txns(struct store_client *client, const struct store_txn *txns, size_t count,
                       struct store_result *results, struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + client->timeout, first = client->link.request + 1;
    size_t sent = count > 1 ? client_send_txns(client, txns, count, deadline) : 0;
    struct byte_reader answer;
    for (size_t i = 0; i < count; i++)
        results[i] = (struct store_result){.status = i < sent ? STORE_UNKNOWN : STORE_NO_LEADER};
    for (size_t left = sent; left; left--) {
        uint64_t now = clock_monotonic_ns();
        uint16_t type;
        client->link.earlier = sent - 1;
        int r = store_client_next(client, now < deadline ? deadline - now : 0, &type, &answer, err);
        client->link.earlier = 0;
        if (r) {
            client_disconnect(client);
            break;
        }
        size_t at = client->link.answered - first;
        store_result_free(&results[at]);
        if (client_decode_result(&results[at], &txns[at], &answer, err))
            results[at] = (struct store_result){.status = STORE_UNKNOWN};
    }
    if (count && tries_elsewhere(results[0].status) &&
        store_client_txn(client, &txns[0], false, &results[0], err))
        results[0] = (struct store_result){.status = STORE_UNKNOWN};
}
