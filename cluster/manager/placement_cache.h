// The placement of the shared view. The manager decides by it, and the API answers questions about
// one machine. To make it takes long with many machines, because all their records have to be
// decoded. So it is kept, and follows the changes of the view when it is used next.
//
// The caller of these functions holds the shared view and then `lock`. Who holds the view alone
// needs no lock.
#pragma once

#include <pthread.h>

#include "cluster/placement/placement.h"
#include "cluster/records/shared_view.h"

enum { PLACEMENT_CACHE_TRIED = 64 };

struct placement_cache {
    pthread_mutex_t lock;        // guards the rest
    struct placement *placement; // NULL: the next use makes it
    uint64_t changes;            // the view's counter, up to which it has followed
    size_t uses;                 // since it was made
    // Machines that may differ from their records. If there are more than fit, any machine may.
    char tried[PLACEMENT_CACHE_TRIED][UUID_TEXT_SIZE];
    size_t tried_count;
};

void placement_cache_init(struct placement_cache *cache);
void placement_cache_free(struct placement_cache *cache);
// Returns the placement of the shared view, or NULL without memory. If `tried` isn't NULL, it
// replaces the machine with its UUID or is added, until the next call. Rules that name an added
// machine don't apply to it.
struct placement *placement_cache_get(struct placement_cache *cache,
                                      const struct shared_view *shared,
                                      const struct machine_entry *tried);
// The caller has changed this machine in the placement. The next placement_cache_get() undoes that.
void placement_cache_note_tried(struct placement_cache *cache, const char *uuid);
// Follows the view if the cache is far behind, so that the next use has little to decode.
void placement_cache_catch_up(struct placement_cache *cache, const struct shared_view *shared);
