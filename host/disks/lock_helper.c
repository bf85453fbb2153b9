#include "host/disks/lock_helper.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/data_dir.h"
#include "base/retry.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/rbd_address.h"
#include "vmm/helpers/helper.h"

enum { IO_CHECK_MS = 20 };

static const struct lock_helper_kind *lock_helper_kind(void)
{
    return &lock_helper_sanlock;
}

// ---- the lock helper's process ----

// Returns whether the machine has the disk now.
static bool answer_claim(int socket, struct lock_helper *helper,
                         const struct lock_helper_request *request)
{
    struct lock_helper_answer answer = {.id = request->id};
    int r = lock_helper_kind()->claim(helper, request, &answer.error);
    if (r < 0 && !answer.error.code)
        error_set_errno(&answer.error, -r, "cannot claim disk '%s'", helper->path);
    if (r < 0)
        lock_helper_kind()->release(helper);
    send(socket, &answer, sizeof(answer), MSG_NOSIGNAL);
    return r == 0;
}

void lock_helper_await_last_io(const char *path)
{
    const struct block_file_config writable = {0};
    auto_close int fd = block_image_open(path, &writable, NULL);
    struct retry retry = retry_begin(RETRY_FOREVER, IO_CHECK_MS);
    while (fd >= 0 && block_image_lock(fd, path, false, NULL) == -EAGAIN)
        retry_pause(&retry);
}

int lock_helper_run(void *arguments, struct error *err)
{
    struct lock_helper helper = {.path = arguments, .fd = HELPER_FIRST_FD};
    struct lock_helper_request request;
    uint64_t claimed = 0; // the machine's last epoch for this disk
    bool has_disk = false;
    while (lock_helper_receive(HELPER_SOCKET, &request)) {
        if (request.action == LOCK_HELPER_CLAIM) {
            // An earlier claim may have succeeded after the machine stopped waiting for the answer,
            // so also accept the epoch of that claim.
            request.most = disk_epoch_most(request.epoch, request.most, claimed);
            has_disk = answer_claim(HELPER_SOCKET, &helper, &request);
            if (has_disk)
                claimed = request.epoch;
        } else if (has_disk) {
            lock_helper_kind()->release(&helper);
            has_disk = false;
        }
    }
    if (has_disk) {
        lock_helper_await_last_io(helper.path);
        lock_helper_kind()->release(&helper);
    }
    return 0;
}

// ---- the machine's process, before its sandbox ----

static int lock_helper_start(const struct disk_config *disk, struct error *err)
{
    struct lock_helper helper = {.path = disk->path, .fd = -1};
    if (strlen(disk->path) >= PATH_MAX)
        return error_set_errno(err, ENAMETOOLONG, "cannot lock disk '%s'", disk->path);
    int socket, r = lock_helper_kind()->prepare(&helper, err);
    if (r < 0)
        return r;
    const struct helper_request request = {.kind = lock_helper_kind()->helper,
                                           .arguments = disk->path,
                                           .size = strlen(disk->path) + 1,
                                           .fds = {helper.fd},
                                           .fd_count = 1};
    r = helper_start(&request, &socket, err);
    cleanup_close(&helper.fd);
    return r < 0 ? r : socket;
}

static bool is_device(int fd)
{
    struct stat st;
    return fstat(fd, &st) == 0 && S_ISBLK(st.st_mode);
}

int lock_helper_name_local(const char *disk, char path[PATH_MAX], struct error *err)
{
    char entry[PATH_MAX];
    snprintf(entry, sizeof(entry), "epochs/%.3000s", disk + (*disk == '/'));
    for (char *c = entry + strlen("epochs/"); *c; c++)
        *c = *c == '/' ? '.' : *c;
    return data_dir_path(entry, path, err);
}

// A device that no other host reaches needs no lock helper.
static int open_local_epoch(const struct disk_config *disk, bool create, struct error *err)
{
    char path[PATH_MAX], directory[PATH_MAX];
    int r = lock_helper_name_local(disk->path, path, err);
    if (r)
        return r;
    snprintf(directory, sizeof(directory), "%.*s", (int)(strrchr(path, '/') - path), path);
    r = data_dir_create(directory);
    return r ? error_set_errno(err, -r, "cannot create '%s'", directory)
             : disk_epoch_open(-1, path, create, err);
}

bool lock_helper_is_needed(const struct disk_config *disk)
{
    return lock_helper_kind()->serves(disk);
}

int lock_helper_check_added(const struct disk_config *disk, struct error *err)
{
    if (disk->read_only || !lock_helper_is_needed(disk))
        return 0;
    return error_refuse(
        err, "not-supported", ENOTSUP,
        "disk '%s' is locked with sanlock, so it can only be attached when the machine starts",
        disk->path);
}

static int lock_helper_open_epoch(const struct disk_config *disk, int image_fd, bool create,
                                  struct error *err)
{
    if (block_nbd_is_address(disk->path))
        return error_set(err, ENOTSUP,
                         "disk '%s': cluster machines can only write to files, because NBD servers "
                         "can't lock out other hosts",
                         disk->path);
    return disk_epoch_open(image_fd, disk->path, create, err);
}

int lock_helper_open(const struct disk_config *disk, int image_fd, bool create, bool is_added,
                     struct error *err)
{
    int r = is_added ? lock_helper_check_added(disk, err) : 0;
    if (r)
        return r;
    if (lock_helper_is_needed(disk))
        return lock_helper_start(disk, err);
    if (rbd_address_is(disk->path))
        return helper_rbd_open_lock_socket(image_fd, err);
    if (disk->is_local && is_device(image_fd))
        return open_local_epoch(disk, create, err);
    return lock_helper_open_epoch(disk, image_fd, create, err);
}

int lock_helper_try(const struct disk_config *disk, bool is_new, struct error *err)
{
    struct error why = {0};
    if (lock_helper_is_needed(disk) || rbd_address_is(disk->path))
        return 0;
    auto_close int image = path_open(disk->path, O_PATH | O_CLOEXEC, 0);
    auto_close int epoch = disk->is_local && is_device(image)
                               ? open_local_epoch(disk, false, &why)
                               : lock_helper_open_epoch(disk, image, false, &why);
    if (epoch >= 0 || (epoch == -ENOENT && is_new))
        return 0;
    *err = why;
    return epoch;
}

int lock_helpers_open(const struct machine_config *config, unsigned new_disks,
                      struct machine_files *files, struct error *err)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (disk->read_only)
            continue;
        files->epoch_fds[i] = lock_helper_open(disk, files->disks[i].fds[BLOCK_IN_IMAGE],
                                               new_disks & 1u << i, false, err);
        if (files->epoch_fds[i] < 0)
            return files->epoch_fds[i];
    }
    return 0;
}
