#include "cluster/heartbeat/confirmations.h"

#include <gnutls/crypto.h>
#include <gnutls/gnutls.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/net/host_port.h"
#include "base/net/resolve.h"

enum { DATAGRAM_VERSION = 3, DATAGRAMS_AT_ONCE = 64, PROBES_UNTIL_REPORT = 5 };
enum { DATAGRAM_IS_ANSWER = 1, DATAGRAM_IS_PROBE = 2 };
#define PROBE_NS (5 * 60 * NSEC_PER_SEC)

// An answer repeats its question. Both are signed with the key of the host that is asked.
struct datagram {
    uint8_t version, flags;
    char store[64], asker[64], asked[64];
    char boot_id[UUID_TEXT_SIZE];                  // of the asking host
    uint8_t incarnation[8], nonce[8], asked_at[8]; // of the asking host
    uint8_t claim_revision[8], claim_digest[8];
    uint8_t mac[32];
};

void confirmations_resolve(const char *text, union heartbeat_address *address)
{
    struct resolved found;
    struct host_port parts;
    memset(address, 0, sizeof(*address));
    if (!host_port_parse(text, &parts) || !resolve_host(parts.host, parts.port, 0, &found))
        return;
    if (found.addresses[0].length <= sizeof(*address))
        memcpy(address, &found.addresses[0], found.addresses[0].length);
}

static size_t confirmations_count_peers(const struct heartbeat_view *view)
{
    size_t count = 0;
    for (size_t i = 0; i < view->count; i++)
        count += view->hosts[i].status_mod != 0;
    return count;
}

struct confirmation_peer *confirmations_find_peers(const struct heartbeat_view *view)
{
    struct confirmation_peer *peers = calloc(view->count + 1, sizeof(*peers));
    size_t next = 0;
    for (size_t i = 0; peers && i < view->count; i++) {
        const struct heartbeat_host *host = &view->hosts[i];
        if (!host->status_mod)
            continue;
        struct confirmation_peer *peer = &peers[next++];
        peer->host = host;
        confirmations_resolve(host->address, &peer->address);
    }
    return peers;
}

static int confirmations_open_socket(int family)
{
    int fd = socket(family, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd >= 0 && family == AF_INET6) // dual stack, so that IPv4 peers are reachable too
        setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &(int){0}, sizeof(int));
    return fd;
}

int confirmations_open(struct confirmations *confirmations, struct heartbeat_page *page)
{
    int fd = confirmations_open_socket(AF_INET6);
    if (fd < 0)
        fd = confirmations_open_socket(AF_INET);
    *confirmations = (struct confirmations){
        .asking = fd, .answering = -1, .page = page, .promised_at = clock_boottime_ns()};
    return fd < 0 ? -errno : random_bytes(&confirmations->nonce, sizeof(confirmations->nonce));
}

int confirmations_listen(struct confirmations *confirmations,
                         const union heartbeat_address *address)
{
    int fd = confirmations_open_socket(address->any.sa_family);
    if (fd < 0)
        return -errno;
    if (bind(fd, &address->any, sizeof(*address))) {
        int r = -errno;
        close(fd);
        return r;
    }
    confirmations->answering = fd;
    return 0;
}

static void confirmations_forget_view(struct confirmations *confirmations)
{
    free(confirmations->view);
    free(confirmations->peers);
    failsafe_free(&confirmations->failsafe);
}

void confirmations_close(struct confirmations *confirmations)
{
    confirmations_forget_view(confirmations);
    if (confirmations->asking >= 0)
        close(confirmations->asking);
    if (confirmations->answering >= 0)
        close(confirmations->answering);
}

void confirmations_set_view(struct confirmations *confirmations, struct heartbeat_view *view,
                            struct confirmation_peer *peers)
{
    struct failsafe *failsafe = &confirmations->failsafe;
    const size_t count = confirmations_count_peers(view);
    confirmations_forget_view(confirmations);
    confirmations->view = view;
    confirmations->peers = peers;
    confirmations->probe_at = 0;
    failsafe->peers = peers ? calloc(count + 1, sizeof(*failsafe->peers)) : NULL;
    if (!failsafe->peers)
        return; // failsafe mode stays off
    for (size_t i = 0; i < count; i++)
        memcpy(failsafe->peers[i].host, peers[i].host->name, NAME_LIMIT + 1);
    failsafe->count = count;
    failsafe->on = view->failsafe;
    failsafe->incarnation = view->incarnation;
    failsafe->seen = view->seen;
    failsafe->members_mod = view->members_mod;
}

static bool datagram_compute_mac(const struct datagram *datagram, const char *key, uint8_t *mac)
{
    return key[0] && gnutls_hmac_fast(GNUTLS_MAC_SHA256, key, strlen(key), datagram,
                                      offsetof(struct datagram, mac), mac) == 0;
}

static bool datagram_is_signed(const struct datagram *datagram, const char *key)
{
    uint8_t mac[sizeof(datagram->mac)];
    return datagram_compute_mac(datagram, key, mac) &&
           gnutls_memcmp(mac, datagram->mac, sizeof(mac)) == 0;
}

// A datagram that can't be sent is like one that gets lost.
static void datagram_send(struct datagram *datagram, const char *key, int fd,
                          const union heartbeat_address *to)
{
    if (to->any.sa_family != AF_UNSPEC && datagram_compute_mac(datagram, key, datagram->mac))
        sendto(fd, datagram, sizeof(*datagram), 0, &to->any, sizeof(*to));
}

// ---- asking ----

void confirmations_claim(struct confirmations *confirmations, const struct lease_target *target)
{
    if (target->owner_mod <= confirmations->claim.revision)
        return;
    confirmations->claim = owner_claim_of(target->uuid, target->owner_epoch, target->owner_mod);
    failsafe_forget_confirmations(&confirmations->failsafe);
}

static void confirmations_ask_peer(const struct confirmations *confirmations, const char *self,
                                   const struct confirmation_peer *peer, uint8_t flags)
{
    struct datagram question = {.version = DATAGRAM_VERSION, .flags = flags};
    snprintf(question.store, sizeof(question.store), "%s", confirmations->view->store);
    snprintf(question.asker, sizeof(question.asker), "%s", self);
    snprintf(question.asked, sizeof(question.asked), "%s", peer->host->name);
    memcpy(question.boot_id, confirmations->view->boot_id, sizeof(question.boot_id));
    bytes_put_u64(question.incarnation, confirmations->view->incarnation);
    bytes_put_u64(question.nonce, confirmations->nonce);
    bytes_put_u64(question.claim_revision, confirmations->claim.revision);
    bytes_put_u64(question.claim_digest, confirmations->claim.digest);
    // The clock is read before the question is sent, because the deadline counts from then.
    bytes_put_u64(question.asked_at, clock_boottime_ns());
    datagram_send(&question, peer->host->key, confirmations->asking, &peer->address);
}

void confirmations_ask(struct confirmations *confirmations, const char *self)
{
    for (size_t i = 0; i < confirmations->failsafe.count; i++)
        confirmations_ask_peer(confirmations, self, &confirmations->peers[i], 0);
}

const char *confirmations_probe(struct confirmations *confirmations, const char *self)
{
    const uint64_t now = clock_boottime_ns();
    const bool all = now >= confirmations->probe_at;
    const char *unreached = "";
    if (all)
        confirmations->probe_at = now + PROBE_NS;
    for (size_t i = 0; confirmations->failsafe.on && i < confirmations->failsafe.count; i++) {
        struct confirmation_peer *peer = &confirmations->peers[i];
        if (!all && !peer->unanswered)
            continue;
        if (peer->unanswered++ >= PROBES_UNTIL_REPORT)
            unreached = peer->host->name;
        confirmations_ask_peer(confirmations, self, peer, DATAGRAM_IS_PROBE);
    }
    return unreached;
}

static void confirmations_take_answer(struct confirmations *confirmations, const char *self,
                                      const struct datagram *answer)
{
    uint64_t asked_at = bytes_get_u64(answer->asked_at);
    if (strcmp(answer->asker, self) != 0 || bytes_get_u64(answer->nonce) != confirmations->nonce ||
        bytes_get_u64(answer->incarnation) != confirmations->view->incarnation ||
        asked_at > clock_boottime_ns())
        return;
    for (size_t i = 0; i < confirmations->failsafe.count; i++) {
        struct confirmation_peer *peer = &confirmations->peers[i];
        if (strcmp(peer->host->name, answer->asked) != 0 ||
            !datagram_is_signed(answer, peer->host->key))
            continue;
        peer->unanswered = 0;
        if (!(answer->flags & DATAGRAM_IS_PROBE) &&
            bytes_get_u64(answer->claim_revision) == confirmations->claim.revision)
            failsafe_confirmed(&confirmations->failsafe, answer->asked, asked_at);
    }
}

// ---- answering ----

static struct heartbeat_promise *confirmations_find_promise(struct heartbeat_page *page,
                                                            const char *host)
{
    const unsigned count = atomic_load(&page->promise_count);
    for (unsigned i = 0; i < count; i++)
        if (strcmp(page->promises[i].host, host) == 0)
            return &page->promises[i];
    return NULL;
}

// Returns NULL if the page is full.
static struct heartbeat_promise *confirmations_obtain_promise(struct heartbeat_page *page,
                                                              const char *host)
{
    const unsigned count = atomic_load(&page->promise_count);
    struct heartbeat_promise *promise = confirmations_find_promise(page, host);
    if (promise || count == HEARTBEAT_PROMISES)
        return promise;
    snprintf(page->promises[count].host, NAME_LIMIT + 1, "%.*s", NAME_LIMIT, host);
    atomic_store(&page->promise_count, count + 1);
    return &page->promises[count];
}

static void confirmations_note_claim(struct heartbeat_promise *promise,
                                     const struct datagram *question)
{
    const uint64_t revision = bytes_get_u64(question->claim_revision);
    if (revision == atomic_load(&promise->claim_revision))
        return;
    atomic_store(&promise->claim_revision, UINT64_MAX);
    atomic_store(&promise->claim_digest, bytes_get_u64(question->claim_digest));
    atomic_store(&promise->claim_revision, revision);
}

// Whether the question is from an incarnation that is over, or was asked before. By replaying a
// recorded question, anybody could keep a dead host from being fenced.
//
// The times of questions can only be compared within one boot. The name and the incarnation don't
// identify a boot, because a host that was removed starts with the first incarnation again.
static bool confirmations_is_outdated(const struct confirmations *confirmations,
                                      const struct datagram *question)
{
    const struct heartbeat_view *view = confirmations->view;
    const uint64_t incarnation = bytes_get_u64(question->incarnation);
    bool known;
    size_t at =
        record_view_search(view->hosts, view->count, sizeof(*view->hosts), question->asker, &known);
    if (known && incarnation < view->hosts[at].least_incarnation)
        return true;
    if (known && incarnation == view->hosts[at].least_incarnation && view->hosts[at].boot_id[0] &&
        strcmp(question->boot_id, view->hosts[at].boot_id) != 0)
        return true;
    const struct heartbeat_promise *last =
        confirmations_find_promise(confirmations->page, question->asker);
    return last && incarnation == last->incarnation &&
           strcmp(question->boot_id, last->boot_id) == 0 &&
           bytes_get_u64(question->asked_at) <= last->asked_at;
}

// Promises that this host's manager won't fence the asker for the length of a lease.
static bool confirmations_promise(struct confirmations *confirmations,
                                  const struct datagram *question)
{
    struct heartbeat_promise *promise =
        confirmations_obtain_promise(confirmations->page, question->asker);
    if (!promise)
        return false;
    promise->incarnation = bytes_get_u64(question->incarnation);
    promise->asked_at = bytes_get_u64(question->asked_at);
    memcpy(promise->boot_id, question->boot_id, sizeof(promise->boot_id));
    confirmations_note_claim(promise, question);
    confirmations->promised_at = clock_boottime_ns();
    atomic_store(&promise->at, confirmations->promised_at);
    return true;
}

static void confirmations_answer(struct confirmations *confirmations, const char *self,
                                 struct datagram *question, const union heartbeat_address *from)
{
    const char *key = confirmations->view->key;
    if (strcmp(question->asked, self) != 0 || !datagram_is_signed(question, key))
        return;
    // Probes are refused like questions, so that the asker can warn before an outage.
    if (confirmations_is_outdated(confirmations, question))
        return;
    if (!(question->flags & DATAGRAM_IS_PROBE) && !confirmations_promise(confirmations, question))
        return;
    question->flags |= DATAGRAM_IS_ANSWER;
    datagram_send(question, key, confirmations->answering, from);
}

// Returns false if nothing has arrived.
static bool confirmations_receive_one(struct confirmations *confirmations, const char *self, int fd)
{
    struct datagram datagram;
    union heartbeat_address from = {0};
    socklen_t size = sizeof(from);
    ssize_t n =
        fd < 0 ? -1 : recvfrom(fd, &datagram, sizeof(datagram), MSG_TRUNC, &from.any, &size);
    if (n != (ssize_t)sizeof(datagram))
        return n >= 0;
    if (datagram.version != DATAGRAM_VERSION || datagram.asker[NAME_LIMIT] ||
        datagram.asked[NAME_LIMIT] || datagram.boot_id[UUID_TEXT_SIZE - 1] ||
        !confirmations->view ||
        strncmp(datagram.store, confirmations->view->store, sizeof(datagram.store)) != 0)
        return true;
    if (datagram.flags & DATAGRAM_IS_ANSWER)
        confirmations_take_answer(confirmations, self, &datagram);
    else if (fd == confirmations->answering)
        confirmations_answer(confirmations, self, &datagram, &from);
    return true;
}

bool confirmations_receive(struct confirmations *confirmations, const char *self)
{
    bool more = true;
    for (int i = 0; more && i < DATAGRAMS_AT_ONCE; i++) {
        more = confirmations_receive_one(confirmations, self, confirmations->asking);
        more |= confirmations_receive_one(confirmations, self, confirmations->answering);
    }
    return more;
}
