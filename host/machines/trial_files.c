#include "host/machines/trial_files.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/files/free_space.h"
#include "base/files/path_links.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/text/text_list.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "devices/block/rbd_address.h"
#include "host/disks/lock_helper.h"
#include "host/disks/managed_disks.h"
#include "host/machines/image_check.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_files.h"
#include "host/pools/pools.h"
#include "vmm/boot/firmware_files.h"
#include "vmm/helpers/helper.h"
#include "vmm/qcow2/qcow2_helper.h"
#include "vmm/ram.h"

enum { NBD_SILENCE_MS = 1000, NBD_PING_MS = 5000, NBD_PING_POLL_MS = 20 };

// ---- files ----

// Whether `held`, a path of the predecessor, may be the file at `path`. If the predecessor's file
// was renamed, it may be any file.
static bool trial_may_be_same_file(const char *held, const char *path)
{
    struct stat first, second;
    if (!held || block_nbd_is_address(held))
        return false;
    if (stat(held, &first) != 0)
        return true;
    return stat(path, &second) == 0 && first.st_dev == second.st_dev &&
           first.st_ino == second.st_ino;
}

static bool trial_disk_is_held(const struct machine_trial *trial, const char *path)
{
    for (unsigned i = 0; trial->predecessor && i < trial->predecessor->disk_count; i++)
        if (trial_may_be_same_file(trial->predecessor->disks[i].path, path))
            return true;
    return false;
}

// Creates a file without a name in the directory of `path`, and writes its first byte. `size` is in
// bytes. Returns 0 or -errno. On file systems without such files, such as NFS, the directory's
// permissions and the free space decide.
static int trial_create_beside(const char *path, uint64_t size)
{
    const char *name;
    auto_close int dir = path_open_parent(path, &name);
    if (dir < 0)
        return dir;
    auto_close int fd = openat(dir, ".", O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600);
    if (fd < 0 && errno == EOPNOTSUPP) {
        struct free_space space;
        if (faccessat(dir, ".", W_OK, AT_EACCESS) != 0)
            return -errno;
        return free_space_measure(dir, NULL, &space) == 0 && !space.available ? -ENOSPC : 0;
    }
    if (fd < 0 || ftruncate(fd, (off_t)size) != 0 || write(fd, "", 1) != 1)
        return -errno;
    return 0;
}

// ---- disks ----

// Closing a block device that was open for writing makes udev read the guest's partitions, so the
// trial opens it only for reading.
static int trial_try_device(const struct disk_config *disk, bool is_held, struct error *err)
{
    const struct block_file_config reading = {.read_only = true};
    char holder[80];
    auto_close int fd = block_image_open(disk->path, &reading, err);
    if (fd < 0)
        return fd;
    if (!disk->read_only && faccessat(AT_FDCWD, disk->path, W_OK, AT_EACCESS) != 0)
        return error_set_errno(err, errno, "cannot write to disk image '%s'", disk->path);
    if (!is_held && block_image_holder(fd, disk->read_only, holder, sizeof(holder)))
        return error_set(err, EAGAIN, "disk image '%s' is in use by %s", disk->path,
                         *holder ? holder : "another process");
    return 0;
}

// Opens and locks the image as a start does, and closes it immediately.
static int trial_try_image(const struct machine_trial *trial, const struct disk_config *disk,
                           struct error *err)
{
    const struct block_file_config config = {.read_only = disk->read_only};
    const bool is_held = trial_disk_is_held(trial, disk->path);
    char map[PATH_MAX];
    struct stat st = {0};
    if (stat(disk->path, &st) == 0 && S_ISBLK(st.st_mode))
        return trial_try_device(disk, is_held, err);
    auto_close int image = block_image_open(disk->path, &config, err);
    if (image < 0)
        return image;
    if (disk->base && block_overlay_find_kind(disk->path, NULL) == BLOCK_OVERLAY_NEEDED &&
        block_overlay_map_path(disk->path, map) == 0) {
        auto_close int fd = block_image_open(map, &config, err);
        if (fd < 0)
            return fd;
    }
    return is_held ? 0 : block_image_claim(image, disk->path, disk->read_only, err);
}

static int trial_try_base(const struct disk_config *disk, struct error *err)
{
    const struct block_file_config reading = {.read_only = true};
    auto_close int base = block_image_open(disk->base, &reading, err);
    return base < 0 ? base : block_image_lock(base, disk->base, true, err);
}

// Returns 1 if the disk can't be opened before the start.
static int trial_prepare_disk(const struct machine_trial *trial, struct disk_config *disk,
                              unsigned index, struct error *err)
{
    const bool is_missing = access(disk->path, F_OK) != 0;
    const bool is_new = trial->new_volumes & 1u << index ||
                        (trial->new_disks & 1u << index && (disk->size || disk->base));
    if (trial->staged_disks[index]) {
        char map[PATH_MAX];
        if (disk->base && block_overlay_map_path(trial->staged_disks[index], map) == 0) {
            path_links_permit(trial->staged_disks[index]); // see snapshot_restore_trial.c
            path_links_permit(map);
        }
        return machine_config_set_text(&disk->path, trial->staged_disks[index], err);
    }
    const bool needs_epoch = trial->is_managed && !disk->read_only;
    if (block_nbd_is_address(disk->path) && is_new)
        return 1;
    if (block_nbd_is_address(disk->path))
        return needs_epoch ? lock_helper_try(disk, false, err) : 0;
    const bool is_file = managed_disk_is_file(&(struct disk_config){.path = disk->path});
    if (trial->is_managed && !is_file && is_missing)
        return 1; // a volume that the start creates or activates
    if (trial->replaced_disks & 1u << index || (is_new && is_missing)) {
        if (is_missing && pool_check_mounted(disk->path, err) != 0)
            return -err->code;
        const int r = trial_create_beside(disk->path, disk->size);
        // A pool makes its directories and bases together with a machine's first overlays. It makes
        // neither for a disk that a user has added since.
        const bool is_added = is_new && is_missing && trial->predecessor && index > 0;
        if (r && !(r == -ENOENT && disk->base && !is_added))
            return error_set_errno(err, -r, "cannot create disk '%s'", disk->path);
        if (is_added && disk->base && trial_try_base(disk, err) != 0)
            return -err->code;
        if (is_new && image_check_base(disk, err) != 0)
            return -err->code;
        return 1;
    }
    // A cluster's machine writes an epoch file beside the image.
    if (needs_epoch && is_file && trial_create_beside(disk->path, 0) == -ENOSPC)
        return error_set(err, ENOSPC, "the file system containing '%s' is full. Free up some space",
                         disk->path);
    const int r = trial_try_image(trial, disk, err);
    return r || !needs_epoch ? r : lock_helper_try(disk, trial->new_disks & 1u << index, err);
}

static void trial_remove_disk(struct machine_trial *trial, struct machine_config *config,
                              unsigned index)
{
    machine_config_remove_disk(config, index);
    trial->lacks_devices = true;
}

int trial_prepare_disks(struct machine_trial *trial, struct machine_config *config,
                        struct error *err)
{
    for (unsigned i = config->disk_count; i-- > 0;) {
        const int r = trial_prepare_disk(trial, &config->disks[i], i, err);
        if (r < 0)
            return r;
        if (r)
            trial_remove_disk(trial, config, i);
    }
    return 0;
}

// Whether the disk's server fails to answer a read on the predecessor's own connection. Returns
// false if the predecessor can't be asked: it runs on another host, or has an older version.
static bool trial_server_hangs(const struct machine_trial *trial, const struct disk_config *held)
{
    struct retry retry = retry_begin(NBD_PING_MS, NBD_PING_POLL_MS);
    struct control_client *machine = NULL;
    struct error ignored = {0};
    struct runtime_dir dir;
    if (trial->predecessor_is_elsewhere || runtime_dir_open(&dir, trial->runtime_dir, &ignored))
        return false;
    bool is_silent =
        machine_client_connect(&dir, trial->config->name, NBD_PING_MS, &machine, &ignored) == 0;
    runtime_dir_close(&dir);
    for (uint64_t before = UINT64_MAX; is_silent && retry_pause(&retry);) {
        json_auto_t *result = NULL;
        const int r = control_client_call(machine, "device.ping",
                                          json_pack("{s:s}", "id", DISK_ID(held->number)), NULL, 0,
                                          NBD_PING_MS, &result, &ignored);
        const uint64_t answers = json_field_number(result, "answers");
        is_silent = r == 0 && answers <= before;
        before = answers;
    }
    control_client_close(machine);
    return is_silent;
}

// Returns the predecessor's disk that may occupy the server at `address`, or NULL. Servers can have
// several names, so without a disk at the same address, any NBD disk is a candidate.
static const struct disk_config *trial_find_client(const struct machine_config *predecessor,
                                                   const char *address)
{
    const struct disk_config *same = machine_config_find_path(predecessor, address);
    for (unsigned i = 0; i < predecessor->disk_count && !same; i++)
        if (block_nbd_is_address(predecessor->disks[i].path))
            return &predecessor->disks[i];
    return same;
}

// Some NBD servers exit with their first client, so the trial of a stopped machine leaves them
// alone. Others serve one client at a time, and are silent while the predecessor is connected.
// Returns 1 in both cases.
static int trial_open_nbd_disk(struct machine_trial *trial, const struct disk_config *disk,
                               struct block_files *files, struct error *err)
{
    if (!trial->predecessor)
        return 1;
    int r = machine_files_open_disk(disk, false, files, err);
    if (r || !helper_nbd_is_silent(files->fds[BLOCK_IN_IMAGE], disk->path, NBD_SILENCE_MS))
        return r;
    const struct disk_config *held = trial_find_client(trial->predecessor, disk->path);
    if (!held)
        return 0; // the machine's creation waits for the server, as in a real start
    block_files_close(files);
    if (strcmp(held->path, disk->path) == 0 && trial_server_hangs(trial, held))
        return error_set(
            err, ETIMEDOUT,
            "the server for disk '%s' has stopped responding. Check or restart the server",
            disk->path);
    text_list_add(trial->untried, sizeof(trial->untried), "; ",
                  "disk%u (server doesn't accept a second client)", disk->number);
    return 1;
}

// Returns 1 if the disk can't be tried.
static int trial_open_disk(struct machine_trial *trial, const struct disk_config *disk,
                           struct block_files *files, struct error *err)
{
    struct disk_config reading = *disk; // borrows the strings
    reading.read_only = true;
    if (disk->is_qcow2)
        return qcow2_helper_try(disk, files, err);
    if (rbd_address_is(disk->path)) // it is locked before its first write
        return machine_files_open_disk(disk, false, files, err);
    if (block_nbd_is_address(disk->path))
        return trial_open_nbd_disk(trial, disk, files, err);
    return machine_files_open_disk(&reading, false, files, err);
}

int trial_open_disks(struct machine_trial *trial, struct machine_config *config,
                     struct machine_files *files, struct error *err)
{
    for (unsigned i = 0; i < config->disk_count;) {
        const int r = trial_open_disk(trial, &config->disks[i], &files->disks[i], err);
        if (r < 0)
            return r;
        if (r)
            trial_remove_disk(trial, config, i);
        else
            i++;
    }
    return 0;
}

// ---- UEFI variables ----

// Returns a descriptor of the file, or -errno with a message: -ENODATA if the start will create it.
static int trial_find_variables(const struct machine_trial *trial,
                                const struct machine_config *config, struct error *err)
{
    const char *path = trial->staged_variables ?: config->firmware_vars;
    const int fd = path_open(path, O_RDWR | O_CLOEXEC | O_NONBLOCK, 0);
    int r = fd;
    if (fd == -ENOENT)
        r = trial_create_beside(path, 0) ?: -ENODATA;
    if (r < 0)
        return r == -ENODATA
                   ? r
                   : error_set_errno(err, -r, "cannot read UEFI variables from '%s'", path);
    if (trial->predecessor && trial_may_be_same_file(trial->predecessor->firmware_vars, path))
        return fd;
    r = firmware_vars_lock(config, fd, err);
    if (r)
        close(fd);
    return r ? r : fd;
}

int trial_open_variables(const struct machine_trial *trial, const struct machine_config *config,
                         struct error *err)
{
    enum { SIZE_LIMIT = 16 << 20 }; // larger than any firmware, so a larger file stays invalid
    auto_close int file = trial_find_variables(trial, config, err);
    if (file < 0 && file != -ENODATA)
        return file;
    int copy = memfd_create("uefi-variables", MFD_CLOEXEC);
    if (copy >= 0 && (file < 0 || sendfile(copy, file, NULL, SIZE_LIMIT) >= 0))
        return copy;
    const int r =
        error_set_errno(err, errno, "cannot open UEFI variables file '%s'", config->firmware_vars);
    descriptor_close(&copy);
    return r;
}

// ---- memory ----

// The kernel usually judges each mapping alone. With strict accounting (mode 2 in Linux's
// Documentation/mm/overcommit-accounting.rst), the predecessor's memory counts, too.
int trial_prepare_memory(struct machine_trial *trial, struct machine_config *config,
                         struct error *err)
{
    const struct machine_config *predecessor = machine_trial_local_predecessor(trial);
    const bool has_own_pages = config->tuning.hugepages;
    char mode[8];
    // With a NUMA node, a snapshot's memory would be read instead of mapped.
    config->tuning.prealloc = config->tuning.hugepages = config->tuning.has_numa_node = false;
    bounded_read_file(mode, sizeof(mode), "/proc/sys/vm/overcommit_memory");
    if (!has_own_pages && !(predecessor && *mode == '2'))
        return 0;
    if (ram_check_size(config->memory, &(struct error){0}) == 0)
        return 0;
    if (!has_own_pages && config->memory > predecessor->memory &&
        ram_check_size(config->memory - predecessor->memory, err) != 0)
        return -err->code;
    text_list_add(trial->untried, sizeof(trial->untried), "; ",
                  "machine creation (not enough host memory for a second instance)");
    return 1;
}
