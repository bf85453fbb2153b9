#include "cluster/placement/balance.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/text/text_list.h"
#include "cluster/placement/placement_internal.h"

enum {
    FULL_PERCENT = 92,      // of a large host's CPUs; the rest absorbs the changes of the load
    SMALL_HOST_BONUS = 400, // a small host may be fuller, or no busy vCPU would ever fit
    RELIEVED_PERCENT = 88,  // the goal for a source, so that it isn't overloaded again immediately
    RELIEVED_BONUS = 700,
    NOISE = 150,                    // what the host's own services may use beyond its CPUs
    LEAST_DEMAND = 100,             // moving a machine that wants less helps no guest
    SPARE_MEMORY_PERCENT = 15,      // stays available on a target, and is the goal for a source
    MOVES_PER_HOST = 4,             // in one plan; then the host is measured again
    COPY_BYTES_PER_MS = 100 * 1000, // about 1 Gbit/s
    LOSSES_PLAYED = 16,             // for each move, besides the loss of its target
    CAPACITY_TRIES = 8,             // moves for one host that may fail for lack of capacity
    CAPACITY_CHECKS = 200,          // in one plan, which bounds its time
};

// Why a machine stays, from the first check to the last.
enum balance_obstacle {
    OBSTACLE_EXCLUDED,
    OBSTACLE_RESTS,
    OBSTACLE_RULES,
    OBSTACLE_TARGETS,
    OBSTACLE_DISKS,
    OBSTACLE_CAPACITY,
    OBSTACLES
};

// What the plan expects of a host.
struct balance_host {
    struct known_host *known;
    const struct load_host *load; // NULL: unknown
    int64_t demand, expected;     // now, and with the larger of now and usual for each machine
    int64_t available;            // bytes of memory
    bool is_changing;             // a machine is leaving, or has left since the report
};

struct balance_machine {
    int64_t demand, expected;
    bool has_moved; // in this plan
};

struct planner {
    struct placement *p;
    const struct balance_question *question;
    struct balance_plan *plan;
    struct balance_host *hosts;       // indexed like those of the placement
    struct balance_machine *machines; // likewise
    struct known_host *fullest[LOSSES_PLAYED];
    unsigned fullest_count, capacity_checks;
    // The moves that have failed for lack of capacity, for the current host.
    struct {
        unsigned machine;
        const struct balance_host *to;
    } refused[CAPACITY_TRIES];
    unsigned refused_count;
};

// The sums for a machine and its companions, which only migrate together.
struct balance_group {
    unsigned count;
    int64_t demand, expected;
    uint64_t cpus, memory, disk_bytes;
    bool may_balance, rests, has_moved;
};

// A possible move. Fewer `drawbacks` come first, then more `benefit`.
struct balance_choice {
    unsigned machine;
    struct balance_host *to; // NULL: none
    unsigned drawbacks;
    int64_t benefit;
};

// ---- what is known ----

static struct balance_host *balance_host_of(const struct planner *b, const struct known_host *h)
{
    return &b->hosts[placement_host_index(b->p, h)];
}

// Finds a machine in the reports. One that migrates is measured on its source.
static const struct load_machine *balance_find_load(const struct planner *b,
                                                    const struct known_machine *m)
{
    const struct load_host *load = balance_host_of(b, m->left ? m->left : m->at)->load;
    return load ? load_find_machine(load, m->id) : NULL;
}

// A machine that no report lists may use all its vCPUs and memory.
static void balance_read_machine(struct planner *b, unsigned index)
{
    const struct known_machine *m = b->p->machines[index];
    struct balance_machine *machine = &b->machines[index];
    struct balance_host *host = balance_host_of(b, m->at);
    const struct load_machine *load = balance_find_load(b, m);
    const bool is_new = !load || m->left;
    machine->expected = load ? MAX(load->demand, load->usual) : (int64_t)m->cpus * 1000;
    machine->demand = is_new ? 0 : load->demand;
    machine->has_moved = m->left;
    host->demand += machine->demand;
    host->expected += machine->expected;
    host->available -= is_new ? (int64_t)m->memory : 0;
    if (m->left)
        balance_host_of(b, m->left)->is_changing = true;
}

static void balance_note_fullest(struct planner *b, struct known_host *h)
{
    unsigned at = MIN(b->fullest_count, LOSSES_PLAYED - 1);
    if (b->fullest_count == LOSSES_PLAYED && b->fullest[at]->memory_used >= h->memory_used)
        return;
    for (; at && b->fullest[at - 1]->memory_used < h->memory_used; at--)
        b->fullest[at] = b->fullest[at - 1];
    b->fullest[at] = h;
    b->fullest_count = MIN(b->fullest_count + 1, LOSSES_PLAYED);
}

static void balance_read(struct planner *b)
{
    for (unsigned i = 0; i < b->p->host_count; i++) {
        b->hosts[i].known = b->p->hosts[i];
        balance_note_fullest(b, b->p->hosts[i]);
    }
    for (unsigned i = 0; i < b->question->report_count; i++) {
        const struct balance_report *report = &b->question->reports[i];
        const struct known_host *known = placement_find_host_named(b->p, report->host);
        if (!known || !report->load.cpus)
            continue;
        struct balance_host *host = balance_host_of(b, known);
        host->load = &report->load;
        host->demand = host->expected = report->load.others;
        host->available = (int64_t)report->load.memory_available;
        for (unsigned k = 0; k < report->load.machine_count; k++) {
            const struct known_machine *m =
                placement_find_machine(b->p, report->load.machines[k].id);
            host->is_changing |= m && m->at != known;
        }
    }
    for (unsigned i = 0; i < b->p->machine_count; i++)
        if (b->p->machines[i]->at)
            balance_read_machine(b, i);
}

// The most demand with which a host's guests aren't expected to be slowed down.
static int64_t balance_cpu_limit(const struct load_host *load)
{
    return MIN((int64_t)load->cpus + NOISE,
               (int64_t)load->cpus * FULL_PERCENT / 100 + SMALL_HOST_BONUS);
}

static int64_t balance_spare_memory(const struct load_host *load)
{
    return (int64_t)(load->memory / 100 * SPARE_MEMORY_PERCENT);
}

static uint64_t balance_disk_bytes(const struct known_machine *m)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < m->copies.count; i++)
        bytes += m->copies.list[i].bytes;
    return bytes;
}

// ---- checks of a move ----

// Returns the next companion that runs, and so migrates with the group's first machine.
static struct known_machine *balance_next_member(const struct known_machine *m)
{
    return m->next_in_group && !m->next_in_group->is_optional ? m->next_in_group : NULL;
}

static struct balance_machine *balance_machine_of(const struct planner *b,
                                                  const struct known_machine *m)
{
    return &b->machines[placement_machine_index(b->p, m)];
}

static struct balance_group balance_sum_group(const struct planner *b, struct known_machine *first)
{
    struct balance_group group = {.may_balance = true};
    const uint64_t now_ms = b->question->now_ms;
    group_collect(b->p, first);
    for (const struct known_machine *m = first; m; m = balance_next_member(m)) {
        const struct balance_machine *machine = balance_machine_of(b, m);
        const uint64_t moved_ms = m->traits.balanced_ms;
        group.count++;
        group.demand += machine->demand;
        group.expected += machine->expected;
        group.cpus += m->cpus;
        group.memory += m->memory;
        group.disk_bytes += balance_disk_bytes(m);
        group.may_balance &= m->traits.may_balance;
        group.rests |=
            moved_ms && now_ms < moved_ms + BALANCE_REST_MS && moved_ms < now_ms + BALANCE_REST_MS;
        group.has_moved |= machine->has_moved || m->at != first->at;
    }
    return group;
}

// Whether the rules let the group leave. Then `fits` and `rule_score` of each host are for it.
static bool balance_ask_placement(const struct planner *b, const struct known_machine *m,
                                  const struct balance_group *group)
{
    struct placement_decision decision;
    return !group->has_moved && group->count <= BALANCE_MOVES_LIMIT &&
           placement_decide(b->p, m->id, &decision) == 0 && decision.host;
}

static bool balance_can_carry(const struct balance_host *to, const struct balance_group *group)
{
    return to->load && !to->load->suffered_ms &&
           to->expected + group->expected <= balance_cpu_limit(to->load) &&
           to->available - (int64_t)group->memory >= balance_spare_memory(to->load);
}

// Returns the number of machines that a failure would leave without a place, or -ENOMEM. In a large
// cluster, only the hosts whose loss is most likely to matter are played.
static int balance_count_unplaced(struct planner *b, struct known_host *target)
{
    struct capacity_tally tally = {0};
    struct known_host *hosts[LOSSES_PLAYED + 1] = {target};
    unsigned count = 1;
    for (unsigned i = 0; i < b->fullest_count; i++)
        if (b->fullest[i] != target)
            hosts[count++] = b->fullest[i];
    const int r = capacity_simulate_losses_of(b->p, hosts, count, capacity_tally_loss, &tally);
    return r ? r : (int)tally.unplaced;
}

static void balance_move_all(struct planner *b, struct known_machine *const *members,
                             struct known_host *to)
{
    for (; *members; members++)
        placement_migrate(b->p, *members, to);
}

// Moves the machines in the placement, unless that takes capacity for a failure. The list ends with
// NULL. Returns 1 if they have moved, 0 if not, or -ENOMEM.
static int balance_move_with_capacity(struct planner *b, struct known_machine *const *members,
                                      struct known_host *to)
{
    struct known_host *from = members[0]->at;
    b->capacity_checks++;
    balance_move_all(b, members, to);
    const int after = balance_count_unplaced(b, to);
    if (after == 0)
        return 1;
    balance_move_all(b, members, from);
    const int before = balance_count_unplaced(b, to);
    if (after < 0 || before < 0)
        return -ENOMEM;
    if (after <= before)
        balance_move_all(b, members, to);
    return after <= before;
}

static bool balance_was_refused(const struct planner *b, unsigned machine,
                                const struct balance_host *to)
{
    for (unsigned i = 0; i < b->refused_count; i++)
        if (b->refused[i].machine == machine && b->refused[i].to == to)
            return true;
    return false;
}

static bool balance_may_go_on(const struct planner *b)
{
    return b->plan->move_count < BALANCE_MOVES_LIMIT && b->refused_count < CAPACITY_TRIES &&
           b->capacity_checks < CAPACITY_CHECKS;
}

static void balance_add_move(struct planner *b, const struct known_machine *m,
                             struct balance_host *from, struct balance_host *to, const char *reason)
{
    struct balance_machine *machine = balance_machine_of(b, m);
    struct balance_move *move = &b->plan->moves[b->plan->move_count++];
    *move = (struct balance_move){.id = m->id,
                                  .name = placement_word_text(b->p, m->name),
                                  .from = from->known->name,
                                  .to = to->known->name,
                                  .disk_bytes = balance_disk_bytes(m)};
    snprintf(move->reason, sizeof(move->reason), "%s", reason);
    machine->has_moved = true;
    from->demand -= machine->demand;
    from->expected -= machine->expected;
    from->available += (int64_t)m->memory;
    to->expected += machine->expected;
    to->available -= (int64_t)m->memory;
}

// Adds the moves of the group to the plan if they leave capacity. Returns 1 if so, else 0 or
// -ENOMEM.
static int balance_take(struct planner *b, const struct balance_choice *choice, const char *reason)
{
    struct known_machine *members[BALANCE_MOVES_LIMIT + 1] = {b->p->machines[choice->machine]};
    struct balance_host *from = balance_host_of(b, members[0]->at);
    const unsigned count = balance_sum_group(b, members[0]).count;
    int r = 0;
    if (b->plan->move_count + count <= BALANCE_MOVES_LIMIT) {
        for (unsigned i = 1; i < count; i++)
            members[i] = members[i - 1]->next_in_group;
        r = balance_move_with_capacity(b, members, choice->to->known);
    }
    if (r <= 0) {
        b->refused[b->refused_count].machine = choice->machine;
        b->refused[b->refused_count++].to = choice->to;
        return r;
    }
    for (unsigned i = 0; members[i]; i++)
        balance_add_move(b, members[i], from, choice->to, reason);
    return 1;
}

static void balance_keep_better(struct balance_choice *best, struct balance_choice choice)
{
    if (!best->to || choice.drawbacks < best->drawbacks ||
        (choice.drawbacks == best->drawbacks && choice.benefit > best->benefit))
        *best = choice;
}

// ---- overloaded hosts ----

static bool balance_is_overloaded(const struct planner *b, const struct balance_host *host)
{
    return host->load && host->known->healthy && !host->known->draining &&
           host->load->suffered_ms >= b->question->patience_ms &&
           (load_lacks_cpus(host->load) || load_lacks_memory(host->load));
}

// Returns how much has still to leave the host: bytes if it is short of memory, else CPU time.
static int64_t balance_excess(const struct balance_host *host)
{
    if (load_lacks_memory(host->load))
        return balance_spare_memory(host->load) - host->available;
    const int64_t relieved = (int64_t)host->load->cpus * RELIEVED_PERCENT / 100 + RELIEVED_BONUS;
    return host->demand - MIN(balance_cpu_limit(host->load), relieved);
}

// Returns the share of the host's CPUs that is wanted, in thousandths.
static int64_t balance_share(const struct balance_host *host, int64_t demand)
{
    return demand * 1000 / host->load->cpus;
}

// Finds the host on which the machine would be best off. A target must be clearly emptier than the
// source is, or a guest that waits a little everywhere would circle for ever.
static struct balance_choice balance_choose_target(const struct planner *b, unsigned index,
                                                   const struct balance_group *group,
                                                   const struct balance_host *from)
{
    struct balance_choice best = {0};
    for (unsigned i = 0; i < b->p->host_count; i++) {
        struct balance_host *to = &b->hosts[i];
        if (!to->known->fits || !balance_can_carry(to, group) || balance_was_refused(b, index, to))
            continue;
        const int64_t share = balance_share(to, to->expected + group->expected + NOISE);
        if (share < balance_share(from, from->demand) || load_lacks_memory(from->load))
            balance_keep_better(
                &best, (struct balance_choice){
                           index, to, to->known->rule_score < from->known->rule_score, -share});
    }
    return best;
}

// Judges a move of the machine away from its overloaded host. Returns OBSTACLES if it is possible.
static enum balance_obstacle balance_judge(const struct planner *b, unsigned index,
                                           const struct balance_host *from,
                                           struct balance_choice *choice)
{
    struct known_machine *m = b->p->machines[index];
    const struct balance_group group = balance_sum_group(b, m);
    const uint64_t disks = group.disk_bytes;
    if (!group.may_balance)
        return OBSTACLE_EXCLUDED;
    if (group.rests)
        return OBSTACLE_RESTS;
    if (!balance_ask_placement(b, m, &group))
        return OBSTACLE_RULES;
    *choice = balance_choose_target(b, index, &group, from);
    if (!choice->to)
        return OBSTACLE_TARGETS;
    // Overload that has lasted for some time will probably last as long again.
    if (disks / COPY_BYTES_PER_MS > from->load->suffered_ms)
        return OBSTACLE_DISKS;
    // Copying disks is a drawback, and breaking a soft rule a larger one.
    choice->drawbacks = 2 * choice->drawbacks + (disks > 0);
    // Few moves should end the overload. Of equally busy machines, the smallest migrates fastest.
    const int64_t mib = (int64_t)MIN(group.memory >> 20, (UINT64_C(1) << 30) - 1);
    if (!load_lacks_memory(from->load))
        choice->benefit = (group.demand / LEAST_DEMAND << 30) - mib;
    else if ((int64_t)group.memory >= balance_excess(from))
        choice->benefit = (INT64_C(1) << 31) - mib;
    else
        choice->benefit = mib;
    return OBSTACLES;
}

static struct balance_choice balance_choose_relief(const struct planner *b,
                                                   const struct balance_host *from,
                                                   unsigned obstacles[OBSTACLES + 1])
{
    struct balance_choice best = {0};
    for (unsigned i = 0; i < b->p->machine_count; i++) {
        struct balance_choice choice;
        if (b->p->machines[i]->at != from->known || !b->p->machines[i]->traits.runs ||
            b->machines[i].has_moved ||
            (b->machines[i].demand < LEAST_DEMAND && !load_lacks_memory(from->load)))
            continue;
        enum balance_obstacle obstacle = balance_judge(b, i, from, &choice);
        if (obstacle == OBSTACLES)
            balance_keep_better(&best, choice);
        if (obstacle == OBSTACLES || obstacle == OBSTACLE_TARGETS)
            for (unsigned k = 0; k < b->refused_count; k++)
                obstacle = b->refused[k].machine == i ? OBSTACLE_CAPACITY : obstacle;
        obstacles[obstacle]++;
    }
    return best;
}

static void balance_describe_obstacles(const unsigned obstacles[OBSTACLES], char *out, size_t size)
{
    static const char *const texts[OBSTACLES] = {
        [OBSTACLE_EXCLUDED] = "excluded by --balance off",
        [OBSTACLE_RESTS] = "moved less than an hour ago",
        [OBSTACLE_RULES] = "no other eligible host",
        [OBSTACLE_TARGETS] = "no healthy host is known to have enough idle CPUs and memory",
        [OBSTACLE_DISKS] = "copying local disks would take longer than the overload has lasted",
        [OBSTACLE_CAPACITY] = "migrating would use up failover capacity",
    };
    for (unsigned i = 0; i < OBSTACLES; i++)
        if (obstacles[i])
            text_list_add(out, size, "; ", "%s (%u machine%s)", texts[i], obstacles[i],
                          obstacles[i] == 1 ? "" : "s");
    if (!out[0])
        snprintf(out, size, "no machine is busy enough to be worth moving");
}

static void balance_describe_symptom(const struct balance_host *host, char out[BALANCE_TEXT_SIZE])
{
    const struct load_host *load = host->load;
    uint64_t waited = 0;
    for (unsigned i = 0; i < load->machine_count; i++)
        waited += load->machines[i].waited;
    if (load_lacks_memory(load))
        snprintf(out, BALANCE_TEXT_SIZE, "host '%s' is stalled on memory %u%% of the time",
                 host->known->name, load->memory_stalls / 10);
    else
        snprintf(out, BALANCE_TEXT_SIZE,
                 "guests on host '%s' are waiting for a CPU %u%% of the time", host->known->name,
                 (unsigned)(100 * waited / MAX(load_demand(load) - load->others, 1)));
}

static int balance_relieve(struct planner *b, const struct balance_host *host)
{
    struct balance_overload *overload = &b->plan->overloads[b->plan->overload_count++];
    unsigned obstacles[OBSTACLES + 1] = {0}, moves = 0;
    *overload = (struct balance_overload){.host = host->known->name};
    balance_describe_symptom(host, overload->symptom);
    if (host->is_changing) {
        snprintf(overload->obstacle, sizeof(overload->obstacle),
                 "a machine is already migrating away");
        return 0;
    }
    b->refused_count = 0;
    while (moves < MOVES_PER_HOST && (!moves || balance_excess(host) > 0)) {
        memset(obstacles, 0, sizeof(obstacles));
        const struct balance_choice choice = balance_choose_relief(b, host, obstacles);
        if (!choice.to || !balance_may_go_on(b))
            break;
        int r = balance_take(b, &choice, overload->symptom);
        if (r < 0)
            return r;
        moves += (unsigned)r;
    }
    if (!moves && obstacles[OBSTACLES] && !b->refused_count)
        snprintf(overload->obstacle, sizeof(overload->obstacle), "other hosts take priority");
    else if (!moves)
        balance_describe_obstacles(obstacles, overload->obstacle, sizeof(overload->obstacle));
    return 0;
}

static int balance_compare_urgency(const void *a, const void *b)
{
    const struct balance_host *one = *(const struct balance_host *const *)a;
    const struct balance_host *other = *(const struct balance_host *const *)b;
    if (one->load->suffered_ms != other->load->suffered_ms)
        return one->load->suffered_ms > other->load->suffered_ms ? -1 : 1;
    return strcmp(one->known->name, other->known->name);
}

// Hosts that can't be helped must not keep the others out of the plan. So they give up their place
// in its list while more hosts are waiting.
static int balance_relieve_all(struct planner *b)
{
    auto_free const struct balance_host **list = calloc(b->p->host_count + 1, sizeof(void *));
    struct balance_plan *plan = b->plan;
    unsigned count = 0;
    if (!list)
        return -ENOMEM;
    for (unsigned i = 0; i < b->p->host_count; i++)
        if (balance_is_overloaded(b, &b->hosts[i]))
            list[count++] = &b->hosts[i];
    qsort(list, count, sizeof(void *), balance_compare_urgency);
    for (unsigned i = 0; i < count && plan->overload_count < BALANCE_OVERLOADS_LIMIT; i++) {
        int r = balance_relieve(b, list[i]);
        if (r)
            return r;
        if (plan->overloads[plan->overload_count - 1].obstacle[0] &&
            plan->overload_count + (count - i - 1) > BALANCE_OVERLOADS_LIMIT)
            plan->overload_count--;
    }
    return 0;
}

// ---- refilling a host ----

// Returns how much of the host would be promised with `sign` times the group, in millionths.
static int64_t balance_fullness(const struct known_host *h, const struct balance_group *group,
                                int sign)
{
    const int64_t cpus = (int64_t)h->cpu_used + (int64_t)group->cpus * 1000 * sign;
    const int64_t kib = (int64_t)(h->memory_used >> 10) + (int64_t)(group->memory >> 10) * sign;
    return MAX(cpus * 1000000 / (int64_t)MAX(h->cpu_capacity, 1),
               kib * 1000000 / (int64_t)MAX(h->memory_capacity >> 10, 1));
}

// Takes from the fullest host, as long as the target doesn't become fuller than the source. Soft
// rules aren't broken, because no host is overloaded.
static struct balance_choice balance_choose_refill(const struct planner *b, struct balance_host *to)
{
    struct balance_choice best = {0};
    for (unsigned i = 0; i < b->p->machine_count; i++) {
        struct known_machine *m = b->p->machines[i];
        if (!m->at || m->at == to->known || !m->at->healthy || !m->traits.runs ||
            balance_was_refused(b, i, to))
            continue;
        const int64_t fullness = balance_fullness(m->at, &(struct balance_group){0}, 0);
        if (best.to && !best.drawbacks && fullness <= best.benefit)
            continue; // this spares most searches for companions
        const struct balance_group group = balance_sum_group(b, m);
        if (!group.may_balance ||
            balance_fullness(to->known, &group, 1) > balance_fullness(m->at, &group, -1))
            continue;
        const bool is_measured = to->load && balance_host_of(b, m->at)->load;
        struct balance_choice better = best;
        balance_keep_better(&better,
                            (struct balance_choice){i, to, group.disk_bytes > 0, fullness});
        if (better.machine == i && (!is_measured || balance_can_carry(to, &group)) &&
            balance_ask_placement(b, m, &group) && to->known->fits &&
            to->known->rule_score >= m->at->rule_score)
            best = better;
    }
    return best;
}

static int balance_refill(struct planner *b, struct balance_host *to)
{
    const unsigned before = b->plan->move_count;
    char reason[BALANCE_TEXT_SIZE];
    snprintf(reason, sizeof(reason), "an operator is refilling host '%s'", to->known->name);
    b->refused_count = 0;
    while (to->known->healthy && !to->known->draining && balance_may_go_on(b)) {
        const struct balance_choice choice = balance_choose_refill(b, to);
        if (!choice.to)
            break;
        if (balance_take(b, &choice, reason) < 0)
            return -ENOMEM;
    }
    const char *obstacle = "no machine on a fuller host is eligible";
    if (!to->known->healthy || to->known->is_last_resort)
        obstacle = "it is unhealthy (see `ferry cluster status`)";
    else if (to->known->draining)
        obstacle = "it is drained (see `ferry cluster undrain`)";
    else if (b->refused_count)
        obstacle = "migrating would use up failover capacity";
    if (b->plan->move_count == before)
        snprintf(b->plan->refill_obstacle, sizeof(b->plan->refill_obstacle),
                 "cannot move machines to host '%s': %s", to->known->name, obstacle);
    return 0;
}

int balance_plan(struct placement *p, const struct balance_question *question,
                 struct balance_plan *plan)
{
    auto_free struct balance_host *hosts = calloc(p->host_count + 1, sizeof(*hosts));
    auto_free struct balance_machine *machines = calloc(p->machine_count + 1, sizeof(*machines));
    struct planner b = {
        .p = p, .question = question, .plan = plan, .hosts = hosts, .machines = machines};
    const struct known_host *refill =
        question->refill ? placement_find_host_named(p, question->refill) : NULL;
    plan->move_count = plan->overload_count = 0;
    plan->refill_obstacle[0] = 0;
    if (question->refill && !refill)
        return -ENOENT;
    if (!hosts || !machines)
        return -ENOMEM;
    balance_read(&b);
    int r = balance_relieve_all(&b);
    return r || !refill ? r : balance_refill(&b, balance_host_of(&b, refill));
}
