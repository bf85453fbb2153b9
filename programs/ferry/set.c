// ferry set: changes a saved machine, at once where that is possible, or else at its next start
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "host/disks/disk_files.h"
#include "host/disks/inventory.h"
#include "host/machines/device_calls.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_files.h"
#include "host/machines/machine_trial.h"
#include "host/machines/run_record.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshots.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/options/cpu_options.h"
#include "programs/ferry/options/set_options.h"
#include "programs/ferry/start.h"
#include "programs/ferry/text/other_names.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_slots.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/machine.h"

enum { UNCHANGED = -1 };

// One call of the command.
struct change {
    const struct set_options *set;
    int restart; // enum restart_policy, or UNCHANGED
    unsigned restart_limit;
    struct machine_config config;  // the saved description with the changes
    struct machine_config before;  // the description without the changes
    const struct runtime_dir *dir; // of this host
    struct control_client *client; // NULL: the machine doesn't run
    // The running machine, in which `ferry device` may have added and removed devices.
    struct machine_offer live;
    struct machine_config live_config; // empty if this host can't tell its files
    unsigned kept_disks;       // one bit for each of `added` that the running machine has already
    unsigned removed, plugged; // devices removed from and added to the running machine so far
    unsigned new_disks;        // one bit for each of `added` whose image was created
    uint64_t old_sizes[MACHINE_DISKS_LIMIT]; // for disks that get enlarged; else 0
    json_t *report;
    const char *name;
};

// ---- options ----

// Also accepts "never", which is the cluster's word for "no".
static int set_read_restart(const char *text, int *restart, unsigned *limit, struct error *err)
{
    enum restart_policy policy;
    int r =
        machine_config_parse_restart(strcmp(text, "never") == 0 ? "no" : text, &policy, limit, err);
    if (!r)
        *restart = (int)policy;
    return r;
}

static int cli_set_restart(void *values, const char *text, struct error *err)
{
    int restart;
    unsigned limit;
    ((struct set_options *)values)->restart = text;
    return set_read_restart(text, &restart, &limit, err);
}

static const struct option_spec options[] = {
    OPTIONS_DESCRIPTION(struct set_options, added, options, cpu_time, set_options_add_net),
    CALL_OPTION("unpublish", "[ADDRESS:]PORT[/udp]", set_options_close_port,
                "stop forwarding this port of the host; can be repeated"),
    CALL_OPTION("remove", "WHAT", set_options_add_removal,
                "remove a disk or a network card, such as disk1 (see `ferry inspect`), a shared "
                "folder, or what an option has added, such as vsock or balloon; can be repeated"),
    CALL_OPTION("restart", "no|on-failure[:N]|always|unless-stopped|on-boot", cli_set_restart,
                "the restart policy, as for `ferry run`; no applies at once, and others from the "
                "next start on. In a cluster: "
                "always, on-failure or never, at once",
                .choices = machine_restart_names),
    OPTIONS_PLACEMENT(struct set_options, placement),
    FLAG_OPTION("any-host", struct set_options, any_host,
                "let the machine run on any host: the opposite of --host",
                .scope = OPTION_IN_CLUSTER),
    FLAG_OPTION("no-rules", struct set_options, no_rules,
                "first remove all of the machine's placement rules", .scope = OPTION_IN_CLUSTER),
    OPTION_USE_ROOM(struct set_options, use_room),
    OPTIONS_COMMON,
    {0},
};

// ---- the description ----

static bool set_is_saved(const struct machine_config *config, const char *id)
{
    const int disk = disk_id_parse(id);
    return disk >= 0 ? machine_config_find_disk(config, (unsigned)disk) != NULL
                     : machine_config_find_net(config, (unsigned)net_id_parse(id)) != NULL;
}

static bool set_is_plugged(const struct change *change, const char *id)
{
    const struct guest_hardware *live = &change->live.hardware;
    for (unsigned i = 0; i < live->disk_count; i++)
        if ((int)live->disks[i].number == disk_id_parse(id))
            return true;
    for (unsigned i = 0; i < live->card_count; i++)
        if ((int)live->cards[i].number == net_id_parse(id))
            return true;
    return false;
}

// Whether the running machine has this device, and the command doesn't remove it.
static bool set_stays_plugged(const struct change *change, const char *kind, unsigned number)
{
    char id[DEVICE_ID_SIZE];
    device_id_format(kind, number, id);
    for (unsigned i = 0; i < change->set->removal_count; i++)
        if (strcmp(change->set->removals[i], id) == 0)
            return false;
    return set_is_plugged(change, id);
}

// Returns the running machine's disk that `disk` only makes permanent, or NULL.
static const struct disk_config *set_find_plugged_disk(const struct change *change,
                                                       const struct disk_config *disk)
{
    for (unsigned i = 0; i < change->live_config.disk_count; i++) {
        const struct disk_config *live = &change->live_config.disks[i];
        if (set_stays_plugged(change, "disk", live->number) &&
            !set_is_saved(&change->before, DISK_ID(live->number)) &&
            live->read_only == disk->read_only && inventory_is_same_file(live->path, disk->path))
            return live;
    }
    return NULL;
}

static bool set_is_free_disk(const struct change *change, const struct machine_config *config,
                             unsigned number)
{
    return !machine_config_find_disk(config, number) && !set_stays_plugged(change, "disk", number);
}

// Gives the new devices IDs that are also free in the running machine.
static void set_choose_ids(struct change *change, struct machine_config *config)
{
    const struct machine_config *added = &change->set->added;
    struct disk_config *disks = config->disks + config->disk_count - added->disk_count;
    struct net_config *nets = config->nets + config->net_count - added->net_count;
    change->kept_disks = 0;
    for (unsigned i = 0; i < added->disk_count; i++)
        disks[i].number = DEVICE_NUMBER_ANY;
    for (unsigned i = 0; i < added->disk_count; i++) {
        const struct disk_config *live = set_find_plugged_disk(change, &disks[i]);
        const int former = saved_machine_find_former_disk(change->set->common.runtime_dir,
                                                          change->name, disks[i].path);
        if (live && !machine_config_find_disk(config, live->number)) {
            change->kept_disks |= 1U << i;
            disks[i].number = live->number;
        } else if (former >= 0 && set_is_free_disk(change, config, (unsigned)former)) {
            disks[i].number = (unsigned)former;
        }
    }
    for (unsigned i = 0; i < added->disk_count; i++)
        for (unsigned number = 0; disks[i].number == DEVICE_NUMBER_ANY; number++)
            if (set_is_free_disk(change, config, number))
                disks[i].number = number;
    for (unsigned i = 0; i < added->net_count; i++)
        nets[i].number = DEVICE_NUMBER_ANY;
    for (unsigned i = 0; i < added->net_count; i++) {
        unsigned number = 0;
        while (machine_config_find_net(config, number) || set_stays_plugged(change, "net", number))
            number++;
        nets[i].number = number;
    }
}

// An ID can mean one disk in the running machine, and another one in its description.
static int set_check_removal(const struct change *change, const char *id, struct error *err)
{
    const int number = disk_id_parse(id);
    if (number < 0)
        return 0;
    const struct disk_config *now =
        machine_config_find_disk(&change->live_config, (unsigned)number);
    const struct disk_config *next = machine_config_find_disk(&change->before, (unsigned)number);
    if (!now || !next || inventory_is_same_file(now->path, next->path))
        return 0;
    return error_set(err, EINVAL,
                     "%s is '%s' now, but '%s' from the next start on: unplug it first (ferry "
                     "device remove %s %s)",
                     id, now->path, next->path, change->name, id);
}

static int set_edit(struct machine_config *config, void *opaque, struct error *err)
{
    struct change *change = opaque;
    struct set_options saved = *change->set; // without devices that only the running machine has
    saved.removal_count = 0;
    for (unsigned i = 0; i < change->set->removal_count; i++) {
        const char *id = change->set->removals[i];
        if (set_check_removal(change, id, err) != 0)
            return -err->code;
        if (set_is_saved(config, id) || !set_is_plugged(change, id))
            saved.removals[saved.removal_count++] = id;
    }
    int r = set_options_edit(&saved, config, err);
    if (!r)
        set_choose_ids(change, config);
    if (change->restart != UNCHANGED) {
        config->restart = (enum restart_policy)change->restart;
        config->restart_limit = change->restart_limit;
    }
    if (!r && config->restart != RESTART_NO && config->temporary)
        r = error_set(err, EINVAL, "the machine is temporary (--rm), so it can't start again");
    return r || !change->set->cpu_time
               ? r
               : cpu_settings_from_json(&config->cpu_time, change->set->cpu_time, err);
}

// ---- the running machine ----

// A balloon can take memory from the guest, but not give it more than it had at its start.
static int set_change_memory(struct change *change, struct error *err)
{
    const struct guest_hardware *live = &change->live.hardware;
    const uint64_t wanted = change->set->added.memory;
    const uint64_t possible = wanted < live->memory ? wanted : live->memory;
    json_auto_t *balloon = NULL;
    int r = 0;
    if (live->balloon)
        r = control_client_call(change->client, "balloon",
                                json_pack("{s:I}", "size", (json_int_t)possible), NULL, 0,
                                ACCESS_TIMEOUT_MS, &balloon, err);
    const bool now = possible == wanted && json_is_true(json_object_get(balloon, "driver"));
    if (!r)
        set_options_report_memory(change->set, change->report, change->name, now);
    return r;
}

// A disk or network of a description.
struct set_device {
    const struct machine_config *config;
    bool is_disk;
    unsigned index;
    char id[DEVICE_ID_SIZE];
};

static struct set_device set_device_at(const struct machine_config *config, bool is_disk,
                                       unsigned index)
{
    struct set_device device = {.config = config, .is_disk = is_disk, .index = index};
    snprintf(device.id, sizeof(device.id), "%s%u", is_disk ? "disk" : "net",
             is_disk ? config->disks[index].number : config->nets[index].number);
    return device;
}

static unsigned set_count_added(const struct change *change)
{
    return change->set->added.disk_count + change->set->added.net_count;
}

// The added devices are the last ones of their kind.
static struct set_device set_find_added(const struct change *change, unsigned i)
{
    const struct machine_config *config = &change->config;
    const unsigned disks = change->set->added.disk_count;
    return i < disks
               ? set_device_at(config, true, config->disk_count - disks + i)
               : set_device_at(config, false, config->net_count + i - set_count_added(change));
}

static int set_plug(struct control_client *client, struct set_device device, struct error *err)
{
    json_auto_t *result = NULL;
    return device.is_disk
               ? device_call_add_disk(client, device.config, device.index, true, false, &result,
                                      err)
               : device_call_add_net(client, device.config, device.index, true, &result, err);
}

// `i` is as for set_find_added().
static bool set_is_kept(const struct change *change, unsigned i)
{
    return i < change->set->added.disk_count && change->kept_disks >> i & 1;
}

// A disk that becomes permanent stays in its slot, unless the next start needs that.
static void set_keep_slots(struct change *change)
{
    for (unsigned i = 0; i < change->set->added.disk_count; i++) {
        if (!set_is_kept(change, i))
            continue;
        struct disk_config *disk = &change->config.disks[set_find_added(change, i).index];
        const unsigned slot = machine_config_find_disk(&change->live_config, disk->number)->slot;
        if (!(machine_slots_used(&change->config) >> slot & 1))
            disk->slot = slot;
    }
}

static int set_change_devices(struct change *change, struct error *err)
{
    for (; change->removed < change->set->removal_count; change->removed++) {
        const char *id = change->set->removals[change->removed];
        int r = set_is_plugged(change, id)
                    ? device_call_remove(change->client, id, false, DEVICE_REMOVE_NS, err)
                    : 0;
        if (r)
            return r;
    }
    if (set_count_added(change))
        device_choose_slots(change->client, &change->config, &change->before);
    set_keep_slots(change);
    for (; change->plugged < set_count_added(change); change->plugged++) {
        if (set_is_kept(change, change->plugged))
            continue;
        int r = set_plug(change->client, set_find_added(change, change->plugged), err);
        if (r)
            return r;
    }
    return 0;
}

// Restores the running machine's previous devices. Returns false if that fails.
static bool set_undo_devices(const struct change *change)
{
    const struct machine_config *before = &change->before;
    struct error ignored = {0};
    int r = 0;
    for (unsigned i = 0; i < change->plugged; i++) {
        struct set_device device = set_find_added(change, i);
        if (!set_is_kept(change, i))
            r |= device_call_remove(change->client, device.id, true, DEVICE_REMOVE_NS, &ignored);
    }
    for (unsigned i = 0; i < change->removed; i++)
        r |= !set_is_saved(before, change->set->removals[i]);
    for (unsigned i = 0; i < before->disk_count + before->net_count; i++) {
        bool is_disk = i < before->disk_count;
        struct set_device device =
            set_device_at(before, is_disk, is_disk ? i : i - before->disk_count);
        for (unsigned k = 0; k < change->removed; k++)
            if (strcmp(device.id, change->set->removals[k]) == 0 &&
                set_is_plugged(change, device.id))
                r |= set_plug(change->client, device, &ignored);
    }
    return r == 0;
}

static void set_report_devices(const struct change *change)
{
    for (unsigned i = 0; i < change->set->removal_count; i++)
        set_options_report(change->set, change->report, change->name, change->client,
                           "%.10s removed", change->set->removals[i]);
    for (unsigned i = 0; i < set_count_added(change); i++) {
        struct set_device device = set_find_added(change, i);
        set_options_report(change->set, change->report, change->name,
                           change->client && !set_is_kept(change, i), "%s added", device.id);
    }
}

// Applies the changes that a running machine supports. The rest waits for the next start.
static int set_apply(struct change *change, struct error *err)
{
    const struct set_options *o = change->set;
    int r = set_options_have(o, "memory") ? set_change_memory(change, err) : 0;
    if (!r)
        set_options_report_hardware(o, change->report, change->name);
    if (!r && change->restart != UNCHANGED)
        set_options_report(o, change->report, change->name,
                           change->client && change->restart == RESTART_NO, "restart %s",
                           machine_restart_names[change->restart]);
    if (!r && o->cpu_time)
        set_options_report(o, change->report, change->name, change->client, "CPU time");
    set_report_devices(change);
    return r;
}

// ---- the command ----

static int set_check_files(const struct set_options *o, struct error *err)
{
    const char *const images[] = {o->added.kernel, o->added.initrd};
    for (size_t i = 0; i < sizeof(images) / sizeof(images[0]); i++)
        if (images[i] && access(images[i], R_OK) != 0)
            return error_set_errno(err, errno, "reading '%s'", images[i]);
    int r = machine_files_check_devices(&o->added, err);
    return r ? r : machine_files_check_devices(&o->cards, err);
}

// A guest's seed only has the folders of its first boot.
static void set_note_mounts(const struct change *change)
{
    for (unsigned i = 0; i < change->config.share_count; i++) {
        const struct share_config *share = &change->config.shares[i];
        bool is_new = true;
        for (unsigned k = 0; k < change->before.share_count; k++)
            is_new = is_new && strcmp(change->before.shares[k].tag, share->tag) != 0;
        if (is_new)
            fprintf(stderr,
                    "note: ferry mounts '%s' before the machine's command, and for `ferry wait "
                    "--ready`. To have it at each boot, add this line to the guest's /etc/fstab: "
                    "%s %s virtiofs nofail 0 0\n",
                    share->path, share->tag, share->mount);
    }
}

// Connects to the machine if it runs, and asks for its devices.
static int set_connect(struct change *change, struct error *err)
{
    struct unknown_devices unknown = {0};
    if (!runtime_dir_may_run(change->dir, change->name))
        return 0;
    int r =
        machine_client_connect(change->dir, change->name, ACCESS_TIMEOUT_MS, &change->client, err);
    if (!r && machine_client_is_migrating(change->client))
        r = error_set(
            err, EBUSY,
            "the machine is migrating, and the change would stay behind: make it afterwards");
    const bool changes_devices = change->set->removal_count || set_count_added(change);
    if (!r && (changes_devices || set_options_have(change->set, "memory")))
        r = running_machine_ask(change->client, &change->live, err);
    if (!r && changes_devices &&
        running_machine_describe(change->client, change->set->common.runtime_dir, change->name,
                                 &change->live_config, &unknown, &(struct error){0}) != 0) {
        machine_config_free(&change->live_config);
        change->live_config = (struct machine_config){0};
    }
    return r;
}

// A running guest may still have a folder that the description no longer lists.
static int set_resolve_paths(const struct change *change, struct set_options *o, struct error *err)
{
    int r = change->client ? device_resolve_paths(change->client, &o->added, false, err) : 0;
    if (!r)
        r = host_path_resolve_machine(&o->added, &change->before, err);
    if (!r)
        r = host_path_resolve_machine(&o->cards, NULL, err);
    if (!r)
        host_path_warn_of_shares(&o->added, o->common.runtime_dir);
    return r;
}

// Tries the changes on a copy of the description, before a disk is created or enlarged.
static int set_check(struct change *change, struct set_options *o, struct error *err)
{
    const char *runtime_dir = change->set->common.runtime_dir;
    struct machine_config trial;
    if (machine_config_init(&trial) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = saved_machine_read(runtime_dir, change->name, &change->before, err);
    if (!r)
        r = saved_machine_read(runtime_dir, change->name, &trial, err);
    if (!r)
        r = set_connect(change, err);
    if (!r)
        r = set_resolve_paths(change, o, err);
    if (!r)
        r = set_edit(&trial, change, err);
    if (!r && set_count_added(change))
        r = host_path_check_neighbours(&trial, o->common.runtime_dir, err)
                ?: host_path_admit_shares(&trial, err);
    if (!r)
        r = machine_config_check(&trial, err);
    machine_config_free(&trial);
    if (!r)
        r = set_check_files(change->set, err);
    return r ? error_prefix(err, "'%s'", change->name) : 0;
}

// A guest that has seen the new size may rely on it.
static void set_undo_growth(const struct change *change)
{
    for (unsigned i = change->plugged; i < change->set->added.disk_count; i++)
        if (change->old_sizes[i])
            disk_files_undo_growth(change->set->added.disks[i].path, change->old_sizes[i]);
}

static int set_create_disks(struct change *change, struct machine_config *added, struct error *err)
{
    for (unsigned i = 0; i < added->disk_count; i++) {
        uint64_t size = disk_stamp_read(added->disks[i].path).size;
        const struct disk_config *live = set_find_plugged_disk(change, &added->disks[i]);
        if (live) // snapshots know the disk by its UUID
            added->disks[i].identity = live->identity;
        change->old_sizes[i] = size < added->disks[i].size ? size : 0;
    }
    int created = device_create_disks(change->set->common.runtime_dir, added, err);
    if (created < 0)
        set_undo_growth(change);
    return created;
}

// The description is saved only if the running machine has accepted the new devices and the
// new CPU time settings.
static int set_edit_with_devices(struct machine_config *config, void *opaque, struct error *err)
{
    struct change *change = opaque;
    int r = set_edit(config, change, err);
    if (!r && change->client)
        r = set_change_devices(change, err);
    if (!r && change->client && change->set->cpu_time)
        r = machine_client_cpu(change->dir, change->client, change->set->cpu_time, NULL, err);
    return r ? r : device_record_disks(change->set->common.runtime_dir, &change->set->added, err);
}

static int set_change_machine(struct change *change, struct error *err)
{
    const struct snapshot_home *home = SNAPSHOTS_OF(change->set->common.runtime_dir, change->name);
    // Completing an interrupted restore later would undo this change.
    if (snapshot_restore_recover(home, err) != 0 ||
        (change->set->added.disk_count && snapshot_identify_removed_disks(home, err) != 0) ||
        saved_machine_edit(change->set->common.runtime_dir, change->name, &change->config,
                           set_edit_with_devices, change, err) != 0) {
        bool is_undone = set_undo_devices(change);
        machine_files_undo_disks(&change->set->added, change->new_disks);
        set_undo_growth(change);
        return error_prefix(
            err, "'%s'%s", change->name,
            is_undone
                ? ""
                : " keeps some of the device changes until it ends (see `ferry device list`)");
    }
    return set_apply(change, err)
               ? error_prefix(
                     err,
                     "the change of '%s' is saved for its next start, but could not be applied now",
                     change->name)
               : 0;
}

// Only warns, because the user may remove the obstacle before the next start.
static void set_try_next_start(const struct change *change)
{
    auto_config struct machine_config running = {0};
    struct machine_trial trial = {.runtime_dir = change->set->common.runtime_dir,
                                  .config = &change->config};
    struct error why = {0};
    if (change->client)
        trial.predecessor = run_record_describe_running(change->dir, change->name, &running)
                                ? &running
                                : &change->config;
    if (machine_trial_run(&trial, &why) != 0)
        fprintf(stderr, "warning: the change is saved, but '%s' couldn't start now: %s\n",
                change->name, why.message);
}

static int set_one(const struct runtime_dir *dir, const char *name, void *opaque, struct error *err)
{
    struct set_options *o = opaque;
    struct change change = {.set = o, .restart = UNCHANGED, .dir = dir, .name = name};
    struct cpu_model model;
    if (cpu_model_parse(o->added.cpu_model, &model, err) || cpu_model_check_resolved(&model, err))
        return -err->code;
    int r = machine_config_init(&change.config) != 0 || machine_config_init(&change.before) != 0
                ? error_set(err, ENOMEM, "out of memory")
                : 0;
    if (!r && o->restart)
        r = set_read_restart(o->restart, &change.restart, &change.restart_limit, err);
    if (!r)
        r = machine_config_add_macs(&o->added, err);
    if (!r)
        r = set_check(&change, o, err);
    snprintf(o->added.name, sizeof(o->added.name), "%s", name);
    int created = r ? r : set_create_disks(&change, &o->added, err);
    r = created < 0 ? created : 0;
    if (!r) {
        change.new_disks = (unsigned)created;
        change.report = json_array();
        r = set_change_machine(&change, err);
        if (o->common.format == OUTPUT_JSON)
            output_json(change.report);
        json_decref(change.report);
        if (!r)
            set_note_mounts(&change);
        if (!r)
            set_try_next_start(&change);
        if (!r && change.restart != UNCHANGED)
            start_note_boot((enum restart_policy)change.restart);
    }
    control_client_close(change.client);
    machine_offer_free(&change.live);
    machine_config_free(&change.live_config);
    machine_config_free(&change.before);
    machine_config_free(&change.config);
    return r;
}

static int set_in_cluster(const char *name, void *opaque, struct error *err)
{
    return vm_set(opaque, name, err);
}

static int set_run(const struct subcommand *command, int argc, char **argv)
{
    struct set_options o = {.command = command};
    char **names;
    if (machine_config_init(&o.added) != 0)
        return STATUS_FAILED;
    int status = options_parse_given(command, argc, argv, &o, &names, o.common.given);
    if (status == OPTIONS_GO && set_options_are_empty(&o) && !o.restart && !set_options_rule(&o))
        status = options_usage_error(command, "nothing to change: give an option");

    if (status == OPTIONS_GO)
        status = machine_access_each(command, &o.common, names, set_one, set_in_cluster, &o);
    json_decref(o.cpu_time);
    json_decref(o.placement.constraints);
    machine_config_free(&o.added);
    machine_config_free(&o.cards);
    return status;
}

#define FIRST_BOOT "only the first boot of a machine uses it"

// The options of `ferry run` that a machine doesn't keep.
static const struct option_hint set_hints[] = {
    {"--name", "a machine keeps its name: `ferry clone` makes one with another name"},
    {"--disk-size", "use `ferry device resize NAME disk0 SIZE` while the machine runs"},
    {"--disk-cache", "a disk keeps the cache mode with which it was attached"},
    {"--user", FIRST_BOOT},
    {"--ssh-key", FIRST_BOOT},
    {"--user-data", FIRST_BOOT},
    {"--rm", "use `ferry rm` when the machine has ended"},
    {0},
};

const struct subcommand command_set = {
    .name = "set",
    .hints = set_hints,
    .more_hints = other_machine_options,
    .arguments = "NAME",
    .summary = "changes a machine, at once or at its next start",
    .details = "Only the given settings change, and the defaults in parentheses are those of "
               "`ferry run`. New and\n"
               "removed disks and cards, CPU time, and less memory with a balloon apply at once. "
               "All else waits\n"
               "for the next start, which `ferry inspect --next` shows. --net net0=KIND,... "
               "connects an existing\n"
               "card to something else, and keeps its MAC address. Placement rules apply at once, "
               "and replace\n"
               "those of the same option. A running machine isn't migrated.",
    .examples = "ferry set web --memory 4G --cpus 2\n"
                "ferry set web -p 8080:80 --share ~/site:/srv\n"
                "ferry set web --restart always\n",
    .options = options,
    .run = set_run,
};
