#include "migrate/ram/ram_sender.h"

#include <errno.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/filter/thread_filter.h"
#include "base/log.h"
#include "base/wait_ready.h"
#include "migrate/protocol.h"
#include "migrate/ram/stream_policy.h"
#include "vmm/dirty_log.h"
#include "vmm/used_pages.h"

enum {
    PIECE_PAGES = 512, // whole words of the bitmap, so that no two pieces share one
    PIECE_WORDS = PIECE_PAGES / 64,
    CLEAR_PIECES = 128, // the most pieces whose dirty bits are cleared at a time
};

// The rate of the connections is measured over at least two ticks and this many bytes. A tick has
// several round trips, in which TCP adapts.
#define LEAST_TICK (50 * NSEC_PER_MSEC)
enum { TICK_ROUND_TRIPS = 4, LEAST_MEASURED = 256 << 10 };

struct stream {
    struct ram_sender *sender;
    struct packer packer;
    pthread_t thread;
    uint32_t round;   // the last one that it has begun, or that it was too late for
    uint8_t *buffer;  // for disks; NULL without any
    struct error err; // of the round under way
};

struct ram_sender {
    struct guest_memory *memory;
    struct stream streams[MIGRATE_STREAMS_LIMIT];
    unsigned stream_count;
    unsigned initial_count; // the number of streams that the target expects on its own
    struct used_pages used;
    struct page_bitmap nonzero; // pages of which the target has the contents
    uint64_t piece_count;
    struct disk_sender *disks; // NULL for none
    struct ram_sender_options options;
    struct send_rate rate;

    pthread_mutex_t lock;    // guards what follows, except the atomics
    pthread_cond_t changed;  // wakes the streams
    pthread_cond_t finished; // `busy` has become 0
    uint32_t round;          // the current or last round; 0 before the first
    bool ending;
    unsigned round_streams; // those that take part in the round
    unsigned busy;          // those of them that have not finished it
    const struct page_bitmap *pages;
    bool first_round;
    struct stream_policy policy; // the first `active` streams take work
    unsigned parked;             // other streams that wait until the policy wants them
    bool is_settled;             // the policy adds no more streams in this round

    pthread_mutex_t clear_lock; // guards the dirty log and `cleared_pieces` during a round
    uint64_t cleared_pieces;

    _Atomic uint64_t next_piece;
    _Atomic uint64_t page_total, zero_total;
    _Atomic uint32_t counted_round; // the round that `pages_left` is of; written after it
    _Atomic int64_t pages_left;     // below 0 if the guest has touched more since they were counted
};

static const uint8_t zero_page[GUEST_PAGE_SIZE];

// The largest number of pages in one run.
static unsigned run_limit(const struct ram_sender *s)
{
    return (unsigned)(send_rate_piece(&s->rate, MIGRATE_RUN_LIMIT * GUEST_PAGE_SIZE) /
                      GUEST_PAGE_SIZE);
}

// ---- one piece ----

struct piece {
    uint64_t index; // in all RAM
    unsigned region;
    uint64_t first_page; // in the region
    unsigned pages;
    const uint64_t *words; // of the round's set
    uint64_t *nonzero;     // of the same pages
    uint64_t touched[PIECE_WORDS];
};

static uint8_t *piece_hva(const struct ram_sender *s, const struct piece *p)
{
    return s->memory->regions[p->region].hva + p->first_page * GUEST_PAGE_SIZE;
}

static uint64_t piece_gpa(const struct ram_sender *s, const struct piece *p)
{
    return s->memory->regions[p->region].gpa + p->first_page * GUEST_PAGE_SIZE;
}

static struct piece ram_sender_find_piece(const struct ram_sender *s, uint64_t index)
{
    uint64_t rest = index;
    for (unsigned region = 0;; region++) {
        uint64_t pages = s->memory->regions[region].size / GUEST_PAGE_SIZE;
        uint64_t pieces = (pages + PIECE_PAGES - 1) / PIECE_PAGES;
        if (rest >= pieces) {
            rest -= pieces;
            continue;
        }
        uint64_t first = rest * PIECE_PAGES;
        return (struct piece){
            .index = index,
            .region = region,
            .first_page = first,
            .pages = (unsigned)(pages - first < PIECE_PAGES ? pages - first : PIECE_PAGES),
            .words = &s->pages->words[region][first / 64],
            .nonzero = &s->nonzero.words[region][first / 64],
        };
    }
}

// Finds the pages of the piece that the guest has used. Later rounds have only such pages.
static void read_touched(const struct ram_sender *s, struct piece *p)
{
    if (s->first_round)
        used_pages_find(&s->used, p->region, p->first_page, p->pages, p->touched);
    else
        memset(p->touched, 0xff, sizeof(p->touched));
}

// Counts those of some pages of the piece that this round has to read.
static int64_t count_pages(const struct piece *p, unsigned first, unsigned end)
{
    int64_t count = 0;
    for (unsigned i = first; i < end; i++)
        count += page_bit(p->words, i) && page_bit(p->touched, i);
    return count;
}

enum page_kind { PAGE_SKIP, PAGE_ZERO, PAGE_FULL };

static enum page_kind classify(const struct piece *p, const uint8_t *hva, unsigned i)
{
    if (!page_bit(p->words, i))
        return PAGE_SKIP;
    if (page_bit(p->touched, i) &&
        memcmp(hva + (size_t)i * GUEST_PAGE_SIZE, zero_page, GUEST_PAGE_SIZE) != 0)
        return PAGE_FULL;
    return page_bit(p->nonzero, i) ? PAGE_ZERO : PAGE_SKIP;
}

static int send_full(struct stream *t, uint64_t gpa, const uint8_t *hva, unsigned count)
{
    uint8_t head[8];
    bytes_put_u64(head, gpa);
    atomic_fetch_add_explicit(&t->sender->page_total, count, memory_order_relaxed);
    return packer_send(&t->packer, MIGRATE_PAGES, head, sizeof(head), hva,
                       (size_t)count * GUEST_PAGE_SIZE);
}

static int send_zero(struct stream *t, uint64_t gpa, unsigned count)
{
    uint8_t range[16];
    bytes_put_u64(range, gpa);
    bytes_put_u64(range + 8, count);
    return packer_send(&t->packer, MIGRATE_ZERO, range, sizeof(range), NULL, 0);
}

// Whether the balloon may have taken a part of the piece. The target must learn that before the
// first page, or it would fill the holes with a huge page.
static bool piece_has_holes(const struct ram_sender *s, const struct piece *p)
{
    if (!s->first_round || !atomic_load(&s->memory->has_holes))
        return false;
    const int64_t used = count_pages(p, 0, p->pages);
    return used > 0 && used < p->pages;
}

static int send_piece(struct stream *t, const struct piece *p)
{
    const struct ram_sender *s = t->sender;
    uint8_t *hva = piece_hva(s, p);
    uint64_t gpa = piece_gpa(s, p);
    unsigned limit = run_limit(s);
    int r = piece_has_holes(s, p) ? send_zero(t, gpa, p->pages) : 0;
    if (r)
        return r;
    for (unsigned i = 0; i < p->pages;) {
        enum page_kind kind = classify(p, hva, i);
        unsigned run = 1;
        while (i + run < p->pages && run < limit && classify(p, hva, i + run) == kind)
            run++;
        uint64_t at = gpa + (uint64_t)i * GUEST_PAGE_SIZE;
        int rc = 0;
        if (kind == PAGE_FULL) {
            rc = send_full(t, at, hva + (size_t)i * GUEST_PAGE_SIZE, run);
        } else if (kind == PAGE_ZERO) {
            atomic_fetch_add_explicit(&t->sender->zero_total, run, memory_order_relaxed);
            rc = send_zero(t, at, run);
        }
        if (rc < 0)
            return rc;
        for (unsigned k = i; k < i + run && kind != PAGE_SKIP; k++) {
            // Only this thread uses these words in this round.
            if (kind == PAGE_FULL)
                p->nonzero[k / 64] |= UINT64_C(1) << k % 64;
            else
                p->nonzero[k / 64] &= ~(UINT64_C(1) << k % 64);
        }
        atomic_fetch_sub_explicit(&t->sender->pages_left, count_pages(p, i, i + run),
                                  memory_order_relaxed);
        i += run;
    }
    return 0;
}

// ---- the dirty log ----

// Each call of KVM interrupts all vCPUs. So pieces with few pages are cleared together.
static int ram_sender_clear_next(struct ram_sender *s)
{
    const struct piece first = ram_sender_find_piece(s, s->cleared_pieces);
    const uint64_t left =
        s->memory->regions[first.region].size / GUEST_PAGE_SIZE - first.first_page;
    uint64_t count = 0, dirty = 0;
    while (count < MIN(left, CLEAR_PIECES * PIECE_PAGES) && dirty < PIECE_PAGES) {
        const uint64_t end = MIN(count + PIECE_PAGES, left);
        for (uint64_t w = count / 64; w < howmany(end, 64); w++)
            dirty += (uint64_t)__builtin_popcountll(first.words[w]);
        count = end;
    }
    int r = dirty ? dirty_log_clear(s->options.log, s->pages, first.region, first.first_page, count)
                  : 0;
    if (r == 0)
        s->cleared_pieces += howmany(count, PIECE_PAGES);
    return r;
}

// Clears the dirty bits of the round's pages, at least up to the end of this piece.
static int ram_sender_clear(struct ram_sender *s, const struct piece *p)
{
    int r = 0;
    if (!s->options.log || !s->rate.capped) // no round follows the switch
        return 0;
    pthread_mutex_lock(&s->clear_lock);
    while (r == 0 && s->cleared_pieces <= p->index)
        r = ram_sender_clear_next(s);
    pthread_mutex_unlock(&s->clear_lock);
    return r;
}

// ---- rounds ----

// Waits until the policy wants this stream to take more work. Returns false if the round ends
// first.
static bool ram_sender_await_turn(struct stream *t)
{
    struct ram_sender *s = t->sender;
    const unsigned index = (unsigned)(t - s->streams);
    pthread_mutex_lock(&s->lock);
    s->parked++;
    while (index >= s->policy.active && !s->is_settled)
        pthread_cond_wait(&s->changed, &s->lock);
    s->parked--;
    t->packer.policy.siblings = s->policy.active - 1;
    const bool is_active = index < s->policy.active;
    pthread_mutex_unlock(&s->lock);
    return is_active;
}

// Claims the next piece of the round that contains pages; false at its end.
static bool ram_sender_claim(struct ram_sender *s, struct piece *piece)
{
    for (;;) {
        uint64_t index = atomic_fetch_add(&s->next_piece, 1), any = 0;
        if (index >= s->piece_count)
            return false;
        *piece = ram_sender_find_piece(s, index);
        for (unsigned w = 0; w < (piece->pages + 63) / 64; w++)
            any |= piece->words[w];
        if (any)
            return true;
    }
}

static int send_pages(struct stream *t)
{
    struct ram_sender *s = t->sender;
    struct piece piece;
    while (ram_sender_await_turn(t) && ram_sender_claim(s, &piece)) {
        int rc = atomic_load(&s->rate.cancelled) ? -ECANCELED : ram_sender_clear(s, &piece);
        if (rc < 0)
            return rc;
        // This must follow the clearing, or a page that is first used in between would be lost.
        read_touched(s, &piece);
        rc = send_piece(t, &piece);
        if (rc < 0)
            return rc;
    }
    return 0;
}

// Nothing is left for parked or new streams. Returns how many streams send the round's barrier.
static unsigned ram_sender_settle(struct ram_sender *s)
{
    pthread_mutex_lock(&s->lock);
    if (!s->is_settled)
        pthread_cond_broadcast(&s->changed);
    s->is_settled = true;
    const unsigned count = s->round_streams;
    pthread_mutex_unlock(&s->lock);
    return count;
}

// Disks come first, because the guest writes to RAM more often.
static int ram_sender_send_round(struct stream *t, uint32_t round, struct error *err)
{
    struct ram_sender *s = t->sender;
    packer_begin_round(&t->packer);
    int rc = s->disks ? 1 : 0;
    while (rc > 0 && ram_sender_await_turn(t))
        rc = disk_sender_send_next(s->disks, &t->packer, t->buffer, err);
    if (rc < 0) {
        ram_sender_settle(s);
        return rc;
    }
    rc = send_pages(t);
    const unsigned streams = ram_sender_settle(s);
    uint8_t barrier[8];
    struct byte_writer w;
    byte_writer_init_fixed(&w, barrier, sizeof(barrier));
    byte_writer_u32(&w, round);
    if (streams != s->initial_count)
        byte_writer_u32(&w, streams);
    if (rc == 0)
        rc = packer_flush(&t->packer);
    if (rc == 0)
        rc = channel_send_frame(t->packer.channel, MIGRATE_ROUND, &w);
    return rc < 0 ? channel_exchange_error(rc, "cannot send RAM to the destination", err) : 0;
}

static void *ram_sender_stream_main(void *opaque)
{
    struct stream *t = opaque;
    struct ram_sender *s = t->sender;
    pthread_setname_np(pthread_self(), "migrate-data");
    thread_filter_enter(THREAD_FILTER_MIGRATION);
    pthread_mutex_lock(&s->lock);
    for (;;) {
        while (s->round == t->round && !s->ending)
            pthread_cond_wait(&s->changed, &s->lock);
        if (s->ending)
            break;
        t->round = s->round;
        pthread_mutex_unlock(&s->lock);
        ram_sender_send_round(t, t->round, &t->err);
        pthread_mutex_lock(&s->lock);
        if (--s->busy == 0)
            pthread_cond_signal(&s->finished);
    }
    pthread_mutex_unlock(&s->lock);
    return NULL;
}

// The stream takes part in the rounds after `last_round`.
static int ram_sender_start_stream(struct ram_sender *s, struct channel *channel,
                                   uint32_t last_round)
{
    struct stream *t = &s->streams[s->stream_count];
    *t = (struct stream){
        .sender = s,
        .packer = {.channel = channel, .rate = &s->rate, .may_pack = s->options.may_pack},
        .round = last_round};
    if (s->disks && posix_memalign((void **)&t->buffer, GUEST_PAGE_SIZE, DISK_SENDER_BUFFER))
        return -ENOMEM;
    const int rc = -pthread_create(&t->thread, NULL, ram_sender_stream_main, t);
    if (rc < 0)
        free(t->buffer);
    else
        s->stream_count++;
    return rc;
}

// Opens the connections that the policy wants. After a failure, as at a firewall that limits
// connections, the migration keeps those that it has. The caller holds the lock.
static void ram_sender_add_streams(struct ram_sender *s)
{
    while (s->stream_count < s->policy.active && !s->is_settled) {
        pthread_mutex_unlock(&s->lock);
        struct channel *channel = s->options.open_stream(s->options.opaque, s->stream_count);
        pthread_mutex_lock(&s->lock);
        const bool joins = !s->is_settled;
        if (!channel || ram_sender_start_stream(s, channel, joins ? s->round - 1 : s->round) < 0) {
            s->policy.most = s->stream_count;
            break;
        }
        s->round_streams += joins;
        s->busy += joins;
    }
    s->policy.active = MIN(s->policy.active, s->stream_count);
}

// The first round has all pages. But a guest often has touched only few, and the others take no
// time.
static int64_t ram_sender_count_round(const struct ram_sender *s)
{
    int64_t count = 0;
    if (!s->first_round)
        return (int64_t)page_bitmap_count(s->pages);
    for (uint64_t i = 0; i < s->piece_count; i++) {
        struct piece piece = ram_sender_find_piece(s, i);
        read_touched(s, &piece);
        for (unsigned w = 0; w < (piece.pages + 63) / 64; w++)
            count += __builtin_popcountll(piece.words[w] & piece.touched[w]);
    }
    return count;
}

struct measurement {
    uint64_t ns, bytes;
};

// Counts what the target has acknowledged. An idle connection's buffer takes megabytes immediately.
static struct measurement ram_sender_measure(const struct ram_sender *s)
{
    struct measurement now = {.ns = clock_monotonic_ns()};
    for (unsigned i = 0; i < s->stream_count; i++)
        now.bytes += channel_acknowledged_bytes(s->streams[i].packer.channel);
    return now;
}

// Whether the round has nearly reached the limit for the bandwidth. `start` has the sent bytes.
static bool ram_sender_is_at_limit(const struct ram_sender *s, const struct measurement *start)
{
    const uint64_t ms = (clock_monotonic_ns() - start->ns) / NSEC_PER_MSEC;
    const uint64_t rate = (atomic_load(&s->rate.bytes) - start->bytes) * 1000 / MAX(ms, 1);
    return s->rate.limit && rate >= s->rate.limit / 8 * 7;
}

// Measures the rate for the policy, until the round's work is given out. The caller holds the lock.
static void ram_sender_adapt_streams(struct ram_sender *s)
{
    const uint64_t tick = MAX(LEAST_TICK, TICK_ROUND_TRIPS * s->options.round_trip_ns);
    const struct measurement start = {clock_monotonic_ns(), atomic_load(&s->rate.bytes)};
    struct measurement since = {0}; // none in the first tick after a change
    while (!s->is_settled) {
        wait_condition(&s->finished, &s->lock, clock_monotonic_ns() + tick);
        const unsigned active = s->policy.active;
        if (s->is_settled || s->stream_count - s->parked != active ||
            ram_sender_is_at_limit(s, &start)) {
            since.ns = 0;
            continue;
        }
        const struct measurement now = ram_sender_measure(s);
        if (!since.ns)
            since = now;
        if (now.ns - since.ns < 2 * tick || now.bytes - since.bytes < LEAST_MEASURED)
            continue;
        stream_policy_add(&s->policy, now.bytes - since.bytes, now.ns - since.ns);
        since = now;
        if (s->policy.active == active)
            continue;
        ram_sender_add_streams(s);
        log_debug("migration: using %u data connections", s->policy.active);
        since.ns = 0;
        pthread_cond_broadcast(&s->changed);
    }
}

int ram_sender_round(struct ram_sender *s, const struct page_bitmap *pages, uint32_t round,
                     bool capped, struct error *err)
{
    pthread_mutex_lock(&s->lock);
    s->first_round = s->round == 0;
    s->pages = pages;
    s->rate.capped = capped;
    // don't spend downtime on counting.
    atomic_store(&s->pages_left, capped ? ram_sender_count_round(s) : 0);
    atomic_store(&s->counted_round, round);
    if (s->disks)
        disk_sender_begin_round(s->disks);
    s->busy = s->round_streams = s->stream_count;
    atomic_store(&s->next_piece, 0);
    s->cleared_pieces = 0;
    s->round = round;
    s->is_settled = !capped || !s->options.open_stream;
    pthread_cond_broadcast(&s->changed);
    ram_sender_adapt_streams(s);
    while (s->busy > 0)
        pthread_cond_wait(&s->finished, &s->lock);
    int code = 0;
    for (unsigned i = 0; i < s->stream_count && !code; i++) {
        code = s->streams[i].err.code;
        if (code && err)
            *err = s->streams[i].err;
    }
    pthread_mutex_unlock(&s->lock);
    return -code;
}

void ram_sender_note_drain(struct ram_sender *s, uint64_t ns)
{
    pthread_mutex_lock(&s->lock);
    for (unsigned i = 0; i < s->policy.active; i++)
        packer_note_drain(&s->streams[i].packer, ns);
    pthread_mutex_unlock(&s->lock);
}

unsigned ram_sender_active_streams(const struct ram_sender *s)
{
    return s->policy.active; // only the caller's thread writes it
}

// ---- life ----

int ram_sender_start(struct ram_sender **sender, struct guest_memory *memory,
                     struct disk_sender *disks, struct channel *channels, unsigned count,
                     const struct ram_sender_options *options, struct error *err)
{
    struct ram_sender *s = calloc(1, sizeof(*s));
    int rc = s ? page_bitmap_init(&s->nonzero, memory) : -ENOMEM;
    if (rc == 0)
        rc = used_pages_open(&s->used, memory);
    if (rc < 0) {
        if (s)
            page_bitmap_free(&s->nonzero);
        free(s);
        return error_set_errno(err, -rc, "cannot set up the RAM transfer");
    }
    s->memory = memory;
    s->disks = disks;
    send_rate_init(&s->rate, options->bandwidth);
    s->options = *options;
    s->initial_count = count;
    s->policy = (struct stream_policy){.active = count, .most = MIGRATE_STREAMS_LIMIT};
    for (unsigned i = 0; i < memory->count; i++)
        s->piece_count +=
            (memory->regions[i].size / GUEST_PAGE_SIZE + PIECE_PAGES - 1) / PIECE_PAGES;
    pthread_mutex_init(&s->lock, NULL);
    pthread_mutex_init(&s->clear_lock, NULL);
    pthread_cond_init(&s->changed, NULL);
    pthread_cond_init(&s->finished, NULL);
    for (unsigned i = 0; i < count && rc == 0; i++)
        rc = ram_sender_start_stream(s, &channels[i], 0);
    if (rc < 0) {
        ram_sender_stop(s);
        return error_set_errno(err, -rc, "cannot start a migration thread");
    }
    *sender = s;
    return 0;
}

struct ram_sender_totals ram_sender_totals(const struct ram_sender *s)
{
    uint32_t round = atomic_load(&s->counted_round);
    int64_t left = atomic_load(&s->pages_left);
    return (struct ram_sender_totals){
        .bytes = atomic_load(&s->rate.bytes),
        .plain_bytes = atomic_load(&s->rate.plain_bytes),
        .pages = atomic_load(&s->page_total),
        .zero_pages = atomic_load(&s->zero_total),
        .round = round,
        .left = left > 0 ? (uint64_t)left * GUEST_PAGE_SIZE : 0,
    };
}

uint64_t ram_sender_acknowledged_bytes(struct ram_sender *s)
{
    pthread_mutex_lock(&s->lock);
    const uint64_t bytes = ram_sender_measure(s).bytes;
    pthread_mutex_unlock(&s->lock);
    return bytes;
}

void ram_sender_cancel(struct ram_sender *s)
{
    send_rate_cancel(&s->rate);
}

void ram_sender_stop(struct ram_sender *s)
{
    if (!s)
        return;
    pthread_mutex_lock(&s->lock);
    s->ending = true;
    pthread_cond_broadcast(&s->changed);
    pthread_mutex_unlock(&s->lock);
    for (unsigned i = 0; i < s->stream_count; i++) {
        pthread_join(s->streams[i].thread, NULL);
        free(s->streams[i].buffer);
        packer_free(&s->streams[i].packer);
    }
    used_pages_close(&s->used);
    page_bitmap_free(&s->nonzero);
    pthread_mutex_destroy(&s->lock);
    pthread_mutex_destroy(&s->clear_lock);
    send_rate_destroy(&s->rate);
    pthread_cond_destroy(&s->changed);
    pthread_cond_destroy(&s->finished);
    free(s);
}
