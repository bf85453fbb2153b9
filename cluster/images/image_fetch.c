#include "cluster/images/image_fetch.h"

#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "base/background.h"
#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/wait_ready.h"
#include "cluster/images/image_wire.h"
#include "host/images/pieces.h"
#include "host/images/verify/checksum_file.h"

enum {
    LINKS = 8,
    LINKS_TO_PEER = 3, // most links to one peer, used only if other peers are scarce
    EMPTY_ANSWERS = 4, // NOTHING answers until a link switches peers; the first link needs one
    PEERS_LIMIT = 128, // larger clusters are sampled
};
#define PATIENCE_NS (30 * NSEC_PER_SEC) // longest wait for a piece; longer than the wait for a turn
#define TICK_NS     (250 * NSEC_PER_MSEC)
#define REFRESH_NS  (8 * NSEC_PER_SEC) // longest interval between reads of the copy records

enum peer_state { PEER_IDLE, PEER_SENDING, PEER_CHOKED, PEER_FAILED, PEER_DROPPED };
static const char *const peer_states[] = {"idle", "sending", "choked", "failed", "dropped"};

struct fetch_peer {
    char host[NAME_LIMIT + 1], address[RECORD_ADDRESS_SIZE]; // constant while the peer has links
    bool complete;
    enum peer_state state;
    unsigned links;
    uint64_t bytes;    // of verified pieces
    uint64_t retry_ns; // no new link before this time
};

struct fetch_link {
    struct fetch *fetch;
    pthread_t thread;
    bool runs;
    struct fetch_peer *peer;
    struct tls_stream *stream; // set and cleared under the lock
    uint8_t *buffer, *wanted;
};

struct fetch {
    struct image_context *context;
    const struct image_fetch_request *request;
    struct arriving_image arriving;
    struct fetch_link links[LINKS];
    size_t wanted_size;
    uint64_t begun_ns;

    pthread_mutex_t lock; // guards the rest, and whether `arriving` has its list
    pthread_cond_t changed;
    struct fetch_peer peers[PEERS_LIMIT];
    unsigned peer_count;
    uint8_t *wanted; // a bit for each piece that isn't here, and that no link is receiving
    uint32_t have, resumed, wanted_count;
    uint64_t progress_ns;
    bool ends;
    struct error fault;   // a local error, such as a full disk
    struct error refusal; // the last error from a peer
};

static uint32_t fetch_random(uint32_t limit)
{
    uint32_t number = 0;
    random_bytes(&number, sizeof(number));
    return number % limit;
}

// The caller holds the lock.
static void fetch_check_end(struct fetch *fetch)
{
    if (fetch->fault.code ||
        (fetch->arriving.list.entries && fetch->have == fetch->arriving.list.count))
        fetch->ends = true;
    if (fetch->ends)
        pthread_cond_broadcast(&fetch->changed);
}

// ---- peers ----

// Chooses among the peers with the fewest links. The first link prefers a host that has the whole
// image. Otherwise, a group of receivers that are all missing the same pieces might only ask each
// other. The caller holds the lock.
static struct fetch_peer *fetch_choose_peer(struct fetch *fetch, bool prefers_complete)
{
    const uint64_t now = clock_monotonic_ns();
    struct fetch_peer *best = NULL;
    unsigned least = UINT_MAX, equal = 0;
    for (struct fetch_peer *peer = fetch->peers; peer < fetch->peers + fetch->peer_count; peer++) {
        unsigned cost = 2 * peer->links + (prefers_complete && !peer->complete);
        if (peer->state == PEER_DROPPED || peer->retry_ns > now || cost > least ||
            peer->links >= (peer->state == PEER_FAILED ? 1 : LINKS_TO_PEER))
            continue;
        equal = cost < least ? 1 : equal + 1;
        least = cost;
        if (fetch_random(equal) == 0)
            best = peer;
    }
    return best;
}

static int fetch_add_peer(void *opaque, const struct record *record, struct error *err)
{
    struct fetch *fetch = opaque;
    const struct image_copy_record *copy = &record->value.image_copy;
    const char *host = image_record_second(record);
    if (!name_is_valid(host) || strcmp(host, fetch->context->host) == 0)
        return 0;
    pthread_mutex_lock(&fetch->lock);
    struct fetch_peer *peer = fetch->peers, *end = peer + fetch->peer_count;
    while (peer < end && strcmp(peer->host, host) != 0)
        peer++;
    bool known = peer < end;
    if (!known && fetch->peer_count < PEERS_LIMIT)
        fetch->peer_count++;
    else if (!known)
        peer = &fetch->peers[fetch_random(PEERS_LIMIT)];
    // Don't evict a peer that has sent data, or that is a working holder of the image.
    if (!known && !peer->links && !peer->bytes && peer->state != PEER_DROPPED &&
        (!peer->complete || copy->state == IMAGE_COPY_COMPLETE || peer->state == PEER_FAILED)) {
        *peer = (struct fetch_peer){0};
        snprintf(peer->host, sizeof(peer->host), "%s", host);
        known = true;
    }
    if (known)
        peer->complete = copy->state == IMAGE_COPY_COMPLETE;
    if (known && !peer->links)
        memcpy(peer->address, copy->address, sizeof(peer->address));
    pthread_mutex_unlock(&fetch->lock);
    return 0;
}

// ---- one link ----

// Records the peer's state. Returns false if the link has to end.
static bool fetch_link_note(struct fetch_link *link, enum peer_state state)
{
    struct fetch *fetch = link->fetch;
    pthread_mutex_lock(&fetch->lock);
    if (link->peer->state != PEER_DROPPED)
        link->peer->state = state;
    bool continues = link->peer->state != PEER_DROPPED && !fetch->ends;
    pthread_mutex_unlock(&fetch->lock);
    return continues;
}

static int fetch_link_fail(int answer, struct error *err)
{
    return answer == IMAGE_MISSING
               ? error_set(err, ENOENT, "image not found")
               : error_set_errno(err, answer < 0 ? -answer : EPROTO, "cannot receive the image");
}

static int fetch_link_get_list(struct fetch_link *link, struct error *err)
{
    struct fetch *fetch = link->fetch;
    pthread_mutex_lock(&fetch->lock);
    struct piece_list list = fetch->arriving.list;
    pthread_mutex_unlock(&fetch->lock);
    if (list.entries)
        return 0;
    size_t size = (size_t)list.count * PIECE_ENTRY_SIZE, length = 0;
    list.entries = malloc(size + 1);
    int r = list.entries ? image_wire_send(link->stream, IMAGE_LIST, NULL, 0) : -ENOMEM;
    if (!r)
        r = image_wire_receive(link->stream, list.entries, size, &length);
    if (r != IMAGE_LIST)
        r = fetch_link_fail(r, err);
    else if (length != size || !piece_list_is_valid(&list, fetch->request->about->list))
        r = error_set(err, EBADMSG, "received an invalid piece list");
    else
        r = 0;
    pthread_mutex_lock(&fetch->lock);
    if (!r && !fetch->arriving.list.entries)
        arriving_image_set_list(&fetch->arriving, list.entries, &fetch->fault);
    else
        free(list.entries);
    fetch_check_end(fetch);
    pthread_mutex_unlock(&fetch->lock);
    return r;
}

// Reserves the first piece of an offer that is still wanted. Returns UINT32_MAX if there is none.
static uint32_t fetch_reserve(struct fetch *fetch, const uint8_t *offer, size_t length)
{
    uint32_t found = UINT32_MAX;
    pthread_mutex_lock(&fetch->lock);
    for (size_t at = 0; at + 4 <= length && found == UINT32_MAX; at += 4) {
        uint32_t index = bytes_get_u32(offer + at);
        if (index >= fetch->arriving.list.count || !(fetch->wanted[index / 8] >> index % 8 & 1))
            continue;
        fetch->wanted[index / 8] ^= (uint8_t)(1 << index % 8);
        fetch->wanted_count--;
        found = index;
    }
    pthread_mutex_unlock(&fetch->lock);
    return found;
}

static int fetch_link_take(struct fetch_link *link, uint32_t index, struct error *err)
{
    struct fetch *fetch = link->fetch;
    uint8_t request[4];
    size_t length = 0;
    bytes_put_u32(request, index);
    int r = image_wire_send(link->stream, IMAGE_TAKE, request, sizeof(request));
    if (!r)
        r = image_wire_receive(link->stream, link->buffer, PIECE_SIZE, &length);
    if (r != IMAGE_PIECE)
        r = fetch_link_fail(r, err);
    else if (!piece_list_verify(&fetch->arriving.list, index, link->buffer, length))
        r = error_set(err, EBADMSG, "received a corrupt image piece");
    else
        r = 0;
    int unwritten = r ? 0 : arriving_image_write(&fetch->arriving, index, link->buffer, length);
    pthread_mutex_lock(&fetch->lock);
    if (unwritten)
        error_set_errno(&fetch->fault, -unwritten, "cannot write to '%s'",
                        fetch->context->store->path);
    if (r || unwritten) {
        fetch->wanted[index / 8] |= (uint8_t)(1 << index % 8);
        fetch->wanted_count++;
    } else {
        fetch->have++;
        link->peer->bytes += length;
        fetch->progress_ns = clock_monotonic_ns();
    }
    fetch_check_end(fetch);
    pthread_mutex_unlock(&fetch->lock);
    return r;
}

// Copies the bitmap of wanted pieces. Returns false if the link should end: nothing is left to ask
// for, or its peer has another link while some other peer has none.
static bool fetch_link_prepare(struct fetch_link *link)
{
    struct fetch *fetch = link->fetch;
    pthread_mutex_lock(&fetch->lock);
    const struct fetch_peer *other = link->peer->links > 1 ? fetch_choose_peer(fetch, false) : NULL;
    bool continues =
        fetch->wanted_count && !(other && !other->links && other->state != PEER_FAILED);
    memcpy(link->wanted, fetch->wanted, fetch->wanted_size);
    pthread_mutex_unlock(&fetch->lock);
    return continues;
}

// Receives pieces until the peer has no more. Returns 0, -EBADMSG if the peer sent wrong data, or
// another -errno.
static int fetch_link_receive(struct fetch_link *link, struct error *err)
{
    unsigned empty = 0; // consecutive empty answers
    int r = fetch_link_get_list(link, err);
    for (bool continues = true; continues && !r && fetch_link_prepare(link);) {
        uint8_t offer[4 * IMAGE_OFFER_LIMIT];
        size_t length = 0;
        int answer =
            image_wire_send(link->stream, IMAGE_WANT, link->wanted, link->fetch->wanted_size);
        if (!answer)
            answer = image_wire_receive(link->stream, offer, sizeof(offer), &length);
        // A peer with nothing to offer is still receiving the image itself. Waiting for its next
        // piece is cheaper than a new connection.
        empty = answer == IMAGE_NOTHING ? empty + 1 : 0;
        if (empty >= (link == link->fetch->links ? 1 : EMPTY_ANSWERS))
            break;
        if (empty) {
            continues = fetch_link_note(link, PEER_IDLE);
            continue;
        }
        if (answer != IMAGE_OFFER && answer != IMAGE_CHOKED)
            return fetch_link_fail(answer, err);
        continues = fetch_link_note(link, answer == IMAGE_OFFER ? PEER_SENDING : PEER_CHOKED);
        uint32_t index = continues ? fetch_reserve(link->fetch, offer, length) : UINT32_MAX;
        if (index != UINT32_MAX)
            r = fetch_link_take(link, index, err);
    }
    return r;
}

// Receives from the peer for as long as it is useful. The caller holds the lock, which is released
// during the transfer.
static void fetch_link_use(struct fetch_link *link, struct fetch_peer *peer)
{
    struct fetch *fetch = link->fetch;
    struct tls_stream *stream = NULL;
    struct error err = {0};
    link->peer = peer;
    peer->links++;
    pthread_mutex_unlock(&fetch->lock);
    int r = image_wire_dial(&stream, fetch->context->credentials, peer->host, peer->address,
                            fetch->request->digest, &err);
    pthread_mutex_lock(&fetch->lock);
    if (!r && !fetch->ends) {
        link->stream = stream;
        pthread_mutex_unlock(&fetch->lock);
        r = fetch_link_receive(link, &err);
        pthread_mutex_lock(&fetch->lock);
        link->stream = NULL;
    }
    tls_stream_close(stream);
    peer->links--;
    // Retry sooner after -ENOENT: the peer may only just have begun to receive the image.
    peer->retry_ns = clock_monotonic_ns() + (r && r != -ENOENT ? 2 * NSEC_PER_SEC : 2 * TICK_NS);
    if (peer->state == PEER_DROPPED || (fetch->ends && r != -EBADMSG))
        return;
    if (r == -EBADMSG)
        peer->state = PEER_DROPPED;
    else if (!peer->links)
        peer->state = r ? PEER_FAILED : PEER_IDLE;
    if (r && (r == -EBADMSG || fetch->refusal.code != EBADMSG))
        error_set(&fetch->refusal, -r, "host '%s': %s", peer->host, err.message);
}

static void *fetch_link_run(void *opaque)
{
    struct fetch_link *link = opaque;
    struct fetch *fetch = link->fetch;
    background_begin();
    pthread_mutex_lock(&fetch->lock);
    while (!fetch->ends) {
        bool needed = fetch->wanted_count || !fetch->arriving.list.entries;
        struct fetch_peer *peer = needed ? fetch_choose_peer(fetch, link == fetch->links) : NULL;
        if (peer)
            fetch_link_use(link, peer);
        else
            wait_condition(&fetch->changed, &fetch->lock, clock_monotonic_ns() + TICK_NS);
    }
    pthread_mutex_unlock(&fetch->lock);
    return NULL;
}

// ---- the whole image ----

// Shows the progress, here and for `ferry image peers`.
static void fetch_report(struct fetch *fetch)
{
    const struct image_pull_options *options = fetch->request->options;
    const uint32_t count = fetch->arriving.list.count;
    json_t *sources = json_array();
    pthread_mutex_lock(&fetch->lock);
    for (const struct fetch_peer *p = fetch->peers; p < fetch->peers + fetch->peer_count; p++)
        if (p->bytes || p->state == PEER_DROPPED || (!fetch->ends && p->links))
            json_array_append_new(
                sources,
                json_pack(
                    "{s:s, s:s, s:I}", "host", p->host, "state",
                    peer_states[fetch->ends && p->state != PEER_DROPPED ? PEER_IDLE : p->state],
                    "bytes", (json_int_t)p->bytes));
    const uint32_t have = fetch->have;
    pthread_mutex_unlock(&fetch->lock);
    json_auto_t *transfer = json_pack(
        "{s:I, s:I, s:I, s:o}", "pieces", (json_int_t)have, "resumed", (json_int_t)fetch->resumed,
        "duration_ms", (json_int_t)((clock_monotonic_ns() - fetch->begun_ns) / NSEC_PER_MSEC),
        "sources", sources);
    const struct image_progress progress = {.step = IMAGE_STEP_RECEIVE,
                                            .what = fetch->request->about->name,
                                            .done = (uint64_t)have * PIECE_SIZE,
                                            .total = (uint64_t)count * PIECE_SIZE};
    arriving_image_report(&fetch->arriving, transfer);
    if (options && options->progress)
        options->progress(&progress, options->opaque);
}

// Writes this host's copy record, so that other hosts can fetch from this host. If the store
// doesn't answer, the image is still received.
static void fetch_write_copy(struct fetch *fetch)
{
    struct image_copy_record copy = {.state = IMAGE_COPY_RECEIVING};
    size_t used = 0;
    for (const struct fetch_peer *p = fetch->peers; p < fetch->peers + fetch->peer_count; p++)
        if (p->state == PEER_DROPPED && used + strlen(p->host) + 2 <= sizeof(copy.dropped))
            used += (size_t)snprintf(copy.dropped + used, sizeof(copy.dropped) - used, "%s%s",
                                     used ? " " : "", p->host);
    if (used || !fetch->ends)
        image_context_write_copy(fetch->context, fetch->request->digest, &copy, &(struct error){0});
}

// Whether waiting any longer is pointless. The caller holds the lock.
static bool fetch_is_hopeless(const struct fetch *fetch, bool knows_peers, uint64_t now)
{
    bool may_return = !knows_peers;
    for (const struct fetch_peer *p = fetch->peers; p < fetch->peers + fetch->peer_count; p++)
        may_return = may_return || (p->state != PEER_DROPPED &&
                                    (p->state != PEER_FAILED || !fetch->request->has_other_source));
    return !may_return || now > fetch->progress_ns + PATIENCE_NS;
}

// Rereads the copy records periodically, and more often at the start, when other hosts are starting
// too.
static void fetch_supervise(struct fetch *fetch)
{
    uint64_t refresh_ns = 0, report_ns = 0, interval = TICK_NS;
    for (bool ends = false, knows_peers = false; !ends;) {
        uint64_t now = clock_monotonic_ns();
        if (now >= refresh_ns) {
            knows_peers = image_records_visit(&fetch->context->records, RECORD_IMAGE_COPY,
                                              fetch->request->digest, fetch_add_peer, fetch,
                                              &(struct error){0}) == 0;
            pthread_cond_broadcast(&fetch->changed);
            refresh_ns = now + interval;
            interval = interval < REFRESH_NS ? 2 * interval : interval;
        }
        if (now >= report_ns) {
            fetch_report(fetch);
            report_ns = now + NSEC_PER_SEC;
        }
        pthread_mutex_lock(&fetch->lock);
        if (!fetch->ends)
            wait_condition(&fetch->changed, &fetch->lock, now + TICK_NS);
        fetch->ends = fetch->ends || fetch_is_hopeless(fetch, knows_peers, clock_monotonic_ns());
        fetch_check_end(fetch);
        ends = fetch->ends;
        for (unsigned i = 0; i < LINKS && ends; i++)
            if (fetch->links[i].stream)
                shutdown(fetch->links[i].stream->fd, SHUT_RDWR);
        pthread_mutex_unlock(&fetch->lock);
    }
}

static void fetch_run(struct fetch *fetch)
{
    fetch->begun_ns = fetch->progress_ns = clock_monotonic_ns();
    fetch_write_copy(fetch);
    for (struct fetch_link *link = fetch->links; link < fetch->links + LINKS; link++) {
        *link = (struct fetch_link){
            .fetch = fetch, .buffer = malloc(PIECE_SIZE), .wanted = malloc(fetch->wanted_size + 1)};
        link->runs = link->buffer && link->wanted &&
                     pthread_create(&link->thread, NULL, fetch_link_run, link) == 0;
    }
    fetch_supervise(fetch);
    for (struct fetch_link *link = fetch->links; link < fetch->links + LINKS; link++) {
        if (link->runs)
            pthread_join(link->thread, NULL);
        free(link->buffer);
        free(link->wanted);
    }
    fetch_report(fetch);
    fetch_write_copy(fetch);
}

// Returns the record's checksum, or NULL. Any host may have written the checksum, and the image
// store looks images up by it. With another image's SHA-256, this image could impersonate that
// image.
static const char *fetch_choose_checksum(const struct image_fetch_request *request)
{
    const char *checksum = request->about->checksum;
    struct checksum parsed;
    return checksum_parse(checksum, &parsed) == 0 &&
                   (parsed.kind == CHECKSUM_SHA512 || strcmp(parsed.digits, request->digest) == 0)
               ? checksum
               : NULL;
}

static int fetch_finish(struct fetch *fetch, struct image *image, struct error *err)
{
    const struct cluster_image_record *about = fetch->request->about;
    struct image_record record = {.checksum = fetch_choose_checksum(fetch->request),
                                  .source = "other hosts",
                                  .image = {.size = about->size,
                                            .added = clock_realtime_ns() / NSEC_PER_SEC,
                                            .firmware = firmware_find(about->firmware)}};
    if (fetch->fault.code) {
        *err = fetch->fault;
        return -err->code;
    }
    if (!fetch->arriving.list.entries || fetch->have < about->pieces)
        return error_set(err, EHOSTUNREACH, "cannot fetch image '%s' from any host%s%s",
                         about->name[0] ? about->name : fetch->request->digest,
                         fetch->refusal.code ? ": " : "", fetch->refusal.message);
    snprintf(record.image.digest, sizeof(record.image.digest), "%s", fetch->request->digest);
    memcpy(record.image.distribution, about->distribution, sizeof(record.image.distribution));
    if (fetch->request->has_other_source)
        record.image.origin = IMAGE_ORIGIN_DOWNLOAD;
    memcpy(record.image.user, about->user, sizeof(record.image.user));
    return arriving_image_finish(&fetch->arriving, fetch->context->store, &record, image, err);
}

int image_fetch(struct image_context *context, const struct image_fetch_request *request,
                struct image *image, struct error *err)
{
    const uint32_t count = request->about->pieces;
    if (count > PIECES_LIMIT || !image_digest_is_valid(request->digest))
        return error_set(err, EINVAL, "invalid record for image %.12s", request->digest);
    auto_free struct fetch *fetch = malloc(sizeof(*fetch));
    auto_free uint8_t *have = calloc(1, (size_t)count + 1);
    auto_free uint8_t *wanted = calloc(1, count / 8 + 1);
    if (!fetch || !have || !wanted)
        return error_set(err, ENOMEM, "out of memory");
    *fetch = (struct fetch){.context = context,
                            .request = request,
                            .arriving.list = {.count = count, .size = request->about->size},
                            .wanted = wanted,
                            .wanted_size = (count + 7) / 8,
                            .lock = PTHREAD_MUTEX_INITIALIZER,
                            .changed = PTHREAD_COND_INITIALIZER};
    int r = arriving_image_open(&fetch->arriving, context->store, request->digest,
                                request->about->list, have, err);
    if (r)
        return r;
    for (uint32_t i = 0; i < count; i++) {
        wanted[i / 8] |= (uint8_t)(!have[i] << i % 8);
        fetch->have += have[i];
    }
    fetch->resumed = fetch->have;
    fetch->wanted_count = count - fetch->have;
    fetch_run(fetch);
    r = fetch_finish(fetch, image, err);
    arriving_image_close(&fetch->arriving, context->store, r != -EHOSTUNREACH || !fetch->have);
    return r;
}
