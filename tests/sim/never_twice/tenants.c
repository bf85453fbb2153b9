// Clients of a tenant start its machines at the same time. Each of them reads the store, takes a
// moment, and commits what it has decided, as ferryd's methods do. Together they must never get
// more than the tenant's limit.
#include <stdlib.h>

#include "cluster/records/quota.h"
#include "world.h"

enum { CLIENTS = 3 };

struct tenant_client {
    struct world *world;
    struct record_view view;
};

static void begin(void *owner, uint64_t argument);

// Chooses a stopped machine, or returns NULL.
static const struct machine_entry *choose(struct tenant_client *client)
{
    struct world *world = client->world;
    uint64_t first = sim_random_below(&world->faults, (uint64_t)world->machine_count);
    for (int i = 0; i < world->machine_count; i++) {
        const char *uuid =
            world->machines[(first + (uint64_t)i) % (uint64_t)world->machine_count].uuid;
        const struct machine_entry *entry = record_view_machine(&client->view, uuid);
        if (entry && entry->machine.mod && !entry->tombstone.mod &&
            entry->machine.desired == DESIRED_STOPPED)
            return entry;
    }
    return NULL;
}

// vm.start (cluster/api/methods/api_vm.c)
static void start_machine(struct tenant_client *client)
{
    struct world *world = client->world;
    struct change change;
    struct error err = {0};
    const struct machine_entry *entry = choose(client);
    if (!entry)
        return;
    change_clear(&change);
    change_compare(&change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    struct machine_record *machine = &change_put(&change, RECORD_MACHINE, entry->uuid)->machine;
    *machine = entry->machine;
    machine->desired = DESIRED_RUNNING;
    machine->desired_version++;
    if (quota_reserve(&client->view, entry->uuid, machine, &change, &err) == 0)
        store_client_change(world, &change);
    else {
        world->over_limit++;
        world_trace(world, "a client is refused: %s", err.message);
    }
}

static void decide(void *owner, uint64_t argument)
{
    struct tenant_client *client = owner;
    struct world *world = client->world;
    (void)argument;
    start_machine(client);
    sim_events_add(&world->events, sim_random_between(&world->faults, 1000, SIM_SECOND), begin,
                   client, 0);
}

static void begin(void *owner, uint64_t argument)
{
    struct tenant_client *client = owner;
    struct world *world = client->world;
    (void)argument;
    if (world->events.now >= world->faults_end)
        return;
    store_view_copy(&client->view, &world->store);
    sim_events_add(&world->events, sim_random_between(&world->faults, 100, SIM_SECOND / 2), decide,
                   client, 0);
}

void tenants_begin(struct world *world)
{
    char limits[32];
    struct change change;
    snprintf(limits, sizeof(limits), "{\"cpus\":%u}", world->tenant_cpus);
    change_clear(&change);
    change_put(&change, RECORD_TENANT, TENANT)->tenant.limits = limits;
    store_client_change(world, &change);
    world->clients = sim_allocate(CLIENTS * sizeof(*world->clients));
    for (int i = 0; i < CLIENTS; i++) {
        struct tenant_client *client = &world->clients[i];
        *client = (struct tenant_client){.world = world};
        record_view_init(&client->view);
        sim_events_add(&world->events, SIM_SECOND, begin, client, 0);
    }
}

// A machine that was stopped in the meantime can still be assigned to a host, but not start there.
void tenants_judge(struct world *world)
{
    uint32_t wanted = 0, started = 0;
    for (size_t i = 0; i < world->store.machine_count; i++) {
        const struct machine_entry *entry = &world->store.machines[i];
        if (entry->machine.desired == DESIRED_RUNNING && !entry->tombstone.mod)
            wanted += entry->machine.cpus;
        if (entry->owner.stage == OWNER_STARTED)
            started += entry->machine.cpus;
    }
    if (wanted > world->tenant_cpus || started > world->tenant_cpus)
        world_fail(world, "a tenant may have %u CPUs: it has requested %u, and uses %u",
                   world->tenant_cpus, wanted, started);
}

void tenants_free(struct world *world)
{
    for (int i = 0; world->clients && i < CLIENTS; i++)
        record_view_free(&world->clients[i].view);
    free(world->clients);
    world->clients = NULL;
}
