// Machines whose disks are in a pool that each host has for itself. A migration copies them, so
// several hosts have a copy. The machine must always run with the one that has all of its writes.
#include <string.h>

#include "world.h"

static const struct owner_record *owner_of(const struct record_view *view,
                                           const struct machine *machine)
{
    const struct machine_entry *entry = record_view_machine(view, machine->uuid);
    return entry && entry->owner.mod ? &entry->owner : NULL;
}

const char *own_disks_home(const struct world *world, const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const char *home = owner_last_host(owner);
    for (int i = 0; i < world->machine_count; i++)
        if (strcmp(world->machines[i].uuid, entry->uuid) == 0 && world->machines[i].own_disks)
            return owner->ran && home[0] ? home : NULL;
    return NULL;
}

void own_disks_run(struct world *world, int machine, int host)
{
    struct machine *m = &world->machines[machine];
    const struct owner_record *owner = owner_of(&world->store, m);
    // Before the record says that it has run, the machine begins with new disks.
    if (m->own_disks && owner && owner->ran && m->contents[host] != m->newest)
        world_fail(world, "machine %d runs on %s with an old copy of its disk", machine,
                   world->hosts[host].name);
    m->contents[host] = ++m->newest;
}

void own_disks_copy(struct world *world, int machine, int from, int to)
{
    struct machine *m = &world->machines[machine];
    const struct owner_record *owner = owner_of(&world->store, m);
    if (m->own_disks && owner && !owner->ran)
        world_fail(world, "machine %d migrates, and its next start would make a new disk", machine);
    m->contents[to] = m->contents[from];
}
