// Filters, scores and their explanation.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text/phrases.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "cluster/placement/placement_internal.h"

enum { SCORE_UNIT = 1000, SCORE_NEAR = SCORE_UNIT / 4, SCORE_RETURN = 1000 * SCORE_UNIT };

// ---- rules ----

// Applies one rule to a host. `other` is the machine or host that the rule is about, and `bit`
// identifies the rule, or is 0 if it belongs to another machine.
static void apply_rule(struct known_host *h, const struct known_rule *rule, uint32_t bit,
                       word other)
{
    if (!rule->strict)
        h->rule_score += rule->away ? -(int64_t)rule->weight : (int64_t)rule->weight;
    else if (rule->away)
        h->away = other;
    else
        h->with_rules |= bit;
}

// Returns a claim of `m` that overlaps one of the other machine's, or NULL.
static const struct placement_claim *decide_find_overlap(const struct known_machine *m,
                                                         const struct known_machine *other)
{
    for (unsigned i = 0; i < m->claim_count; i++) {
        for (unsigned k = 0; k < other->claim_count; k++) {
            const struct placement_claim *a = &m->claims[i], *b = &other->claims[k];
            if (a->kind == b->kind && port_forward_overlaps(&a->at, &b->at))
                return a;
        }
    }
    return NULL;
}

static bool decide_keeps_away(const struct known_machine *m, const struct known_machine *other)
{
    for (unsigned i = 0; i < m->rule_count; i++)
        if (m->rules[i].strict && m->rules[i].away && rule_names_machine(&m->rules[i], other))
            return true;
    return false;
}

static bool decide_exclude_each_other(const struct known_machine *a, const struct known_machine *b)
{
    return decide_keeps_away(a, b) || decide_keeps_away(b, a) || decide_find_overlap(a, b);
}

// Applies the rules and claims between `m` and `other` to the host of `other`.
static void decide_apply_machine(const struct known_machine *m, const struct known_machine *other,
                                 struct known_host *h)
{
    h->claimed = h->claimed ?: decide_find_overlap(m, other);
    for (unsigned i = 0; i < m->rule_count; i++)
        if (rule_names_machine(&m->rules[i], other))
            apply_rule(h, &m->rules[i], 1u << i, other->word);
    for (unsigned i = 0; i < other->rule_count; i++)
        if (rule_names_machine(&other->rules[i], m))
            apply_rule(h, &other->rules[i], 0, other->word);
}

struct question {
    const struct known_machine *machine;
    uint32_t with; // bits of the strict rules that a host must meet, apart from the group
    unsigned companions;
};

static void clear_hosts(struct placement *p)
{
    for (unsigned i = 0; i < p->host_count; i++) {
        p->hosts[i]->with_rules = 0;
        p->hosts[i]->away = 0;
        p->hosts[i]->claimed = NULL;
        p->hosts[i]->rule_score = 0;
        for (unsigned k = 0; k < p->hosts[i]->space.count; k++)
            p->hosts[i]->space.list[k].promised = 0;
    }
}

// Reserves the space that the machine is about to fill with copies of its disks.
static void promise_space(const struct known_machine *m)
{
    for (unsigned i = 0; m->to && i < m->copies.count; i++) {
        struct known_space *space = spaces_find(&m->to->space, m->copies.list[i].pool);
        if (space)
            space->promised += m->copies.list[i].bytes;
    }
}

static void decide_consider(const struct placement *p, const struct known_machine *m,
                            const struct known_machine *other)
{
    if (other == m)
        return;
    promise_space(other);
    if (other->at)
        decide_apply_machine(m, other, other->at);
    if (other->to)
        decide_apply_machine(m, other, other->to);
    // Running `m` where the other machine's replica is would block that machine's failover.
    if (other->replica_on && decide_exclude_each_other(m, other)) {
        struct known_host *h = placement_find_host(p, other->replica_on);
        if (h)
            h->rule_score--;
    }
}

// Visits the other machines that matter once, and stores the effect of the rules in each host.
static struct question decide_apply_rules(struct placement *p, const struct known_machine *m)
{
    struct question q = {.machine = m};
    clear_hosts(p);
    for (unsigned i = 0; i < m->rule_count; i++) {
        const struct known_rule *rule = &m->rules[i];
        if (rule->scope != PLACEMENT_HOST && rule->scope != PLACEMENT_HOST_LABEL)
            continue;
        if (rule->strict && !rule->away)
            q.with |= 1u << i;
        for (unsigned k = 0; k < p->host_count; k++)
            if (rule_names_host(rule, p->hosts[k]))
                apply_rule(p->hosts[k], rule, 1u << i, rule->value);
    }
    if (m->rule_count || m->claim_count) {
        for (unsigned i = 0; i < p->machine_count; i++)
            decide_consider(p, m, p->machines[i]);
    } else {
        for (const struct known_machine *other = placement_influential(p); other;
             other = other->next_influential)
            decide_consider(p, m, other);
    }
    return q;
}

// ---- filters ----

bool words_have_all(const struct words *wanted, const struct words *there, word *lacking)
{
    for (unsigned i = 0; i < wanted->count; i++) {
        if (words_have(there, wanted->list[i]))
            continue;
        *lacking = wanted->list[i];
        return false;
    }
    return true;
}

// Computes what is free for this machine. On its own host its share counts as free.
static void find_free(const struct known_host *h, const struct known_machine *m, uint64_t *cpus,
                      uint64_t *memory)
{
    bool here = m->at == h || m->to == h;
    uint64_t cpu_used = h->cpu_used - (here ? (uint64_t)m->cpus * 1000 : 0);
    uint64_t memory_used = h->memory_used - (here ? m->memory : 0);
    *cpus = h->cpu_capacity > cpu_used ? h->cpu_capacity - cpu_used : 0;
    *memory = h->memory_capacity > memory_used ? h->memory_capacity - memory_used : 0;
}

static uint64_t find_free_space(const struct known_space *space)
{
    const uint64_t taken = space->promised + space->for_group;
    return space->bytes > taken ? space->bytes - taken : 0;
}

// Disks that only another host has must be copied here.
static enum placement_reason decide_check_disks(const struct known_host *h,
                                                const struct known_machine *m, word *lacking)
{
    if (!m->disks_on || m->disks_on == h->word)
        return PLACEMENT_FITS;
    for (unsigned i = 0; i < m->copies.count; i++) {
        const struct known_space *space = spaces_find(&h->space, m->copies.list[i].pool);
        *lacking = m->copies.list[i].pool;
        if (!space)
            return PLACEMENT_DISKS;
        if (find_free_space(space) < m->copies.list[i].bytes)
            return PLACEMENT_SPACE;
    }
    *lacking = 0;
    return m->copies.count ? PLACEMENT_FITS : PLACEMENT_DISKS;
}

static bool decide_has_storage(const struct known_host *h, const struct known_machine *m)
{
    word lacking;
    for (unsigned i = 0; i < 2 && !m->is_pinned; i++)
        if (m->proofs[i].count && words_have_all(&m->proofs[i], &h->proofs, &lacking))
            return true;
    return !m->storage_on || m->storage_on == h->word;
}

static enum placement_reason decide_check_capacity(const struct known_host *h,
                                                   const struct question *q)
{
    const struct known_machine *m = q->machine;
    uint64_t cpus, memory;
    find_free(h, m, &cpus, &memory);
    if ((uint64_t)m->cpus * 1000 > cpus)
        return PLACEMENT_CPUS;
    if (m->memory > memory)
        return PLACEMENT_MEMORY;
    // vCPUs of one machine that share a CPU would wait for each other, so overcommit doesn't help
    // here.
    return m->cpus > h->cpus ? PLACEMENT_CPUS : PLACEMENT_FITS;
}

static bool decide_group_fits(const struct known_host *h, const struct known_machine *m,
                              const struct group_need *need)
{
    uint64_t cpus, memory;
    find_free(h, m, &cpus, &memory);
    return (uint64_t)m->cpus * 1000 + need->cpus <= cpus && m->memory + need->memory <= memory;
}

// Unlike other CPU features, nesting is usually missing because of a KVM module parameter.
static bool decide_lacks_nesting(const struct known_host *h, const struct known_machine *m)
{
    const struct cpu_feature *missing =
        cpu_profile_missing_feature(&m->processor.profile, &h->processor.profile);
    return !h->processor.lacks_kvm && missing && strcmp(missing->name, CPU_FEATURE_NESTED) == 0;
}

// The cheap checks come first. *lacking is set to the missing word, for the explanation.
static enum placement_reason decide_check_host(const struct known_host *h, const struct question *q,
                                               word *lacking)
{
    const struct known_machine *m = q->machine;
    *lacking = 0;
    if (!h->healthy)
        return PLACEMENT_UNHEALTHY;
    if (h->draining)
        return PLACEMENT_DRAINING;
    if (m->only_on && m->only_on != h->word)
        return PLACEMENT_OTHER_HOST;
    if (!words_have_all(&m->host_labels, &h->labels, lacking))
        return PLACEMENT_LABELS;
    if (!words_have_all(&m->pools, &h->pools, lacking))
        return PLACEMENT_POOLS;
    if (!words_have_all(&m->nets, &h->nets, lacking))
        return PLACEMENT_NETS;
    if (m->storage_on && !(m->may_try && m->at) && !decide_has_storage(h, m))
        return m->is_pinned ? PLACEMENT_PINNED : PLACEMENT_STORAGE;
    enum placement_reason reason = decide_check_disks(h, m, lacking);
    if (reason != PLACEMENT_FITS)
        return reason;
    if (h->processor.lacks_kvm || (m->cpu_id && m->cpu_id != h->cpu_id) ||
        cpu_profile_compare(&m->processor.profile, &h->processor.profile) != CPU_FITS)
        return decide_lacks_nesting(h, m) ? PLACEMENT_NESTING : PLACEMENT_CPU_MODEL;
    return decide_check_capacity(h, q);
}

static enum placement_reason decide_check_alone(const struct known_host *h,
                                                const struct question *q, word *lacking)
{
    const enum placement_reason reason = decide_check_host(h, q, lacking);
    if (reason != PLACEMENT_FITS)
        return reason;
    if (h->claimed)
        return PLACEMENT_CLAIMED;
    if (h->away)
        return PLACEMENT_AWAY;
    return (h->with_rules & q->with) == q->with ? PLACEMENT_FITS : PLACEMENT_WITH;
}

static enum placement_reason filter(const struct known_host *h, const struct question *q,
                                    word *lacking)
{
    const enum placement_reason reason = decide_check_alone(h, q, lacking);
    if (reason != PLACEMENT_FITS || !q->companions)
        return reason;
    if (h->absent)
        return PLACEMENT_WITH;
    return h->misfit || !decide_group_fits(h, q->machine, &h->need) ? PLACEMENT_COMPANIONS
                                                                    : PLACEMENT_FITS;
}

// ---- groups ----

// Whether a companion can't share any host with an earlier member of its group.
static bool decide_has_conflict(const struct known_machine *first, const struct known_machine *m)
{
    for (const struct known_machine *other = first; other != m; other = other->next_in_group)
        if (decide_exclude_each_other(m, other))
            return true;
    return false;
}

// Returns the only host that a companion leaves to the machine `first`, or NULL if the companion
// will follow. A machine that needs a host joins its companions. Only one that could stay where it
// is takes them along.
static const struct known_host *decide_find_anchor(const struct placement *p,
                                                   const struct known_machine *first,
                                                   const struct known_machine *companion)
{
    if (host_is_usable(companion->to))
        return companion->to;
    if (!first->traits.should_run || !host_is_usable(first->at))
        return host_is_usable(companion->at) ? companion->at : NULL;
    return companion->traits.runs && !placement_destination(p, companion)
               ? NULL
               : group_host_of(p, companion);
}

static void decide_add_need(struct known_host *h, const struct known_machine *companion)
{
    h->whole_need.cpus += (uint64_t)companion->cpus * 1000;
    h->whole_need.memory += companion->memory;
    if (companion->is_optional)
        return;
    h->need = h->whole_need;
    for (unsigned i = 0; i < companion->copies.count; i++) {
        struct known_space *space = spaces_find(&h->space, companion->copies.list[i].pool);
        if (space)
            space->for_group += companion->copies.list[i].bytes;
    }
}

// Notes in each host what it would mean for this companion.
static void decide_add_companion(struct placement *p, const struct known_machine *first,
                                 const struct known_machine *companion)
{
    const struct known_host *anchor = decide_find_anchor(p, first, companion);
    const bool has_conflict = decide_has_conflict(first, companion);
    const bool has_arrived = anchor && (anchor == companion->at || anchor == companion->to);
    const struct question q = has_arrived ? (struct question){0} : decide_apply_rules(p, companion);
    word lacking;
    for (unsigned i = 0; i < p->host_count; i++) {
        struct known_host *h = p->hosts[i];
        const bool is_absent = anchor && anchor != h;
        if (!is_absent && (has_arrived || h == companion->at || h == companion->to))
            continue;
        const bool fits =
            !is_absent && !has_conflict && decide_check_alone(h, &q, &lacking) == PLACEMENT_FITS;
        if (fits)
            decide_add_need(h, companion);
        else if (companion->is_optional)
            h->is_partial = true;
        else if (is_absent && !h->absent)
            h->absent = companion->word;
        else if (!is_absent)
            h->misfit = companion->word;
    }
}

// Stores in each host what the machine's rules and its group mean for that host.
static struct question decide_prepare(struct placement *p, struct known_machine *m)
{
    unsigned companions = 0;
    for (unsigned i = 0; i < p->host_count; i++) {
        struct known_host *h = p->hosts[i];
        h->absent = h->misfit = 0;
        h->need = h->whole_need = (struct group_need){0};
        h->is_partial = false;
        for (unsigned k = 0; k < h->space.count; k++)
            h->space.list[k].for_group = 0;
    }
    group_collect(p, m);
    for (const struct known_machine *other = m->next_in_group; other;
         other = other->next_in_group) {
        decide_add_companion(p, m, other);
        companions++;
    }
    for (unsigned i = 0; companions && i < p->host_count; i++)
        p->hosts[i]->is_partial |= !decide_group_fits(p->hosts[i], m, &p->hosts[i]->whole_need);
    struct question q = decide_apply_rules(p, m);
    q.companions = companions;
    for (unsigned i = 0; i < m->rule_count; i++)
        if (group_rule_is_open(p, m, &m->rules[i]))
            q.with |= 1u << i;
    return q;
}

// ---- scores ----

static int64_t share(uint64_t used, uint64_t capacity)
{
    return capacity ? (int64_t)((unsigned __int128)used * SCORE_UNIT / capacity) : SCORE_UNIT;
}

// Scores the host's utilization with the machine, in thousandths. Imbalance is penalized, because
// once one resource is exhausted, the rest of the other can't be used.
static int64_t decide_score_load(const struct known_host *h, const struct known_machine *m)
{
    const bool here = m->at == h || m->to == h;
    const uint64_t cpu_used = h->cpu_used + (here ? 0 : (uint64_t)m->cpus * 1000);
    const uint64_t memory_used = h->memory_used + (here ? 0 : m->memory);
    const int64_t cpus = share(cpu_used, h->cpu_capacity);
    const int64_t memory = share(memory_used, h->memory_capacity);
    const int64_t imbalance = llabs(cpus - memory) / 4;
    return SCORE_UNIT - (cpus > memory ? cpus : memory) - imbalance;
}

static int64_t add_up(const struct known_host *h, const struct known_machine *m,
                      struct placement_verdict *s)
{
    s->load = decide_score_load(h, m);
    s->rules = h->rule_score * SCORE_UNIT;
    const int64_t near = m->traits.returns ? SCORE_RETURN : SCORE_NEAR;
    s->near = words_have(&m->near, h->word) ? near : 0;
    return s->load + s->rules + s->near;
}

// ---- decisions ----

// Why the machine may fail on a host that fits. A host with a lesser doubt wins over any score.
enum doubt { DOUBT_NONE, DOUBT_HOST, DOUBT_PARTIAL, DOUBT_POOL, DOUBT_FILES, DOUBT_HAS_FAILED };

static enum doubt decide_doubt(const struct known_host *h, const struct known_machine *m)
{
    if (words_have(&m->avoided, h->word))
        return DOUBT_HAS_FAILED;
    if (m->may_try && !m->is_pinned && !decide_has_storage(h, m))
        return DOUBT_FILES;
    for (unsigned i = 0; i < h->failed_pools.count; i++)
        if (words_have(&m->pools, h->failed_pools.list[i]))
            return DOUBT_POOL;
    if (h->is_partial)
        return DOUBT_PARTIAL;
    return h->is_last_resort ? DOUBT_HOST : DOUBT_NONE;
}

static void decide_choose(struct placement *p, const struct question *q,
                          const struct known_host *except, struct placement_decision *d)
{
    struct placement_verdict parts;
    word lacking;
    enum doubt least = DOUBT_NONE;
    d->hosts = p->host_count;
    d->companions = q->companions;
    for (unsigned i = 0; i < p->host_count; i++) {
        struct known_host *h = p->hosts[i];
        enum placement_reason reason =
            except && h == except ? PLACEMENT_OTHER_HOST : filter(h, q, &lacking);
        d->rejected[reason]++;
        h->fits = false;
        h->is_possible = reason == PLACEMENT_FITS;
        if (!h->is_possible)
            continue;
        h->score = add_up(h, q->machine, &parts);
        const enum doubt doubt = decide_doubt(h, q->machine);
        h->fits = doubt == DOUBT_NONE;
        // Among equal hosts the first name wins.
        if (d->host && (doubt == least ? h->score <= d->score : doubt > least))
            continue;
        least = doubt;
        d->is_last_resort = doubt != DOUBT_NONE;
        d->host = h->name;
        d->is_partial = h->is_partial;
        d->score = h->score;
    }
}

void decide_rate_hosts(struct placement *p, struct known_machine *m)
{
    const struct question q = decide_prepare(p, m);
    decide_choose(p, &q, NULL, &(struct placement_decision){0});
}

int placement_decide(struct placement *p, const char *id, struct placement_decision *decision)
{
    struct known_machine *m = placement_find_machine(p, id);
    *decision = (struct placement_decision){0};
    if (!m)
        return -ENOENT;
    const struct question q = decide_prepare(p, m);
    decide_choose(p, &q, m->at, decision);
    return 0;
}

bool placement_has_hosts(const struct placement *p, const struct known_machine *m, unsigned count)
{
    const struct question q = {.machine = m};
    word lacking;
    for (unsigned i = 0; count && count <= p->host_count - i; i++)
        count -= decide_check_host(p->hosts[i], &q, &lacking) == PLACEMENT_FITS &&
                 decide_doubt(p->hosts[i], m) < DOUBT_POOL;
    return !count;
}

// ---- explanations ----

static const struct {
    const char *name, *of_many, *of_one; // `of_one` is NULL if it equals `of_many`
} reasons[PLACEMENT_REASONS] = {
    [PLACEMENT_FITS] = {"fits", "fit", "fits"},
    [PLACEMENT_UNHEALTHY] = {"unhealthy", "aren't responding", "isn't responding"},
    [PLACEMENT_DRAINING] = {"draining", "are draining", "is draining"},
    [PLACEMENT_OTHER_HOST] = {"other-host", "are excluded because the machine is pinned",
                              "already has the machine or is excluded by pinning"},
    [PLACEMENT_LABELS] = {"labels", "are missing a label", "is missing a label"},
    [PLACEMENT_POOLS] = {"pools", "are " PHRASE_MISSING_POOL, "is " PHRASE_MISSING_POOL},
    [PLACEMENT_DISKS] = {"disks", "can't access the machine's disks", NULL},
    // 0.4.0 looks for "proved to share" in a pending machine's reason.
    [PLACEMENT_STORAGE] = {"storage", "haven't been proved to share the disks' storage",
                           "hasn't been proved to share the disks' storage"},
    [PLACEMENT_PINNED] =
        {"pinned", "may be missing a file or NIC that pins the machine (see `ferry vm explain`)",
         NULL},
    [PLACEMENT_SPACE] = {"space", "have too little disk space", "has too little disk space"},
    [PLACEMENT_NETS] = {"nets", "are missing a network", "is missing a network"},
    [PLACEMENT_CPU_MODEL] = {"cpu-model", "have an incompatible CPU or no KVM",
                             "has an incompatible CPU or no KVM"},
    [PLACEMENT_NESTING] = {"nesting", "don't allow nested virtualization (see `ferry doctor`)",
                           "doesn't allow nested virtualization (see `ferry doctor`)"},
    [PLACEMENT_CPUS] = {"cpus", "have too few CPUs", "has too few CPUs"},
    [PLACEMENT_MEMORY] = {"memory", "have too little memory", "has too little memory"},
    [PLACEMENT_CLAIMED] = {"in-use", "already run a machine with the same port or tap",
                           "already runs a machine with the same port or tap"},
    [PLACEMENT_COMPANIONS] = {"companions", "can't fit the machine's whole group", NULL},
    [PLACEMENT_AWAY] = {"away", "are excluded by a rule", "is excluded by a rule"},
    [PLACEMENT_WITH] = {"with", "don't satisfy a \"with\" rule", "doesn't satisfy a \"with\" rule"},
};

const char *placement_reason_name(enum placement_reason reason)
{
    return reasons[reason].name;
}

char *placement_summary(const struct placement_decision *d, char *out, size_t size)
{
    char why[PLACEMENT_REASON_SIZE] = "";
    for (unsigned i = PLACEMENT_UNHEALTHY; i < PLACEMENT_REASONS; i++) {
        const bool is_one = d->rejected[i] == 1;
        if (d->rejected[i])
            text_list_add(why, sizeof(why), "; ", "%u host%s %s", d->rejected[i], is_one ? "" : "s",
                          is_one && reasons[i].of_one ? reasons[i].of_one : reasons[i].of_many);
    }
    if (d->host)
        snprintf(out, size, "best host: %s", d->host);
    else
        snprintf(out, size, PHRASE_NO_HOST ": %s", d->hosts ? why : "the cluster has no hosts");
    return out;
}

static void explain_capacity(const struct placement *p, const struct known_host *h,
                             const struct question *q, enum placement_reason reason, char *out,
                             size_t size)
{
    char wanted[32], free_text[32], all[32];
    uint64_t cpus, memory;
    find_free(h, q->machine, &cpus, &memory);
    if (reason == PLACEMENT_CPUS && q->machine->cpus > h->cpus) {
        snprintf(out, size, "not enough CPUs: needs %u, host has %u", q->machine->cpus, h->cpus);
    } else if (reason == PLACEMENT_CPUS) {
        snprintf(out, size, "not enough CPUs: needs %u, %" PRIu64 ".%03u of %" PRIu64 " free",
                 q->machine->cpus, cpus / 1000, (unsigned)(cpus % 1000), h->cpu_capacity / 1000);
    } else if (reason == PLACEMENT_MEMORY) {
        snprintf(out, size, "not enough memory: needs %s, %s of %s free",
                 units_format_size(q->machine->memory, wanted, sizeof(wanted)),
                 units_format_size(memory, free_text, sizeof(free_text)),
                 units_format_size(h->memory_capacity, all, sizeof(all)));
    } else if (h->misfit) {
        snprintf(out, size, "must run with %s, which doesn't fit here",
                 placement_word_text(p, h->misfit));
    } else {
        snprintf(out, size,
                 "can't fit the machine's whole group: needs %" PRIu64 " CPUs and %s in total",
                 q->machine->cpus + h->need.cpus / 1000,
                 units_format_size(q->machine->memory + h->need.memory, wanted, sizeof(wanted)));
    }
}

static void explain_disks(const struct placement *p, const struct known_host *h,
                          const struct known_machine *m, word pool, char *out, size_t size)
{
    const char *from = placement_word_text(p, m->disks_on), *name = placement_word_text(p, pool);
    const struct known_space *space = pool ? spaces_find(&h->space, pool) : NULL;
    char wanted[32], free_text[32];
    if (space)
        snprintf(out, size, "not enough disk space: needs %s in pool '%s', %s free",
                 units_format_size(spaces_find(&m->copies, pool)->bytes, wanted, sizeof(wanted)),
                 name, units_format_size(find_free_space(space), free_text, sizeof(free_text)));
    else if (pool)
        snprintf(out, size,
                 "its disks are on %s and can't be copied to pool '%s', which isn't a local "
                 "directory on this host",
                 from, name);
    else
        snprintf(out, size, "its disks are only on %s and can't be copied right now", from);
}

static void explain_cpu(const struct known_host *h, const struct known_machine *m, char *out,
                        size_t size)
{
    const struct cpu_profile *needs = &m->processor.profile, *has = &h->processor.profile;
    if (h->processor.lacks_kvm) {
        snprintf(out, size,
                 "KVM was unavailable when ferryd started. Run `ferry doctor` on that host");
        return;
    }
    switch (cpu_profile_compare(needs, has)) {
    case CPU_OTHER_VENDOR:
        snprintf(out, size, "its CPU vendor is %s, but the machine requires %s", has->vendor,
                 needs->vendor);
        break;
    case CPU_LACKS_FEATURE:
        snprintf(out, size, "its CPU doesn't support '%s'",
                 cpu_profile_missing_feature(needs, has)->name);
        break;
    case CPU_NARROW_ADDRESSES:
        snprintf(out, size,
                 "its CPU supports %u physical address bits, but the machine requires %u",
                 has->address_bits, needs->address_bits);
        break;
    case CPU_OTHER_FREQUENCY:
        snprintf(out, size, "its CPU can't scale its TSC from %u kHz to the machine's %u kHz",
                 has->tsc_khz, needs->tsc_khz);
        break;
    case CPU_FITS:
        snprintf(out, size, "its CPU differs from the one the machine was started on");
        break;
    }
}

static void explain_rejection(const struct placement *p, const struct known_host *h,
                              const struct question *q, enum placement_reason reason, word lacking,
                              char *out, size_t size)
{
    const uint32_t unmet = q->with & ~h->with_rules;
    switch (reason) {
    case PLACEMENT_LABELS:
    case PLACEMENT_POOLS:
    case PLACEMENT_NETS:
        snprintf(out, size, "the host has no %s '%s'",
                 reason == PLACEMENT_LABELS  ? "label"
                 : reason == PLACEMENT_POOLS ? "pool"
                                             : "network",
                 placement_word_text(p, lacking));
        break;
    case PLACEMENT_DISKS:
    case PLACEMENT_SPACE:
        explain_disks(p, h, q->machine, lacking, out, size);
        break;
    case PLACEMENT_PINNED:
        snprintf(
            out, size,
            "it is pinned: %.120s (to use a copy: `ferry set --host`, then `ferry start --force`)",
            placement_word_text(p, q->machine->tie));
        break;
    case PLACEMENT_STORAGE:
        snprintf(out, size,
                 "not verified to share the disks' storage with %s (see `ferry cluster storage`)",
                 placement_word_text(p, q->machine->storage_on));
        break;
    case PLACEMENT_CPU_MODEL:
        explain_cpu(h, q->machine, out, size);
        break;
    case PLACEMENT_CPUS:
    case PLACEMENT_MEMORY:
    case PLACEMENT_COMPANIONS:
        explain_capacity(p, h, q, reason, out, size);
        break;
    case PLACEMENT_CLAIMED:
        if (h->claimed->kind == CLAIM_TAP)
            snprintf(out, size, "tap '%s' is in use by another machine", h->claimed->at.interface);
        else if (h->claimed->at.first == h->claimed->at.last)
            snprintf(out, size, "port %u is in use by another machine", h->claimed->at.first);
        else
            snprintf(out, size, "a port in the range %u-%u is in use by another machine",
                     h->claimed->at.first, h->claimed->at.last);
        break;
    case PLACEMENT_AWAY:
        snprintf(out, size, "must be kept away from %s", placement_word_text(p, h->away));
        break;
    case PLACEMENT_WITH:
        lacking = unmet ? q->machine->rules[__builtin_ctz(unmet)].value : h->absent;
        snprintf(out, size, "must run with %s, which isn't here", placement_word_text(p, lacking));
        break;
    case PLACEMENT_OTHER_HOST:
        if (q->machine->at == h)
            snprintf(out, size, "already on this host");
        else
            snprintf(out, size, "can only run on %s", placement_word_text(p, q->machine->only_on));
        break;
    default:
        snprintf(out, size, "the host %s", reasons[reason].of_one);
    }
}

static void decide_judge(const struct placement *p, const struct known_machine *m,
                         const struct question *q, const struct known_host *h,
                         struct placement_verdict *v)
{
    word lacking = 0;
    *v = (struct placement_verdict){
        .host = h->name, .reason = h == m->at ? PLACEMENT_OTHER_HOST : filter(h, q, &lacking)};
    if (v->reason != PLACEMENT_FITS) {
        explain_rejection(p, h, q, v->reason, lacking, v->text, sizeof(v->text));
        return;
    }
    v->score = add_up(h, m, v);
    static const char *const doubts[] = {
        [DOUBT_NONE] = "",
        [DOUBT_HOST] = ", but only as a last resort: the host is degraded",
        [DOUBT_PARTIAL] = ", but only as a last resort: its whole group doesn't fit",
        [DOUBT_POOL] = ", but only as a last resort: a pool there is failing or full",
        [DOUBT_FILES] = ", but only as a last resort: it may not have the same disks",
        [DOUBT_HAS_FAILED] = ", but only as a last resort: the machine failed there before",
    };
    snprintf(v->text, sizeof(v->text),
             "fits: %" PRId64 " (load %" PRId64 ", rules %" PRId64 ", near %" PRId64 ")%s",
             v->score, v->load, v->rules, v->near, doubts[decide_doubt(h, m)]);
}

int placement_explain(struct placement *p, const char *id,
                      int (*visit)(void *opaque, const struct placement_verdict *verdict),
                      void *opaque)
{
    struct known_machine *m = placement_find_machine(p, id);
    if (!m)
        return -ENOENT;
    const struct question q = decide_prepare(p, m);
    int rc = 0;
    for (unsigned i = 0; i < p->host_count && rc == 0; i++) {
        struct placement_verdict v;
        decide_judge(p, m, &q, p->hosts[i], &v);
        rc = visit(opaque, &v);
    }
    return rc;
}

int placement_explain_host(struct placement *p, const char *id, const char *host,
                           struct placement_verdict *verdict)
{
    struct known_machine *m = placement_find_machine(p, id);
    const struct known_host *h = placement_find_host_named(p, host);
    if (!m || !h)
        return -ENOENT;
    const struct question q = decide_prepare(p, m);
    decide_judge(p, m, &q, h, verdict);
    return 0;
}
