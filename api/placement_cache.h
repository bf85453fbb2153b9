// The placement by which methods answer questions about one machine. To make it takes long with
// many machines, because all their records have to be decoded. So it is kept, and follows the
// changes of the shared view when it is used next.
#pragma once

#include <pthread.h>

#include "cluster/placement/placement.h"
#include "cluster/records/shared_view.h"

struct placement_cache {
    pthread_mutex_t lock;        // guards the rest; only taken while the shared view is held
    struct placement *placement; // NULL: the next use makes it
    uint64_t changes;            // the view's counter, up to which it has followed
    size_t uses;                 // since it was made
    char tried[UUID_TEXT_SIZE];  // a machine that differs from its records, or ""
};

void placement_cache_init(struct placement_cache *cache);
void placement_cache_free(struct placement_cache *cache);
// Returns the placement of the shared view, or NULL without memory. If `tried` isn't NULL, it
// replaces the machine with its UUID, until the next call. The caller holds the view and the lock.
struct placement *placement_cache_get(struct placement_cache *cache,
                                      const struct shared_view *shared,
                                      const struct machine_entry *tried);
