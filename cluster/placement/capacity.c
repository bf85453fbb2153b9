#include "cluster/placement/capacity.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "cluster/placement/placement_internal.h"

// ---- the order of starts ----

static int capacity_compare_starts(const void *a, const void *b)
{
    const struct known_machine *one = *(struct known_machine *const *)a;
    const struct known_machine *other = *(struct known_machine *const *)b;
    return placement_compare_starts(
        &(struct placement_start){one->traits.priority, one->traits.returns,
                                  one->traits.restart_memory, one->id},
        &(struct placement_start){other->traits.priority, other->traits.returns,
                                  other->traits.restart_memory, other->id});
}

// Returns the machines of a list that is linked by `next_on_host`, in the order of their starts.
// The caller frees the array. Returns NULL if out of memory.
static struct known_machine **capacity_sort_machines(struct known_machine *first, unsigned *count)
{
    unsigned length = 0;
    for (const struct known_machine *m = first; m; m = m->next_on_host)
        length++;
    struct known_machine **list = calloc(length + 1, sizeof(void *));
    *count = 0;
    for (struct known_machine *m = first; list && m; m = m->next_on_host)
        list[(*count)++] = m;
    if (list)
        qsort(list, *count, sizeof(void *), capacity_compare_starts);
    return list;
}

// Returns whether a host fits.
static bool capacity_place(struct placement *p, struct known_machine *m,
                           struct placement_decision *decision)
{
    placement_decide(p, m->id, decision);
    if (!decision->host)
        return false;
    placement_reserve_group(p, m->id, decision);
    placement_move(p, m, placement_find_host_named(p, decision->host));
    return true;
}

// Returns why the machine can't leave the host, however much capacity there is; or NULL.
static const char *capacity_find_bond(const struct placement *p, const struct known_machine *m,
                                      const struct known_host *host)
{
    if (p->host_count == 1)
        return "the cluster has no other hosts";
    if (m->only_on == host->word)
        return "it can only run on this host";
    if (m->tie)
        return placement_word_text(p, m->tie);
    if ((m->replica_on ?: m->disks_on) == host->word)
        return m->replica_on ? "its replica is the only copy of its disks that's available"
                             : "its disks are only on this host";
    if (m->traits.no_ha)
        return "it uses --no-ha";
    return m->traits.is_unbounded ? "its host hasn't yet confirmed that it can fail over" : NULL;
}

int capacity_anticipate(struct placement *p)
{
    struct placement_decision decision;
    unsigned count;
    for (unsigned i = 0; i < p->machine_count; i++) {
        struct known_machine *m = p->machines[i];
        struct known_host *target = placement_destination(p, m);
        if (!target)
            continue;
        m->left = m->at;
        m->source_bond = m->at && m->traits.should_run ? capacity_find_bond(p, m, m->at) : NULL;
        if (m->source_bond)
            m->at->bound_migrations++;
        m->requested_to = 0;
        placement_migrate(p, m, target);
    }
    auto_free struct known_machine **waiting =
        capacity_sort_machines(placement_link_machines(p), &count);
    for (unsigned i = 0; i < count; i++) {
        if (capacity_place(p, waiting[i], &decision))
            continue;
        // No loss of a host gives this machine a place, so its group must not reserve one.
        placement_move(p, waiting[i], NULL);
        waiting[i]->traits.should_run = false;
    }
    return waiting ? 0 : -ENOMEM;
}

// ---- machines that fit for certain ----

// What strict rules do with a word, which is a label or a machine's ID.
struct capacity_word {
    unsigned bearers; // hosts of machines that have the word, at most
    unsigned shuns;   // hosts of machines that keep away from it, at most
    bool attracts;    // a machine must be with it
    unsigned claims;  // the array doubles as a hash table that counts the claims on each port
};

// Returns an entry for each word, or NULL if out of memory.
static struct capacity_word *capacity_count_words(const struct placement *p)
{
    struct capacity_word *words = calloc(p->word_count, sizeof(*words));
    for (unsigned i = 0; words && i < p->machine_count; i++) {
        const struct known_machine *m = p->machines[i];
        const unsigned hosts = m->to ? 2 : 1;
        words[m->word].bearers += hosts;
        for (unsigned k = 0; k < m->labels.count; k++)
            words[m->labels.list[k]].bearers += hosts;
        for (unsigned k = 0; k < m->claim_count; k++)
            for (unsigned port = m->claims[k].at.first; port <= m->claims[k].at.last; port++)
                words[port % p->word_count].claims += hosts;
        for (unsigned k = 0; k < m->rule_count; k++) {
            const struct known_rule *rule = &m->rules[k];
            words[rule->value].shuns += rule->strict && rule->away ? hosts : 0;
            words[rule->value].attracts |= rule->strict && !rule->away;
        }
    }
    return words;
}

// Whether the machine finds a host, wherever the `earlier` machines of its lost host go: each of
// them can fill one host, and each machine that it can't share a host with can exclude one. In a
// large cluster that is mostly so, and much cheaper to show than a decision.
static bool capacity_fits_for_certain(const struct placement *p, const struct capacity_word *words,
                                      const struct known_machine *m, unsigned earlier)
{
    unsigned spoiled = earlier + words[m->word].shuns;
    bool is_attracted = words[m->word].attracts;
    for (unsigned i = 0; i < m->labels.count; i++) {
        spoiled += words[m->labels.list[i]].shuns;
        is_attracted |= words[m->labels.list[i]].attracts;
    }
    for (unsigned i = 0; i < m->rule_count; i++) {
        const struct known_rule *rule = &m->rules[i];
        if (rule->strict && (!rule->away || rule->scope >= PLACEMENT_HOST))
            return false;
        spoiled += rule->strict ? words[rule->value].bearers : 0;
    }
    for (unsigned i = 0; i < m->claim_count; i++)
        for (unsigned port = m->claims[i].at.first;
             port <= m->claims[i].at.last && spoiled < p->host_count; port++)
            spoiled += words[port % p->word_count].claims - 1;
    return !is_attracted && placement_has_hosts(p, m, spoiled + 1);
}

// ---- the loss of a host ----

static bool capacity_is_lacking(const struct placement_decision *decision)
{
    return decision->rejected[PLACEMENT_CPUS] || decision->rejected[PLACEMENT_MEMORY] ||
           decision->rejected[PLACEMENT_COMPANIONS];
}

// Turns a machine that runs into one that has to boot.
static void capacity_stop_machine(struct placement *p, struct known_machine *m)
{
    placement_move(p, m, NULL);
    m->cpus = m->traits.restart_cpus;
    m->memory = m->traits.restart_memory;
    m->processor = m->traits.restart_processor;
    m->cpu_id = 0;
    if (m->replica_on && !m->tie)
        m->disks_on = m->replica_on;
    m->copies.count = m->avoided.count = 0;
}

static void capacity_revive_machine(struct placement *p, struct known_machine *m,
                                    const struct known_machine *before, struct known_host *host)
{
    placement_move(p, m, NULL);
    m->cpus = before->cpus;
    m->memory = before->memory;
    m->processor = before->processor;
    m->cpu_id = before->cpu_id;
    m->disks_on = before->disks_on;
    m->copies = before->copies;
    m->avoided = before->avoided;
    placement_move(p, m, host);
}

// Returns a pool that the machine needs, and that doesn't work on its host; or NULL. Placement
// chooses such a host as its last resort, but the start would fail there.
static const char *capacity_find_failed_pool(const struct placement *p,
                                             const struct known_machine *m)
{
    for (unsigned i = 0; m->at && i < m->at->failed_pools.count; i++)
        if (words_have(&m->pools, m->at->failed_pools.list[i]))
            return placement_word_text(p, m->at->failed_pools.list[i]);
    return NULL;
}

// Returns whether the machine finds a place. If not, fills in *stranded.
static bool capacity_restart_machine(struct placement *p, struct known_machine *m,
                                     const struct known_host *lost,
                                     struct capacity_stranded *stranded)
{
    const char *bond = capacity_find_bond(p, m, lost);
    struct placement_decision decision;
    if (!bond && capacity_place(p, m, &decision) && !capacity_find_failed_pool(p, m))
        return true;
    *stranded =
        (struct capacity_stranded){.name = placement_word_text(p, m->name), .is_bound = bond};
    if (bond) {
        snprintf(stranded->reason, sizeof(stranded->reason), "%s", bond);
        return false;
    }
    decision.rejected[PLACEMENT_UNHEALTHY]--; // the lost host needs no mention
    stranded->lacks_capacity = capacity_is_lacking(&decision);
    if (m->at)
        snprintf(stranded->reason, sizeof(stranded->reason),
                 "pool '%s' is failing on host '%s', and no other host fits",
                 capacity_find_failed_pool(p, m), m->at->name);
    else
        placement_summary(&decision, stranded->reason, sizeof(stranded->reason));
    return false;
}

// Lists the machines that depend on the host until they have migrated away. Returns their number.
static unsigned capacity_list_bound_migrations(const struct placement *p,
                                               const struct known_host *host,
                                               struct capacity_stranded *list)
{
    unsigned count = 0;
    for (unsigned i = 0; i < p->machine_count && count < host->bound_migrations; i++) {
        const struct known_machine *m = p->machines[i];
        if (m->left != host || !m->source_bond)
            continue;
        list[count] =
            (struct capacity_stranded){.name = placement_word_text(p, m->name), .is_bound = true};
        snprintf(list[count++].reason, sizeof(list->reason), "%s", m->source_bond);
    }
    return count;
}

static int capacity_simulate_loss(struct placement *p, const struct capacity_word *words,
                                  struct known_host *host,
                                  void (*visit)(void *opaque, const struct capacity_loss *loss),
                                  void *opaque)
{
    struct capacity_loss loss = {.host = host->name};
    const bool was_healthy = host->healthy;
    auto_free struct known_machine **machines =
        capacity_sort_machines(host->first_machine, &loss.machines);
    auto_free struct known_machine *before = malloc((loss.machines + 1) * sizeof(*before));
    auto_free struct capacity_stranded *stranded =
        malloc((loss.machines + host->bound_migrations + 1) * sizeof(*stranded));
    unsigned played = 0; // the later machines are bound, or fit for certain
    if (!machines || !before || !stranded)
        return -ENOMEM;
    host->healthy = false;
    for (unsigned i = 0; i < loss.machines; i++) {
        before[i] = *machines[i];
        capacity_stop_machine(p, machines[i]);
        if (!capacity_find_bond(p, machines[i], host) &&
            !capacity_fits_for_certain(p, words, machines[i], i))
            played = i + 1;
    }
    for (unsigned i = 0; i < loss.machines; i++)
        if ((i < played || capacity_find_bond(p, machines[i], host)) &&
            !capacity_restart_machine(p, machines[i], host, &stranded[loss.stranded_count]))
            loss.stranded_count++;
    for (unsigned i = 0; i < loss.machines; i++)
        capacity_revive_machine(p, machines[i], &before[i], host);
    host->healthy = was_healthy;
    const unsigned leaving =
        capacity_list_bound_migrations(p, host, &stranded[loss.stranded_count]);
    loss.machines += leaving;
    loss.stranded_count += leaving;
    loss.stranded = stranded;
    visit(opaque, &loss);
    return 0;
}

int capacity_simulate_losses_of(struct placement *p, struct known_host *const *hosts,
                                unsigned count,
                                void (*visit)(void *opaque, const struct capacity_loss *loss),
                                void *opaque)
{
    auto_free struct capacity_word *words = capacity_count_words(p);
    int r = words ? 0 : -ENOMEM;
    placement_link_machines(p);
    for (unsigned i = 0; i < count && !r; i++)
        if (hosts[i]->healthy || hosts[i]->first_machine || hosts[i]->bound_migrations)
            r = capacity_simulate_loss(p, words, hosts[i], visit, opaque);
    return r;
}

int capacity_simulate_losses(struct placement *p,
                             void (*visit)(void *opaque, const struct capacity_loss *loss),
                             void *opaque)
{
    return capacity_simulate_losses_of(p, p->hosts, p->host_count, visit, opaque);
}

static void capacity_find_fate(void *opaque, const struct capacity_loss *loss)
{
    struct capacity_fate *fate = opaque;
    for (unsigned i = 0; i < loss->stranded_count; i++)
        if (loss->stranded[i].name == fate->name)
            strcpy(fate->reason, loss->stranded[i].reason);
}

int capacity_simulate_fate(struct placement *p, const char *id, struct capacity_fate *fate)
{
    const struct known_machine *m = placement_find_machine(p, id);
    if (!m)
        return -ENOENT;
    struct known_host *host = m->at;
    *fate = (struct capacity_fate){placement_word_text(p, m->name), host ? host->name : "", ""};
    if (host)
        return capacity_simulate_losses_of(p, &host, 1, capacity_find_fate, fate);
    strcpy(fate->reason, "no host can run it");
    return 0;
}

// ---- new starts ----

void capacity_tally_loss(void *opaque, const struct capacity_loss *loss)
{
    struct capacity_tally *tally = opaque;
    for (unsigned i = 0; i < loss->stranded_count; i++) {
        const struct capacity_stranded *stranded = &loss->stranded[i];
        if (stranded->is_bound)
            continue;
        if (!tally->unplaced || (stranded->lacks_capacity && !tally->lacks_capacity))
            snprintf(tally->example, sizeof(tally->example),
                     "losing host '%s' would leave '%s' with nowhere to run (%s)", loss->host,
                     stranded->name, stranded->reason);
        tally->unplaced++;
        tally->lacks_capacity |= stranded->lacks_capacity;
    }
}

// Gives the new machine its host after all others, which were admitted earlier.
static int capacity_place_last(struct placement *p, struct known_machine *m,
                               char reason[CAPACITY_REASON_SIZE])
{
    struct placement_decision decision;
    m->traits.should_run = false;
    int r = capacity_anticipate(p);
    m->traits.should_run = true;
    if (r || m->host || capacity_place(p, m, &decision) || !capacity_is_lacking(&decision))
        return r;
    placement_summary(&decision, reason, CAPACITY_REASON_SIZE);
    return -ENOSPC;
}

int capacity_admit(struct placement *p, const char *id, char reason[CAPACITY_REASON_SIZE])
{
    struct known_machine *m = placement_find_machine(p, id);
    struct capacity_tally with = {0}, without = {0};
    if (!m)
        return 0;
    int r = capacity_place_last(p, m, reason);
    if (!r)
        r = capacity_simulate_losses(p, capacity_tally_loss, &with);
    if (r || !with.unplaced)
        return r;
    if (!with.lacks_capacity) {
        placement_remove_machine(p, id);
        r = capacity_simulate_losses(p, capacity_tally_loss, &without);
        if (r || with.unplaced <= without.unplaced)
            return r;
    }
    memcpy(reason, with.example, CAPACITY_REASON_SIZE);
    return -ENOSPC;
}
