#include "cluster/worker/cluster_trial.h"

#include <unistd.h>

#include "base/json_fields.h"
#include "host/disks/managed_disks.h"
#include "host/disks/storage_marker.h"
#include "host/machines/machine_trial.h"
#include "host/machines/run_record.h"
#include "host/machines/running_disks.h"
#include "host/pools/volumes.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/runtime_dir.h"

// The run record also has the devices that were plugged in, and the port for `ferry ssh`.
static int cluster_trial_describe_predecessor(const json_t *request, const char *name,
                                              struct machine_config *predecessor, struct error *err)
{
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, json_field_text(request, "runtime_dir"), err);
    if (r)
        return r;
    const bool is_known = json_field_flag(request, "runs_here") &&
                          run_record_describe_running(&dir, name, predecessor);
    if (!is_known)
        r = machine_config_read(predecessor, json_object_get(request, "description"), ORIGIN_HOST,
                                err);
    else if (json_field_flag(request, "has_locks"))
        r = running_disks_check_same_files(&dir, name, predecessor, err);
    runtime_dir_close(&dir);
    return r;
}

// Marks the volumes and networks that the agent makes only when the machine is about to start.
static void cluster_trial_mark_prepared(const json_t *request, struct machine_trial *trial)
{
    const json_t *nics = json_object_get(request, "cluster_cards"), *volume;
    size_t position;
    json_array_foreach (json_object_get(request, "volumes"), position, volume)
        trial->new_volumes |= 1u << json_field_number(volume, "index");
    for (unsigned i = 0; i < trial->config->net_count; i++) {
        const struct net_config *net = &trial->config->nets[i];
        if (net->kind == NET_NAMED && json_list_find(nics, "network", net->interface))
            trial->cluster_nics |= 1u << i;
    }
}

// A trial claims no disk, so it doesn't notice on its own that a file can't be claimed.
static int cluster_trial_check_owners(const struct machine_trial *trial, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < trial->config->disk_count && trial->predecessor && !r; i++) {
        const struct disk_config *disk = &trial->config->disks[i];
        if (managed_disk_is_file(disk) && access(disk->path, F_OK) == 0)
            r = disk_epoch_check_owner(disk->path, &trial->config->uuid, err);
    }
    return r;
}

int cluster_trial_run(const json_t *request, unsigned restored_disks, const char *memory_file,
                      json_t **result, struct error *err)
{
    auto_config struct machine_config next = {0}, predecessor = {0};
    struct machine_trial trial = {
        .runtime_dir = json_field_text(request, "runtime_dir"),
        .config = &next,
        .predecessor_is_elsewhere = !json_field_flag(request, "runs_here"),
        .is_managed = true,
        .memory_file = memory_file,
        .new_disks = (unsigned)json_field_number(request, "next_new_disks")};
    int r = machine_config_read(&next, json_object_get(request, "next"), ORIGIN_HOST, err);
    if (!r && json_field_flag(request, "runs")) {
        r = cluster_trial_describe_predecessor(request, next.name, &predecessor, err);
        trial.predecessor = &predecessor;
    }
    if (json_field_flag(request, "disks_only")) {
        *result = json_pack("{s:s}", "replaced", r == -ESTALE ? err->message : "");
        return 0;
    }
    if (r)
        return r;
    struct disk_expectation expected;
    disk_expectation_from_json(&expected, json_object_get(request, "expected"));
    expected.machine = next.uuid;
    r = storage_markers_check(&next, json_object_get(request, "markers"), err);
    if (!r)
        r = managed_disks_check(&next, &expected, trial.new_disks, err);
    if (!r)
        r = cluster_trial_check_owners(&trial, err);
    if (!r)
        r = volumes_try(json_object_get(request, "volumes"), err);
    if (r)
        return r;
    for (unsigned i = 0; i < next.disk_count; i++) {
        if (!managed_disk_is_file(&next.disks[i]))
            continue;
        if (pool_check_not_base(next.disks[i].path, true, err) != 0)
            return -err->code;
        trial.replaced_disks |= restored_disks & ~trial.new_disks & 1u << i;
    }
    cluster_trial_mark_prepared(request, &trial);
    r = machine_trial_run(&trial, err);
    *result = r ? NULL : json_pack("{s:s}", "untried", trial.untried);
    return r;
}
