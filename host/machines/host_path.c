#include "host/machines/host_path.h"

#include <dirent.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <fts.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/data_dir.h"
#include "base/files/path_links.h"
#include "base/files/path_prefix.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "host/machines/run_record.h"
#include "host/machines/saved_machine.h"
#include "vmm/runtime_dir.h"

enum { FILES_LIMIT = 3 + MACHINE_SHARES_LIMIT + MACHINE_DISKS_LIMIT * (2 + DISK_BACKING_LIMIT) };

// Returns how much of a resolved path names the folder, or 0 if the path isn't in it. Folders are
// compared by their inodes, because a mount can show a folder in several places.
static size_t host_path_find_folder(const char *resolved, const char *folder)
{
    char start[PATH_MAX];
    struct stat wanted, here;
    if (stat(folder, &wanted) != 0)
        return 0;
    for (size_t length = 1;; length += 1 + strcspn(resolved + length + 1, "/")) {
        snprintf(start, sizeof(start), "%.*s", (int)length, resolved);
        if (stat(start, &here) == 0 && here.st_dev == wanted.st_dev && here.st_ino == wanted.st_ino)
            return length;
        if (!resolved[length])
            return 0;
    }
}

// The same for the outermost of a machine's shared folders. `config` may be NULL.
static size_t host_path_find_share(const char *resolved, const struct machine_config *config)
{
    size_t found = 0;
    for (unsigned i = 0; config && i < config->share_count; i++) {
        const size_t length = host_path_find_folder(resolved, config->shares[i].path);
        if (length && (!found || length < found))
            found = length;
    }
    return found;
}

// Fails if one of the links of `path` lies in a shared folder of the machine.
static int host_path_refuse_shared(const char *path, const json_t *links,
                                   const struct machine_config *config, struct error *err)
{
    for (size_t i = 0; i < json_array_size(links); i++) {
        const char *location = json_string_value(json_array_get(json_array_get(links, i), 0));
        const size_t length = host_path_find_share(location, config);
        if (length && location[length]) // a link to the folder itself lies outside
            return error_set(err, ELOOP, GUESTS_LINK, location);
    }
    return 0;
}

// Resolves a path, and appends its links to `links`.
static int host_path_trace(const char *path, const struct machine_config *config,
                           char resolved[PATH_MAX], json_t *links, struct error *err)
{
    return path_links_resolve(path, resolved, links, err)
               ?: host_path_refuse_shared(path, links, config, err);
}

int host_path_resolve(const char *path, const struct machine_config *config,
                      char resolved[PATH_MAX], struct error *err)
{
    json_auto_t *links = json_array();
    return host_path_trace(path, config, resolved, links, err);
}

int host_path_resolve_for(const char *path, const char *runtime_dir, const char *machine,
                          char resolved[PATH_MAX], struct error *err)
{
    auto_config struct machine_config saved = {0}, running = {0};
    struct runtime_dir runtime;
    json_auto_t *links = json_array();
    int r = host_path_trace(path, NULL, resolved, links, err);
    if (r || !json_array_size(links) || !name_is_valid(machine))
        return r;
    if (saved_machine_exists(runtime_dir, machine))
        r = saved_machine_read(runtime_dir, machine, &saved, err);
    // A running guest may still have a folder that its configuration no longer lists.
    if (runtime_dir_open(&runtime, runtime_dir, NULL) == 0) {
        run_record_describe_running(&runtime, machine, &running);
        runtime_dir_close(&runtime);
    }
    if (!r)
        r = host_path_refuse_shared(path, links, &saved, err);
    return r ? r : host_path_refuse_shared(path, links, &running, err);
}

int host_path_resolve_output(const char *path, const char *runtime_dir, const char *machine,
                             char resolved[PATH_MAX], struct error *err)
{
    char directory[PATH_MAX];
    const char *name = basename(path);
    snprintf(directory, sizeof(directory), "%.*s.", (int)(name - path), path);
    const int r = host_path_resolve_for(directory, runtime_dir, machine, resolved, err);
    if (r)
        return r;
    const size_t used = strcmp(resolved, "/") == 0 ? 0 : strlen(resolved);
    if ((size_t)snprintf(resolved + used, PATH_MAX - used, "/%s", name) >= PATH_MAX - used)
        return error_set_errno(err, ENAMETOOLONG, "cannot resolve '%s'", path);
    return 0;
}

// ---- a machine's paths ----

// Lists the members that name a file or a directory, and returns their number. As with strchr(),
// they may be changed only if `config` may.
static unsigned host_path_list(const struct machine_config *machine, char **files[FILES_LIMIT])
{
    struct machine_config *config = (struct machine_config *)machine;
    char **all[FILES_LIMIT] = {&config->kernel, &config->initrd, &config->firmware_vars};
    unsigned total = 3, count = 0;
    for (unsigned i = 0; i < config->share_count; i++)
        all[total++] = &config->shares[i].path;
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_config *disk = &config->disks[i];
        if (block_nbd_is_address(disk->path) || disk->no_links)
            continue;
        all[total++] = &disk->path;
        all[total++] = &disk->base;
        for (unsigned k = 0; k < DISK_BACKING_LIMIT; k++)
            all[total++] = &disk->backing[k];
    }
    for (unsigned i = 0; i < total; i++)
        if (*all[i] && **all[i])
            files[count++] = all[i];
    return count;
}

// The output of `ferry inspect` must be valid in any directory.
static int host_path_make_absolute(char **path, struct error *err)
{
    if (!*path || **path == '/' || !**path)
        return 0;
    char here[PATH_MAX], *whole;
    if (!getcwd(here, sizeof(here)))
        return error_set_errno(err, errno, "cannot get the current directory");
    // Resolve leading dots, so that the path remains valid if the current directory is deleted.
    const char *rest = *path;
    for (; strncmp(rest, "./", 2) == 0 || strncmp(rest, "../", 3) == 0;
         rest = strchr(rest, '/') + 1)
        if (rest[1] == '.' && *here)
            *strrchr(here, '/') = 0;
    if (asprintf(&whole, "%s/%s", here, rest) < 0)
        return error_set(err, ENOMEM, "out of memory");
    free(*path);
    *path = whole;
    return 0;
}

static int host_path_resolve_member(char **path, const struct machine_config *named,
                                    const struct machine_config *machine, struct error *err)
{
    char resolved[PATH_MAX];
    json_auto_t *links = json_array();
    int r = host_path_make_absolute(path, err);
    if (!r)
        r = host_path_trace(*path, named, resolved, links, err);
    if (!r)
        r = host_path_refuse_shared(*path, links, machine, err);
    if (r || (path_links_are_stable(links) && path_links_record(links) == 0))
        return r;
    return machine_config_set_text(path, resolved, err);
}

int host_path_resolve_machine(struct machine_config *named, const struct machine_config *machine,
                              struct error *err)
{
    char **files[FILES_LIMIT];
    const unsigned count = host_path_list(named, files);
    int r = host_path_make_absolute(&named->vsock.socket, err);
    for (unsigned i = 0; i < named->net_count && !r; i++)
        if (named->nets[i].kind == NET_SOCKET)
            r = host_path_make_absolute(&named->nets[i].interface, err);
    for (unsigned i = 0; i < named->disk_count && !r; i++)
        if (named->disks[i].no_links)
            r = host_path_make_absolute(&named->disks[i].path, err);
    for (unsigned i = 0; i < count && !r; i++)
        r = host_path_resolve_member(files[i], named, machine, err);
    return r;
}

static bool host_path_is_listed(const char *path, const struct machine_config *config)
{
    char **files[FILES_LIMIT];
    for (unsigned i = config ? host_path_list(config, files) : 0; i > 0; i--)
        if (strcmp(*files[i - 1], path) == 0)
            return true;
    return config && machine_config_find_path(config, path);
}

static int host_path_record(const char *path, const struct machine_config *config,
                            const struct machine_config *before, struct error *err)
{
    char resolved[PATH_MAX];
    json_auto_t *links = json_array();
    int r = host_path_trace(path, config, resolved, links, err);
    if (!r)
        r = host_path_refuse_shared(path, links, before, err);
    if (r)
        return r;
    r = path_links_record(links);
    return r ? error_set_errno(err, -r, "cannot record the symlinks in '%s'", path) : 0;
}

int host_path_record_machine(const struct machine_config *config,
                             const struct machine_config *before, struct error *err)
{
    char **files[FILES_LIMIT];
    const unsigned count = host_path_list(config, files);
    char map[PATH_MAX];
    int first = 0;
    for (unsigned i = 0; i < count; i++) {
        if (host_path_is_listed(*files[i], before))
            continue;
        const int r = host_path_record(*files[i], config, before, first ? NULL : err);
        first = first ? first : r;
        // A user who has moved an overlay may have left a link for its map, too.
        if (!r && machine_config_find_path(config, *files[i]) &&
            block_overlay_map_path(*files[i], map) == 0)
            host_path_record(map, config, before, NULL);
    }
    return first;
}

// ---- shared folders ----

// Whether the path is in a folder that the guest can write to, or leads through one.
static bool host_path_is_shared(const char *path, const struct machine_config *config)
{
    char resolved[PATH_MAX];
    struct machine_config writable = {0}; // borrows the strings
    for (unsigned i = 0; i < config->share_count; i++)
        if (!config->shares[i].read_only)
            writable.shares[writable.share_count++] = config->shares[i];
    if (!path || !writable.share_count)
        return false;
    json_auto_t *links = json_array();
    const int r = path_links_trace(path, resolved, links);
    return r == -ELOOP || host_path_refuse_shared(path, links, &writable, NULL) != 0 ||
           (!r && host_path_find_share(resolved, &writable));
}

static int host_path_refuse_socket(const char *path, struct error *err)
{
    return error_set(err, EPERM,
                     "socket '%s' must not be inside a shared folder, because a guest could "
                     "replace it with a symlink. Put the socket somewhere else",
                     path);
}

// The Unix sockets that a machine's helpers open by their paths while the guest runs.
struct machine_sockets {
    const char *paths[1 + MACHINE_NETS_LIMIT + MACHINE_DISKS_LIMIT];
    unsigned count;
    char of_disks[MACHINE_DISKS_LIMIT][sizeof(((struct block_nbd_endpoint *)0)->path)];
};

static void host_path_list_sockets(const struct machine_config *config,
                                   struct machine_sockets *sockets)
{
    sockets->count = 0;
    if (config->vsock.socket)
        sockets->paths[sockets->count++] = config->vsock.socket;
    for (const struct net_config *net = config->nets; net < config->nets + config->net_count; net++)
        if (net->kind == NET_SOCKET && net->interface)
            sockets->paths[sockets->count++] = net->interface;
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct block_nbd_endpoint server;
        const char *address = config->disks[i].path;
        if (block_nbd_is_address(address) &&
            block_nbd_parse(address, &server, &(struct error){0}) == 0 && *server.path)
            sockets->paths[sockets->count++] = strcpy(sockets->of_disks[i], server.path);
    }
}

// Fails if the guest of `sharing` can write to the directory of one of the sockets of `config`.
static int host_path_check_sockets_from(const struct machine_config *config,
                                        const struct machine_config *sharing, struct error *err)
{
    struct machine_sockets sockets;
    host_path_list_sockets(config, &sockets);
    for (unsigned i = 0; i < sockets.count; i++)
        if (host_path_is_shared(sockets.paths[i], sharing))
            return host_path_refuse_socket(sockets.paths[i], err);
    return 0;
}

// A guest's connection to the port P of its vsock goes to the socket PATH_P.
static int host_path_check_vsock_ports(const char *socket, struct error *err)
{
    char path[PATH_MAX], resolved[PATH_MAX];
    const char *name = basename(socket);
    const int length = (int)(name - socket);
    snprintf(path, sizeof(path), "%.*s.", length, socket);
    auto_closedir DIR *directory = opendir(path);
    if (!directory)
        return 0;
    int r = 0;
    for (const struct dirent *entry; !r && (entry = readdir(directory));) {
        snprintf(path, sizeof(path), "%.*s%s", length, socket, entry->d_name);
        if (strncmp(entry->d_name, name, strlen(name)) == 0 && entry->d_name[strlen(name)] == '_')
            r = path_links_resolve(path, resolved, NULL, err);
    }
    return r;
}

struct neighbour_check {
    const struct machine_config *config;
    const char *runtime_dir;
    struct error *err;
};

static int host_path_check_neighbour(const char *machine, void *opaque)
{
    const struct neighbour_check *check = opaque;
    auto_config struct machine_config other = {0};
    if (strcmp(machine, check->config->name) == 0 ||
        saved_machine_read(check->runtime_dir, machine, &other, NULL) != 0)
        return 0;
    if (host_path_check_sockets_from(check->config, &other, check->err) != 0 ||
        host_path_check_sockets_from(&other, check->config, check->err) != 0)
        return error_prefix(check->err, "cannot run alongside machine '%s'", machine);
    return 0;
}

int host_path_check_neighbours(const struct machine_config *config, const char *runtime_dir,
                               struct error *err)
{
    char resolved[PATH_MAX];
    struct machine_sockets sockets;
    host_path_list_sockets(config, &sockets);
    int r = config->vsock.socket ? host_path_check_vsock_ports(config->vsock.socket, err) : 0;
    for (unsigned i = 0; i < sockets.count && !r; i++)
        r = path_links_resolve(sockets.paths[i], resolved, NULL, err);
    if (r || (!sockets.count && !config->share_count))
        return r;
    struct neighbour_check check = {.config = config, .runtime_dir = runtime_dir, .err = err};
    return saved_machine_list(runtime_dir, host_path_check_neighbour, &check, err);
}

int host_path_admit_shares(const struct machine_config *config, struct error *err)
{
    if (host_path_check_sockets_from(config, config, err) != 0)
        return -EPERM;
    for (unsigned i = 0; i < config->share_count; i++) {
        const struct share_config *share = &config->shares[i];
        const int r = share->read_only ? 0 : path_links_record_shared(share->path);
        if (r && r != -ENOENT) // without a data directory, no link is recorded either
            return error_set_errno(err, -r, "cannot access shared folder '%s'", share->path);
    }
    return 0;
}

struct private_check {
    const char *path, *runtime_dir;
    struct error *err;
};

static int host_path_check_private_from(const char *machine, void *opaque)
{
    const struct private_check *check = opaque;
    auto_config struct machine_config config = {0};
    if (saved_machine_read(check->runtime_dir, machine, &config, NULL) != 0 ||
        !host_path_is_shared(check->path, &config))
        return 0;
    return error_set(check->err, EPERM,
                     "refusing to use '%s' because it is in a folder shared with machine '%s', "
                     "whose guest could replace it with a symlink. Use a different directory",
                     check->path, machine);
}

int host_path_check_private(const char *path, const char *runtime_dir, const char *machine,
                            struct error *err)
{
    struct private_check check = {.path = path, .runtime_dir = runtime_dir, .err = err};
    if (*path != '/')
        return 0; // a server
    return machine ? host_path_check_private_from(machine, &check)
                   : saved_machine_list(runtime_dir, host_path_check_private_from, &check, err);
}

int host_path_check_config(const char *path, const struct machine_config *config,
                           const char *runtime_dir, struct error *err)
{
    char resolved[PATH_MAX];
    const int r = path ? host_path_resolve(path, config, resolved, err) : 0;
    if (r || !path)
        return r;
    const bool is_shared = (config && host_path_is_shared(path, config)) ||
                           host_path_check_private(resolved, runtime_dir, NULL, NULL) == -EPERM;
    if (!is_shared && !path_links_changed_since_shared(resolved))
        return 0;
    return error_set(
        err, EPERM,
        "refusing to load file '%s' because it's in a shared folder, where a guest could edit it "
        "to gain access to the host. Review the file, then move it out of the shared folder",
        path);
}

int host_path_check_socket(const char *path, const char *runtime_dir, struct error *err)
{
    char resolved[PATH_MAX];
    auto_free char *whole = strdup(path);
    if (!whole)
        return error_set(err, ENOMEM, "out of memory");
    int r = host_path_resolve(path, NULL, resolved, err);
    if (!r)
        r = host_path_make_absolute(&whole, err);
    if (!r && host_path_check_private(whole, runtime_dir, NULL, NULL) == -EPERM)
        r = host_path_refuse_socket(path, err);
    return r;
}

void host_path_warn_of_disks(const struct machine_config *config, const char *runtime_dir)
{
    auto_inventory struct inventory all = {0};
    if (config->disk_count)
        saved_machine_inventory(runtime_dir, NULL, INVENTORY_EVERYTHING | INVENTORY_ONLY_PATHS,
                                &all, NULL);
    for (size_t m = 0; m < all.machine_count; m++) {
        const struct inventory_machine *other = &all.machines[m];
        if (strcmp(other->name, config->name) == 0 || !migration_record_is_here(other->migration))
            continue;
        for (unsigned i = 0; i < config->disk_count; i++) {
            const struct inventory_disk *disk = inventory_find_file(other, config->disks[i].path);
            if (disk && disk->number >= 0 && !config->disks[i].read_only)
                fprintf(stderr,
                        "warning: '%s' is also attached to '%s'. For an independent copy, run: "
                        "ferry clone %s\n",
                        disk->path, other->name, other->name);
        }
    }
}

void host_path_warn_of_shares(const struct machine_config *config, const char *runtime_dir)
{
    char machines[PATH_MAX] = "", data[PATH_MAX] = "", resolved[PATH_MAX];
    struct runtime_dir runtime;
    if (!config->share_count || runtime_dir_open(&runtime, runtime_dir, NULL) != 0)
        return;
    saved_machine_root(runtime_dir, machines, NULL);
    data_dir_path("", data, NULL);
    const char *const own[] = {data, machines, runtime.path, getenv("FERRY_IMAGE_DIR")};
    for (unsigned i = 0; i < config->share_count; i++) {
        const struct share_config *share = &config->shares[i];
        for (size_t k = 0; k < sizeof(own) / sizeof(own[0]); k++) {
            if (!own[k] || !*own[k] || host_path_resolve(own[k], NULL, resolved, NULL) != 0 ||
                !host_path_find_folder(resolved, share->path))
                continue;
            fprintf(stderr,
                    "warning: shared folder '%s' contains the ferry directory '%s', so the guest "
                    "can %s. Share only the directory that the guest needs\n",
                    share->path, resolved,
                    share->read_only ? "read every machine's keys and disks"
                                     : "take over your account and all machines");
            break;
        }
    }
    runtime_dir_close(&runtime);
}

// ---- copies to and from a guest ----

// Makes the first `length` bytes of a resolved path the anchor. Returns 0 or -errno.
static int host_path_split(struct host_path *place, const char *path, size_t length)
{
    char top[PATH_MAX];
    const char *rest = path + length + strspn(path + length, "/");
    snprintf(top, sizeof(top), "%.*s", (int)length, path);
    snprintf(place->rest, sizeof(place->rest), "%s", *rest ? rest : ".");
    place->anchor = path_open(length ? top : "/", O_PATH | O_DIRECTORY | O_CLOEXEC, 0);
    return place->anchor < 0 ? place->anchor : 0;
}

int host_path_open(struct host_path *place, const char *path, const struct machine_config *config,
                   struct error *err)
{
    char resolved[PATH_MAX], real[PATH_MAX];
    int r =
        *path ? host_path_resolve(path, config, resolved, err) : error_set_errno(err, ENOENT, "''");
    if (r)
        return r;
    const size_t shared = host_path_find_share(resolved, config);
    // /dev/stdin, for example, may stand for a file.
    const bool is_open_file = !resolved[path_links_measure_anchor(resolved)];
    const char *whole = is_open_file && realpath(resolved, real) ? real : resolved;
    size_t length = shared && whole == resolved ? shared : strlen(whole);
    place->is_shared = shared != 0;
    r = host_path_split(place, whole, length);
    while ((r == -ENOENT || r == -ENOTDIR) && length) {
        length = (size_t)((const char *)memrchr(whole, '/', length) - whole);
        r = host_path_split(place, whole, length);
    }
    return r ? error_set_errno(err, -r, "cannot access '%s'", path) : 0;
}

static int host_path_refuse_link(const struct host_path *place, int dir, const char *name,
                                 struct error *err)
{
    struct stat st;
    if (fstatat(dir, name, &st, AT_SYMLINK_NOFOLLOW) != 0 || !S_ISLNK(st.st_mode))
        return 0;
    return place->is_shared ? error_set(err, ELOOP, GUESTS_LINK, name)
                            : error_set_errno(err, ELOOP, "cannot access '%s'", name);
}

int host_path_open_parent(const struct host_path *place, bool creates, char name[NAME_MAX + 1],
                          struct error *err)
{
    int dir = fcntl(place->anchor, F_DUPFD_CLOEXEC, 0);
    for (const char *rest = place->rest; dir >= 0;) {
        const size_t length = strcspn(rest, "/");
        snprintf(name, NAME_MAX + 1, "%.*s", (int)length, rest);
        rest += length + strspn(rest + length, "/");
        int r = length > NAME_MAX
                    ? error_set_errno(err, ENAMETOOLONG, "cannot access '%s'", place->rest)
                    : host_path_refuse_link(place, dir, name, err);
        if (!r && !*rest)
            return dir;
        auto_close int above = dir;
        if (r)
            return r;
        if (creates && mkdirat(above, name, 0777) != 0 && errno != EEXIST)
            return error_set_errno(err, errno, "cannot create '%s'", name);
        dir = openat(above, name, O_PATH | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
        if (dir < 0)
            return error_set_errno(err, errno, "cannot access '%s'", place->rest);
    }
    return error_set_errno(err, errno, "cannot access '%s'", place->rest);
}

static bool host_path_contains(const char *path, const char *pattern, const char *folder)
{
    auto_free char *above = realpath(path, NULL), *below = realpath(folder, NULL);
    const char *inner = above && below ? path_strip_directory(below, above) : NULL;
    return inner && fnmatch(pattern, inner, FNM_PATHNAME | FNM_LEADING_DIR) == 0;
}

int host_path_check_unshared(const char *path, const char *pattern,
                             const struct machine_config *config, struct error *err)
{
    bool meets = host_path_is_shared(path, config);
    for (unsigned i = 0; i < config->share_count; i++)
        meets |= !config->shares[i].read_only &&
                 host_path_contains(path, pattern, config->shares[i].path);
    return meets ? error_set(err, EPERM,
                             "'%s' overlaps a shared folder, where the guest could plant symlinks. "
                             "Use a path outside that folder",
                             path)
                 : 0;
}

struct tree_check {
    const char *path, *pattern, *runtime_dir;
    struct error *err;
};

static int host_path_check_unshared_by(const char *machine, void *opaque)
{
    const struct tree_check *check = opaque;
    auto_config struct machine_config config = {0};
    if (saved_machine_read(check->runtime_dir, machine, &config, NULL) != 0)
        return 0;
    return host_path_check_unshared(check->path, check->pattern, &config, check->err);
}

int host_path_check_tree(const char *path, const char *pattern, const char *runtime_dir,
                         struct error *err)
{
    char top[PATH_MAX], resolved[PATH_MAX];
    struct tree_check check = {
        .path = path, .pattern = pattern, .runtime_dir = runtime_dir, .err = err};
    int r = path_links_resolve(path, top, NULL, err)
                ?: saved_machine_list(runtime_dir, host_path_check_unshared_by, &check, err);
    if (r)
        return r;
    FTS *tree = fts_open((char *[]){top, NULL}, FTS_PHYSICAL | FTS_NOCHDIR, NULL);
    if (!tree)
        return error_set_errno(err, errno, "cannot read '%s'", path);
    for (FTSENT *entry; !r && (entry = fts_read(tree));) {
        if (entry->fts_level == 1 && fnmatch(pattern, entry->fts_name, 0) != 0)
            fts_set(tree, entry, FTS_SKIP);
        else if (entry->fts_info == FTS_SL && path_links_was_shared(entry->fts_path))
            r = path_links_resolve(entry->fts_path, resolved, NULL, err);
    }
    fts_close(tree);
    return r;
}

int host_path_join(const char *directory, const char *name, char *out, struct error *err)
{
    return snprintf(out, PATH_MAX, "%s/%s", directory, name) < PATH_MAX
               ? 0
               : error_set(err, ENAMETOOLONG, "path '%s' is too long", directory);
}
