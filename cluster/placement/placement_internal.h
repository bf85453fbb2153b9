// The internal data of placement.
//
// Words (labels, pools, nets, names in rules) are interned: equal words have equal
// numbers, so a decision only compares numbers. The table is a hash table.
#pragma once

#include "cluster/placement/capacity.h"

typedef uint32_t word; // 0: none

struct words {
    word *list;
    unsigned count;
};

struct known_space {
    word pool;
    uint64_t bytes;
    uint64_t promised;  // for a host, during a decision: space reserved for incoming migrations
    uint64_t for_group; // the same for the machine's companions
};

struct spaces {
    struct known_space *list;
    unsigned count;
};

struct known_rule {
    enum placement_scope scope;
    bool away, strict;
    uint32_t weight;
    word value;
};

// What the members of a group would add to a host.
struct group_need {
    uint64_t cpus, memory; // CPUs in thousandths
};

struct known_host {
    char *name; // text of the word
    uint64_t version;
    word word;
    bool healthy, is_last_resort, draining;
    uint32_t cpus;
    uint64_t cpu_capacity, memory_capacity; // with overcommit; CPUs in thousandths
    uint64_t cpu_used, memory_used;         // by machines and reservations
    word cpu_id;
    struct placement_processor processor;
    struct words labels, pools, failed_pools, nets, proofs;
    struct spaces space;
    struct known_machine *first_machine; // see placement_link_machines()
    unsigned bound_migrations;           // machines migrating away that have a `source_bond`
    // For the current decision.
    uint32_t with_rules; // bits of the machine's strict rules that this host meets
    word away;           // the machine or host that excludes this host through a strict rule
    int64_t rule_score;
    const struct placement_claim *claimed; // the machine's claim that is already taken here
    word absent, misfit; // a companion that is tied to another host, and one that doesn't fit here
    struct group_need need, whole_need; // without and with the optional companions
    // Its outcome.
    bool is_possible, fits; // `fits`: not only as the last resort
    bool is_partial;        // as in struct placement_decision
    int64_t score;
};

struct known_machine {
    char *id;
    uint64_t version;
    word word;
    word host, migrating_to, only_on, disks_on, replica_on; // host names; the hosts needn't exist
    struct known_host *at, *to; // `host` and `migrating_to`; NULL if not found
    uint32_t cpus;
    uint64_t memory;
    word cpu_id;
    struct placement_processor processor;
    struct words labels, host_labels, pools, nets, near, avoided;
    struct spaces copies;
    word storage_on, tie; // these five are as in struct placement_storage
    struct words proofs[2];
    bool is_pinned, may_try;
    struct placement_claim *claims;
    unsigned claim_count;
    struct known_rule rules[PLACEMENT_RULES_LIMIT];
    unsigned rule_count;
    word name, requested_to;
    struct placement_traits traits;
    struct known_host *left; // the source of a migration that capacity_anticipate() has completed
    const char *source_bond; // why losing `left` during the migration would strand it, or NULL
    struct known_machine *next_influential, *next_on_host;
    // See group_collect().
    struct known_machine *next_in_group;
    bool is_collected, is_optional;
};

struct placement {
    uint32_t cpu_ratio;
    struct known_host **hosts; // in the order of their names
    unsigned host_count;
    size_t host_capacity;
    struct known_machine **machines; // in the order of their ids
    unsigned machine_count;
    size_t machine_capacity;
    // The list of placement_influential(), if it is known.
    struct known_machine *influential;
    bool knows_influential;
    // Words: texts by number, and an open-addressing hash table of numbers.
    char **texts;
    unsigned word_count, word_capacity;
    word *table;
    unsigned table_size;
};

struct known_machine *placement_find_machine(const struct placement *p, const char *id);
// Returns the head of the list of machines that affect a machine without rules or claims, other
// than by using resources: machines with rules, and migrating machines. The list is sorted by id.
struct known_machine *placement_influential(struct placement *p);
// Links the machines that should run to their hosts. Returns the list of those without a host.
struct known_machine *placement_link_machines(struct placement *p);
const char *placement_word_text(const struct placement *p, word w);
bool words_have(const struct words *words, word w);
bool words_have_all(const struct words *wanted, const struct words *there, word *lacking);
struct known_space *spaces_find(const struct spaces *spaces, word pool); // NULL: none
struct known_host *placement_find_host(const struct placement *p, word name);
struct known_host *placement_find_host_named(const struct placement *p, const char *name);
unsigned placement_host_index(const struct placement *p, const struct known_host *h);
unsigned placement_machine_index(const struct placement *p, const struct known_machine *m);
// Returns the target of the machine's migration if that is under way or requested, else NULL.
struct known_host *placement_destination(const struct placement *p, const struct known_machine *m);
// Puts the machine on a host, or on none, and ends its migration.
void placement_move(struct placement *p, struct known_machine *m, struct known_host *host);
// The same, and its local disks follow.
void placement_migrate(struct placement *p, struct known_machine *m, struct known_host *host);

static inline bool host_is_usable(const struct known_host *h)
{
    return h && h->healthy && !h->draining;
}

static inline bool rule_names_machine(const struct known_rule *rule, const struct known_machine *m)
{
    if (rule->scope == PLACEMENT_MACHINE)
        return rule->value == m->word;
    return rule->scope == PLACEMENT_LABEL && words_have(&m->labels, rule->value);
}

static inline bool rule_names_host(const struct known_rule *rule, const struct known_host *h)
{
    return rule->scope == PLACEMENT_HOST ? h->word == rule->value
                                         : words_have(&h->labels, rule->value);
}

// Links the machine's companions to it by `next_in_group`, until the next call or decision. The
// last ones are optional: they have no host, or are only tied to the machine through such members.
// The machine breaks no rule if it goes to a host without them.
void group_collect(struct placement *p, struct known_machine *first);
// Returns the usable host on which a machine is or is about to be, or NULL if it needs one.
struct known_host *group_host_of(const struct placement *p, const struct known_machine *m);
// Whether a strict rule to be with a label can be met on another host, so that the machine needn't
// take a partner along.
bool group_rule_is_open(const struct placement *p, const struct known_machine *m,
                        const struct known_rule *rule);
// Collects the machine's group, and sets the outcome in each host, also in the machine's own.
void decide_rate_hosts(struct placement *p, struct known_machine *m);

// Whether at least `count` hosts pass all filters but rules and claims, and have the machine's
// pools in working order. The machine has no host, and no disks to copy.
bool placement_has_hosts(const struct placement *p, const struct known_machine *m, unsigned count);

// Like capacity_simulate_losses(), for these hosts.
int capacity_simulate_losses_of(struct placement *p, struct known_host *const *hosts,
                                unsigned count,
                                void (*visit)(void *opaque, const struct capacity_loss *loss),
                                void *opaque);
// Sums up the machines that losses would leave without a place, although they aren't bound.
struct capacity_tally {
    unsigned unplaced;
    bool lacks_capacity;
    char example[CAPACITY_REASON_SIZE];
};
void capacity_tally_loss(void *tally, const struct capacity_loss *loss);
