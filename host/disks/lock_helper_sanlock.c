// Locks disks that several hosts reach, such as LVM on a shared LUN, with sanlock leases
// (host/disks/sanlock_lease.h). The lease of a disk is in DISK.epoch, together with its epoch.
//
// The lease belongs to the machine's process, and lasts as long as the socket with which that
// process was registered. The machine itself must not have this socket: a guest that has broken out
// could use it to control sanlock's daemon. So the lock helper has the socket, and a second process
// (ferry-lease) keeps a copy of it open.
//
// This lock helper is fail-safe:
// - It dies: the second process keeps the lease until the machine stops. The machine continues,
//   but can't claim the disk again.
// - It hangs: the lease is not given up, and the next owner waits.
// - The machine stops: both processes wait for its last I/O before they release the lease. Only if
//   both processes are killed does sanlock's daemon kill the machine and release the lease right
//   away.
// - The host loses the storage: sanlock's daemon kills the machine, or else the watchdog resets the
//   host, before another host gets the lease.
#include <fcntl.h>
#include <limits.h>
#include <linux/fs.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "host/disks/lock_helper.h"
#include "host/disks/sanlock_lease.h"
#include "vmm/helpers/helper.h"

static bool sanlock_helper_serves(const struct disk_config *disk)
{
    return sanlock_protects(disk->path);
}

enum { HOLDER_START_MS = 30000 };

static int sanlock_helper_hold(void *path, struct error *err)
{
    char byte;
    helper_send(HELPER_SOCKET, "c", 1, -1); // report that the sanlock connection is held
    while (recv(HELPER_SOCKET, &byte, 1, 0) < 0 && errno == EINTR)
        continue;
    lock_helper_await_last_io(path);
    return 0;
}

HELPER_KIND(holder_helper, .name = "ferry-lease", .calls = CALLS_FILES,
            .capabilities = HELPER_FILE_ACCESS, .run = sanlock_helper_hold);

static int sanlock_helper_prepare(struct lock_helper *helper, struct error *err)
{
    int holder, r = helper->fd = sanlock_lease_register(err);
    const struct helper_request request = {.kind = &holder_helper,
                                           .arguments = helper->path,
                                           .size = strlen(helper->path) + 1,
                                           .fds = {helper->fd},
                                           .fd_count = 1};
    // The machine's end of the holder's socket stays open until the machine's process exits.
    if (r >= 0)
        r = helper_start(&request, &holder, err);
    return r < 0 ? r : helper_await_connection(holder, HOLDER_START_MS, err);
}

static int name_file(const struct lock_helper *helper, char file[PATH_MAX], struct error *err)
{
    return snprintf(file, PATH_MAX, "%s.epoch", helper->path) < PATH_MAX
               ? 0
               : error_set(err, ENAMETOOLONG, "disk path '%s' is too long", helper->path);
}

// Drops the block device's cached pages first, because another host may have written the epoch.
static int claim_epoch(const char *file, const struct lock_helper *helper,
                       const struct lock_helper_request *request, struct error *err)
{
    auto_close int fd = path_open(file, O_RDWR | O_CLOEXEC, 0);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open '%s'", file);
    ioctl(fd, BLKFLSBUF, 0);
    return disk_epoch_claim(fd, helper->path, &request->uuid, request->epoch, request->most,
                            request->create, err);
}

static int sanlock_helper_claim(struct lock_helper *helper,
                                const struct lock_helper_request *request, struct error *err)
{
    char file[PATH_MAX];
    int r = name_file(helper, file, err);
    if (!r && !helper->state)
        r = sanlock_lease_take(helper->fd, file, err);
    if (r)
        return r;
    helper->state = helper; // non-NULL while the lease is held
    return claim_epoch(file, helper, request, err);
}

static void sanlock_helper_release(struct lock_helper *helper)
{
    struct error ignored = {0};
    char file[PATH_MAX];
    if (helper->state && name_file(helper, file, &ignored) == 0 &&
        sanlock_lease_drop(helper->fd, file) == 0)
        helper->state = NULL;
}

// BLKFLSBUF needs CAP_SYS_ADMIN.
HELPER_KIND(sanlock_lock_helper, .name = "ferry-sanlock", .variables = "SANLOCK_RUN_DIR",
            .calls = CALLS_FILES | CALLS_SOCKETS,
            .capabilities = HELPER_FILE_ACCESS | UINT64_C(1) << CAP_SYS_ADMIN,
            .run = lock_helper_run);

const struct lock_helper_kind lock_helper_sanlock = {
    .helper = &sanlock_lock_helper,
    .serves = sanlock_helper_serves,
    .prepare = sanlock_helper_prepare,
    .claim = sanlock_helper_claim,
    .release = sanlock_helper_release,
};
