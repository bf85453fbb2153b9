// Imitates cluster/agent/replica_driver.c and the workers that it starts. As on a real host, jobs
// only change when the agent has read the store, and they keep running without the agent.
#include <string.h>
#include <sys/param.h>

#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "replicas.h"

static struct host *host_of(const struct replica_site *site)
{
    return &site->world->hosts[site->host];
}

static struct replica_site *peer_of(const struct replica_site *site)
{
    return replica_site_of(site->world, site->sender.key.peer, site->machine);
}

// Returns the time that a transfer or a sync on this host takes.
static sim_time replica_jobs_delay(const struct replica_site *site)
{
    struct sim_replicas *replicas = site->world->replicas;
    const bool is_slow = replicas->slow_until[site->host] > site->world->events.now ||
                         (site->world->faulty && sim_random_chance(&replicas->random, 10000));
    return sim_random_between(&replicas->random, 100,
                              is_slow ? 3 * SIM_SECOND : 60 * SIM_MILLISECOND);
}

static bool replica_jobs_is_reachable(const struct host *host)
{
    return host->up &&
           host->world->replicas->unreachable_until[host->index] <= host->world->events.now;
}

// ---- the sender ----

static void replica_jobs_begin_update(void *owner, uint64_t number);

static void replica_jobs_later(struct replica_site *site, sim_time delay, sim_event_run *run)
{
    sim_events_add(&site->world->events, delay, run, site, site->sender.number);
}

// Returns the process that the sender's job is about, if it responds.
static struct process *replica_jobs_find_process(const struct replica_site *site)
{
    for (int i = 0; i < site->world->processes_used; i++) {
        struct process *process = &site->world->processes[i];
        if ((process->phase == PROCESS_RUNNING || process->phase == PROCESS_LOST) &&
            process->host == site->host && process->machine == site->machine &&
            process->epoch == site->sender.key.epoch && !process->paused)
            return process;
    }
    return NULL;
}

static void replica_jobs_extend_deadline(const struct replica_site *site)
{
    struct process *process = site->sender.key.has_lease ? replica_jobs_find_process(site) : NULL;
    if (process)
        deadlines_confirm(process, site->world->hosts[site->sender.key.peer].name,
                          site->sender.moment_ns);
}

static void replica_jobs_end_update(struct replica_site *site, bool has_succeeded)
{
    struct sim_sender *sender = &site->sender;
    const sim_time now = site->world->events.now,
                   next = sender->began + sender->key.interval_ns / 1000;
    sender->is_failing = !has_succeeded;
    sender->retry_ns =
        has_succeeded ? 0
                      : MIN(2 * sender->retry_ns + 100 * NSEC_PER_MSEC, sender->key.interval_ns);
    if (has_succeeded)
        sender->confirmed_ns = sender->moment_ns;
    if (!has_succeeded)
        replica_jobs_later(site, sender->retry_ns / 1000, replica_jobs_begin_update);
    else if (sender->key.has_lease)
        replica_jobs_later(site, next - MIN(next, now), replica_jobs_begin_update);
}

// Whether the receiver that has accepted the update is still connected.
static bool replica_jobs_is_connected(const struct replica_site *site)
{
    const struct replica_site *peer = peer_of(site);
    return replica_jobs_is_reachable(host_of(site)) && replica_jobs_is_reachable(host_of(peer)) &&
           peer->receiver.number == site->sender.receiver;
}

static void replica_jobs_take_confirmation(void *owner, uint64_t number)
{
    struct replica_site *site = owner;
    struct sim_sender *sender = &site->sender;
    if (sender->number != number)
        return;
    if (IS_MUTANT(LOSS_FROM_CONFIRMATION))
        sender->moment_ns = host_clock(host_of(site));
    world_trace(site->world, "m%d: %s has confirmed write %u", site->machine,
                host_of(peer_of(site))->name, sender->update.contents);
    sender->seen = sender->update;
    replica_jobs_extend_deadline(site);
    replica_jobs_end_update(site, true);
}

static void replica_jobs_confirm(void *owner, uint64_t number)
{
    struct replica_site *site = owner;
    if (site->sender.number != number)
        return;
    if (!replica_jobs_is_connected(site)) {
        replica_jobs_end_update(site, false);
        return;
    }
    if (!IS_MUTANT(CONFIRMED_BEFORE_SYNC))
        replica_disks_sync(peer_of(site));
    replica_jobs_later(site, replica_jobs_delay(site), replica_jobs_take_confirmation);
}

// A log that is complete is replayed, even if nobody is left to take the confirmation.
static void replica_jobs_sync_log(void *owner, uint64_t moment)
{
    struct replica_site *site = owner;
    if (site->image.unsynced.moment == moment)
        replica_disks_sync(site);
}

static void replica_jobs_update_arrives(void *owner, uint64_t number)
{
    struct replica_site *site = owner;
    if (site->sender.number != number)
        return;
    struct replica_site *peer = peer_of(site);
    if (!replica_jobs_is_connected(site) || peer->image.evidence.copy != DISK_COPY_REPLICA) {
        replica_jobs_end_update(site, false);
        return;
    }
    const sim_time sync = replica_jobs_delay(peer);
    peer->image.unsynced = site->sender.update;
    sim_events_add(&site->world->events, sync, replica_jobs_sync_log, peer,
                   site->sender.update.moment);
    replica_jobs_later(site, IS_MUTANT(CONFIRMED_BEFORE_SYNC) ? 0 : sync, replica_jobs_confirm);
}

// Starts an update on the receiver, and learns what the replica has.
static bool replica_jobs_reach_receiver(struct replica_site *site)
{
    struct sim_sender *sender = &site->sender;
    struct replica_site *peer = peer_of(site);
    const struct sim_image *image = &peer->image;
    sender->receiver = peer->receiver.number;
    if (!replica_jobs_is_connected(site) || peer->receiver.key.epoch != sender->key.epoch ||
        peer->receiver.key.peer != site->host || peer->promotion.is_running ||
        !replica_disks_begin_update(peer))
        return false;
    const struct sim_update state = {image->contents, image->epoch, image->moment};
    const struct sim_update seen = image->is_complete ? state : (struct sim_update){0};
    if (seen.moment < sender->seen.moment) // it lost an update that it had confirmed
        sender->confirmed_ns = 0;
    sender->seen = seen;
    return true;
}

// The last update needs the lock of a disk that the machine could start from.
static bool replica_jobs_can_read_disk(const struct replica_site *site)
{
    if (site->sender.key.has_lease)
        return replica_jobs_find_process(site);
    for (int i = 0; i < site->world->processes_used; i++) {
        const struct process *process = &site->world->processes[i];
        if (process->phase == PROCESS_RUNNING && process->host == site->host &&
            process->machine == site->machine)
            return false;
    }
    return site->image.exists && (site->image.evidence.copy == DISK_COPY_NONE ||
                                  site->image.evidence.copy == DISK_COPY_UNDECIDED);
}

static void replica_jobs_begin_update(void *owner, uint64_t number)
{
    struct replica_site *site = owner;
    struct sim_sender *sender = &site->sender;
    if (sender->number != number)
        return;
    sender->began = site->world->events.now;
    if (!replica_jobs_can_read_disk(site)) {
        replica_jobs_end_update(site, false);
        return;
    }
    const bool is_reached = replica_jobs_reach_receiver(site);
    sender->moment_ns = host_clock(host_of(site));
    sender->update = (struct sim_update){site->image.contents, sender->key.epoch, sender->began};
    // A guest that doesn't write has nothing to lose, even if the replica is unreachable.
    const bool is_unchanged =
        sender->seen.contents == site->image.contents && sender->seen.epoch == sender->key.epoch;
    if (is_unchanged)
        replica_jobs_extend_deadline(site);
    if (is_unchanged || !is_reached)
        replica_jobs_end_update(site, is_reached);
    else
        replica_jobs_later(site, replica_jobs_delay(site), replica_jobs_update_arrives);
}

// ---- the driver ----

static bool replica_jobs_is_steady(const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    return entry->machine.replica[0] && owner->replica.host[0] && !entry->tombstone.mod &&
           !owner->restored && !owner->offline && !migration_is_under_way(owner) &&
           owner->migration.stage != MIGRATION_DONE;
}

static struct sim_job_key replica_jobs_plan_sender(const struct host *host,
                                                   const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const bool runs = strcmp(owner->host, host->name) == 0 && owner->disks.epoch == owner->epoch &&
                      (owner->incarnation == host->agent.self.incarnation || owner->unbounded);
    const bool has_lease = owner->stage == OWNER_STARTED;
    if (strcmp(owner->holder.host, host->name) != 0 ||
        strcmp(owner->replica.host, host->name) == 0 ||
        !(has_lease ? runs : agent_replica_needs_last_update(&host->agent.view, entry)))
        return (struct sim_job_key){0};
    return (struct sim_job_key){.epoch = owner->disks.epoch,
                                .owner_epoch = owner->epoch,
                                .interval_ns =
                                    MIN(entry->machine.max_loss_ns / 6, 4 * NSEC_PER_SEC),
                                .peer = replica_host_index(owner->replica.host),
                                .has_lease = has_lease};
}

static struct sim_job_key replica_jobs_plan_receiver(const struct host *host,
                                                     const struct owner_record *owner)
{
    if (strcmp(owner->replica.host, host->name) != 0 || !owner->holder.host[0] ||
        strcmp(owner->holder.host, host->name) == 0 || strcmp(owner->host, host->name) == 0)
        return (struct sim_job_key){0};
    return (struct sim_job_key){.epoch = owner->disks.epoch,
                                .peer = replica_host_index(owner->holder.host)};
}

static bool replica_jobs_keys_equal(const struct sim_job_key *a, const struct sim_job_key *b)
{
    return a->epoch == b->epoch && a->owner_epoch == b->owner_epoch &&
           a->interval_ns == b->interval_ns && a->peer == b->peer && a->has_lease == b->has_lease;
}

static void replica_jobs_follow(struct replica_site *site, const struct machine_entry *entry)
{
    struct host *host = host_of(site);
    struct sim_job_key sends = {0}, receives = {0};
    struct local_view local;
    int index;
    process_local_view(site->world, site->host, site->machine, &local, &index);
    if (entry && replica_jobs_is_steady(entry))
        sends = replica_jobs_plan_sender(host, entry);
    if (entry && replica_jobs_is_steady(entry) && local.process == LOCAL_NONE)
        receives = replica_jobs_plan_receiver(host, &entry->owner);
    if (!replica_jobs_keys_equal(&site->sender.key, &sends)) {
        site->sender = (struct sim_sender){.key = sends, .number = ++site->world->next_number};
        if (sends.epoch)
            replica_jobs_later(site, replica_jobs_delay(site), replica_jobs_begin_update);
    }
    if (!replica_jobs_keys_equal(&site->receiver.key, &receives)) {
        site->receiver =
            (struct sim_receiver){.key = receives, .number = ++site->world->next_number};
        if (receives.epoch)
            site->receiver.expected = own_disks_expect(&host->agent.view, entry, host->name);
    }
    if (entry && local.process == LOCAL_NONE)
        replica_disks_tidy(site, entry);
}

void replica_jobs_poll(struct host *host)
{
    struct world *world = host->world;
    for (int m = 0; m < world->machine_count; m++)
        replica_jobs_follow(replica_site_of(world, host->index, m),
                            record_view_machine(&host->agent.view, world->machines[m].uuid));
}

void replica_jobs_report(struct host *host, int machine, const struct machine_entry *entry,
                         struct local_view *local)
{
    const struct replica_site *site = replica_site_of(host->world, host->index, machine);
    const struct sim_promotion *promotion = &site->promotion;
    // If the machine has just stopped, the job for its process has missed the last writes.
    if (entry && (entry->owner.stage == OWNER_STARTED || !site->sender.key.has_lease))
        local->replica.confirmed_ns = site->sender.confirmed_ns;
    if (site->sender.is_failing && site->sender.retry_ns == site->sender.key.interval_ns)
        strcpy(local->replica.problem, "the replica is unreachable");
    if (entry && local->process == LOCAL_NONE && agent_starts_from_replica(entry, host->name))
        local->unprepared = !promotion->is_done || promotion->epoch != entry->owner.epoch ||
                            promotion->agent_generation != host->agent.part.generation;
}

// ---- the promotion ----

static void replica_jobs_promote(void *owner, uint64_t boots)
{
    struct replica_site *site = owner;
    struct host *host = host_of(site);
    struct sim_promotion *promotion = &site->promotion;
    if (!promotion->is_running || host->boots != boots)
        return;
    replica_disks_sync(site);
    promotion->is_running = false;
    promotion->is_done = replica_disks_can_promote(site, promotion->least_epoch);
    world_trace(site->world, "m%d: %s %s its replica", site->machine, host->name,
                promotion->is_done ? "has promoted" : "can't promote");
    if (promotion->is_done)
        replica_disks_promote(site);
    else if (promotion->agent_generation == host->agent.part.generation)
        agent_machine_failed(&host->agent.machines[site->machine], host_clock(host));
}

void replica_jobs_prepare(struct host *host, int machine, const struct machine_entry *entry)
{
    struct replica_site *site = replica_site_of(host->world, host->index, machine);
    const struct owner_record *owner = &entry->owner;
    if (site->promotion.is_running)
        return;
    site->promotion = (struct sim_promotion){.agent_generation = host->agent.part.generation,
                                             .epoch = owner->epoch,
                                             .least_epoch = replica_least_epoch(owner),
                                             .is_running = true};
    sim_events_add(&host->world->events, replica_jobs_delay(site), replica_jobs_promote, site,
                   host->boots);
}

void replica_jobs_lose_power(struct host *host)
{
    for (int m = 0; m < host->world->machine_count; m++) {
        struct replica_site *site = replica_site_of(host->world, host->index, m);
        site->sender = (struct sim_sender){0};
        site->receiver = (struct sim_receiver){0};
        site->promotion = (struct sim_promotion){0};
        replica_disks_lose_power(site);
    }
}
