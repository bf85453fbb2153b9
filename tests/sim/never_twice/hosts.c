// A host's daemon: the same loops around the step functions as in ferryd, in simulated time.
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "replicas.h"

static uint64_t argument_of(const struct host *host, const struct part *part)
{
    return (uint64_t)part->generation * HOSTS + (uint64_t)host->index;
}

static struct host *find(struct world *world, uint64_t argument, bool manager)
{
    struct host *host = &world->hosts[argument % HOSTS];
    const struct part *part = manager ? &host->manager.part : &host->agent.part;
    return part->up && part->generation == argument / HOSTS ? host : NULL;
}

static void later(struct host *host, const struct part *part, sim_time delay, sim_event_run *run)
{
    sim_events_add(&host->world->events, delay, run, host->world, argument_of(host, part));
}

static bool waits(struct host *host, struct part *part, sim_event_run *run)
{
    if (part->paused_until <= host->world->events.now)
        return false;
    later(host, part, part->paused_until - host->world->events.now + 1, run);
    return true;
}

int machine_index(const struct world *world, const char *uuid)
{
    for (int i = 0; i < world->machine_count; i++)
        if (strcmp(world->machines[i].uuid, uuid) == 0)
            return i;
    return -1;
}

static void send_read(struct host *host, enum request_kind kind, const struct part *part)
{
    static struct request request = {.reads = true}; // too large to be cleared each time
    request.kind = kind;
    request.host = host->index;
    request.generation = part->generation;
    store_send(host, &request);
}

static void send_change(struct host *host, enum request_kind kind, const struct part *part,
                        const struct change *change, int machine)
{
    store_send(host, &(struct request){.kind = kind,
                                       .host = host->index,
                                       .machine = machine,
                                       .generation = part->generation,
                                       .change = *change});
}

// The request frees the old view.
static void hosts_take_view(struct record_view *view, struct request *request)
{
    const struct record_view old = *view;
    *view = request->view;
    request->view = old;
}

// ---- registration ----

static void keep_lease(void *owner, uint64_t argument)
{
    struct host *host = find(owner, argument, false);
    if (!host || waits(host, &host->agent.part, keep_lease))
        return;
    struct sim_agent *agent = &host->agent;
    later(host, &agent->part, host->world->settings.renew_ns / 1000, keep_lease);
    if (host->refused)
        return;
    heartbeat_supervise(host);
    if (!agent->registered)
        send_read(host, REQUEST_READ_REGISTER, &agent->part);
}

static void registered(struct host *host, const struct host_status_record *status)
{
    struct sim_agent *agent = &host->agent;
    renewal_init(&agent->renewal, &agent->registration, status, &agent->settings);
    agent->renewal.seen = agent->last_seen;
    agent->self = (struct agent_self){.host = host->name,
                                      .incarnation = status->incarnation,
                                      .status_mod = status->mod,
                                      .pid_ns = host->pid_ns_text};
    agent->registered = true;
    heartbeat_grant(host);
}

// What host_starts_begin() does.
static void begin_start(struct host *host, uint64_t seen)
{
    uint64_t old[STARTS];
    int to = 2;
    memcpy(old, host->starts, sizeof(old));
    for (int i = 0; i < STARTS && to < STARTS; i++)
        if (old[i] != seen)
            host->starts[to++] = old[i];
    host->starts[0] = host->agent.registration.start = ++host->world->next_number;
    host->starts[1] = seen;
}

static void take_registration(struct host *host, const struct record_view *view, uint64_t read_at)
{
    struct sim_agent *agent = &host->agent;
    const struct host_entry *entry = record_view_host(view, host->name);
    const struct host_status_record none = {0}, *status = entry ? &entry->status : &none;
    struct change change;
    struct error err = {0};
    if (agent->registered || agent->committing_status)
        return;
    const struct renewal_record first = {0}, *last = entry ? &entry->renewal : &first;
    struct registration *registration = &agent->registration;
    registration->host = registration->identity = host->name;
    registration->boot_id = host->boot_id;
    memcpy(registration->lock_id, host->lock_id, sizeof(host->lock_id));
    registration->peers = view;
    registration->peers_read_at = read_at;
    registration->starts = host->starts;
    registration->start_count = STARTS;
    registration->sent = host->heartbeat.sent;
    agent->settings = view->settings;
    agent->last_seen = last->seen < last->mod ? last->seen : 0;
    int r = renewal_register(registration, status, last, &view->settings, host_clock(host), &change,
                             &err);
    const bool needs_peers = renewal_needs_peers(registration, status, last, &view->settings);
    if (needs_peers && r == -EAGAIN && renewal_announce_boot(entry, &change))
        send_change(host, REQUEST_ANNOUNCE, &agent->part, &change, 0);
    if (needs_peers && r > 0 && !copies_allow_registration(host, view))
        return;
    if (r == -ENOTUNIQ && host->world->copy) {
        world_trace(host->world, "%s is refused: %s", host->name, err.message);
        host->world->copies_refused++;
        host->refused = true;
        heartbeat_end(host);
    } else if (r < 0 && r != -EAGAIN) {
        world_fail(host->world, "host %s can't register: %s", host->name, err.message);
    }
    if (r < 0)
        return;
    if (!registration->start)
        begin_start(host, last->start);
    if (r == 0) {
        registered(host, status);
        return;
    }
    agent->committing_status = true;
    send_change(host, REQUEST_REGISTER, &agent->part, &change, 0);
}

// ---- the agent ----

static void end_politely(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct process *process = &world->processes[argument % PROCESSES];
    if (process->phase != PROCESS_FREE && process->number == argument / PROCESSES)
        process_end(process, END_CLEAN);
}

static void agent_comes_back(void *owner, uint64_t argument)
{
    struct host *host = owner;
    if (host->up && !host->agent.part.up && host->boots == argument)
        agent_begin(host);
}

static void agent_dies(void *owner, uint64_t argument)
{
    struct host *host = owner;
    if (!host->agent.part.up || host->agent.part.generation != argument)
        return;
    agent_kill(host);
    sim_events_add(&host->world->events, 10 * SIM_MILLISECOND, agent_comes_back, host, host->boots);
}

static void act(struct host *host, int machine, enum agent_action action, int index,
                const struct machine_entry *entry, const struct local_view *local)
{
    struct world *world = host->world;
    struct sim_agent *agent = &host->agent;
    struct agent_machine *memory = &agent->machines[machine];
    struct process *process = index >= 0 ? &world->processes[index] : NULL;
    switch (action) {
    case AGENT_SPAWN:
        restarts_note_boot(world, machine, entry);
        if (host->sickness)
            world->sick_starts++;
        else
            process_begin(host, machine, memory->to_start, "");
        agent_machine_started(memory, host_clock(host));
        // An agent may die at the worst moment: while a process is being started.
        if (world->faulty &&
            sim_random_chance(&world->faults, world->focus == FOCUS_START ? 500000 : 50000))
            sim_events_add(&world->events, sim_random_between(&world->faults, 0, 100000),
                           agent_dies, host, host->agent.part.generation);
        break;
    case AGENT_CONTINUE:
        process_continue(process, memory->to_start);
        if (world->replicas) // ferryd always polls between an action and the machine's next step
            replica_jobs_poll(host);
        agent_machine_started(memory, host_clock(host));
        break;
    case AGENT_SPAWN_INCOMING:
        if (host->sickness || (world->faulty && sim_random_chance(&world->faults, 100000)))
            strcpy(world->machines[machine].not_received[host->index], entry->owner.migration.id);
        else
            process_begin(host, machine, entry->owner.epoch + 1, entry->owner.migration.id);
        break;
    case AGENT_MIGRATE:
        process_migrate(process, &entry->owner.migration);
        break;
    case AGENT_CANCEL_MIGRATION:
        process->migrating = false;
        break;
    case AGENT_LIFT:
    case AGENT_LIMIT:
    case AGENT_LIMIT_LOSS:
        deadlines_call(process, entry, local, action);
        break;
    case AGENT_PREPARE:
        replica_jobs_prepare(host, machine, entry);
        break;
    case AGENT_SHUT_DOWN:
        harm_judge_end(process, entry);
        sim_events_add(&world->events, sim_random_between(&world->random, 1000, 200000),
                       end_politely, world,
                       (uint64_t)process->number * PROCESSES + (uint64_t)index);
        break;
    case AGENT_DESTROY:
        harm_judge_end(process, entry);
        process_end(process, process->phase == PROCESS_INCOMING ? END_NOT_STARTED : END_UNKNOWN);
        break;
    case AGENT_ORPHAN:
        // The process of a deleted machine whose last owner was another host. It stops by itself.
        if (process->phase == PROCESS_RUNNING && process->in_guest && entry &&
            !losses_happened(world))
            world_fail(world, "machine %d on %s is taken for an orphan", machine, host->name);
        break;
    default:
        break;
    }
}

static void step_machines(struct host *host)
{
    struct world *world = host->world;
    struct sim_agent *agent = &host->agent;
    for (int m = 0; m < world->machine_count; m++) {
        struct local_view local;
        struct change change;
        int index;
        const struct machine_entry *entry =
            record_view_machine(&agent->view, world->machines[m].uuid);
        process_local_view(world, host->index, m, &local, &index);
        // The agent removes the files of a deleted machine.
        if (!entry && index < 0)
            continue;
        if (world->replicas)
            replica_jobs_report(host, m, entry, &local);
        else
            own_disks_tidy(host, m, entry, &local);
        local.is_bound =
            local.has_own_disks || (entry && strcmp(entry->machine.host, host->name) == 0);
        agent->view.time_ms = host_time_ms(host);
        enum agent_action action =
            agent_machine_step(&agent->self, &agent->view, entry, &local, &agent->machines[m],
                               host_clock(host), &change);
        if (action == AGENT_COMMIT)
            send_change(host, REQUEST_AGENT, &agent->part, &change, m);
        else if (action != AGENT_WAIT)
            act(host, m, action, index, entry, &local);
    }
    heartbeat_set_targets(host);
}

static void report(void *owner, uint64_t argument)
{
    struct host *host = find(owner, argument, false);
    if (!host || waits(host, &host->agent.part, report))
        return;
    struct sim_agent *agent = &host->agent;
    later(host, &agent->part, sim_random_between(&host->world->random, 150000, 350000), report);
    if (!agent->registered || agent->reading)
        return;
    agent->reading = true;
    agent->read_at = host_clock(host);
    send_read(host, REQUEST_READ_AGENT, &agent->part);
}

static void agent_sees(struct host *host, struct request *request)
{
    struct sim_agent *agent = &host->agent;
    agent->reading = false;
    // Ignore views that are older than the agent's own last change.
    if (request->outcome != CHANGE_COMMITTED || request->view.revision < agent->view.revision)
        return;
    hosts_take_view(&agent->view, request);
    agent->branch = request->branch;
    agent->starts_until = agent->read_at + agent->view.settings.deadline_ns;
    heartbeat_set_view(host);
    if (agent->registered && host->world->replicas)
        replica_jobs_poll(host);
    if (agent->registered)
        step_machines(host);
}

static void agent_committed(struct host *host, const struct request *request)
{
    struct sim_agent *agent = &host->agent;
    agent_machine_outcome(&agent->machines[request->machine], request->outcome);
    if (request->outcome == CHANGE_COMMITTED &&
        record_view_apply(&agent->view, &request->change, request->revision))
        abort();
    if (request->outcome == CHANGE_UNKNOWN && IS_MUTANT(START_UNKNOWN_SPAWNS)) {
        // What such an agent would assume.
        if (record_view_apply(&agent->view, &request->change, agent->view.revision))
            abort();
        step_machines(host);
    }
    if (agent->registered && request->outcome == CHANGE_COMMITTED)
        step_machines(host);
}

void agent_begin(struct host *host)
{
    struct sim_agent *agent = &host->agent;
    uint32_t generation = agent->part.generation + 1;
    losses_restart(host);
    if (host->retired)
        return;
    record_view_free(&agent->view);
    *agent = (struct sim_agent){.part = {.up = true, .generation = generation}};
    later(host, &agent->part, 1000, keep_lease);
    later(host, &agent->part, 2000, report);
}

void agent_kill(struct host *host)
{
    host->agent.part.up = false;
    host->agent.part.generation++;
}

void agent_change_pid_ns(struct host *host, unsigned pid_ns)
{
    host->pid_ns = pid_ns;
    // The first PID namespace has this number on each computer.
    snprintf(host->pid_ns_text, sizeof(host->pid_ns_text), "%s/%u", host->boot_id,
             pid_ns ? pid_ns : 4026531836u);
    for (int i = 0; i < PROCESSES; i++) {
        struct process *process = &host->world->processes[i];
        if (process->phase != PROCESS_FREE && process->host == host->index &&
            !process_is_seen(process))
            process->overlooked = true;
    }
}

// ---- the arbiter ----

static void arbiter_sees(struct host *host, struct request *request)
{
    struct world *world = host->world;
    struct process *process = &world->processes[request->process];
    if (request->outcome != CHANGE_COMMITTED || process->number != request->process_number ||
        request->view.revision < process->seen)
        return;
    const char *uuid = world->machines[process->machine].uuid;
    const struct machine_entry *entry = record_view_machine(&request->view, uuid);
    enum arbiter_role role = process->phase == PROCESS_IN_DOUBT ? ARBITER_SOURCE : ARBITER_TARGET;
    struct request next = {.kind = REQUEST_ARBITER,
                           .host = host->index,
                           .process = request->process,
                           .ask = request->ask,
                           .process_number = request->process_number,
                           .generation = host->agent.part.generation};
    strcpy(next.migration_id, process->migration_id);
    request->view.time_ms = host_time_ms(host);
    enum switch_decision decision =
        arbiter_step(&request->view, entry, process->epoch, process->migration_id, role,
                     request->ask, &next.change);
    if (decision == SWITCH_NEEDS_COMMIT)
        store_send(host, &next);
    else
        process_answer(process, request->ask, decision);
}

static void arbiter_committed(struct host *host, const struct request *request)
{
    struct process *process = &host->world->processes[request->process];
    // Like migration.decide, reject a late answer if the process has moved on to another migration.
    if (process->number != request->process_number ||
        strcmp(process->migration_id, request->migration_id) != 0)
        return;
    process_answer(process, request->ask, arbiter_outcome(request->ask, request->outcome));
}

// ---- the manager ----

static bool pid_ns(void *opaque, const struct record_view *view,
                   const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                   char reason[RECORD_TEXT_SIZE])
{
    const struct host_entry *best = NULL;
    unsigned least = UINT32_MAX;
    bool runs =
        machine->owner.stage == OWNER_STARTED && !record_view_owner_is_over(view, &machine->owner);
    const char *home = runs ? NULL : own_disks_home(opaque, view, machine);
    if (!home)
        home = losses_home(opaque);
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *entry = &view->hosts[i];
        if (!entry->status.mod || entry->status.fenced || (home && strcmp(home, entry->name) != 0))
            continue;
        unsigned load = 0;
        for (size_t m = 0; m < view->machine_count; m++)
            load += strcmp(view->machines[m].owner.host, entry->name) == 0;
        load = load * 8 + (unsigned)((i + machine->owner.epoch) % 8);
        if (load < least) {
            least = load;
            best = entry;
        }
    }
    if (!best) {
        snprintf(reason, RECORD_TEXT_SIZE, "no host");
        return false;
    }
    snprintf(host, NAME_LIMIT + 1, "%s", best->name);
    return true;
}

static const char *new_id(void *opaque)
{
    struct world *world = opaque;
    static char id[UUID_TEXT_SIZE];
    snprintf(id, sizeof(id), "move-%u", ++world->next_number);
    return id;
}

static void manage(void *owner, uint64_t argument)
{
    struct host *host = find(owner, argument, true);
    if (!host || waits(host, &host->manager.part, manage))
        return;
    struct sim_manager *manager = &host->manager;
    later(host, &manager->part, sim_random_between(&host->world->random, 80000, 200000), manage);
    if (manager->reading || manager->committing)
        return;
    manager->reading = true;
    send_read(host, REQUEST_READ_MANAGER, &manager->part);
}

// Takes over at random times, because the rules must hold with any number of managers.
static void take_over(struct host *host)
{
    struct sim_manager *manager = &host->manager;
    struct change change;
    change_clear(&change);
    change_compare(&change, RECORD_MANAGER, "", manager->view.manager.mod);
    struct manager_record *record = &change_put(&change, RECORD_MANAGER, "")->manager;
    snprintf(record->host, sizeof(record->host), "%s", host->name);
    snprintf(record->instance, sizeof(record->instance), "%s", manager->instance);
    manager->takes_over_at =
        host->world->events.now +
        sim_random_between(&host->world->random, 8 * SIM_SECOND, 60 * SIM_SECOND);
    send_change(host, REQUEST_MANAGER_TAKE, &manager->part, &change, 0);
}

// Of each host's last step. They are too large to be cleared with the world.
static struct manager_changes planned[HOSTS];

// As in ferryd, all changes are under way at the same time. A manager may have been stopped between
// its decision and its request.
static void send_changes(void *owner, uint64_t argument)
{
    struct host *host = find(owner, argument, true);
    if (!host || waits(host, &host->manager.part, send_changes))
        return;
    for (unsigned i = 0; i < planned[host->index].count; i++)
        send_change(host, REQUEST_MANAGER, &host->manager.part, &planned[host->index].changes[i],
                    0);
}

static void manager_sees(struct host *host, struct request *request)
{
    struct sim_manager *manager = &host->manager;
    struct world *world = host->world;
    manager->reading = false;
    if (request->outcome != CHANGE_COMMITTED || request->view.revision < manager->view.revision)
        return;
    hosts_take_view(&manager->view, request);
    if (manager_observe(&manager->core, &manager->view, host_clock(host)))
        abort();
    for (int i = 0; world->failsafe && i < world->host_count; i++)
        manager_confirm(&manager->core, world->hosts[i].name, host->heartbeat.promises[i]);
    if (strcmp(manager->view.manager.instance, manager->instance) != 0) {
        if (world->events.now >= manager->takes_over_at)
            take_over(host);
        return;
    }
    manager->view.time_ms = host_time_ms(host);
    manager_step(&manager->core, &manager->view, host_clock(host), new_id, world,
                 &planned[host->index]);
    manager->committing = planned[host->index].count;
    if (manager->committing) {
        sim_time pause = world->faulty && sim_random_chance(&world->faults, 200000)
                             ? sim_random_between(&world->faults, 0, 8 * SIM_SECOND)
                             : 1;
        later(host, &manager->part, pause, send_changes);
    }
}

void manager_begin(struct host *host)
{
    struct sim_manager *manager = &host->manager;
    uint32_t generation = manager->part.generation + 1;
    if (host->retired)
        return;
    record_view_free(&manager->view);
    manager_free(&manager->core);
    *manager = (struct sim_manager){.part = {.up = true, .generation = generation}};
    snprintf(manager->instance, sizeof(manager->instance), "%d-%u", host->index, generation);
    manager->takes_over_at =
        host->world->events.now + sim_random_between(&host->world->random, 0, 20 * SIM_SECOND);
    manager_init(&manager->core, host->world->sick ? sick_hosts_place : pid_ns, host->world);
    manager->core.fits = host->world->sick ? sick_hosts_fits : NULL;
    manager->core.place_replica = replica_plans_place;
    manager->core.boot_id = host->boot_id;
    manager->core.lock_id = host->lock_id;
    if (!host->world->brakes)
        manager->core.brakes.leases = 0;
    later(host, &manager->part, 3000, manage);
}

void manager_kill(struct host *host)
{
    host->manager.part.up = false;
    host->manager.part.generation++;
}

// ---- whole hosts ----

void host_boot(struct host *host)
{
    struct world *world = host->world;
    int64_t most = world->settings.drift_ppm;
    if (IS_MUTANT(DRIFT_ABOVE_RHO))
        most = 200000;
    host->up = true;
    host->boots++;
    host->last_deadline = 0;
    snprintf(host->boot_id, sizeof(host->boot_id), "%d-boot-%lu", host->index, host->boots);
    snprintf(host->lock_id, sizeof(host->lock_id), "%d", host->index);
    host->clock_base = world->events.now;
    host->clock_offset = sim_random_between(&world->random, 1, 1000) * UINT64_C(1000000000);
    host->ppm = (int64_t)sim_random_between(&world->random, 0, (uint64_t)(2 * most)) - most;
    if (sim_random_chance(&world->random, 400000))
        host->ppm = sim_random_chance(&world->random, 500000) ? most : -most;
    agent_change_pid_ns(host, 0);
    agent_begin(host);
    manager_begin(host);
}

void host_power_off(struct host *host)
{
    struct world *world = host->world;
    host->up = false;
    if (world->replicas)
        replica_jobs_lose_power(host);
    heartbeat_end(host);
    memset(host->heartbeat.promises, 0, sizeof(host->heartbeat.promises));
    agent_kill(host);
    manager_kill(host);
    for (int i = 0; i < PROCESSES; i++)
        if (world->processes[i].phase != PROCESS_FREE && world->processes[i].host == host->index)
            process_power_off(&world->processes[i]);
}

// ---- answers ----

static struct part *part_of(struct host *host, enum request_kind kind)
{
    if (kind == REQUEST_RENEWAL)
        return &host->heartbeat.part;
    return kind == REQUEST_READ_MANAGER || kind == REQUEST_MANAGER || kind == REQUEST_MANAGER_TAKE
               ? &host->manager.part
               : &host->agent.part;
}

static void deliver(struct host *host, struct request *request)
{
    switch (request->kind) {
    case REQUEST_READ_AGENT:
        agent_sees(host, request);
        break;
    case REQUEST_READ_MANAGER:
        manager_sees(host, request);
        break;
    case REQUEST_READ_REGISTER:
        if (request->outcome == CHANGE_COMMITTED)
            take_registration(host, &request->view, request->sent_at);
        break;
    case REQUEST_READ_ARBITER:
        arbiter_sees(host, request);
        break;
    case REQUEST_RENEWAL:
        heartbeat_answered(host, request);
        break;
    case REQUEST_REGISTER:
        host->agent.committing_status = false;
        if (request->outcome == CHANGE_COMMITTED) {
            struct host_status_record status = request->change.puts[0].value.host_status;
            status.mod = request->revision;
            registered(host, &status);
        }
        break;
    case REQUEST_AGENT:
        agent_committed(host, request);
        break;
    case REQUEST_MANAGER:
        host->manager.committing--;
        break;
    case REQUEST_ARBITER:
        arbiter_committed(host, request);
        break;
    default:
        break;
    }
}

// An answer whose receiver is paused. It is kept until the receiver continues.
struct waiting {
    struct waiting *next;
    struct world *world;
    struct request request;
};

static void deliver_late(void *owner, uint64_t argument)
{
    struct waiting *waiting = owner;
    struct host *host = &waiting->world->hosts[waiting->request.host];
    struct part *part = part_of(host, waiting->request.kind);
    (void)argument;
    if (part->up && part->generation == waiting->request.generation) {
        if (part->paused_until > waiting->world->events.now) {
            sim_events_add(&waiting->world->events,
                           part->paused_until - waiting->world->events.now + 1, deliver_late,
                           waiting, 0);
            return;
        }
        deliver(host, &waiting->request);
    }
    struct waiting **at = &waiting->world->waiting;
    while (*at != waiting)
        at = &(*at)->next;
    *at = waiting->next;
    record_view_free(&waiting->request.view);
    free(waiting);
}

void hosts_forget_answers(struct world *world)
{
    while (world->waiting) {
        struct waiting *waiting = world->waiting;
        world->waiting = waiting->next;
        record_view_free(&waiting->request.view);
        free(waiting);
    }
}

void host_answered(struct host *host, struct request *request)
{
    struct part *part = part_of(host, request->kind);
    if (!part->up || part->generation != request->generation)
        return;
    if (part->paused_until <= host->world->events.now) {
        deliver(host, request);
        return;
    }
    struct waiting *waiting = sim_allocate(sizeof(*waiting));
    waiting->world = host->world;
    waiting->next = host->world->waiting;
    host->world->waiting = waiting;
    waiting->request = *request;
    record_view_init(&waiting->request.view);
    store_view_copy(&waiting->request.view, &request->view);
    sim_events_add(&host->world->events, part->paused_until - host->world->events.now + 1,
                   deliver_late, waiting, 0);
}
