#include "migrate/send_rate.h"

#include "base/clock.h"
#include "base/wait_ready.h"

enum {
    BURST_MS = 20,  // how far the sent bytes may run ahead of the limit
    PIECE_MS = 100, // how long a piece may take
    PIECE_LEAST = 4096,
};

void send_rate_init(struct send_rate *rate, uint64_t limit)
{
    *rate = (struct send_rate){.limit = limit};
    pthread_mutex_init(&rate->lock, NULL);
    pthread_cond_init(&rate->woken, NULL);
}

void send_rate_destroy(struct send_rate *rate)
{
    pthread_cond_destroy(&rate->woken);
    pthread_mutex_destroy(&rate->lock);
}

void send_rate_cancel(struct send_rate *rate)
{
    pthread_mutex_lock(&rate->lock);
    atomic_store(&rate->cancelled, true);
    pthread_cond_broadcast(&rate->woken);
    pthread_mutex_unlock(&rate->lock);
}

void send_rate_take(struct send_rate *rate, uint64_t bytes)
{
    atomic_fetch_add_explicit(&rate->bytes, bytes, memory_order_relaxed);
    if (!rate->limit || !rate->capped)
        return;
    uint64_t cost = (uint64_t)((unsigned __int128)bytes * NSEC_PER_SEC / rate->limit);
    uint64_t now = clock_monotonic_ns(), burst = BURST_MS * NSEC_PER_MSEC;
    pthread_mutex_lock(&rate->lock);
    if (rate->clock < now)
        rate->clock = now;
    rate->clock += cost;
    uint64_t until = rate->clock;
    while (until > now + burst && !atomic_load(&rate->cancelled) &&
           wait_condition(&rate->woken, &rate->lock, until - burst))
        continue;
    pthread_mutex_unlock(&rate->lock);
}

size_t send_rate_piece(const struct send_rate *rate, size_t most)
{
    if (!rate->limit || !rate->capped)
        return most;
    uint64_t bytes = rate->limit / 1000 * PIECE_MS / PIECE_LEAST * PIECE_LEAST;
    if (bytes > most)
        return most;
    return bytes < PIECE_LEAST ? PIECE_LEAST : (size_t)bytes;
}
