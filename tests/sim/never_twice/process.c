// A model of the machines' processes. Each checks its deadline before it enters the guest. The
// deadline is absolute, only grows, and is final once it has passed. A disk stays locked until its
// last write has finished, and knows the epoch of its last user.
#include <stdio.h>
#include <string.h>

#include "replicas.h"

static uint64_t argument_of(const struct process *process)
{
    return (uint64_t)process->number * PROCESSES + (uint64_t)(process - process->world->processes);
}

static struct process *find(struct world *world, uint64_t argument)
{
    struct process *process = &world->processes[argument % PROCESSES];
    return process->phase != PROCESS_FREE && process->number == argument / PROCESSES ? process
                                                                                     : NULL;
}

static void later(struct process *process, sim_time delay, sim_event_run *run)
{
    sim_events_add(&process->world->events, delay, run, process->world, argument_of(process));
}

static struct host *host_of(const struct process *process)
{
    return &process->world->hosts[process->host];
}

static struct machine *machine_of(const struct process *process)
{
    return &process->world->machines[process->machine];
}

static int index_of(const struct process *process)
{
    return (int)(process - process->world->processes);
}

static bool is_paused(const struct process *process)
{
    return process->paused;
}

// Returns true if the process is paused, and repeats the event when it continues.
static bool waits(struct process *process, sim_event_run *run)
{
    if (!is_paused(process))
        return false;
    later(process, process->paused_until - process->world->events.now + 2, run);
    return true;
}

static void trace(struct process *process, const char *what)
{
    world_trace(process->world, "process %d m%d on %s epoch %lu: %s", index_of(process),
                process->machine, host_of(process)->name, process->epoch, what);
}

bool process_is_seen(const struct process *process)
{
    unsigned pid_ns = host_of(process)->pid_ns;
    return !pid_ns || process->pid_ns == pid_ns;
}

// ---- checking the rules ----

void process_judge(struct world *world)
{
    int running[MACHINES] = {0}, writing[MACHINES] = {0};
    for (int i = 0; i < world->processes_used; i++) {
        struct process *process = &world->processes[i];
        if (process->phase == PROCESS_FREE)
            continue;
        if (process->in_guest)
            deadlines_judge(process);
        running[process->machine] += process->in_guest && !is_paused(process);
        writing[process->machine] +=
            world->machines[process->machine].has_disk && process->writes_end > world->events.now;
    }
    for (int m = 0; m < world->machine_count; m++) {
        running[m] += world->machines[m].has_left;
        if (running[m] > 1 && losses_excuse(world, m))
            world->excused = 1;
        else if (running[m] > 1)
            world_fail(world, "machine %d runs %d times", m, running[m]);
        if (writing[m] > 1)
            world_fail(world, "machine %d's disk has %d writers", m, writing[m]);
        usage_observe(world, m, running[m] > 0);
    }
}

static void use_epoch(struct process *process)
{
    struct machine *machine = machine_of(process);
    process->world->starts++;
    for (unsigned i = 0; i < machine->used_count; i++)
        if (machine->used_epochs[i] == process->epoch && !losses_happened(process->world))
            world_fail(process->world, "machine %d was started twice in epoch %lu",
                       process->machine, process->epoch);
    if (machine->used_count < EPOCHS)
        machine->used_epochs[machine->used_count++] = process->epoch;
}

static bool was_replaced(const struct process *process)
{
    const struct world *world = process->world;
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[process->machine].uuid);
    const struct owner_record *owner = entry ? &entry->owner : NULL;
    return owner && owner->stage == OWNER_STARTED && owner->epoch > process->epoch &&
           strcmp(owner->host, world->hosts[process->host].name) == 0;
}

static bool was_given(const struct process *process)
{
    const struct machine *machine = machine_of(process);
    for (unsigned i = 0; i < machine->given_count; i++)
        if (machine->given_epochs[i] == process->epoch &&
            strcmp(process->world->hosts[machine->given_hosts[i]].name,
                   process->world->hosts[process->host].name) == 0)
            return true;
    return false;
}

// Memory may only be used again if the machine hasn't run elsewhere since.
static void judge_memory(struct process *process)
{
    // After a loss of the store only the disks show that the machine has run elsewhere.
    if (losses_happened(process->world) && !machine_of(process)->has_disk)
        return;
    if (machine_of(process)->last_ran > process->epoch)
        world_fail(process->world, "machine %d goes on with the memory of epoch %lu, after %lu ran",
                   process->machine, process->epoch, machine_of(process)->last_ran);
}

// ---- the disk ----

static void unlock_when_written(struct world *world, uint64_t argument);

static void unlock_event(void *owner, uint64_t argument)
{
    unlock_when_written(owner, argument);
}

static void drop_lock(struct process *process)
{
    struct machine *machine = machine_of(process);
    if (machine->lock_holder == index_of(process))
        machine->lock_holder = -1;
    process->has_lock = false;
}

static void unlock_when_written(struct world *world, uint64_t argument)
{
    struct process *process = find(world, argument);
    if (!process)
        return;
    if (process->writes_end > world->events.now) {
        later(process, process->writes_end - world->events.now + 1, unlock_event);
        return;
    }
    if (process->phase != PROCESS_RUNNING && process->phase != PROCESS_WAITING)
        drop_lock(process);
    if (process->phase == PROCESS_ENDING) {
        trace(process, "is gone");
        if (process->on_host) {
            machine_of(process)->end[process->host] = process->end;
            machine_of(process)->end_epoch[process->host] = process->epoch;
        }
        process->phase = PROCESS_FREE;
    }
}

// No more writes begin. The lock is released when those under way have finished.
static void stop_writes(struct process *process)
{
    struct world *world = process->world;
    if (process->has_lock && process->writes_end > world->events.now) {
        sim_time most = world->faulty && sim_random_chance(&world->faults, 100000)
                            ? 15 * SIM_SECOND
                            : 20 * SIM_MILLISECOND;
        process->writes_end = world->events.now + sim_random_between(&world->random, 1, most);
        if (IS_MUTANT(LOCK_BEFORE_LAST_WRITE))
            drop_lock(process);
    }
    unlock_when_written(world, argument_of(process));
}

// ---- the lease ----

bool process_has_expired(const struct process *process)
{
    return !process->unbounded && host_clock(host_of(process)) >= process->deadline;
}

static void guest_out(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (!process || process->phase == PROCESS_RUNNING)
        return;
    process->in_guest = false;
    if (process->phase == PROCESS_LOST)
        stop_writes(process);
}

// The deadline has passed: no new I/O is submitted, and the vCPUs stop within the stop time.
static void expire(struct process *process)
{
    struct world *world = process->world;
    if (process->phase != PROCESS_RUNNING && process->phase != PROCESS_IN_DOUBT)
        return;
    trace(process, "deadline passed");
    harm_judge_pause(process);
    if (world->replicas)
        replica_plans_judge_pause(process);
    process->phase = PROCESS_LOST;
    if (process->in_guest)
        later(process, sim_random_between(&world->random, 0, world->settings.stop_ns / 1000),
              guest_out);
    else
        stop_writes(process);
}

static void look_at_deadline(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (!process || waits(process, look_at_deadline))
        return;
    if (process_has_expired(process))
        expire(process);
    else if (process->phase == PROCESS_RUNNING || process->phase == PROCESS_IN_DOUBT)
        process_rearm(process);
}

void process_rearm(struct process *process)
{
    if (process->unbounded)
        return;
    sim_time when = host_when(host_of(process), process->deadline);
    later(process, when - process->world->events.now, look_at_deadline);
}

static void writes_go_on(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (!process || process->phase != PROCESS_RUNNING || is_paused(process))
        return;
    process->writes_end = process->world->events.now + 400 * SIM_MILLISECOND;
    later(process, 300 * SIM_MILLISECOND, writes_go_on);
}

static void enter_guest(struct process *process)
{
    struct world *world = process->world;
    if (process_has_expired(process)) {
        process->phase = PROCESS_RUNNING; // so that expire() stops it
        expire(process);
        return;
    }
    if (world->replicas && !replica_disks_claim(process)) {
        process_end(process, END_FAILED);
        return;
    }
    trace(process, "runs");
    if (!was_given(process))
        world_fail(world, "machine %d runs on %s in epoch %lu, which the store never gave it",
                   process->machine, host_of(process)->name, process->epoch);
    if (was_replaced(process))
        world_fail(world, "machine %d runs on %s in epoch %lu, which its agent took for ended",
                   process->machine, host_of(process)->name, process->epoch);
    if (!world->replicas)
        own_disks_run(process);
    machine_of(process)->last_ran = process->epoch;
    process->phase = PROCESS_RUNNING;
    process->in_guest = process->has_memory = true;
    if (machine_of(process)->has_disk)
        writes_go_on(world, argument_of(process));
    process_rearm(process);
}

static void resumed(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (!process || process->paused_until >= process->world->events.now)
        return; // it was paused again
    process->paused = false;
    if (process->phase == PROCESS_RUNNING && process_has_expired(process)) {
        // A process that continues checks its deadline before it enters the guest.
        if (!IS_MUTANT(NO_CHECK_BEFORE_RUN))
            process->in_guest = false;
        expire(process);
    } else if (process->phase == PROCESS_LOST && !IS_MUTANT(NO_CHECK_BEFORE_RUN)) {
        process->in_guest = false;
    } else if (process->phase == PROCESS_RUNNING && machine_of(process)->has_disk) {
        writes_go_on(owner, argument);
    }
}

void process_pause(struct process *process, sim_time until)
{
    if (process->phase == PROCESS_FREE || process->phase == PROCESS_ENDING ||
        until <= process->paused_until)
        return;
    trace(process, "paused");
    process->paused_until = until;
    process->paused = true;
    later(process, until - process->world->events.now + 1, resumed);
}

void process_renew(struct process *process, uint64_t deadline)
{
    if (deadline > process->granted)
        process->granted = deadline;
    deadline = loss_limit_apply(&process->limit, deadline);
    switch (process->phase) {
    case PROCESS_FREE:
    case PROCESS_ENDING:
        return;
    case PROCESS_LOST:
        if (!IS_MUTANT(RENEWED_AFTER_EXPIRY) || deadline <= host_clock(host_of(process)) ||
            process->in_guest || (machine_of(process)->has_disk && !process->has_lock))
            return;
        process->deadline = deadline;
        enter_guest(process);
        return;
    default:
        break;
    }
    if (process_has_expired(
            process)) { // lease_renew() refuses it in any state, also that of a receiver
        if (IS_MUTANT(RENEWED_AFTER_EXPIRY) && deadline > process->deadline)
            process->deadline = deadline;
        else
            expire(process);
    } else if (deadline > process->deadline) {
        process->deadline = deadline;
        process->overlooked = !process_is_seen(process);
    }
}

// ---- starting and ending ----

static void free_later(struct process *process)
{
    process->in_guest = false;
    process->phase = PROCESS_ENDING;
    stop_writes(process);
}

void process_end(struct process *process, enum local_end end)
{
    if (process->phase == PROCESS_FREE || process->phase == PROCESS_ENDING)
        return;
    trace(process, "ends");
    process->end = end;
    free_later(process);
}

void process_power_off(struct process *process)
{
    if (process->phase == PROCESS_FREE)
        return;
    // Writes that the storage has accepted are completed, and keep the lock until then.
    process->on_host = false;
    process->paused = false;
    process->paused_until = 0;
    machine_of(process)->end[process->host] = END_UNKNOWN;
    if (process->phase != PROCESS_ENDING)
        free_later(process);
}

// Waits for the lock as long as it takes, then compares the epochs, and then runs.
static void take_disk(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (!process || process->phase != PROCESS_WAITING || waits(process, take_disk))
        return;
    struct machine *machine = machine_of(process);
    bool locked = machine->lock_holder >= 0 && machine->lock_holder != index_of(process);
    if (machine->has_disk && locked && !IS_MUTANT(NO_DISK_LOCK)) {
        later(process, sim_random_between(&process->world->random, 1000, 100000), take_disk);
        return;
    }
    if (machine->has_disk) {
        machine->lock_holder = index_of(process);
        process->has_lock = true;
        if (machine->disk_epoch > process->epoch) {
            trace(process, "the disk has seen a later epoch");
            process_end(process, END_FAILED);
            return;
        }
        machine->disk_epoch = process->epoch;
    }
    enter_guest(process);
}

static void claim(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    struct world *world = owner;
    if (!process || process->phase != PROCESS_BEGUN || waits(process, claim))
        return;
    for (int i = 0; i < PROCESSES; i++) {
        struct process *other = &world->processes[i];
        if (other != process && other->phase > PROCESS_BEGUN && other->on_host &&
            other->host == process->host && other->machine == process->machine &&
            other->pid_ns == process->pid_ns) {
            trace(process, "finds another in its place");
            process->phase = PROCESS_FREE;
            return;
        }
    }
    process->on_host = true;
    if (process->migration_id[0]) {
        process->phase = PROCESS_INCOMING;
        return;
    }
    process->phase = PROCESS_WAITING;
    take_disk(owner, argument);
}

static void incoming_gives_up(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (process && process->phase == PROCESS_INCOMING && !process->loaded)
        process_end(process, END_NOT_STARTED);
}

int process_begin(struct host *host, int machine, uint64_t epoch, const char *migration_id)
{
    struct world *world = host->world;
    for (int i = 0; i < PROCESSES; i++) {
        struct process *process = &world->processes[i];
        if (process->phase != PROCESS_FREE)
            continue;
        if (i == world->processes_used)
            world->processes_used++;
        *process = (struct process){.phase = PROCESS_BEGUN,
                                    .world = world,
                                    .host = host->index,
                                    .machine = machine,
                                    .epoch = epoch,
                                    .unbounded = world->machines[machine].no_ha,
                                    .peer = -1,
                                    .number = ++world->next_number,
                                    .deadline = host->agent.self.deadline,
                                    .agent_generation = host->agent.part.generation,
                                    .pid_ns = host->pid_ns,
                                    .seen = host->agent.view.revision};
        strcpy(process->migration_id, migration_id);
        if (!migration_id[0])
            use_epoch(process);
        else
            later(process, 30 * SIM_SECOND, incoming_gives_up);
        trace(process, migration_id[0] ? "begins, to wait for a migration" : "begins");
        bool slow =
            world->faulty &&
            sim_random_chance(&world->faults, world->focus == FOCUS_START ? 600000 : 100000);
        later(
            process,
            sim_random_between(&world->random, 1000, slow ? 3 * SIM_SECOND : 50 * SIM_MILLISECOND),
            claim);
        return i;
    }
    return -1;
}

void process_continue(struct process *process, uint64_t epoch)
{
    // lease.reinstate notices that another process has used the disk. Only a loss may need that.
    if (losses_happened(process->world) && machine_of(process)->disk_epoch > process->epoch) {
        process_end(process, END_FAILED);
        return;
    }
    process->deadline = host_of(process)->agent.self.deadline;
    process->unbounded = machine_of(process)->no_ha;
    process->lease_revision = 0;
    process->limit = (struct loss_limit){0};
    if (!process_has_expired(process)) // else only the record says that it continues
        judge_memory(process);
    process->epoch = epoch;
    if (process->world
            ->replicas) // lease.reinstate stores the epoch, even if the guest stays paused
        replica_site_of(process->world, process->host, process->machine)->image.evidence.epoch =
            epoch;
    process->migration_id[0] = 0;
    process->migrating = process->asked_commit = process->answer_awaited = false;
    process->phase = PROCESS_WAITING;
    process->world->continued++;
    use_epoch(process);
    trace(process, "goes on");
    take_disk(process->world, argument_of(process));
}

// ---- migration ----

static void ask(struct process *process, enum arbiter_ask ask)
{
    struct host *host = host_of(process);
    process->answer_awaited = true;
    if (!host->agent.part.up || !process_is_seen(process))
        return; // it asks again
    store_send(host, &(struct request){.kind = REQUEST_READ_ARBITER,
                                       .reads = true,
                                       .host = host->index,
                                       .process = index_of(process),
                                       .process_number = process->number,
                                       .ask = ask,
                                       .generation = host->agent.part.generation});
}

static void ask_again(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (!process || waits(process, ask_again))
        return;
    bool source = process->phase == PROCESS_IN_DOUBT;
    if (!source && !(process->phase == PROCESS_INCOMING && process->loaded))
        return;
    struct world *world = process->world;
    if (source && !process->asked_commit) {
        process->asked_commit = true;
        ask(process, ASK_COMMIT);
    } else {
        ask(process, !source                                     ? ASK_OUTCOME
                     : sim_random_chance(&world->random, 500000) ? ASK_ABORT
                                                                 : ASK_COMMIT);
    }
    later(process, sim_random_between(&world->random, SIM_SECOND / 2, 3 * SIM_SECOND), ask_again);
}

static void target_starts(struct process *process)
{
    struct world *world = process->world;
    if (process->phase != PROCESS_INCOMING)
        return;
    if (sim_random_chance(&world->random, 150000)) {
        process_end(process, END_NOT_STARTED); // it couldn't lock its disks
        return;
    }
    use_epoch(process);
    process->phase = PROCESS_WAITING;
    process->migration_id[0] = 0;
    take_disk(world, argument_of(process));
    world->migrations++;
}

static void commit_arrives(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (!process || waits(process, commit_arrives))
        return;
    target_starts(process);
}

static void source_resumes(struct process *process)
{
    if (process_has_expired(process)) { // it was paused, and the answer is too late
        expire(process);
        return;
    }
    process->migration_id[0] = 0;
    process->migrating = process->asked_commit = false;
    process->phase = PROCESS_WAITING;
    trace(process, "resumes here");
    judge_memory(process);
    take_disk(process->world, argument_of(process));
}

static void source_ends(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (process && process->phase == PROCESS_IN_DOUBT)
        process_end(process, END_CLEAN);
}

void process_answer(struct process *process, enum arbiter_ask asked, enum switch_decision decision)
{
    struct world *world = process->world;
    (void)asked;
    if (process->phase == PROCESS_INCOMING && decision == SWITCH_TO_TARGET)
        target_starts(process);
    else if (process->phase == PROCESS_INCOMING && decision == SWITCH_TO_SOURCE)
        process_end(process, END_NOT_STARTED);
    if (process->phase != PROCESS_IN_DOUBT)
        return;
    if (decision == SWITCH_TO_SOURCE)
        source_resumes(process);
    if (decision != SWITCH_TO_TARGET || process->peer < 0)
        return;
    struct process *peer = &world->processes[process->peer];
    // Another process may use the slot by now.
    bool same = strcmp(peer->migration_id, process->migration_id) == 0;
    if (peer->phase == PROCESS_INCOMING && same && !sim_random_chance(&world->random, 100000))
        later(peer, sim_random_between(&world->random, 100, 10000), commit_arrives);
    if (sim_random_chance(&world->random, 700000)) // the target confirms that it has started
        later(process, sim_random_between(&world->random, 20000, 900000), source_ends);
}

static void switch_over(void *owner, uint64_t argument)
{
    struct process *process = find(owner, argument);
    if (process && process->phase == PROCESS_WAITING) {
        process->migrating = false; // it hasn't got its disk yet
        return;
    }
    if (!process || !process->migrating || process->phase != PROCESS_RUNNING ||
        waits(process, switch_over))
        return;
    struct process *peer = process->peer >= 0 ? &process->world->processes[process->peer] : NULL;
    if (!peer || peer->phase != PROCESS_INCOMING || !peer->on_host ||
        process_has_expired(process) || strcmp(peer->migration_id, process->migration_id) != 0 ||
        sim_random_chance(&process->world->random, 150000)) {
        process->migrating = false; // the migration has failed, and the guest continues
        trace(process, "can't migrate");
        return;
    }
    trace(process, "stands still for the switch");
    process->phase = PROCESS_IN_DOUBT;
    process->in_guest = false;
    process->writes_end = process->world->events.now;
    if (process->has_lock)
        drop_lock(process);
    peer->loaded = true;
    if (process->world->replicas)
        replica_disks_copy(process, peer);
    else
        own_disks_copy(process, peer);
    // The store may become slow at the worst moment.
    if (process->world->faulty && sim_random_chance(&process->world->faults, 700000))
        host_of(process)->switch_lags_until = process->world->events.now + 6 * SIM_SECOND;
    later(peer, SIM_SECOND, ask_again);
    later(process, sim_random_between(&process->world->random, 1000, 5000), ask_again);
}

void process_migrate(struct process *process, const struct migration_record *migration)
{
    struct world *world = process->world;
    strcpy(process->migration_id, migration->id);
    process->seen = host_of(process)->agent.view.revision;
    process->migrating = true;
    process->asked_commit = false;
    process->peer = -1;
    for (int i = 0; i < PROCESSES; i++)
        if (world->processes[i].phase == PROCESS_INCOMING &&
            strcmp(world->processes[i].migration_id, migration->id) == 0)
            process->peer = i;
    trace(process, "migrates");
    later(process, sim_random_between(&world->random, 10000, 3 * SIM_SECOND), switch_over);
}

// ---- the agent's view ----

void process_local_view(struct world *world, int host, int machine, struct local_view *local,
                        int *index)
{
    *local = (struct local_view){.end = world->machines[machine].end[host],
                                 .epoch = world->machines[machine].end_epoch[host]};
    strcpy(local->migration_id, world->machines[machine].not_received[host]);
    local->has_own_disks = world->machines[machine].own_disks;
    *index = -1;
    uint32_t generation = world->hosts[host].agent.part.generation;
    for (int i = 0; i < world->processes_used; i++) {
        const struct process *process = &world->processes[i];
        if (process->phase == PROCESS_FREE || process->host != host ||
            process->machine != machine || !process_is_seen(process))
            continue;
        if (process->phase == PROCESS_ENDING && !process->on_host)
            continue;
        if (process->phase == PROCESS_BEGUN && IS_MUTANT(SPAWN_FORGOTTEN) &&
            process->agent_generation != generation)
            continue;
        // A process with its lock counts before one that is being started.
        if (*index >= 0 && process->phase == PROCESS_BEGUN)
            continue;
        *index = i;
        local->epoch = process->epoch;
        snprintf(local->migration_id, sizeof(local->migration_id), "%s", process->migration_id);
        local->migrating = process->migrating;
        local->ran = process->phase == PROCESS_RUNNING;
        own_disks_report(process, local);
        local->can_lift = world->lifts && !world->machines[machine].no_ha;
        local->is_lifted = process->unbounded;
        local->lease_revision = process->lease_revision;
        local->limit = process->limit;
        // The disk grows now and then.
        local->disk_mib = world->machines[machine].has_disk ? 1000 + process->epoch / 3 : 0;
        local->stopped_at = process->phase == PROCESS_LOST ? process->deadline : 0;
        switch (process->phase) {
        case PROCESS_BEGUN:
        case PROCESS_ENDING:
            local->process = LOCAL_STARTING;
            break;
        case PROCESS_LOST:
            local->process = process->writes_end > world->events.now || process->in_guest
                                 ? LOCAL_STARTING
                                 : LOCAL_LOST;
            break;
        case PROCESS_IN_DOUBT:
            local->process = LOCAL_IN_DOUBT;
            break;
        case PROCESS_INCOMING:
            local->process = LOCAL_INCOMING;
            strcpy(local->address, "there");
            local->copies = world->machines[machine].own_disks;
            break;
        default:
            local->process = LOCAL_LIVE;
            break;
        }
    }
}
