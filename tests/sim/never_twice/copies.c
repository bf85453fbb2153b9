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

static void copies_cut_off(struct host *host, sim_time delay)
{
    struct world *world = host->world;
    sim_events_add(&world->events, delay, host_set_link, host, true);
    sim_events_add(&world->events, world->stage_end - world->events.now, host_set_link, host,
                   false);
}

// The original's lease ends, no manager fences it, and the next host doesn't learn of the copy.
static void copies_hide_registration(void *owner, uint64_t host)
{
    struct world *world = owner;
    struct host *other = &world->hosts[(host + 1) % (uint64_t)world->host_count];
    world->hosts[host].heartbeat.renewal.deadline = 0; // so it doesn't ask
    other->agent.part.paused_until = world->stage_end;
    for (int i = 0; i < world->host_count; i++)
        world->hosts[i].manager.part.paused_until = world->stage_end;
    copies_cut_off(other, sim_random_between(&world->faults, 0, 15 * SIM_SECOND));
}

// The original loses the store for long. It runs on confirmations, or confirms another host.
static void copies_plan_confirmations(struct world *world, uint64_t host, sim_time when)
{
    world->stage_end = when + 30 * SIM_SECOND;
    copies_cut_off(&world->hosts[host], when);
    if (sim_random_chance(&world->faults, 500000))
        sim_events_add(&world->events, when, copies_hide_registration, world, host);
    else if (world->host_count > 2) // its last renewal is from before its confirmations
        copies_cut_off(&world->hosts[host ? 0 : 1], when);
}

void copies_begin(struct world *world, uint64_t seed)
{
    // Old reads can make all other hosts look silent.
    const bool confirms = seed_has_failsafe_copy(seed) && !world->old_reads;
    if ((seed % 4 != 1 && !confirms) || world->machines[0].no_ha || world->lifts ||
        (world->host_count >= RANDOM_HOSTS && !confirms))
        return;
    uint64_t host = sim_random_below(&world->faults, (uint64_t)world->host_count);
    sim_time when = sim_random_between(&world->faults, 10 * SIM_SECOND, 60 * SIM_SECOND);
    sim_events_add(&world->events, when, copy_disk, world, host);
    if (confirms)
        copies_plan_confirmations(world, host, when);
    else if (sim_random_chance(&world->faults, 800000))
        sim_events_add(&world->events, when, host_is_cut_off, &world->hosts[host], 0);
}

// If no other host renews its lease, a copy can't be told from a boot after a power failure.
void copies_judge_registration(struct host *host, const struct record_view *view, bool registers)
{
    struct sim_agent *agent = &host->agent;
    const struct host_entry *self = record_view_host(view, host->name);
    bool has_peers = false;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *peer = &view->hosts[i];
        if (!peer->renewal.mod || !record_view_may_fence(view, peer, self))
            continue;
        has_peers = true;
        if (peer->renewal.mod > agent->peers_mod) {
            agent->peers_mod = peer->renewal.mod;
            agent->peers_renewed_at = host_clock(host);
        }
    }
    if (registers && host->world->failsafe && copies_exist(host->world, host) &&
        (!has_peers || host_clock(host) >= agent->peers_renewed_at + view->settings.lease_ns))
        host->world->is_at_limit = true;
}

bool copies_exist(const struct world *world, const struct host *host)
{
    return world->copy && strcmp(world->copy->name, host->name) == 0;
}

const struct host *copies_find_host(const struct world *world, const struct host *host)
{
    return copies_exist(world, host) && host->refused ? world->copy : host;
}
