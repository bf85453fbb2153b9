// Caches the placement state of the shared view, for the manager's decisions and the API's queries
// about one machine. Building it is slow with many machines, because all their records must be
// decoded. So it is kept, and updated incrementally on its next use.
//
// Callers lock the shared view first, and then `lock`. A caller with exclusive access to the view
// doesn't need `lock`.
#pragma once

#include <pthread.h>

#include "cluster/placement/placement.h"
#include "cluster/records/shared_view.h"

enum { PLACEMENT_CACHE_TRIED = 64 };

struct placement_cache {
    pthread_mutex_t lock;        // guards the rest
    struct placement *placement; // NULL: built on the next use
    uint64_t changes;            // the view's change counter at the last update
    size_t uses;                 // since the placement was built
    // Machines that may differ from their records. If the array overflows, any machine may differ.
    char tried[PLACEMENT_CACHE_TRIED][UUID_TEXT_SIZE];
    size_t tried_count;
};

void placement_cache_init(struct placement_cache *cache);
void placement_cache_free(struct placement_cache *cache);
// Returns the placement of the shared view, or NULL if out of memory. If `tried` isn't NULL, it
// replaces the machine with its UUID or is added, until the next call. Rules that name an added
// machine don't apply to it.
struct placement *placement_cache_get(struct placement_cache *cache,
                                      const struct shared_view *shared,
                                      const struct machine_entry *tried);
// The caller has changed this machine in the placement (NULL: several machines). The next
// placement_cache_get() undoes that.
void placement_cache_note_tried(struct placement_cache *cache, const char *uuid);
// Updates the cache if it is far behind, so that the next use has little to decode.
void placement_cache_catch_up(struct placement_cache *cache, const struct shared_view *shared);
