#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/ids.h"
#include "base/process/janitor.h"
#include "base/retry.h"
#include "host/images/store_internal.h"

// NFS and FUSE give such a name to a deleted file that is open, and remove it a moment after it was
// closed.
static bool image_is_hidden_file(const char *name)
{
    return strncmp(name, ".nfs", 4) == 0 || strncmp(name, ".fuse_hidden", 12) == 0;
}

static int image_remove_directory(int dir, const char *path)
{
    enum { LIMIT_MS = 2000, PAUSE_MS = 10 };
    struct retry retry = retry_begin(LIMIT_MS, PAUSE_MS);
    while (unlinkat(dir, path, AT_REMOVEDIR) != 0) {
        const int code = errno;
        auto_free char **names = code == ENOTEMPTY ? directory_names(dir, path) : NULL;
        bool will_go = names != NULL;
        for (char **name = names; name && *name; name++)
            will_go &= image_is_hidden_file(*name);
        if (!will_go || !retry_pause(&retry))
            return -code;
    }
    return 0;
}

int image_remove_tree(int dir, const char *path)
{
    if (dir == AT_FDCWD) {
        const char *name;
        auto_close int parent = path_open_parent(path, &name);
        if (parent < 0)
            return parent == -ENOENT ? 0 : parent;
        return image_remove_tree(parent, name);
    }
    if (unlinkat(dir, path, 0) == 0 || errno == ENOENT ||
        (errno == EBUSY && image_is_hidden_file(path)))
        return 0;
    auto_close int fd = openat(dir, path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    auto_free char **names = directory_names(fd, ".");
    int r = names ? 0 : -errno;
    for (char **name = names; name && *name && !r; name++)
        r = image_remove_tree(fd, *name);
    return r ? r : image_remove_directory(dir, path);
}

// Opens and locks work/KEY. Returns -EAGAIN if another process has it, and -ESTALE if it was
// removed before it was locked.
static int claim_work(const struct image_store *store, struct image_work *work, int wait)
{
    char path[IMAGE_WORK_KEY_SIZE + 16];
    struct stat here, there;
    snprintf(path, sizeof(path), "work/%s", work->key);
    if (mkdirat(store->fd, path, 0700) != 0 && errno != EEXIST)
        return -errno;
    work->fd = openat(store->fd, path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (work->fd < 0)
        return errno == ENOENT ? -ESTALE : -errno;
    work->lock = openat(work->fd, "lock", O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    int r = work->lock < 0 ? -errno : 0;
    if (r == -ENOENT)
        r = -ESTALE;
    if (!r && flock(work->lock, LOCK_EX | wait) != 0) {
        if (errno == EWOULDBLOCK)
            r = -EAGAIN;
        else if (errno == EINTR)
            r = -ESTALE;
        else
            r = -errno;
    }
    strcat(path, "/lock");
    if (!r && (fstat(work->lock, &here) != 0 || fstatat(store->fd, path, &there, 0) != 0 ||
               here.st_ino != there.st_ino))
        r = -ESTALE;
    if (!r)
        return 0;
    cleanup_close(&work->lock);
    close(work->fd);
    return r;
}

void image_work_keep_only_source(const struct image_work *work)
{
    if (faccessat(work->fd, "source", F_OK, AT_SYMLINK_NOFOLLOW) != 0)
        renameat(work->fd, "box/source", work->fd, "source");
    image_remove_tree(work->fd, "box");
    image_remove_tree(work->fd, "disk");
}

struct work_location {
    const char *store, *key;
};

// Runs in a janitor. A partial download is kept, because the next pull resumes it.
static int image_work_clean(const void *opaque)
{
    const struct work_location *location = opaque;
    auto_close int fd = open(location->store, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    const struct image_store store = {.fd = fd};
    struct image_work work = {0};
    snprintf(work.key, sizeof(work.key), "%s", location->key);
    const int r = claim_work(&store, &work, LOCK_NB);
    if (r)
        return r == -EAGAIN ? -EBUSY : r;
    image_work_keep_only_source(&work);
    const bool can_resume =
        strncmp(work.key, "pull-", 5) == 0 && faccessat(work.fd, "source", F_OK, 0) == 0;
    image_work_close(&store, &work, !can_resume);
    return 0;
}

int image_work_open(const struct image_store *store, const char *key, struct image_work *work,
                    void (*waiting)(void *opaque), void *opaque, struct error *err)
{
    int r;
    snprintf(work->key, sizeof(work->key), "%s", key);
    while ((r = claim_work(store, work, LOCK_NB)) == -ESTALE)
        continue;
    if (r == -EAGAIN) {
        if (waiting)
            waiting(opaque);
        while ((r = claim_work(store, work, 0)) == -ESTALE)
            continue;
    }
    if (r)
        return error_set_errno(err, -r, "cannot create '%s/work/%s'", store->path, key);
    const bool converts = strncmp(key, "import-", 7) == 0 || strncmp(key, "pull-", 5) == 0;
    work->janitor =
        converts ? janitor_start(image_work_clean, &(struct work_location){store->path, key}) : 0;
    return 0;
}

int image_work_open_new(const struct image_store *store, struct image_work *work, struct error *err)
{
    struct uuid id;
    char key[IMAGE_WORK_KEY_SIZE] = "import-";
    int r = uuid_generate_random(&id);
    if (r)
        return error_set_errno(err, -r, "getrandom() failed");
    uuid_format(&id, key + strlen(key));
    return image_work_open(store, key, work, NULL, NULL, err);
}

bool image_work_is_open(int store, const char *key)
{
    char path[IMAGE_WORK_KEY_SIZE + 16];
    snprintf(path, sizeof(path), "work/%s/lock", key);
    auto_close int lock = openat(store, path, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    // A process that was just forked may share the descriptor, so closing it might not unlock.
    return lock >= 0 && (flock(lock, LOCK_SH | LOCK_NB) != 0 || flock(lock, LOCK_UN) != 0);
}

void image_work_close(const struct image_store *store, struct image_work *work, bool remove)
{
    char path[IMAGE_WORK_KEY_SIZE + 8];
    snprintf(path, sizeof(path), "work/%s", work->key);
    // Remove the directory while it is locked: afterwards it may belong to another process.
    if (remove)
        image_remove_tree(store->fd, path);
    janitor_dismiss(&work->janitor);
    close(work->lock);
    close(work->fd);
}
