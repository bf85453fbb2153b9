// A host that exists twice: its disk is copied, and both computers run. Often the first one is cut
// off just then.
#include <stdio.h>
#include <string.h>

#include "world.h"

enum { CONTAINER_PLACE = 7 }; // no other ferryd has this PID namespace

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
    if (!world->copy_shares_boot)
        return;
    memcpy(copy->boot_id, from->boot_id, sizeof(copy->boot_id));
    agent_change_pid_ns(copy, CONTAINER_PLACE);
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

// The next host boots, and no manager fences it meanwhile.
static void copies_reboot_next(void *owner, uint64_t host)
{
    struct world *world = owner;
    for (int i = 0; i < world->host_count; i++)
        world->hosts[i].manager.part.paused_until = world->events.now + 10 * SIM_SECOND;
    host_loses_power(&world->hosts[(host + 1) % (uint64_t)world->host_count], 1000);
}

static void copies_await_registration(void *owner, uint64_t host)
{
    struct world *world = owner;
    world->to_copy = &world->hosts[host];
    copies_reboot_next(world, host);
}

// Only the copy reaches the store. One of the other hosts has booted before, or boots meanwhile.
static void copies_plan_silence(struct world *world, uint64_t host, sim_time when)
{
    struct host *next = &world->hosts[(host + 1) % (uint64_t)world->host_count];
    const bool boots_before = sim_random_chance(&world->faults, 500000);
    const sim_time boot = boots_before ? when - 9 * SIM_SECOND : when + 6 * SIM_SECOND;
    for (int i = 0; i < world->host_count; i++)
        copies_cut_off(&world->hosts[i], when);
    sim_events_add(&world->events, boot, copies_reboot_next, world, host);
    sim_events_add(&world->events, boot, host_set_link, next, false);
}

// The original loses the store for long. It runs on confirmations, or confirms another host.
static void copies_plan_confirmations(struct world *world, uint64_t host, sim_time when)
{
    const uint64_t kind = sim_random_below(&world->faults, 7);
    world->stage_end = when + 30 * SIM_SECOND;
    if (kind == 0) {
        sim_events_add(&world->events, when, copies_await_registration, world, host);
        return;
    }
    sim_events_add(&world->events, when, copy_disk, world, host);
    copies_cut_off(&world->hosts[host], when);
    if (kind <= 2)
        copies_plan_silence(world, host, when);
    else if (kind <= 4)
        sim_events_add(&world->events, when, copies_hide_registration, world, host);
    else if (world->host_count > 2) // its last renewal is from before its confirmations
        copies_cut_off(&world->hosts[host ? 0 : 1], when);
}

void copies_begin(struct world *world, uint64_t seed)
{
    const bool confirms = seed_has_failsafe_copy(seed);
    if ((seed % 4 != 1 && !confirms) || world->machines[0].no_ha || world->lifts ||
        (world->host_count >= RANDOM_HOSTS && !confirms))
        return;
    uint64_t host = sim_random_below(&world->faults, (uint64_t)world->host_count);
    sim_time when = sim_random_between(&world->faults, 10 * SIM_SECOND, 60 * SIM_SECOND);
    world->copy_shares_boot = seed % 7 < 2;
    if (confirms) {
        copies_plan_confirmations(world, host, when);
        return;
    }
    sim_events_add(&world->events, when, copy_disk, world, host);
    if (sim_random_chance(&world->faults, 800000))
        sim_events_add(&world->events, when, host_is_cut_off, &world->hosts[host], 0);
}

// From another host's registration on, the original can't renew its lease. It may still read.
static void copies_follow_registration(struct world *world)
{
    const uint64_t index = (uint64_t)world->to_copy->index;
    world->to_copy->renewals_lost = true;
    if (sim_random_chance(&world->faults, 500000))
        copies_cut_off(world->to_copy, 0);
    world->to_copy = NULL;
    sim_events_add(&world->events, 0, copy_disk, world, index);
    sim_events_add(&world->events, 15 * SIM_SECOND, failsafe_renewals_arrive, world, index);
}

// The failsafe mode assumes that most unfenced members aren't copies. A single copy breaks that if
// its host knows no other member. It is held back while the other computer has a deadline.
static bool copies_break_assumption(const struct host *host, const struct record_view *view)
{
    const struct world *world = host->world;
    const struct host *other = host == world->copy ? &world->hosts[host_number(host)] : world->copy;
    for (size_t i = 0; i < view->host_count; i++)
        if (host_knows_member(record_view_host(view, host->name), &view->hosts[i]))
            return false;
    return other->up && host_clock(other) < other->last_deadline + world->settings.stop_ns;
}

bool copies_allow_registration(struct host *host, const struct record_view *view)
{
    struct world *world = host->world;
    if (world->to_copy && world->to_copy != host && world->events.now < world->stage_end)
        copies_follow_registration(world);
    if (!world->failsafe || !copies_exist(world, host) || !copies_break_assumption(host, view))
        return true;
    world->held_copy_back = true;
    return false;
}

bool copies_exist(const struct world *world, const struct host *host)
{
    return world->copy && strcmp(world->copy->name, host->name) == 0;
}

const struct host *copies_find_host(const struct world *world, const struct host *host)
{
    return copies_exist(world, host) && host->refused ? world->copy : host;
}
