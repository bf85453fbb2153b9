#include "cluster/manager/placement_cache.h"

#include <string.h>

#include "cluster/manager/placer.h"

// A placement keeps each name that it has ever seen. So it is replaced after this many uses, plus
// one per machine.
enum { USES_MAX = 1000 };

void placement_cache_init(struct placement_cache *cache)
{
    *cache = (struct placement_cache){0};
    pthread_mutex_init(&cache->lock, NULL);
}

void placement_cache_free(struct placement_cache *cache)
{
    placement_destroy(cache->placement);
    pthread_mutex_destroy(&cache->lock);
}

static bool placement_cache_renew(struct placement_cache *cache, const struct record_view *view,
                                  const char *uuid)
{
    const struct machine_entry *entry = uuid ? record_view_machine(view, uuid) : NULL;
    return entry && placer_set_machine(cache->placement, view, entry);
}

// Updates only the changed machines if possible. All machines are visited if there were too many
// changes, or any other change: machines depend on their hosts' records, and rules can name a
// machine that was added or removed.
static bool placement_cache_follow(struct placement_cache *cache, const struct shared_view *shared)
{
    const struct record_view *view = &shared->view;
    bool follows = cache->tried_count <= PLACEMENT_CACHE_TRIED;
    for (size_t i = 0; follows && i < cache->tried_count; i++)
        follows = placement_cache_renew(cache, view, cache->tried[i]);
    for (uint64_t number = cache->changes; follows && number < shared->changes; number++)
        follows = placement_cache_renew(cache, view, shared_view_changed_machine(shared, number));
    return follows || placer_update(cache->placement, view);
}

struct placement *placement_cache_get(struct placement_cache *cache,
                                      const struct shared_view *shared,
                                      const struct machine_entry *tried)
{
    const struct record_view *view = &shared->view;
    if (!cache->placement || ++cache->uses > USES_MAX + view->machine_count ||
        !placement_cache_follow(cache, shared)) {
        placement_destroy(cache->placement);
        cache->placement = placer_create(view);
        cache->uses = 0;
    }
    cache->changes = shared->changes;
    cache->tried_count = 0;
    if (tried)
        placement_cache_note_tried(cache, tried->uuid);
    if (cache->placement && tried && !placer_set_machine(cache->placement, view, tried))
        return NULL;
    return cache->placement;
}

void placement_cache_note_tried(struct placement_cache *cache, const char *uuid)
{
    if (!uuid)
        cache->tried_count = PLACEMENT_CACHE_TRIED;
    else if (cache->tried_count < PLACEMENT_CACHE_TRIED)
        strcpy(cache->tried[cache->tried_count], uuid);
    cache->tried_count++;
}

void placement_cache_catch_up(struct placement_cache *cache, const struct shared_view *shared)
{
    if (!cache->placement || shared->changes - cache->changes > SHARED_VIEW_RECENT)
        placement_cache_get(cache, shared, NULL);
}
