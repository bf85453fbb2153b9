#include "base/files/path_links.h"

#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <linux/magic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/data_dir.h"
#include "base/files/json_file.h"
#include "base/files/regular_file.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"

// {"links": {LOCATION: TARGET}, "upgrade": {"time": SECONDS},
//  "shared": {DIRECTORY: {"inode": NUMBER, "born": NANOSECONDS, "since": NANOSECONDS}}}
#define RECORD_FILE "links.json"
#define RECORD_LOCK "links.lock"

enum { LINKS_LIMIT = 40 }; // as in the kernel
enum { SHARED_KEPT = 200 };

static json_t *permitted_links; // see path_links_permit()

// ---- resolving ----

size_t path_links_measure_anchor(const char *resolved)
{
    int length = 0;
    sscanf(resolved, "/proc/%*[0-9]/fd/%*[0-9]%n", &length);
    sscanf(resolved, "/proc/%*[0-9]/root%n", &length);
    sscanf(resolved, "/proc/%*[0-9]/cwd%n", &length);
    return (size_t)length;
}

// Appends a component to `done`, which has no slash at its end. Returns 1 if `done` has grown, 0 or
// -errno.
static int path_links_descend(char done[PATH_MAX], const char *name, size_t length)
{
    const size_t used = strlen(done);
    if (length == 2 && memcmp(name, "..", 2) == 0 && used)
        *strrchr(done, '/') = 0;
    if (length <= 2 && strspn(name, ".") >= length)
        return 0;
    if (used + length + 2 > PATH_MAX)
        return -ENAMETOOLONG;
    done[used] = '/';
    *(char *)mempcpy(done + used + 1, name, length) = 0;
    return 1;
}

// Returns 1 if `stops`, which may be NULL, accepted a prefix of the result.
static int path_links_walk(const char *path, char resolved[PATH_MAX], json_t *links,
                           bool (*stops)(const char *prefix))
{
    char todo[PATH_MAX], target[PATH_MAX];
    unsigned count = 0;
    if (snprintf(todo, sizeof(todo), "%s", path) >= PATH_MAX)
        return -ENAMETOOLONG;
    if (*todo != '/' && !getcwd(resolved, PATH_MAX))
        return -errno;
    if (*todo == '/' || strcmp(resolved, "/") == 0)
        *resolved = 0;
    for (char *rest = todo; *rest;) {
        const size_t length = strcspn(rest, "/"), used = strlen(resolved);
        const int has_grown = path_links_descend(resolved, rest, length);
        rest += length + strspn(rest + length, "/");
        if (has_grown < 0)
            return has_grown;
        if (!has_grown || !resolved[path_links_measure_anchor(resolved)])
            continue;
        if (stops && stops(resolved))
            return 1;
        const ssize_t size = readlink(resolved, target, sizeof(target) - 1);
        if (size <= 0)
            continue; // it is no link, or whoever opens the path reports the error
        target[size] = 0;
        if (++count > LINKS_LIMIT)
            return -ELOOP;
        if (json_array_append_new(links, json_pack("[o, o]", json_string_nocheck(resolved),
                                                   json_string_nocheck(target))) != 0)
            return -ENOMEM;
        if ((size_t)size + strlen(rest) + 2 > sizeof(todo))
            return -ENAMETOOLONG;
        memmove(todo + size + 1, rest, strlen(rest) + 1);
        *(char *)mempcpy(todo, target, (size_t)size) = '/';
        rest = todo;
        resolved[*target == '/' ? 0 : used] = 0;
    }
    if (!*resolved)
        strcpy(resolved, "/");
    return 0;
}

int path_links_trace(const char *path, char resolved[PATH_MAX], json_t *links)
{
    return path_links_walk(path, resolved, links, NULL);
}

bool path_links_trace_until(const char *path, bool (*stops)(const char *prefix),
                            char prefix[PATH_MAX])
{
    json_auto_t *links = json_array();
    return path_links_walk(path, prefix, links, stops) == 1;
}

static const char *path_links_location(const json_t *link)
{
    return json_string_value(json_array_get(link, 0));
}

// ---- the record ----

// Returns NULL with errno if the record can't be read. A missing or damaged one is empty.
static json_t *path_links_load(void)
{
    char path[PATH_MAX];
    const int r = data_dir_path(RECORD_FILE, path, NULL);
    auto_close int fd = r ? r : regular_file_open(AT_FDCWD, path);
    if (fd < 0 && fd != -ENOENT) {
        errno = -fd;
        return NULL;
    }
    json_error_t why;
    json_auto_t *record = fd < 0 ? NULL : json_file_read(fd, 0, &why);
    return json_is_object(record) ? json_incref(record) : json_object();
}

// Users share many short-lived folders. Few entries stay unchecked, because storage can hang.
static void path_links_forget_missing(json_t *shared)
{
    const char *path;
    json_t *value;
    void *next;
    json_object_foreach_safe (shared, next, path, value)
        if (json_object_size(shared) > SHARED_KEPT && access(path, F_OK) != 0 && errno == ENOENT)
            json_object_del(shared, path);
}

// Adds the entries of `additions` to a member of the record.
static int path_links_add(const char *member, json_t *additions)
{
    char directory[PATH_MAX];
    int r = data_dir_path("", directory, NULL);
    if (!r)
        r = data_dir_create(directory);
    if (r)
        return r;
    auto_close int dir = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir < 0)
        return -errno;
    auto_close int lock = openat(dir, RECORD_LOCK, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (lock < 0)
        return -errno;
    flock(lock, LOCK_EX); // some network file systems have no locks
    json_auto_t *record = path_links_load();
    if (!record)
        return -errno;
    path_links_forget_missing(json_object_get(record, "shared"));
    json_auto_t *change = json_pack("{s:O}", member, additions);
    if (json_object_update_recursive(record, change) != 0)
        return -ENOMEM;
    auto_free char *text = json_dumps(record, JSON_INDENT(2));
    return text ? replace_file(dir, RECORD_FILE, text, 0600) : -EILSEQ;
}

// ---- the rules ----

// Doesn't ask a file server, which may hang.
static bool path_links_look_at(const char *path, struct statx *st)
{
    const int flags = AT_STATX_DONT_SYNC | AT_NO_AUTOMOUNT | AT_SYMLINK_NOFOLLOW;
    return statx(AT_FDCWD, path, flags, STATX_TYPE | STATX_INO | STATX_CTIME | STATX_BTIME, st) ==
           0;
}

// Returns 0 if the file system keeps no time of birth.
static json_int_t path_links_read_birth(const struct statx *st)
{
    if (!(st->stx_mask & STATX_BTIME))
        return 0;
    return st->stx_btime.tv_sec * (json_int_t)NSEC_PER_SEC + st->stx_btime.tv_nsec;
}

// Returns the entry of a shared directory, or NULL. A mount can show that directory at any path.
// After a rename, its time of birth tells it from a new directory with the same inode number.
static const json_t *path_links_find_shared(const json_t *record, const char *directory)
{
    json_t *shared = json_object_get(record, "shared"), *entry = json_object_get(shared, directory);
    struct statx here, there;
    const char *path;
    if (entry || !shared || !path_links_look_at(directory, &here))
        return entry;
    const json_int_t born = path_links_read_birth(&here);
    json_object_foreach (shared, path, entry) {
        if ((uint64_t)json_integer_value(json_object_get(entry, "inode")) != here.stx_ino)
            continue;
        if (born && json_integer_value(json_object_get(entry, "born")) == born)
            return entry;
        if (path_links_look_at(path, &there) && there.stx_ino == here.stx_ino &&
            there.stx_dev_major == here.stx_dev_major && there.stx_dev_minor == here.stx_dev_minor)
            return entry;
    }
    return NULL;
}

// Returns the length of the innermost directory above `location` that was shared by the time
// `until`, or 0.
static size_t path_links_measure_shared(const json_t *record, const char *location,
                                        json_int_t until)
{
    char directory[PATH_MAX];
    snprintf(directory, sizeof(directory), "%s", location);
    for (char *slash; (slash = strrchr(directory, '/')) && slash > directory;) {
        *slash = 0;
        const json_t *entry = path_links_find_shared(record, directory);
        if (entry && json_integer_value(json_object_get(entry, "since")) <= until)
            return strlen(directory);
    }
    return 0;
}

static bool path_links_is_below_shared(const json_t *record, const char *location)
{
    return path_links_measure_shared(record, location, INT64_MAX) != 0;
}

bool path_links_was_shared(const char *resolved)
{
    json_auto_t *record = path_links_load();
    return path_links_is_below_shared(record, resolved);
}

static bool path_links_is_local(const char *directory)
{
    static const unsigned long types[] = {
        EXT4_SUPER_MAGIC,      XFS_SUPER_MAGIC,     BTRFS_SUPER_MAGIC, F2FS_SUPER_MAGIC,
        TMPFS_MAGIC,           RAMFS_MAGIC,         SQUASHFS_MAGIC,    0x2fc12fc1,
        OVERLAYFS_SUPER_MAGIC, EROFS_SUPER_MAGIC_V1}; // the number is that of ZFS
    struct statfs fs;
    if (statfs(directory, &fs) != 0)
        return false;
    for (size_t i = 0; i < sizeof(types) / sizeof(types[0]); i++)
        if ((unsigned long)fs.f_type == types[i])
            return true;
    return false;
}

// Whoever can write to these directories controls the host anyway. Their owner isn't checked,
// because a user namespace shows root's files as nobody's.
static bool path_links_is_of_system(const char *location)
{
    if (path_links_measure_anchor(location) || strncmp(location, "/dev/shm/", 9) == 0)
        return false;
    return fnmatch("/@(boot|dev|etc|proc|usr)/*", location, FNM_EXTMATCH) == 0 ||
           !strchr(location + 1, '/');
}

static bool path_links_is_stable(const json_t *record, const char *location)
{
    char directory[PATH_MAX];
    struct stat st;
    snprintf(directory, sizeof(directory), "%.*s", (int)(basename(location) - location), location);
    if (path_links_is_below_shared(record, location) || stat(directory, &st) != 0 ||
        st.st_mode & (S_IWGRP | S_IWOTH))
        return false;
    if (path_links_is_of_system(location))
        return true; // also in a sandbox, which may hide the record
    return record && (st.st_uid == 0 || st.st_uid == geteuid()) && path_links_is_local(directory);
}

// Whoever can change these links can also replace the machines' configurations.
static bool path_links_leads_to_own(const json_t *link)
{
    static const char *const entries[] = {"machines", "images"};
    const char *images = getenv("FERRY_IMAGE_DIR"), *location = path_links_location(link);
    char path[PATH_MAX], resolved[PATH_MAX];
    json_auto_t *own = json_copy(permitted_links) ?: json_array();
    for (size_t i = 0; i < sizeof(entries) / sizeof(entries[0]); i++)
        if (data_dir_path(entries[i], path, NULL) == 0)
            path_links_trace(path, resolved, own);
    if (data_dir_path("machines", path, NULL) == 0 && realpath(path, resolved) &&
        snprintf(path, sizeof(path), "%s/%s", resolved, basename(location)) < PATH_MAX &&
        strcmp(path, location) == 0)
        return true; // the directory of one machine
    if (images && *images)
        path_links_trace(images, resolved, own);
    return json_list_has_value(own, link);
}

static bool path_links_is_followed(const json_t *record, const json_t *link)
{
    const char *location = path_links_location(link);
    const json_t *recorded = json_object_get(json_object_get(record, "links"), location);
    if (strcmp(location, "/proc/self") == 0 || json_equal(recorded, json_array_get(link, 1)))
        return true;
    if ((recorded || path_links_is_of_system(location)) && path_links_is_stable(record, location))
        return true;
    return path_links_leads_to_own(link);
}

int path_links_follow(const char *path, char resolved[PATH_MAX])
{
    json_auto_t *links = json_array();
    const int r = path_links_trace(path, resolved, links);
    json_auto_t *record = json_array_size(links) ? path_links_load() : NULL;
    for (size_t i = 0; i < json_array_size(links); i++)
        if (!path_links_is_followed(record, json_array_get(links, i)))
            return -ELOOP;
    return r;
}

bool path_links_are_stable(const json_t *links)
{
    json_auto_t *record = json_array_size(links) ? path_links_load() : NULL;
    for (size_t i = 0; i < json_array_size(links); i++) {
        const json_t *link = json_array_get(links, i);
        if (!path_links_is_stable(record, path_links_location(link)) &&
            !path_links_leads_to_own(link))
            return false;
    }
    return true;
}

// A file that is older than the sharing is the user's. Only a file server sets a ctime, and its
// clock may be late.
static json_int_t path_links_estimate_change(const char *location)
{
    char directory[PATH_MAX];
    struct statx st;
    snprintf(directory, sizeof(directory), "%.*s", (int)(basename(location) - location), location);
    if (!path_links_is_local(directory) || !path_links_look_at(location, &st))
        return INT64_MAX;
    return st.stx_ctime.tv_sec * (json_int_t)NSEC_PER_SEC + st.stx_ctime.tv_nsec;
}

// Like path_links_measure_shared(), for the directories in which a guest may have placed this file.
// A guest can move an older file by renaming a directory above it, which changes that directory.
static size_t path_links_measure_exposed(const json_t *record, const char *location)
{
    char path[PATH_MAX];
    size_t length = 0;
    snprintf(path, sizeof(path), "%s", location);
    for (; !length && path_links_is_below_shared(record, path); *strrchr(path, '/') = 0)
        length = path_links_measure_shared(record, path, path_links_estimate_change(path));
    return length;
}

bool path_links_changed_since_shared(const char *resolved)
{
    json_auto_t *record = path_links_load();
    return path_links_measure_exposed(record, resolved) != 0;
}

static const char *path_links_find_escape(const json_t *links, const char *resolved)
{
    json_auto_t *record = json_array_size(links) ? path_links_load() : NULL;
    for (size_t i = 0; json_object_get(record, "shared") && i < json_array_size(links); i++) {
        const json_t *link = json_array_get(links, i);
        const char *location = path_links_location(link);
        const size_t length = path_links_measure_exposed(record, location);
        const bool stays_inside = strncmp(resolved, location, length) == 0 &&
                                  (resolved[length] == '/' || !resolved[length]);
        if (length && !stays_inside && !path_links_is_followed(record, link))
            return location;
    }
    return NULL;
}

int path_links_resolve(const char *path, char resolved[PATH_MAX], json_t *links, struct error *err)
{
    json_auto_t *found = links ? json_incref(links) : json_array();
    const int r = path_links_trace(path, resolved, found);
    if (r)
        return error_set_errno(err, -r, "cannot access '%s'", path);
    const char *escape = path_links_find_escape(found, resolved);
    return escape ? error_set(err, ELOOP, GUESTS_LINK, escape) : 0;
}

// ---- additions ----

int path_links_record(const json_t *links)
{
    if (!json_array_size(links))
        return 0;
    json_auto_t *record = path_links_load(), *additions = json_object();
    for (size_t i = 0; i < json_array_size(links); i++) {
        const json_t *link = json_array_get(links, i);
        if (!path_links_is_followed(record, link) &&
            json_object_set(additions, path_links_location(link), json_array_get(link, 1)) != 0)
            return -EILSEQ;
    }
    return json_object_size(additions) ? path_links_add("links", additions) : 0;
}

// Only a file server sets a ctime, and renaming a link changes it.
static bool path_links_is_older_than_upgrade(const json_t *record, const char *location)
{
    const json_t *upgrade = json_object_get(json_object_get(record, "upgrade"), "time");
    struct stat st;
    return upgrade && !path_links_is_below_shared(record, location) && lstat(location, &st) == 0 &&
           S_ISLNK(st.st_mode) && st.st_ctime <= json_integer_value(upgrade);
}

int path_links_record_stable(const char *path)
{
    char resolved[PATH_MAX];
    json_auto_t *links = json_array();
    const int r = path_links_trace(path, resolved, links);
    json_auto_t *record = json_array_size(links) ? path_links_load() : NULL;
    for (size_t i = 0; i < json_array_size(links); i++) {
        const json_t *link = json_array_get(links, i);
        const char *location = path_links_location(link);
        if (!path_links_is_stable(record, location) && !path_links_is_followed(record, link) &&
            !path_links_is_older_than_upgrade(record, location))
            return 0;
    }
    return r ? r : path_links_record(links);
}

int path_links_record_configured(const char *path)
{
    char resolved[PATH_MAX];
    json_auto_t *links = json_array();
    const int r = path_links_trace(path, resolved, links);
    json_auto_t *record = json_array_size(links) ? path_links_load() : NULL;
    for (size_t i = 0; i < json_array_size(links); i++) {
        const json_t *link = json_array_get(links, i);
        if (path_links_is_below_shared(record, path_links_location(link)) &&
            !path_links_is_followed(record, link))
            return -ELOOP;
    }
    return r ? r : path_links_record(links);
}

int path_links_record_shared(const char *directory)
{
    char resolved[PATH_MAX];
    const int r = path_links_follow(directory, resolved);
    if (r)
        return r;
    json_auto_t *record = path_links_load(), *additions = json_object();
    const json_t *known = path_links_find_shared(record, resolved);
    struct statx st = {0};
    path_links_look_at(resolved, &st);
    const json_int_t since = known ? json_integer_value(json_object_get(known, "since"))
                                   : (json_int_t)clock_realtime_ns();
    json_auto_t *entry = json_pack("{s:I, s:I, s:I}", "inode", (json_int_t)st.stx_ino, "born",
                                   path_links_read_birth(&st), "since", since);
    if (json_equal(entry, json_object_get(json_object_get(record, "shared"), resolved)))
        return 0;
    if (json_object_set(additions, resolved, entry) != 0)
        return -EILSEQ;
    return path_links_add("shared", additions);
}

void path_links_permit(const char *path)
{
    char resolved[PATH_MAX];
    json_auto_t *links = json_array();
    if (!permitted_links)
        permitted_links = json_array();
    path_links_trace(path, resolved, links);
    for (size_t i = 0; i < json_array_size(links); i++) {
        json_t *link = json_array_get(links, i);
        if (strcmp(basename(path_links_location(link)), basename(path)) == 0) {
            json_array_append(permitted_links, link);
            return; // the links on the way to its target aren't ferry's
        }
    }
}
