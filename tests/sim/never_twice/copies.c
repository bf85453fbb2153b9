// A host that exists twice: its disk is copied, and both computers run. Often the first one is cut
// off just then.
#include <stdio.h>
#include <string.h>

#include "world.h"

static void copy_disk(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct host *from = &world->hosts[argument], *copy = &world->hosts[world->host_count];
    world->copy = copy;
    copy->world = world;
    copy->index = world->host_count;
    memcpy(copy->name, from->name, sizeof(copy->name));
    memcpy(copy->starts, from->starts, sizeof(copy->starts));
    world_trace(world, "a copy of %s starts", from->name);
    host_boot(copy);
}

void copies_begin(struct world *world, uint64_t seed)
{
    if (seed % 4 != 1 || world->machines[0].no_ha || world->lifts || world->host_count == HOSTS)
        return;
    uint64_t host = sim_random_below(&world->faults, (uint64_t)world->host_count);
    sim_time when = sim_random_between(&world->faults, 10 * SIM_SECOND, 60 * SIM_SECOND);
    sim_events_add(&world->events, when, copy_disk, world, host);
    if (sim_random_chance(&world->faults, 800000))
        sim_events_add(&world->events, when, host_is_cut_off, &world->hosts[host], 0);
}

bool copies_exist(const struct world *world, const struct host *host)
{
    return world->copy && strcmp(world->copy->name, host->name) == 0;
}

const struct host *copies_find_host(const struct world *world, const struct host *host)
{
    return copies_exist(world, host) && host->refused ? world->copy : host;
}
