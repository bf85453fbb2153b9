#include "cluster/api/backups/restore_plan.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "cluster/api/copy_plan.h"
#include "cluster/records/constraints.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/whereabouts.h"
#include "host/backups/backup.h"
#include "host/disks/inventory.h"
#include "host/pools/volumes.h"
#include "vmm/config/claimed_settings.h"

enum { UNCOUNTED_SIZE = 4 << 20 };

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

bool restore_accepts_settings(const struct api_call *call)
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

bool restore_trusts_claims(const struct restoring *restoring)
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

int restore_describe(const struct restoring *restoring, struct machine_config *config,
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

bool restore_file_is_shared(const struct restoring *restoring, const char *path)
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

int restore_plan(const struct restoring *restoring, struct copy_plan *plan, struct error *err)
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
