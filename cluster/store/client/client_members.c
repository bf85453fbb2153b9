// Which member a client asks next, and which links to the others it keeps.
#include <arpa/inet.h>
#include <string.h>

#include "base/clock.h"
#include "base/ids.h"
#include "base/net/host_port.h"
#include "base/net/tcp.h"
#include "cluster/store/client/client_internal.h"

enum {
    PATIENCE_MAX = 3,
    // Between probes of a spare link. Linux forgets a neighbor's hardware address after 60 s
    // without use, and asking for it again is a broadcast to all hosts. A use doesn't count for up
    // to 50 s after the last one that did.
    SPARE_PROBE_SECONDS = 55,
};
#define QUEUE_NS (30 * NSEC_PER_SEC) // see store_client_follow_route()
#define CALM_NS  (60 * NSEC_PER_SEC) // without an answer that was given up; then patience ends

// ---- members that can't be reached ----

#define DETOUR_NS (20 * NSEC_PER_SEC) // for how long other members are asked to pass on instead
#define SKIP_NS   (2 * NSEC_PER_SEC)  // for how long the search for a member skips it

static void client_note_unreached(struct store_client *client, const char *where)
{
    if (!client->allows_detours || store_address_is_local(where))
        return;
    memcpy(client->unreached, where, sizeof(client->unreached));
    client->unreached_at = clock_monotonic_ns();
}

static bool client_has_missed(const struct store_client *client, const char *where, uint64_t ns)
{
    return client->unreached_at && strcmp(client->unreached, where) == 0 &&
           clock_monotonic_ns() - client->unreached_at < ns;
}

static bool client_read_hint(struct byte_reader answer, char where[MEMBER_ADDRESS_SIZE])
{
    byte_reader_u8(&answer);
    byte_reader_u64(&answer);
    return byte_reader_string(&answer, where, MEMBER_ADDRESS_SIZE);
}

bool store_client_misses_leader(const struct store_client *client, struct byte_reader answer)
{
    char leader[MEMBER_ADDRESS_SIZE];
    return client_read_hint(answer, leader) && client_has_missed(client, leader, DETOUR_NS);
}

// ---- kept links ----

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
    store_link_close(&link);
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
    struct host_port endpoint;
    struct in6_addr number;
    bool listed = false;
    for (unsigned i = 0; i < client->count; i++)
        listed = listed || strcmp(client->addresses[i], where) == 0;
    return client->keeps_spares && listed && !store_address_is_local(where) &&
           host_port_parse(where, &endpoint) &&
           (inet_pton(AF_INET, endpoint.host, &number) ||
            inet_pton(AF_INET6, endpoint.host, &number));
}

void store_client_settle_kept(struct store_client *client)
{
    for (unsigned i = client->kept_count; i--;) {
        struct store_link *link = &client->kept[i];
        bool was_spare = link->is_spare;
        link->is_spare = !link->owed_until && !link->is_no_member &&
                         client_may_keep_spare(client, link->address);
        if (!link->is_spare)
            client_close_kept(client, i);
        else if (!was_spare)
            tcp_delay_probes(link->stream.fd, SPARE_PROBE_SECONDS);
    }
}

void store_client_set_aside(struct store_client *client, struct store_link *link)
{
    if (strcmp(client->addresses[client->next % client->count], link->address) == 0)
        client->next++;
    if (link->stream.fd < 0 || client->kept_count == ADDRESSES_MAX ||
        store_link_repeats_data(link)) {
        store_link_close(link);
        return;
    }
    client->kept[client->kept_count++] = *link;
    store_link_init(link);
}

// Continues with the kept link to this address. Returns false if there is none.
static bool client_take_kept(struct store_client *client, struct store_link *link,
                             const char *where)
{
    const struct store_link *kept = client_find_kept(client, where);
    if (kept)
        *link = client_remove_kept(client, (unsigned)(kept - client->kept));
    return kept != NULL;
}

// The late answer may never come. If the member is only slow, the next one gets twice the time.
static void client_give_up_answer(struct store_client *client, struct store_link *link)
{
    client->gave_up_at = clock_monotonic_ns();
    client->patience += client->patience < PATIENCE_MAX;
    store_link_close(link);
}

// A local socket may be a client host's proxy, and doesn't show whether the member behind it is
// alive. So its first late answer is given up immediately.
void store_client_note_late_answer(struct store_client *client)
{
    uint64_t now = clock_monotonic_ns();
    if (now - client->gave_up_at > CALM_NS)
        client->patience = 0;
    bool local = store_address_is_local(client->link.address);
    if (client->link.stream.fd >= 0 && store_link_repeats_data(&client->link))
        client_note_unreached(client, client->link.address);
    if (!client->link.owed_until)
        client->link.owed_until = now + ((local ? 1 : 4) * client->timeout << client->patience);
    if (local && !client->patience)
        client_give_up_answer(client, &client->link);
    store_client_set_aside(client, &client->link);
}

void store_client_leave_silent_proxy(struct store_client *client)
{
    for (unsigned i = client->kept_count; i--;)
        if (store_address_is_local(client->kept[i].address) && client->kept[i].owed_until)
            client_close_kept(client, i);
}

void store_client_leave(struct store_client *client)
{
    store_link_close(&client->link);
}

// Whether a kept link can take a request. If the member has closed it, the outcome would be
// unknown. The request doesn't wait for a late answer, because it needs all its time for its own.
static bool client_may_resume(struct store_client *client, struct store_link *link)
{
    struct byte_reader late;
    uint16_t type;
    if (store_link_is_closed_by_member(link))
        return false;
    if (link->owed_until)
        store_link_next(link, client->route, 0, &type, &late, NULL);
    if (link->owed_until && clock_monotonic_ns() >= link->owed_until)
        client_give_up_answer(client, link);
    return link->stream.fd >= 0;
}

// Connects `link` to this address. If its handshake is slow, it is set aside.
static int client_connect_to(struct store_client *client, struct store_link *link,
                             const char *where, uint64_t deadline)
{
    store_link_close(link);
    bool resumes = client_take_kept(client, link, where) && client_may_resume(client, link);
    int r = resumes ? 0 : store_link_open(client, link, where, deadline);
    if (r)
        return r;
    r = store_link_await(link, deadline);
    if (r == -ETIMEDOUT)
        store_client_set_aside(client, link);
    return r;
}

// ---- the choice of a member ----

// The member of a spare link may have died without a sign, and a write would wait for it for all
// its time. So it first gets a request that changes nothing. Any answer shows that it is alive.
static int client_try_spare(struct store_client *client, uint64_t deadline)
{
    struct byte_reader answer;
    uint64_t now = clock_monotonic_ns();
    uint16_t type;
    client->link.is_spare = false;
    client->link.request++;
    int r = store_link_send(&client->link, REQUEST_PROGRESS, NULL, 0, deadline);
    if (!r)
        r = store_client_next(client, now < deadline ? deadline - now : 0, &type, &answer, NULL);
    if (r == -ETIMEDOUT)
        store_client_note_late_answer(client);
    else if (r)
        store_link_close(&client->link);
    return r;
}

static bool link_is_ready(const struct store_link *link)
{
    return !link->is_shaking && !link->owed_until && !link->is_no_member &&
           !store_address_is_local(link->address);
}

// Whether the kept links reach all members but one. Then one of them belongs to the majority.
static bool client_has_enough_links(const struct store_client *client)
{
    unsigned members = 0, ready = 0;
    for (unsigned i = 0; i < client->count; i++)
        members += !store_address_is_local(client->addresses[i]);
    for (unsigned i = 0; i < client->kept_count; i++)
        ready += link_is_ready(&client->kept[i]);
    return ready >= 2 && ready + 1 >= members;
}

// Whether to continue with a kept link, instead of a new handshake with the next member.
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
    int r = !chosen && client->route ? store_route_read(client->route, where) : -ENOENT;
    if (r != -ENOENT)
        return r == 0;
    for (unsigned i = 0; !chosen && i < client->kept_count; i++)
        chosen = client_prefers(client, &client->kept[i]) ? client->kept[i].address : NULL;
    if (!chosen &&
        client_has_missed(client, client->addresses[client->next % client->count], SKIP_NS))
        client->next++;
    memcpy(where, chosen ? chosen : client->addresses[client->next++ % client->count],
           MEMBER_ADDRESS_SIZE);
    client->hint[0] = 0;
    return true;
}

int store_client_connect_any(struct store_client *client, uint64_t deadline, struct error *err)
{
    char where[MEMBER_ADDRESS_SIZE];
    // A request to a member that is known to be gone would have an unknown outcome.
    if (client->link.stream.fd >= 0 &&
        !(client->keeps_spares && store_link_is_closed_by_member(&client->link)))
        return 0;
    if (!client_choose_member(client, where))
        return error_set(err, EAGAIN, "lost connection to the store leader at %s", where);
    client->spare_at = 0;
    // Limit the time for one member, so that time remains for the others if it is dead.
    uint64_t soon = clock_monotonic_ns() + NSEC_PER_SEC;
    soon = soon < deadline ? soon : deadline;
    int r = client_connect_to(client, &client->link, where, soon);
    if (!r && client->link.is_spare)
        r = client_try_spare(client, soon);
    if (r && !client_find_kept(client, where)) // a link is kept if its member is only slow
        client_note_unreached(client, where);
    if (r == -ECONNREFUSED)
        store_route_doubt(client->route, client->link.address);
    if (r && client->link.stream.fault[0])
        return error_set(err, EPROTO, "cannot connect to the store at %s: %s", where,
                         client->link.stream.fault);
    if (r)
        return error_set_errno(err, -r, "cannot connect to the store at %s", where);
    return 0;
}

// If the leader is slow, this member is asked again, because another one would cost a handshake.
// This host's member comes before it: it costs none, and may be the leader.
void store_client_take_hint(struct store_client *client, struct byte_reader answer)
{
    char asked[MEMBER_ADDRESS_SIZE];
    memcpy(asked, client->link.address, sizeof(asked));
    if (!client_read_hint(answer, client->hint))
        client->hint[0] = 0;
    store_client_set_aside(client, &client->link);
    for (unsigned i = 0; client->hint[0] && i < client->count; i++)
        if (strcmp(client->addresses[i], asked) == 0)
            client->next = store_address_is_local(client->addresses[0]) ? 0 : i;
}

// ---- spare links ----

// After an outage, all clients are missing the same links. They open them when the members have
// calmed down, and at different times.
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
            (!kept || kept->is_shaking || store_link_is_closed_by_member(kept)))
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
        struct store_link spare;
        store_link_init(&spare);
        r = client_connect_to(client, &spare, where, clock_monotonic_ns() + client->timeout / 8);
        if (!r && client->kept_count < ADDRESSES_MAX)
            client->kept[client->kept_count++] = spare;
        else
            store_link_close(&spare);
        store_client_settle_kept(client);
    } else if (client->kept_count && store_address_is_local(client->link.address)) {
        // One of the spare links leads to the leader, without the proxy.
        store_link_close(&client->link);
    }
    // A slow handshake continues at the next call.
    if (r && !(where && client_find_kept(client, where)))
        client_put_off_spares(client);
}
