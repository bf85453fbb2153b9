#include "host/clones/template.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/data_dir.h"
#include "base/files/directory_names.h"
#include "base/files/file_stamp.h"
#include "base/files/replace_file.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "base/process/janitor.h"
#include "base/text/hex.h"
#include "host/clones/clone_identity.h"
#include "host/clones/template_files.h"
#include "host/disks/disk_files.h"
#include "host/disks/relocation.h"
#include "host/machines/host_path.h"
#include "host/machines/image_name.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_configs.h"
#include "host/machines/next_start.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_export.h"
#include "host/snapshots/snapshot_configs.h"

#define OWN_SNAPSHOT "template"

json_t *template_stamp_file(const char *path)
{
    char text[FILE_STAMP_TEXT_SIZE];
    const struct file_stamp stamp = file_stamp_read(path);
    return file_stamp_is_known(&stamp) ? json_string(file_stamp_format(&stamp, text)) : json_null();
}

// ---- directories and locks ----

static int template_entry_path(const struct clone_template *t, const char *entry,
                               char out[PATH_MAX])
{
    return snprintf(out, PATH_MAX, "%s/" TEMPLATES_DIRECTORY "/%s", t->root, entry) < PATH_MAX
               ? 0
               : -ENAMETOOLONG;
}

static void template_release(struct clone_template *t)
{
    if (t->lock > 0)
        close(t->lock);
    json_decref(t->config_json);
    json_decref(t->facts);
    t->config_json = t->facts = NULL;
    t->lock = 0;
}

// Locks t->directory. Returns 0 or -errno: -ENOENT if another command has just deleted it.
static int template_hold(struct clone_template *t)
{
    t->lock = open(t->directory, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    while (t->lock >= 0 && flock(t->lock, LOCK_SH) != 0 && errno == EINTR)
        continue;
    int r = t->lock < 0 || access(t->directory, F_OK) != 0 ? -errno : 0;
    if (r)
        template_release(t);
    return r;
}

// Waits for a command that is making the template with this key. Returns the lock's descriptor, or
// -errno: without the lock, two commands may each make a template. `command` is F_OFD_SETLKW, or
// F_OFD_SETLK for -EAGAIN instead of the wait.
static int template_lock_key(const struct clone_template *t, const json_t *key, int command)
{
    char path[PATH_MAX];
    auto_free char *text = json_dumps(key, JSON_SORT_KEYS);
    if (!text || template_entry_path(t, "", path) || data_dir_create(path) ||
        template_entry_path(t, "lock", path))
        return -EIO;
    struct flock range = {.l_type = F_WRLCK, .l_start = crc32c(0, text, strlen(text)), .l_len = 1};
    int fd = open(path, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    int r = fd < 0 || fcntl(fd, command, &range) != 0 ? -errno : fd;
    if (r < 0 && fd >= 0)
        close(fd);
    return r;
}

// Runs in a janitor, which collects the template once the killed command's lock is released.
static int template_clean(const void *opaque)
{
    const struct clone_template *t = opaque;
    auto_close int fd = open(t->directory, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd >= 0 && (flock(fd, LOCK_EX | LOCK_NB) != 0 || flock(fd, LOCK_UN) != 0))
        return -EBUSY;
    inventory_templates_collect(t->root, NULL, &(struct error){0});
    return 0;
}

static int template_create_directory(struct clone_template *t,
                                     const struct template_request *request, struct error *err)
{
    enum { ATTEMPTS = 10 };
    char above[PATH_MAX];
    uint8_t bytes[TEMPLATE_ID_SIZE / 2];
    int r = -ENOENT;
    if (request->note)
        request->note("creating a template from the machine");
    // This frees the space that interrupted commands have taken.
    inventory_templates_collect(t->root, NULL, &(struct error){0});
    for (int i = 0; i < ATTEMPTS && r == -ENOENT && !(r = random_bytes(bytes, sizeof(bytes)));
         i++) {
        hex_format(bytes, sizeof(bytes), t->id);
        r = template_entry_path(t, t->id, t->directory) ?: data_dir_create(t->directory) ?: template_hold(t);
    }
    t->is_new = r == 0;
    t->janitor = r ? 0 : janitor_start(template_clean, t);
    if (!r)
        r = host_path_join(t->root, TEMPLATES_DIRECTORY, above, NULL) ?: sync_directory_of(above) ?: sync_directory_of(t->directory);
    return r ? error_set_errno(err, -r, "cannot create a template in '%s'", t->root) : 0;
}

// ---- finding a template ----

// Returns the stamps of the files that clones use.
static json_t *template_stamp_files(const struct clone_template *t)
{
    char path[PATH_MAX];
    json_t *stamps = json_object();
    auto_free char **files = directory_names(t->lock, ".");
    for (char **file = files; file && *file; file++)
        if (!strchr(*file, '.') && host_path_join(t->directory, *file, path, NULL) == 0)
            json_object_set_new(stamps, *file, template_stamp_file(path));
    return stamps;
}

static bool template_try(struct clone_template *t, const char *id, const json_t *key)
{
    if (snprintf(t->id, sizeof(t->id), "%s", id) != TEMPLATE_ID_SIZE - 1)
        return false;
    json_t *record = inventory_templates_read(t->root, id);
    t->facts = json_incref(json_object_get(record, "template"));
    t->has_memory = json_is_true(json_object_get(t->facts, "memory"));
    json_object_del(record, "template");
    t->config_json = record;
    if (!json_equal(key, json_object_get(t->facts, "key")) ||
        inventory_templates_is_expired(t->facts) || template_entry_path(t, id, t->directory) ||
        template_hold(t))
        return false;
    json_auto_t *stamps = template_stamp_files(t);
    return json_equal(stamps, json_object_get(t->facts, "files"));
}

static bool template_search(struct clone_template *t, const json_t *key)
{
    char path[PATH_MAX];
    auto_free char **ids =
        template_entry_path(t, "", path) ? NULL : directory_names(AT_FDCWD, path);
    for (char **id = ids; id && *id; id++) {
        if (template_try(t, *id, key)) {
            futimens(t->lock, NULL);
            return true;
        }
        template_release(t);
    }
    return false;
}

int template_find(struct clone_template *t, const char *runtime_dir, const json_t *key,
                  struct error *err)
{
    t->runtime_dir = runtime_dir;
    int r = saved_machine_root(runtime_dir, t->root, err);
    return r || template_search(t, key) ? r : error_set(err, ENOENT, "template not found");
}

// ---- from a snapshot to a template ----

// Whether the file is deleted with a machine or with another template.
static bool template_is_transient(const struct clone_template *t, const char *path)
{
    return inventory_is_inside(&(struct inventory_machine){.directory = (char *)t->root}, path);
}

static int template_note_seed(struct clone_template *t, const char *machine,
                              const struct disk_config *disk, struct error *err)
{
    char directory[PATH_MAX], user[LOGIN_USER_SIZE];
    // A machine may have arrived with its seed, but without the files for `ferry ssh`.
    bool has_user = saved_machine_path(t->runtime_dir, machine, NULL, directory, NULL) == 0 &&
                    login_read_user(directory, user, NULL) == 0;
    json_t *seed =
        json_pack("{s:i, s:I, s:s*}", "number", (int)disk->number, "size",
                  (json_int_t)disk_stamp_read(disk->path).size, "user", has_user ? user : NULL);
    return json_object_set_new(t->facts, "seed", seed) ? error_set(err, ENOMEM, "out of memory")
                                                       : 0;
}

// Lets `disk` name its file in the template. A user's read-only file stays where it is.
static int template_take_disk(struct clone_template *t, const struct snapshot_source *source,
                              struct disk_config *disk, struct error *err)
{
    char path[PATH_MAX];
    if (disk->read_only && snapshot_source_is_seed(source, disk) &&
        template_note_seed(t, source->home.machine, disk, err))
        return -err->code;
    if (disk->read_only && !template_is_transient(t, disk->path))
        return 0;
    int r = template_files_disk_path(t->directory, disk->number, path, err);
    if (!r && disk->read_only)
        r = disk_export_files(disk, path, err);
    free(disk->base);
    disk->base = NULL;
    disk_config_make_raw(disk);
    return r ? r : machine_config_set_text(&disk->path, path, err);
}

static int template_take_image(const struct clone_template *t, char **image, const char *file,
                               struct error *err)
{
    char path[PATH_MAX];
    if (!*image || !template_is_transient(t, *image))
        return 0;
    return host_path_join(t->directory, file, path, err) ?: snapshot_copy_file(*image, path, err) ?: machine_config_set_text(image, path, err);
}

// Records what clones that continue from the memory get at their next start. If `next` is
// NULL, the snapshot tells that.
static int template_note_pending(struct clone_template *t, const struct snapshot_source *source,
                                 const struct machine_config *now,
                                 const struct machine_config *next, struct error *err)
{
    auto_config struct machine_config of_snapshot = {0};
    int r = next ? 0 : snapshot_describe_next(&of_snapshot, now, source, NULL, err);
    if (!next)
        next = &of_snapshot;
    if (r || !next_start_differences(now, next))
        return r;
    json_t *pending = json_pack("{s:o, s:o}", "now", machine_config_to_json(now), "next",
                                machine_config_to_json(next));
    return json_object_set_new(t->facts, "pending", pending)
               ? error_set(err, ENOMEM, "out of memory")
               : 0;
}

// Writes all files but the record. The hardware is what a restore would give the machine.
static int template_fill(struct clone_template *t, const struct snapshot_source *source,
                         const struct machine_config *next, unsigned flags, struct error *err)
{
    struct restore_plan plan = {0};
    struct machine_config *config = &plan.config;
    struct snapshot_source reader = *source; // shares all that it points to
    reader.home.force = true;                // a template overwrites none of the machine's files
    int r = snapshot_describe_restored(&plan, &reader, t->has_memory, NULL, err);
    if (!r)
        r = clone_identity_check(config, err);
    if (!r && t->has_memory)
        r = template_note_pending(t, source, config, next, err);
    char image[IMAGE_NAME_SIZE], digest[IMAGE_DIGEST_SIZE];
    if (!r && *image_name_find_digest(t->runtime_dir, &source->then, digest))
        json_object_set_new(t->facts, "digest", json_string(digest));
    if (!r && *image_name_find(t->runtime_dir, config, image))
        json_object_set_new(t->facts, "image", json_string(image));
    for (unsigned i = config->disk_count; !r && i-- > 0;) {
        const struct disk_config *then =
            machine_config_find_disk(&source->then, config->disks[i].number);
        if (plan.from[i] || t->has_memory ||
            (then && config->disks[i].read_only &&
             snapshot_is_same_disk(&source->home, then, &config->disks[i])))
            r = template_take_disk(t, source, &config->disks[i], err);
        else // the machine has got this disk after the snapshot
            machine_config_remove_disk(config, i);
    }
    if (!r)
        r = template_take_image(t, &config->kernel, "kernel", err);
    if (!r)
        r = template_take_image(t, &config->initrd, "initrd", err);
    if (!r)
        r = template_files_write(source, t->directory,
                                 flags | (t->has_memory ? TEMPLATE_WITH_MEMORY : 0), err);
    t->config_json = r ? NULL : machine_config_to_json(config);
    machine_config_free(config);
    return r;
}

static int template_write_record(struct clone_template *t, struct error *err)
{
    json_auto_t *record = json_copy(t->config_json);
    json_t *facts = json_pack("{s:i, s:I, s:b, s:o}", "version", TEMPLATE_VERSION, "created_ns",
                              (json_int_t)clock_realtime_ns(), "memory", t->has_memory, "files",
                              template_stamp_files(t));
    relocation_note_root(record, t->root);
    bool is_whole = json_object_update_new(t->facts, facts) == 0 &&
                    json_object_set(record, "template", t->facts) == 0;
    auto_free char *text = is_whole ? json_dumps(record, JSON_INDENT(2)) : NULL;
    int r = text ? replace_file(t->lock, TEMPLATE_RECORD, text, 0600) : -ENOMEM;
    return r ? error_set_errno(err, -r, "cannot write '%s/" TEMPLATE_RECORD "'", t->directory) : 0;
}

// ---- the template of a named snapshot ----

static void template_stamp_read_only(json_t *stamps, const struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (config->disks[i].read_only)
            json_array_append_new(stamps, template_stamp_file(config->disks[i].path));
}

// The key has all that template_fill() depends on.
static json_t *template_key_of_snapshot(const struct snapshot_source *source, bool memory)
{
    json_t *stamps = json_array();
    template_stamp_read_only(stamps, &source->then);
    template_stamp_read_only(stamps, &source->present);
    return json_pack("[s, O?, O?, b, o, o]", source->name,
                     json_object_get(source->record, "created"),
                     json_object_get(source->record, "created_ns"), memory,
                     machine_config_to_json(&source->present), stamps);
}

static int template_of_snapshot(struct clone_template *t, const struct template_request *request,
                                struct error *err)
{
    // With is_running, the original's addresses needn't be free.
    const struct snapshot_home home = {
        .runtime_dir = t->runtime_dir, .machine = request->machine, .is_running = true};
    auto_source struct snapshot_source source;
    int r = snapshot_source_open(&source, &home, request->snapshot, err);
    if (r)
        return r;
    r = clone_identity_check(&source.present, err);
    if (r)
        return r;
    const bool has_memory = source.has_memory && !request->disks_only;
    json_auto_t *key = template_key_of_snapshot(&source, has_memory);
    __attribute__((unused)) auto_close int turn = template_lock_key(t, key, F_OFD_SETLKW);
    if (template_search(t, key))
        return 0;
    r = template_create_directory(t, request, err);
    t->has_memory = has_memory;
    t->facts = json_from_fields((const struct json_field[]){
        {"kind", json_string("snapshot")},
        {"source", json_sprintf("%s/%s", request->machine, request->snapshot)},
        {"machine", json_string(request->machine)},
        {"snapshot", json_string(request->snapshot)},
        {"snapshot_ns", json_integer((json_int_t)json_field_number(source.record, "created_ns"))},
        {"key", json_incref(key)},
        {0},
    });
    if (!r)
        r = template_fill(t, &source, NULL, 0, err);
    return r ? r : template_write_record(t, err);
}

// ---- the template of a machine as it is now ----

// `client` is NULL if the machine doesn't run.
static int template_copy_machine(struct clone_template *t, const struct template_request *request,
                                 const struct snapshot_home *home,
                                 const struct machine_config *next, struct control_client *client,
                                 struct error *err)
{
    struct snapshot_copy copy;
    int r = snapshot_copy_begin(&copy, home, home->config, OWN_SNAPSHOT, err);
    copy.is_elsewhere = true;
    if (!r)
        r = client ? snapshot_copy_running(&copy, client, t->has_memory, request->freeze, err)
                   : snapshot_copy_stopped(&copy, err);
    r = snapshot_copy_end(&copy, r, err);
    if (r)
        return r;
    auto_source struct snapshot_source source;
    r = snapshot_source_open(&source, home, OWN_SNAPSHOT, err);
    source.has_own_paths = true;
    return r ? r : template_fill(t, &source, next, TEMPLATE_TAKES_FILES, err);
}

// The snapshot is made inside the template, so an interruption leaves nothing with the original.
static int template_of_described(struct clone_template *t, const struct template_request *request,
                                 const struct machine_configs *configs,
                                 struct control_client *client, struct error *err)
{
    char work[PATH_MAX];
    const bool has_memory = client && !request->disks_only;
    const struct machine_config *next = &configs->next;
    const struct machine_config *config = has_memory ? &configs->now : next;
    const struct snapshot_home home = {
        .machine = request->machine, .directory = work, .config = config, .is_running = true};
    int r = clone_identity_check(config, err);
    if (!r)
        r = clone_identity_check(next, err);
    if (!r)
        r = template_create_directory(t, request, err);
    if (!r)
        r = host_path_join(t->directory, "work", work, err);
    if (r)
        return r;
    if (mkdir(work, 0700) != 0)
        return error_set_errno(err, errno, "cannot create '%s'", work);
    t->has_memory = has_memory;
    t->facts =
        json_pack("{s:s, s:s, s:O*}", "kind", request->cache_key ? "cache" : "machine", "source",
                  request->image ? request->image : request->machine, "key", request->cache_key);
    if (*configs->note)
        json_object_set_new(t->facts, "note", json_string(configs->note));
    r = template_copy_machine(t, request, &home, configs->differ ? next : NULL, client, err);
    if (!r && request->approve)
        r = request->approve(request->opaque, err);
    if (!r)
        r = disk_files_delete_directory(work, "snapshots", NULL, err);
    return r ? r : template_write_record(t, err);
}

// In a clone, cloud-init would have to finish without a network.
static int template_await_boot(const struct runtime_dir *dir, struct control_client *client,
                               const struct template_request *request, struct error *err)
{
    json_auto_t *summary = NULL;
    struct guest_client *guest = NULL;
    int r = running_machine_query(client, request->machine, ACCESS_TIMEOUT_MS, &summary, err);
    if (r || !json_is_true(json_object_get(summary, "guest_program")) ||
        strcmp(json_field_text(summary, "state"), "running") != 0)
        return r;
    r = guest_client_open(&guest, dir, request->machine, err)
            ?: clone_identity_await_boot(guest, request->note, err);
    guest_client_close(guest);
    return r;
}

static int template_of_running(struct clone_template *t, const struct template_request *request,
                               const struct runtime_dir *dir, struct control_client *client,
                               struct error *err)
{
    auto_configs struct machine_configs configs = {0};
    int r = machine_configs_read(&configs, client, t->runtime_dir, request->machine, err);
    const struct error *why = &configs.unknown.nic;
    if (!r && why->code)
        r = error_set(err, why->code, "%s", why->message);
    if (!r && !request->disks_only && !request->cache_key)
        r = template_await_boot(dir, client, request, err);
    return r ? r : template_of_described(t, request, &configs, client, err);
}

static int template_of_stopped(struct clone_template *t, const struct template_request *request,
                               struct error *err)
{
    const char *name = request->machine;
    auto_configs struct machine_configs configs = {0};
    if (!saved_machine_exists(t->runtime_dir, name))
        return machine_configs_read(&configs, NULL, t->runtime_dir, name, err)
                   ?: error_set(err, EAGAIN, "'%s' is still being created. Try again", name);
    // The lock of the record proves that the machine is stopped, and keeps it stopped.
    auto_close int record = saved_migration_open(t->runtime_dir, name, false, err);
    int r = record < 0 ? record : saved_machine_check_current(t->runtime_dir, name, err);
    if (!r)
        r = snapshot_restore_finish(SNAPSHOTS_OF(t->runtime_dir, name), err);
    if (!r)
        r = machine_configs_read(&configs, NULL, t->runtime_dir, name, err);
    return r ? r : template_of_described(t, request, &configs, NULL, err);
}

static int template_of_machine(struct clone_template *t, const struct template_request *request,
                               struct error *err)
{
    struct runtime_dir dir;
    struct control_client *client = NULL;
    // A machine takes one snapshot at a time, so commands that clone it take turns.
    json_auto_t *name = json_pack("[s]", request->machine);
    auto_close int turn = request->cache_key ? template_lock_key(t, request->cache_key, F_OFD_SETLK)
                                             : template_lock_key(t, name, F_OFD_SETLKW);
    if (turn == -EAGAIN)
        return error_set(err, EALREADY, "another command is creating the template");
    if (request->cache_key && template_search(t, request->cache_key))
        return 0;
    int r = runtime_dir_open(&dir, t->runtime_dir, err);
    if (r)
        return r;
    r = machine_client_connect(&dir, request->machine, ACCESS_TIMEOUT_MS, &client, err);
    if ((r == -ESRCH || r == -ENOENT) && !request->cache_key) {
        *err = (struct error){0};
        r = template_of_stopped(t, request, err);
    } else if (!r) {
        r = template_of_running(t, request, &dir, client, err);
    }
    runtime_dir_close(&dir);
    control_client_close(client);
    return r;
}

int template_open(struct clone_template *t, const struct template_request *request,
                  struct error *err)
{
    t->runtime_dir = request->runtime_dir;
    int r = saved_machine_root(t->runtime_dir, t->root, err);
    if (r)
        return r;
    return request->snapshot ? template_of_snapshot(t, request, err)
                             : template_of_machine(t, request, err);
}

int template_describe(const struct clone_template *t, struct machine_config *config,
                      struct error *err)
{
    *config = (struct machine_config){0};
    return machine_config_read(config, t->config_json, ORIGIN_HOST, err);
}

void template_close(struct clone_template *t, bool discard)
{
    struct error ignored = {0}; // the next collection tries again
    const bool was_open = t->lock > 0;
    template_release(t);
    if (was_open && discard)
        inventory_templates_remove(t->root, t->id, &ignored);
    else if (was_open && t->is_new)
        inventory_templates_collect(t->root, NULL, &ignored);
    janitor_dismiss(&t->janitor);
}
