// Machines whose disks are in a pool that each host has for itself. A migration copies them, so
// several hosts have a copy. The machine must always run with the one that has all of its writes.
//
// The real code decides from which copy a machine may start, and which one may be deleted. It gets
// old records, and files whose evidence is damaged or only looks like that of an old copy.
#include <string.h>

#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "world.h"

static const struct owner_record *owner_of(const struct record_view *view,
                                           const struct machine *machine)
{
    const struct machine_entry *entry = record_view_machine(view, machine->uuid);
    return entry && entry->owner.mod ? &entry->owner : NULL;
}

const char *own_disks_home(const struct world *world, const struct record_view *view,
                           const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const char *home = owner_last_host(owner);
    if (world->replicas) // as in placer.c
        home = replica_takes_over(view, entry) ? owner->replica.host : whereabouts_holder(owner);
    for (int i = 0; i < world->machine_count; i++)
        if (strcmp(world->machines[i].uuid, entry->uuid) == 0 && world->machines[i].own_disks)
            return owner->ran && home[0] ? home : NULL;
    return NULL;
}

static const struct disk_label label = {.uuid = {{1}}, .made_by_ferry = true};

// The machines' UUIDs are no real ones, so they all read as zero.
struct disk_evidence own_disks_evidence(enum disk_copy copy, uint64_t epoch)
{
    return (struct disk_evidence){
        .status = DISK_EVIDENCE_CLAIMED, .copy = copy, .epoch = epoch, .label = label};
}

static struct sim_copy *copy_of(const struct process *process)
{
    return &process->world->machines[process->machine].copies[process->host];
}

void own_disks_report(const struct process *process, struct local_view *local)
{
    local->writes_disks = process->world->machines[process->machine].own_disks;
    local->identities =
        (struct recorded_disks){.count = local->writes_disks, .disks = {{.uuid = label.uuid}}};
}

// ---- starts ----

static bool may_start_from(const struct process *process, const struct machine_entry *entry,
                           const struct disk_evidence *found)
{
    const struct world *world = process->world;
    const struct disk_expectation expected =
        own_disks_expect(&world->store, entry, world->hosts[process->host].name);
    return disk_evidence_judge_start(found, &expected, (struct disk_slot){.is_local = true}) ==
           DISK_VERDICT_CONTINUES;
}

void own_disks_run(const struct process *process)
{
    struct world *world = process->world;
    struct machine *m = &world->machines[process->machine];
    const struct machine_entry *entry = record_view_machine(&world->store, m->uuid);
    const char *host = world->hosts[process->host].name;
    struct sim_copy *copy = copy_of(process);
    // Before the record says that it has run, the machine begins with new disks.
    if (m->own_disks && entry && entry->owner.ran) {
        if (!copy->exists || copy->contents != m->newest)
            world_fail(world, "machine %d runs on %s with an old copy of its disk",
                       process->machine, host);
        if (!may_start_from(process, entry, &copy->evidence))
            world_fail(world, "%s refuses the right disk of machine %d", host, process->machine);
        const struct disk_evidence backup =
            own_disks_evidence(DISK_COPY_NONE, m->recorded_epoch - 1);
        if (m->recorded_epoch > 1 && may_start_from(process, entry, &backup))
            world_fail(world, "%s would start machine %d from a backup", host, process->machine);
    }
    copy->exists = true;
    copy->is_unique = false;
    copy->contents = ++m->newest;
    copy->evidence = own_disks_evidence(DISK_COPY_NONE, process->epoch);
}

// ---- deletions ----

// Puts a file with unique data in a copy's place. One detail tells it from an old copy.
static void plant_unique_file(struct world *world, struct sim_copy *copy, uint64_t epoch)
{
    struct disk_evidence *found = &copy->evidence;
    copy->exists = copy->is_unique = true;
    copy->contents = 0;
    *found = own_disks_evidence(
        sim_random_chance(&world->disks, 500000) ? DISK_COPY_OLD : DISK_COPY_UNDECIDED, epoch);
    switch (sim_random_between(&world->disks, 0, 8)) {
    case 0:
        *found = own_disks_evidence(DISK_COPY_NONE, 1); // of a repaired host
        break;
    case 1:
        found->change = epoch % 2 ? DISK_WRITTEN : DISK_TOUCHED;
        break;
    case 2:
        found->label.uuid.bytes[0]++;
        break;
    case 3:
        found->label.branch++;
        break;
    case 4:
        found->label.uuid = (struct uuid){0};
        break;
    case 5:
        found->machine.bytes[0]++;
        break;
    case 6:
        found->epoch += EPOCHS; // the record is older than the file
        break;
    case 7:
        found->status = DISK_EVIDENCE_UNCLAIMED;
        break;
    default:
        found->status = DISK_EVIDENCE_UNREADABLE;
    }
}

static void judge_deletion(struct world *world, struct machine *m, struct sim_copy *copy,
                           bool deletes)
{
    bool newest_exists = false;
    world->copies_kept += !deletes && copy->is_unique;
    if (!deletes)
        return;
    world->copies_deleted++;
    copy->exists = false;
    for (int i = 0; i < HOSTS; i++)
        newest_exists |= m->copies[i].exists && m->copies[i].contents == m->newest;
    if (copy->is_unique || !newest_exists)
        world_fail(world, "the only copy of data of machine %s is deleted", m->uuid);
}

void own_disks_tidy(struct host *host, int machine, const struct machine_entry *entry,
                    struct local_view *local)
{
    struct world *world = host->world;
    struct machine *m = &world->machines[machine];
    struct sim_copy *copy = &m->copies[host->index];
    const struct owner_record *stored = m->own_disks ? owner_of(&world->store, m) : NULL;
    if (!stored)
        return;
    if (stored->disks.epoch > m->recorded_epoch)
        m->recorded_epoch = stored->disks.epoch;
    if (copy->is_tidying && sim_random_chance(&world->disks, 300000)) {
        struct disk_facts facts = disk_evidence_judge_copy(&copy->evidence, &copy->expected, 0);
        if (copy->exists)
            judge_deletion(world, m, copy,
                           disk_evidence_is_stale_copy(&copy->evidence, &copy->expected, &facts));
        copy->is_tidying = false;
    } else if (!copy->is_tidying && entry && local->process == LOCAL_NONE &&
               own_disks_may_be_left_on(&host->agent.view, entry, host->name) &&
               entry->owner.mod == stored->mod) { // the agent confirms its record with a change
        copy->is_tidying = true;
        copy->expected = own_disks_expect(&host->agent.view, entry, host->name);
        if ((!copy->exists || copy->is_unique) && sim_random_chance(&world->disks, 200000))
            plant_unique_file(world, copy, stored->disks.epoch);
    }
    local->is_tidying = copy->is_tidying;
    local->has_own_disks = true;
}

// If the target's file may not be replaced, an operator moves it away.
void own_disks_copy(const struct process *source, const struct process *target)
{
    struct world *world = source->world;
    struct machine *m = &world->machines[source->machine];
    const struct owner_record *owner = owner_of(&world->store, m);
    struct sim_copy *from = copy_of(source), *to = copy_of(target);
    if (!m->own_disks || !owner)
        return;
    if (!owner->ran)
        world_fail(world, "machine %d migrates, and its next start would make a new disk",
                   source->machine);
    if (!to->exists)
        plant_unique_file(world, to, owner->disks.epoch);
    const struct disk_expectation expected = {.record = owner->disks, .is_in_use = true};
    const struct disk_facts facts = disk_evidence_judge_copy(&to->evidence, &expected, 0);
    if (to->exists)
        judge_deletion(world, m, to, !disk_rules_refuse_replacement(&facts));
    to->exists = true;
    to->is_unique = false;
    to->contents = from->contents;
    to->evidence = own_disks_evidence(DISK_COPY_UNDECIDED, target->epoch);
    from->evidence = own_disks_evidence(DISK_COPY_UNDECIDED, source->epoch);
}
