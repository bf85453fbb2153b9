#include "programs/ferry-machine/cluster_clone.h"

#include <linux/magic.h>
#include <sys/vfs.h>

#include "host/clones/clone_identity.h"
#include "host/machines/machine_client.h"
#include "programs/ferry-machine/machine_launch.h"
#include "vmm/config/machine_size.h"
#include "vmm/disks/disk_epoch.h"

// The guest of an earlier start may have written to the disks before its host was lost.
static bool cluster_clone_has_new_disks(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_evidence found;
        if (config->disks[i].read_only)
            continue;
        disk_epoch_examine(config->disks[i].path, &found);
        if (found.status != DISK_EVIDENCE_UNCLAIMED)
            return false;
    }
    return true;
}

// The template is deleted while the clone runs. On a network file system, a mapping wouldn't
// survive that.
static bool cluster_clone_may_map(const char *state)
{
    struct statfs st;
    return statfs(state, &st) == 0 &&
           (st.f_type == EXT4_SUPER_MAGIC || st.f_type == XFS_SUPER_MAGIC ||
            st.f_type == BTRFS_SUPER_MAGIC || st.f_type == TMPFS_MAGIC);
}

// After hot plugs, only the original's process knew in which PCI slots the devices were.
static void cluster_clone_take_slots(struct machine_config *config,
                                     const struct machine_config *original)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk =
            machine_config_find_disk(original, config->disks[i].number);
        config->disks[i].slot = disk ? disk->slot : 0;
    }
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *net = machine_config_find_net(original, config->nets[i].number);
        config->nets[i].slot = net ? net->slot : 0;
    }
}

// Nobody waits for this process's answer. So a guest whose program fails is reset, and gets its
// identity from the new seed.
static void cluster_clone_introduce(struct machine_config *config,
                                    const struct start_request *request)
{
    struct machine_config *original = snapshot_config(request->snapshot);
    char process[UUID_TEXT_SIZE];
    struct runtime_dir dir;
    struct error why = {0};
    if (runtime_dir_open(&dir, request->runtime_dir, &why))
        return;
    uuid_format(&config->uuid, process);
    uuid_format(&original->uuid, original->name); // MAC addresses are derived from that name
    machine_config_rename(config, request->lease->name);
    int r = clone_identity_give(&dir, process, config, original, NULL, &why);
    if (r && r != -ENOTCONN)
        machine_client_call(&dir, process, "reset", NULL, &why);
    runtime_dir_close(&dir);
}

int cluster_clone_launch(const char *state, struct machine_config *config,
                         struct start_request *request, struct error *err)
{
    if (start_request_manage(config, request->lease, err) || machine_config_check(config, err))
        return STATUS_FAILED;
    if (!cluster_clone_has_new_disks(config))
        return machine_launch(config, request, err);
    if (snapshot_open(&request->snapshot, state, err))
        return STATUS_FAILED;
    cluster_clone_take_slots(config, snapshot_config(request->snapshot));
    for (unsigned i = 0; i < config->disk_count; i++)
        config->disks[i].size = 0;
    request->own_images = true;
    request->force = true; // the disks are copies, so their times aren't those in the state file
    request->load_whole |= !cluster_clone_may_map(state);
    int status = STATUS_FAILED;
    if (machine_size_resume(config, snapshot_config(request->snapshot), err) == 0 &&
        machine_config_check(config, err) == 0)
        status = machine_launch(config, request, err);
    if (status == STATUS_OK)
        cluster_clone_introduce(config, request);
    snapshot_close(request->snapshot);
    return status;
}
