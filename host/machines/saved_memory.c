#include "host/machines/saved_memory.h"

#include <fcntl.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/regular_file.h"
#include "base/files/replace_file.h"
#include "base/files/sync_directory.h"
#include "base/files/whole_file.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "host/disks/relocation.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_kill.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/running_disks.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "vmm/qcow2/qcow2_chain.h"

#define MEMORY_FILE "memory"
#define RECORD_FILE "memory.json"
#define DETAILS     "saved_memory" // the record's only member that is no part of the configuration

enum { HEADER_SIZE = 4096, SERVER_END_MS = 60000, POLL_MS = 10 };

static bool saved_memory_has(const char *runtime_dir, const char *machine, const char *file)
{
    char path[PATH_MAX];
    return saved_machine_path(runtime_dir, machine, file, path, NULL) == 0 &&
           access(path, F_OK) == 0;
}

enum saved_memory_place saved_memory_find(const char *runtime_dir, const char *machine)
{
    if (!saved_memory_has(runtime_dir, machine, RECORD_FILE))
        return SAVED_MEMORY_NONE;
    return saved_memory_has(runtime_dir, machine, MEMORY_FILE) ? SAVED_MEMORY_OWN_FILE
                                                               : SAVED_MEMORY_USERS_FILE;
}

int saved_memory_discard(const char *runtime_dir, const char *machine, struct error *err)
{
    static const char *const files[] = {RECORD_FILE, MEMORY_FILE};
    for (size_t i = 0; i < sizeof(files) / sizeof(files[0]); i++) {
        char path[PATH_MAX];
        if (!saved_memory_has(runtime_dir, machine, files[i]) ||
            saved_machine_path(runtime_dir, machine, files[i], path, NULL))
            continue;
        const int r = unlink(path) != 0 ? -errno : sync_directory_of(path);
        if (r)
            return error_set_errno(err, -r, "cannot remove '%s'", path);
    }
    return 0;
}

int saved_memory_admit_boot(const char *runtime_dir, const char *machine, struct error *err)
{
    const enum saved_memory_place place = saved_memory_find(runtime_dir, machine);
    if (place == SAVED_MEMORY_OWN_FILE)
        return error_set(
            err, EBUSY,
            "refusing to cold-boot '%s' because its saved memory would be lost. Resume it with a "
            "plain `ferry start %s`, or discard the memory with `virsh managedsave-remove`",
            machine, machine);
    return place == SAVED_MEMORY_NONE ? 0 : saved_memory_discard(runtime_dir, machine, err);
}

int saved_memory_admit_disk_change(const char *runtime_dir, const char *machine, struct error *err)
{
    if (saved_memory_find(runtime_dir, machine) == SAVED_MEMORY_NONE)
        return 0;
    return error_set(err, EBUSY,
                     "disks can't be changed while '%s' is in a saved state. Resume it first with "
                     "`ferry start %s` (or `virsh restore FILE` if you used `virsh save`)",
                     machine, machine);
}

// Returns the file of the memory, which may be in `own`, or NULL with a message.
static const char *saved_memory_path(const struct saved_memory *request, char own[PATH_MAX],
                                     struct error *err)
{
    if (request->path)
        return request->path;
    return saved_machine_path(request->runtime_dir, request->machine, MEMORY_FILE, own, err) ? NULL
                                                                                             : own;
}

// The header has the checksum of the devices' state, so it tells one file from another. Returns -1
// if there is none.
static json_int_t saved_memory_identify(const char *path)
{
    uint8_t header[HEADER_SIZE];
    auto_close int fd = regular_file_open(AT_FDCWD, path);
    if (fd < 0 || pread(fd, header, sizeof(header), 0) != (ssize_t)sizeof(header))
        return -1;
    return crc32c(0, header, sizeof(header));
}

// Returns a new value that changes when the disk or one of its backing files is written to. Only
// files have a stamp.
static json_t *saved_memory_stamp(const struct disk_config *disk)
{
    const struct disk_stamp stamp = disk_stamp_read(disk->path);
    json_t *stamps = json_pack("[I, I]", (json_int_t)stamp.size, (json_int_t)stamp.mtime_ns);
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && disk->backing[i]; i++)
        json_array_append_new(stamps,
                              json_integer((json_int_t)disk_stamp_read(disk->backing[i]).mtime_ns));
    return stamps;
}

// ---- saving ----

static int saved_memory_record(const struct saved_memory *request,
                               const struct machine_config *config, const char *path, bool runs,
                               struct error *err)
{
    char root[PATH_MAX], directory[PATH_MAX];
    int r = saved_machine_root(request->runtime_dir, root, err)
                ?: saved_machine_path(request->runtime_dir, request->machine, NULL, directory, err);
    if (r)
        return r;
    json_auto_t *record = machine_config_to_json(config), *stamps = json_array();
    for (unsigned i = 0; i < config->disk_count; i++)
        json_array_append_new(stamps, saved_memory_stamp(&config->disks[i]));
    relocation_note_root(record, root);
    const bool no_command =
        saved_command_is_left_out(request->dir, request->runtime_dir, request->machine);
    r = json_object_set_new(record, DETAILS,
                            json_pack("{s:b, s:b, s:I, s:O}", "runs", runs, "no_command",
                                      no_command, "file", saved_memory_identify(path), "stamps",
                                      stamps));
    auto_free char *text = r ? NULL : json_dumps(record, JSON_INDENT(2));
    r = text ? replace_file_in(directory, RECORD_FILE, text, 0600) : -ENOMEM;
    return r ? error_set_errno(err, -r, "cannot write '%s/" RECORD_FILE "'", directory) : 0;
}

static int saved_memory_copy(struct control_client *client, const char *path, struct error *err)
{
    struct whole_file file;
    int r = whole_file_check_kind(path, "FERRYSNP", "snapshot", err)
                ?: whole_file_open(&file, path, err);
    if (r)
        return r;
    const int fd = fileno(file.stream);
    r = control_client_call(client, "snapshot", json_pack("{s:{s:i}}", "file", "fd", 0), &fd, 1, -1,
                            NULL, err);
    return whole_file_end(&file, r, err);
}

// The server of a qcow2 disk writes to the file once more after the machine stops.
static void saved_memory_await_server(const struct disk_config *disk)
{
    struct retry retry = retry_begin(SERVER_END_MS, POLL_MS);
    while (disk->is_qcow2) {
        auto_chain struct qcow2_chain chain = {0};
        if (qcow2_chain_open(&chain, disk, true, &(struct error){0}) != -EAGAIN ||
            !retry_pause(&retry))
            return;
    }
}

static int saved_memory_describe(const struct saved_memory *request, struct control_client *client,
                                 struct machine_config *config, struct error *err)
{
    struct unknown_devices unknown;
    int r = running_machine_describe(client, request->runtime_dir, request->machine, config,
                                     &unknown, err);
    if (r)
        return r;
    const struct error *why = unknown.disk.code ? &unknown.disk : &unknown.nic;
    if (why->code)
        return error_set(err, why->code, "%s", why->message);
    r = running_disks_check_not_deleted(client, NULL, err);
    if (r)
        return r;
    if (config->temporary || !saved_machine_exists(request->runtime_dir, request->machine))
        return error_set(err, EINVAL,
                         "'%s' is a temporary machine and can't be resumed once it stops",
                         request->machine);
    return machine_location_require(request->runtime_dir, request->machine, NEED_CHANGE, err);
}

static int saved_memory_stop(const struct saved_memory *request, struct control_client *client,
                             const char *path, struct error *err)
{
    auto_config struct machine_config config = {0};
    json_auto_t *summary = NULL;
    int r = saved_memory_describe(request, client, &config, err)
                ?: running_machine_query(client, request->machine, ACCESS_TIMEOUT_MS, &summary, err)
                ?: saved_memory_discard(request->runtime_dir, request->machine, err);
    if (r)
        return r;
    const bool was_running = strcmp(json_field_text(summary, "state"), "running") == 0;
    const bool runs = request->runs || (was_running && !request->stays_paused);
    if (was_running)
        r = control_client_call(client, "pause", NULL, NULL, 0, ACCESS_TIMEOUT_MS, NULL, err);
    if (!r)
        r = saved_memory_copy(client, path, err)
                ?: saved_memory_record(request, &config, path, runs, err)
                ?: kill_machine(request->dir, request->machine, err);
    if (r && runtime_dir_may_run(request->dir, request->machine)) {
        struct error ignored = {0};
        saved_memory_discard(request->runtime_dir, request->machine, &ignored);
        if (was_running)
            machine_client_call(request->dir, request->machine, "resume", NULL, &ignored);
    }
    if (r)
        return r;
    saved_machine_stop_restarts(request->runtime_dir, request->machine);
    for (unsigned i = 0; i < config.disk_count; i++)
        saved_memory_await_server(&config.disks[i]);
    return saved_memory_record(request, &config, path, runs, err); // with the final stamps
}

int saved_memory_write(const struct saved_memory *request, struct error *err)
{
    struct control_client *client = NULL;
    char own[PATH_MAX];
    const char *path = saved_memory_path(request, own, err);
    if (!path)
        return -err->code;
    int r = machine_client_connect(request->dir, request->machine, ACCESS_TIMEOUT_MS, &client, err)
                ?: saved_memory_stop(request, client, path, err);
    control_client_close(client);
    return r;
}

// ---- continuing ----

static int saved_memory_check(const struct machine_config *config, const json_t *details,
                              const char *path, struct error *err)
{
    if (access(path, R_OK) != 0)
        return error_set_errno(err, errno, "cannot read '%s'", path);
    if (saved_memory_identify(path) != json_integer_value(json_object_get(details, "file")))
        return error_set(err, ESTALE, "'%s' isn't the latest saved memory for '%s'", path,
                         config->name);
    for (unsigned i = 0; i < config->disk_count; i++) {
        json_auto_t *stamp = saved_memory_stamp(&config->disks[i]);
        if (!json_equal(stamp, json_array_get(json_object_get(details, "stamps"), i)))
            return error_set(
                err, ESTALE,
                "disk '%s'%s has changed since the memory was saved, so resuming would corrupt it. "
                "To boot from scratch, use `virsh start --force-boot`",
                config->disks[i].path,
                config->disks[i].backing[0] ? " or one of its backing files" : "");
    }
    return 0;
}

// Sets *details to a new object.
static int saved_memory_read(const struct saved_memory *request, struct machine_config *config,
                             json_t **details, struct error *err)
{
    char root[PATH_MAX], path[PATH_MAX];
    json_auto_t *record = NULL;
    if (saved_memory_find(request->runtime_dir, request->machine) == SAVED_MEMORY_NONE)
        return error_set(
            err, ESTALE,
            "'%s' has run since it was saved, so the saved memory no longer matches its disks",
            request->machine);
    int r = saved_machine_root(request->runtime_dir, root, err)
                ?: saved_machine_path(request->runtime_dir, request->machine, RECORD_FILE, path, err)
                ?: relocation_read(root, path, &record, err);
    if (r)
        return r;
    *details = json_incref(json_object_get(record, DETAILS));
    json_object_del(record, DETAILS);
    return machine_config_read(config, record, ORIGIN_HOST, err) ? error_prefix(err, "%s", path)
                                                                 : 0;
}

int saved_memory_continue(const struct saved_memory *request, struct error *err)
{
    struct start_request start = {
        .runtime_dir = request->runtime_dir, .save = true, .again = true, .load_whole = true};
    auto_config struct machine_config config = {0};
    json_auto_t *details = NULL;
    char own[PATH_MAX];
    const char *path = saved_memory_path(request, own, err);
    if (!path || saved_memory_read(request, &config, &details, err) ||
        saved_memory_check(&config, details, path, err))
        return -err->code;
    start.no_command = request->no_command || json_is_true(json_object_get(details, "no_command"));
    if (machine_spawn_with_memory(&config, path, &start, err) != STATUS_OK)
        return err->code ? -err->code : error_set(err, EIO, "the machine process failed");
    // The guest is paused, as it was for saving. Once it runs, the memory is out of date.
    if (saved_memory_discard(request->runtime_dir, request->machine, err))
        return error_prefix(err, "cannot resume the guest");
    const bool runs = request->runs || json_is_true(json_object_get(details, "runs"));
    return runs && !request->stays_paused
               ? machine_client_call(request->dir, request->machine, "resume", NULL, err)
               : 0;
}
