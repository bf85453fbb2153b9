// The disks of replicated machines, and what they may lose. The checks use the true history of the
// writes, which the real code never sees. That code decides which file a process may claim, and
// which one may be overwritten or deleted.
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "cluster/records/host_health.h"
#include "cluster/records/own_disks.h"
#include "replicas.h"

static struct replicated *machine_of(const struct replica_site *site)
{
    return &site->world->replicas->machines[site->machine];
}

static const struct machine_entry *stored_entry(const struct world *world, int machine)
{
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[machine].uuid);
    return entry && entry->owner.mod ? entry : NULL;
}

static struct replica_site *site_of(const struct process *process)
{
    return replica_site_of(process->world, process->host, process->machine);
}

// ---- the loss ----

// Returns the time from the first to the last write that `contents` is missing, plus one so that
// only a complete copy returns 0. This is at least as long as the guest ran in between.
static sim_time replica_disks_measure_loss(const struct replicated *m, unsigned contents)
{
    unsigned first = 0;
    for (unsigned newest = m->newest; newest != contents;) {
        if (contents > newest) { // the holder has lost this write in a power failure
            contents = m->writes[contents].before;
            continue;
        }
        first = newest;
        newest = m->writes[newest].before;
    }
    return first ? m->writes[m->newest].when - m->writes[first].when + 1 : 0;
}

// Checks what an automatic failover to `site` loses, or would lose, and returns that.
static sim_time replica_disks_judge_loss(const struct replica_site *site,
                                         const struct machine_entry *entry, uint64_t max_loss_ns)
{
    struct world *world = site->world;
    const enum replica_state state = entry->owner.replica.state;
    const sim_time loss = replica_disks_measure_loss(machine_of(site), site->image.contents);
    // The holder's clock measures the limit, and it may be slow.
    const sim_time limit = max_loss_ns * 1000 / (1000000 - world->settings.drift_ppm) + 1;
    if (loss > (state == REPLICA_CURRENT ? limit : 0))
        world_fail(world, "the %s replica of machine %d on %s is missing %lu ms of writes",
                   replica_state_name(state), site->machine, world->hosts[site->host].name,
                   loss / SIM_MILLISECOND);
    return loss;
}

// The holder could be lost at any time, so the record's promise must always hold.
static void replica_disks_judge_promise(struct world *world, int machine,
                                        const struct machine_entry *entry)
{
    const struct replica_record *replica = &entry->owner.replica;
    if (replica->state != REPLICA_EXACT &&
        (replica->state != REPLICA_CURRENT || entry->machine.no_ha))
        return;
    const struct replica_site *site =
        replica_site_of(world, replica_host_index(replica->host), machine);
    if (replica_disks_can_promote(site, entry->owner.disks.epoch))
        replica_disks_judge_loss(site, entry, replica->max_loss_ns);
    else
        world_fail(world, "the %s replica of machine %d can't be promoted",
                   replica_state_name(replica->state), machine);
}

// ---- guests ----

static unsigned replica_disks_add_write(struct replica_site *site, unsigned before)
{
    struct replicated *m = machine_of(site);
    if (++m->write_count == WRITES_LIMIT)
        abort();
    m->writes[m->write_count] = (struct sim_write){before, site->world->events.now};
    m->holder = site->host;
    site->image.is_unique = true;
    return m->newest = site->image.contents = m->write_count;
}

static void replica_disks_write(void *owner, uint64_t number)
{
    struct process *process = owner;
    struct world *world = process->world;
    struct sim_random *random = &world->replicas->random;
    if (process->phase == PROCESS_FREE || process->number != number)
        return;
    struct replica_site *site = site_of(process);
    struct replicated *m = machine_of(site);
    const struct machine_entry *entry = stored_entry(world, process->machine);
    sim_events_add(&world->events, sim_random_between(random, 20000, 300000), replica_disks_write,
                   process, number);
    if (sim_random_chance(random, 5000))
        m->idle_until = world->events.now + sim_random_between(random, 0, 20 * SIM_SECOND);
    if (process->phase != PROCESS_RUNNING || process->paused || process_has_expired(process) ||
        world->events.now < m->idle_until)
        return;
    if (site->image.contents != m->newest || site->image.evidence.copy != DISK_COPY_NONE)
        world_fail(world, "machine %d writes to a disk that was replaced", process->machine);
    replica_disks_add_write(site, m->newest);
    if (entry)
        replica_disks_judge_promise(world, process->machine, entry);
}

static bool replica_disks_may_start(const struct replica_site *site,
                                    const struct machine_entry *entry)
{
    const struct world *world = site->world;
    const struct disk_expectation expected =
        own_disks_expect(&world->store, entry, world->hosts[site->host].name);
    const enum disk_verdict verdict = disk_evidence_judge_start(
        &site->image.evidence, &expected, (struct disk_slot){.is_local = true});
    if (verdict == DISK_VERDICT_MAY_BE_LOST) // the operator forces it if no other copy is newer
        return site->image.exists && site->image.contents == machine_of(site)->newest;
    return site->image.exists &&
           (verdict == DISK_VERDICT_CONTINUES || verdict == DISK_VERDICT_FORKS);
}

bool replica_disks_claim(struct process *process)
{
    struct world *world = process->world;
    struct replica_site *site = site_of(process), *last;
    struct replicated *m = machine_of(site);
    struct sim_image *image = &site->image;
    const struct machine_entry *entry = stored_entry(world, process->machine);
    const bool is_restored = entry && entry->owner.restored;
    if (!entry || !entry->owner.ran) { // each start creates the disk until the record says this
        image->exists = true;
        replica_disks_add_write(site, 0);
    } else if (!process->has_memory && !process->loaded && !replica_disks_may_start(site, entry)) {
        // A backup doesn't know about later failovers and migrations.
        m->needs_operator =
            is_restored && (image->evidence.copy != DISK_COPY_NONE || image->contents != m->newest);
        if (!m->needs_operator)
            world_fail(world, "%s refuses the disk of machine %d", world->hosts[site->host].name,
                       site->machine);
        return false;
    }
    // The backup is older than the replica itself, and the old holder still has its own disk.
    if (image->contents != m->newest && is_restored && !entry->owner.replica.host[0] &&
        image->evidence.copy == DISK_COPY_NONE) {
        world->replicas->counts.outdated++;
        m->newest = image->contents;
    }
    if (image->contents != m->newest)
        world_fail(world, "machine %d runs on %s with an old copy of its disk", site->machine,
                   world->hosts[site->host].name);
    last = &m->sites[m->holder];
    if (process->loaded && last != site && last->image.evidence.copy == DISK_COPY_UNDECIDED &&
        sim_random_chance(&world->replicas->random, 700000))
        last->image.evidence.copy = DISK_COPY_OLD; // the source has learned the outcome
    m->holder = site->host;
    *image = (struct sim_image){.exists = true,
                                .is_unique = true,
                                .contents = image->contents,
                                .evidence = own_disks_evidence(DISK_COPY_NONE, process->epoch)};
    if (!process->has_memory)
        sim_events_add(&world->events, 1000, replica_disks_write, process, process->number);
    replica_plans_note_start(process);
    return true;
}

void replica_disks_lose_power(struct replica_site *site)
{
    struct replicated *m = machine_of(site);
    struct sim_random *random = &site->world->replicas->random;
    if (sim_random_chance(random, 500000))
        replica_disks_sync(site);
    site->image.unsynced.contents = 0;
    // The replica may already have the guest's last writes, which the holder hadn't flushed.
    if (site->image.evidence.copy != DISK_COPY_NONE || site->image.contents != m->newest)
        return;
    while (m->writes[m->newest].before && sim_random_chance(random, 700000) &&
           m->writes[m->newest].when + SIM_SECOND > site->world->events.now)
        m->newest = site->image.contents = m->writes[m->newest].before;
}

// ---- files that are replaced ----

// Once a replica is complete, only a migration to its host may take its place.
static void replica_disks_judge_removal(const struct replica_site *site)
{
    const struct machine_entry *entry = stored_entry(site->world, site->machine);
    const char *host = site->world->hosts[site->host].name;
    if (site->image.is_complete && entry && strcmp(entry->owner.replica.host, host) == 0)
        world_fail(site->world, "%s discards its complete replica of machine %d", host,
                   site->machine);
}

// The file's contents are about to be destroyed.
static void replica_disks_drop(struct replica_site *site)
{
    const struct replicated *m = machine_of(site);
    bool has_other_copy = false;
    replica_disks_judge_removal(site);
    for (int i = 0; i < HOSTS; i++)
        has_other_copy |=
            i != site->host && m->sites[i].image.exists && m->sites[i].image.contents == m->newest;
    if (site->image.is_unique || (site->image.contents == m->newest && !has_other_copy))
        world_fail(site->world, "%s destroys the only copy of data of machine %d",
                   site->world->hosts[site->host].name, site->machine);
    site->image = (struct sim_image){0};
}

// If the target's file may not be replaced, an operator moves it away.
void replica_disks_copy(const struct process *source, const struct process *target)
{
    struct sim_image *from = &site_of(source)->image;
    from->is_unique = false;
    from->evidence = own_disks_evidence(DISK_COPY_UNDECIDED, source->epoch);
    site_of(target)->image =
        (struct sim_image){.exists = true,
                           .contents = from->contents,
                           .evidence = own_disks_evidence(DISK_COPY_UNDECIDED, target->epoch)};
}

void replica_disks_tidy(struct replica_site *site, const struct machine_entry *entry)
{
    const struct host *host = &site->world->hosts[site->host];
    const struct machine_entry *stored = stored_entry(site->world, site->machine);
    if (!site->image.exists || !stored || stored->owner.mod != entry->owner.mod ||
        !own_disks_may_be_left_on(&host->agent.view, entry, host->name) ||
        !sim_random_chance(&site->world->replicas->random, 300000))
        return;
    const struct disk_expectation expected = own_disks_expect(&host->agent.view, entry, host->name);
    const struct disk_facts facts = disk_evidence_judge_copy(&site->image.evidence, &expected, 0);
    if (disk_evidence_is_stale_copy(&site->image.evidence, &expected, &facts))
        replica_disks_drop(site);
}

// ---- the replica ----

void replica_disks_sync(struct replica_site *site)
{
    struct sim_image *image = &site->image;
    if (!image->unsynced.contents)
        return;
    image->contents = image->unsynced.contents;
    image->epoch = image->unsynced.epoch;
    image->moment = image->unsynced.moment;
    image->is_complete = true;
    image->unsynced.contents = 0;
}

bool replica_disks_begin_update(struct replica_site *site)
{
    struct sim_image *image = &site->image;
    const uint64_t epoch = site->receiver.key.epoch;
    const struct disk_evidence found = image->evidence;
    replica_disks_sync(site);
    if (image->promoted_epoch >= epoch)
        return false;
    if (image->promoted_epoch) // the failover was canceled
        image->evidence = own_disks_evidence(DISK_COPY_REPLICA, epoch);
    image->promoted_epoch = 0;
    if (image->exists && image->evidence.copy == DISK_COPY_REPLICA)
        return true;
    if (image->exists && found.copy != DISK_COPY_OLD && found.epoch >= epoch)
        return false;
    const bool is_spare =
        disk_evidence_judge_copy(&found, &site->receiver.expected, 0).state == DISK_STATE_OLD;
    const unsigned contents = image->contents;
    if (image->exists && is_spare)
        replica_disks_drop(site);
    else if (image->exists)
        site->world->replicas->counts.moved_aside++;
    *image = (struct sim_image){.exists = true,
                                .evidence = own_disks_evidence(DISK_COPY_REPLICA, epoch)};
    if (is_spare && found.copy == DISK_COPY_OLD) { // a migration's old copy is a replica already
        image->is_complete = true;
        image->contents = contents;
        image->epoch = found.epoch;
    }
    return true;
}

bool replica_disks_can_promote(const struct replica_site *site, uint64_t least_epoch)
{
    return site->image.is_complete && site->image.epoch >= least_epoch;
}

void replica_disks_promote(struct replica_site *site)
{
    site->image.promoted_epoch = site->promotion.epoch;
    site->image.evidence = own_disks_evidence(DISK_COPY_UNDECIDED, site->promotion.epoch);
}

// ---- failovers ----

static void replica_disks_judge_failover(struct replica_site *site,
                                         const struct machine_entry *entry)
{
    struct world *world = site->world;
    struct replicated *m = machine_of(site);
    struct replica_counts *counts = &world->replicas->counts;
    const struct owner_record *owner = &entry->owner;
    const struct host_entry *holder = record_view_host(&world->store, owner->holder.host);
    const bool is_lost = !holder || holder->status.fenced ||
                         strcmp(holder->status.identity, owner->holder.identity) != 0;
    const bool is_chosen = m->chosen_version == entry->machine.desired_version &&
                           m->chosen_incarnation == (holder ? holder->status.incarnation : 0);
    world_trace(world, "machine %d fails over to %s", site->machine, owner->host);
    if (!site->image.promoted_epoch || !site->image.is_complete)
        world_fail(world, "machine %d starts from a replica that isn't ready", site->machine);
    if (is_chosen) {
        counts->chosen++;
    } else if (!is_lost && !(owner->replica.state == REPLICA_EXACT && host_is_stopping(holder))) {
        world_fail(world, "machine %d starts from its replica though its holder is back",
                   site->machine);
    } else if (entry->machine.no_ha || owner->restored ||
               (owner->replica.state != REPLICA_CURRENT && owner->replica.state != REPLICA_EXACT)) {
        world_fail(world, "machine %d starts from a replica that may be behind", site->machine);
    } else {
        const sim_time loss = replica_disks_judge_loss(site, entry, entry->machine.max_loss_ns);
        counts->automatic++;
        counts->exact += owner->replica.state == REPLICA_EXACT;
        counts->lossy += loss > 0;
        counts->worst_percent =
            MAX(counts->worst_percent, (unsigned)(loss * 100000 / entry->machine.max_loss_ns));
    }
    m->newest = site->image.contents;
    m->holder = site->host;
}

static void replica_disks_judge_owner(struct world *world, int machine,
                                      const struct machine_entry *entry,
                                      const struct owner_record *next)
{
    const struct owner_record *old = &entry->owner;
    struct replica_counts *counts = &world->replicas->counts;
    const bool moves = old->holder.host[0] && strcmp(old->holder.host, next->holder.host) != 0;
    const bool was_failing_over = agent_starts_from_replica(entry, old->host);
    // In a restored cluster, --from-replica may correct the roles. The failover follows later.
    const bool corrects_roles = old->restored && next->stage == OWNER_ASSIGNED;
    struct machine_entry after = *entry;
    after.owner = *next;
    if (moves && old->stage == OWNER_ASSIGNED && next->holder.host[0] && !corrects_roles)
        replica_disks_judge_failover(
            replica_site_of(world, replica_host_index(next->holder.host), machine), entry);
    else if (moves)
        counts->swaps += strcmp(next->replica.host, old->holder.host) == 0;
    counts->returns += was_failing_over && !moves && next->replica.state == REPLICA_BEHIND;
    counts->lapses += old->replica.state == REPLICA_CURRENT && next->unbounded &&
                      next->replica.state == REPLICA_BEHIND && next->replica.reason[0];
    if (next->replica.host[0] && strcmp(next->replica.host, next->holder.host) == 0 &&
        next->replica.state != REPLICA_BEHIND)
        world_fail(world, "machine %d relies on a replica on its own holder", machine);
    replica_disks_judge_promise(world, machine, &after);
}

void replica_disks_judge_change(struct world *world, const struct change *change)
{
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        if (put->key.kind != RECORD_OWNER || put->remove)
            continue;
        const int machine = machine_index(world, put->key.name);
        const struct machine_entry *entry = stored_entry(world, machine);
        if (entry)
            replica_disks_judge_owner(world, machine, entry, &put->value.owner);
    }
}
