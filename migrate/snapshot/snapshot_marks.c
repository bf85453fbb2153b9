#include "migrate/snapshot/snapshot_marks.h"

#include <errno.h>

#include "vmm/machine_migration.h"

// Returns the index of the disk that has these marks, or -1. It may have been unplugged.
static int snapshot_marks_disk_of(const struct snapshot_marks *all, const struct disk_marks *marks)
{
    for (unsigned i = 0; i < machine_config(all->machine)->disk_count; i++)
        if (machine_disk_changes(all->machine, i) == &marks->changes)
            return (int)i;
    return -1;
}

static struct disk_marks *snapshot_marks_find(struct snapshot_marks *all, int index)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        if (snapshot_marks_disk_of(all, &all->disks[i]) == index)
            return &all->disks[i];
    return NULL;
}

static void snapshot_marks_free(const struct snapshot_marks *all, struct disk_marks *marks)
{
    int index = marks->changes.words ? snapshot_marks_disk_of(all, marks) : -1;
    if (index >= 0)
        // NOLINTNEXTLINE(clang-analyzer-core.NullDereference): `all` is never NULL
        machine_disk_track(all->machine, (unsigned)index, NULL, 0);
    block_changes_free(&marks->changes);
}

int snapshot_marks_renew(struct disk_marks *marks)
{
    struct uuid point;
    int r = uuid_generate_random(&point);
    if (r == 0)
        uuid_format(&point, marks->point);
    return r;
}

struct disk_marks *snapshot_marks_get(struct snapshot_marks *all, unsigned index, uint64_t size,
                                      bool anew)
{
    struct disk_marks *marks = snapshot_marks_find(all, (int)index);
    if (marks && marks->size == size && !anew)
        return marks;
    if (!marks) // there is a slot for each disk
        marks = snapshot_marks_find(all, -1);
    snapshot_marks_free(all, marks);
    marks->size = size;
    int r = snapshot_marks_renew(marks);
    if (r == 0)
        r = block_changes_init(&marks->changes, size);
    if (r == 0)
        // NOLINTNEXTLINE(clang-analyzer-core.NullDereference): `all` is never NULL
        machine_disk_track(all->machine, index, &marks->changes, 0);
    errno = -r;
    return r == 0 ? marks : NULL;
}

void snapshot_marks_end(struct snapshot_marks *all)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        snapshot_marks_free(all, &all->disks[i]);
}
