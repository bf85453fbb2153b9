#include "cluster/images/image_server.h"

#include <bsd/sys/queue.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "base/background.h"
#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/ids.h"
#include "base/wait_ready.h"
#include "cluster/images/image_context.h"
#include "cluster/images/image_wire.h"
#include "host/images/pieces.h"

// Pieces in flight at a time. With only one, the link would be idle between pieces.
enum { TURNS = 3 };
#define TURN_NS (2 * NSEC_PER_SEC)   // longest turn, so that a slow receiver can't block others
#define WAIT_NS NSEC_PER_SEC         // longest wait for a piece or a turn
#define POLL_NS (25 * NSEC_PER_MSEC) // first poll interval for pieces of an arriving image
// Delays between pieces while this host (HERE) or the receiver (PEER) migrates a machine. They
// limit the image traffic from and to such a host to about 1 MiB/s.
#define PACE_HERE_NS (250 * NSEC_PER_MSEC)
#define PACE_PEER_NS (2 * NSEC_PER_SEC)

// How often each piece of an image was sent. Reset when the image's last connection closes.
struct sent_counts {
    unsigned users;
    uint8_t of_piece[];
};

struct image_sender {
    LIST_ENTRY(image_sender) link;
    struct image_server *server;
    char host[TLS_NAME_SIZE], digest[IMAGE_DIGEST_SIZE];
    struct tls_stream stream;
    // The server's lock guards these fields, and `source.count` once `sent` is set.
    struct sent_counts *sent;
    uint64_t ticket;  // position in the queue for turns; 0: none
    bool waits;       // currently waiting for its turn
    uint64_t turn_ns; // when its turn began; 0: it has none
    pthread_cond_t called;
    // Used only by the sender's thread.
    struct piece_source source;
    uint8_t *have, *buffer;
    size_t capacity; // of the buffer
    uint32_t offered[IMAGE_OFFER_LIMIT], offer_count;
    uint64_t last_ns; // when its last turn began
};

struct image_server {
    bool (*migrates)(void *context, const char *host);
    void *context;
    pthread_mutex_t lock; // guards the rest
    pthread_cond_t finished;
    LIST_HEAD(, image_sender) senders;
    uint64_t tickets;
    uint64_t last_ns; // when the last turn began
};

// ---- turns ----

// Returns the sender whose turn is next, or NULL if there is no free turn. The caller holds the
// lock.
static struct image_sender *image_server_find_next(const struct image_server *server, uint64_t now)
{
    struct image_sender *sender, *next = NULL;
    unsigned turns = 0;
    LIST_FOREACH (sender, &server->senders, link) {
        turns += sender->turn_ns && now - sender->turn_ns < TURN_NS;
        if (sender->waits && (!next || sender->ticket < next->ticket))
            next = sender;
    }
    return turns < TURNS ? next : NULL;
}

static void image_server_call_next(struct image_server *server)
{
    struct image_sender *next = image_server_find_next(server, clock_monotonic_ns());
    if (next)
        pthread_cond_signal(&next->called);
}

static void image_sender_end_turn(struct image_sender *sender)
{
    pthread_mutex_lock(&sender->server->lock);
    sender->turn_ns = 0;
    image_server_call_next(sender->server);
    pthread_mutex_unlock(&sender->server->lock);
}

// Returns false if the turn hasn't come in time. Then the sender keeps its place in the queue.
static bool image_sender_await_turn(struct image_sender *sender, uint64_t deadline)
{
    struct image_server *server = sender->server;
    const uint64_t pace = server->migrates(server->context, NULL) ? PACE_HERE_NS : 0;
    uint64_t now;
    if (sender->last_ns + PACE_PEER_NS > deadline &&
        server->migrates(server->context, sender->host)) {
        wait_ready(sender->stream.fd, POLLIN, deadline);
        return false;
    }
    pthread_mutex_lock(&server->lock);
    sender->ticket = sender->ticket ? sender->ticket : ++server->tickets;
    sender->waits = true;
    while ((now = clock_monotonic_ns()) < deadline) {
        bool is_next = image_server_find_next(server, now) == sender;
        if (is_next && now >= server->last_ns + pace) {
            sender->turn_ns = sender->last_ns = server->last_ns = now;
            sender->ticket = 0;
            break;
        }
        wait_condition(&sender->called, &server->lock, is_next ? server->last_ns + pace : deadline);
    }
    sender->waits = false;
    image_server_call_next(server);
    pthread_mutex_unlock(&server->lock);
    return now < deadline;
}

// ---- the image ----

static int image_sender_open_store(void)
{
    char path[PATH_MAX];
    return image_store_default_path(path, NULL) ? -1
                                                : open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
}

static void image_sender_share_counts(struct image_sender *sender)
{
    const struct image_sender *other;
    pthread_mutex_lock(&sender->server->lock);
    LIST_FOREACH (other, &sender->server->senders, link)
        if (other->sent && strcmp(other->digest, sender->digest) == 0 &&
            other->source.count == sender->source.count)
            sender->sent = other->sent;
    if (!sender->sent)
        sender->sent = calloc(1, sizeof(*sender->sent) + sender->source.count);
    if (sender->sent)
        sender->sent->users++;
    pthread_mutex_unlock(&sender->server->lock);
}

// Returns whether the image is open.
static bool image_sender_open(struct image_sender *sender)
{
    if (sender->sent)
        return true;
    auto_close int store = image_sender_open_store();
    if (store < 0 || piece_source_open(&sender->source, store, sender->digest))
        return false;
    sender->have = malloc((size_t)sender->source.count + 1);
    if (sender->have)
        image_sender_share_counts(sender);
    if (!sender->sent) {
        free(sender->have);
        sender->have = NULL;
        piece_source_close(&sender->source);
    }
    return sender->sent;
}

// Chooses the wanted pieces that were sent least often. Ties are broken
// randomly, so that different receivers get different pieces.
static void image_sender_choose(struct image_sender *sender, const uint8_t *wanted)
{
    const uint32_t count = sender->source.count;
    const uint8_t *sent = sender->sent->of_piece;
    uint32_t *best = sender->offered, found = 0, index = 0;
    sender->offer_count = 0;
    if (!count || piece_source_list(&sender->source, sender->have))
        return;
    random_bytes(&index, sizeof(index));
    index %= count;
    pthread_mutex_lock(&sender->server->lock);
    for (uint32_t i = 0; i < count; i++, index = index + 1 < count ? index + 1 : 0) {
        if (!sender->have[index] || !(wanted[index / 8] >> index % 8 & 1))
            continue;
        if (found == IMAGE_OFFER_LIMIT && sent[index] >= sent[best[found - 1]])
            continue;
        uint32_t at = found < IMAGE_OFFER_LIMIT ? found++ : found - 1;
        for (; at > 0 && sent[best[at - 1]] > sent[index]; at--)
            best[at] = best[at - 1];
        best[at] = index;
    }
    pthread_mutex_unlock(&sender->server->lock);
    sender->offer_count = found;
}

// ---- the requests ----

static int image_sender_send_list(struct image_sender *sender)
{
    struct piece_list list = {0};
    int r = piece_source_read_list(&sender->source, &list);
    if (!r)
        r = image_wire_send(&sender->stream, IMAGE_LIST, list.entries,
                            (size_t)list.count * PIECE_ENTRY_SIZE);
    free(list.entries);
    return r;
}

static int image_sender_offer(struct image_sender *sender, size_t length)
{
    const uint64_t deadline = clock_monotonic_ns() + WAIT_NS;
    uint8_t offer[4 * IMAGE_OFFER_LIMIT];
    const size_t bits = (sender->source.count + 7) / 8;
    if (length != bits)
        return image_wire_send(&sender->stream, IMAGE_MISSING, NULL, 0);
    uint64_t pause = POLL_NS;
    for (image_sender_choose(sender, sender->buffer); !sender->offer_count;
         image_sender_choose(sender, sender->buffer)) {
        uint64_t now = clock_monotonic_ns();
        // The receiver sends nothing before the answer, so a readable socket means that it has
        // disconnected.
        if (now > deadline || wait_ready(sender->stream.fd, POLLIN, now + pause) == 0)
            return image_wire_send(&sender->stream, IMAGE_NOTHING, NULL, 0);
        pause += POLL_NS;
    }
    if (!image_sender_await_turn(sender, clock_monotonic_ns() + WAIT_NS)) {
        sender->offer_count = 0;
        return image_wire_send(&sender->stream, IMAGE_CHOKED, NULL, 0);
    }
    image_sender_choose(sender, sender->buffer); // other receivers have got pieces in the meantime
    for (size_t i = 0; i < sender->offer_count; i++)
        bytes_put_u32(offer + 4 * i, sender->offered[i]);
    return image_wire_send(&sender->stream, IMAGE_OFFER, offer, 4 * (size_t)sender->offer_count);
}

// An offer is good for one piece, so no receiver gets anything out of its turn.
static int image_sender_send_piece(struct image_sender *sender, size_t length)
{
    const uint32_t index = length == 4 ? bytes_get_u32(sender->buffer) : UINT32_MAX;
    bool is_offered = false;
    for (uint32_t i = 0; i < sender->offer_count; i++)
        is_offered = is_offered || sender->offered[i] == index;
    sender->offer_count = 0;
    if (!is_offered)
        return -EPROTO;
    pthread_mutex_lock(&sender->server->lock);
    uint8_t *sent = &sender->sent->of_piece[index];
    *sent += *sent < UINT8_MAX;
    pthread_mutex_unlock(&sender->server->lock);
    ssize_t n = piece_source_read(&sender->source, index, sender->buffer);
    return n < 0 ? (int)n
                 : image_wire_send(&sender->stream, IMAGE_PIECE, sender->buffer, (size_t)n);
}

static int image_sender_send_status(struct image_sender *sender)
{
    char key[IMAGE_WORK_KEY_SIZE];
    auto_close int store = image_sender_open_store();
    image_context_work_key(sender->digest, key);
    json_auto_t *status =
        json_pack("{s:b, s:o*}", "preparing", store >= 0 && image_work_is_open(store, key),
                  "transfer", store < 0 ? NULL : piece_source_read_transfer(store, sender->digest));
    auto_free char *text = json_dumps(status, JSON_COMPACT);
    return text ? image_wire_send(&sender->stream, IMAGE_STATUS, text, strlen(text)) : -ENOMEM;
}

static int image_sender_answer(struct image_sender *sender)
{
    size_t length;
    int type = image_wire_receive(&sender->stream, sender->buffer, sender->capacity, &length);
    if (type == IMAGE_TAKE)
        return image_sender_send_piece(sender, length);
    // The next request shows that the last piece has arrived.
    image_sender_end_turn(sender);
    sender->offer_count = 0;
    if (type == IMAGE_STATUS)
        return image_sender_send_status(sender);
    if (type != IMAGE_LIST && type != IMAGE_WANT)
        return -EPROTO;
    if (!image_sender_open(sender))
        return image_wire_send(&sender->stream, IMAGE_MISSING, NULL, 0);
    return type == IMAGE_LIST ? image_sender_send_list(sender) : image_sender_offer(sender, length);
}

// ---- connections ----

static void image_sender_free(struct image_sender *sender)
{
    struct image_server *server = sender->server;
    pthread_mutex_lock(&server->lock);
    LIST_REMOVE(sender, link);
    if (sender->sent && --sender->sent->users == 0)
        free(sender->sent);
    image_server_call_next(server);
    pthread_cond_signal(&server->finished);
    pthread_mutex_unlock(&server->lock);
    piece_source_close(&sender->source);
    tls_stream_end(&sender->stream);
    pthread_cond_destroy(&sender->called);
    free(sender->have);
    free(sender->buffer);
    free(sender);
}

static void *image_sender_run(void *opaque)
{
    struct image_sender *sender = opaque;
    background_begin();
    _Static_assert(PIECES_LIMIT / 8 >= PIECE_SIZE, "the request buffer must hold a piece");
    sender->capacity = PIECES_LIMIT / 8;
    sender->buffer = malloc(sender->capacity);
    while (sender->buffer && image_sender_answer(sender) == 0)
        continue;
    image_sender_free(sender);
    return NULL;
}

// Returns false if the sender would exceed a limit.
static bool image_server_add(struct image_server *server, struct image_sender *sender)
{
    const struct image_sender *other;
    unsigned all = 0, own = 0;
    pthread_mutex_lock(&server->lock);
    LIST_FOREACH (other, &server->senders, link) {
        all++;
        own += strcmp(other->host, sender->host) == 0;
    }
    bool fits = all < IMAGE_CONNECTIONS_LIMIT && own < IMAGE_CONNECTIONS_OF_HOST;
    LIST_INSERT_HEAD(&server->senders, sender, link);
    pthread_mutex_unlock(&server->lock);
    return fits;
}

static int image_server_check(const struct image_server *server, const struct tls_subject *subject,
                              const json_t *question, struct error *err)
{
    const char *digest = json_string_value(json_object_get(question, "digest"));
    if (subject->client)
        return error_set(err, EPERM, "only hosts can request images");
    if (!server)
        return error_set(err, ENOTSUP, "this host has no images");
    if (json_integer_value(json_object_get(question, "version")) != IMAGE_WIRE_VERSION)
        return error_set(err, ENOTSUP, "this host only supports version %d of the image protocol",
                         IMAGE_WIRE_VERSION);
    return digest && image_digest_is_valid(digest)
               ? 0
               : error_set(err, EINVAL, "invalid image digest: expected 64 hex digits");
}

int image_server_accept(struct image_server *server, const struct tls_subject *subject,
                        const json_t *question, struct error *err)
{
    pthread_t thread;
    int pair[2], r = image_server_check(server, subject, question, err);
    if (r)
        return r;
    struct image_sender *sender = calloc(1, sizeof(*sender));
    if (!sender || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, pair) != 0) {
        r = error_set_errno(err, errno, "cannot accept an image transfer connection");
        free(sender);
        return r;
    }
    *sender = (struct image_sender){.server = server,
                                    .stream.fd = pair[1],
                                    .called = PTHREAD_COND_INITIALIZER,
                                    .source = {.disk = -1, .list = -1, .have = -1}};
    snprintf(sender->host, sizeof(sender->host), "%s", subject->name);
    snprintf(sender->digest, sizeof(sender->digest), "%s",
             json_string_value(json_object_get(question, "digest")));
    if (image_server_add(server, sender) &&
        pthread_create(&thread, NULL, image_sender_run, sender) == 0) {
        pthread_detach(thread);
        return pair[0];
    }
    image_sender_free(sender);
    close(pair[0]);
    return error_refuse(err, "busy", EBUSY, "too many image transfer connections");
}

struct image_server *image_server_create(bool (*migrates)(void *context, const char *host),
                                         void *context)
{
    struct image_server *server = malloc(sizeof(*server));
    if (server)
        *server = (struct image_server){.migrates = migrates,
                                        .context = context,
                                        .lock = PTHREAD_MUTEX_INITIALIZER,
                                        .finished = PTHREAD_COND_INITIALIZER};
    return server;
}

void image_server_destroy(struct image_server *server)
{
    const struct image_sender *sender;
    if (!server)
        return;
    pthread_mutex_lock(&server->lock);
    LIST_FOREACH (sender, &server->senders, link)
        shutdown(sender->stream.fd, SHUT_RDWR);
    while (!LIST_EMPTY(&server->senders))
        pthread_cond_wait(&server->finished, &server->lock);
    pthread_mutex_unlock(&server->lock);
    free(server);
}
