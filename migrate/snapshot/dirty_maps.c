#include "migrate/snapshot/dirty_maps.h"

#include <errno.h>

#include "vmm/machine_migration.h"

// Returns the index of the disk that has these dirty bits, or -1. It may have been unplugged.
static int dirty_maps_disk_of(const struct dirty_maps *all, const struct dirty_map *dirty)
{
    for (unsigned i = 0; i < machine_config(all->machine)->disk_count; i++)
        if (machine_disk_changes(all->machine, i) == &dirty->changes)
            return (int)i;
    return -1;
}

static struct dirty_map *dirty_maps_find(struct dirty_maps *all, int index)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        if (dirty_maps_disk_of(all, &all->disks[i]) == index)
            return &all->disks[i];
    return NULL;
}

static void dirty_maps_free(const struct dirty_maps *all, struct dirty_map *dirty)
{
    int index = dirty->changes.words ? dirty_maps_disk_of(all, dirty) : -1;
    if (index >= 0)
        // NOLINTNEXTLINE(clang-analyzer-core.NullDereference): `all` is never NULL
        machine_disk_track(all->machine, (unsigned)index, NULL, 0);
    block_changes_free(&dirty->changes);
}

int dirty_maps_renew(struct dirty_map *dirty)
{
    struct uuid point;
    int r = uuid_generate_random(&point);
    if (r == 0)
        uuid_format(&point, dirty->point);
    return r;
}

struct dirty_map *dirty_maps_get(struct dirty_maps *all, unsigned index, uint64_t size, bool anew)
{
    struct dirty_map *dirty = dirty_maps_find(all, (int)index);
    if (dirty && dirty->size == size && !anew)
        return dirty;
    if (!dirty) // there is a slot for each disk
        dirty = dirty_maps_find(all, -1);
    dirty_maps_free(all, dirty);
    dirty->size = size;
    int r = dirty_maps_renew(dirty);
    if (r == 0)
        r = block_changes_init(&dirty->changes, size);
    if (r == 0)
        // NOLINTNEXTLINE(clang-analyzer-core.NullDereference): `all` is never NULL
        machine_disk_track(all->machine, index, &dirty->changes, 0);
    errno = -r;
    return r == 0 ? dirty : NULL;
}

void dirty_maps_end(struct dirty_maps *all)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        dirty_maps_free(all, &all->disks[i]);
}
