#include "host/snapshots/snapshot_configs.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/clock.h"
#include "base/units.h"
#include "devices/block/block_image.h"
#include "host/machines/disk_growth.h"
#include "host/machines/machine_files.h"
#include "host/machines/next_start.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshot_seal.h"
#include "host/snapshots/snapshots_internal.h"
#include "migrate/snapshot/snapshot.h"
#include "vmm/config/machine_slots.h"
#include "vmm/config/nic_changes.h"
#include "vmm/machine_migration.h"

int snapshot_describe_disk(struct machine_config *config, const struct disk_config *disk,
                           unsigned number, struct error *err)
{
    if (config->disk_count == MACHINE_DISKS_LIMIT)
        return error_set(err, E2BIG, "too many disks (maximum: %d)", MACHINE_DISKS_LIMIT);
    return machine_config_append_disk(config, disk, number, err);
}

// ---- the disks after a restore ----

// Whether the inventory confirms that the machine has had this file.
static bool describe_was_attached(const struct snapshot_home *home, const struct disk_config *then)
{
    auto_inventory struct inventory inventory = {0};
    if (home->config || then->base ||
        saved_machine_inventory(home->runtime_dir, home->machine, 0, &inventory, NULL) != 0)
        return false;
    const struct inventory_disk *disk =
        inventory_find_file(inventory_find_machine(&inventory, home->machine), then->path);
    return disk && disk->read_only && strcmp(disk->path, then->path) == 0;
}

// Returns NULL if the disk no longer exists. The caller checks its contents.
static const struct disk_config *describe_find_read_only(const struct snapshot_source *source,
                                                         const struct disk_config *then)
{
    const struct disk_config *now = snapshot_source_find_disk(source, then);
    if (!now)
        now = machine_config_find_path(&source->present, then->path);
    if (now || access(then->path, R_OK) != 0)
        return now;
    return source->has_own_paths || describe_was_attached(&source->home, then) ? then : NULL;
}

static bool describe_needs_consent(const struct snapshot_home *home, const struct disk_config *then)
{
    auto_inventory struct inventory inventory = {0};
    saved_machine_inventory(home->runtime_dir, home->machine, 0, &inventory, NULL);
    const struct inventory_disk *former =
        inventory_find_file(inventory_find_machine(&inventory, home->machine), then->path);
    return then->identity.needs_consent || (former && !former->made_by_ferry);
}

// The file of a disk that was detached may have other uses by now. So the snapshot's contents
// become a new disk.
static int describe_new_disk(const struct snapshot_source *source, struct disk_config *disk,
                             json_t *notes, struct error *err)
{
    char file[32], path[PATH_MAX];
    int r;
    unsigned attempt = 1;
    do {
        snprintf(file, sizeof(file), "disk%u.%u", disk->number, ++attempt);
        r = snapshots_path(&source->home, file, path, err);
    } while (!r && (faccessat(AT_FDCWD, path, F_OK, AT_SYMLINK_NOFOLLOW) == 0 ||
                    machine_config_find_path(&source->present, path)));
    if (r)
        return r;
    json_array_append_new(
        notes, json_sprintf("disk%u is no longer attached as a writable disk, so it's being "
                            "restored to a new file, '%s'. Its former file isn't overwritten",
                            disk->number, path));
    free(disk->base);
    disk->base = NULL;
    disk_config_make_raw(disk);
    if (disk->cache != BLOCK_CACHE_WRITETHROUGH)
        disk->cache = BLOCK_CACHE_WRITEBACK; // the data directory may not support direct I/O
    const bool needs_consent = describe_needs_consent(&source->home, disk);
    r = disk_identity_create(&disk->identity, err);
    disk->identity.needs_consent = needs_consent;
    return r ? r : machine_config_set_text(&disk->path, path, err);
}

// Whether the disk was copied with its machine's directory. Its record then describes the original.
static bool describe_is_in_copied_directory(const struct inventory_machine *machine,
                                            const struct inventory_disk *disk)
{
    struct statx st;
    return inventory_is_inside(machine, disk->path) &&
           statx(AT_FDCWD, machine->directory, 0, STATX_BTIME, &st) == 0 &&
           (st.stx_mask & STATX_BTIME) &&
           (uint64_t)st.stx_btime.tv_sec * NSEC_PER_SEC + st.stx_btime.tv_nsec > disk->file.born_ns;
}

// Refuses to overwrite a file that has taken the place of a disk. The caller has checked the files
// of a running machine by their locks.
static int describe_check_same_file(const struct snapshot_home *home,
                                    const struct disk_config *disk, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    if (home->force || (home->running && machine_config_find_path(home->running, disk->path)))
        return 0;
    int r = saved_machine_inventory(home->runtime_dir, home->machine, 0, &inventory, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, home->machine);
    const struct inventory_disk *known = inventory_find_file(machine, disk->path);
    if (r || !known || !inventory_is_other_file(machine, known) ||
        describe_is_in_copied_directory(machine, known))
        return r;
    return error_set(err, EEXIST,
                     "restoring would overwrite '%s', which isn't the file originally attached as "
                     "disk%u. Move the file aside, or pass --force",
                     disk->path, disk->number);
}

// Gives a disk that the machine no longer has its former file, as clients of libvirt expect. The
// inventory names that file, because the snapshot may come from another host.
static int describe_former_file(const struct snapshot_home *home, struct disk_config *disk,
                                struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    const struct inventory_disk *former = NULL;
    int r = saved_machine_inventory(home->runtime_dir, NULL, INVENTORY_EVERYTHING, &inventory, err);
    if (r)
        return r;
    const struct inventory_machine *machine = inventory_find_machine(&inventory, home->machine);
    for (size_t i = 0; machine && i < machine->disk_count; i++) {
        const struct inventory_disk *each = &machine->disks[i];
        if (each->state == DISK_STATE_DETACHED && !each->is_missing && !each->is_forgotten &&
            !each->read_only && disk_identity_same_disk(&each->identity, &disk->identity))
            former = each;
    }
    if (!former)
        return error_set(err, ENOENT,
                         "snapshot disk '%s' is no longer attached as a writable file. To restore "
                         "it to a new file, use `ferry restore %s`",
                         disk->path, home->machine);
    const struct disk_config files = inventory_files_of(former);
    disk->identity = former->identity;
    r = inventory_check_unneeded(&inventory, former->path, machine, err);
    if (!r)
        r = disk_config_take_format(disk, &files, err);
    if (!r)
        r = machine_config_set_text(&disk->base, former->base, err);
    return r ? r : machine_config_set_text(&disk->path, former->path, err);
}

static int describe_writable_disk(struct restore_plan *plan, const struct snapshot_source *source,
                                  const struct disk_config *then, json_t *notes, struct error *err)
{
    const struct disk_config *now = snapshot_source_find_disk(source, then);
    bool is_kept = now && !now->read_only;
    unsigned index = plan->config.disk_count;
    int r = snapshot_describe_disk(&plan->config, is_kept ? now : then, then->number, err);
    if (r)
        return r;
    struct disk_config *disk = &plan->config.disks[index];
    plan->from[index] = then;
    if (!is_kept && !source->home.with_hardware)
        return describe_new_disk(source, disk, notes, err);
    r = is_kept ? 0 : describe_former_file(&source->home, disk, err);
    return r ? r : describe_check_same_file(&source->home, disk, err);
}

// Devices that the machine has now stay in their slots. A disk that comes back gets its former slot
// if that is free, and the guest finds the first `restored` disks in their former order.
static void describe_keep_slots(struct restore_plan *plan, const struct snapshot_source *source,
                                unsigned restored)
{
    struct machine_config *config = &plan->config;
    uint32_t used = 0;
    for (unsigned i = 0; i < config->disk_count; i++)
        if (machine_config_find_path(&source->present, config->disks[i].path))
            used |= UINT32_C(1) << config->disks[i].slot;
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!machine_config_find_path(&source->present, config->disks[i].path) &&
            used >> config->disks[i].slot & 1)
            config->disks[i].slot = 0;
    machine_slots_assign(config);
    machine_slots_follow_order(config, restored);
}

// Without memory, the machine keeps its other disks, unless the snapshot needs their IDs.
static int describe_disks_only(struct restore_plan *plan, const struct snapshot_source *source,
                               json_t *notes, struct error *err)
{
    struct machine_config *config = &plan->config;
    int r = 0;
    struct machine_config sorted = source->then; // shares its strings
    machine_slots_sort_disks(&sorted);
    for (unsigned i = 0; i < sorted.disk_count && !r; i++) {
        const struct disk_config *then =
            machine_config_find_disk(&source->then, sorted.disks[i].number);
        const struct disk_config *now = snapshot_source_find_disk(source, then);
        if (then->read_only && source->home.with_hardware)
            now = describe_find_read_only(source, then);
        if (!then->read_only)
            r = describe_writable_disk(plan, source, then, notes, err);
        else if (now)
            r = snapshot_describe_disk(config, now, then->number, err);
    }
    const unsigned restored = config->disk_count;
    const unsigned candidates = source->home.with_hardware ? 0 : source->present.disk_count;
    for (unsigned i = 0; i < candidates && !r; i++) {
        const struct disk_config *now = &source->present.disks[i];
        const struct disk_config *kept = machine_config_find_path(config, now->path);
        if (!kept && !machine_config_find_disk(config, now->number))
            r = snapshot_describe_disk(config, now, now->number, err);
    }
    describe_keep_slots(plan, source, restored);
    return r;
}

// A snapshot from another host can't choose this host's files and networks, so only the NICs that
// were added since are removed then.
static int describe_former_hardware(struct machine_config *config,
                                    const struct snapshot_source *source, struct error *err)
{
    const struct machine_config *then = &source->next; // the machine boots
    config_members members = CONFIG_GUEST_SETTINGS & ~CONFIG_FIRMWARE;
    if (source->has_own_paths)
        members |= CONFIG_NETS | CONFIG_SHARES | CONFIG_VSOCK;
    // The record's path of the UEFI variables is only a label.
    if (source->has_own_paths && (then->firmware != FIRMWARE_UEFI || config->firmware_vars))
        members |= CONFIG_FIRMWARE | CONFIG_KERNEL | CONFIG_INITRD;
    int r = machine_config_take(config, then, members, err);
    if (!r && config->firmware != source->present.firmware && config->firmware != FIRMWARE_UEFI)
        r = machine_config_set_text(&config->firmware_vars, NULL, err);
    for (unsigned i = machine_config_nic_count(config); i-- > 0;)
        if (!machine_config_find_net(then, config->nets[i].number))
            machine_config_remove_net(config, i);
    return r;
}

// ---- the hardware that the memory needs ----

static int describe_check_read_only(const struct snapshot_source *source,
                                    const struct snapshot_file *state, unsigned index,
                                    const struct disk_config *disk, struct error *err)
{
    struct block_files files;
    uint64_t size, changed_ns, size_then, changed_then_ns;
    int r = machine_files_open_disk(disk, true, &files, err);
    if (r)
        return r;
    int fd = files.fds[BLOCK_IN_IMAGE];
    snapshot_disk_fingerprint(state, index, &size_then, &changed_then_ns);
    if (machine_file_fingerprint(fd, &size, &changed_ns) != 0 || size != size_then ||
        (changed_ns != changed_then_ns &&
         !snapshot_seal_fits_read_only_disk(source->record, disk->number, fd)))
        r = error_set(err, ESTALE, "read-only disk '%s' was modified after the snapshot",
                      disk->path);
    block_files_close(&files);
    return r;
}

json_t *snapshot_describe_read_only(const struct snapshot_source *source,
                                    const struct disk_config *then)
{
    char path[PATH_MAX];
    struct snapshot_file *state;
    struct error ignored = {0};
    const struct disk_config *disk = describe_find_read_only(source, then);
    if (!disk || !disk->read_only ||
        snapshot_file_path(&source->home, source->name, "state", path, &ignored) ||
        snapshot_open(&state, path, &ignored))
        return NULL;
    const struct machine_config *config = snapshot_config(state);
    const struct disk_config *seen = machine_config_find_disk(config, then->number);
    bool fits = seen && describe_check_read_only(source, state, (unsigned)(seen - config->disks),
                                                 disk, &ignored) == 0;
    snapshot_close(state);
    return fits ? snapshot_seal_read_only_disk(disk->path, NULL) : NULL;
}

static int describe_seen_disk(struct restore_plan *plan, const struct snapshot_source *source,
                              struct snapshot_file *state, unsigned index, json_t *notes,
                              struct error *err)
{
    const struct guest_disk *seen = &snapshot_offer(state)->hardware.disks[index];
    const struct disk_config *then = machine_config_find_disk(&source->then, seen->number);
    if (!then || then->read_only != seen->read_only)
        return error_set(err, EBADMSG, "disk%u is missing from the snapshot metadata",
                         seen->number);
    const struct disk_config *shared =
        then->read_only ? describe_find_read_only(source, then) : NULL;
    const bool has_path = strncmp(then->path, SNAPSHOT_DETACHED, strlen(SNAPSHOT_DETACHED)) != 0;
    if (then->read_only && !shared && !has_path)
        return error_set(err, ENOMEDIUM,
                         "the saved memory needs read-only disk%u, which was detached before the "
                         "machine migrated here. Pass --disks-only, or migrate the machine back",
                         seen->number);
    if (then->read_only && !shared)
        return error_set(err, ENOMEDIUM, "read-only disk '%s' is missing", then->path);
    int r = shared ? snapshot_describe_disk(&plan->config, shared, seen->number, err)
                   : describe_writable_disk(plan, source, then, notes, err);
    if (r)
        return r;
    struct disk_config *disk = &plan->config.disks[index];
    guest_disk_apply(seen, disk);
    disk->size = 0;
    return shared ? describe_check_read_only(source, state, index, disk, err) : 0;
}

static int describe_seen_net(struct machine_config *config, const struct snapshot_source *source,
                             const struct guest_nic *seen, struct error *err)
{
    const struct net_config *own = machine_config_find_net(&source->present, seen->number);
    const struct net_config *former = machine_config_find_net(&source->then, seen->number);
    const struct net_config *pending = machine_config_find_net(&source->next, seen->number);
    // A change that was pending at the snapshot still waits for the next start.
    const bool was_pending = own && former && pending && net_config_same_connection(own, pending) &&
                             !net_config_same_connection(former, pending);
    if (source->has_own_paths && (!own || was_pending))
        own = former;
    if (!own)
        return error_set(err, ENODEV,
                         "the machine no longer has net%u (add it with `ferry set %s --net ...`)",
                         seen->number, config->name);
    int r = machine_config_append_net(config, own, seen->number, err);
    if (r)
        return r;
    struct net_config *net = &config->nets[config->net_count - 1];
    // The guest has negotiated the NIC's offloads and queues.
    if (net_has_tap(net) != seen->has_offloads || net->queues != seen->queues)
        return error_set(err, ENODEV,
                         "net%u must have its original network type and queue count. To change it "
                         "back, run: ferry set %s --net net%u=NETWORK",
                         seen->number, config->name, seen->number);
    guest_nic_apply(seen, net);
    net->link_down |= former && former->link_down; // a 0.4.0 process doesn't report this
    // An address that was derived from a former name of the machine is only in the record.
    if (former && memcmp(net->mac, (uint8_t[6]){0}, sizeof(net->mac)) == 0)
        memcpy(net->mac, former->mac, sizeof(net->mac));
    return 0;
}

// Takes the settings that don't refer to host resources from `seen`.
static int describe_seen_settings(struct machine_config *config,
                                  const struct snapshot_source *source,
                                  const struct guest_hardware *seen, struct error *err)
{
    // A resizable guest may have changed its size just after the metadata was written.
    const struct machine_config *then = &source->then;
    const bool fits =
        then->boot_size.cpus
            ? seen->cpus <= then->boot_size.max_cpus && seen->memory <= then->boot_size.max_memory
            : seen->cpus == then->cpus && seen->memory == then->memory;
    if (source->has_own_paths && !fits)
        return error_set(err, EBADMSG,
                         "the saved vCPU count or memory size doesn't match the snapshot metadata");
    if (seen->firmware != source->present.firmware)
        return error_set(err, EINVAL, "the machine now uses different firmware");
    if (seen->vsock_cid && !source->present.vsock.socket)
        return error_set(err, ENODEV, "the machine no longer has a vsock device");
    config->vsock.cid = seen->vsock_cid;
    // A machine with shared folders can't save its memory.
    const config_members dropped =
        CONFIG_SHARES | CONFIG_NETS | (seen->vsock_cid ? 0 : CONFIG_VSOCK);
    const int r = machine_config_reset(config, dropped, err)
                      ?: guest_hardware_apply(seen, CONFIG_GUEST_SETTINGS, config, err);
    if (!r && snapshot_source_forbids_cpu(source, config->cpu_model))
        return error_set(err, EPERM,
                         "the snapshot came from another host and uses nested virtualization. To "
                         "allow that, run: ferry set %s --nested",
                         source->home.machine);
    return r;
}

static int describe_with_memory(struct restore_plan *plan, const struct snapshot_source *source,
                                json_t *notes, struct error *err)
{
    char path[PATH_MAX];
    struct snapshot_file *state;
    int r = snapshot_source_check_state(source, err);
    if (!r)
        r = snapshot_file_path(&source->home, source->name, "state", path, err);
    if (r)
        return r;
    r = snapshot_open(&state, path, err);
    if (r)
        return r;
    const struct guest_hardware *seen = &snapshot_offer(state)->hardware;
    r = describe_seen_settings(&plan->config, source, seen, err);
    for (unsigned i = 0; i < seen->disk_count && !r; i++)
        r = describe_seen_disk(plan, source, state, i, notes, err);
    for (unsigned i = 0; i < seen->nic_count && !r; i++)
        r = describe_seen_net(&plan->config, source, &seen->nics[i], err);
    if (!r && seen->has_net_none)
        r = machine_config_add_net(&plan->config, "none", err);
    snapshot_close(state);
    return r;
}

// ---- the next start ----

// The snapshot says which NICs the next start has, and the machine's current configuration says
// what they are connected to. So a restore opens no port that has been closed since.
static int describe_next_nics(struct machine_config *next, const struct machine_config *continued,
                              const struct snapshot_source *source, struct error *err)
{
    int r = machine_config_reset(next, CONFIG_NETS, err);
    for (unsigned i = 0; i < source->next.net_count && !r; i++) {
        const struct net_config *wanted = &source->next.nets[i];
        const struct net_config *own = machine_config_find_net(&source->present, wanted->number);
        if (!own)
            own = machine_config_find_net(continued, wanted->number);
        if (wanted->kind == NET_NONE)
            own = wanted;
        else if (!own || own->kind == NET_NONE)
            continue;
        struct net_config nic = *own; // shares its strings
        nic.slot = wanted->slot;
        r = machine_config_append_net(next, &nic, wanted->number, err);
    }
    return r;
}

// libvirt reverts a domain's persistent definition too, so the next start omits disks that were
// only attached live, and includes those that were only configured, if the machine still has them.
static int describe_next_disks(struct machine_config *next, const struct machine_config *continued,
                               const struct snapshot_source *source, struct error *err)
{
    const json_t *listed = json_object_get(source->record, "saved_disks");
    auto_config struct machine_config saved = {0};
    if (!listed)
        return 0;
    int r = machine_config_read_part(&saved, listed, CONFIG_DISKS, ORIGIN_HOST, err)
                ?: machine_config_reset(next, CONFIG_DISKS, err);
    for (unsigned i = 0; i < saved.disk_count && !r; i++) {
        const struct disk_config *wanted = &saved.disks[i];
        const struct disk_config *own = snapshot_source_find_disk(source, wanted);
        for (unsigned k = 0; k < source->then.disk_count; k++)
            if (snapshot_is_same_disk(&source->home, wanted, &source->then.disks[k]))
                own = machine_config_find_disk(continued, source->then.disks[k].number);
        if (!own)
            continue;
        r = snapshot_describe_disk(next, own, wanted->number, err);
        if (!r)
            next->disks[next->disk_count - 1].slot = wanted->slot;
    }
    return r;
}

// The guest continues with the serial numbers that it saw, but boots with the saved ones.
static void describe_next_serials(struct machine_config *next, const struct snapshot_source *source)
{
    for (unsigned i = 0; i < source->next.disk_count; i++) {
        const struct disk_config *then = &source->next.disks[i];
        const struct disk_config *saved = snapshot_source_find_disk(source, then) ?: then;
        struct disk_config *disk = machine_config_find_disk(next, then->number);
        if (disk)
            memcpy(disk->serial, saved->serial, sizeof(disk->serial));
    }
}

static int describe_pending(struct machine_config *next, const struct machine_config *continued,
                            const struct snapshot_source *source, struct error *err)
{
    const config_members pending = machine_config_differences(&source->then, &source->next);
    const config_members of_guest = pending & CONFIG_GUEST_SETTINGS & ~CONFIG_FIRMWARE;
    int r = machine_config_take(next, &source->next, of_guest, err);
    if (r)
        return r;
    r = machine_config_take(next, &source->present, pending & (CONFIG_SHARES | CONFIG_VSOCK), err);
    if (r)
        return r;
    for (unsigned i = 0; i < next->share_count; i++)
        next->shares[i].slot = 0; // a device of the snapshot may need the slot
    if (pending & CONFIG_VSOCK && !source->next.vsock.socket)
        r = machine_config_reset(next, CONFIG_VSOCK, err);
    if (!r && pending & CONFIG_NETS)
        r = describe_next_nics(next, continued, source, err);
    if (!r && source->home.with_hardware)
        r = describe_next_disks(next, continued, source, err);
    describe_next_serials(next, source);
    machine_config_trim_boot(next);
    return r ? r : machine_config_check(next, err);
}

int snapshot_describe_next(struct machine_config *next, const struct machine_config *continued,
                           const struct snapshot_source *source, json_t *notes, struct error *err)
{
    char list[200];
    int r = machine_config_copy(next, continued, err);
    if (r)
        return r;
    r = describe_pending(next, continued, source, err);
    if (r)
        return r;
    config_members undone = next_start_differences(&source->present, next) &
                            (CONFIG_GUEST_SETTINGS | CONFIG_SHARES | CONFIG_VSOCK);
    if (machine_config_nic_count(next) != machine_config_nic_count(&source->present))
        undone |= CONFIG_NETS;
    if (undone)
        json_array_append_new(notes,
                              json_sprintf("settings reverted to their snapshot values: %s",
                                           config_members_format(undone, list, sizeof(list))));
    return 0;
}

int snapshot_describe_persistent(struct machine_config *next, const struct machine_config *restored,
                                 const struct snapshot_source *source, struct error *err)
{
    int r = machine_config_copy(next, restored, err);
    if (!r && source->home.with_hardware)
        r = describe_next_disks(next, restored, source, err);
    machine_config_trim_boot(next);
    return r;
}

// ---- the whole plan ----

static void describe_note_shrinking(const struct restore_plan *plan,
                                    const struct snapshot_source *source, json_t *notes)
{
    for (unsigned i = 0; notes && i < plan->config.disk_count; i++) {
        struct block_reader then = {0};
        struct error ignored = {0};
        uint64_t now;
        char size[32];
        if (plan->from[i] && disk_growth_measure(&plan->config.disks[i], &now, &ignored) == 0 &&
            snapshot_source_open_disk(source, plan->from[i], false, &then, &ignored) == 0 &&
            then.size < now)
            json_array_append_new(notes,
                                  json_sprintf("disk%u reverted to its previous size of %s",
                                               plan->config.disks[i].number,
                                               units_format_size(then.size, size, sizeof(size))));
        block_reader_close(&then);
    }
}

int snapshot_describe_restored(struct restore_plan *plan, const struct snapshot_source *source,
                               bool memory, json_t *notes, struct error *err)
{
    struct error why = {0};
    if (machine_config_copy(&plan->config, &source->present, err) ||
        machine_config_reset(&plan->config, CONFIG_DISKS, err))
        return -ENOMEM;
    const int refused = memory ? describe_with_memory(plan, source, notes, &why) : 0;
    if (refused == -EEXIST) // --disks-only is no way out
        return error_set(err, EEXIST, "%s", why.message);
    if (refused)
        return error_set(
            err, why.code,
            "%s. Nothing was restored. To restore without resuming the guest, use --disks-only",
            why.message);
    if (!memory && source->home.with_hardware &&
        describe_former_hardware(&plan->config, source, err))
        return -ENOMEM;
    int r = memory ? 0 : describe_disks_only(plan, source, notes, err);
    if (!r)
        describe_note_shrinking(plan, source, notes);
    machine_config_trim_boot(&plan->config);
    for (unsigned i = 0; i < source->present.disk_count && !r; i++)
        if (!machine_config_find_path(&plan->config, source->present.disks[i].path))
            json_array_append_new(
                notes,
                json_sprintf("detached '%s' because it isn't in the snapshot. Its data was kept",
                             source->present.disks[i].path));
    return r ? r : machine_config_check(&plan->config, err);
}
