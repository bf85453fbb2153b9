// A token bucket limits how much may be done at a given time, by a rate and a burst size. It is
// pure: it has no clock and no thread.
//
// Each second adds `rate` tokens, up to `burst`. An operation may start while there is at least one
// token, whatever it costs. If it costs more than there are tokens, the level becomes negative, and
// nothing else may start until that debt is repaid. So the cost need not be known in advance, and
// no operation is too large. Over any period, the mean is the rate, plus at most one burst and the
// largest cost.
//
// Invariant: level <= burst. If the clock goes backwards, no time has passed.
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct token_bucket {
    uint64_t rate;  // tokens per second; 0 = no limit
    uint64_t burst; // at least 1 if there is a rate
    int64_t level;  // negative: debt
    uint64_t now;   // ns, when the level was last updated
    uint64_t left;  // rest of the last update, in billionths of a token
};

// Larger rates and bursts are reduced to this limit, so that their sums fit the type of `level`.
#define TOKEN_BUCKET_LIMIT (UINT64_C(1) << 60)

// Sets the rate. A bucket that had no limit starts full. Otherwise the level stays as it is, also a
// debt, but at most the new burst.
void token_bucket_set(struct token_bucket *bucket, uint64_t rate, uint64_t burst, uint64_t now);
// Whether an operation may start now.
bool token_bucket_allows(struct token_bucket *bucket, uint64_t now);
// Subtracts the cost of an operation.
void token_bucket_take(struct token_bucket *bucket, uint64_t cost);
// How long it takes until token_bucket_allows() returns true, counted from its last call. 0 if it
// already does.
uint64_t token_bucket_wait_ns(const struct token_bucket *bucket);
