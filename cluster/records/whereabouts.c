#include "cluster/records/whereabouts.h"

#include <fnmatch.h>
#include <stdio.h>

#include "base/files/path_prefix.h"
#include "base/json_fields.h"
#include "base/text/message.h"
#include "base/text/text_list.h"
#include "cluster/records/facts.h"
#include "cluster/records/networks.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/storage_proofs.h"
#include "host/pools/pools.h"
#include "vmm/helpers/port_forward.h"

// ---- hosts ----

const json_t *whereabouts_pool_of(const json_t *facts, const char *path)
{
    const json_t *found = facts_find_pool(facts, path), *pool;
    char whole[PATH_MAX];
    size_t i;
    if (!path || facts_resolve(facts, path, whole, &(struct error){0}) || strstr(whole, "/../"))
        return found;
    json_array_foreach (json_object_get(facts, "pools"), i, pool) {
        const char *directory = json_field_text(pool, "path");
        if (path_strip_directory(whole, directory) &&
            facts_find_pool(facts, storage_key_of(pool).text) == pool && // not a duplicate name
            (!found || strlen(directory) > strlen(json_field_text(found, "path"))))
            found = pool;
    }
    return found;
}

bool whereabouts_is_local(const json_t *facts, const char *path)
{
    const json_t *pool = whereabouts_pool_of(facts, path);
    return pool && !json_field_flag(pool, "shared");
}

static json_t *whereabouts_pool_word(const json_t *pool)
{
    return json_sprintf("%s=%s", json_field_text(pool, "name"), json_field_text(pool, "path"));
}

struct host_offer whereabouts_offer(const struct host_entry *host, bool with_failing_pools)
{
    struct host_offer offer = {.facts = networks_facts_of(host),
                               .pools = json_array(),
                               .proofs = storage_proofs_of_host(host, with_failing_pools)};
    const json_t *pool;
    size_t i;
    offer.nets = json_object_get(offer.facts, "nets");
    json_array_foreach (json_object_get(offer.facts, "pools"), i, pool) {
        json_array_append(offer.pools, json_object_get(pool, "name"));
        json_array_append_new(offer.pools, whereabouts_pool_word(pool));
    }
    return offer;
}

void whereabouts_free_offer(struct host_offer *offer)
{
    json_decref(offer->facts);
    json_decref(offer->pools);
    json_decref(offer->proofs);
}

// ---- classes ----

// Unlike DISK_NO_PROOF, this placeholder replaces the pool's proof in the machine's record.
#define OUTSIDE_PROOF "(outside)"

bool whereabouts_is_proof(const char *proof)
{
    return strcmp(proof, DISK_NO_PROOF) != 0 && strcmp(proof, OUTSIDE_PROOF) != 0;
}

// Takes ownership of a JSON string. If out of memory, returns a word that no host offers.
static const char *whereabouts_keep(struct whereabouts *where, json_t *text)
{
    return json_array_append_new(where->texts, text) ? DISK_NO_PROOF : json_string_value(text);
}

static void whereabouts_add(struct whereabouts *where, enum resource_kind kind, const char *name,
                            int disk)
{
    if (name && name[0])
        where->resources[where->count++] = (struct resource){
            .kind = kind, .class = RESOURCE_PINNED, .name = name, .disk = disk, .pool = ""};
}

static void whereabouts_add_net(struct whereabouts *where, const char *name, bool is_declared)
{
    is_declared |= json_list_has(json_object_get(where->facts, "nets"), name);
    where->resources[where->count++] =
        (struct resource){.kind = RESOURCE_NIC,
                          .class = is_declared ? RESOURCE_SHARED : RESOURCE_PINNED,
                          .name = name,
                          .disk = -1,
                          .pool = "",
                          .need = is_declared ? name : NULL};
}

// A port that is published on a specific address or interface can only be opened where that exists.
static void whereabouts_add_addresses(struct whereabouts *where, const char *forwards)
{
    struct port_forward ports;
    for (const char *at = forwards; at && *at; at = port_forwards_next_entry(at)) {
        if (!port_forwards_read_entry(at, &ports))
            continue;
        const bool is_everywhere =
            fnmatch("?(0.0.0.0|127.*|::|::1)", ports.address, FNM_EXTMATCH) == 0;
        const char *name = is_everywhere ? ports.interface : ports.address;
        if (name[0] && where->count < RESOURCES_LIMIT)
            whereabouts_add_net(where, whereabouts_keep(where, json_string(name)), false);
    }
}

static void whereabouts_list(struct whereabouts *where)
{
    const struct machine_config *config = &where->spec.config;
    const struct disk_config *disks = config->disks;
    for (int i = 0; i < (int)config->disk_count; i++)
        whereabouts_add(where, RESOURCE_DISK, disks[i].read_only ? NULL : disks[i].path, i);
    whereabouts_add(where, RESOURCE_VARIABLES, config->firmware_vars, -1);
    for (int i = 0; i < (int)config->disk_count; i++) {
        whereabouts_add(where, RESOURCE_ISO, disks[i].read_only ? disks[i].path : NULL, i);
        whereabouts_add(where, RESOURCE_BASE, disks[i].base, i);
    }
    whereabouts_add(where, RESOURCE_KERNEL, config->kernel, -1);
    whereabouts_add(where, RESOURCE_KERNEL, config->initrd, -1);
    whereabouts_add(where, RESOURCE_SOCKET, config->vsock.socket, -1);
    for (unsigned i = 0; i < config->share_count; i++)
        whereabouts_add(where, RESOURCE_FOLDER, config->shares[i].path, -1);
    for (const struct net_config *net = config->nets; net < config->nets + config->net_count;
         net++) {
        if (net->kind == NET_SOCKET)
            whereabouts_add(where, RESOURCE_SOCKET, net->interface, -1);
        else if (net->kind != NET_USER && net->kind != NET_NONE && net->interface)
            whereabouts_add_net(where, net->interface, net->kind == NET_NAMED);
    }
    for (unsigned i = 0; i < config->net_count; i++)
        whereabouts_add_addresses(where, config->nets[i].forwards);
}

static void whereabouts_classify_file(struct whereabouts *where, struct resource *file,
                                      const struct owner_record *owner)
{
    const json_t *directories = where->directories;
    const json_t *pool = whereabouts_pool_of(where->facts, file->name);
    const size_t prefix = pool_name_length(file->name);
    const bool is_nbd =
        strncmp(file->name, "nbd://", 6) == 0 || strncmp(file->name, "nbds://", 7) == 0;
    if (prefix)
        file->pool = file->need = whereabouts_keep(where, json_stringn(file->name, prefix));
    else if (pool)
        file->need = whereabouts_keep(where, whereabouts_pool_word(pool));
    if (pool)
        file->pool = json_field_text(pool, "name");
    // If the host has lost the pool, the record still shows whether the files were only there.
    const bool was_shared = prefix && !pool && !owner->holder.host[0] && !owner->copied;
    where->lacks_pool |= prefix && !pool && !was_shared;
    if (facts_pool_has_copies(pool) && file->kind != RESOURCE_FOLDER)
        file->class = RESOURCE_LOCAL;
    else if (was_shared || json_is_true(json_object_get(pool, "shared")) ||
             (is_nbd && !(file->kind & RESOURCES_DATA)))
        file->class = RESOURCE_SHARED;
    file->is_fixed = file->class == RESOURCE_PINNED && file->pool[0];
    file->is_outside =
        file->class == RESOURCE_SHARED && storage_is_outside(directories, pool, file->name);
    if (file->is_outside)
        file->class = RESOURCE_PINNED;
    // Volumes have identities of their own, whereas a directory could be a copy.
    if (file->class == RESOURCE_LOCAL || !(file->kind & RESOURCES_DATA) ||
        json_object_get(pool, "type") || (prefix && !pool && !owner->disks.proofs[0]))
        return;
    const json_t *storage =
        file->class == RESOURCE_SHARED ? storage_entry_of(directories, pool, file->name) : NULL;
    json_t *proof = json_object_get(storage, "proof");
    const bool is_pending = json_is_true(json_object_get(storage, "pending"));
    if (!proof && file->kind == RESOURCE_VARIABLES)
        return; // a pool only receives its marker with its first disk
    where->is_pending |= is_pending || (!proof && file->is_new);
    file->proof = json_is_string(proof) && !is_pending ? whereabouts_keep(where, json_incref(proof))
                                                       : DISK_NO_PROOF;
    if (file->is_outside)
        file->proof = OUTSIDE_PROOF;
    if (!text_list_has(where->proofs, ' ', file->proof))
        text_list_add(where->proofs, sizeof(where->proofs), " ", "%s", file->proof);
}

const char *whereabouts_holder(const struct owner_record *owner)
{
    if (owner->holder.host[0] || !owner->ran)
        return owner->holder.host;
    return owner->disks.last_host[0] ? owner->disks.last_host : owner_last_host(owner);
}

// Finds a stand-in for a holder that was removed or isn't chosen yet: the machine's next host, or
// else a host that mentions the pool of its first disk.
static const struct host_entry *whereabouts_find_stand_in(const struct record_view *view,
                                                          const struct machine_entry *entry,
                                                          const char *disk)
{
    const struct host_entry *host =
        record_view_host(view, entry->owner.host) ?: record_view_host(view, entry->machine.host);
    if (host && host->host.facts)
        return host;
    char word[NAME_LIMIT + 3] = "\"pools\"";
    if (pool_name_length(disk))
        snprintf(word, sizeof(word), "\"%.*s\"", (int)pool_name_length(disk), disk);
    for (size_t i = 0; i < view->host_count; i++)
        if (strstr(view->hosts[i].host.facts ?: "", word))
            return &view->hosts[i];
    return NULL;
}

const struct host_entry *whereabouts_declared(struct whereabouts *where,
                                              const struct record_view *view,
                                              const struct machine_entry *entry, const char *text,
                                              const char *name)
{
    const struct owner_record *owner = &entry->owner;
    whereabouts_free(where);
    *where = (struct whereabouts){.texts = json_array(),
                                  .present = json_array(),
                                  .recorded = json_list_split(owner->disks.proofs, ' ')};
    machine_spec_parse(&where->spec, text, NULL);
    name = name ?: whereabouts_holder(owner);
    if (!name[0] && !owner->ran) // a new clone's files come from its template
        name = json_field_text(cluster_copy_of(&where->spec), "host");
    snprintf(where->holder, sizeof(where->holder), "%s", name);
    const struct host_entry *holder = record_view_host(view, name), *declarer = holder;
    if (!holder || !holder->host.facts)
        declarer =
            whereabouts_find_stand_in(view, entry, machine_config_first_disk(&where->spec.config));
    where->facts = declarer ? networks_facts_of(declarer) : NULL;
    const bool is_gone = !holder || !holder->status.mod || holder->status.declared_dead ||
                         owner->restored || own_disks_holder_is_replaced(view, owner);
    where->directories = storage_directories_of(name[0] ? holder : declarer);
    const uint32_t new_disks = text && text == entry->machine.next
                                   ? machine_record_new_disks(&entry->machine, owner->new_disks)
                                   : owner->new_disks;
    const bool is_overruled = entry->machine.host[0] && (is_gone || owner->disks.is_forced);
    whereabouts_list(where);
    for (struct resource *one = where->resources; one < where->resources + where->count; one++) {
        one->is_new = !owner->ran || (one->disk >= 0 && new_disks >> one->disk & 1);
        if (!(one->kind & (RESOURCE_NIC | RESOURCE_SOCKET)))
            whereabouts_classify_file(where, one, owner);
        if (one->proof && !one->is_new && !is_overruled)
            json_array_append_new(where->present, json_string(one->proof));
        // A local file needs a migration while its holder exists, and so does a writable one.
        if (one->class == RESOURCE_LOCAL ? is_gone : is_overruled || !(one->kind & RESOURCES_DATA))
            one->is_waived = entry->machine.host[0] && strcmp(entry->machine.host, name) != 0;
    }
    return name[0] ? holder : declarer;
}

void whereabouts_free(struct whereabouts *where)
{
    machine_spec_free(&where->spec);
    json_decref(where->present);
    json_decref(where->recorded);
    json_decref(where->facts);
    json_decref(where->directories);
    json_decref(where->texts);
}

// ---- other hosts ----

// Returns one bit for each resource that the host doesn't offer. Only the resources in `proved`
// need a proof.
static uint64_t whereabouts_find_missing(const struct whereabouts *where, uint64_t proved,
                                         const struct host_entry *host, bool with_failing_pools)
{
    struct host_offer offer = whereabouts_offer(host, with_failing_pools);
    const bool has_recorded = storage_has_all(offer.proofs, where->recorded);
    uint64_t missing = 0;
    for (unsigned i = 0; i < where->count; i++) {
        const struct resource *one = &where->resources[i];
        const json_t *words = one->kind == RESOURCE_NIC ? offer.nets : offer.pools;
        const bool needs_proof = one->proof && proved >> i & 1 && !has_recorded;
        if ((one->need && !json_list_has(words, one->need)) ||
            (one->pool[0] && !json_list_has(words, one->pool)) ||
            (needs_proof && !json_list_has(offer.proofs, one->proof)))
            missing |= UINT64_C(1) << i;
    }
    whereabouts_free_offer(&offer);
    return missing;
}

bool whereabouts_host_has(const struct whereabouts *where, const struct host_entry *host,
                          unsigned purpose)
{
    const bool is_holder = !where->holder[0] || strcmp(where->holder, host->name) == 0;
    uint64_t wanted = 0, proved = 0;
    for (unsigned i = 0; i < where->count; i++) {
        const struct resource *one = &where->resources[i];
        if (!(one->kind & purpose))
            continue;
        if (!is_holder && one->class != RESOURCE_SHARED && !one->is_alone)
            return false;
        wanted |= UINT64_C(1) << i;
        proved |= (uint64_t)(!is_holder && !one->is_new) << i;
    }
    return !(whereabouts_find_missing(where, proved, host, false) & wanted);
}

bool whereabouts_host_offers(const struct whereabouts *where, const struct host_entry *host)
{
    return !whereabouts_find_missing(where, 0, host, true);
}

// Returns a subset of whereabouts_find_missing() without parsing, which keeps large clusters fast.
static uint64_t whereabouts_find_unmentioned(const struct whereabouts *where, uint64_t proved,
                                             const struct host_entry *host)
{
    const char *storage = host->host.storage ?: "";
    const char *recorded = json_string_value(json_array_get(where->recorded, 0));
    const bool has_recorded = recorded && strstr(storage, recorded);
    uint64_t missing = 0;
    for (unsigned i = 0; i < where->count; i++) {
        const struct resource *one = &where->resources[i];
        if (!strstr(host->host.facts ?: "", one->kind == RESOURCE_NIC ? one->name : one->pool) ||
            (one->proof && proved >> i & 1 && !has_recorded && !strstr(storage, one->proof)))
            missing |= UINT64_C(1) << i;
    }
    return missing;
}

// Pins the shared resources that even the best other host is missing. Dead hosts and failing pools
// count, because an outage must not lift a deadline.
static void whereabouts_compare(struct whereabouts *where, const struct record_view *view,
                                const struct host_entry *own)
{
    const uint64_t proved = where->is_pending && own && !own->status.fenced ? 0 : UINT64_MAX;
    uint64_t wanted = 0, fewest = UINT64_MAX;
    for (unsigned i = 0; i < where->count; i++)
        wanted |= (uint64_t)(where->resources[i].class == RESOURCE_SHARED) << i;
    for (size_t i = 0; i < view->host_count && fewest; i++) {
        const struct host_entry *host = &view->hosts[i];
        const int limit = __builtin_popcountll(fewest);
        uint64_t missing = whereabouts_find_unmentioned(where, proved, host) & wanted;
        if (host == own || !host->host.mod || __builtin_popcountll(missing) >= limit)
            continue;
        missing = wanted ? whereabouts_find_missing(where, proved, host, true) & wanted : 0;
        if (__builtin_popcountll(missing) < limit)
            fewest = missing;
    }
    for (unsigned i = 0; i < where->count && fewest != UINT64_MAX; i++) {
        where->resources[i].is_alone = fewest >> i & 1;
        if (where->resources[i].is_alone)
            where->resources[i].class = RESOURCE_PINNED;
    }
    where->lacks_peer = fewest;
}

// Version 0.4.0 didn't record protection. It protected every machine without local disks whose
// proofs another host had.
static bool whereabouts_was_protected(const struct whereabouts *where,
                                      const struct record_view *view,
                                      const struct owner_record *owner)
{
    bool has_all = false;
    if (!owner->ran || owner->holder.host[0] || strstr(owner->disks.proofs, DISK_NO_PROOF))
        return false;
    for (size_t i = 0; i < view->host_count && !has_all; i++) {
        has_all = strcmp(view->hosts[i].name, where->holder) != 0;
        for (size_t k = 0; k < json_array_size(where->recorded) && has_all; k++)
            has_all = strstr(view->hosts[i].host.storage ?: "",
                             json_string_value(json_array_get(where->recorded, k)));
    }
    return has_all;
}

static void whereabouts_assess(struct whereabouts *where, const struct record_view *view,
                               const struct machine_entry *entry, const char *text)
{
    const struct disk_record *record = &entry->owner.disks;
    whereabouts_compare(where, view, whereabouts_declared(where, view, entry, text, NULL));
    uint64_t hash = 1;
    bool has_local = false;
    for (unsigned i = 0; i < where->count; i++) {
        hash = storage_hash(hash, where->resources[i].name);
        has_local |= where->resources[i].class == RESOURCE_LOCAL;
    }
    where->hash = (uint32_t)(hash >> 16) | 2; // this bit is clear in the field's other values
    const bool is_tied = whereabouts_tie(where, RESOURCES_ALL);
    const bool was_protected = record->protection == where->hash ||
                               record->protection == PROTECTION_LOST ||
                               (!record->protection && !has_local &&
                                whereabouts_was_protected(where, view, &entry->owner));
    const bool is_protected = !where->lacks_peer && !is_tied && !where->is_pending &&
                              (!entry->owner.ran || strcmp(record->proofs, where->proofs) == 0);
    where->is_lost = is_tied && was_protected && !entry->machine.host[0] && !entry->machine.no_ha;
    where->protection = where->is_lost                  ? PROTECTION_LOST
                        : was_protected || is_protected ? where->hash
                                                        : DISK_NEVER_PROTECTED;
}

void whereabouts_of(struct whereabouts *where, const struct record_view *view,
                    const struct machine_entry *entry)
{
    whereabouts_assess(where, view, entry, entry->machine.config_text);
}

void whereabouts_of_next(struct whereabouts *where, const struct record_view *view,
                         const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const bool takes_next = machine_record_takes_next(machine, entry->owner.ran);
    whereabouts_assess(where, view, entry, takes_next ? machine->next : machine->config_text);
}

// ---- answers ----

const struct host_entry *whereabouts_find_host(const struct whereabouts *where,
                                               const struct record_view *view, unsigned purpose,
                                               const char *preferred)
{
    const char *const first[] = {where->holder, preferred};
    for (size_t i = 0; i < 2 + view->host_count; i++) {
        const struct host_entry *host =
            i < 2 ? record_view_host(view, first[i]) : &view->hosts[i - 2];
        if (host && host->host.mod && !host->status.fenced &&
            whereabouts_host_has(where, host, purpose))
            return host;
    }
    return NULL;
}

const struct resource *whereabouts_tie(const struct whereabouts *where, unsigned purpose)
{
    for (unsigned i = 0; i < where->count; i++)
        if (where->resources[i].kind & purpose && where->resources[i].class != RESOURCE_SHARED)
            return &where->resources[i];
    return NULL;
}

const struct resource *whereabouts_tie_to(struct whereabouts *where, const struct record_view *view,
                                          const struct machine_entry *entry, const char *host)
{
    if (!host[0] || strcmp(whereabouts_holder(&entry->owner), host) != 0)
        return NULL;
    whereabouts_of(where, view, entry);
    // A pinned disk can't be copied, so it mustn't block a drain before it even exists.
    const struct owner_record *owner = &entry->owner;
    const uint32_t absent = owner->ran || owner_last_host(owner)[0] ? 0 : owner->new_disks;
    for (struct resource *one = where->resources; one < where->resources + where->count; one++)
        if (one->class != RESOURCE_SHARED && !one->is_waived &&
            !(one->kind == RESOURCE_DISK && one->class == RESOURCE_PINNED &&
              absent >> one->disk & 1))
            return one;
    return NULL;
}

bool whereabouts_has_file(const struct record_view *view, const struct machine_entry *entry,
                          enum resource_kind kind, const char *path)
{
    const char *text = entry->machine.config_text ?: "";
    if (!strstr(text,
                kind == RESOURCE_BASE ? "\"base\"" : basename(path + pool_name_length(path) + 1)))
        return false;
    char file[PATH_MAX], base[PATH_MAX];
    auto_whereabouts struct whereabouts where = {0};
    whereabouts_declared(&where, view, entry, text, NULL);
    const bool is_resolved = facts_resolve(where.facts, path, file, NULL) == 0;
    for (unsigned i = 0; i < where.count; i++) {
        const char *name = where.resources[i].name;
        const bool is_alias = is_resolved && facts_resolve(where.facts, name, base, NULL) == 0 &&
                              strcmp(base, file) == 0;
        if (where.resources[i].kind == kind && (is_alias || strcmp(name, path) == 0))
            return true;
    }
    return false;
}

bool whereabouts_needs_backup(const struct whereabouts *where)
{
    for (unsigned i = 0; i < where->count; i++) {
        const struct resource *one = &where->resources[i];
        if (one->kind & (RESOURCE_DISK | RESOURCE_BASE) && one->class != RESOURCE_SHARED &&
            !where->spec.config.disks[one->disk].no_backup)
            return true;
    }
    return false;
}

uint32_t whereabouts_disks(const struct whereabouts *where, unsigned kinds,
                           enum resource_class class)
{
    uint32_t disks = 0;
    for (const struct resource *one = where->resources; one < where->resources + where->count;
         one++)
        if (one->disk >= 0 && one->kind & kinds && one->class == class)
            disks |= UINT32_C(1) << one->disk;
    return disks;
}

// Appends the ferryd.conf line that would put a pinned file in a pool, if it's new and fits.
static void whereabouts_propose_pool(const struct whereabouts *where, const struct resource *file,
                                     char lines[RECORD_TEXT_SIZE])
{
    // A pool in one of these directories would hand the host or an account to remote operators.
    static const char sensitive[] =
        "/@(@(bin|boot|dev|etc|lib|lib64|proc|run|sbin|sys|usr)?(/*)|"
        "home?(/+([!/]))|root|@(root|home/*)/.*|opt|tmp|var?(/lib?(/ferry)|/log|/tmp))";
    char path[PATH_MAX], name[NAME_LIMIT + 2], line[RECORD_TEXT_SIZE];
    if (file->class != RESOURCE_PINNED || file->kind == RESOURCE_SOCKET ||
        (file->pool[0] && !file->is_outside) || facts_resolve(where->facts, file->name, path, NULL))
        return;
    const char *outer = json_field_text(whereabouts_pool_of(where->facts, path), "path");
    char *end = path + pool_storage_length(path);
    if (path[0] != '/' || end <= path + strlen(outer))
        return;
    *end = 0;
    while (--end > path + strlen(outer)) // prefer the outermost directory that 0.4.0 proved
        if (*end == '/' && json_object_getn(where->directories, path, (size_t)(end - path)))
            *end = 0;
    if (fnmatch(sensitive, path, FNM_EXTMATCH) == 0)
        return;
    // The number distinguishes /a/vm from /b/vm, even if they belong to different machines.
    unsigned number = strchr(path + 1, '/') ? storage_hash(1, path) % 997 : 0;
    const char *stem = name_is_valid(basename(path)) ? basename(path) : "files";
    do
        snprintf(name, sizeof(name), "%.20s%.0u:", stem, number++);
    while (facts_find_pool(where->facts, name));
    const int length =
        snprintf(line, sizeof(line), "`host-pool = %.*s=%s`", (int)strlen(name) - 1, name, path);
    if (strlen(lines) + strlen(", ") + (size_t)length < sizeof(line) && !strstr(lines, line))
        text_list_add(lines, sizeof(line), ", ", "%s", line);
}

struct tie_text whereabouts_explain(const struct whereabouts *where, const struct resource *tie)
{
    struct tie_text text = {.fix =
                                "copy it to a shared pool and attach the copy with `ferry set` (to "
                                "copy a disk, stop the machine and run `ferry disk export`)"};
    const char *why = tie->pool[0] ? "is in a local pool" : "isn't in a pool";
    char name[120], lines[RECORD_TEXT_SIZE] = "";
    if (tie->kind == RESOURCE_NIC && fnmatch("@(*:*|+([0-9.]))", tie->name, FNM_EXTMATCH) == 0) {
        why = "is a host-specific address with a published port";
        snprintf(text.fix, sizeof(text.fix),
                 "publish the port on all addresses or, for a floating address, add `host-net = "
                 "%s` to each ferryd.conf",
                 tie->name);
    } else if (tie->kind == RESOURCE_NIC) {
        why = tie->is_alone ? "is a network that no other host has"
                            : "is an undeclared network interface";
        snprintf(text.fix, sizeof(text.fix),
                 "use a cluster network, or create the interface on the other hosts, with "
                 "`host-net = %s` in each ferryd.conf",
                 tie->name);
    } else if (tie->kind == RESOURCE_SOCKET) {
        why = "is a socket on its host";
        strcpy(text.fix, "remove the device that uses it");
    } else if (tie->is_outside) {
        why = "is on a separate mount or behind a symlink inside its pool";
        strcpy(text.fix, "replace the symlink with the actual file");
    } else if (tie->is_alone || (tie->pool[0] && !whereabouts_pool_of(where->facts, tie->name))) {
        why = tie->is_alone ? "is in a pool that no other host is known to share"
                            : "is in a pool that its host no longer declares";
        snprintf(text.fix, sizeof(text.fix),
                 "mount and declare the pool '%s' on each host, and check `ferry cluster storage`. "
                 "If each host has its own directory, append `,local` to the pool's line",
                 tie->pool);
    }
    whereabouts_propose_pool(where, tie, lines);
    for (unsigned i = 0; lines[0] && i < where->count; i++)
        whereabouts_propose_pool(where, &where->resources[i], lines);
    if (lines[0])
        snprintf(
            text.fix, sizeof(text.fix),
            "use a copy in a shared pool or, if the hosts share the directory, add %s to each "
            "ferryd.conf and reload ferryd. This lets remote operators read and overwrite every "
            "file there, and can change the default pool. Pools don't follow symbolic links",
            lines);
    message_format(name, sizeof(name), "%s", tie->name);
    snprintf(text.why, sizeof(text.why), "'%s' %s", name, why);
    return text;
}
