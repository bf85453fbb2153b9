// A repository in a directory. No symbolic link in it is followed.
#include <fcntl.h>
#include <sys/stat.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/regular_file.h"
#include "host/backups/restic/storage.h"

int restic_folder_add(struct restic_folder *list, const char *name, size_t length, uint64_t size)
{
    if (list->count == RESTIC_FILES_LIMIT)
        return -E2BIG;
    struct restic_entry entry = {.size = size};
    int r = array_reserve(list->entries, list->count, list->capacity);
    if (!r && restic_id_parse(name, length, &entry.id))
        list->entries[list->count++] = entry;
    return r;
}

// Some network file systems can't sync directories.
static int directory_sync(int dir)
{
    return fsync(dir) == 0 || errno == EINVAL || errno == ENOTSUP ? 0 : -errno;
}

// Like restic, lets the group read new files if it may read their directory.
static mode_t directory_mode_in(int dir)
{
    struct stat st;
    return 0700 | (fstat(dir, &st) == 0 ? st.st_mode & 0070 : 0);
}

// Returns a descriptor or -errno. A copy of a repository may be missing the empty directories.
static int directory_enter(int parent, const char *name, bool create)
{
    const int flags = O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC;
    int fd = openat(parent, name, flags);
    if (fd < 0 && errno == ENOENT && create &&
        (mkdirat(parent, name, directory_mode_in(parent)) == 0 || errno == EEXIST) &&
        directory_sync(parent) == 0)
        fd = openat(parent, name, flags);
    return fd < 0 ? -errno : fd;
}

// Packs are in subdirectories with the first two digits of their names.
static int directory_open_parent(struct restic_storage *storage, const char *folder,
                                 const char *name, bool create)
{
    ++*storage->activity;
    if (strcmp(folder, "data") != 0)
        return directory_enter(storage->directory, folder, create);
    auto_close int data = directory_enter(storage->directory, folder, create);
    return data < 0 ? data : directory_enter(data, (char[]){name[0], name[1], 0}, create);
}

// Takes over `fd`, which may be -errno.
static int directory_add_names(int fd, struct restic_folder *list)
{
    if (fd < 0)
        return fd == -ENOENT ? 0 : fd;
    auto_closedir DIR *dir = fdopendir(fd);
    if (!dir) {
        close(fd);
        return -ENOMEM;
    }
    for (;;) {
        errno = 0;
        const struct dirent *entry = readdir(dir);
        struct stat st;
        if (!entry)
            return -errno;
        const bool has_size = fstatat(fd, entry->d_name, &st, AT_SYMLINK_NOFOLLOW) == 0;
        int r = restic_folder_add(list, entry->d_name, strlen(entry->d_name),
                                  has_size ? (uint64_t)st.st_size : UINT64_MAX);
        if (r)
            return r;
    }
}

static int directory_list(struct restic_storage *storage, const char *folder,
                          struct restic_folder *list, struct error *err)
{
    const unsigned parts = strcmp(folder, "data") == 0 ? 256 : 1;
    int r = 0;
    for (unsigned i = 0; i < parts && !r; i++) {
        char prefix[3];
        snprintf(prefix, sizeof(prefix), "%02x", (uint8_t)i);
        r = directory_add_names(directory_open_parent(storage, folder, prefix, false), list);
    }
    return r ? error_set_errno(err, -r, "cannot list %s/", folder) : 0;
}

static int directory_read(int dir, const char *name, struct restic_range range,
                          struct byte_writer *out)
{
    struct stat st;
    auto_close int fd = regular_file_open(dir, name);
    if (fd < 0)
        return fd == -EINVAL || fd == -ELOOP ? -EBADMSG : fd;
    if (fstat(fd, &st) != 0)
        return -errno;
    const uint64_t size = (uint64_t)st.st_size;
    if (range.is_whole ? size > range.length : size < range.offset + range.length)
        return -EBADMSG;
    byte_writer_reset(out);
    byte_writer_reserve(out, range.is_whole ? size : range.length);
    return out->failed ? -ENOMEM : file_range_read_all(fd, out->data, out->length, range.offset);
}

static int directory_load(struct restic_storage *storage, const char *folder,
                          const struct restic_id *id, struct restic_range range,
                          struct byte_writer *out, struct error *err)
{
    char name[RESTIC_ID_TEXT_SIZE] = "";
    auto_close int dir =
        id ? directory_open_parent(storage, folder, restic_id_format(id, name), false)
           : directory_enter(storage->directory, ".", false);
    int r = dir < 0 ? dir : directory_read(dir, id ? name : folder, range, out);
    if (r == -EBADMSG)
        return error_set(err, EBADMSG,
                         "file '%s%s%s' is corrupt (wrong size, or not a regular file)", folder,
                         id ? "/" : "", name);
    return r ? error_set_errno(err, -r, "cannot read %s%s%s", folder, id ? "/" : "", name) : 0;
}

static int directory_write(int dir, const char *name, const struct byte_writer *contents)
{
    char partial[RESTIC_ID_TEXT_SIZE + 16];
    snprintf(partial, sizeof(partial), "%s-tmp-ferry", name);
    int fd = openat(dir, partial, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC,
                    directory_mode_in(dir) & 0640);
    if (fd < 0)
        return -errno;
    int r = file_range_write(fd, contents->data, contents->length, 0);
    if (!r && fsync(fd) != 0)
        r = -errno;
    posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED); // the page cache is for the guests
    if (close(fd) != 0 && !r)
        r = -errno;
    if (!r && renameat(dir, partial, dir, name) != 0)
        r = -errno;
    if (r)
        unlinkat(dir, partial, 0);
    return r ? r : directory_sync(dir);
}

static int directory_save(struct restic_storage *storage, const char *folder,
                          const struct restic_id *id, const struct byte_writer *contents,
                          struct error *err)
{
    char name[RESTIC_ID_TEXT_SIZE];
    auto_close int dir = directory_open_parent(storage, folder, restic_id_format(id, name), true);
    int r = dir < 0 ? dir : directory_write(dir, name, contents);
    if (r == -ENOSPC || r == -EDQUOT)
        return error_set(err, ENOSPC,
                         "its storage is full. Free up "
                         "space, or remove old backups with: ferry backup prune");
    return r ? error_set_errno(err, -r, "cannot write to %s/", folder) : 0;
}

static int directory_discard(struct restic_storage *storage, const char *folder,
                             const struct restic_id *id, struct error *err)
{
    char name[RESTIC_ID_TEXT_SIZE];
    auto_close int dir = directory_open_parent(storage, folder, restic_id_format(id, name), false);
    int r = 0;
    if (dir < 0)
        r = dir;
    else if (unlinkat(dir, name, 0) != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot remove %s/%s", folder, name) : 0;
}

const struct restic_storage_ops restic_directory_ops = {
    .list = directory_list,
    .load = directory_load,
    .save = directory_save,
    .discard = directory_discard,
};
