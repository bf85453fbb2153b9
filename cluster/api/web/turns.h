// Which requests may occupy the workers of the web server at the same time. Pure: no threads.
//
// Some methods wait for programs or other hosts, perhaps for a minute. These slow methods may use
// half of the workers, so that the rest stay available for methods that only read or write records.
// A single caller may use half of all workers, and half of the slow methods' quota. When a worker
// is free, it serves the caller that has the fewest workers.
#pragma once

#include <stdbool.h>

enum { TURNS = 12, TURNS_SLOW = TURNS / 2 };

// A request that is running or waiting for a worker.
struct turn {
    const char *caller; // who sent it: a tenant, or a token of the whole cluster
    bool slow;
};

struct turns {
    unsigned count;
    const struct turn *running[TURNS];
};

// Returns how many of the running requests are this caller's.
unsigned turns_of(const struct turns *turns, const char *caller);
bool turns_allow(const struct turns *turns, const struct turn *turn);
// `turn` must stay valid until turns_end(). That function ignores a turn that wasn't begun.
void turns_begin(struct turns *turns, const struct turn *turn);
void turns_end(struct turns *turns, const struct turn *turn);
