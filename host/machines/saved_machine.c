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
#include "base/files/path_links.h"
#include "base/files/regular_file.h"
#include "base/files/sync_directory.h"
#include "base/files/whole_file.h"
#include "base/log.h"
#include "base/retry.h"
#include "host/disks/inventory_templates.h"
#include "host/disks/relocation.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_client.h"
#include "host/machines/removal_proof.h"
#include "vmm/config/machine_slots.h"
#include "vmm/disks/change_file.h"
#include "vmm/disks/disk_epoch.h"

#define NEXT_CONFIG    "description.next"
#define HOLD_FILE      "hold"
#define LINKS_RECORDED ".resolved" // after the name of the directory of all machines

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
    return n < PATH_MAX ? 0 : error_set(err, ENAMETOOLONG, "path '%s' is too long", runtime_dir);
}

static int make_path(const char *runtime_dir, const char *name, const char *file, char *out,
                     struct error *err)
{
    char dir[PATH_MAX];
    int r = find_dir(runtime_dir, dir, err);
    if (r)
        return r;
    if (!name_is_valid(name))
        return error_set(err, EINVAL, "invalid machine name '%s'", name);
    int n = snprintf(out, PATH_MAX, "%s/%s%s%s", dir, name, file ? "/" : "", file ? file : "");
    return n < PATH_MAX ? 0 : error_set(err, ENAMETOOLONG, "path too long for machine '%s'", name);
}

int saved_machine_root(const char *runtime_dir, char *out, struct error *err)
{
    int r = find_dir(runtime_dir, out, err);
    return r ? r : data_dir_check_owner(out, err);
}

int saved_machine_sibling(const char *runtime_dir, const char *name, char *out, struct error *err)
{
    char dir[PATH_MAX];
    int r = find_dir(runtime_dir, dir, err);
    if (r)
        return r;
    if (snprintf(out, PATH_MAX, "%.*s%s", (int)(strlen(dir) - strlen("machines")), dir, name) >=
        PATH_MAX - NAME_MAX)
        return error_set(err, ENAMETOOLONG, "path '%s' is too long", dir);
    return data_dir_check_owner(out, err);
}

int saved_machine_path(const char *runtime_dir, const char *name, const char *file, char *out,
                       struct error *err)
{
    int r = saved_machine_root(runtime_dir, out, err);
    if (!r)
        r = make_path(runtime_dir, name, NULL, out, err);
    if (!r)
        r = data_dir_check_owner(out, err);
    return r ? r : make_path(runtime_dir, name, file, out, err);
}

void saved_machine_note_file(const char *runtime_dir, const char *name, const char *path)
{
    char root[PATH_MAX];
    struct error why = {0};
    if (saved_machine_root(runtime_dir, root, NULL) == 0 &&
        inventory_note_files(root, name, path, &why) != 0)
        log_warning("cannot record disk files and their mount points: %s", why.message);
}

void saved_machine_note_files(const char *runtime_dir, const char *name)
{
    saved_machine_note_file(runtime_dir, name, NULL);
}

// Whether a failed look-up proves that this user has no such file. An I/O error doesn't.
static bool saved_machine_is_missing(int code)
{
    return code == ENOENT || code == ENOTDIR || code == EACCES;
}

bool saved_machine_exists(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    return make_path(runtime_dir, name, "description.json", path, NULL) == 0 &&
           (access(path, F_OK) == 0 || !saved_machine_is_missing(errno));
}

bool saved_machine_has_directory(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    struct stat st;
    return make_path(runtime_dir, name, NULL, path, NULL) == 0 &&
           (lstat(path, &st) == 0 || !saved_machine_is_missing(errno));
}

int saved_machine_refuse_name(const char *runtime_dir, const char *name, struct error *err)
{
    if (saved_migration_read(runtime_dir, name) == SAVED_MIGRATED)
        return error_set(err, EEXIST,
                         "machine '%s' was migrated to another host, but its old copy still exists "
                         "here. Choose another --name, or remove the copy: ferry rm %s",
                         name, name);
    return error_set(err, EEXIST,
                     "machine '%s' already exists. Start it with `ferry start %s`, remove it with "
                     "`ferry rm %s`, or choose a different --name",
                     name, name, name);
}

int saved_machine_reserve(const char *runtime_dir, const char *name, struct error *err)
{
    char root[PATH_MAX], path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, NULL, path, err);
    if (r)
        return r;
    r = find_dir(runtime_dir, root, err);
    if (r)
        return r;
    r = data_dir_create(root);
    if (!r && mkdir(path, 0700) != 0)
        r = -errno;
    if (r == -EEXIST)
        return saved_machine_refuse_name(runtime_dir, name, err);
    return r ? error_set_errno(err, -r, "cannot create '%s'", path) : 0;
}

// ---- the configuration ----

static int saved_machine_load(const char *runtime_dir, const char *name,
                              struct machine_config *config, struct error *err);

struct link_recording {
    const char *runtime_dir, *root;
    bool is_complete;
};

// Snapshots need such disks, and a running machine may have them. The inventory doesn't say whether
// a migration's source has named them, so only stable links count.
static void saved_machine_record_detached(const char *root, const char *name)
{
    auto_inventory struct inventory inventory = {0};
    if (inventory_open(&inventory, root, name, 0, NULL) != 0)
        return;
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    for (size_t i = 0; machine && i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        if (disk->number < 0 && disk->path[0] == '/')
            path_links_record_stable(disk->path);
        if (disk->number < 0 && disk->base)
            path_links_record_stable(disk->base);
    }
}

static int saved_machine_record_links_of(const char *name, void *opaque)
{
    struct link_recording *recording = opaque;
    auto_config struct machine_config config = {0};
    if (saved_machine_load(recording->runtime_dir, name, &config, NULL) != 0)
        return 0;
    const int r = host_path_record_machine(&config, NULL, NULL);
    recording->is_complete &= r == 0 || r == -ELOOP;
    host_path_admit_shares(&config, NULL); // the guest may be running
    saved_machine_record_detached(recording->root, name);
    return 0;
}

// ferry 0.3.0 has stored paths as users named them. Their links are recorded once, before this
// version reads or writes its first configuration. A link that isn't recorded is refused later.
static void saved_machine_record_links(const char *runtime_dir)
{
    char done[PATH_MAX], root[PATH_MAX];
    struct link_recording recording = {
        .runtime_dir = runtime_dir, .root = root, .is_complete = true};
    if (find_dir(runtime_dir, root, NULL) != 0 ||
        snprintf(done, sizeof(done), "%s" LINKS_RECORDED, root) >= PATH_MAX ||
        access(done, F_OK) == 0 || errno != ENOENT || access(root, F_OK) != 0)
        return;
    if (saved_machine_list(runtime_dir, saved_machine_record_links_of, &recording, NULL) == 0 &&
        recording.is_complete)
        mkdir(done, 0700);
}

// The disks that the new configuration doesn't have stay in the inventory.
static int saved_machine_print(const char *runtime_dir, const struct machine_config *config,
                               FILE *stream, struct error *err)
{
    char root[PATH_MAX];
    int r = find_dir(runtime_dir, root, err);
    if (!r && saved_machine_exists(runtime_dir, config->name))
        r = inventory_detach_others(root, config, err);
    if (r)
        return r;
    struct machine_config placed = *config;   // shares its strings
    placed.boot_size = (struct boot_size){0}; // every cold start chooses its own
    machine_slots_assign(&placed);
    json_auto_t *object = machine_config_to_json(&placed);
    relocation_note_root(object, root);
    auto_free char *text = object ? json_dumps(object, JSON_INDENT(2)) : NULL;
    if (!text)
        return error_set(err, ENOMEM, "out of memory");
    fprintf(stream, "%s\n", text);
    return 0;
}

static int write_config(const char *runtime_dir, const struct machine_config *config,
                        const char *name, struct error *err)
{
    char path[PATH_MAX];
    struct whole_file file;
    int r = saved_machine_path(runtime_dir, config->name, name, path, err);
    if (r)
        return r;
    saved_machine_record_links(runtime_dir);
    r = whole_file_open(&file, path, err);
    if (!r)
        r = whole_file_end(&file, saved_machine_print(runtime_dir, config, file.stream, err), err);
    return r ? error_prefix(err, "cannot save the machine configuration") : 0;
}

int saved_machine_write(const char *runtime_dir, const struct machine_config *config,
                        struct error *err)
{
    return write_config(runtime_dir, config, "description.json", err);
}

int saved_machine_write_next(const char *runtime_dir, const struct machine_config *config,
                             struct error *err)
{
    return write_config(runtime_dir, config, NEXT_CONFIG, err);
}

// Only the configuration is required. It comes last, because renaming it commits the return.
static const struct staged_file {
    const char *staged, *final;
} staged_files[] = {
    {"kernel" SAVED_NEXT, "kernel"},
    {"initrd" SAVED_NEXT, "initrd"},
    {"command" SAVED_NEXT, "command"},
    {"ssh_key" SAVED_NEXT, "ssh_key"},
    {"ssh_key.pub" SAVED_NEXT, "ssh_key.pub"},
    {"ssh_host_key.pub" SAVED_NEXT, "ssh_host_key.pub"},
    {"ssh_host_credential" SAVED_NEXT, "ssh_host_credential"},
    {"known_hosts" SAVED_NEXT, "known_hosts"},
    {"ssh_config" SAVED_NEXT, "ssh_config"},
    {NEXT_CONFIG, "description.json"},
    {0},
};

void saved_machine_discard_next(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    for (const struct staged_file *file = staged_files; file->staged; file++)
        if (saved_machine_path(runtime_dir, name, file->staged, path, NULL) == 0)
            unlink(path);
}

int saved_machine_use_next(const char *runtime_dir, const char *name, struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, NULL, path, err);
    auto_close int dir = r ? -1 : open(path, O_PATH | O_DIRECTORY | O_CLOEXEC);
    for (const struct staged_file *file = staged_files; file->staged && !r; file++)
        if (renameat(dir, file->staged, dir, file->final) != 0 &&
            (errno != ENOENT || strcmp(file->staged, NEXT_CONFIG) == 0))
            r = error_set_errno(err, errno, "cannot replace '%s/%s'", path, file->final);
    return r;
}

int saved_machine_sync(const char *runtime_dir, const char *name, struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, "description.json", path, err);
    if (r)
        return r;
    r = sync_directory_of(path);
    return r ? error_set_errno(err, -r, "cannot sync '%s'", path) : 0;
}

bool saved_machine_read_same(const char *runtime_dir, const struct machine_config *config,
                             struct machine_config *saved)
{
    *saved = (struct machine_config){0};
    if (saved_machine_exists(runtime_dir, config->name) &&
        saved_machine_read(runtime_dir, config->name, saved, NULL) == 0 &&
        uuid_equal(&saved->uuid, &config->uuid))
        return true;
    machine_config_free(saved);
    return false;
}

// Waits for other writers, which may themselves be waiting for a guest to release a device.
static int saved_machine_begin_edit(struct whole_file *file, const char *path, struct error *err)
{
    enum { LIMIT_MS = 40000, PAUSE_MS = 10 };
    struct retry retry = retry_begin(LIMIT_MS, PAUSE_MS);
    struct error why = {0};
    int r;
    while ((r = whole_file_open(file, path, &why)) == -EBUSY)
        if (!retry_pause(&retry))
            return error_set(err, EBUSY,
                             "another command is modifying the machine. Try again later");
    return r ? error_set(err, -r, "%s", why.message) : 0;
}

int saved_machine_edit(const char *runtime_dir, const char *name, struct machine_config *config,
                       int (*edit)(struct machine_config *config, void *opaque, struct error *err),
                       void *opaque, struct error *err)
{
    char path[PATH_MAX];
    struct whole_file file;
    if (!saved_machine_exists(runtime_dir, name))
        return saved_machine_read(runtime_dir, name, config, err); // reports what is missing
    int r = saved_machine_path(runtime_dir, name, "description.json", path, err);
    if (!r)
        r = saved_machine_begin_edit(&file, path, err);
    if (r)
        return r;
    r = saved_machine_read(runtime_dir, name, config, err);
    const struct machine_config before = *config; // only for its slots
    if (!r)
        r = edit(config, opaque, err);
    if (!r)
        r = machine_config_check(config, err);
    machine_slots_update(config, &before, 0);
    struct machine_config sorted = *config; // shares its strings
    machine_slots_sort_disks(&sorted);
    if (!r)
        r = saved_machine_print(runtime_dir, &sorted, file.stream, err);
    auto_inventory struct inventory held = {0};
    char root[PATH_MAX];
    if (!r)
        r = find_dir(runtime_dir, root, err) ?: inventory_hold_added(&held, root, config, err);
    return whole_file_end(&file, r, err);
}

// The file's length is the flag, because it can change even when the file system is full.
int saved_machine_hold(const char *runtime_dir, const char *name, bool is_held, struct error *err)
{
    char path[PATH_MAX];
    if (saved_machine_path(runtime_dir, name, HOLD_FILE, path, err) != 0)
        return -err->code;
    auto_close int fd = open(path, O_WRONLY | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (fd < 0 && errno == ENOENT)
        return 0; // the machine has no data on this host
    if (fd < 0 || ftruncate(fd, is_held) != 0 || (is_held && fsync(fd) != 0))
        return error_set_errno(err, errno, "cannot update '%s'", path);
    const int r = is_held ? sync_directory_of(path) : 0;
    return r ? error_set_errno(err, -r, "cannot sync '%s'", path) : 0;
}

bool saved_machine_is_held(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    struct stat st;
    return saved_machine_path(runtime_dir, name, HOLD_FILE, path, NULL) == 0 &&
           stat(path, &st) == 0 && st.st_size > 0;
}

static int saved_machine_load(const char *runtime_dir, const char *name,
                              struct machine_config *config, struct error *err)
{
    char path[PATH_MAX], root[PATH_MAX];
    json_auto_t *config_json = NULL;
    int r = saved_machine_path(runtime_dir, name, "description.json", path, err);
    if (!r)
        r = find_dir(runtime_dir, root, err);
    if (r)
        return r;
    r = relocation_read(root, path, &config_json, err);
    if (r == -ENOENT && saved_machine_has_directory(runtime_dir, name))
        return error_set(err, ENOENT,
                         "machine '%s' is incomplete because its creation was interrupted. To "
                         "remove it, run: ferry rm %s",
                         name, name);
    if (r == -ENOENT)
        return error_set(err, ENOENT, "machine '%s' not found. To list machines, run: ferry ps -a",
                         name);
    if (r)
        return r;
    r = machine_config_read(config, config_json, ORIGIN_HOST, err);
    if (r)
        error_prefix(err, "%s", path);
    machine_slots_assign(config); // a saved configuration may have none
    // Somebody has renamed or copied the directory. Starting this machine would overwrite the files
    // of the machine that its configuration names.
    if (!r && strcmp(config->name, name) != 0)
        r = error_set(err, EINVAL,
                      "'%s' contains the wrong machine name ('%s'). Edit the file to correct it",
                      path, config->name);
    return r;
}

int saved_machine_read(const char *runtime_dir, const char *name, struct machine_config *config,
                       struct error *err)
{
    saved_machine_record_links(runtime_dir);
    return saved_machine_load(runtime_dir, name, config, err);
}

// ---- all files ----

// Whether a file may hold guest data. Records, and a kernel or initrd from a migration, don't.
static bool saved_machine_is_own_file(const char *file)
{
    static const char *const others[] = {MIGRATION_RECORD, INVENTORY_FILE, CHANGE_FILE_NAME,
                                         HOLD_FILE,        "kernel",       "initrd"};
    for (size_t i = 0; i < sizeof(others) / sizeof(others[0]); i++)
        if (strcmp(file, others[i]) == 0)
            return false;
    return strncmp(file, "description.", 12) != 0;
}

bool saved_machine_has_files(const char *runtime_dir, const char *name)
{
    auto_inventory struct inventory inventory = {0};
    if (saved_machine_inventory(runtime_dir, name, 0, &inventory, NULL) != 0)
        return true;
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    if (!machine)
        return false;
    auto_free char **names = directory_names(AT_FDCWD, machine->directory);
    bool has_files = !names || machine->is_unreachable;
    for (char **file = names; file && *file; file++)
        has_files |= saved_machine_is_own_file(*file);
    for (size_t i = 0; i < machine->disk_count; i++)
        has_files |= machine->disks[i].made_by_ferry &&
                     (!machine->disks[i].is_missing ||
                      inventory_check_storage(&machine->disks[i], NULL) != 0);
    return has_files;
}

static int lock_record(int fd, const char *runtime_dir, const char *name, struct error *err)
{
    struct runtime_dir dir;
    struct error why = {0};
    if (flock(fd, LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK)
        return 0; // some network file systems have no locks
    if (err && runtime_dir_open(&dir, runtime_dir, NULL) == 0) {
        machine_client_refuse_unreachable(&dir, name, &why);
        runtime_dir_close(&dir);
    }
    if (why.code)
        return error_set(err, EBUSY, "%s", why.message);
    return error_set(err, EBUSY,
                     "another ferry process has locked machine '%s'. Try again later, or check "
                     "whether the machine is running under a different --runtime-dir",
                     name);
}

bool saved_machine_is_being_created(const char *runtime_dir, const char *name)
{
    char path[PATH_MAX];
    auto_close int fd = -1;
    if (!saved_machine_exists(runtime_dir, name) &&
        make_path(runtime_dir, name, MIGRATION_RECORD, path, NULL) == 0)
        fd = regular_file_open(AT_FDCWD, path);
    return fd >= 0 && flock(fd, LOCK_SH | LOCK_NB) != 0;
}

int saved_machine_remove(const char *runtime_dir, const char *name, struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, NULL, path, err);
    if (r)
        return r;
    auto_close int dir = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir < 0)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "cannot remove '%s'", path);
    // A command that creates the machine holds this lock. The file can be missing if the command
    // has just begun, and can't be made if the disk is full.
    auto_close int record =
        openat(dir, MIGRATION_RECORD, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    r = record >= 0 ? lock_record(record, runtime_dir, name, err) : 0;
    if (r)
        return r;
    flock(dir, LOCK_EX); // wait for a snapshot merge, which creates files here
    auto_inventory struct inventory inventory = {0};
    r = saved_machine_inventory(runtime_dir, name, INVENTORY_LOCK | INVENTORY_EVERYTHING,
                                &inventory, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    if (r || !machine)
        return r;
    r = inventory_remove_machine(&inventory, machine, &record, err);
    if (r)
        return r;
    inventory_unlock(&inventory);
    saved_machine_collect_templates(runtime_dir);
    return 0;
}

// Holds the machine's name meanwhile, so that no other process can start it.
int saved_machine_remove_whole(const struct runtime_dir *dir, const char *runtime_dir,
                               const char *name, struct error *err)
{
    struct runtime_machine machine;
    if (!saved_machine_has_directory(runtime_dir, name))
        return runtime_dir_remove(dir, name, err);
    int r = runtime_dir_may_run(dir, name)
                ? error_set(err, EBUSY, "'%s' is running. Stop it first: ferry stop %s", name, name)
                : runtime_machine_claim(dir, name, &machine, err);
    if (r)
        return r;
    auto_config struct machine_config config = {0};
    const bool is_known = saved_machine_read(runtime_dir, name, &config, &(struct error){0}) == 0;
    const bool was_here =
        is_known && migration_record_is_here(saved_migration_read(runtime_dir, name));
    r = saved_machine_remove(runtime_dir, name, err);
    if (!r && is_known)
        removal_proof_record(runtime_dir, &config, was_here);
    if (r) {
        runtime_machine_undo_claim(dir, &machine);
        return r;
    }
    runtime_machine_release(dir, &machine, true);
    // The release reports no errors. If the name is in use again, that is another machine.
    struct error why = {0};
    r = runtime_dir_remove(dir, name, &why);
    return r && r != -ENOENT && r != -EBUSY ? error_set(err, -r, "%s", why.message) : 0;
}

bool saved_machine_is_disposable(const char *runtime_dir, const char *name)
{
    auto_inventory struct inventory inventory = {0};
    const enum saved_migration migration = saved_migration_read(runtime_dir, name);
    if (migration != SAVED_MIGRATED)
        return migration_record_is_here(migration) && !saved_machine_is_held(runtime_dir, name);
    if (saved_machine_inventory(runtime_dir, name, INVENTORY_EVERYTHING, &inventory, NULL) != 0)
        return false;
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    if (!machine || !machine->outgoing || json_array_size(machine->snapshots))
        return false;
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        // Only the machine's records show that a user's file is out of date.
        const bool is_needed = disk->made_by_ferry ? disk->state != DISK_STATE_OLD
                                                   : disk_state_may_be_outdated(disk->state);
        if (is_needed && !disk->is_forgotten)
            return false;
    }
    return true;
}

int saved_machine_list(const char *runtime_dir, int (*visit)(const char *name, void *opaque),
                       void *opaque, struct error *err)
{
    char path[PATH_MAX];
    struct dirent **entries;
    int r = saved_machine_root(runtime_dir, path, err);
    if (r)
        return r;
    int count = scandir(path, &entries, NULL, alphasort);
    if (count < 0)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "cannot read '%s'", path);
    for (int i = 0; i < count; i++) {
        const char *name = entries[i]->d_name;
        if (!r && name_is_valid(name) && entries[i]->d_type != DT_REG)
            r = visit(name, opaque);
        free(entries[i]);
    }
    free(entries);
    return r;
}

struct copy_search {
    const char *runtime_dir, *after;
    const struct uuid *uuid;
    struct machine_config *config;
};

static int saved_machine_match_copy(const char *name, void *opaque)
{
    const struct copy_search *search = opaque;
    return strcoll(name, search->after) > 0 &&
           saved_machine_read(search->runtime_dir, name, search->config, NULL) == 0 &&
           uuid_equal(&search->config->uuid, search->uuid);
}

int saved_machine_find_copy(const char *runtime_dir, const struct uuid *uuid, const char *after,
                            struct machine_config *config, struct error *err)
{
    struct copy_search search = {runtime_dir, after, uuid, config};
    return saved_machine_list(runtime_dir, saved_machine_match_copy, &search, err);
}

// ---- the inventory of disks ----

int saved_machine_find_former_disk(const char *runtime_dir, const char *name, const char *path)
{
    char root[PATH_MAX];
    return saved_machine_root(runtime_dir, root, NULL) == 0
               ? inventory_find_former_number(root, name, path)
               : -1;
}

int saved_machine_inventory(const char *runtime_dir, const char *name, unsigned flags,
                            struct inventory *inventory, struct error *err)
{
    char root[PATH_MAX];
    int r = saved_machine_root(runtime_dir, root, err);
    return r ? r : inventory_open(inventory, root, name, flags, err);
}

void saved_machine_collect_templates(const char *runtime_dir)
{
    char root[PATH_MAX];
    struct error ignored = {0};
    if (saved_machine_root(runtime_dir, root, &ignored) == 0)
        inventory_templates_collect(root, NULL, &ignored);
}

int saved_machine_protect_images(const char *runtime_dir, struct inventory *inventory,
                                 struct image_store *store, struct error *err)
{
    store->check_unneeded = inventory_check_image;
    store->opaque = inventory;
    return saved_machine_inventory(runtime_dir, NULL, INVENTORY_EVERYTHING, inventory, err);
}

int saved_machine_delete_disk(const char *runtime_dir, const struct inventory *inventory,
                              struct inventory_machine *machine, struct inventory_disk *disk,
                              bool is_requested, struct error *err)
{
    if (migration_record_is_here(machine->migration))
        return inventory_delete(inventory, machine, disk, is_requested, err);
    auto_close int record = saved_migration_open(runtime_dir, machine->name, false, err);
    // The machine may have arrived since the inventory was read.
    if (record == -EBUSY ||
        (record >= 0 && saved_migration_read(runtime_dir, machine->name) != machine->migration))
        return error_set(err, EBUSY, "cannot delete '%s': machine '%s' is migrating", disk->path,
                         machine->name);
    return record < 0 ? record : inventory_delete(inventory, machine, disk, is_requested, err);
}

int saved_machine_check_current(const char *runtime_dir, const char *name, struct error *err)
{
    char root[PATH_MAX];
    int r = machine_location_require(runtime_dir, name, NEED_CHANGE, err);
    if (!r)
        r = find_dir(runtime_dir, root, err);
    return r ? r : inventory_check_storages(root, name, NULL, err);
}

int saved_machine_check_file(const char *runtime_dir, const char *name, const char *path,
                             struct error *err)
{
    auto_config struct machine_config config = {0};
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_read(runtime_dir, name, &config, err);
    if (!r && disk_epoch_is_of_another(path, &config.uuid))
        r = error_set(err, EBUSY, "'%s' now belongs to a cluster machine, whose data would be lost",
                      path);
    if (!r)
        r = saved_machine_inventory(runtime_dir, name, INVENTORY_EVERYTHING, &inventory, err);
    return r ? r
             : inventory_check_unneeded(&inventory, path, inventory_find_machine(&inventory, name),
                                        err);
}

// ---- migrations ----

static int open_record(const char *runtime_dir, const char *name, struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, MIGRATION_RECORD, path, err);
    if (r)
        return r;
    // Each write reaches the disk before it returns.
    int fd = open(path, O_RDWR | O_CREAT | O_DSYNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    return fd >= 0 ? fd : error_set_errno(err, errno, "cannot open '%s'", path);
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
        return error_set_errno(err, -r, "cannot create '%s'", path);
    int fd = open_record(runtime_dir, name, err);
    r = fd < 0 ? fd : lock_record(fd, runtime_dir, name, err);
    struct stat st;
    if (!r &&
        ((fstat(fd, &st) == 0 && !st.st_nlink) || !saved_machine_has_directory(runtime_dir, name)))
        r = error_set(err, ENOENT, "another command just removed or renamed '%s'", name);
    if (!r)
        return fd;
    descriptor_close(&fd);
    return r;
}

enum saved_migration saved_migration_read_details(const char *runtime_dir, const char *name,
                                                  struct outgoing_record **outgoing)
{
    char path[PATH_MAX];
    return make_path(runtime_dir, name, MIGRATION_RECORD, path, NULL) == 0
               ? migration_record_read(AT_FDCWD, path, outgoing)
               : SAVED_DAMAGED;
}

enum saved_migration saved_migration_read(const char *runtime_dir, const char *name)
{
    return saved_migration_read_details(runtime_dir, name, NULL);
}

bool saved_machine_stop_restarts(const char *runtime_dir, const char *name)
{
    auto_config struct machine_config config = {0};
    bool restarts = saved_machine_exists(runtime_dir, name) &&
                    saved_machine_read(runtime_dir, name, &config, NULL) == 0 &&
                    config.restart != RESTART_NO;
    // The lock excludes the machine's process, which could record a migration at the same moment.
    auto_close int fd = restarts ? saved_migration_open(runtime_dir, name, false, NULL) : -1;
    return fd >= 0 && migration_record_is_here(saved_migration_read(runtime_dir, name)) &&
           migration_record_apply(fd, MIGRATION_EVENT_USER_STOPPED, NULL, NULL) == 0;
}

void saved_machine_forget_stop(const char *runtime_dir, const char *name)
{
    auto_close int fd = saved_migration_open(runtime_dir, name, false, NULL);
    if (fd >= 0)
        migration_record_apply(fd, MIGRATION_EVENT_STOP_FORGOTTEN, NULL, NULL);
}
