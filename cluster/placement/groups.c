// Groups: the machines that strict "with" rules tie together, directly or through a chain of rules.
// Only machines that should run belong to a group.
#include "cluster/placement/placement_internal.h"

#include <sys/param.h>

enum {
    GATHER_REST_MS = 2 * 60 * 1000, // after a request that hasn't moved the machine
    WEIGHT_OF_STAYER = 1000,
};

// ---- partners ----

struct known_host *group_host_of(const struct placement *p, const struct known_machine *m)
{
    struct known_host *destination = placement_destination(p, m);
    if (host_is_usable(destination))
        return destination;
    return host_is_usable(m->at) ? m->at : NULL;
}

static bool group_rule_ties(const struct known_rule *rule)
{
    return rule->strict && !rule->away &&
           (rule->scope == PLACEMENT_MACHINE || rule->scope == PLACEMENT_LABEL);
}

static bool group_may_pair(const struct known_machine *m, const struct known_rule *rule,
                           const struct known_machine *other)
{
    return other && other != m && other->traits.should_run && rule_names_machine(rule, other);
}

// Ranks a machine that has the label which `m` must be with. The highest rank is the best.
static unsigned group_rank_partner(const struct placement *p, const struct known_machine *m,
                                   const struct known_machine *other)
{
    const struct known_host *own = group_host_of(p, m), *others = group_host_of(p, other);
    if (own && own == others)
        return 4;
    if (m->at && m->at == other->at)
        return 3;
    return !own != !others ? 2 : 1; // if only one of them has a host, the other can simply join it
}

// Returns the machine to which a rule ties `m`, or NULL. Any machine with the label meets a rule
// about a label, so only the nearest one counts.
static struct known_machine *group_find_partner(const struct placement *p,
                                                const struct known_machine *m,
                                                const struct known_rule *rule)
{
    struct known_machine *partner = NULL;
    unsigned best = 0;
    if (!group_rule_ties(rule))
        return NULL;
    if (rule->scope == PLACEMENT_MACHINE) {
        partner = placement_find_machine(p, placement_word_text(p, rule->value));
        return group_may_pair(m, rule, partner) ? partner : NULL;
    }
    for (unsigned i = 0; i < p->machine_count; i++) {
        struct known_machine *other = p->machines[i];
        const unsigned rank = group_may_pair(m, rule, other) ? group_rank_partner(p, m, other) : 0;
        if (rank > best) {
            best = rank;
            partner = other;
        }
    }
    return partner;
}

bool group_rule_is_open(const struct placement *p, const struct known_machine *m,
                        const struct known_rule *rule)
{
    if (rule->scope != PLACEMENT_LABEL)
        return false;
    const struct known_machine *partner = group_find_partner(p, m, rule);
    if (!partner || placement_destination(p, partner))
        return false;
    for (unsigned i = 0; i < p->machine_count; i++) {
        const struct known_machine *other = p->machines[i];
        if (group_may_pair(m, rule, other) && host_is_usable(other->at) && other->at != m->at)
            return true;
    }
    return false;
}

// ---- members ----

struct group_search {
    struct placement *p;
    struct known_machine *first, *last;
    bool is_extending; // machines without a host are added, too
    bool has_skipped;  // such a machine was found before that
};

static void group_add(struct group_search *search, struct known_machine *m)
{
    if (!m || m->is_collected)
        return;
    if (!search->is_extending && !m->host && !m->to) {
        search->has_skipped = true;
        return;
    }
    m->is_collected = true;
    m->is_optional = search->is_extending;
    m->next_in_group = NULL;
    search->last->next_in_group = m;
    search->last = m;
}

static void group_add_neighbours(struct group_search *search, const struct known_machine *m)
{
    struct placement *p = search->p;
    for (unsigned i = 0; i < m->rule_count; i++)
        if (m != search->first || !group_rule_is_open(p, m, &m->rules[i]))
            group_add(search, group_find_partner(p, m, &m->rules[i]));
    for (struct known_machine *other = placement_influential(p); other;
         other = other->next_influential) {
        for (unsigned i = 0; i < other->rule_count; i++) {
            const struct known_rule *rule = &other->rules[i];
            if (group_rule_ties(rule) && !other->is_collected && other->traits.should_run &&
                rule_names_machine(rule, m) &&
                (rule->scope == PLACEMENT_MACHINE || group_find_partner(p, other, rule) == m))
                group_add(search, other);
        }
    }
}

void group_collect(struct placement *p, struct known_machine *first)
{
    struct group_search search = {.p = p, .first = first, .last = first};
    first->is_collected = true;
    first->is_optional = false;
    first->next_in_group = NULL;
    for (const struct known_machine *m = first; m; m = m->next_in_group)
        group_add_neighbours(&search, m);
    search.is_extending = true;
    for (const struct known_machine *m = first; m && search.has_skipped; m = m->next_in_group)
        group_add_neighbours(&search, m);
    for (struct known_machine *m = first; m; m = m->next_in_group)
        m->is_collected = false;
}

bool placement_reserve_group(struct placement *p, const char *id,
                             const struct placement_decision *decision)
{
    struct known_machine *first = placement_find_machine(p, id);
    bool has_reserved = false;
    if (!decision->companions)
        return false;
    group_collect(p, first);
    for (const struct known_machine *m = first->next_in_group; m; m = m->next_in_group) {
        if (m->to || group_host_of(p, m) || (m->is_optional && decision->is_partial))
            continue;
        const char *host = m->host ? placement_word_text(p, m->host) : NULL;
        placement_set_machine_host(p, m->id, host, decision->host);
        has_reserved = true;
    }
    return has_reserved;
}

// ---- gathering ----

struct gathering {
    struct placement *p;
    uint64_t now_ms;
    struct placement_request *requests;
    unsigned count, limit;
};

// How much speaks for a host, because members are there already. A member whose last migration has
// failed or was canceled should stay. Between equals, `first` is the one that migrates.
static unsigned group_weigh_host(const struct known_machine *first, const struct known_host *h)
{
    unsigned weight = 0;
    for (const struct known_machine *m = first; m; m = m->next_in_group)
        if (m->at == h)
            weight += (m->traits.has_aborted ? WEIGHT_OF_STAYER : 1) + (m != first);
    return weight;
}

static bool group_host_is_better(const struct known_machine *first, const struct known_host *h,
                                 const struct known_host *best)
{
    const unsigned weight = group_weigh_host(first, h), best_weight = group_weigh_host(first, best);
    if (h->is_partial != best->is_partial)
        return !h->is_partial;
    if (weight != best_weight)
        return weight > best_weight;
    return h->fits != best->fits ? h->fits : h->score > best->score;
}

// Returns the host on which the group of a running machine should come together, or NULL.
static struct known_host *group_choose_host(struct placement *p, struct known_machine *first)
{
    struct known_host *best = NULL;
    decide_rate_hosts(p, first);
    for (unsigned i = 0; i < p->host_count; i++) {
        struct known_host *h = p->hosts[i];
        if (h->is_possible && (first->traits.runs || h == first->at) &&
            (!best || group_host_is_better(first, h, best)))
            best = h;
    }
    return best;
}

// Members on a drained or lost host are left to the drain and the failover.
static bool group_must_migrate(const struct placement *p, const struct known_machine *m,
                               const struct known_host *to)
{
    return host_is_usable(m->at) && group_host_of(p, m) != to &&
           !(m->is_optional && to->is_partial);
}

// Whether the machine has companions, and can go to this host with them.
static bool group_fits_on(struct placement *p, struct known_machine *m, const struct known_host *h)
{
    group_collect(p, m);
    if (!m->next_in_group)
        return false;
    decide_rate_hosts(p, m);
    return h->is_possible;
}

// Counts the collected members that wait for a host as bound for `to`. Otherwise two groups could
// both migrate to the same capacity, and back again.
static void group_claim_capacity(struct placement *p, const struct known_machine *first,
                                 const struct known_host *to)
{
    for (const struct known_machine *m = first; m; m = m->next_in_group)
        if (!m->host && !m->to)
            placement_set_machine_host(p, m->id, NULL, to->name);
}

// Requests the migrations that bring the group of `first` together. Returns whether there are any.
static bool group_gather(struct gathering *g, struct known_machine *first)
{
    const unsigned before = g->count;
    if (!host_is_usable(first->at) || placement_destination(g->p, first))
        return false;
    const struct known_host *to = group_choose_host(g->p, first);
    if (!to)
        return false;
    bool is_useful = !to->is_partial || !first->next_in_group;
    for (const struct known_machine *m = first; m; m = m->next_in_group) {
        const uint64_t failed_ms = m->traits.failed_request_ms;
        if (group_must_migrate(g->p, m, to) && failed_ms && failed_ms <= g->now_ms &&
            g->now_ms < failed_ms + GATHER_REST_MS)
            return false;
        is_useful |= !m->is_optional && group_host_of(g->p, m) != first->at;
    }
    for (struct known_machine *m = first; m && is_useful; m = m->next_in_group) {
        if (!group_must_migrate(g->p, m, to) || g->count == g->limit)
            continue;
        g->requests[g->count++] = (struct placement_request){m->id, to->name};
        m->requested_to = to->word;
        m->version = 0;
    }
    if (g->count > before && !to->is_partial)
        group_claim_capacity(g->p, first, to);
    return g->count > before;
}

// Returns the partner of a rule that isn't met, or is about to be broken; else NULL.
static struct known_machine *group_find_absent(const struct placement *p,
                                               const struct known_machine *m,
                                               const struct known_rule *rule)
{
    if (!group_rule_ties(rule))
        return NULL;
    const struct known_host *own = group_host_of(p, m);
    // This is the usual case, and much cheaper than a search for a label among all machines.
    for (const struct known_machine *other = own ? own->first_machine : NULL; other;
         other = other->next_on_host)
        if (group_may_pair(m, rule, other) && group_host_of(p, other) == own)
            return NULL;
    struct known_machine *partner = group_find_partner(p, m, rule);
    return partner && group_host_of(p, partner) != own ? partner : NULL;
}

unsigned placement_gather(struct placement *p, uint64_t now_ms, struct placement_request *requests,
                          unsigned limit)
{
    struct gathering g = {.p = p, .now_ms = now_ms, .requests = requests, .limit = limit};
    if (!placement_influential(p))
        return 0;
    struct known_machine *waiting = placement_link_machines(p);
    for (unsigned i = 0; waiting && i < p->machine_count; i++) {
        struct known_machine *m = p->machines[i];
        const struct known_host *to = m->host ? placement_destination(p, m) : NULL;
        if (to && group_fits_on(p, m, to) && !to->is_partial)
            group_claim_capacity(p, m, to);
    }
    for (struct known_machine *m = placement_influential(p); m && g.count < limit;
         m = m->next_influential) {
        for (unsigned i = 0; m->traits.should_run && i < m->rule_count; i++) {
            struct known_machine *partner = group_find_absent(p, m, &m->rules[i]);
            if (partner && !group_gather(&g, m))
                group_gather(&g, partner);
        }
    }
    for (; waiting; waiting = waiting->next_on_host)
        if (waiting->to)
            placement_move(p, waiting, NULL);
    return g.count;
}

// ---- violated rules ----

// Returns the name of the machine, host or host label with which a strict rule conflicts, or 0.
static word group_find_conflict(struct placement *p, struct known_machine *m,
                                const struct known_rule *rule)
{
    if (rule->scope >= PLACEMENT_HOST)
        return rule_names_host(rule, m->at) == rule->away ? rule->value : 0;
    for (const struct known_machine *other = m->at->first_machine; other && rule->away;
         other = other->next_on_host)
        if (group_may_pair(m, rule, other))
            return other->name;
    struct known_machine *partner = group_find_absent(p, m, rule);
    if (!partner || !host_is_usable(partner->at))
        return 0;
    const bool has_failed = m->traits.failed_request_ms || partner->traits.failed_request_ms;
    const bool can_gather = group_choose_host(p, m) || group_choose_host(p, partner);
    return can_gather && !has_failed ? 0 : partner->name;
}

// Returns the object of the first requirement that the machine violates on its host, or 0.
static word group_find_violation(struct placement *p, struct known_machine *m,
                                 const char **relation)
{
    word object = 0;
    *relation = "on";
    if (m->only_on && m->only_on != m->at->word)
        return m->only_on;
    *relation = "on a host with";
    const struct words pools = {m->pools.list, MIN(m->pools.count, m->traits.ruled_pools)};
    const struct words nets = {m->nets.list, MIN(m->nets.count, m->traits.ruled_nets)};
    if (!words_have_all(&m->host_labels, &m->at->labels, &object) ||
        !words_have_all(&pools, &m->at->pools, &object) ||
        !words_have_all(&nets, &m->at->nets, &object))
        return object;
    for (unsigned i = 0; i < m->rule_count && !object; i++) {
        *relation = m->rules[i].away ? "away from" : "with";
        object = m->rules[i].strict ? group_find_conflict(p, m, &m->rules[i]) : 0;
    }
    return object;
}

void placement_visit_violations(struct placement *p, const char *only,
                                placement_violation_visitor *visit, void *opaque)
{
    placement_link_machines(p);
    for (unsigned i = 0; i < p->machine_count; i++) {
        struct known_machine *m = p->machines[i];
        const char *relation;
        if (!m->traits.should_run || !host_is_usable(m->at))
            continue;
        const word object = group_find_violation(p, m, &relation);
        const char *name = placement_word_text(p, m->name);
        if (object && (!only || only == name || only == placement_word_text(p, object)))
            visit(opaque, name, relation, placement_word_text(p, object));
    }
}

// ---- members that wait for their turn to migrate ----

// Reserves its group's host for a machine on a drained host. Returns whether that host has
// capacity.
static bool group_reserve_for(struct placement *p, const struct known_machine *m)
{
    struct placement_decision decision;
    if (!m->at || !m->at->draining || m->to || group_host_of(p, m))
        return false;
    placement_decide(p, m->id, &decision);
    if (!decision.host)
        return false;
    placement_reserve_group(p, m->id, &decision);
    placement_set_machine_host(p, m->id, m->at->name, decision.host);
    return true;
}

bool placement_reserve_for_followers(struct placement *p)
{
    bool is_draining = false, has_reserved = false;
    for (unsigned i = 0; i < p->host_count; i++)
        is_draining |= p->hosts[i]->draining && p->hosts[i]->cpu_used;
    for (unsigned i = 0; i < p->machine_count; i++) {
        struct known_machine *m = p->machines[i];
        const struct known_host *to = m->at && !m->to ? placement_destination(p, m) : NULL;
        if (!to || !group_fits_on(p, m, to))
            continue;
        placement_set_machine_host(p, m->id, m->at->name, to->name);
        has_reserved = true;
    }
    if (!is_draining)
        return has_reserved;
    placement_link_machines(p);
    // A reservation changes the list of influential machines, so this visits all machines.
    for (unsigned i = 0; i < p->machine_count; i++) {
        const struct known_machine *m = p->machines[i];
        for (unsigned k = 0; m->traits.should_run && k < m->rule_count; k++) {
            const struct known_machine *partner = group_find_absent(p, m, &m->rules[k]);
            has_reserved |= partner && (group_reserve_for(p, m) || group_reserve_for(p, partner));
        }
    }
    return has_reserved;
}
