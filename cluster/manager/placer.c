#include "cluster/manager/placer.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/array.h"
#include "base/json_fields.h"
#include "cluster/manager/restart.h"
#include "cluster/records/constraints.h"
#include "cluster/records/host_health.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/usage.h"
#include "cluster/records/whereabouts.h"

// A version is a hash of the revisions of all records from which a host or machine is made.
// `number` may equal `version`, if a machine depends on one host in two ways. They must not cancel.
static uint64_t version_add(uint64_t version, uint64_t number)
{
    const uint64_t factor = UINT64_C(0x9e3779b97f4a7c15);
    version = (version * factor + number) * factor;
    return (version ^ version >> 32) + 1;
}

static uint64_t placer_host_version(const struct record_view *view, const struct host_entry *host)
{
    // Revisions restart in a new generation.
    uint64_t version = version_add(0, view->settings.generation);
    return host ? version_add(version_add(version, host->host.mod), host->status.mod) : version;
}

static uint64_t placer_machine_version(const struct record_view *view,
                                       const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const char *holder = whereabouts_holder(owner);
    uint64_t version = placer_host_version(view, record_view_host(view, owner->host));
    version = version_add(version, placer_host_version(view, record_view_host(view, holder)));
    version = version_add(version_add(version, entry->machine.mod), entry->tombstone.mod);
    version = version_add(version, view->settings.keep_spare_capacity);
    // During a manager step, the view shows a new epoch before the record has a new revision.
    return version_add(version_add(version, owner->mod), owner->epoch);
}

static uint32_t placer_number_of(const json_t *facts, const char *key)
{
    json_int_t value = json_integer_value(json_object_get(facts, key));
    return value > 0 && value <= UINT32_MAX ? (uint32_t)value : 0;
}

// Lists the pools that can take copies of disks. Returns their number. The free space isn't known
// just after the start of a host.
static unsigned placer_list_space(const json_t *facts,
                                  struct placement_space space[FACTS_WORDS_LIMIT])
{
    const json_t *pool;
    unsigned count = 0;
    size_t i;
    json_array_foreach (json_object_get(facts, "pools"), i, pool) {
        const json_t *free = json_object_get(pool, "free");
        if (!facts_pool_has_copies(pool) || json_object_get(pool, "error") ||
            count == FACTS_WORDS_LIMIT)
            continue;
        space[count++] = (struct placement_space){
            .pool = json_string_value(json_object_get(pool, "name")),
            .bytes = free ? (uint64_t)json_integer_value(free) : UINT64_MAX,
        };
    }
    return count;
}

// A copy of a record's text, split into its names.
struct placer_names {
    char text[2 * RECORD_TEXT_SIZE];
    const char *list[RECORD_TEXT_SIZE + 1];
};

// Splits `names->text` at its spaces.
static placement_names placer_names_split(struct placer_names *names)
{
    unsigned count = 0;
    for (char *rest = names->text; rest;) {
        const char *name = strsep(&rest, " ");
        if (name[0])
            names->list[count++] = name;
    }
    names->list[count] = NULL;
    return names->list;
}

static int placer_add_host(struct placement *placement, const struct host_entry *entry,
                           uint64_t version)
{
    const struct host_record *about = &entry->host;
    struct host_offer offer = whereabouts_offer(entry, false);
    const json_t *facts = offer.facts;
    struct word_list labels = {0}, pools = {0}, nets = {0}, proofs = {0};
    int r = word_list_take(&labels, json_object_get(facts, "labels"));
    r |= word_list_take(&nets, offer.nets);
    r |= word_list_take(&proofs, offer.proofs);
    r |= word_list_take(&pools, offer.pools);
    struct placement_space space[FACTS_WORDS_LIMIT];
    const struct host_health health = host_health_of(entry);
    struct placer_names failed_pools;
    snprintf(failed_pools.text, sizeof(failed_pools.text), "%s", health.failed_pools);
    const struct placement_host host = {
        .name = entry->name,
        .healthy = health.takes_machines,
        .is_last_resort = health.is_last_resort,
        .failed_pools = placer_names_split(&failed_pools),
        .draining = about->draining,
        .cpus = about->cpus,
        .memory = about->memory,
        .cpu_ratio = placer_number_of(facts, "cpu_ratio"),
        .memory_ratio = placer_number_of(facts, "memory_ratio"),
        .cpu_id = json_string_value(json_object_get(facts, "cpu_id")),
        .processor = constraints_host_processor(facts),
        .labels = labels.list,
        .pools = pools.list,
        .nets = nets.list,
        .proofs = proofs.list,
        .space = space,
        .space_count = placer_list_space(facts, space),
        .version = version,
    };
    r = r ? -ENOMEM : placement_set_host(placement, &host);
    word_list_free(&labels);
    word_list_free(&pools);
    word_list_free(&nets);
    word_list_free(&proofs);
    whereabouts_free_offer(&offer);
    return r;
}

// Returns the UUID of the machine that a rule names, or a text that is no machine's UUID.
static const char *find_named(const struct record_view *view, const char *tenant, const char *name)
{
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *other = &view->machines[i];
        if (other->machine.mod && strcmp(other->machine.name, name) == 0 &&
            strcmp(other->machine.tenant, tenant) == 0)
            return other->uuid;
    }
    // A tenant that knows the UUID of another tenant's machine must not be able to follow that
    // machine, or keep it off hosts.
    const struct machine_entry *named = tenant[0] ? record_view_machine(view, name) : NULL;
    return named && strcmp(named->machine.tenant, tenant) != 0 ? "-" : name;
}

// Rules contain the names of machines, but placement knows machines by UUID. Returns whether there
// is such a rule.
static bool name_by_uuid(const struct record_view *view, const char *tenant,
                         struct constraints *constraints)
{
    bool named = false;
    for (unsigned i = 0; i < constraints->rule_count; i++) {
        struct placement_rule *rule = &constraints->rules[i];
        if (rule->scope != PLACEMENT_MACHINE)
            continue;
        rule->value = find_named(view, tenant, rule->value);
        named = true;
    }
    return named;
}

// Sums up the files that a migration has to copy, by pool, and returns the number of pools. The
// guest may fill its disks, so their whole size counts. Returns 0 if a file can't be copied.
static unsigned placer_list_copies(struct placement_space copies[RESOURCES_LIMIT],
                                   const struct whereabouts *where, const char *sizes)
{
    const struct machine_config *config = &where->spec.config;
    unsigned count = 0;
    for (const struct resource *one = where->resources; one < where->resources + where->count;
         one++) {
        // A read-only overlay has no epoch file, so its old copies couldn't be replaced.
        if (one->is_fixed || (one->class == RESOURCE_LOCAL && one->kind == RESOURCE_ISO &&
                              config->disks[one->disk].base))
            return 0;
        if (one->class != RESOURCE_LOCAL)
            continue;
        unsigned at = 0;
        while (at < count && strcmp(copies[at].pool, one->pool) != 0)
            at++;
        if (at == count)
            copies[count++] = (struct placement_space){.pool = one->pool};
        copies[at].bytes += usage_size_of(config, sizes, one->name) << 20;
    }
    return count;
}

struct placer_claims {
    struct placement_claim *list;
    size_t count, capacity;
};

static int placer_add_claim(struct placer_claims *claims, struct placement_claim claim)
{
    if (array_reserve(claims->list, claims->count, claims->capacity))
        return -ENOMEM;
    claims->list[claims->count++] = claim;
    return 0;
}

// Adds a configuration's taps and published ports. Returns 0 or -ENOMEM.
static int placer_list_claims(struct placer_claims *claims, const struct machine_config *config)
{
    int r = 0;
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *net = &config->nets[i];
        struct placement_claim claim = {.kind = CLAIM_TAP};
        if (net->kind == NET_TAP && net->interface) {
            snprintf(claim.at.interface, sizeof(claim.at.interface), "%s", net->interface);
            r |= placer_add_claim(claims, claim);
        }
        for (const char *at = net->forwards; at && *at; at = port_forwards_next_entry(at)) {
            claim.kind = *at == 't' ? CLAIM_TCP : CLAIM_UDP;
            if (port_forwards_read_entry(at, &claim.at))
                r |= placer_add_claim(claims, claim);
        }
    }
    return r;
}

// A machine that boots only needs what its model names, and takes any TSC frequency. A machine that
// migrates also keeps the vendor and the frequency that it has on the host with these facts.
static struct placement_processor placer_processor_of(const struct constraints *constraints,
                                                      bool would_migrate, const json_t *facts)
{
    struct placement_processor needs = constraints->processor;
    const struct cpu_model source = constraints_host_model(would_migrate ? facts : NULL);
    if (*source.vendor)
        memcpy(needs.profile.vendor, source.vendor, sizeof(needs.profile.vendor));
    if (source.tsc_khz || !would_migrate)
        needs.profile.tsc_khz = source.tsc_khz;
    return needs;
}

// Lists the hosts on which the machine has failed to start, or the targets to which a drain has
// failed to migrate it. A new machine also avoids the host that is to keep its replica.
static placement_names placer_list_avoided(const struct machine_entry *entry,
                                           struct placer_names *names)
{
    const struct owner_record *owner = &entry->owner;
    const struct migration_record *migration = &owner->migration;
    if (migration->stage == MIGRATION_ABORTED && migration->tries)
        snprintf(names->text, sizeof(names->text), "%s %s", migration->target,
                 migration->failed_targets);
    else
        snprintf(names->text, sizeof(names->text), "%s %s", owner->failed_hosts,
                 owner->ran ? "" : replica_named_host(entry) ?: "");
    return placer_names_split(names);
}

static struct placement_traits placer_traits_of(const struct record_view *view,
                                                const struct machine_entry *entry,
                                                const struct constraints *constraints)
{
    struct machine_record restarted = entry->machine;
    if (machine_record_takes_next(&restarted, entry->owner.ran))
        machine_record_advance(&restarted);
    // A failover keeps the machine's size, but with --keep-room even a requested restart must not
    // consume the spare capacity.
    if (view->settings.keep_spare_capacity) {
        restarted.cpus = MAX(restarted.cpus, restarted.next_cpus);
        restarted.memory = MAX(restarted.memory, restarted.next_memory);
    }
    return (struct placement_traits){
        .should_run = restarted.desired == DESIRED_RUNNING && !entry->tombstone.mod &&
                      !owner_is_transferred(&entry->owner),
        .runs = machine_may_migrate_live(view, entry) && !restarted.migrate_to[0],
        .no_ha = restarted.no_ha,
        .is_unbounded = entry->owner.unbounded && entry->owner.stage == OWNER_STARTED,
        .may_balance = !restarted.replica[0] &&
                       !json_is_false(json_object_get(constraints->placement, "balance")),
        .returns = restart_former_host(view, entry),
        .priority = constraints_priority(restarted.placement),
        .balanced_ms = restarted.balanced_ms,
        .has_aborted = entry->owner.migration.stage == MIGRATION_ABORTED,
        .failed_request_ms =
            restarted.balanced_ms > entry->owner.usage.since_ms ? restarted.balanced_ms : 0,
        .restart_cpus = restarted.cpus,
        .restart_memory = restarted.memory,
        .restart_processor = placer_processor_of(constraints, false, NULL),
    };
}

// While its guest shuts down, a machine keeps capacity for its next start, on the host that was
// tried. Restoring with memory doesn't change the size, and a disks-only restore doesn't start the
// machine.
static void placer_reserve_restart(struct placement_machine *machine,
                                   const struct machine_record *record)
{
    if (!record->end.host[0] || record->restore_mode != RESTORE_AND_START)
        return;
    machine->cpus = MAX(machine->cpus, record->next_cpus);
    machine->memory = MAX(machine->memory, record->next_memory);
    if (strcmp(record->end.host, machine->host) != 0)
        machine->migrating_to = record->end.host;
}

// A replica is where a drain sends the machine, and where it starts if its holder is lost.
static void placer_add_replica(struct placement_machine *machine, const struct record_view *view,
                               const struct machine_entry *entry, const char **near)
{
    const struct replica_record *replica = &entry->owner.replica;
    if (!entry->machine.replica[0])
        return;
    if (replica_takes_over(view, entry))
        machine->disks_on = replica->host;
    machine->storage.tie = replica_find_obstacle(view, &entry->owner);
    if (!machine->storage.tie && replica->state == REPLICA_BEHIND)
        machine->storage.tie = "its replica isn't up to date yet";
    if (replica->host[0])
        machine->storage.replica_on = replica->host;
    if (machine->copy_count && replica->host[0]) {
        *near = replica->host;
        machine->traits.returns = true;
    }
}

// Translates the machine's files and NICs into words that placement compares with each host's
// offer, and passes the machine to placement.
static int placer_set_with_resources(struct placement *placement, struct placement_machine machine,
                                     const struct whereabouts *where, const json_t *rules)
{
    json_auto_t *pools = json_array(), *nets = json_array();
    const char *holder = where->holder[0] ? where->holder : NULL;
    json_array_extend(pools, json_object_get(rules, "pools"));
    json_array_extend(nets, json_object_get(rules, "nets"));
    machine.traits.ruled_pools = (unsigned)json_array_size(pools);
    machine.traits.ruled_nets = (unsigned)json_array_size(nets);
    for (const struct resource *one = where->resources; one < where->resources + where->count;
         one++) {
        // A host can have a plain path without declaring it, which a start or migration will show.
        const bool is_tried = one->is_alone && machine.storage.may_try;
        if (one->name[0] != '/' || !(is_tried || one->is_waived)) {
            json_array_append_new(pools, json_string(one->pool[0] ? one->pool : NULL));
            json_array_append_new(one->kind == RESOURCE_NIC ? nets : pools, json_string(one->need));
        }
        if (one->class == RESOURCE_SHARED || one->is_waived || (one->is_alone && !is_tried))
            continue;
        if (one->class == RESOURCE_LOCAL || one->is_fixed)
            machine.disks_on = machine.disks_on ?: holder;
        else
            machine.storage.is_pinned = true;
    }
    const json_t *arrays[] = {pools, nets, where->present, where->recorded,
                              machine.near ? NULL : json_object_get(where->spec.image, "near")};
    struct word_list lists[5];
    int r = pools && nets ? 0 : -ENOMEM;
    for (unsigned i = 0; i < 5; i++)
        r |= word_list_take(&lists[i], arrays[i]);
    const struct resource *tie = whereabouts_tie(where, RESOURCES_ALL);
    const struct tie_text text =
        tie ? whereabouts_explain(where, tie)
            : (struct tie_text){.why = "its shared storage is still being verified"};
    const bool is_unproved = where->is_pending && json_list_has(where->present, DISK_NO_PROOF);
    machine.pools = lists[0].list;
    machine.nets = lists[1].list;
    machine.storage.proofs[0] = lists[2].list;
    machine.storage.proofs[1] = lists[3].list;
    machine.near = machine.near ?: lists[4].list;
    machine.storage.last_host = lists[2].list || machine.storage.is_pinned ? holder : NULL;
    if (!machine.storage.tie && !machine.storage.replica_on && (tie || is_unproved))
        machine.storage.tie = text.why;
    r = r ?: placement_set_machine(placement, &machine);
    for (unsigned i = 0; i < 5; i++)
        word_list_free(&lists[i]);
    return r;
}

// Returns -EINVAL for a machine that placement rejects.
static int placer_add_machine(struct placement *placement, const struct record_view *view,
                              const struct machine_entry *entry, uint64_t version,
                              uint64_t hosts_mod)
{
    struct machine_record wanted = entry->machine;
    const struct owner_record *owner = &entry->owner;
    bool placed = owner->stage != OWNER_NONE && !record_view_owner_is_over(view, owner);
    bool migrating = placed && migration_is_under_way(owner);
    bool leaves = own_disks_must_leave(view, entry);
    struct constraints constraints;
    if (!entry->machine.mod || !entry->owner.mod)
        return -EINVAL;
    const bool starts = !placed || owner->stage == OWNER_ASSIGNED;
    if (starts && machine_record_takes_next(&wanted, owner->ran))
        machine_record_advance(&wanted);
    const bool moves_disks = (leaves || owner->offline) && wanted.desired == DESIRED_STOPPED;
    const bool only_disks = moves_disks || (starts && wanted.restore_mode == RESTORE_AND_STOP);
    if (only_disks)
        wanted.memory = wanted.cpus = 0;
    bool would_migrate = leaves || (placed && (owner->stage == OWNER_STARTED || owner->offline));
    const struct host_entry *source =
        would_migrate ? record_view_host(view, migration_source_of(owner)) : NULL;
    const bool may_try = source && (wanted.migrate_to[0] || source->host.draining);
    auto_whereabouts struct whereabouts where = {0}, next = {0};
    if (wanted.config_text == entry->machine.next)
        whereabouts_of_next(&where, view, entry);
    else
        whereabouts_of(&where, view, entry);
    // A migration keeps the current resources, whereas a failover may apply the pending changes.
    const struct whereabouts *needed = wanted.next && !starts && !may_try ? &next : &where;
    if (needed == &next)
        whereabouts_of_next(&next, view, entry);
    // Any host's record can end a tie. A new tie lifts the deadline, which changes the version.
    if (needed->lacks_peer || (!placed && wanted.desired == DESIRED_RUNNING))
        version = version_add(version, hosts_mod);
    if (constraints_read(&constraints, wanted.tenant, wanted.placement,
                         where.spec.config.cpu_model))
        return -ENOMEM;
    if (name_by_uuid(view, wanted.tenant, &constraints))
        version = 0; // the machine depends on others, so each update rebuilds it
    // A new clone that continues from its template's memory needs a CPU like that of the template's
    // host, as in a migration. A guest that sees its host's CPU needs the very same model.
    const bool continues =
        !owner->ran && where.holder[0] && wanted.restore[0] && cluster_copy_of(&where.spec);
    const bool same_cpu = constraints.host_cpu && would_migrate;
    struct placement_space copies[RESOURCES_LIMIT];
    struct placer_names avoided;
    char name[RECORD_NAME_SIZE];
    record_name_of(wanted.tenant, wanted.name, name);
    const char *former[] = {restart_former_host(view, entry), NULL};
    struct placement_machine machine = {
        .id = entry->uuid,
        .name = name,
        .requested_to = migration_is_waiting(view, entry) ? wanted.migrate_to : NULL,
        .traits = placer_traits_of(view, entry, &constraints),
        .host = placed   ? owner->host
                : leaves ? whereabouts_holder(owner)
                         : NULL,
        .migrating_to = migrating ? owner->migration.target : NULL,
        .only_on = wanted.host[0] ? wanted.host : NULL,
        .cpus = wanted.cpus,
        .memory = wanted.memory,
        .processor = placer_processor_of(&constraints, would_migrate || continues, where.facts),
        .cpu_id = same_cpu ? json_string_value(json_object_get(where.facts, "cpu_id")) : NULL,
        .labels = constraints.labels.list,
        .host_labels = constraints.host_labels.list,
        .disks_on = continues && constraints.host_cpu ? where.holder : NULL,
        // Only a migration copies disks. A start on another host would go without them.
        .copies = copies,
        .copy_count = source ? placer_list_copies(copies, &where, owner->usage.disks) : 0,
        .storage.may_try = may_try,
        // After its first run, a machine doesn't need the image.
        .near = owner->ran ? former : NULL,
        .avoided = placer_list_avoided(entry, &avoided),
        .rules = constraints.rules,
        .rule_count = constraints.rule_count,
        .version = version,
    };
    placer_add_replica(&machine, view, entry, &former[0]);
    if (needed == &next && where.hash != next.hash)
        machine.traits.runs = false; // or balancing would ignore what the machine uses now
    if (placed && !migrating && wanted.end.is_requested)
        placer_reserve_restart(&machine, &wanted);
    // Of the two sides of a migration between clusters, only one is a host of this cluster.
    if (host_is_cluster(owner->host))
        machine.host = migrating ? owner->migration.target : NULL;
    if (host_is_cluster(owner->host) || host_is_cluster(owner->migration.target))
        machine.migrating_to = NULL;
    struct placer_claims claims = {0};
    int r = placer_list_claims(&claims, &where.spec.config)
                ?: placer_list_claims(&claims, &next.spec.config);
    machine.claims = claims.list;
    machine.claim_count = only_disks ? 0 : (unsigned)claims.count;
    r = r ?: placer_set_with_resources(placement, machine, needed, constraints.placement);
    free(claims.list);
    constraints_free(&constraints);
    return r;
}

static bool placer_update_hosts(struct placement *placement, const struct record_view *view)
{
    uint64_t known_version;
    unsigned at = 0;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *entry = &view->hosts[i];
        if (!entry->host.mod)
            continue;
        const char *known = placement_host_at(placement, at++, &known_version);
        uint64_t version = placer_host_version(view, entry);
        bool same = known && known_version == version && strcmp(known, entry->name) == 0;
        if (!same && placer_add_host(placement, entry, version))
            return false;
    }
    return !placement_host_at(placement, at, &known_version); // false if a host was removed
}

static bool placer_update_machines(struct placement *placement, const struct record_view *view)
{
    uint64_t known_version, hosts_mod = 0;
    const char *known;
    unsigned at = 0;
    for (size_t i = 0; i < view->host_count; i++)
        hosts_mod += view->hosts[i].host.mod;
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        while ((known = placement_machine_at(placement, at, &known_version)) &&
               strcmp(known, entry->uuid) < 0)
            placement_remove_machine(placement, known);
        uint64_t version = placer_machine_version(view, entry);
        bool same = known && strcmp(known, entry->uuid) == 0 &&
                    (known_version == version || known_version == version_add(version, hosts_mod));
        int r = same ? 0 : placer_add_machine(placement, view, entry, version, hosts_mod);
        if (r == -ENOMEM)
            return false;
        at += r == 0; // on failure, the machine's old entry is removed next
    }
    while ((known = placement_machine_at(placement, at, &known_version)))
        placement_remove_machine(placement, known);
    return true;
}

bool placer_update(struct placement *placement, const struct record_view *view)
{
    return placer_update_hosts(placement, view) && placer_update_machines(placement, view);
}

bool placer_set_machine(struct placement *placement, const struct record_view *view,
                        const struct machine_entry *entry)
{
    return placer_add_machine(placement, view, entry, 0, 0) == 0;
}

struct placement *placer_create(const struct record_view *view)
{
    struct placement *placement = placement_create(PLACER_CPU_RATIO);
    if (!placement || placer_update(placement, view))
        return placement;
    placement_destroy(placement);
    return NULL;
}

bool placer_place(struct placement *placement, const struct record_view *view,
                  const struct machine_entry *entry, char host[NAME_LIMIT + 1],
                  char reason[RECORD_TEXT_SIZE], bool *has_changed_others)
{
    const struct owner_record *owner = &entry->owner;
    struct placement_decision decision;
    if (placement_decide(placement, entry->uuid, &decision)) {
        snprintf(reason, RECORD_TEXT_SIZE, "cannot read its configuration or placement rules");
        return false;
    }
    if (!decision.host) {
        placement_summary(&decision, reason, RECORD_TEXT_SIZE);
        return false;
    }
    snprintf(host, NAME_LIMIT + 1, "%s", decision.host);
    *has_changed_others = placement_reserve_group(placement, entry->uuid, &decision);
    const bool leaves =
        (owner->stage == OWNER_STARTED && !record_view_owner_is_over(view, owner)) ||
        own_disks_must_leave(view, entry);
    placement_set_machine_host(placement, entry->uuid, leaves ? migration_source_of(owner) : host,
                               leaves ? host : NULL);
    return true;
}

bool placer_reserve_target(struct placement *placement, const struct machine_entry *entry,
                           const char *host)
{
    struct placement_verdict verdict;
    if (placement_explain_host(placement, entry->uuid, host, &verdict) ||
        verdict.reason != PLACEMENT_FITS)
        return false;
    placement_set_machine_host(placement, entry->uuid, migration_source_of(&entry->owner), host);
    return true;
}
