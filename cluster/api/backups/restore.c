// backup.list, backup.restore
//
// A restore only writes records. The machine's host copies the disks before the first start
// (cluster/worker/cluster_copy.h). The backup is hostile: it names no file of a host, and its
// claims apply only if the caller accepts them (vmm/config/claimed_settings.h).
#include <stdio.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/backups/backups.h"
#include "cluster/api/copy_plan.h"
#include "cluster/api/record_rules.h"
#include "cluster/records/constraints.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/whereabouts.h"
#include "host/backups/backup.h"
#include "host/disks/inventory.h"
#include "host/pools/volumes.h"
#include "vmm/config/claimed_settings.h"
#include "vmm/config/machine_offer.h"

// Starts and takeovers that are under way can still raise the epoch of a deleted machine.
enum { EPOCH_MARGIN = 1000 };
enum { UNCOUNTED_SIZE = 4 << 20 };

static struct machine_lineage restore_lineage_of(const struct machine_entry *entry)
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    return spec.config.lineage;
}

int backup_restore_note_deletion(struct api_call *call, const struct machine_entry *entry,
                                 struct change *change)
{
    const struct owner_record *owner = &entry->owner;
    const uint64_t first = generation_first_epoch(call->view.settings.generation);
    struct record record;
    if (owner->restored || host_is_cluster(owner->host) ||
        (migration_is_under_way(owner) && host_is_cluster(owner->migration.target)))
        return 0; // the machine may live on in another cluster
    int r = record_client_get(&call->records, RECORD_BACKUP, entry->uuid, &record, &call->err);
    if (r || !record.value.mod)
        return r;
    struct backup_record *backup = &record.value.backup;
    free(call->text);
    call->text = backup->histories;
    free(backup->finished);
    backup->finished = NULL;
    backup->deleted_epoch = (owner->epoch > first ? owner->epoch : first) + EPOCH_MARGIN;
    const struct machine_lineage lineage = restore_lineage_of(entry);
    backup->deleted_ms = record_client_time_ms(&call->records);
    memcpy(backup->deleted_tenant, entry->machine.tenant, sizeof(backup->deleted_tenant));
    backup->restores = lineage.restores;
    backup->restored_ms = lineage.restored_ms;
    change_compare(change, RECORD_BACKUP, entry->uuid, backup->mod);
    change_put(change, RECORD_BACKUP, entry->uuid)->backup = *backup;
    return 0;
}

// ---- reading the repository ----

// A name first means this cluster's machine, because others in the repository may have that name,
// too.
static json_t *backup_restore_read(struct api_call *call, struct record *repository, bool open)
{
    const char *name = api_text(call, "name");
    char full[RECORD_NAME_SIZE];
    if (backup_repository_find(call, api_text(call, "location"), repository) ||
        (name && api_read_machine(call)))
        return NULL;
    json_auto_t *secrets = backup_secrets_get(call, repository), *names = json_array();
    const struct machine_entry *entry = name ? api_search_machine(call, name) : NULL;
    if (!secrets)
        return NULL;
    if (entry)
        json_array_append_new(names, json_string(entry->uuid));
    if (name && call->caller->tenant[0]) {
        api_full_name(call, name, full);
        json_array_append_new(names, json_string(full));
    }
    if (name)
        json_array_append_new(names, json_string(name));
    return api_ask_worker(call, "read-backups",
                          json_pack("{s:O, s:O, s:b, s:s*}", "target", secrets, "names", names,
                                    "open", open, "at", api_text(call, "at")),
                          "cannot read the repository");
}

int api_backup_list(struct api_call *call)
{
    struct record repository;
    json_t *list = backup_restore_read(call, &repository, false);
    call->result = json_pack("{s:o}", "backups", list);
    return list ? 0 : -call->err.code;
}

// ---- which machine the backup becomes ----

enum restore_kind {
    RESTORE_COPY,     // a new machine
    RESTORE_REVIVES,  // a new record with the original's UUID and addresses
    RESTORE_REPLACES, // the original's record gets new disks
};

struct restoring {
    struct machine_record machine; // first, so that call->changed leads to the rest
    struct api_call *call;
    struct record repository;
    const json_t *summary, *files, *record, *extra, *hosts;
    const json_t *used;   // the space that each file needs, in bytes
    const json_t *newest; // the summary of the machine's newest backup
    struct guest_hardware hardware;
    // The configuration in the original's cluster. It is empty, and has no image, if there was
    // none.
    struct machine_offer claims;
    const json_t *settings; // that configuration, or else the one that each backup has
    const json_t *image;
    const struct machine_config *asked; // the NICs that the caller has given
    // Of the current attempt:
    enum restore_kind kind;
    const struct machine_entry *original; // NULL: the cluster has no records of it
    struct record proof;                  // the original's RECORD_BACKUP
    json_t *notes;
};

// A machine whose restore has failed may get another backup, since it hasn't written anything. The
// records of a restored cluster can't prove that.
static bool restore_may_replace(const struct record_view *view, const struct machine_entry *entry)
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    const bool has_failed = !view->settings.held && !entry->owner.ran &&
                            entry->owner.stage == OWNER_NONE &&
                            json_object_get(cluster_copy_of(&spec), "location");
    return has_failed || backup_judge_disks(view, entry) == DISKS_LOST;
}

static bool restore_is_declared_dead(const struct api_call *call)
{
    return json_is_true(json_object_get(call->params, "original_is_dead"));
}

// Replacing a machine discards its replica, which usually has newer data than any backup.
static int restore_check_replica(const struct restoring *restoring)
{
    struct api_call *call = restoring->call;
    const struct machine_entry *entry = restoring->original;
    const struct replica_record *replica = &entry->owner.replica;
    const char *name = restoring->machine.name;
    if (!replica_may_exist(&call->view, entry))
        return 0;
    if (replica->state != REPLICA_BEHIND)
        return api_refuse(call, EBUSY,
                          "cannot restore '%s': its replica on host '%s' may have newer data. To "
                          "use the replica, run `ferry start %s --from-replica`. To discard it, "
                          "run `ferry set %s --replica off`, and then repeat this command",
                          name, replica->host, name, name);
    json_array_append_new(
        restoring->notes,
        json_sprintf(
            "the replica on host '%s' is being discarded, although it may be newer than the backup",
            replica->host));
    return 0;
}

static int restore_decide_known(struct restoring *restoring)
{
    struct api_call *call = restoring->call;
    const struct machine_entry *entry = restoring->original;
    const struct machine_record *machine = &restoring->machine;
    const bool is_deleted = entry->tombstone.mod;
    const char *name = is_deleted ? entry->tombstone.name : entry->machine.name;
    if (strcmp(name, machine->name) != 0 ||
        strcmp(is_deleted ? entry->tombstone.tenant : entry->machine.tenant, machine->tenant) != 0)
        return restore_is_declared_dead(call) ? api_refuse(call, EBUSY,
                                                           "the original machine still exists in "
                                                           "this cluster as '%s'. Delete it first",
                                                           name)
                                              : 0;
    if (is_deleted)
        return error_refuse(&call->err, "busy", EBUSY,
                            "'%s' is still waiting for a host to confirm its deletion. For "
                            "details, run: ferry vm ls --all",
                            name);
    if (restore_may_replace(&call->view, entry)) {
        if (restore_check_replica(restoring) != 0)
            return -call->err.code;
        const struct machine_lineage lineage = restore_lineage_of(entry);
        if (backup_shows_successor(restoring->newest, &lineage) && !restore_is_declared_dead(call))
            return api_refuse(
                call, EBUSY,
                "cannot restore '%s': it was already restored and backed up elsewhere. Pass --name "
                "to restore a copy, or --declare-dead if that machine no longer exists",
                name);
        restoring->kind = RESTORE_REPLACES;
        return 0;
    }
    if (backup_judge_disks(&call->view, entry) == DISKS_UNREACHABLE)
        return api_refuse(call, EBUSY,
                          "cannot replace '%s': host '%s' is unreachable and may have newer data. "
                          "Pass --name to restore a copy. For other options, run: ferry vm why %s",
                          name, entry->owner.holder.host, name);
    return error_refuse(&call->err, "exists", EEXIST,
                        "machine '%s' already exists. Pass --name to restore a copy, or remove the "
                        "machine first with `ferry rm --keep-disks`",
                        name);
}

// Missing records don't prove that the original no longer exists: it may be in another cluster.
static int restore_decide(struct restoring *restoring)
{
    struct api_call *call = restoring->call;
    const char *uuid = json_field_text(restoring->summary, "uuid");
    const struct backup_record *proof = &restoring->proof.value.backup;
    restoring->kind = RESTORE_COPY;
    restoring->original = record_view_machine(&call->view, uuid);
    if (restoring->original)
        return restore_decide_known(restoring);
    record_free(RECORD_BACKUP, &restoring->proof.value);
    int r = record_client_get(&call->records, RECORD_BACKUP, uuid, &restoring->proof, &call->err);
    json_auto_t *histories = r ? NULL : backup_record_histories(proof);
    const json_t *history = json_object_get(histories, restoring->repository.key.name);
    // Whoever can write to a tenant's repository could claim the UUID of another tenant's machine.
    const bool is_authentic = !restoring->repository.value.repository.tenant[0] || history;
    struct backup_removal removal = {.lineage = {proof->restores, proof->restored_ms}};
    if (is_authentic &&
        proof->deleted_epoch > generation_first_epoch(call->view.settings.generation))
        removal.time_ns = proof->deleted_ms * NSEC_PER_MSEC;
    // The cluster's own last backup came before the deletion, whatever its host's clock has said.
    if (removal.time_ns &&
        strcmp(json_field_text(history, "id"), json_field_text(restoring->newest, "id")) == 0)
        removal.time_ns = UINT64_MAX;
    if (restore_is_declared_dead(call) || backup_original_is_gone(restoring->newest, &removal))
        restoring->kind = RESTORE_REVIVES;
    else if (removal.time_ns)
        json_array_append_new(restoring->notes,
                              json_string("restoring as a copy because the original was backed up "
                                          "elsewhere and may still be running there"));
    return r;
}

// ---- its configuration ----

static bool restore_is_of_operators(const struct restoring *restoring)
{
    return !restoring->repository.value.repository.tenant[0];
}

static bool restore_has_network(const struct restoring *restoring, const char *name)
{
    const struct record_view *view = &restoring->call->view;
    const struct network_entry *entry = record_view_network(view, name);
    if (entry)
        return strcmp(entry->network.tenant, restoring->machine.tenant) == 0 ||
               (!entry->network.tenant[0] && restore_is_of_operators(restoring));
    for (size_t i = 0; i < view->host_count && restore_is_of_operators(restoring); i++) {
        json_auto_t *facts = json_loads(view->hosts[i].host.facts, 0, NULL);
        if (json_list_has(json_object_get(facts, "nets"), name))
            return true;
    }
    return false;
}

static bool restore_accepts_settings(const struct api_call *call)
{
    return json_is_true(json_object_get(call->params, "accept_settings"));
}

// A tenant can't accept settings, but gets the networks that it could choose itself.
static enum nic_grant restore_choose_grant(const struct restoring *restoring, const char *network)
{
    if (network && !restore_has_network(restoring, network))
        return NIC_GETS_NOTHING;
    if (restore_accepts_settings(restoring->call))
        return NIC_GETS_ALL;
    return restoring->call->caller->tenant[0] ? NIC_GETS_NETWORK : NIC_GETS_NOTHING;
}

static int restore_add_nics(const struct restoring *restoring, struct claimed_settings *claims,
                            struct machine_config *config, struct error *err)
{
    const struct guest_hardware *hardware = &restoring->hardware;
    const struct machine_config *asked = restoring->asked;
    const bool wants_none = asked->net_count && !machine_config_nic_count(asked);
    int r = 0;
    for (unsigned i = 0; i < hardware->nic_count && !wants_none && !r; i++) {
        const char *network = claimed_settings_network(claims, hardware->nics[i].number);
        r = claimed_settings_add_nic(claims, &hardware->nics[i],
                                     i < asked->net_count ? &asked->nets[i] : NULL,
                                     restore_choose_grant(restoring, network), config, err);
    }
    if (wants_none)
        claims->settled_nics = UINT32_MAX;
    if (!r && !config->net_count && (hardware->has_net_none || hardware->nic_count))
        r = machine_config_add_net(config, "none", err);
    return r;
}

// A tenant may be able to write to its repository, and must not get more than vm.create grants.
static bool restore_trusts_claims(const struct restoring *restoring)
{
    return restore_is_of_operators(restoring) || restore_accepts_settings(restoring->call);
}

static void restore_note_claims(const struct restoring *restoring,
                                const struct claimed_settings *claims)
{
    const bool is_accepted = restore_accepts_settings(restoring->call);
    auto_free char *options =
        claimed_settings_format(claims, is_accepted ? CONFIG_NETS : CLAIMS_IN_CLUSTER);
    if (!restore_trusts_claims(restoring) &&
        constraints_need_operator(json_object_get(restoring->extra, "placement")))
        json_array_append_new(
            restoring->notes,
            json_string("the backup's raised priority or balancing exclusion was not restored. An "
                        "operator can apply it with `ferry set`"));
    if (json_field_flag(restoring->extra, "replicated"))
        json_array_append_new(restoring->notes,
                              json_string("replication was not restored. To turn it on again, use "
                                          "`ferry set --replica auto`"));
    if (claims->closed_nics)
        json_array_append_new(
            restoring->notes,
            json_string("NICs whose network isn't restored will have no connectivity"));
    if (options && *options)
        json_array_append_new(
            restoring->notes,
            json_sprintf("%s: %s",
                         is_accepted
                             ? "these networks from the backup aren't available to the machine"
                             : "these settings from the backup require --accept-settings, or an "
                               "operator can apply them with `ferry set`",
                         options));
}

// Describes the settings and the NICs. A machine that is replaced keeps those of its
// record.
static int restore_describe(const struct restoring *restoring, struct machine_config *config,
                            struct error *err)
{
    const struct guest_hardware *hardware = &restoring->hardware;
    if (restoring->kind == RESTORE_REPLACES) {
        const struct machine_record *machine = &restoring->original->machine;
        auto_spec struct machine_spec spec = {0};
        int r =
            machine_spec_parse(&spec, machine->next ? machine->next : machine->config_text, err);
        return r ? r : machine_config_copy(config, &spec.config, err);
    }
    const config_members accepted =
        restore_accepts_settings(restoring->call) ? CLAIMS_IN_CLUSTER : 0;
    auto_claims struct claimed_settings claims;
    if (claimed_settings_read(&claims, restoring->settings, err) ||
        guest_hardware_apply(hardware, CONFIG_GUEST_SETTINGS, config, err) ||
        restore_add_nics(restoring, &claims, config, err) ||
        claimed_settings_apply(&claims, accepted, config, err))
        return -err->code;
    if (config->debug_exit && !restore_trusts_claims(restoring)) {
        config->debug_exit = false;
        json_array_append_new(
            restoring->notes,
            json_string(
                "--debug-exit was not restored. An operator can enable it with `ferry set`"));
    }
    if (restoring->kind == RESTORE_REVIVES)
        config->lineage = claimed_settings_lineage(&claims);
    restore_note_claims(restoring, &claims);
    return 0;
}

// Returns {"file"}, or NULL if the backup is missing the file.
static json_t *restore_source(const struct restoring *restoring, const char *file)
{
    return json_object_get(restoring->files, file) ? json_pack("{s:s}", "file", file) : NULL;
}

// Gives a disk the limits and the cache mode that it had in the record or in the backup.
static void restore_keep_disk_options(const struct restoring *restoring,
                                      const struct claimed_settings *claims,
                                      const struct machine_config *present,
                                      struct disk_config *disk)
{
    const struct disk_config *recorded = machine_config_find_disk(present, disk->number);
    if (restoring->kind != RESTORE_REPLACES || !recorded) {
        claimed_settings_apply_disk(claims, disk);
        return;
    }
    disk->limits = recorded->limits;
    disk->cache = recorded->cache;
    disk->no_backup = recorded->no_backup;
}

// Replaces the disks of `config` by those of the backup, with placeholders for their paths.
static int restore_describe_disks(const struct restoring *restoring,
                                  const struct machine_config *present,
                                  struct machine_config *config, struct error *err)
{
    auto_claims struct claimed_settings claims;
    int r = claimed_settings_read(&claims, restoring->settings, err);
    if (!r)
        r = machine_config_reset(config, CONFIG_DISKS | CONFIG_BOOT, err);
    for (unsigned i = 0; i < restoring->hardware.disk_count && !r; i++) {
        char file[DEVICE_ID_SIZE + 4];
        struct disk_config disk = {.path = file};
        guest_disk_apply(&restoring->hardware.disks[i], &disk);
        restore_keep_disk_options(restoring, &claims, present, &disk);
        snprintf(file, sizeof(file), "%s.raw", DISK_ID(disk.number));
        if (json_object_get(restoring->files, file))
            r = machine_config_append_disk(config, &disk, disk.number, err);
        else if (disk.read_only || backup_find_omission(restoring->record, DISK_ID(disk.number)))
            json_array_append_new(restoring->notes,
                                  json_sprintf("disk%u isn't in the backup", disk.number));
        else
            r = error_set(err, EBADMSG, "disk%u is missing from the backup", disk.number);
    }
    if (!r)
        r = guest_hardware_apply(&restoring->hardware, CONFIG_BOOT, config, err);
    machine_config_trim_boot(config);
    return r;
}

// Returns the path that a disk had according to the machine's record or the backup, or "".
static const char *restore_former_path(const struct restoring *restoring,
                                       const struct machine_config *present, unsigned number)
{
    const struct disk_config *recorded = machine_config_find_disk(present, number);
    if (recorded)
        return recorded->path;
    for (unsigned i = 0; i < restoring->claims.hardware.disk_count; i++)
        if (restoring->claims.hardware.disks[i].number == number)
            return restoring->claims.disks[i].path.unchecked;
    return "";
}

static bool restore_host_is_alive(const struct restoring *restoring, const json_t *host)
{
    const struct host_entry *entry =
        record_view_host(&restoring->call->view, json_field_text(host, "name"));
    return entry && !entry->status.fenced;
}

static bool restore_is_lvm(const json_t *pool)
{
    return strcmp(json_field_text(pool, "type"), pool_type_lvm.name) == 0;
}

// Returns the pool that a writable disk was in, and sets *host to a live host that still has it.
// Returns NULL if there is none, or if the caller chose a pool. Backups never contain RBD disks.
static const json_t *restore_find_own_pool(const struct restoring *restoring,
                                           const struct machine_config *present,
                                           const struct disk_config *disk, const json_t **host)
{
    if (api_text(restoring->call, "pool") || disk->read_only)
        return NULL;
    const char *path = restore_former_path(restoring, present, disk->number);
    for (size_t i = 0; i < json_array_size(restoring->hosts); i++) {
        const json_t *candidate = json_array_get(restoring->hosts, i);
        const json_t *pool = whereabouts_pool_of(candidate, path);
        if (pool && (!json_object_get(pool, "type") || restore_is_lvm(pool)) &&
            restore_host_is_alive(restoring, candidate)) {
            *host = candidate;
            return pool;
        }
    }
    return NULL;
}

// Returns the pool for the machine's own directory, or NULL for the default. If all disks are
// volumes, this is a pool on their host, preferably a shared one so that failover still works.
static const char *restore_choose_pool(const struct restoring *restoring,
                                       const struct machine_config *present,
                                       const struct machine_config *config)
{
    const char *name = api_text(restoring->call, "pool");
    const json_t *host = NULL, *pool;
    size_t i;
    for (i = 0; i < config->disk_count; i++) {
        pool = restore_find_own_pool(restoring, present, &config->disks[i], &host);
        if (pool && !restore_is_lvm(pool))
            return json_field_text(pool, "name");
    }
    json_array_foreach (json_object_get(host, "pools"), i, pool) {
        if (!json_object_get(pool, "type") && !json_object_get(pool, "error") &&
            (!name || json_field_flag(pool, "shared")))
            name = json_field_text(pool, "name");
    }
    return name;
}

static const char *restore_target_of(const json_t *copy, const json_t *file)
{
    return json_string_value(json_object_get(file, "volume"))
               ?: cluster_copy_directory_of(copy, file);
}

// Returns the first file for which the host has no pool, or not enough space. The free space that
// hosts report is rounded down to 1% of the pool's size.
static const json_t *restore_find_misfit(const struct restoring *restoring, const json_t *copy,
                                         const json_t *host)
{
    json_auto_t *totals = json_object();
    const json_t *file;
    size_t i;
    json_array_foreach (json_object_get(copy, "files"), i, file) {
        const json_t *pool = whereabouts_pool_of(host, restore_target_of(copy, file));
        const json_t *sizes = restore_is_lvm(pool) ? restoring->files : restoring->used;
        const char *name = json_field_text(pool, "name");
        const uint64_t size = json_field_number(pool, "size");
        const uint64_t total = json_field_number(totals, name) +
                               json_field_number(sizes, json_field_text(file, "file"));
        if (!pool || (size && total > json_field_number(pool, "free") + size / 100))
            return file;
        json_object_set_new(totals, name, json_integer((json_int_t)total));
    }
    return NULL;
}

static int restore_check_space(const struct restoring *restoring, const json_t *copy,
                               struct error *err)
{
    const json_t *host, *file = NULL;
    size_t i;
    json_array_foreach (restoring->hosts, i, host) {
        if (!restore_host_is_alive(restoring, host))
            continue;
        file = restore_find_misfit(restoring, copy, host);
        if (!file)
            return 0;
    }
    const char *directory = restore_target_of(copy, file);
    return error_refuse(
        err, "failed", ENOSPC,
        "cannot restore '%s': no live host has a pool named '%.*s' with enough space. Choose "
        "another pool with --pool (see `ferry cluster hosts --wide`), or free up space and retry "
        "in a minute",
        restoring->machine.name, (int)pool_name_length(directory), directory);
}

static bool restore_file_is_shared(const struct restoring *restoring, const char *path)
{
    auto_whereabouts struct whereabouts where = {0};
    struct machine_entry restarted = *restoring->original; // borrows the strings
    restarted.machine.end.is_requested = true;             // a restore applies all pending changes
    whereabouts_of_next(&where, &restoring->call->view, &restarted);
    for (unsigned i = 0; i < where.count && path; i++)
        if (strcmp(where.resources[i].name, path) == 0)
            return where.resources[i].class == RESOURCE_SHARED;
    return !path;
}

// A machine that is replaced keeps a kernel or initrd that wasn't lost with its disks.
static int restore_plan_boot_file(const struct restoring *restoring, struct copy_plan *plan,
                                  const struct machine_config *present, char **path,
                                  const char *file)
{
    char name[32];
    const bool is_own = copy_plan_is_own_file(present, *path) ||
                        (*path && tombstone_is_named_for(*path, restoring->machine.name));
    if (!json_object_get(restoring->files, file) ||
        (restoring->kind == RESTORE_REPLACES && !is_own &&
         restore_file_is_shared(restoring, *path)))
        return 0;
    snprintf(name, sizeof(name), POOL_COPIED_PREFIX "%s", file);
    return copy_plan_add_file(plan, path, name, restore_source(restoring, file),
                              &restoring->call->err);
}

// A copy loses the original's addresses and ports, but not those that the caller has asked for.
static int restore_plan_identity(const struct restoring *restoring, struct copy_plan *plan,
                                 struct disk_config *seed, struct error *err)
{
    const struct machine_config *asked = restoring->asked;
    const size_t count =
        asked->net_count < plan->config.net_count ? asked->net_count : plan->config.net_count;
    struct net_config *nets = plan->config.nets, kept[MACHINE_NETS_LIMIT];
    memcpy(kept, nets, count * sizeof(*nets));
    memset(nets, 0, count * sizeof(*nets));
    int r = copy_plan_renew(plan, restoring->machine.name, seed, restoring->notes, err);
    for (size_t i = 0; i < count; i++) {
        nets[i] = kept[i];
        memcpy(nets[i].mac, asked->nets[i].mac, sizeof(nets[i].mac));
    }
    return r;
}

// `config` has the lineage of the machine that is replaced, or else that in the backup.
static struct machine_lineage restore_next_lineage(const struct restoring *restoring,
                                                   const struct machine_config *config)
{
    const struct backup_record *proof = &restoring->proof.value.backup;
    struct machine_lineage known = {proof->restores, proof->restored_ms};
    if (machine_lineage_compare(&config->lineage, &known) > 0)
        known = config->lineage;
    return backup_next_lineage(restoring->newest, &known,
                               record_client_time_ms(&restoring->call->records));
}

// A disk that returns to a pool other than the machine's needs a directory or a volume there.
static int restore_plan_disk(const struct restoring *restoring, struct copy_plan *plan,
                             const struct machine_config *present, struct disk_config *disk,
                             struct error *err)
{
    const json_t *host, *pool = restore_find_own_pool(restoring, present, disk, &host);
    const char *first = json_field_text(plan->copy, "directory");
    json_auto_t *source = restore_source(restoring, disk->path);
    json_auto_t *directory =
        json_sprintf("%s%s", json_field_text(pool, "name"), strchr(first, ':'));
    if (pool && !json_equal(directory, json_object_get(plan->copy, "directory"))) {
        if (api_check_format(restoring->call, FORMAT_EDITS, "multi-pool restores"))
            return error_prefix(err,
                                "cannot restore to multiple pools (pass --pool to use just one)");
        if (!restore_is_lvm(pool))
            json_object_set(source, "directory", directory);
    }
    if (!pool && !disk->read_only && !api_text(restoring->call, "pool") &&
        pool_name_length(restore_former_path(restoring, present, disk->number)))
        json_array_append_new(
            restoring->notes,
            json_sprintf("restoring disk%u to pool '%.*s' because its original pool is unavailable",
                         disk->number, (int)pool_name_length(first), first));
    int r = copy_plan_add_disk(plan, disk, json_field_number(restoring->files, disk->path),
                               json_incref(source), err);
    if (r || !restore_is_lvm(pool))
        return r;
    r = volumes_name_disk(disk, json_field_text(pool, "name"), restoring->machine.name, err);
    if (!r && json_object_set_new(source, "volume", json_string(disk->path)))
        r = error_set(err, ENOMEM, "out of memory");
    return r;
}

static int restore_plan_disks(const struct restoring *restoring, struct copy_plan *plan,
                              const struct machine_config *present, struct error *err)
{
    const json_t *number = json_object_get(restoring->record, "seed");
    struct disk_config *disks = plan->config.disks, *seed = NULL;
    for (struct disk_config *disk = disks; disk < disks + plan->config.disk_count; disk++) {
        if (disk->read_only && json_is_integer(number) &&
            json_integer_value(number) == disk->number)
            seed = disk;
        else if (restore_plan_disk(restoring, plan, present, disk, err))
            return -err->code;
    }
    if (restoring->kind == RESTORE_COPY)
        return restore_plan_identity(restoring, plan, seed, err);
    uuid_parse(json_field_text(restoring->summary, "uuid"), &plan->config.uuid);
    plan->config.lineage = restore_next_lineage(restoring, &plan->config);
    return seed ? copy_plan_add_file(plan, &seed->path, CLUSTER_COPY_SEED,
                                     restore_source(restoring, seed->path), err)
                : 0;
}

// Whoever writes a backup chooses the sizes of its read-only disks, its kernel and its seed. So
// they count for the quota, too, unless they are as small as those of a machine from an image.
static void restore_plan_extra_size(const struct restoring *restoring, struct copy_plan *plan)
{
    const json_t *file;
    uint64_t size = 0;
    size_t i;
    json_array_foreach (json_object_get(plan->copy, "files"), i, file) {
        if (!inventory_is_disk_name(json_field_text(file, "name")))
            size += json_field_number(restoring->files, json_field_text(file, "file"));
    }
    if (size > UNCOUNTED_SIZE)
        json_object_set_new(plan->copy, "extra_size", json_integer((json_int_t)size));
}

static int restore_plan(const struct restoring *restoring, struct copy_plan *plan,
                        struct error *err)
{
    auto_config struct machine_config described = {0};
    const struct machine_config *present = &described;
    const json_t *image = restoring->image, *login = json_object_get(restoring->record, "login");
    json_auto_t *of_host = json_is_object(login) ? json_pack("{s:O}", "seed", login) : NULL;
    struct machine_config *config = &plan->config;
    if (machine_config_reset(&described, CONFIG_ALL, err) ||
        restore_describe(restoring, &described, err) ||
        copy_plan_begin(plan, present, image ? image : of_host, err) ||
        restore_describe_disks(restoring, present, config, err))
        return -err->code;
    if (copy_plan_choose_directory(plan, restoring->machine.name,
                                   restore_choose_pool(restoring, present, config),
                                   restoring->hosts, err) ||
        restore_plan_boot_file(restoring, plan, present, &config->kernel, "kernel") ||
        restore_plan_boot_file(restoring, plan, present, &config->initrd, "initrd"))
        return -err->code;
    if ((config->firmware_vars || json_object_get(restoring->files, "uefi-variables")) &&
        copy_plan_add_file(plan, &config->firmware_vars, CLUSTER_COPY_VARIABLES,
                           restore_source(restoring, "uefi-variables"), err))
        return -err->code;
    json_object_update_new(plan->copy,
                           json_pack("{s:s, s:s, s:s}", "location",
                                     restoring->repository.value.repository.location, "machine",
                                     json_field_text(restoring->summary, "uuid"), "id",
                                     json_field_text(restoring->summary, "id")));
    int r = restore_plan_disks(restoring, plan, present, err);
    restore_plan_extra_size(restoring, plan);
    return r ?: restore_check_space(restoring, plan->copy, err);
}

// ---- its records ----

// Tells the user about the disks that have survived their machine's host, or that the backup is
// missing.
static void restore_note_former_disks(const struct restoring *restoring)
{
    auto_config struct machine_config config = {0};
    restore_describe(restoring, &config, &(struct error){0});
    for (unsigned i = 0; i < config.disk_count; i++) {
        const char *id = DISK_ID(config.disks[i].number), *path = config.disks[i].path;
        json_auto_t *file = json_sprintf("%s.raw", id);
        if (!json_object_get(restoring->files, json_string_value(file)))
            json_array_append_new(
                restoring->notes,
                json_sprintf("%s isn't in the backup, so '%s' will be detached", id, path));
        else if (!config.disks[i].read_only && restore_file_is_shared(restoring, path))
            json_array_append_new(restoring->notes,
                                  json_sprintf("%s will also be restored. Its newer data is kept "
                                               "in '%s', which will be detached",
                                               id, path));
    }
}

// The new epoch, without a `kept_epoch`, terminates a paused process that the old host may still
// have.
static int restore_fill_replacement(struct restoring *restoring, struct change *change)
{
    struct api_call *call = restoring->call;
    const struct machine_entry *entry = restoring->original;
    const struct host_entry *holder = record_view_host(&call->view, entry->owner.holder.host);
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    if (holder) // the host may come back meanwhile
        change_compare(change, RECORD_HOST_STATUS, holder->name, holder->status.mod);
    struct machine_record *machine = &change_put(change, RECORD_MACHINE, entry->uuid)->machine;
    *machine = entry->machine;
    machine_record_advance(machine);
    machine->config_text = restoring->machine.config_text;
    machine->path_policy = restoring->machine.path_policy;
    machine_record_set_desired(machine, DESIRED_RUNNING);
    machine->migrate_to[0] = 0;
    if (machine->host[0] && strcmp(machine->host, entry->owner.holder.host) == 0) {
        machine->host[0] = 0;
        json_array_append_new(restoring->notes,
                              json_string("the machine is no longer pinned to the lost host"));
    }
    const uint64_t first = generation_first_epoch(call->view.settings.generation);
    struct owner_record *owner = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    owner->epoch = (entry->owner.epoch > first ? entry->owner.epoch : first) + 1;
    cleanup_hosts_add_owner(&call->view, &owner->pending_cleanup, &entry->owner);
    change_remove(change, RECORD_STATE, entry->uuid);
    if (entry->owner.ran)
        restore_note_former_disks(restoring);
    json_decref(call->result);
    call->result = json_pack("{s:s, s:s, s:s}", "uuid", entry->uuid, "name", machine->name,
                             "tenant", machine->tenant);
    return 0;
}

// Uses up the proof of the deletion, and continues the original's epochs.
static void restore_fill_revival(const struct restoring *restoring, struct change *change)
{
    const char *uuid = restoring->call->operation.uuid;
    struct backup_record proof = restoring->proof.value.backup;
    change_compare(change, RECORD_MACHINE, uuid, 0);
    change_compare(change, RECORD_TOMBSTONE, uuid, 0);
    change_compare(change, RECORD_BACKUP, uuid, proof.mod);
    for (unsigned i = 0; i < change->put_count; i++)
        if (change->puts[i].key.kind == RECORD_OWNER)
            change->puts[i].value.owner.epoch = proof.deleted_epoch;
    proof.deleted_epoch = 0;
    change_put(change, RECORD_BACKUP, uuid)->backup = proof;
}

static int restore_fill(struct api_call *call, struct change *change)
{
    struct restoring *restoring = (struct restoring *)call->changed;
    struct machine_record *machine = &restoring->machine;
    auto_copy_plan struct copy_plan plan = {0};
    free(machine->config_text);
    free(machine->path_policy);
    machine->config_text = machine->path_policy = NULL;
    json_array_clear(restoring->notes);
    if (restore_decide(restoring) || restore_plan(restoring, &plan, &call->err) ||
        copy_plan_finish(&plan, machine, &call->err))
        return -call->err.code;
    const bool replaces = restoring->kind == RESTORE_REPLACES;
    if (replaces && call->caller->tenant[0])
        return api_refuse(call, EPERM,
                          "cannot restore over '%s': only a cluster operator can replace its "
                          "disks. Delete the machine first, or pass --name to restore a copy",
                          machine->name);
    if (replaces && json_object_get(call->params, "nets"))
        return api_refuse(call, EINVAL,
                          "--net cannot be used because '%s' keeps its existing settings",
                          machine->name);
    machine->path_policy = path_policy_update(replaces ? &restoring->original->machine : NULL,
                                              machine, api_trust_level(call));
    if (!machine->path_policy)
        return error_set(&call->err, ENOMEM, "out of memory");
    uuid_format(&plan.config.uuid, call->operation.uuid);
    if (backup_repository_use(call, change, &restoring->repository))
        return -call->err.code;
    int r = replaces ? restore_fill_replacement(restoring, change) : api_create_fill(call, change);
    if (!r && restoring->kind == RESTORE_REVIVES)
        restore_fill_revival(restoring, change);
    json_object_update_new(call->result,
                           json_pack("{s:O, s:b, s:O}", "backup", restoring->summary, "copy",
                                     restoring->kind == RESTORE_COPY, "notes", restoring->notes));
    return r;
}

// The tenant comes from the caller or from the repository's record, and never from the backup.
static int restore_choose_names(struct restoring *restoring)
{
    struct api_call *call = restoring->call;
    struct machine_record *machine = &restoring->machine;
    const char *asked = api_text(call, "name"), *tenant = api_choose_tenant(call);
    const struct machine_entry *known = api_search_machine(call, asked);
    const char *name = api_text(call, "new_name")
                           ? api_text(call, "new_name")
                           : basename(json_field_text(restoring->summary, "machine"));
    if (!tenant)
        return -call->err.code;
    if (!name_is_free(name))
        return api_refuse(call, EINVAL, "invalid machine name '%.60s': expected " NAME_RULE, name);
    snprintf(machine->name, sizeof(machine->name), "%s", name);
    if (!tenant[0] && !api_text(call, "tenant"))
        tenant = known                ? known->machine.tenant
                 : strchr(asked, '/') ? asked
                                      : restoring->repository.value.repository.tenant;
    snprintf(machine->tenant, sizeof(machine->tenant), "%.*s", (int)strcspn(tenant, "/"), tenant);
    snprintf(call->operation.name, sizeof(call->operation.name), "%s", basename(asked));
    return 0;
}

static json_t *restore_take_placement(const struct restoring *restoring)
{
    json_t *placement = json_deep_copy(json_object_get(restoring->extra, "placement"));
    if (restore_trusts_claims(restoring))
        return placement;
    if (json_integer_value(json_object_get(placement, "priority")) > 0)
        json_object_del(placement, "priority");
    json_object_del(placement, "balance");
    return placement;
}

static int restore_take_backup(struct restoring *restoring, const json_t *backup)
{
    struct api_call *call = restoring->call;
    struct machine_record *machine = &restoring->machine;
    restoring->summary = json_object_get(backup, "summary");
    restoring->newest = json_object_get(backup, "newest");
    restoring->files = json_object_get(backup, "files");
    restoring->used = json_object_get(backup, "used");
    restoring->record = json_object_get(backup, "record");
    restoring->extra = json_object_get(restoring->record, "extra");
    const json_t *settings = json_object_get(restoring->extra, "settings");
    restoring->settings = settings ? settings : json_object_get(restoring->record, "description");
    restoring->image = machine_spec_image_in(settings);
    if (!restoring->record)
        return api_refuse(call, EINVAL,
                          "this backup contains cluster records, not a machine. To restore it, use "
                          "`ferry cluster restore`");
    if (guest_hardware_read(&restoring->hardware, json_object_get(restoring->record, "description"),
                            ORIGIN_BACKUP, &call->err))
        return error_prefix(&call->err, "invalid configuration in the backup");
    if (settings && machine_offer_read(&restoring->claims, settings, ORIGIN_BACKUP, &call->err))
        return error_prefix(&call->err, "invalid settings in the backup");
    if (machine_config_nic_count(restoring->asked) > restoring->hardware.nic_count)
        return api_refuse(call, EINVAL, "too many --net options (NICs in the backup: %u)",
                          restoring->hardware.nic_count);
    json_auto_t *placement = restore_take_placement(restoring);
    auto_config struct machine_config guest = {0};
    if (guest_hardware_apply(&restoring->hardware, CONFIG_GUEST_SETTINGS, &guest, &call->err) ||
        constraints_check(placement, &guest, &call->err))
        return error_prefix(&call->err, "invalid placement rules in the backup");
    machine->placement = placement ? json_dumps(placement, JSON_COMPACT) : NULL;
    machine->no_ha = json_is_false(json_object_get(restoring->extra, "ha"));
    cluster_restart_parse(json_field_text(restoring->extra, "restart"), &machine->restart);
    return restore_choose_names(restoring);
}

int api_backup_restore(struct api_call *call)
{
    if (call->caller->tenant[0] &&
        (restore_is_declared_dead(call) || restore_accepts_settings(call)))
        return api_refuse(call, EPERM,
                          "tenants can't declare a machine dead or accept settings from a backup");
    if (cluster_machine_check_pool(api_text(call, "pool"), &call->err))
        return -call->err.code;
    json_auto_t *hosts = NULL, *notes = json_array(),
                *nics = config_members_pick(call->params, CONFIG_NETS);
    auto_config struct machine_config asked = {0};
    if (api_blame_caller(
            call, machine_config_read(&asked, nics, record_rules_origin(call), &call->err)) ||
        api_read_hosts(call) || api_step(call, "cluster.hosts", json_object(), &hosts))
        return -call->err.code;
    struct restoring restoring = {
        .machine = {.desired = DESIRED_RUNNING, .restart = CLUSTER_RESTART_ON_FAILURE},
        .call = call,
        .asked = &asked,
        .hosts = json_object_get(hosts, "hosts"),
        .notes = notes};
    json_auto_t *backup = backup_restore_read(call, &restoring.repository, true);
    int r = backup ? restore_take_backup(&restoring, backup) : -call->err.code;
    call->changed = &restoring.machine;
    if (!r)
        r = api_change(call, restore_fill);
    call->changed = NULL;
    record_free(RECORD_MACHINE, &restoring.machine);
    record_free(RECORD_BACKUP, &restoring.proof.value);
    guest_hardware_free(&restoring.hardware);
    machine_offer_free(&restoring.claims);
    return r;
}
