// Keeps the file systems frozen until the client sends a message, or its session ends.
#include <fcntl.h>
#include <linux/fs.h>
#include <mntent.h>
#include <signal.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "programs/ferry-guest/requests.h"

enum { MOUNTS_LIMIT = 512 };

struct freeze {
    struct {
        int fd;
        dev_t device;
        bool is_frozen;
    } mounts[MOUNTS_LIMIT];
    unsigned count;
};

static bool freeze_has_device(const struct freeze *f, dev_t device)
{
    for (unsigned i = 0; i < f->count; i++)
        if (f->mounts[i].device == device)
            return true;
    return false;
}

// Opens each writable file system of a block device once. Shared folders only need their data
// written.
static int freeze_list(struct freeze *f, struct error *err)
{
    auto_fclose FILE *table = fopen("/proc/self/mounts", "re");
    if (!table)
        return error_set_errno(err, errno, "cannot read /proc/self/mounts");
    for (const struct mntent *mount; (mount = getmntent(table));) {
        struct stat st;
        if ((strncmp(mount->mnt_fsname, "/dev/", 5) != 0 &&
             strcmp(mount->mnt_type, "virtiofs") != 0) ||
            !hasmntopt(mount, MNTOPT_RW) || stat(mount->mnt_dir, &st) != 0 ||
            !S_ISDIR(st.st_mode) || freeze_has_device(f, st.st_dev))
            continue;
        if (f->count == MOUNTS_LIMIT)
            return error_set(err, E2BIG, "too many file systems");
        int fd = open(mount->mnt_dir, O_RDONLY | O_CLOEXEC);
        if (fd < 0)
            return error_set_errno(err, errno, "cannot open '%s'", mount->mnt_dir);
        f->mounts[f->count].fd = fd;
        f->mounts[f->count++].device = st.st_dev;
    }
    return 0;
}

// The last mount comes first, because a loop device writes to an earlier file system. EBUSY means
// that the file system is frozen already, such as through another subvolume.
static int freeze_all(struct freeze *f, struct error *err)
{
    for (unsigned i = f->count; i-- > 0;) {
        const int fd = f->mounts[i].fd;
        f->mounts[i].is_frozen = ioctl(fd, FIFREEZE, 0) == 0;
        if (!f->mounts[i].is_frozen && errno != EBUSY && (errno != EOPNOTSUPP || syncfs(fd) != 0))
            return error_set_errno(err, errno, "cannot freeze a file system");
    }
    return 0;
}

int request_freeze(struct guest_channel *channel, bool owns_kernel, struct error *err)
{
    struct freeze f = {0};
    sigset_t all;
    sigfillset(&all);
    sigprocmask(SIG_BLOCK, &all, NULL); // nobody else would thaw
    // Sessions take turns. Otherwise the first one would thaw while the second one still copies.
    auto_close int lock = open("/run/ferry-guest.freeze", O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (lock < 0 || flock(lock, LOCK_EX) != 0)
        return error_set_errno(err, errno, "cannot lock /run/ferry-guest.freeze");
    int r = owns_kernel ? freeze_list(&f, err) : 0;
    if (!r)
        r = freeze_all(&f, err);
    if (!r)
        r = guest_message_send(channel, GUEST_MESSAGE_DONE, NULL, 0, err);
    if (!r)
        r = guest_message_expect(channel, GUEST_MESSAGE_DONE, err);
    for (unsigned i = 0; i < f.count; i++)
        if (f.mounts[i].is_frozen && ioctl(f.mounts[i].fd, FITHAW, 0) != 0 && !r)
            r = error_set_errno(err, errno, "cannot thaw a file system");
    return r;
}
