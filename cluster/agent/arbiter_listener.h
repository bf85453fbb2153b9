// Answers the questions of one machine that takes part in a migration (event `migration.ask`),
// based on its owner record. Each such machine has a thread of its own, because its guest is paused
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
    struct other_cluster other;                         // the caller only sets `clusters`
    atomic_ulong *migrations_done, *migrations_aborted; // count what this thread commits
    // A store revision that contains the migration. Reads of older revisions are ignored, because
    // the source would conclude that the migration is over, and resume. May change at any time.
    atomic_ulong seen;

    struct sleeping_thread thread; // sleeps until the machine asks
};

int arbiter_listener_start(struct arbiter_listener *listener, struct error *err);
// Does nothing if the listener isn't running.
void arbiter_listener_stop(struct arbiter_listener *listener);
