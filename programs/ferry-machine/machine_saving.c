#include "programs/ferry-machine/machine_saving.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/log.h"
#include "base/units.h"
#include "host/machines/image_name.h"
#include "host/machines/incoming_check.h"
#include "host/machines/login.h"
#include "host/machines/next_start.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_memory.h"
#include "host/rename/machine_rename.h"
#include "host/snapshots/snapshots.h"
#include "vmm/config/machine_size.h"
#include "vmm/machine_migration.h"

static int machine_saving_move_port(struct machine_config *saved, void *renewed, struct error *err)
{
    return login_follow_port(saved, renewed, err);
}

// Another program may use the port for `ferry ssh` by now. Only that port changes in the saved
// configuration, which may have other settings than this process.
static int renew_port(struct machine_saving *saving, struct error *err)
{
    const char *runtime_dir = saving->request->runtime_dir, *name = saving->config->name;
    char directory[PATH_MAX];
    uint16_t port = login_find_port(saving->config);
    int r = saved_machine_path(runtime_dir, name, NULL, directory, err);
    if (!r)
        r = login_renew_port(saving->config, directory, err);
    if (r || login_find_port(saving->config) == port)
        return r;
    auto_config struct machine_config saved = {0};
    return saved_machine_edit(runtime_dir, name, &saved, machine_saving_move_port, saving->config,
                              err);
}

// A machine from another host may bring its command, its image's name and the keys for `ferry ssh`.
// This can change its SSH port.
static int take_metadata(const struct machine_saving *saving, struct error *err)
{
    const struct incoming_files *files = &saving->request->incoming_files;
    const char *runtime_dir = saving->request->runtime_dir, *name = saving->config->name;
    char directory[PATH_MAX];
    const bool takes_command = !saving->request->lease && saving->request->origin != ORIGIN_PEER;
    json_auto_t *command =
        json_string(migration_target_description(saving->request->incoming)->command);
    int r =
        takes_command ? saved_command_import(runtime_dir, name, command, saving->is_next, err) : 0;
    if (!r && files->image_name && strlen(files->image_name) < IMAGE_NAME_SIZE)
        r = image_name_record(runtime_dir, name, files->image_name, err);
    if (r || !files->login)
        return r;
    r = saved_machine_path(runtime_dir, name, NULL, directory, err);
    return r ? r
             : login_import(saving->config, directory, files->login, saving->former_ssh_port,
                            saving->is_next ? SAVED_NEXT : "", err);
}

// The images have a limit of their own, which is as large as that of the disks.
static int machine_saving_check_images(const struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    const uint64_t *sizes = migration_target_description(request->incoming)->image_size;
    const uint64_t limit = request->incoming_files.extras_limit;
    char text[32];
    if (request->own_images || !saving->config->kernel || !limit || sizes[0] + sizes[1] <= limit)
        return 0;
    return error_set(err, EFBIG,
                     "the machine's kernel and initrd exceed this host's %s storage limit. To "
                     "raise it, use: ferry receive --new-disks DIR,size=SIZE",
                     units_format_size(limit, text, sizeof(text)));
}

bool machine_saving_is_same_image(int image, const char *path)
{
    char sent[1 << 14], own[sizeof(sent)];
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    for (uint64_t at = 0;; at += sizeof(sent)) {
        const ssize_t n = file_range_read(image, sent, sizeof(sent), at);
        const bool has_same_length = file_range_read(fd, own, sizeof(own), at) == n;
        if (n <= 0 || !has_same_length || memcmp(sent, own, (size_t)n) != 0)
            return n == 0 && has_same_length;
    }
}

// Stores a boot file that came with the machine, unless the `old` one from its last visit is equal.
static int keep_image(const struct machine_saving *saving, unsigned which, const char *old,
                      char **member, struct error *err)
{
    const struct start_request *request = saving->request;
    const char *file = which ? "initrd" : "kernel";
    if (old && machine_saving_is_same_image(migration_target_image(request->incoming, which), old))
        return machine_config_set_text(member, old, err);
    char path[PATH_MAX] = "", staged[PATH_MAX + sizeof(SAVED_NEXT)];
    int r = saved_machine_path(request->runtime_dir, saving->config->name, file, path, err);
    snprintf(staged, sizeof(staged), "%s%s", path, saving->is_next ? SAVED_NEXT : "");
    if (!r)
        r = snapshot_copy_open_file(migration_target_image(request->incoming, which), staged, err);
    return r ? r : machine_config_set_text(member, path, err);
}

static int take_images(const struct machine_saving *saving, const struct machine_config *old,
                       struct error *err)
{
    struct machine_config *config = saving->config;
    if (saving->request->own_images || !config->kernel)
        return 0;
    int r = machine_saving_check_images(saving, err);
    if (!r)
        r = keep_image(saving, 0, old->kernel, &config->kernel, err);
    return r || !config->initrd ? r : keep_image(saving, 1, old->initrd, &config->initrd, err);
}

// Saves the configuration of an incoming machine, with what its user has set for the next start.
static int machine_saving_write_incoming(const struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    const struct migrate_description *source = migration_target_description(request->incoming);
    struct machine_config arrived = *saving->config; // shares its strings
    auto_config struct machine_config next = {0};
    // Without SSH, the source may only lower the size, because this host admitted the current one.
    if (!request->next_start)
        machine_size_lower(&arrived, source->saved_cpus, source->saved_memory);
    int r = next_start_merge(&next, &arrived, request->requested, request->next_start, err);
    if (r)
        return r;
    return saving->is_next ? saved_machine_write_next(request->runtime_dir, &next, err)
                           : saved_machine_write(request->runtime_dir, &next, err);
}

// Saves a machine that was here before. The old copy's files are only replaced at the switchover.
static int save_return(struct machine_saving *saving, const struct machine_config *old,
                       struct error *err)
{
    const char *runtime_dir = saving->request->runtime_dir, *name = saving->config->name;
    int migration = saved_migration_read(runtime_dir, name);
    saving->is_arriving = migration == SAVED_ARRIVING;
    int r = incoming_check_return(name, migration, err);
    if (r)
        return r;
    saving->is_next = true;
    saved_machine_discard_next(runtime_dir, name); // left by a crash
    r = take_images(saving, old, err);
    if (!r)
        r = take_metadata(saving, err);
    if (!r) // a restore on the other host may have replaced a shared file
        saved_machine_note_files(runtime_dir, name);
    return r ? r : machine_saving_write_incoming(saving, err);
}

void machine_saving_undo_return(const void *opaque)
{
    const struct machine_saving *saving = opaque;
    const char *runtime_dir = saving->request->runtime_dir, *name = saving->config->name;
    const char *former = saving->request->incoming_files.former_name;
    if (saving->is_next)
        saved_machine_discard_next(runtime_dir, name);
    if (*former) // if this fails, the next return still finds the copy by its UUID
        machine_rename_old_copy(runtime_dir, name, former, &(struct error){0});
}

// Gives a UUID to each disk that has none. Returns one bit for each such disk, or -errno.
static int machine_saving_identify(struct machine_config *config, struct error *err)
{
    int identified = 0;
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (disk_identity_is_set(&config->disks[i].identity))
            continue;
        int r = disk_identity_create(&config->disks[i].identity, err);
        if (r)
            return r;
        identified |= 1 << i;
    }
    return identified;
}

// Disks without UUIDs get them now. On a full file system, the machine starts without
// UUIDs.
static int machine_saving_take_disks(const struct machine_saving *saving, struct error *err)
{
    const char *runtime_dir = saving->request->runtime_dir;
    struct machine_config *config = saving->config;
    struct error why = {0};
    char root[PATH_MAX];
    int r = saved_machine_root(runtime_dir, root, err);
    if (!r)
        r = inventory_take(root, config, err);
    if (!r && saving->request->force && inventory_forget_mounts(root, config->name, &why) != 0)
        log_warning("the next start may need --force again: %s", why.message);
    int identified = r ? r : machine_saving_identify(config, err);
    if (identified <= 0 || saved_machine_write(runtime_dir, config, &why) == 0)
        return identified < 0 ? identified : 0;
    log_warning("cannot assign disk UUIDs yet: %s", why.message);
    for (unsigned i = 0; i < config->disk_count; i++)
        if (identified & 1 << i)
            config->disks[i].identity = (struct disk_identity){0};
    return 0;
}

static int machine_saving_check_disks(const struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    char root[PATH_MAX];
    // Without a data directory, there are no machines that could have left.
    if (start_request_is_managed(request) || !saving->config->disk_count ||
        saved_machine_root(request->runtime_dir, root, NULL) != 0)
        return 0;
    const bool force = request->force || saving->config->force;
    if (request->save && !request->again)
        return inventory_admit(root, saving->config, force ? ADMIT_FORCE : 0, err);
    int r = inventory_check_usable(root, saving->config, force, err);
    return r || request->offline ? r : inventory_check_bases(root, saving->config, err);
}

// Prepares the data directory for another start. That needs space only if the port has changed or
// the machine was elsewhere.
static int prepare_again(struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    struct error why = {0};
    saving->takes_back =
        request->force &&
        !migration_record_is_here(saved_migration_read(request->runtime_dir, saving->config->name));
    int r = machine_location_require(request->runtime_dir, saving->config->name,
                                     request->force ? NEED_NO_MIGRATION : NEED_START, err);
    if (!r)
        r = snapshot_restore_finish(SNAPSHOTS_OF(request->runtime_dir, saving->config->name), err);
    if (!r && !request->snapshot)
        r = saved_memory_admit_boot(request->runtime_dir, saving->config->name, err);
    if (!r)
        r = machine_saving_take_disks(saving, err);
    if (r)
        return r;
    if (renew_port(saving, &why) != 0)
        log_warning("`ferry ssh` may not work until the machine is restarted: %s", why.message);
    return 0;
}

// Saves the configuration of an incoming background machine, so that `ferry start` works on this
// host. Until the machine runs here, its migration record says that it is elsewhere, so that it
// can't be started twice.
static int save_incoming(struct machine_saving *saving, struct error *err)
{
    const char *runtime_dir = saving->request->runtime_dir;
    int fd = saved_migration_open(runtime_dir, saving->config->name, true, err);
    if (fd < 0)
        return fd;
    saving->is_new = true;
    saving->migration_fd = fd;
    saving->is_arriving = saving->request->incoming_files.new_disks != 0;
    int r = migration_record_apply(
        fd, saving->is_arriving ? MIGRATION_EVENT_DISKS_EXPECTED : MIGRATION_EVENT_MACHINE_EXPECTED,
        NULL, err);
    if (!r)
        r = take_images(saving, &(struct machine_config){0}, err);
    if (!r)
        r = take_metadata(saving, err);
    return r ? r : machine_saving_write_incoming(saving, err);
}

// The source chooses the name, but must not be able to replace or change another machine by that
// choice.
static int machine_saving_receive(struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    const char *runtime_dir = request->runtime_dir, *name = saving->config->name;
    auto_config struct machine_config old = {0};
    struct error why = {0};
    if (saved_machine_read_same(runtime_dir, saving->config, &old)) {
        saving->migration_fd = saved_migration_open(runtime_dir, name, false, err);
        return saving->migration_fd < 0 ? saving->migration_fd : save_return(saving, &old, err);
    }
    if (saved_machine_has_directory(runtime_dir, name))
        return incoming_check_refuse_name(runtime_dir, name,
                                          "pass a different name to `ferry receive`", err);
    if (request->incoming_files.new_disks || request->incoming_files.login || request->offline ||
        request->next_start)
        return save_incoming(saving, err);
    if (request->foreground || saving->config->temporary)
        return 0;
    const int r = machine_saving_check_images(saving, err);
    if (!r && save_incoming(saving, &why))
        log_warning("the machine won't be able to restart on this host: %s", why.message);
    return r;
}

static int machine_saving_write_new(struct machine_saving *saving, struct error *err)
{
    const char *runtime_dir = saving->request->runtime_dir;
    // This process holds the record's lock, so no other command can take the name after the check.
    if (saved_machine_exists(runtime_dir, saving->config->name))
        return saved_machine_refuse_name(runtime_dir, saving->config->name, err);
    saving->is_new = true;
    return saved_machine_write(runtime_dir, saving->config, err);
}

// Saves the configuration. The machine has its name now, and no other process can start it.
int machine_saving_begin(struct machine_saving *saving, struct error *err)
{
    const struct start_request *request = saving->request;
    const char *name = saving->config->name;
    saving->is_offline = request->offline;
    saving->never_started = request->offline && !request->incoming &&
                            saved_migration_read(request->runtime_dir, name) == SAVED_CREATED;
    if (request->incoming && !request->lease)
        return machine_saving_receive(saving, err);
    int r = machine_saving_check_disks(saving, err);
    if (r || !request->save)
        return r;
    saving->migration_fd =
        request->record ? request->record
                        : saved_migration_open(request->runtime_dir, name, !request->again, err);
    if (saving->migration_fd < 0)
        return saving->migration_fd;
    return request->again ? prepare_again(saving, err) : machine_saving_write_new(saving, err);
}

void machine_saving_note_disks(const struct machine_saving *saving)
{
    const struct start_request *request = saving->request;
    if (request->save && !request->incoming && saving->config->disk_count)
        saved_machine_note_files(request->runtime_dir, saving->config->name);
}

int machine_saving_record(const struct machine_saving *saving, enum migration_event event,
                          const struct outgoing_record *outgoing, struct error *err)
{
    return saving->migration_fd < 0
               ? 0
               : migration_record_apply(saving->migration_fd, event, outgoing, err);
}

void machine_saving_try_record(const struct machine_saving *saving, enum migration_event event)
{
    struct error err = {0};
    if (machine_saving_record(saving, event, NULL, &err) != 0)
        log_error("%s", err.message);
}

void machine_saving_record_resume(struct machine_saving *saving)
{
    saving->is_offline = false;
    if (saving->outcome != MIGRATION_OUTCOME_UNKNOWN)
        return;
    saving->outcome = MIGRATION_OUTCOME_STAYED;
    machine_saving_try_record(saving, MIGRATION_EVENT_GUEST_STARTED);
}

void machine_saving_record_outcome(struct machine_saving *saving, struct machine *machine,
                                   const struct migration_params *params,
                                   enum migration_outcome outcome)
{
    const struct machine_config *config = machine_config(machine);
    struct error err = {0};
    saving->outcome = outcome;
    const enum migration_event offline =
        saving->never_started ? MIGRATION_EVENT_CREATED : MIGRATION_EVENT_ABORTED_OFFLINE;
    if (outcome == MIGRATION_OUTCOME_STAYED)
        machine_saving_try_record(saving, saving->is_offline ? offline : MIGRATION_EVENT_ABORTED);
    if (outcome != MIGRATION_OUTCOME_LEFT || saving->migration_fd < 0)
        return;
    struct outgoing_record outgoing =
        outgoing_record_of(config, params->target.text, params->new_name, 0);
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct stat st;
        outgoing.disks[i].is_copied = machine_disk_is_disowned(machine, i, &st);
        outgoing.disks[i].stamp = disk_stamp_of(&st);
    }
    if (machine_saving_record(saving, MIGRATION_EVENT_DEPARTED, &outgoing, &err) != 0)
        log_error("%s", err.message);
    // The record's timestamp is evidence, too. On a journaling file system, this fsync() also
    // commits the disks' timestamps.
    fsync(saving->migration_fd);
}
