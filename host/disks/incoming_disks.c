#include "host/disks/incoming_disks.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/confined_path.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"

enum { QCOW2_STAGING_LIMIT = 512 << 20 }; // bytes

// ---- files without a stamp ----

static uint64_t incoming_disks_time_ns(const struct statx_timestamp *time)
{
    return (uint64_t)time->tv_sec * NSEC_PER_SEC + time->tv_nsec;
}

// Whether the stamped file was last changed before the machine left. The migration record's mtime
// is the time at which the machine left. But if that mtime is just after the record's creation
// time, the record has been copied and has lost its original mtime.
static bool incoming_disks_predates_outgoing(const struct inventory_machine *machine,
                                             const struct disk_stamp *stamp)
{
    enum { COPY_MS = 10 };
    struct statx record;
    auto_close int dir = open(machine->directory, O_PATH | O_DIRECTORY | O_CLOEXEC);
    if (statx(dir, MIGRATION_RECORD, 0, STATX_MTIME | STATX_BTIME, &record) != 0)
        return false;
    const uint64_t left_ns = incoming_disks_time_ns(&record.stx_mtime);
    const uint64_t made_ns = incoming_disks_time_ns(&record.stx_btime);
    bool is_copy = record.stx_mask & STATX_BTIME && left_ns >= made_ns &&
                   left_ns <= made_ns + COPY_MS * NSEC_PER_MSEC;
    return !is_copy && stamp->ctime_ns <= left_ns;
}

struct disk_identity incoming_disks_derive_identity(const struct uuid *machine, unsigned number,
                                                    const char *path)
{
    struct disk_identity identity = {.uuid = *machine};
    uint8_t *first = identity.uuid.bytes, *last = first + 12;
    bytes_put_u32(first, bytes_get_u32(first) ^ crc32c(0, path, strlen(path)));
    bytes_put_u32(last, bytes_get_u32(last) ^ ~number);
    return identity;
}

// Skips files that ferry has made. Their paths are the same on all hosts and are reused, so an
// identity derived from such a path isn't unique.
void incoming_disks_recognise(struct inventory_machine *machine,
                              const struct machine_config *config)
{
    if (!machine || machine->migration != SAVED_MIGRATED || machine->outgoing)
        return;
    for (size_t i = 0; i < machine->disk_count; i++) {
        struct inventory_disk *old = &machine->disks[i];
        const struct disk_identity derived =
            incoming_disks_derive_identity(&config->uuid, (unsigned)old->number, old->path);
        bool returns = false;
        for (unsigned k = 0; k < config->disk_count; k++)
            returns |= disk_identity_same_disk(&derived, &config->disks[k].identity);
        if (!returns || old->made_by_ferry || old->read_only ||
            disk_identity_same_disk(&derived, &old->identity))
            continue;
        const struct disk_stamp stamp = disk_stamp_read(old->path);
        old->identity = derived;
        if (old->state == DISK_STATE_UNKNOWN && incoming_disks_predates_outgoing(machine, &stamp)) {
            old->state = DISK_STATE_OLD;
            old->stamp = stamp;
        }
    }
}

int incoming_disks_check_variables(const struct inventory *inventory,
                                   const struct inventory_machine *machine, const char *path,
                                   struct error *err)
{
    const struct disk_stamp stamp = disk_stamp_read(path);
    struct error why = {0};
    if (stamp.size && !incoming_disks_predates_outgoing(machine, &stamp))
        return error_set(err, EEXIST,
                         "UEFI variables file '%s' already exists on the destination and may have "
                         "been modified there. Move it aside",
                         path);
    return inventory_check_unneeded(inventory, path, machine, &why)
               ? error_set(err, EBUSY,
                           "cannot overwrite the old UEFI variables on the destination: %s",
                           why.message)
               : 0;
}

// ---- choosing ----

// If there are several copies, choose the one that the machine used last.
const struct inventory_disk *incoming_disks_find_copy(const struct inventory_machine *machine,
                                                      const struct disk_config *disk)
{
    const struct inventory_disk *found = NULL;
    for (size_t i = 0; machine && i < machine->disk_count; i++) {
        const struct inventory_disk *copy = &machine->disks[i];
        if (copy->is_forgotten || !disk_identity_same_disk(&copy->identity, &disk->identity) ||
            (copy->state == DISK_STATE_INCOMPLETE && copy->made_by_ferry))
            continue;
        if (!found || copy->number >= 0 ||
            (found->number < 0 &&
             disk_identity_compare(&copy->identity, &found->identity) == DISK_NEWER))
            found = copy;
    }
    return found;
}

static char *incoming_disks_directory_of(const char *path)
{
    return strndup(path, (size_t)(basename(path) - path));
}

enum incoming_way incoming_disks_find_way(const struct inventory_disk *old)
{
    char staged[PATH_MAX];
    struct stat st;
    auto_free char *directory =
        incoming_disks_directory_of(inventory_staging_path(old->path, &old->identity, staged));
    bool can_stage = directory && access(directory, W_OK) == 0;
    if (old->is_missing)
        return can_stage && !old->backing && lstat(old->path, &st) != 0 ? INCOMING_STAGED
                                                                        : INCOMING_NEW;
    if (stat(old->path, &st) != 0 || !S_ISREG(st.st_mode))
        return INCOMING_NEW;
    bool keeps_owner = geteuid() == 0 || (st.st_uid == geteuid() &&
                                          (st.st_gid == getegid() || group_member(st.st_gid)));
    // A staged qcow2 file starts as a copy of the old one, for which the source doesn't wait long.
    if (old->backing && disk_files_measure_copy(old->path) > QCOW2_STAGING_LIMIT)
        can_stage = false;
    if (can_stage && keeps_owner && (st.st_nlink == 1 || old->made_by_ferry))
        return INCOMING_STAGED;
    return old->made_by_ferry ? INCOMING_NEW : INCOMING_IN_PLACE;
}

// Returns an enum incoming_way, or -errno with a message if the user has to decide.
static int incoming_disks_judge(const struct inventory *inventory,
                                const struct inventory_machine *machine,
                                const struct inventory_disk *old, const struct disk_config *disk,
                                struct error *err)
{
    char name[INVENTORY_NAME_SIZE];
    struct error need = {0};
    // The source may still be using a shared file.
    if (old->state == DISK_STATE_SHARED || (old->read_only && !old->made_by_ferry))
        return INCOMING_NEW;
    if (old->backing && disk->read_only) // its server couldn't write the new contents
        return INCOMING_NEW;
    const enum disk_relation relation = disk_identity_compare(&old->identity, &disk->identity);
    // Nobody depends on the path of ferry's own file, so a copy in an unknown state is simply kept.
    if (old->state == DISK_STATE_UNKNOWN && old->made_by_ferry &&
        (relation == DISK_OLDER || relation == DISK_SAME))
        return INCOMING_NEW;
    const struct disk_facts facts = {.state = old->state,
                                     .is_requested =
                                         old->is_outdated && old->state == DISK_STATE_OLD,
                                     .relation = relation};
    const char *refusal = old->is_missing ? NULL : disk_rules_refuse_replacement(&facts);
    // The guest can't have written to a read-only disk, so the user needn't choose between the
    // copies.
    if (refusal && old->made_by_ferry && old->read_only && disk->read_only)
        return INCOMING_NEW;
    if (refusal)
        return error_set(
            err, EEXIST,
            "copying disk%u would overwrite '%s', and %s. To keep the file, rename it. To discard "
            "it instead, run this on the destination: ferry disk outdate %s",
            disk->number, old->path, refusal, inventory_name_disk(machine, old, name));
    if (inventory_check_unneeded(inventory, old->path, machine, &need) == 0)
        return (int)incoming_disks_find_way(old);
    return old->made_by_ferry
               ? INCOMING_NEW
               : error_set(err, EBUSY,
                           "cannot overwrite the old copy of disk%u on the destination: %s",
                           disk->number, need.message);
}

// Adds a number to `path` while another disk of the machine has that path. Creating the disk fails
// if a file exists there that the inventory doesn't know.
static int incoming_disks_find_free_path(const struct inventory_machine *machine,
                                         char path[PATH_MAX], struct error *err)
{
    size_t length = strlen(path);
    for (unsigned number = 2; length < PATH_MAX - 16; number++) {
        const struct inventory_disk *there = inventory_find_file(machine, path);
        if (!there || (there->is_forgotten && there->is_missing) ||
            (there->state == DISK_STATE_INCOMPLETE && there->made_by_ferry))
            return 0;
        snprintf(path + length, PATH_MAX - length, ".%u", number);
    }
    return error_set_errno(err, ENAMETOOLONG, "cannot create '%s'", path);
}

int incoming_disks_choose(struct incoming_disks *incoming, const struct inventory *inventory,
                          const struct inventory_machine *machine, struct machine_config *config,
                          unsigned index, bool insists, char path[PATH_MAX], struct error *err)
{
    struct disk_config *disk = &config->disks[index];
    const struct inventory_disk *old = incoming_disks_find_copy(machine, disk);
    int way = old ? incoming_disks_judge(inventory, machine, old, disk, err) : INCOMING_NEW;
    if (way < 0)
        return way;
    if (old && old->made_by_ferry && insists &&
        strncmp(old->path, path, (size_t)(basename(path) - path)) != 0)
        way = INCOMING_NEW;
    incoming->ways[index] = (enum incoming_way)way;
    if (!old || way == INCOMING_NEW) {
        int r = incoming_disks_find_free_path(machine, path, err);
        return r ? r : disk_identity_advance(&disk->identity, 0, err);
    }
    incoming->stamps[index] = disk_stamp_read(old->path);
    snprintf(path, PATH_MAX, "%s", old->path);
    const struct disk_config files = inventory_files_of(old);
    int r = disk_config_take_format(disk, &files, err);
    return r ? r : disk_identity_advance(&disk->identity, disk_identity_state(&old->identity), err);
}

const char *incoming_disks_path(const struct incoming_disks *incoming,
                                const struct machine_config *config, unsigned index,
                                char buffer[PATH_MAX])
{
    const struct disk_config *disk = &config->disks[index];
    struct disk_identity identity = disk->identity;
    if (disk->read_only && !disk_identity_is_set(&identity)) // several machines may bring one ISO
        identity =
            (struct disk_identity){.states = {bytes_get_u32(config->uuid.bytes)}, .state_count = 1};
    return incoming->ways[index] == INCOMING_STAGED
               ? inventory_staging_path(disk->path, &identity, buffer)
               : disk->path;
}

// ---- the copy ----

void incoming_disks_clear(const struct inventory *inventory, struct inventory_machine *machine)
{
    for (size_t i = 0; i < machine->disk_count; i++)
        if (machine->disks[i].state == DISK_STATE_INCOMPLETE && !machine->disks[i].is_missing)
            inventory_delete(inventory, machine, &machine->disks[i], false, NULL);
}

int incoming_disks_claim(const char *path, const struct disk_stamp *stamp, int *fd,
                         struct error *err)
{
    *fd = path_open(path, O_RDWR | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    if (*fd == -ENOENT)
        return 0;
    int r = *fd < 0 ? 0 : block_image_claim(*fd, path, false, err);
    if (!r && disk_stamp_compare(stamp, path) != DISK_UNCHANGED)
        r = error_set(err, ESTALE,
                      "'%s' was modified on the destination during the migration, and overwriting "
                      "it would lose those changes",
                      path);
    return r;
}

// Records one copy as incomplete. The copy counts as complete once the disk's history in the saved
// configuration reaches `next_state` (inventory_merge_identity()).
static int incoming_disks_begin_one(const struct incoming_disks *incoming,
                                    struct inventory_machine *machine,
                                    const struct machine_config *config, unsigned index,
                                    struct error *err)
{
    char buffer[PATH_MAX];
    struct stat st;
    const struct disk_config *disk = &config->disks[index];
    const char *path = incoming_disks_path(incoming, config, index, buffer);
    const enum incoming_way way = incoming->ways[index];
    auto_close int old = -1;
    int r = way == INCOMING_NEW
                ? 0
                : incoming_disks_claim(disk->path, &incoming->stamps[index], &old, err);
    if (r)
        return r;
    if (way != INCOMING_IN_PLACE && lstat(path, &st) == 0)
        return error_set(err, EEXIST, "disk '%s' already exists on this host", path);
    struct inventory_disk *copy = way == INCOMING_IN_PLACE && disk->is_qcow2
                                      ? inventory_add_disk(machine, disk)
                                      : inventory_add_file(machine, path, disk->base);
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    copy->identity = disk->identity;
    copy->next_state = disk_identity_state(&disk->identity);
    copy->state = DISK_STATE_INCOMPLETE;
    copy->made_by_ferry = way != INCOMING_IN_PLACE;
    copy->is_forgotten = false;
    return 0;
}

int incoming_disks_begin(const struct incoming_disks *incoming, const struct inventory *inventory,
                         struct inventory_machine *machine, const struct machine_config *config,
                         struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        struct inventory_disk *old = inventory_find_file(machine, config->disks[i].path);
        if (old && incoming->ways[i] == INCOMING_STAGED)
            old->next_state = disk_identity_state(&config->disks[i].identity);
        if (incoming->ways[i])
            r = incoming_disks_begin_one(incoming, machine, config, i, err);
    }
    return r ? r : inventory_save(inventory, machine, err);
}

// ---- the end ----

int incoming_disks_claim_old(const struct incoming_disks *incoming,
                             const struct machine_config *config, int fds[MACHINE_DISKS_LIMIT],
                             struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++) {
        fds[i] = -1;
        if (!r && incoming->ways[i] == INCOMING_STAGED)
            r = incoming_disks_claim(config->disks[i].path, &incoming->stamps[i], &fds[i], err);
    }
    return r;
}

int incoming_disks_commit(const struct incoming_disks *incoming,
                          const struct machine_config *config, struct error *err)
{
    char buffer[PATH_MAX], map[PATH_MAX];
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        if (incoming->ways[i] != INCOMING_STAGED)
            continue;
        const char *staged = incoming_disks_path(incoming, config, i, buffer);
        bool has_map = block_overlay_map_path(staged, map) == 0 && access(map, F_OK) == 0;
        const bool is_new_iso = config->disks[i].read_only && !has_map && !incoming->stamps[i].size;
        r = is_new_iso ? disk_files_move(staged, config->disks[i].path, err)
                       : disk_files_replace(staged, config->disks[i].path, has_map, err);
    }
    return r;
}

void incoming_disks_abort(const struct incoming_disks *incoming, const char *root,
                          const struct machine_config *config)
{
    char buffer[PATH_MAX];
    auto_inventory struct inventory inventory = {0};
    if (inventory_open(&inventory, root, config->name, INVENTORY_LOCK, NULL) != 0)
        return;
    struct inventory_machine *machine = inventory_find_machine(&inventory, config->name);
    for (unsigned i = 0; machine && i < config->disk_count; i++) {
        struct inventory_disk *copy =
            inventory_find_file(machine, incoming_disks_path(incoming, config, i, buffer));
        if (!incoming->ways[i] || !copy)
            continue;
        const struct disk_facts facts = {.state = copy->state,
                                         .made_by_ferry = copy->made_by_ferry};
        if (disk_files_delete(copy->path, &facts, NULL) == 0) {
            copy->is_forgotten = true;
            copy->made_by_ferry = false;
        }
    }
    if (machine)
        inventory_save(&inventory, machine, NULL);
}

// Updates a file that was shared when the machine left, but that the machine returned without.
static int incoming_disks_unshare(struct inventory_disk *file, const struct machine_config *config,
                                  struct error *err)
{
    bool was_copied = false;
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (disk_identity_compare(&file->identity, &config->disks[i].identity) == DISK_SAME)
            return 0; // the machine may reach the same file through another mount
        was_copied |= disk_identity_same_disk(&file->identity, &config->disks[i].identity);
    }
    file->stamp = disk_stamp_read(file->path);
    const enum disk_state outdated = file->made_by_ferry ? DISK_STATE_UNKNOWN : DISK_STATE_OLD;
    file->state = was_copied && !file->read_only ? outdated : DISK_STATE_DETACHED;
    // A return overwrites old copies, but this one may have changed, so fork its history.
    return file->state == DISK_STATE_OLD ? disk_identity_advance(&file->identity, 0, err) : 0;
}

int incoming_disks_end(const struct incoming_disks *incoming, const char *root,
                       const struct machine_config *config, bool are_old, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = inventory_open(&inventory, root, config->name, INVENTORY_LOCK, err);
    struct inventory_machine *machine = inventory_find_machine(&inventory, config->name);
    if (r || !machine)
        return r;
    for (unsigned i = 0; are_old && i < config->disk_count; i++) {
        struct inventory_disk *copy = inventory_find_file(machine, config->disks[i].path);
        if (!incoming->ways[i] || !copy)
            continue;
        copy->identity = config->disks[i].identity;
        copy->state = DISK_STATE_OLD;
        copy->stamp = disk_stamp_read(copy->path);
    }
    for (size_t i = 0; !are_old && i < machine->disk_count && !r; i++)
        if (machine->disks[i].state == DISK_STATE_SHARED && machine->disks[i].number < 0)
            r = incoming_disks_unshare(&machine->disks[i], config, err);
    return r ? r : inventory_save(&inventory, machine, err);
}
