#include "host/snapshots/machine_snapshot.h"

#include <errno.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_configs.h"
#include "host/machines/machine_kill.h"
#include "host/machines/machine_scope.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/machine_trial.h"
#include "host/machines/run_record.h"
#include "host/machines/running_disks.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "host/snapshots/snapshots.h"

// `client` is NULL if the machine doesn't run.
static int machine_snapshot_copy(const struct machine_snapshot *request,
                                 struct control_client *client, struct error *err)
{
    auto_configs struct machine_configs configs = {0};
    struct snapshot_copy copy;
    int r = machine_configs_read(&configs, client, request->runtime_dir, request->machine, err);
    if (r)
        return r;
    r = snapshot_copy_begin(&copy, SNAPSHOTS_OF(request->runtime_dir, request->machine),
                            &configs.now, request->name, err);
    copy.next = configs.differ ? &configs.next : NULL;
    copy.saved_disks = configs.saved_disks;
    copy.no_command =
        client && saved_command_is_left_out(request->dir, request->runtime_dir, request->machine);
    if (!r)
        r = client
                ? snapshot_copy_running(&copy, client, !request->disks_only, request->freeze, err)
                : snapshot_copy_stopped(&copy, err);
    // A restore relies on this record, so it must exist before the snapshot does.
    if (!r && (!client || running_disks_check_same_files(request->dir, request->machine,
                                                         &configs.now, NULL) == 0))
        saved_machine_note_files(request->runtime_dir, request->machine);
    r = snapshot_copy_end(&copy, r, err);
    if (!r && *configs.note && request->note)
        request->note(configs.note);
    return r;
}

int machine_snapshot_take(const struct machine_snapshot *request, struct error *err)
{
    const char *machine = request->machine;
    struct control_client *client = NULL;
    auto_close int record = -1;
    bool is_saved = saved_machine_exists(request->runtime_dir, machine);
    if (!is_saved && !runtime_dir_may_run(request->dir, machine))
        return error_set(err, ENOENT,
                         "machine '%s' not found (see `ferry ps -a` and `ferry snapshot --help`)",
                         machine);
    if (!is_saved)
        return error_set(
            err, ENOENT,
            "cannot take a named snapshot of '%s': this only works if you created the machine with "
            "--name and refer to it by that name. Save to a file instead: ferry snapshot %s ./%s",
            machine, machine, request->name);
    int r = machine_client_connect(request->dir, machine, ACCESS_TIMEOUT_MS, &client, err);
    // After the host's boot, the runtime directory doesn't know the machine. The lock of the record
    // proves that it is stopped, and keeps it stopped.
    if (r == -ESRCH || r == -ENOENT) {
        *err = (struct error){0};
        record = saved_migration_open(request->runtime_dir, machine, false, err);
        r = record < 0 ? record : saved_machine_check_current(request->runtime_dir, machine, err);
        if (!r)
            r = snapshot_restore_finish(SNAPSHOTS_OF(request->runtime_dir, machine), err);
    }
    if (!r)
        r = machine_snapshot_copy(request, client, err);
    control_client_close(client);
    return r;
}

struct machine_snapshot_launch {
    const char *runtime_dir, *machine, *snapshot;
    const struct machine_config *config; // the one that the memory needs
    int record;                          // keeps other processes from starting the machine
    bool no_command;
};

// Starts the machine from the snapshot's memory. The guest is paused, as it was for the snapshot.
static int machine_snapshot_launch(void *opaque, struct error *err)
{
    const struct machine_snapshot_launch *launch = opaque;
    char state[PATH_MAX];
    struct start_request request = {.runtime_dir = launch->runtime_dir,
                                    .name = launch->machine,
                                    .save = true,
                                    .again = true,
                                    .no_command = launch->no_command,
                                    .record = launch->record};
    int r = snapshot_file_path(SNAPSHOTS_OF(request.runtime_dir, launch->machine), launch->snapshot,
                               "state", state, err);
    if (r || machine_spawn_with_memory(launch->config, state, &request, err) == STATUS_OK)
        return r;
    return err->code ? -err->code : error_set(err, EIO, "the machine process failed");
}

static int machine_snapshot_try(const struct machine_snapshot *request,
                                struct snapshot_restore *restore, json_t *notes, struct error *err)
{
    const struct snapshot_home *home = &restore->home;
    struct machine_trial trial = {.runtime_dir = home->runtime_dir};
    struct error why = {0};
    if (!restore->has_memory && !request->will_boot)
        return 0;
    if (home->is_running && machine_scope_check_restart(request->dir, request->machine, err) != 0)
        return -err->code;
    if (home->is_running)
        trial.predecessor = home->running ? home->running : &restore->before;
    const int r = snapshot_restore_try(restore, &trial, &why);
    if (r && !restore->has_memory)
        return error_set(err, -r, "cannot start the machine: %s. Nothing was changed", why.message);
    if (r)
        return error_set(
            err, -r,
            "%s. Nothing was restored. To restore without resuming the guest, use --disks-only",
            why.message);
    if (*trial.untried)
        json_array_append_new(notes,
                              json_sprintf("not covered by the trial start: %s", trial.untried));
    return 0;
}

// Replaces the files of a machine that has stopped, and starts it if the snapshot has its memory.
static int machine_snapshot_replace(const struct machine_snapshot *request,
                                    struct snapshot_restore *restore, int record, struct error *err)
{
    struct machine_snapshot_launch launch = {.runtime_dir = request->runtime_dir,
                                             .machine = request->machine,
                                             .snapshot = request->name,
                                             .config = &restore->continued,
                                             .record = record,
                                             .no_command = restore->no_command};
    int r = machine_location_require(request->runtime_dir, request->machine, NEED_CHANGE, err);
    if (r)
        return r;
    return restore->has_memory
               ? snapshot_restore_commit_and_launch(restore, machine_snapshot_launch, &launch, err)
               : snapshot_restore_commit(restore, err);
}

// Says what has become of a machine whose restore has failed after the machine was to stop.
static int machine_snapshot_fail(const struct machine_snapshot *request, struct error *err)
{
    const char *name = request->machine;
    if (runtime_dir_may_run(request->dir, name))
        return -err->code;
    return error_append(err, "Machine '%s' is now stopped. To start it, run: ferry start %s", name,
                        name);
}

// The user gives up the current data of the disks that a restore replaces, but not that of others.
static int machine_snapshot_check_deleted(const struct machine_snapshot *request,
                                          const struct snapshot_restore *restore, struct error *err)
{
    json_auto_t *deleted = running_disks_list_deleted_of(request->dir, request->machine);
    for (size_t i = 0; i < json_array_size(deleted); i++) {
        const char *path = json_field_text(json_array_get(deleted, i), "path");
        if (snapshot_find_file(restore->record, path, NULL) < 0)
            return error_set(err, ESTALE,
                             "disk '%s' was deleted while in use and isn't in the snapshot, so "
                             "restoring now would make it unrecoverable. To recover the disk, stop "
                             "the machine first: ferry stop %s",
                             path, request->machine);
    }
    return 0;
}

int machine_snapshot_restore(const struct machine_snapshot *request, json_t *notes,
                             struct error *err)
{
    const struct runtime_dir *dir = request->dir;
    const char *machine = request->machine, *name = request->name;
    auto_config struct machine_config running = {0};
    const bool is_running = runtime_dir_may_run(dir, machine);
    const bool is_known = is_running && run_record_describe_running(dir, machine, &running);
    const struct snapshot_home home = {.runtime_dir = request->runtime_dir,
                                       .machine = machine,
                                       .is_running = is_running,
                                       .running = is_known ? &running : NULL,
                                       .without_memory = request->disks_only,
                                       .with_hardware = request->with_hardware,
                                       .force = request->force};
    struct snapshot_restore restore;
    int r = machine_location_require(request->runtime_dir, machine, NEED_CHANGE, err);
    // The restore would overwrite a file that the machine has never used.
    if (!r && is_known)
        r = running_disks_check_same_files(request->dir, machine, &running, err);
    if (r)
        return r;
    auto_close int record = -1;
    r = snapshot_restore_begin(&restore, &home, name, err);
    if (!r && is_running && restore.before.temporary)
        r = error_set(err, EINVAL,
                      "machine '%s' is temporary (--rm), so restoring in place would delete the "
                      "machine and its snapshots. Use --name to restore a copy",
                      machine);
    if (!r)
        r = machine_snapshot_check_deleted(request, &restore, err);
    if (!r)
        r = machine_snapshot_try(request, &restore, notes, err);
    if (!r) // the copying may have taken a long time
        r = machine_location_require(request->runtime_dir, machine, NEED_CHANGE, err);
    const bool has_begun = !r;
    auto_held_devices struct held_devices held __attribute__((unused)) =
        running_disks_hold_devices(&running);
    if (!r && runtime_dir_may_run(dir, machine))
        r = kill_machine(dir, machine, err);
    if (!r)
        r = record = saved_migration_open(request->runtime_dir, machine, false, err);
    if (record >= 0)
        r = machine_snapshot_replace(request, &restore, record, err);
    if (!r)
        json_array_extend(notes, restore.notes);
    if (!r && restore.has_memory && !restore.no_command &&
        saved_command_exists(request->runtime_dir, machine))
        json_array_append_new(notes, json_string("restarting the machine's command"));
    snapshot_restore_end(&restore);
    if (!r) // saved memory belongs to the disks that were replaced
        r = saved_memory_discard(request->runtime_dir, machine, err);
    if (r)
        return has_begun ? machine_snapshot_fail(request, err) : r;
    if (restore.has_memory && restore.was_running && !request->stays_paused &&
        machine_client_call(dir, machine, "resume", NULL, err) != 0) {
        error_prefix(err, "restored '%s' but couldn't resume it (try `ferry resume %s`)", machine,
                     machine);
        return machine_snapshot_fail(request, err);
    }
    return restore.has_memory;
}
