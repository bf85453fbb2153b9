// Counts and limits what a migration sends, over all its data connections together. Any thread.
#pragma once

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct send_rate {
    uint64_t limit; // bytes per second; 0 = none
    bool capped;    // false: ignore the limit, for the switch. Set while nothing is sent
    atomic_bool cancelled;
    _Atomic uint64_t bytes;       // sent so far
    _Atomic uint64_t plain_bytes; // what a packer has sent, before compression
    pthread_mutex_t lock;         // guards `clock`
    pthread_cond_t woken;         // by send_rate_cancel()
    uint64_t clock;               // when the bytes sent so far may have left, by the limit
};

void send_rate_init(struct send_rate *rate, uint64_t limit);
void send_rate_destroy(struct send_rate *rate);
// Sets `cancelled`, and ends all waits in send_rate_take().
void send_rate_cancel(struct send_rate *rate);
// Counts the bytes, and waits until they may leave or the migration is canceled.
void send_rate_take(struct send_rate *rate, uint64_t bytes);
// The largest piece to send at a time, in bytes: at most `most`. A larger one would take so long
// that the target assumed that the source has died.
size_t send_rate_piece(const struct send_rate *rate, size_t most);
