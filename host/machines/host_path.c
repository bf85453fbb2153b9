#include "host/machines/host_path.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <linux/openat2.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>

#include "base/cleanup.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"

enum { LINKS_LIMIT = 40 }; // as in the kernel

// Resolves a path as the kernel would, until it enters a shared folder. Below that folder, it only
// joins the names, so nothing that a guest controls is read.
struct path_walk {
    const struct machine_config *config;
    char done[PATH_MAX]; // absolute, without links and without a slash at the end
    char todo[PATH_MAX];
    size_t share_length; // with `is_in_share`: how much of `done` names the folder
    bool is_in_share, has_met_share;
    unsigned links;
};

static void path_walk_check_share(struct path_walk *walk)
{
    struct stat here, folder;
    if (stat(*walk->done ? walk->done : "/", &here) != 0)
        return;
    for (unsigned i = 0; i < walk->config->share_count; i++)
        if (stat(walk->config->shares[i].path, &folder) == 0 && folder.st_dev == here.st_dev &&
            folder.st_ino == here.st_ino) {
            walk->is_in_share = walk->has_met_share = true;
            walk->share_length = strlen(walk->done);
        }
}

static void path_walk_go_up(struct path_walk *walk)
{
    char *slash = strrchr(walk->done, '/');
    if (slash)
        *slash = 0;
    walk->is_in_share &= strlen(walk->done) >= walk->share_length;
}

// Takes the first component of `todo`. Returns 0 or -errno.
static int path_walk_step(struct path_walk *walk)
{
    char name[NAME_MAX + 1], link[PATH_MAX], next[PATH_MAX];
    const size_t length = strcspn(walk->todo, "/"), used = strlen(walk->done);
    const char *rest = walk->todo + length + strspn(walk->todo + length, "/");
    if (length > NAME_MAX || used + length + 2 > PATH_MAX)
        return -ENAMETOOLONG;
    snprintf(name, sizeof(name), "%.*s", (int)length, walk->todo);
    memmove(walk->todo, rest, strlen(rest) + 1);
    if (strcmp(name, "..") == 0)
        path_walk_go_up(walk);
    if (!length || strcmp(name, ".") == 0 || strcmp(name, "..") == 0)
        return 0;
    walk->done[used] = '/';
    memcpy(walk->done + used + 1, name, length + 1);
    if (walk->is_in_share)
        return 0;
    const ssize_t n = readlink(walk->done, link, sizeof(link) - 1);
    if (n <= 0) {
        path_walk_check_share(walk);
        return 0;
    }
    if (++walk->links > LINKS_LIMIT)
        return -ELOOP;
    if (snprintf(next, sizeof(next), "%.*s/%s", (int)n, link, walk->todo) >= PATH_MAX)
        return -ENAMETOOLONG;
    memcpy(walk->todo, next, sizeof(next));
    walk->done[*link == '/' ? 0 : used] = 0;
    return 0;
}

static int path_walk_run(struct path_walk *walk, const char *path)
{
    char directory[PATH_MAX] = "";
    if (*path != '/' && !getcwd(directory, sizeof(directory)))
        return -errno;
    if (snprintf(walk->todo, sizeof(walk->todo), "%s/%s", directory, path) >= PATH_MAX)
        return -ENAMETOOLONG;
    int r = 0;
    path_walk_check_share(walk);
    while (*walk->todo && !r)
        r = path_walk_step(walk);
    return r;
}

// Makes the first `length` bytes of `path` the anchor. Returns 0 or -errno.
static int host_path_split(struct host_path *place, const char *path, size_t length)
{
    char top[PATH_MAX];
    const char *rest = path + length + strspn(path + length, "/");
    const char *start = *path == '/' ? "/" : ".";
    snprintf(top, sizeof(top), "%.*s", (int)length, path);
    snprintf(place->rest, sizeof(place->rest), "%s", *rest ? rest : ".");
    place->anchor = open(length ? top : start, O_PATH | O_DIRECTORY | O_CLOEXEC);
    return place->anchor < 0 ? -errno : 0;
}

static int host_path_open_unshared(struct host_path *place, const char *given)
{
    char real[PATH_MAX];
    const char *path = realpath(given, real) ? real : given;
    size_t length = strlen(path);
    int r = host_path_split(place, path, length);
    while ((r == -ENOENT || r == -ENOTDIR) && length) {
        const char *slash = memrchr(path, '/', length);
        length = slash ? (size_t)(slash - path) : 0;
        r = host_path_split(place, path, length);
    }
    return r;
}

int host_path_open(struct host_path *place, const char *path, const struct machine_config *config,
                   struct error *err)
{
    struct path_walk walk = {.config = config};
    int r = strlen(path) < PATH_MAX ? 0 : -ENAMETOOLONG;
    if (!r && config->share_count)
        r = path_walk_run(&walk, path);
    place->is_shared = walk.is_in_share;
    if (!*walk.done)
        strcpy(walk.done, "/");
    if (!r && walk.is_in_share)
        r = host_path_split(place, walk.done, walk.share_length);
    else if (!r)
        r = host_path_open_unshared(place, walk.has_met_share ? walk.done : path);
    return r ? error_set_errno(err, -r, "'%s'", path) : 0;
}

static int host_path_refuse_link(const struct host_path *place, int dir, const char *name,
                                 struct error *err)
{
    struct stat st;
    if (fstatat(dir, name, &st, AT_SYMLINK_NOFOLLOW) != 0 || !S_ISLNK(st.st_mode))
        return 0;
    return error_set(err, ELOOP, "'%s' is a symbolic link %s", name,
                     place->is_shared ? "in a shared folder, where the guest may have made it: "
                                        "name the link's target instead"
                                      : "whose target was missing at the start");
}

int host_path_open_parent(const struct host_path *place, bool creates, char name[NAME_MAX + 1],
                          struct error *err)
{
    int dir = fcntl(place->anchor, F_DUPFD_CLOEXEC, 0);
    for (const char *rest = place->rest; dir >= 0;) {
        const size_t length = strcspn(rest, "/");
        snprintf(name, NAME_MAX + 1, "%.*s", (int)length, rest);
        rest += length + strspn(rest + length, "/");
        int r = length > NAME_MAX ? error_set_errno(err, ENAMETOOLONG, "'%s'", place->rest)
                                  : host_path_refuse_link(place, dir, name, err);
        if (!r && !*rest)
            return dir;
        auto_close int above = dir;
        if (r)
            return r;
        if (creates && mkdirat(above, name, 0777) != 0 && errno != EEXIST)
            return error_set_errno(err, errno, "creating '%s'", name);
        dir = openat(above, name, O_PATH | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
        if (dir < 0)
            return error_set_errno(err, errno, "'%s'", place->rest);
    }
    return error_set_errno(err, errno, "'%s'", place->rest);
}

// ---- checks ----

// The result has only the shared folders, and borrows their strings.
static void host_path_pick_writable(const struct machine_config *config, struct machine_config *out)
{
    *out = (struct machine_config){0};
    for (unsigned i = 0; i < config->share_count; i++)
        if (!config->shares[i].read_only)
            out->shares[out->share_count++] = config->shares[i];
}

// Returns whether the path is in a writable shared folder. Then the caller closes the anchor. Other
// errors are left to whoever opens the path.
static bool host_path_open_shared(struct host_path *place, const char *path,
                                  const struct machine_config *config)
{
    struct machine_config writable;
    host_path_pick_writable(config, &writable);
    if (!path || !writable.share_count ||
        host_path_open(place, path, &writable, &(struct error){0}) != 0)
        return false;
    if (!place->is_shared)
        close(place->anchor);
    return place->is_shared;
}

bool host_path_is_shared(const char *path, const struct machine_config *config)
{
    struct host_path place;
    const bool is_shared = host_path_open_shared(&place, path, config);
    if (is_shared)
        close(place.anchor);
    return is_shared;
}

static int host_path_check_components(const char *path, const struct machine_config *config,
                                      struct error *err)
{
    struct host_path place;
    struct error why = {0};
    char name[NAME_MAX + 1];
    if (!host_path_open_shared(&place, path, config))
        return 0;
    const int dir = host_path_open_parent(&place, false, name, &why);
    close(place.anchor);
    cleanup_close(&dir);
    return dir == -ELOOP ? error_set(err, ELOOP, "%s", why.message) : 0;
}

int host_path_check(const char *path, const struct machine_config *config, struct error *err)
{
    if (!path || !config->share_count)
        return 0;
    // The walk takes "LINK/.." for the link's own directory, but the kernel would follow the link.
    for (const char *up = strstr(path, "/.."); up; up = strstr(up + 1, "/..")) {
        auto_free char *before = strndup(path, (size_t)(up - path));
        if (host_path_check_components(before, config, err) != 0)
            return error_prefix(err, "'%s'", path);
    }
    return host_path_check_components(path, config, err) ? error_prefix(err, "'%s'", path) : 0;
}

// Whoever has named a disk with "no_links" may be able to write to its directory.
static int host_path_check_disk_file(const char *path, const struct disk_config *disk,
                                     const struct machine_config *config, struct error *err)
{
    if (!path || !disk->no_links)
        return host_path_check(path, config, err);
    const struct open_how how = {.flags = O_PATH | O_CLOEXEC, .resolve = RESOLVE_NO_SYMLINKS};
    auto_close int fd = (int)syscall(SYS_openat2, AT_FDCWD, path, &how, sizeof(how));
    if (fd >= 0 || errno != ELOOP)
        return 0;
    return error_set(err, ELOOP,
                     "'%s': ferry follows no symbolic links in the path of a disk that a migration "
                     "or a snapshot has named",
                     path);
}

static int host_path_check_disk(const struct disk_config *disk, const struct machine_config *config,
                                struct error *err)
{
    char map[PATH_MAX];
    if (block_nbd_is_address(disk->path))
        return 0;
    int r = host_path_check_disk_file(disk->path, disk, config, err);
    if (!r)
        r = host_path_check_disk_file(disk->base, disk, config, err);
    if (!r && block_overlay_map_path(disk->path, map) == 0)
        r = host_path_check_disk_file(map, disk, config, err);
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && !r; i++)
        r = host_path_check_disk_file(disk->backing[i], disk, config, err);
    return r;
}

static int host_path_check_socket(const char *path, const struct machine_config *config,
                                  struct error *err)
{
    if (!host_path_is_shared(path, config))
        return host_path_check(path, config, err);
    return error_set(err, EPERM,
                     "the socket '%s' is in a shared folder, where the guest could link it to any "
                     "socket of this host: choose another directory",
                     path);
}

int host_path_check_machine(const struct machine_config *config, struct error *err)
{
    const char *const files[] = {config->kernel, config->initrd, config->firmware_vars};
    int r = host_path_check_socket(config->vsock.socket, config, err);
    for (size_t i = 0; i < sizeof(files) / sizeof(files[0]) && !r; i++)
        r = host_path_check(files[i], config, err);
    for (unsigned i = 0; i < config->share_count && !r; i++)
        r = host_path_check(config->shares[i].path, config, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        r = host_path_check_disk(&config->disks[i], config, err);
    for (unsigned i = 0; i < config->net_count && !r; i++)
        if (config->nets[i].kind == NET_SOCKET)
            r = host_path_check_socket(config->nets[i].interface, config, err);
    return r;
}

int host_path_check_former_shares(const struct machine_config *config,
                                  const struct machine_config *before, struct error *err)
{
    struct machine_config former = *config; // borrows the strings
    former.share_count = 0;
    for (unsigned i = 0; i < before->share_count; i++)
        if (!host_path_is_shared(before->shares[i].path, config))
            former.shares[former.share_count++] = before->shares[i];
    return former.share_count ? host_path_check_machine(&former, err) : 0;
}

static bool host_path_contains(const char *path, const char *pattern, const char *folder)
{
    auto_free char *above = realpath(path, NULL), *below = realpath(folder, NULL);
    if (!above || !below)
        return false;
    const size_t length = strcmp(above, "/") == 0 ? 0 : strlen(above);
    return strncmp(above, below, length) == 0 && below[length] == '/' &&
           fnmatch(pattern, below + length + 1, FNM_PATHNAME | FNM_LEADING_DIR) == 0;
}

int host_path_check_unshared(const char *path, const char *pattern,
                             const struct machine_config *config, struct error *err)
{
    bool meets = host_path_is_shared(path, config);
    for (unsigned i = 0; i < config->share_count; i++)
        meets |= !config->shares[i].read_only &&
                 host_path_contains(path, pattern, config->shares[i].path);
    return meets ? error_set(err, EPERM, "'%s' is in a shared folder, or contains one", path)
                 : host_path_check(path, config, err);
}
