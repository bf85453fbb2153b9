// ferry rm
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/process/terminal.h"
#include "base/text/message.h"
#include "base/units.h"
#include "cluster/records/tombstones.h"
#include "host/guest/command_record.h"
#include "host/machines/forwarding.h"
#include "host/machines/machine_client.h"
#include "host/machines/saved_machine.h"
#include "host/machines/supervisor.h"
#include "host/snapshots/snapshots.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/backups/backups.h"
#include "programs/ferry/cluster/cluster_disks.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/kill.h"
#include "programs/ferry/text/forwarding_text.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_spec.h"

struct rm_options {
    struct vm_options vm;
    bool all, yes, force;
    bool stops; // `ferry vm delete` also removes machines that run
};

static const struct option_spec options[] = {
    FLAG_OPTION("all", struct rm_options, all,
                "Remove all stopped machines that own no disks, except cluster machines",
                .letter = 'a', .scope = OPTION_HERE),
    FLAG_OPTION("yes", struct rm_options, yes,
                "Skip the prompt for snapshots and for detached, diverged, shared or moved disks, "
                "which may be the only copy of their data",
                .letter = 'y'),
    FLAG_OPTION("force", struct rm_options, force,
                "Kill running machines and ignore nonexistent ones", .letter = 'f'),
    FLAG_OPTION("keep-disks", struct vm_options, keep_disks,
                "Keep all disks, even those created by ferry", .scope = OPTION_IN_CLUSTER),
    FLAG_OPTION(
        "all-disks", struct vm_options, all_disks,
        "Also delete the machine's detached disks and diverged copies, if ferry created them",
        .scope = OPTION_IN_CLUSTER, .excludes = "keep-disks"),
    VM_OPTIONS_NO_WAIT,
    VM_OPTION_TIMEOUT,
    OPTIONS_COMMON,
    {0},
};

// Whether ferry would delete the disk if its storage were mounted.
static bool rm_is_out_of_reach(const struct inventory_disk *disk)
{
    return disk->made_by_ferry && !disk->is_forgotten && inventory_check_storage(disk, NULL) != 0;
}

// Whether the disk may have data that the user doesn't expect to lose with this machine.
static bool rm_is_surprising(const struct inventory_disk *disk)
{
    // The machine has come back without the user's file. Another disk may have its latest data,
    // even with another UUID: after a restore, or after a migration that has dropped the UUID.
    if (!disk->made_by_ferry)
        return disk->number < 0 && !disk->read_only && disk->state != DISK_STATE_DETACHED &&
               disk->state != DISK_STATE_CURRENT;
    if (disk->identity.needs_consent && disk->state == DISK_STATE_CURRENT)
        return true;
    if (disk->state == DISK_STATE_UNKNOWN)
        return disk->number < 0 || disk->is_touched;
    return disk->state == DISK_STATE_DETACHED || disk->state == DISK_STATE_DIVERGED ||
           disk->state == DISK_STATE_SHARED;
}

static int rm_ask(struct error *err)
{
    return terminal_confirm() ? 0 : error_set(err, ECANCELED, "nothing was deleted");
}

static void rm_print_snapshots(const char *machine, const json_t *names)
{
    for (size_t i = 0; i < json_array_size(names); i++)
        fprintf(stderr, "%s: will delete snapshot %s\n", machine,
                output_text(json_array_get(names, i)));
}

static void rm_print_plan(const struct inventory_machine *machine)
{
    char size[32];
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        json_auto_t *path = json_string(disk->path);
        if (disk->is_forgotten || disk->is_missing || rm_is_out_of_reach(disk))
            continue;
        const char *kept = disk->made_by_ferry ? "will keep shared disk" : "will keep your file";
        const char *state = disk->state == DISK_STATE_CURRENT ? "" : disk_state_names[disk->state];
        // A user's file is only mentioned if it may be missing the guest's latest data.
        if (disk->made_by_ferry || disk_state_may_be_outdated(disk->state))
            fprintf(stderr, "%s: %s %s (%s%s%s)\n", machine->name,
                    inventory_deletes_with(machine, disk) ? "will delete disk" : kept,
                    output_text(path),
                    units_format_size(disk_stamp_read(disk->path).size, size, sizeof(size)),
                    *state ? ", " : "", state);
    }
    rm_print_snapshots(machine->name, machine->snapshots);
}

static int rm_refuse(const char *name, const struct inventory_disk *disk, struct error *err)
{
    if (!disk->made_by_ferry)
        return error_set(
            err, EPERM,
            "cannot remove '%s': it no longer uses '%s', and removal may delete the file with that "
            "disk's newer data (see `ferry disk ls`). Pass --yes to accept the loss",
            name, disk->path);
    if (disk->state == DISK_STATE_CURRENT)
        return error_set(
            err, EPERM,
            "refusing to delete '%s' because it's the disk's most recent copy. Save it with `ferry "
            "disk export`, or pass --yes to delete it along with machine '%s'",
            disk->path, name);
    return error_set(
        err, EPERM,
        "disk '%s' (state: %s) may contain data that isn't stored anywhere else. Check it with "
        "`ferry disk ls`, or pass --yes to delete it along with machine '%s'",
        disk->path, disk_state_names[disk->state], name);
}

// Says what will be deleted, and asks if necessary. The removal checks again, under its locks.
static int rm_confirm(const struct rm_options *o, const char *name, bool is_running,
                      struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    const struct inventory_disk *surprise = NULL;
    bool has_disks = false, has_current = false;
    int r = saved_machine_inventory(o->vm.common.runtime_dir, name, INVENTORY_EVERYTHING,
                                    &inventory, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    if (r || !machine)
        return r;
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        if (!o->yes && rm_is_out_of_reach(disk))
            return error_set(err, ENODEV,
                             "storage '%s' isn't mounted. Mount it, or pass --yes to remove "
                             "machine '%s' without deleting disk '%s'",
                             disk->mount, name, disk->path);
        if (disk->is_forgotten || disk->is_missing)
            continue;
        has_disks |= disk->made_by_ferry;
        has_current |= disk->made_by_ferry && disk->state == DISK_STATE_CURRENT;
        const bool is_left = disk->made_by_ferry && !inventory_deletes_with(machine, disk);
        if (!is_left && rm_is_surprising(disk) && (!surprise || disk->made_by_ferry))
            surprise = disk;
    }
    // Without a configuration, the directory only contains files left by an interrupted command.
    if ((surprise && !surprise->made_by_ferry && !has_current) ||
        !saved_machine_exists(o->vm.common.runtime_dir, name))
        surprise = NULL;
    r = inventory_check_removal(&inventory, machine, is_running, err);
    // Two damaged machines must not keep each other from being removed.
    if (!r && has_disks && !machine->has_unknown_needs)
        r = inventory_check_readable(&inventory, machine, err);
    for (size_t i = 0; i < machine->disk_count && !r; i++)
        if (machine->disks[i].made_by_ferry && !machine->disks[i].is_missing)
            r = cluster_disks_check_unneeded(&o->vm.common, machine->disks[i].path, err);
    if (r)
        return r;
    bool can_ask = !o->yes && isatty(STDIN_FILENO);
    if (surprise && !o->yes && !can_ask)
        return rm_refuse(name, surprise, err);
    for (size_t i = 0; i < machine->disk_count; i++) {
        json_auto_t *path = json_string(machine->disks[i].path);
        if (rm_is_out_of_reach(&machine->disks[i]))
            fprintf(stderr, "warning: %s: not deleting disk %s because its storage isn't mounted\n",
                    name, output_text(path));
    }
    if (o->vm.common.format == OUTPUT_TEXT || can_ask)
        rm_print_plan(machine);
    if (!can_ask || (!surprise && !json_array_size(machine->snapshots)))
        return 0;
    return rm_ask(err);
}

// The connections and ports of former hosts don't belong to this copy, so they continue.
static int rm_end_forwarding(const char *directory, const char *name, struct error *err)
{
    char text[FORWARDING_TEXT_SIZE];
    json_auto_t *nics = forwarding_list(directory, name);
    bool has_own = false, has_others = false;
    json_t *nic;
    size_t i;
    json_array_foreach (nics, i, nic) {
        has_own |= json_is_true(json_object_get(nic, "has_ports"));
        has_others |= json_field_number(nic, "former_hosts") > 0;
        json_object_del(nic, "former_hosts");
    }
    forwarding_text_dismiss(directory, name);
    int r = forwarding_end(directory, name, true, err);
    if (!r && has_own)
        fprintf(stderr, "note: %s: this host no longer forwards %s\n", name,
                forwarding_text_format(nics, text));
    if (!r && has_others)
        fprintf(stderr,
                "note: %s: this host is still forwarding traffic from the machine's previous "
                "hosts. To stop, run: ferry migrate --stop-forwarding %s\n",
                name, name);
    return r;
}

static bool rm_is_gone(const struct runtime_dir *dir, const char *runtime_dir, const char *name)
{
    return runtime_dir_is_alive(dir, name) == -ENOENT &&
           !saved_machine_has_directory(runtime_dir, name) &&
           machine_client_refuse_unreachable(dir, name, &(struct error){0}) == 0;
}

// Whatever refuses the removal must do so while the machine still runs.
static int rm_prepare(const struct runtime_dir *dir, const struct rm_options *o, const char *name,
                      struct error *err)
{
    // A refused migration tells its user to remove the machine, while the receiver is still
    // exiting.
    if (!o->force && runtime_dir_await_receiver(dir, name, err) != 0)
        return -err->code;
    __attribute__((unused)) auto_close int hold =
        supervisor_hold_back(dir, o->vm.common.runtime_dir, name);
    struct error why = {0};
    const bool is_running =
        runtime_dir_may_run(dir, name) || machine_client_refuse_unreachable(dir, name, &why) != 0;
    if (why.code && !o->force)
        return error_set(err, why.code, "%s", why.message);
    if (is_running && !o->force) // `ferry stop` is only good advice if it would be accepted
        return machine_location_require(o->vm.common.runtime_dir, name, NEED_CHANGE, err)
                   ?: error_set(err, EBUSY, "'%s' is running. Stop it first: ferry stop %s", name,
                                name);
    auto_close int command = command_record_open(dir, name);
    // This host may be relaying an earlier host's command.
    json_auto_t *end = command < 0 ? runtime_dir_read_exit(dir, name) : NULL;
    if ((command_record_is_busy(command) || json_object_get(end, "has_owner")) &&
        machine_client_has_migrated(dir, name, &why))
        fprintf(stderr, "warning: %s: " COMMAND_STAYS_TEXT "\n", name);
    int r = rm_confirm(o, name, is_running, err);
    if (r || !o->force)
        return r;
    if (is_running)
        r = kill_and_report_loss(dir, name, err);
    saved_machine_stop_restarts(o->vm.common.runtime_dir, name);
    return r == -ESRCH || r == -ENOENT ? 0 : r;
}

static int rm_here(const struct runtime_dir *dir, const char *name, void *opaque, struct error *err)
{
    const struct rm_options *o = opaque;
    const struct common_options *common = &o->vm.common;
    if (o->force && name_is_valid(name) && rm_is_gone(dir, common->runtime_dir, name))
        return 0;
    int r = rm_prepare(dir, o, name, err);
    // The user's files stay, so an interrupted restore must not leave them half done.
    struct error why = {0};
    if (!r && snapshot_restore_recover(SNAPSHOTS_OF(common->runtime_dir, name), &why) != 0)
        message_print("warning: failed to finish an interrupted restore of '%s': %s\n", name,
                      why.message);
    // A machine with --rm has removed itself.
    if (!r && !(o->force && rm_is_gone(dir, common->runtime_dir, name)))
        r = saved_machine_remove_whole(dir, common->runtime_dir, name, err);
    if (!r)
        r = rm_end_forwarding(dir->path, name, err);
    if (!r && backups_drop_schedules(common->runtime_dir, name, &why) != 0)
        message_print("warning: '%s' may still have a backup schedule: %s\n", name, why.message);
    if (r == 0 && common->format == OUTPUT_JSON)
        output_name(name, "removed", common->format);
    return r;
}

// ---- machines of a cluster ----

enum { NOTICE_MS = 3000 }; // how long a host may take for an answer that the removal doesn't need

// Returns a new array with the paths of the volumes that are deleted with the machine `own_name`.
static json_t *rm_list_volumes(const struct machine_config *config, const char *own_name)
{
    json_t *volumes = json_array();
    for (unsigned i = 0; i < config->disk_count; i++) {
        const char *path = config->disks[i].path;
        if (tombstone_deletes_disk(path, own_name))
            json_array_append_new(volumes, json_string(path));
    }
    return volumes;
}

// `machine` is from vm.show.
static void rm_print_cluster_disks(const struct rm_options *o, const char *name,
                                   const json_t *machine, const struct machine_config *config,
                                   const json_t *volumes)
{
    const json_t *host = json_object_get(machine, "last_host") ?: json_object_get(machine, "host");
    json_auto_t *lost =
        output_text_of(machine, "host")[0] ? vm_list_deleted_disks(&o->vm.common, name) : NULL;
    for (unsigned i = 0; i < config->disk_count; i++) {
        json_auto_t *shown = json_string(config->disks[i].path);
        const bool is_deleted = json_list_has_value(volumes, shown);
        if (!is_deleted && (config->disks[i].read_only || lost))
            continue;
        fprintf(stderr, "%s: %s disk %s", name, is_deleted ? "will delete" : "will keep",
                output_text(shown));
        if (!is_deleted && json_string_length(host))
            fprintf(stderr, ", last used on host '%s'", output_text(host));
        fputc('\n', stderr);
    }
    for (size_t i = 0; i < json_array_size(lost); i++)
        fprintf(stderr, "warning: %s: removing the machine causes data loss. %s\n", name,
                output_text(json_array_get(lost, i)));
    if (o->vm.all_disks)
        fprintf(stderr, "%s: will delete all detached disks and diverged copies created by ferry\n",
                name);
}

// Says what will be deleted, and asks if necessary. A machine can be deleted while its host is
// lost, so it is no error if the snapshots can't be listed. If the host has answered, *awaited
// returns a new array with the volumes that it is to delete.
static int rm_confirm_in_cluster(const struct rm_options *o, const char *name,
                                 const json_t *machine, json_t **awaited, struct error *err)
{
    enum { QUESTION_MS = 30000 };
    const bool can_ask = !o->yes && isatty(STDIN_FILENO);
    json_auto_t *list = NULL;
    struct error why = {0};
    auto_spec struct machine_spec now = {0}, next = {0};
    machine_spec_read(&now, json_object_get(machine, "description"), NULL);
    machine_spec_read(&next, json_object_get(machine, "next"), NULL);
    const struct machine_config *config = next.given ? &next.config : &now.config;
    json_auto_t *volumes =
        o->vm.keep_disks ? NULL : rm_list_volumes(config, json_field_text(machine, "name"));
    if (now.config.disk_count)
        daemon_call_for(&o->vm.common, can_ask ? QUESTION_MS : NOTICE_MS, "vm.snapshot.list",
                        json_pack("{s:s}", "name", name), &list, &why);
    if (error_is(&why, "no-storage") && json_array_size(volumes) &&
        json_is_true(json_object_get(machine, "has_run"))) {
        if (!o->yes)
            return error_set(err, ENODEV,
                             "%s. To remove machine '%s' without deleting its disks, pass --yes",
                             why.message, name);
        message_print("warning: %s: not deleting disks on unavailable storage: %s\n", name,
                      why.message);
        return 0;
    }
    *awaited = list ? json_incref(volumes) : NULL;
    if (!can_ask && o->vm.common.format != OUTPUT_TEXT)
        return 0;
    rm_print_cluster_disks(o, name, machine, config, volumes);
    const json_t *names = json_object_get(list, "names");
    rm_print_snapshots(name, names);
    // On a host that the machine has left, the user may only mean to delete the old copy.
    const char *holder = output_text_of(machine, "holder");
    const bool is_elsewhere =
        json_array_size(volumes) && *holder &&
        (!json_field_flag(machine, "here") || cluster_access_is_elsewhere(&o->vm.common));
    if (can_ask && is_elsewhere)
        fprintf(stderr,
                "%s: will delete the machine itself from host '%s'. To delete only old copies of "
                "its disks, use `ferry prune disks --cluster`\n",
                name, holder);
    return can_ask && (is_elsewhere || json_array_size(names)) ? rm_ask(err) : 0;
}

static int rm_check_cleanup(void *host, const json_t *machine, struct error *err)
{
    if (!machine)
        return !error_is(err, "not-found");
    return json_list_has_value(json_object_get(machine, "pending_cleanup"), host);
}

// The host decides by its files: it keeps each volume that another machine reaches by any path.
static void rm_report_kept_volumes(const struct rm_options *o, const char *name,
                                   const json_t *machine, const json_t *volumes)
{
    json_t *host = json_object_get(machine, "last_host") ?: json_object_get(machine, "host");
    json_auto_t *list = NULL;
    const json_t *disk;
    size_t i;
    if (daemon_await(&o->vm.common, o->vm.timeout ?: 10 * NSEC_PER_SEC, "vm.show",
                     json_pack("{s:s}", "name", json_field_text(machine, "uuid")), rm_check_cleanup,
                     host, &(struct error){0})) {
        fprintf(stderr, "note: %s: host '%s' hasn't finished deleting the disks yet\n", name,
                output_text(host));
        return;
    }
    daemon_call_for(&o->vm.common, NOTICE_MS, "disk.list", json_pack("{s:O}", "host", host), &list,
                    &(struct error){0});
    json_array_foreach (json_object_get(list, "disks"), i, disk) {
        const json_t *user = json_array_get(json_object_get(disk, "used_by"), 0);
        if (!json_list_has_value(volumes, json_object_get(disk, "path")) ||
            json_is_true(json_object_get(disk, "missing")))
            continue;
        fprintf(stderr, "warning: %s: disk %s was kept", name, output_text_of(disk, "path"));
        if (user)
            fprintf(stderr, " because '%s' depends on it", output_text(user));
        fprintf(stderr, " (see `ferry disk ls --cluster`)\n");
    }
}

static int rm_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct rm_options *o = opaque;
    json_auto_t *machine = NULL, *volumes = NULL;
    int r = daemon_call(&o->vm.common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    if (!r && !o->stops && strcmp(output_text_of(machine, "desired"), "running") == 0)
        r = error_set(err, EBUSY, "'%s' is running. Stop it first: ferry stop %s", name, name);
    if (!r)
        r = rm_confirm_in_cluster(o, name, machine, &volumes, err);
    if (r)
        return r;
    const struct vm_request request = {
        .method = "vm.delete",
        .params = json_pack("{s:o*, s:o*}", "keep_disks", o->vm.keep_disks ? json_true() : NULL,
                            "all_disks", o->vm.all_disks ? json_true() : NULL),
        .wait_ns = o->vm.timeout};
    r = vm_operate(&o->vm, name, &request, NULL, err);
    if (r)
        return r;
    if (!o->vm.no_wait && json_array_size(volumes))
        rm_report_kept_volumes(o, name, machine, volumes);
    output_name(name, o->vm.no_wait ? "deleting" : "deleted", o->vm.common.format);
    return 0;
}

// ---- the command ----

struct removal {
    const struct runtime_dir *dir;
    const struct common_options *common;
    json_t *seen; // a set of names, since a machine can be both saved and in the runtime directory
};

static int remove_if_dead(const char *name, bool alive, void *opaque)
{
    const struct removal *removal = opaque;
    const char *runtime_dir = removal->common->runtime_dir;
    struct error err = {0};
    struct uuid uuid;
    // Machines of a cluster have their UUIDs as names. `ferry vm logs` still needs their logs.
    if (alive || uuid_parse(name, &uuid) == 0)
        return 0;
    if (json_object_get(removal->seen, name))
        return 0;
    json_object_set_new(removal->seen, name, json_true());
    json_auto_t *forwarded = forwarding_list(removal->dir->path, name);
    const bool has_disk = saved_machine_has_files(runtime_dir, name);
    if (has_disk || json_array_size(forwarded)) {
        fprintf(stderr, "note: skipped '%s' because %s. To remove it, run: ferry rm %s\n", name,
                has_disk ? "it has a disk" : "this host still forwards its traffic", name);
        return 0;
    }
    // It is not an error if the machine has just been started again, or was removed by another
    // process.
    if (saved_machine_remove_whole(removal->dir, runtime_dir, name, &err) == 0)
        output_name(name, "removed", removal->common->format);
    else if (err.code != EBUSY && err.code != EEXIST && err.code != ENOENT)
        fprintf(stderr, "ferry rm: %s\n", err.message);
    return 0;
}

// A machine from before the host's last boot has only its saved data.
static int remove_saved(const char *name, void *opaque)
{
    const struct removal *removal = opaque;
    return remove_if_dead(name, runtime_dir_may_run(removal->dir, name), opaque);
}

static int rm_all(const struct common_options *common, struct error *err)
{
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, common->runtime_dir, err);
    if (r)
        return r;
    json_auto_t *seen = json_object();
    struct removal removal = {.dir = &dir, .common = common, .seen = seen};
    r = saved_machine_list(common->runtime_dir, remove_saved, &removal, err);
    if (!r)
        r = runtime_dir_list(&dir, remove_if_dead, &removal, err);
    runtime_dir_close(&dir);
    return r;
}

static int rm_run(const struct subcommand *command, void *values, struct error *err)
{
    struct rm_options *o = values;
    struct common_options *common = &o->vm.common;
    o->stops |= o->force;
    if (o->all == (*common->arguments != NULL))
        return options_usage_error(command, "specify either machine names or --all");
    // `ferry rm --all --cluster DIR` must not remove the machines of this host.
    if (o->all &&
        options_check_form(command, common->given, "with --all, which only removes local machines",
                           "all yes wait format runtime-dir") != OPTIONS_GO)
        return STATUS_USAGE;
    return o->all ? rm_all(common, err) : command_run_on_machines(command, common);
}

static const struct machine_command rm_machines = {
    .need = NEED_NOTHING, .here = rm_here, .in_cluster = rm_in_cluster};
const struct subcommand command_rm = {
    .name = "rm",
    .arguments = "NAME... | --all",
    .summary = "Remove stopped machines and the disks they own",
    .details = "The machine's own disks are normally deleted without a prompt, and ferry lists "
               "what it deletes. Files that you attached with "
               "--disk are kept.",
    .examples = "# Remove a stopped machine\n"
                "ferry rm web\n"
                "# Remove all stopped machines that own no disks\n"
                "ferry rm --all\n",
    .options = options,
    OPTION_VALUES(struct rm_options),
    .machines = &rm_machines,
    .act = rm_run,
};

const struct subcommand vm_delete = {
    .name = "vm delete",
    .arguments = "NAME...",
    .summary = "Stop and remove machines, like `ferry rm --force`",
    .details = "ferry deletes the machine's snapshots and any disks created with --image or --disk "
               "POOL:SIZE, and lists what it deletes. Disks that you attached by name, detached "
               "disks and diverged copies are kept; see `ferry disk ls --cluster`.",
    .examples = "# Remove a machine but keep its disks\n"
                "ferry vm delete web --keep-disks\n",
    .options = options,
    OPTION_VALUES(struct rm_options, .stops = true),
    .machines = &rm_machines,
    .act = rm_run,
};
