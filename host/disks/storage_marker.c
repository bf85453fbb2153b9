#include "host/disks/storage_marker.h"

#include <fcntl.h>
#include <inttypes.h>
#include <linux/magic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/ids.h"
#include "base/json_fields.h"

enum { ID_LENGTH = 16, OPEN_FLAGS = O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC };

// NFS would answer from its cache for up to a minute.
static int storage_marker_stat(int fd, struct statx *st)
{
    const unsigned wanted = STATX_BASIC_STATS | STATX_BTIME;
    return statx(fd, "", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, wanted, st) == 0 ? 0 : -errno;
}

// Some file systems may number their files anew at each mount.
static bool storage_marker_keeps_inode(int fd)
{
    static const unsigned long types[] = {FUSE_SUPER_MAGIC,  V9FS_MAGIC,
                                          MSDOS_SUPER_MAGIC, 0x2011bab0,
                                          0xff534d42,        0xfe534d42}; // exFAT, CIFS, SMB2
    struct statfs fs;
    if (fstatfs(fd, &fs) != 0)
        return false;
    for (size_t i = 0; i < sizeof(types) / sizeof(types[0]); i++)
        if ((unsigned long)fs.f_type == types[i])
            return false;
    return true;
}

int storage_marker_open(int directory, int flags, struct storage_marker *marker)
{
    struct storage_marker found = {0};
    struct statx st;
    *marker = found;
    // Another host may just have made the marker. This ends a cached "no such file".
    int r = storage_marker_stat(directory, &st);
    if (r)
        return r;
    auto_close int fd = openat(directory, STORAGE_MARKER_NAME, flags | OPEN_FLAGS);
    if (fd < 0)
        return errno == ELOOP ? -ENOENT : -errno;
    r = storage_marker_stat(fd, &st);
    if (r)
        return r;
    if (!S_ISREG(st.stx_mode))
        return -ENOENT;
    if (pread(fd, found.id, ID_LENGTH, 0) < 0)
        return -errno;
    if (strspn(found.id, "0123456789abcdef") != ID_LENGTH)
        return -ENOENT;
    const bool keeps_inode = storage_marker_keeps_inode(fd);
    const uint32_t born = st.stx_mask & STATX_BTIME ? st.stx_btime.tv_nsec : 0;
    // No copy has the time of birth either, and `chown -R` doesn't change that time.
    const struct statx_timestamp time = keeps_inode && born ? st.stx_btime : st.stx_ctime;
    snprintf(found.stamp, sizeof(found.stamp), "%s%" PRIu64 " %u %" PRId64 ".%09u",
             keeps_inode ? "" : "~", (uint64_t)st.stx_ino, born, (int64_t)time.tv_sec,
             time.tv_nsec);
    *marker = found;
    r = fd;
    fd = -1; // NOLINT(clang-analyzer-deadcode.DeadStores): auto_close reads it
    return r;
}

bool storage_marker_is_copy(const char *stamp, const char *accepted)
{
    if (!stamp[0] || !accepted[0] || (stamp[0] == '~' && accepted[0] == '~'))
        return false;
    const size_t length = strcspn(accepted, " ");
    if (!accepted[length] || strncmp(stamp, accepted, length + 1) != 0)
        return true;
    // The first files of two new file systems have the same inode. Not all know a time of birth.
    const unsigned long born = strtoul(stamp + length, NULL, 10);
    const unsigned long accepted_born = strtoul(accepted + length, NULL, 10);
    return born && accepted_born && born != accepted_born;
}

// An empty file is completed, so a crash or a full disk leaves nothing that needs a repair.
int storage_marker_create(int directory)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET, .l_len = 1};
    struct statx st;
    uint64_t number;
    int r = random_bytes(&number, sizeof(number));
    if (r)
        return r;
    auto_close int fd = openat(directory, STORAGE_MARKER_NAME, O_RDWR | O_CREAT | OPEN_FLAGS, 0600);
    if (fd < 0)
        return -errno;
    fcntl(fd, F_OFD_SETLKW, &lock); // storage without locks needs a marker, too
    r = storage_marker_stat(fd, &st);
    if (r || st.stx_size)
        return r;
    if (!S_ISREG(st.stx_mode) || st.stx_nlink != 1)
        return -EPERM;
    if (dprintf(fd, "%016" PRIx64 "\nferry recognizes its storage by this file. Don't change it.\n",
                number) < 0)
        return -errno;
    return fsync(fd) == 0 && fsync(directory) == 0 ? 0 : -errno;
}

int storage_marker_check_writable(const char *path, struct error *err)
{
    struct storage_marker marker;
    auto_close int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_close int fd = directory < 0 ? -errno : storage_marker_open(directory, O_RDWR, &marker);
    return fd == -EROFS ? error_set(err, EROFS, "'%s' is now read-only", path) : 0;
}

bool storage_marker_covers(const char *directory, const char *path)
{
    const unsigned wanted = STATX_TYPE | STATX_MNT_ID;
    struct statx pool, part;
    char rest[PATH_MAX];
    if (statx(AT_FDCWD, directory, 0, wanted, &pool) != 0)
        return false;
    snprintf(rest, sizeof(rest), "%s", path);
    do {
        if (statx(AT_FDCWD, rest, AT_SYMLINK_NOFOLLOW, wanted, &part) == 0 &&
            (S_ISLNK(part.stx_mode) || part.stx_mnt_id != pool.stx_mnt_id))
            return false;
        char *slash = strrchr(rest, '/');
        rest[slash ? slash - rest : 0] = 0;
    } while (strlen(rest) > strlen(directory));
    return true;
}

// A machine's record keeps only 200 characters of a message.
int storage_marker_check(const char *file, const json_t *expected, struct error *err)
{
    const char *path = json_field_text(expected, "directory");
    struct storage_marker found = {0};
    auto_close int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_close int fd = directory < 0 ? -errno : storage_marker_open(directory, O_RDONLY, &found);
    if (path[0] && fd < 0 && fd != -ENOENT)
        return error_set_errno(err, -fd, "cannot read '%s/" STORAGE_MARKER_NAME "'", path);
    if (path[0] && (fd < 0 || strcmp(found.id, json_field_text(expected, "marker")) != 0))
        return error_set(err, ESTALE,
                         "'%.60s' isn't recognized as cluster storage. Check that it's mounted. If "
                         "the storage was replaced, run: ferry cluster adopt-storage HOST POOL",
                         path);
    if (storage_marker_is_copy(found.stamp, json_field_text(expected, "accepted")))
        return error_set(err, ESTALE, "'%.60s' " STORAGE_IS_COPY, path);
    if (!json_object_get(expected, "stamp"))
        return 0;
    if (fd < 0 || strcmp(found.stamp, json_field_text(expected, "stamp")) != 0 ||
        !storage_marker_covers(path, file))
        return error_set(err, ESTALE,
                         "cannot verify that disk%u on this host is the file the machine last used "
                         "rather than a copy",
                         (unsigned)json_field_number(expected, "number"));
    return 0;
}

int storage_markers_check(const struct machine_config *config, const json_t *expected,
                          struct error *err)
{
    int r = 0;
    for (size_t i = 0; i < json_array_size(expected) && !r; i++) {
        const json_t *one = json_array_get(expected, i);
        const struct disk_config *disk =
            machine_config_find_disk(config, (unsigned)json_field_number(one, "number"));
        if (disk)
            r = storage_marker_check(disk->path, one, err);
    }
    return r;
}
