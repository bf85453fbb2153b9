// With --sick: hosts are sick and overloaded, beside all other faults. They have records, managers
// use the real placement, and the real balancing plans moves from old views and invented loads.
//
// One host stays sick when all else is healed. So the last check of a run also shows that no
// machine waits there while a healthy host fits.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/manager/placer.h"
#include "cluster/records/loads.h"
#include "world.h"

#define GIB (UINT64_C(1) << 30)

enum { CPUS = 4, PATIENCE_MS = 1000 };

// ---- placement ----

static struct placement *sick_hosts_placement(const struct record_view *view)
{
    struct placement *placement = placer_create(view);
    if (!placement)
        abort();
    return placement;
}

bool sick_hosts_fits(void *opaque, const struct record_view *view,
                     const struct machine_entry *machine, const char *host)
{
    struct placement *placement = sick_hosts_placement(view);
    struct placement_verdict verdict;
    const bool fits = placement_explain_host(placement, machine->uuid, host, &verdict) == 0 &&
                      verdict.reason == PLACEMENT_FITS;
    placement_destroy(placement);
    return fits;
}

bool sick_hosts_place(void *opaque, const struct record_view *view,
                      const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                      char reason[RECORD_TEXT_SIZE])
{
    struct placement *placement = sick_hosts_placement(view);
    struct placement_decision decision;
    placement_decide(placement, machine->uuid, &decision);
    snprintf(host, NAME_LIMIT + 1, "%s", decision.host ? decision.host : "");
    placement_summary(&decision, reason, RECORD_TEXT_SIZE);
    placement_destroy(placement);
    return host[0];
}

// ---- sickness ----

static void sick_hosts_report(struct host *host)
{
    const struct host_entry *entry = record_view_host(&host->world->store, host->name);
    struct change change;
    if (!host->up || !entry || !entry->status.mod || entry->host.cpus)
        return;
    change_clear(&change);
    change_compare(&change, RECORD_HOST, host->name, entry->host.mod);
    struct host_record *about = &change_put(&change, RECORD_HOST, host->name)->host;
    *about = entry->host;
    about->cpus = CPUS;
    about->memory = 2 * GIB * MACHINES;
    about->format = FORMAT_NEWEST;
    store_client_change(host->world, &change);
}

static void sick_hosts_change(struct world *world)
{
    struct host *host = &world->hosts[sim_random_below(&world->ills, (uint64_t)world->host_count)];
    host->sickness = sim_random_chance(&world->ills, 300000)
                         ? (enum sickness)sim_random_between(&world->ills, 1, SICKNESSES - 1)
                         : SICKNESS_NONE;
    world_trace(world, "%s has the sickness %d", host->name, host->sickness);
}

// Whether a machine can only run on this host.
static bool sick_hosts_is_needed(const struct world *world, const struct host *host)
{
    for (size_t i = 0; i < world->store.machine_count; i++)
        if (strcmp(world->store.machines[i].machine.host, host->name) == 0)
            return true;
    return false;
}

void sick_hosts_heal(struct world *world)
{
    bool keeps_one = world->sick;
    for (int i = 0; i < world->host_count; i++) {
        struct host *host = &world->hosts[i];
        const bool stays = keeps_one && host->sickness && !sick_hosts_is_needed(world, host);
        if (!stays)
            host->sickness = SICKNESS_NONE;
        keeps_one &= !stays;
        world->left_sick += stays;
    }
}

// ---- balancing ----

// Invents the load of a host. Half of them are overloaded by other programs.
static void sick_hosts_invent_load(struct world *world, const struct record_view *view,
                                   struct balance_report *report)
{
    const bool suffers = sim_random_chance(&world->ills, 500000);
    struct load_host *load = &report->load;
    *load = (struct load_host){.cpus = CPUS * 1000,
                               .others = suffers ? CPUS * 1000 : 0,
                               .memory = 64 * GIB,
                               .memory_available = 32 * GIB,
                               .machines = load->machines,
                               .suffered_ms = suffers ? PATIENCE_MS : 0};
    for (size_t i = 0; i < view->machine_count; i++) {
        if (strcmp(view->machines[i].owner.host, report->host) != 0)
            continue;
        struct load_machine *machine = &load->machines[load->machine_count++];
        *machine = (struct load_machine){.demand = 1000, .waited = suffers ? 500 : 0};
        memcpy(machine->id, view->machines[i].uuid, sizeof(machine->id));
    }
}

static void sick_hosts_balance(struct world *world, const struct record_view *view)
{
    static struct balance_plan plan;
    struct load_machine machines[HOSTS][MACHINES];
    struct balance_report reports[HOSTS];
    struct change change;
    for (int i = 0; i < world->host_count; i++) {
        reports[i] = (struct balance_report){world->hosts[i].name, {.machines = machines[i]}};
        sick_hosts_invent_load(world, view, &reports[i]);
    }
    // A run is shorter than a machine's rest, so the plan's clock is mostly ahead.
    const struct balance_question question = {
        .reports = reports,
        .report_count = (unsigned)world->host_count,
        .now_ms = view->time_ms + (sim_random_chance(&world->ills, 800000) ? BALANCE_REST_MS : 0),
        .patience_ms = PATIENCE_MS,
        .refill = sim_random_chance(&world->ills, 200000) ? world->hosts[1].name : NULL};
    struct placement *placement = sick_hosts_placement(view);
    if (capacity_anticipate(placement) || balance_plan(placement, &question, &plan) == -ENOMEM)
        abort();
    for (unsigned i = 0; i < plan.move_count; i++) {
        const struct balance_move *move = &plan.moves[i];
        if (!loads_request_move(view, record_view_machine(view, move->id), move, &change))
            continue;
        world_trace(world, "balancing moves %s to %s", move->id, move->to);
        world->balanced++;
        store_client_change(world, &change);
    }
    placement_destroy(placement);
}

// ---- the run ----

static void sick_hosts_act(void *owner, uint64_t argument)
{
    struct world *world = owner;
    (void)argument;
    for (int i = 0; i < world->host_count; i++)
        sick_hosts_report(&world->hosts[i]);
    if (world->events.now < world->faults_end && sim_random_chance(&world->ills, 150000))
        sick_hosts_change(world);
    // Some plans come from a manager's view, however old that is.
    const struct host *host =
        &world->hosts[sim_random_below(&world->ills, (uint64_t)world->host_count)];
    const bool is_old = sim_random_chance(&world->ills, 300000);
    if (world->events.now < world->faults_end)
        sick_hosts_balance(world, is_old ? &host->manager.view : &world->store);
    sim_events_add(&world->events, sim_random_between(&world->ills, 1000, 2 * SIM_SECOND),
                   sick_hosts_act, world, 0);
}

void sick_hosts_begin(struct world *world, uint64_t seed)
{
    if (!world->sick)
        return;
    sim_random_seed(&world->ills, seed, 33);
    sim_events_add(&world->events, SIM_SECOND, sick_hosts_act, world, 0);
}
