// Computes a * b / c with a 128-bit product.
#pragma once

#include <stdint.h>

// Rounds down. Returns all ones if the result doesn't fit.
static inline uint64_t multiply_divide(uint64_t a, uint64_t b, uint64_t c)
{
    uint64_t low, high, quotient, remainder;
    __asm__("mulq %3" : "=a"(low), "=d"(high) : "a"(a), "rm"(b));
    if (high >= c)
        return ~0ul;
    __asm__("divq %4" : "=a"(quotient), "=d"(remainder) : "a"(low), "d"(high), "rm"(c));
    return quotient;
}

// The next number of a xorshift sequence. `state` is the last one, and not 0.
static inline uint64_t noise_next(uint64_t state)
{
    state ^= state << 13;
    state ^= state >> 7;
    return state ^ state << 17;
}
