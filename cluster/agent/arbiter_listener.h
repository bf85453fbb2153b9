// Answers the questions of one machine that takes part in a migration (event `migration.ask`), by
// its owner record. Each such machine has a thread of its own, because its guest is paused
// meanwhile.
#pragma once

#include <limits.h>
#include <stdatomic.h>

#include "base/sleeper.h"
#include "cluster/agent/agent.h"
#include "cluster/agent/other_cluster.h"
#include "cluster/records/record_client.h"

struct arbiter_listener {
    // Set before the start.
    char uuid[UUID_TEXT_SIZE];
    char path[PATH_MAX]; // of the machine's control socket, which may not exist yet
    struct record_client records;
    struct other_cluster other;                         // only its `clusters`
    atomic_ulong *migrations_done, *migrations_aborted; // count what this thread commits
    // A revision of the store that has the migration. A read that shows an older state doesn't
    // count: the source would take it for a migration that is over, and continue. May change at any
    // time.
    atomic_ulong seen;

    struct sleeping_thread thread; // sleeps until the machine asks
};

int arbiter_listener_start(struct arbiter_listener *listener, struct error *err);
// Does nothing if it isn't running.
void arbiter_listener_stop(struct arbiter_listener *listener);
