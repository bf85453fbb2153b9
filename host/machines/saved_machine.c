#include "host/machines/saved_machine.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/data_dir.h"
#include "base/files/directory_names.h"
#include "base/files/regular_file.h"
#include "base/files/sync_directory.h"
#include "base/files/whole_file.h"
#include "devices/block/block_image.h"
#include "host/images/store_internal.h"
#include "vmm/disks/disk_epoch.h"

#define NEXT_DESCRIPTION "description.next"

// ---- places ----

static int find_dir(const char *runtime_dir, char *out, struct error *err)
{
    const char *data_dir = getenv("FERRY_DATA_DIR");
    if (!runtime_dir)
        runtime_dir = getenv("FERRY_RUNTIME_DIR");
    if ((data_dir && *data_dir) || !runtime_dir || !*runtime_dir)
        return data_dir_path("machines", out, err);
    auto_free char *whole = realpath(runtime_dir, NULL);
    int n = snprintf(out, PATH_MAX, "%s/.machines", whole ? whole : runtime_dir);
    return n < PATH_MAX ? 0 : error_set(err, ENAMETOOLONG, "'%s' is too long", runtime_dir);
}

static int make_path(const char *runtime_dir, const char *name, const char *file, char *out,
                     struct error *err)
{
    char dir[PATH_MAX];
    int r = find_dir(runtime_dir, dir, err);
    if (r)
        return r;
    if (!name_is_valid(name))
        return error_set(err, EINVAL, "'%s' is not a machine name", name);
    int n = snprintf(out, PATH_MAX, "%s/%s%s%s", dir, name, file ? "/" : "", file ? file : "");
    return n < PATH_MAX ? 0 : error_set(err, ENAMETOOLONG, "the path of '%s' is too long", name);
}

int saved_machine_path(const char *runtime_dir, const char *name, const char *file, char *out,
                       struct error *err)
{
    int r = find_dir(runtime_dir, out, err);
    if (!r)
        r = data_dir_check_owner(out, err);
    if (!r)
        r = make_path(runtime_dir, name, NULL, out, err);
    if (!r)
        r = data_dir_check_owner(out, err);
    return r ? r : make_path(runtime_dir, name, file, out, err);
}

bool saved_machine_exists(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    return make_path(runtime_dir, name, "description.json", path, NULL) == 0 &&
           access(path, F_OK) == 0;
}

bool saved_machine_has_directory(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    struct stat st;
    return make_path(runtime_dir, name, NULL, path, NULL) == 0 && lstat(path, &st) == 0;
}

// ---- the description ----

// Returns the description as the file's text, or NULL if memory is exhausted.
static char *format_description(const struct machine_config *config)
{
    json_auto_t *object = machine_config_to_json(config);
    char *dump = object ? json_dumps(object, JSON_INDENT(2)) : NULL, *text = NULL;
    if (dump && asprintf(&text, "%s\n", dump) < 0)
        text = NULL;
    free(dump);
    return text;
}

static int write_description(const char *runtime_dir, const struct machine_config *config,
                             const char *name, struct error *err)
{
    char path[PATH_MAX];
    struct whole_file file;
    int r = saved_machine_path(runtime_dir, config->name, name, path, err);
    auto_free char *text = r ? NULL : format_description(config);
    if (!text)
        return r ? r : error_set(err, ENOMEM, "out of memory");
    r = whole_file_open(&file, path, err);
    if (!r) {
        fputs(text, file.stream);
        r = whole_file_end(&file, 0, err);
    }
    return r ? error_prefix(err, "saving the machine's description") : 0;
}

int saved_machine_write(const char *runtime_dir, const struct machine_config *config,
                        struct error *err)
{
    return write_description(runtime_dir, config, "description.json", err);
}

int saved_machine_write_next(const char *runtime_dir, const struct machine_config *config,
                             struct error *err)
{
    return write_description(runtime_dir, config, NEXT_DESCRIPTION, err);
}

int saved_machine_use_next(const char *runtime_dir, const char *name, struct error *err)
{
    char next[PATH_MAX], path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, NEXT_DESCRIPTION, next, err);
    if (!r)
        r = saved_machine_path(runtime_dir, name, "description.json", path, err);
    if (r)
        return r;
    r = rename(next, path) != 0 ? -errno : sync_directory_of(path);
    return r ? error_set_errno(err, -r, "replacing '%s'", path) : 0;
}

bool saved_machine_read_same(const char *runtime_dir, const struct machine_config *config,
                             struct machine_config *saved)
{
    if (machine_config_init(saved) != 0)
        return false;
    if (saved_machine_exists(runtime_dir, config->name) &&
        saved_machine_read(runtime_dir, config->name, saved, NULL) == 0 &&
        uuid_equal(&saved->uuid, &config->uuid))
        return true;
    machine_config_free(saved);
    return false;
}

int saved_machine_edit(const char *runtime_dir, const char *name, struct machine_config *config,
                       int (*edit)(struct machine_config *config, void *opaque, struct error *err),
                       void *opaque, struct error *err)
{
    char path[PATH_MAX], *text = NULL;
    struct whole_file file;
    if (!saved_machine_exists(runtime_dir, name))
        return saved_machine_read(runtime_dir, name, config, err); // says what is missing
    int r = saved_machine_path(runtime_dir, name, "description.json", path, err);
    if (!r)
        r = whole_file_open(&file, path, err); // also keeps others from changing it now
    if (r)
        return r;
    r = saved_machine_read(runtime_dir, name, config, err);
    if (!r)
        r = edit(config, opaque, err);
    if (!r)
        r = machine_config_check(config, err);
    if (!r && !(text = format_description(config)))
        r = error_set(err, ENOMEM, "out of memory");
    if (!r)
        fputs(text, file.stream);
    free(text);
    return whole_file_end(&file, r, err);
}

int saved_machine_read(const char *runtime_dir, const char *name, struct machine_config *config,
                       struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, "description.json", path, err);
    if (r)
        return r;
    int fd = regular_file_open(AT_FDCWD, path);
    if (fd == -ENOENT && saved_machine_has_directory(runtime_dir, name))
        return error_set(err, ENOENT,
                         "'%s' is incomplete, because the command that created it was interrupted: "
                         "remove it (ferry rm %s)",
                         name, name);
    if (fd == -ENOENT)
        return error_set(err, ENOENT, "there is no machine named '%s' (see `ferry ps -a`)", name);
    if (fd < 0)
        return error_set_errno(err, -fd, "reading '%s'", path);
    r = machine_config_from_fd(config, fd, path, err);
    close(fd);
    // Somebody has renamed or copied the directory. The machine would replace the other one.
    if (!r && strcmp(config->name, name) != 0)
        r = error_set(err, EINVAL, "'%s' describes a machine named '%s': correct the name there",
                      path, config->name);
    return r;
}

// ---- all files ----

// Doesn't follow a symbolic link: `ferry rm` would remove files that aren't the machine's.
static int visit_files(const char *path, int (*visit)(int dir, const char *file))
{
    auto_close int fd = open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0)
        return errno == ENOENT ? 0 : -errno;
    auto_free char **names = directory_names(fd, ".");
    int r = names ? 0 : -errno;
    for (char **name = names; name && *name && !r; name++)
        r = visit(fd, *name);
    return r;
}

// The images that came with a machine from another host hold no data of the guest.
static int is_own_file(int dir, const char *file)
{
    static const char *const others[] = {"migration", "kernel", "initrd"};
    (void)dir;
    for (size_t i = 0; i < sizeof(others) / sizeof(others[0]); i++)
        if (strcmp(file, others[i]) == 0)
            return 0;
    return strncmp(file, "description.", 12) != 0;
}

bool saved_machine_has_files(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    return make_path(runtime_dir, name, NULL, path, NULL) == 0 &&
           visit_files(path, is_own_file) != 0;
}

static int lock_record(int fd, const char *name, struct error *err)
{
    if (flock(fd, LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK)
        return 0; // some network file systems have no locks
    return error_set(err, EBUSY,
                     "'%s' is just being created, or running with another runtime directory (see "
                     "--runtime-dir; each needs a FERRY_DATA_DIR of its own): wait, or stop it "
                     "there first",
                     name);
}

bool saved_machine_is_being_created(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    auto_close int fd = -1;
    if (!saved_machine_exists(runtime_dir, name) &&
        make_path(runtime_dir, name, "migration", path, NULL) == 0)
        fd = regular_file_open(AT_FDCWD, path);
    return fd >= 0 && flock(fd, LOCK_SH | LOCK_NB) != 0;
}

// Also a directory: the machine's snapshots.
static int remove_file(int dir, const char *file)
{
    return image_remove_tree(dir, file);
}

// The description goes first. If this is interrupted, the rest can't start: the record of a
// migration may be gone already.
static int saved_machine_remove_files(const char *path, int dir)
{
    int r = remove_file(dir, "description.json");
    if (!r)
        r = visit_files(path, remove_file);
    return !r && rmdir(path) != 0 && errno != ENOENT ? -errno : r;
}

// After a migration, the machine may use its disk on another host, or with another runtime
// directory.
static int saved_machine_check_disk(const char *runtime_dir, const char *name, const char *disk,
                                    struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, disk, path, err);
    auto_close int fd = r ? -1 : open(path, O_RDWR | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return r;
    struct error why = {0};
    r = block_image_claim(fd, path, false, &why);
    if (r != -EAGAIN)
        return 0; // some network file systems have no locks
    return error_set(err, EBUSY, "%s", why.message);
}

int saved_machine_remove(const char *runtime_dir, const char *name, struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, NULL, path, err);
    if (r)
        return r;
    auto_close int dir = open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (dir < 0)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "removing '%s'", path);
    // A command that creates the machine holds this lock. The file can be missing if it has just
    // begun, and can't be made if the disk is full.
    auto_close int record =
        openat(dir, "migration", O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    r = record >= 0 ? lock_record(record, name, err) : 0;
    if (!r)
        r = saved_machine_check_disk(runtime_dir, name, "disk", err);
    if (!r)
        r = saved_machine_check_disk(runtime_dir, name, "disk.2", err); // host/machines/arrival.h
    if (!r) {
        flock(dir, LOCK_EX); // a merge makes files (host/snapshots/snapshot_tree.h)
        r = saved_machine_remove_files(path, dir);
        if (r)
            error_set_errno(err, -r, "removing '%s'", path);
    }
    return r;
}

// Holds the machine's name meanwhile, so that no other process can start it.
int saved_machine_remove_whole(const struct runtime_dir *dir, const char *runtime_dir,
                               const char *name, struct error *err)
{
    struct runtime_machine machine;
    if (!saved_machine_has_directory(runtime_dir, name))
        return runtime_dir_remove(dir, name, err);
    int r =
        runtime_dir_is_alive(dir, name) == 1
            ? error_set(err, EBUSY, "'%s' is running: stop it first (ferry stop %s)", name, name)
            : runtime_machine_claim(dir, name, &machine, err);
    if (r)
        return r;
    r = saved_machine_remove(runtime_dir, name, err);
    runtime_machine_release(dir, &machine, true);
    return r;
}

int saved_machine_list(const char *runtime_dir, int (*visit)(const char *name, void *opaque),
                       void *opaque, struct error *err)
{
    char path[PATH_MAX];
    struct dirent **entries;
    int r = find_dir(runtime_dir, path, err);
    if (r)
        return r;
    r = data_dir_check_owner(path, err);
    if (r)
        return r;
    int count = scandir(path, &entries, NULL, alphasort);
    if (count < 0)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "reading '%s'", path);
    for (int i = 0; i < count; i++) {
        const char *name = entries[i]->d_name;
        if (!r && name_is_valid(name) && entries[i]->d_type != DT_REG)
            r = visit(name, opaque);
        free(entries[i]);
    }
    free(entries);
    return r;
}

// ---- files that other machines use ----

struct file_search {
    const char *runtime_dir, *machine, *path;
    struct error *err;
};

static bool is_same_file(const char *path, const char *other)
{
    struct stat one, two;
    return other &&
           (strcmp(path, other) == 0 || (stat(path, &one) == 0 && stat(other, &two) == 0 &&
                                         one.st_dev == two.st_dev && one.st_ino == two.st_ino));
}

static bool uses_file(const struct machine_config *config, const char *path)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (is_same_file(path, config->disks[i].path) || is_same_file(path, config->disks[i].base))
            return true;
    return is_same_file(path, config->firmware_vars);
}

// A description that can't be read may name the file, too.
static int visit_user(const char *name, void *opaque)
{
    const struct file_search *search = opaque;
    struct machine_config config;
    if (strcmp(name, search->machine) == 0 || !saved_machine_exists(search->runtime_dir, name))
        return 0;
    if (machine_config_init(&config) != 0)
        return error_set(search->err, ENOMEM, "out of memory");
    int r = saved_machine_read(search->runtime_dir, name, &config, search->err);
    if (!r && uses_file(&config, search->path))
        r = error_set(search->err, EBUSY,
                      "'%s' belongs to the machine '%s' now, which would lose its data: give that "
                      "one another disk, or remove it (ferry rm %s)",
                      search->path, name, name);
    machine_config_free(&config);
    return r;
}

int saved_machine_check_file(const char *runtime_dir, const char *name, const char *path,
                             struct error *err)
{
    struct machine_config config;
    struct file_search search = {runtime_dir, name, path, err};
    if (machine_config_init(&config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = saved_machine_read(runtime_dir, name, &config, err);
    if (!r && disk_epoch_is_of_another(path, &config.uuid))
        r = error_set(err, EBUSY,
                      "'%s' belongs to a machine of a cluster now, which would lose its data",
                      path);
    machine_config_free(&config);
    return r ? r : saved_machine_list(runtime_dir, visit_user, &search, err);
}

// ---- migrations ----

static const char *const migration_names[] = {"here     \n", "migrating\n", "migrated \n",
                                              "stopped  \n"};
enum { RECORD_SIZE = 10, MIGRATIONS = sizeof(migration_names) / sizeof(migration_names[0]) };

static int open_record(const char *runtime_dir, const char *name, struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, "migration", path, err);
    if (r)
        return r;
    // Each write reaches the disk before it returns.
    int fd = open(path, O_RDWR | O_CREAT | O_DSYNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    return fd >= 0 ? fd : error_set_errno(err, errno, "opening '%s'", path);
}

int saved_migration_open(const char *runtime_dir, const char *name, bool create, struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, NULL, path, err);
    if (r)
        return r;
    r = create ? data_dir_create(path) : 0;
    if (!r && create)
        r = sync_directory_of(path);
    if (r)
        return error_set_errno(err, -r, "making '%s'", path);
    int fd = open_record(runtime_dir, name, err);
    r = fd < 0 ? fd : lock_record(fd, name, err);
    struct stat st;
    if (!r && fstat(fd, &st) == 0 && !st.st_nlink)
        r = error_set(err, ENOENT, "another command has just removed '%s'", name);
    if (!r)
        return fd;
    if (fd >= 0)
        close(fd);
    return r;
}

int saved_migration_write(int fd, enum saved_migration migration, struct error *err)
{
    ssize_t n = pwrite(fd, migration_names[migration], RECORD_SIZE, 0);
    if (n == RECORD_SIZE)
        return 0;
    return error_set_errno(err, n < 0 ? errno : ENOSPC,
                           "recording the migration in the machine's data directory");
}

// A damaged record counts as a migration that wasn't completed.
static int read_migration(const char *runtime_dir, const char *name, struct error *err)
{
    char text[RECORD_SIZE + 1] = {0};
    int fd = open_record(runtime_dir, name, err);
    if (fd < 0)
        return fd;
    ssize_t n = pread(fd, text, RECORD_SIZE, 0);
    close(fd);
    if (n < 0)
        return error_set_errno(err, errno, "reading whether '%s' was migrated", name);
    for (int i = 0; i < MIGRATIONS; i++)
        if (strcmp(text, migration_names[i]) == 0)
            return i;
    return n ? SAVED_MIGRATING : SAVED_AT_HOME;
}

int saved_migration_read(const char *runtime_dir, const char *name)
{
    return read_migration(runtime_dir, name, NULL);
}

static bool is_here(int migration)
{
    return migration == SAVED_AT_HOME || migration == SAVED_STOPPED;
}

bool saved_machine_stop_restarts(const char *runtime_dir, const char *name)
{
    struct machine_config config;
    if (machine_config_init(&config) != 0)
        return false;
    bool restarts = saved_machine_exists(runtime_dir, name) &&
                    saved_machine_read(runtime_dir, name, &config, NULL) == 0 &&
                    config.restart != RESTART_NO;
    machine_config_free(&config);
    // The lock keeps the machine's process away, which could record a migration at the same moment.
    auto_close int fd = restarts ? saved_migration_open(runtime_dir, name, false, NULL) : -1;
    if (fd < 0)
        return false;
    return is_here(read_migration(runtime_dir, name, NULL)) &&
           saved_migration_write(fd, SAVED_STOPPED, NULL) == 0;
}

void saved_machine_forget_stop(const char *runtime_dir, const char *name)
{
    auto_close int fd = saved_migration_open(runtime_dir, name, false, NULL);
    if (fd < 0)
        return;
    if (read_migration(runtime_dir, name, NULL) == SAVED_STOPPED)
        saved_migration_write(fd, SAVED_AT_HOME, NULL);
}

int saved_migration_check(const char *runtime_dir, const char *name, struct error *err)
{
    int migration = read_migration(runtime_dir, name, err);
    if (migration < 0 || is_here(migration))
        return migration < 0 ? migration : 0;
    if (migration == SAVED_MIGRATED)
        return error_set(err, EBUSY,
                         "'%s' was migrated to another host, where it may run: use it there. If it "
                         "is gone there, start it with this host's disks, which may be older "
                         "(ferry start --force %s)",
                         name, name);
    return error_set(err, EBUSY,
                     "'%s' ended in the middle of a migration, and may run on the target: look "
                     "there. If it doesn't run there, start it here (ferry start --force %s)",
                     name, name);
}

// ---- a new machine with the name of an ended one ----

static bool has_writable_disk(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only)
            return true;
    return false;
}

// A machine that is elsewhere may still write to its disks. So a new one, which probably has the
// same disks, doesn't replace it.
static int check_elsewhere(const char *runtime_dir, const struct machine_config *config,
                           struct error *err)
{
    const char *name = config->name;
    struct machine_config old;
    if (machine_config_init(&old) != 0)
        return error_set(err, ENOMEM, "out of memory");
    bool harmless = saved_machine_read(runtime_dir, name, &old, NULL) == 0 &&
                    !uuid_equal(&old.uuid, &config->uuid) && !has_writable_disk(&old);
    machine_config_free(&old);
    if (harmless)
        return 0;
    int migration = read_migration(runtime_dir, name, err);
    if (migration < 0 || is_here(migration))
        return migration < 0 ? migration : 0;
    return error_set(err, EBUSY,
                     "'%s' %s, and may use its disks there. If it is gone there, start the copy of "
                     "this host (ferry start --force %s). For a new machine, choose another "
                     "--name, or remove that copy first (ferry rm %s)",
                     name,
                     migration == SAVED_MIGRATED ? "was migrated to another host"
                                                 : "ended in the middle of a migration",
                     name, name);
}

int saved_machine_check_new(const char *runtime_dir, const struct machine_config *config,
                            struct error *err)
{
    const char *name = config->name;
    if (!saved_machine_exists(runtime_dir, name))
        return 0;
    if (saved_machine_has_files(runtime_dir, name))
        return error_set(err, EEXIST,
                         "there is already a machine named '%s', which has a disk: start it (ferry "
                         "start %s), remove it (ferry rm %s), or choose another --name",
                         name, name, name);
    return check_elsewhere(runtime_dir, config, err);
}
