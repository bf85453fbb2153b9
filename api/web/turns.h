// Which requests may occupy the workers of the web server at the same time. Pure: no threads.
//
// Some methods wait for programs or other hosts, perhaps for a minute. They get half of the
// workers, so that the other workers are always there for methods that only read or write records.
// Of each half, one caller gets half. When a worker is free, it serves the caller that has the
// fewest workers.
#pragma once

#include <stdbool.h>

enum { TURNS = 12, TURNS_SLOW = TURNS / 2 };

// A request that runs or wants to.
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
// `turn` must stay until turns_end(), which does nothing if it doesn't run.
void turns_begin(struct turns *turns, const struct turn *turn);
void turns_end(struct turns *turns, const struct turn *turn);
