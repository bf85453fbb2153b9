// backup.list, backup.restore
//
// A restore only writes records. The machine's host copies the disks before the first start
// (cluster/worker/cluster_copy.h). The backup is hostile: it names no file of a host, and its
// claims apply only if the caller accepts them (vmm/config/claimed_settings.h).
#include <stdio.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/backups/backups.h"
#include "cluster/api/backups/restore_plan.h"
#include "cluster/api/copy_plan.h"
#include "cluster/api/record_rules.h"
#include "cluster/records/constraints.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"
#include "host/backups/backup.h"
#include "vmm/config/machine_offer.h"

// Starts and takeovers that are under way can still raise the epoch of a deleted machine.
enum { EPOCH_MARGIN = 1000 };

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
    const char *name = MACHINE_FULL_NAME(&restoring->machine);
    if (!replica_may_exist(&call->view, entry))
        return 0;
    // Even a replica that is recorded as behind is usually newer than a backup.
    return api_refuse(call, EBUSY,
                      "cannot restore '%s': its replica on host '%s' may have newer data. To "
                      "use the replica, run `ferry start %s --from-replica`. To discard it, "
                      "run `ferry set %s --replica off`, and then repeat this command",
                      name, entry->owner.replica.host, name, name);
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
