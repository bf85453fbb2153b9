// ferry set: saves changes to a machine's configuration, and applies them immediately if possible.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/files/whole_file.h"
#include "base/process/janitor.h"
#include "base/text/message.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"
#include "host/disks/inventory.h"
#include "host/machines/device_calls.h"
#include "host/machines/disk_growth.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_files.h"
#include "host/machines/machine_trial.h"
#include "host/machines/run_record.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "host/snapshots/snapshots.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/options/set_options.h"
#include "programs/ferry/report/set_report.h"
#include "programs/ferry/set_size.h"
#include "programs/ferry/start.h"
#include "programs/ferry/text/other_names.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/machine_slots.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/machine.h"
#include "vmm/machine_hotplug.h"

enum { UNCHANGED = -1 };

// One call of the command.
struct change {
    const struct set_options *set;
    int restart; // enum restart_policy, or UNCHANGED
    unsigned restart_limit;
    struct machine_config config;  // the saved configuration with the changes
    struct machine_config before;  // the configuration without the changes
    const struct runtime_dir *dir; // of this host
    struct control_client *client; // NULL: the machine doesn't run
    // The running machine, whose devices libvirt or the control socket may have changed.
    struct machine_offer live;
    struct machine_config live_config; // empty if the machine is stopped
    bool is_unnamed;           // there is no saved configuration, so `before` is the live one
    const char *unreleased;    // a device that the guest hasn't released yet, or NULL
    bool is_accepted;          // only saving `config` remains
    unsigned edited;           // how many of `edits` were sent to the running machine
    unsigned kept_disks;       // one bit for each of `added` that the running machine has already
    unsigned removed, plugged; // devices removed from and added to the running machine so far
    unsigned new_disks;        // one bit for each of `added` whose image was created
    uint64_t old_sizes[MACHINE_DISKS_LIMIT]; // for disks that will grow; else 0
    int janitors[SET_REMOVALS_LIMIT];        // each saves one removal if this process is killed
    struct live_resize resize;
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
    OPTIONS_CONFIG(struct set_options, added, options, cpu_time, set_options_add_disk,
                   set_options_add_net),
    OPTIONS_MACHINE_SPECIAL_WITH(
        struct set_options, added,
        ". With --remove, unplug the disk or NIC without asking the guest; unwritten data is lost. "
        "With --replica, discard a replica that may be a disk's only copy"),
    CALL_OPTION("disk-size", "[+]SIZE", set_options_grow_root,
                "Grow the root disk (disk0) to SIZE, or by +SIZE"),
    CALL_OPTION("unpublish", "[ADDRESS:]PORT[/udp]", set_options_close_port,
                "Stop forwarding a host port (repeatable)"),
    CALL_OPTION("remove", "ID", set_options_add_removal,
                "Remove a disk or NIC by ID (see `ferry info`), a shared folder by path, or a "
                "setting such as vsock or balloon. Disk files are kept (repeatable)"),
    TIMEOUT_OPTION("timeout", "TIME", struct set_options, timeout_ns,
                   "How long to wait for the guest to resize or to release a device; at most 60s "
                   "in a cluster (default: 30s)"),
    CALL_OPTION("restart", "no|on-failure[:N]|always|unless-stopped|on-boot", cli_set_restart,
                "Restart policy; 'no' takes effect immediately, others at the next start. Clusters "
                "support no, always and on-failure, and apply them immediately",
                .choices = machine_restart_names),
    OPTIONS_PLACEMENT(struct set_options, placement),
    FLAG_OPTION("any-host", struct set_options, any_host,
                "Allow the machine to run on any host (undoes --host)", .scope = OPTION_IN_CLUSTER),
    FLAG_OPTION("no-rules", struct set_options, no_rules,
                "Clear the existing placement rules first", .scope = OPTION_IN_CLUSTER),
    OPTION_USE_SPARE(struct set_options, use_spare_capacity),
    OPTIONS_COMMON,
    {0},
};

// ---- the configuration ----

static const struct machine_config *set_running(const struct change *change)
{
    return change->client ? &change->live_config : NULL;
}

static bool set_is_plugged(const struct change *change, const char *id)
{
    return machine_config_has_device(&change->live_config, id);
}

// Whether the device was in `before`, possibly under another ID.
static bool set_is_known(const struct change *change, const char *id)
{
    char saved_id[DEVICE_ID_SIZE] = "";
    device_id_find_saved(&change->before, set_running(change), id, saved_id, &(struct error){0});
    return *saved_id;
}

// Whether the running machine has this device, and the command doesn't remove it.
static bool set_stays_plugged(const struct change *change, const char *id)
{
    return set_is_plugged(change, id) && !set_options_remove(change->set, id);
}

// Returns the running machine's disk that `disk` only makes permanent, or NULL.
static const struct disk_config *set_find_plugged_disk(const struct change *change,
                                                       const struct disk_config *disk)
{
    for (unsigned i = 0; i < change->live_config.disk_count; i++) {
        const struct disk_config *live = &change->live_config.disks[i];
        if (set_stays_plugged(change, DISK_ID(live->number)) &&
            !set_is_known(change, DISK_ID(live->number)) && live->read_only == disk->read_only &&
            inventory_is_same_file(live->path, disk->path))
            return live;
    }
    return NULL;
}

static bool set_is_free_disk(const struct change *change, const struct machine_config *config,
                             unsigned number)
{
    return !machine_config_find_disk(config, number) && !set_stays_plugged(change, DISK_ID(number));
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
        if (live)
            change->kept_disks |= 1U << i;
        if (live && !machine_config_find_disk(config, live->number))
            disks[i].number = live->number;
        else if (former >= 0 && set_is_free_disk(change, config, (unsigned)former))
            disks[i].number = (unsigned)former;
    }
    for (unsigned i = 0; i < added->disk_count; i++)
        for (unsigned number = 0; disks[i].number == DEVICE_NUMBER_ANY; number++)
            if (set_is_free_disk(change, config, number))
                disks[i].number = number;
    for (unsigned i = 0; i < added->net_count; i++)
        nets[i].number = DEVICE_NUMBER_ANY;
    for (unsigned i = 0; i < added->net_count; i++) {
        unsigned number = 0;
        while (machine_config_find_net(config, number) || set_stays_plugged(change, NET_ID(number)))
            number++;
        nets[i].number = number;
    }
}

static int set_edit(struct machine_config *config, void *opaque, struct error *err)
{
    struct change *change = opaque;
    int r = set_options_edit(change->set, set_running(change), config, err);
    for (unsigned i = 0; i < change->set->edit_count && !r; i++)
        if (strstr(change->set->edits[i].deferred, "backing="))
            r = host_path_resolve_machine(config, NULL, err);
    if (!r)
        set_choose_ids(change, config);
    if (change->restart != UNCHANGED) {
        config->restart = (enum restart_policy)change->restart;
        config->restart_limit = change->restart_limit;
    }
    if (!r && config->restart != RESTART_NO && config->temporary)
        r = error_set(err, EINVAL, "temporary machines (--rm) can't have a restart policy");
    return r || !change->set->cpu_time
               ? r
               : cpu_settings_from_json(&config->cpu_time, change->set->cpu_time, err);
}

// ---- the running machine ----

// Returns the effect of a change that a running machine can apply. `id` is the existing device
// that it concerns, or NULL.
static enum set_effect set_effect_of(const struct change *change, const char *id)
{
    if (!change->client || (id && !set_is_plugged(change, id)))
        return SET_AT_NEXT_START;
    return change->is_unnamed || (id && !set_is_known(change, id)) ? SET_NOW_UNSAVED : SET_NOW;
}

// A disk or network of a configuration.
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
    return device.is_disk ? device_call_add_disk(client, device.config, device.index, false, err)
                          : device_call_add_net(client, device.config, device.index, err);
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
        const struct disk_config *live = set_find_plugged_disk(change, disk);
        if (live && !(machine_slots_used(&change->config) >> live->slot & 1))
            disk->slot = live->slot;
    }
}

static int set_edit_unreleased(struct machine_config *config, void *opaque, struct error *err)
{
    const struct change *change = opaque;
    return set_options_remove_device(change->unreleased, &change->live_config, config, err);
}

// An eject request can't be withdrawn, so it's saved even if the command times out or is killed.
static int set_save_unreleased(const void *opaque)
{
    const struct change *change = opaque;
    auto_config struct machine_config saved = {0};
    return saved_machine_edit(change->set->common.runtime_dir, change->name, &saved,
                              set_edit_unreleased, (void *)change, &(struct error){0});
}

static int set_change_devices(struct change *change, struct error *err)
{
    const struct set_options *o = change->set;
    while (change->edited < o->edit_count) {
        const struct device_edit *edit = &o->edits[change->edited++];
        if (set_is_plugged(change, edit->id) &&
            device_call_edit(change->client, &change->live_config, edit, err) != 0)
            return -err->code;
    }
    for (; change->removed < o->removal_count; change->removed++) {
        const char *id = o->removals[change->removed];
        if (!set_is_plugged(change, id))
            continue;
        change->unreleased = id;
        change->janitors[change->removed] = janitor_start(set_save_unreleased, change);
        int r = device_call_remove(change->client, id, o->forces_removal, o->timeout_ns, err);
        if (r != -ETIMEDOUT)
            change->unreleased = NULL;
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

static int set_undo_edit(const struct change *change, struct device_edit edit, struct error *err)
{
    const struct disk_config *disk = machine_config_find_disk_id(&change->live_config, edit.id);
    const struct net_config *net = machine_config_find_net_id(&change->live_config, edit.id);
    if (!disk && !net)
        return 0;
    json_auto_t *limits = machine_limits_to_json(disk ? &disk->limits : &net->limits);
    if (edit.limits)
        edit.limits = limits;
    if (net) {
        edit.link_down = net->link_down;
        edit.ports = net->rules;
        edit.sets_ports &= net->kind == NET_NAMED;
    }
    return device_call_edit(change->client, &change->live_config, &edit, err);
}

static int set_undo_removal(const struct change *change, const char *id, struct error *err)
{
    const struct machine_config *live = &change->live_config;
    const struct disk_config *disk = machine_config_find_disk_id(live, id);
    const struct net_config *net = machine_config_find_net_id(live, id);
    if (!disk && !net)
        return 0;
    if (!set_is_known(change, id))
        return -ENODEV; // only the client that added it can reopen it
    const ptrdiff_t index = disk ? disk - live->disks : net - live->nets;
    return set_plug(change->client, set_device_at(live, disk, (unsigned)index), err);
}

// Restores the running machine's previous devices. Returns false if that fails.
static bool set_undo_devices(const struct change *change)
{
    struct error ignored = {0};
    int r = 0;
    for (unsigned i = 0; i < change->plugged; i++) {
        struct set_device device = set_find_added(change, i);
        if (!set_is_kept(change, i))
            r |= device_call_remove(change->client, device.id, true, DEVICE_REMOVE_NS, &ignored);
    }
    for (unsigned i = 0; i < change->removed; i++)
        r |= set_undo_removal(change, change->set->removals[i], &ignored);
    for (unsigned i = 0; i < change->edited; i++)
        r |= set_undo_edit(change, change->set->edits[i], &ignored);
    return r == 0;
}

static void set_report_devices(const struct change *change)
{
    const struct set_options *o = change->set;
    unsigned position = 0;
    for (unsigned i = 0; i < change->live_config.disk_count; i++)
        position += set_stays_plugged(change, DISK_ID(change->live_config.disks[i].number));
    for (const struct device_edit *edit = o->edits; edit < o->edits + o->edit_count; edit++)
        set_report_edit(change->report, set_effect_of(change, edit->id), edit);
    for (unsigned i = 0; i < o->removal_count; i++)
        set_report_add(change->report, set_effect_of(change, o->removals[i]), o->removals[i],
                       "removed");
    for (unsigned i = 0; i < set_count_added(change); i++) {
        const struct set_device device = set_find_added(change, i);
        const enum set_effect effect =
            set_is_kept(change, i) ? SET_AT_NEXT_START : set_effect_of(change, NULL);
        if (device.is_disk && effect != SET_AT_NEXT_START)
            set_report_plugged_disk(change->report, effect, &change->config.disks[device.index],
                                    &change->config, position++);
        else
            set_report_add(change->report, effect, device.id, "added");
        if (device.is_disk && change->new_disks >> i & 1)
            json_object_set_new(json_array_get(change->report, json_array_size(change->report) - 1),
                                "created_file", json_string(o->added.disks[i].path));
    }
}

// ---- disk sizes ----

// Works out a disk's new size in bytes, and fails if the disk can't grow to it.
static int set_choose_size(const struct change *change, const struct device_edit *edit,
                           uint64_t *size, struct error *err)
{
    const struct disk_config *live = machine_config_find_disk_id(&change->live_config, edit->id);
    const struct disk_config *saved = machine_config_find_disk_id(&change->before, edit->id);
    uint64_t current;
    *size = 0;
    if (edit->resize != RESIZE_TO && edit->resize != RESIZE_BY)
        return 0;
    int r = live ? device_call_measure(change->client, edit->id, &current, err)
                 : disk_growth_measure(saved, &current, err);
    if (r)
        return r;
    *size = edit->resize == RESIZE_BY ? current + edit->size : edit->size;
    // A 0.4.0 process would grow an overlay beyond its map's limit, which makes it unreadable.
    if (live && live->base && block_overlay_check(live->path, *size, err) != 0)
        return -err->code;
    // Only a running machine's process can tell whether its descriptor is a regular file.
    return live ? machine_check_disk_growth(live, true, current, *size, err)
                : disk_growth_check(change->set->common.runtime_dir, saved, *size, err);
}

static int set_resize(struct change *change, const struct device_edit *edit, struct error *err)
{
    const struct disk_config *live = machine_config_find_disk_id(&change->live_config, edit->id);
    const struct disk_config *saved = machine_config_find_disk_id(&change->before, edit->id);
    uint64_t size;
    int r = set_choose_size(change, edit, &size, err);
    if (!r)
        r = live ? device_call_resize(change->client, live, size, &size, err)
                 : disk_growth_apply(change->set->common.runtime_dir, saved, size, err);
    if (r)
        return error_prefix(err, "cannot resize %s of '%s'", edit->id, change->name);
    set_report_size(change->report, live ? set_effect_of(change, edit->id) : SET_NOW, edit->id,
                    size);
    return 0;
}

// Reports what was saved, and makes the remaining changes. Disks grow last, because that can't be
// undone.
static int set_apply(struct change *change, struct error *err)
{
    const struct set_options *o = change->set;
    struct error size_error = {0}; // doesn't prevent the other changes
    json_auto_t *outcome = NULL;
    int r = 0, resized = change->client ? set_size_apply(o, change->client, &change->resize,
                                                         &outcome, &size_error)
                                        : 0;
    if (resized)
        error_prefix(&size_error, "cannot resize '%s' live%s", change->name,
                     change->is_unnamed ? "" : " (the new size was saved)");
    else
        resized = set_size_report(o, change->name, outcome, set_effect_of(change, NULL),
                                  change->report, &size_error);
    set_options_report_deferred(o, change->report);
    if (change->restart != UNCHANGED)
        set_report_add(change->report,
                       change->restart == RESTART_NO ? set_effect_of(change, NULL)
                                                     : SET_AT_NEXT_START,
                       NULL, "restart %s", machine_restart_names[change->restart]);
    if (o->cpu_time)
        set_report_add(change->report, set_effect_of(change, NULL), NULL, "CPU settings changed");
    set_report_devices(change);
    for (unsigned i = 0; i < o->edit_count && !r; i++)
        if (o->edits[i].resize)
            r = set_resize(change, &o->edits[i], err);
    if (!r && resized)
        *err = size_error;
    return r ? r : resized;
}

// ---- the command ----

static int set_check_files(const struct set_options *o, struct error *err)
{
    const char *const images[] = {o->added.kernel, o->added.initrd};
    for (size_t i = 0; i < sizeof(images) / sizeof(images[0]); i++)
        if (images[i] && access(images[i], R_OK) != 0)
            return error_set_errno(err, errno, "cannot read '%s'", images[i]);
    int r = machine_files_check_devices(&o->added, err);
    return r ? r : machine_files_check_devices(&o->nics, err);
}

// Other clients of the control socket can add devices of which this host has no record. These
// placeholders let the user address them by ID, and never match a saved device.
static int set_add_unrecorded(struct change *change, struct error *err)
{
    const struct guest_hardware *seen = &change->live.hardware;
    struct machine_config *live = &change->live_config;
    int r = 0;
    for (unsigned i = 0; i < seen->disk_count && !r; i++) {
        struct disk_config disk = {.path = (char *)""};
        guest_disk_apply(&seen->disks[i], &disk);
        if (!machine_config_find_disk(live, disk.number))
            r = machine_config_append_disk(live, &disk, disk.number, err);
    }
    for (unsigned i = 0; i < seen->nic_count && !r; i++) {
        struct net_config net = {.kind = NET_USER};
        guest_nic_apply(&seen->nics[i], &net);
        struct net_config *recorded = machine_config_find_net(live, net.number);
        if (recorded) // it may have replaced the recorded NIC
            memcpy(recorded->mac, net.mac, sizeof(net.mac));
        else
            r = machine_config_append_net(live, &net, net.number, err);
    }
    return r;
}

static int set_connect(struct change *change, struct error *err)
{
    struct unknown_devices unknown = {0};
    int r =
        machine_client_connect(change->dir, change->name, ACCESS_TIMEOUT_MS, &change->client, err);
    if (!r)
        r = running_machine_ask(change->client, &change->live, err);
    return r ? r
             : running_machine_describe(change->client, change->set->common.runtime_dir,
                                        change->name, &change->live_config, &unknown, err);
}

// Reads the saved configuration, and connects to the machine if it's running.
static int set_load(struct change *change, struct error *err)
{
    const char *runtime_dir = change->set->common.runtime_dir;
    int r = runtime_dir_may_run(change->dir, change->name) ? set_connect(change, err) : 0;
    if (r)
        return r;
    change->is_unnamed = change->client && !saved_machine_exists(runtime_dir, change->name);
    r = change->is_unnamed ? machine_config_copy(&change->before, &change->live_config, err)
                           : saved_machine_read(runtime_dir, change->name, &change->before, err);
    return r ? r : set_add_unrecorded(change, err);
}

// An unnamed machine has no next start, so every change must be possible now.
static int set_refuse_deferred(const struct change *change, struct error *err)
{
    const struct set_options *o = change->set;
    json_auto_t *deferred = json_array();
    set_options_report_deferred(o, deferred);
    if (o->restart)
        set_report_add(deferred, SET_AT_NEXT_START, NULL, "restart policy");
    if (!json_array_size(deferred))
        return 0;
    return error_set(err, ENOTSUP, SET_NEEDS_RESTART,
                     output_text_of(json_array_get(deferred, 0), "change"));
}

// A running guest may still have a folder that the configuration no longer lists.
static int set_resolve_paths(const struct change *change, struct set_options *o, struct error *err)
{
    int r = change->client ? device_resolve_paths(change->client, &o->added, false, err) : 0;
    if (!r)
        r = host_path_resolve_machine(&o->added, &change->before, err);
    if (!r)
        r = host_path_resolve_machine(&o->nics, NULL, err);
    if (!r)
        host_path_warn_of_shares(&o->added, o->common.runtime_dir);
    return r;
}

// Tries the changes on a copy of the configuration, before a disk is created or grown.
static int set_check(struct change *change, struct set_options *o, struct error *err)
{
    auto_config struct machine_config trial = {0};
    uint64_t size;
    int r = set_load(change, err);
    if (!r && change->is_unnamed)
        r = set_refuse_deferred(change, err);
    for (unsigned i = 0; i < o->removal_count && !change->client && !r; i++)
        if (disk_id_parse(o->removals[i]) >= 0)
            r = saved_memory_admit_disk_change(o->common.runtime_dir, change->name, err);
    if (!r)
        r = machine_config_copy(&trial, &change->before, err);
    if (!r)
        r = set_resolve_paths(change, o, err);
    if (!r)
        r = set_edit(&trial, change, err);
    if (!r && set_count_added(change))
        r = host_path_check_neighbours(&trial, o->common.runtime_dir, err)
                ?: host_path_admit_shares(&trial, err);
    if (!r)
        r = machine_config_check(&trial, err);
    change->resize = (struct live_resize){.name = change->name, .dir = change->dir};
    if (!r && change->client)
        r = set_size_plan(o, change->client, change->is_unnamed, &change->resize, err);
    if (!r)
        r = set_check_files(change->set, err);
    for (unsigned i = 0; i < o->edit_count && !r; i++)
        r = set_choose_size(change, &o->edits[i], &size, err);
    return r ? -err->code : 0;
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

// The configuration is saved only if the running machine has accepted the new devices and the
// new CPU time settings.
static int set_edit_with_devices(struct machine_config *config, void *opaque, struct error *err)
{
    struct change *change = opaque;
    int r = set_edit(config, change, err);
    config->memory = change->resize.memory.wanted ?: config->memory;
    if (!r && change->client)
        r = set_change_devices(change, err);
    if (!r && change->client && change->set->cpu_time)
        r = machine_client_cpu(change->dir, change->client, change->set->cpu_time, NULL, err);
    if (!r)
        r = device_record_disks(change->set->common.runtime_dir, &change->set->added, err);
    change->is_accepted = !r;
    return r;
}

static int set_save(struct change *change, struct error *err)
{
    const char *runtime_dir = change->set->common.runtime_dir;
    const struct snapshot_home *home = SNAPSHOTS_OF(runtime_dir, change->name);
    if (change->is_unnamed) {
        const int r = machine_config_copy(&change->config, &change->before, err);
        return r ? r : set_edit_with_devices(&change->config, change, err);
    }
    // Completing an interrupted restore later would undo this change.
    int r = snapshot_restore_recover(home, err);
    if (!r && change->set->added.disk_count)
        r = snapshot_identify_removed_disks(home, err);
    return r ? r
             : saved_machine_edit(runtime_dir, change->name, &change->config, set_edit_with_devices,
                                  change, err);
}

static int set_change_machine(struct change *change, struct error *err)
{
    const int r = set_save(change, err);
    const bool is_pending = change->unreleased && set_save_unreleased(change) == 0;
    for (unsigned i = 0; i < change->set->removal_count; i++)
        janitor_dismiss(&change->janitors[i]);
    if (!r)
        return set_apply(change, err);
    if (r == -WHOLE_FILE_UNFLUSHED && change->is_accepted)
        return set_apply(change, err)
                   ?: error_append(err, "The change was made, but a host crash could undo it");
    const bool is_undone = set_undo_devices(change);
    machine_files_undo_disks(&change->set->added, change->new_disks);
    set_undo_growth(change);
    if (!is_undone)
        fprintf(stderr,
                "warning: some device changes remain in effect until the machine stops (see `ferry "
                "info %s`)\n",
                change->name);
    if (is_pending)
        return error_append(err, DEVICE_REMOVAL_PENDING ". Nothing else was changed",
                            change->unreleased, change->name);
    return -err->code;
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
        message_print("warning: the change was saved, but a trial start of '%s' failed: %s\n",
                      change->name, why.message);
}

static int set_one(const struct runtime_dir *dir, const char *name, void *opaque, struct error *err)
{
    struct set_options *o = opaque;
    struct change change = {.set = o, .restart = UNCHANGED, .dir = dir, .name = name};
    struct cpu_model model;
    if (cpu_model_parse(o->added.cpu_model, &model, err) || cpu_model_check_resolved(&model, err))
        return -err->code;
    int r =
        o->restart ? set_read_restart(o->restart, &change.restart, &change.restart_limit, err) : 0;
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
        set_report_print(change.report, name, change.client, o->common.format);
        json_decref(change.report);
        if (!r) {
            host_path_warn_of_disks(&o->added, o->common.runtime_dir);
            set_options_warn_of_removals(o, set_running(&change) ?: &change.before);
            set_options_warn_of_shares(&change.before, &change.config);
            set_options_note_nics(o, &change.config);
        }
        if (!r && !change.is_unnamed)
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

static int set_run(const struct subcommand *command, int argc, char **argv)
{
    struct set_options o = {.command = command, .timeout_ns = DEVICE_REMOVE_NS};
    char **names;
    if (machine_config_init(&o.added) != 0)
        return STATUS_FAILED;
    int status = options_parse_given(command, argc, argv, &o, &names, o.common.given);
    const bool drops_replica = o.placement.replica && strcmp(o.placement.replica, "auto") != 0;
    o.forces_removal = o.added.force && (o.removal_count || drops_replica);
    if (status == OPTIONS_GO && o.added.force && o.removal_count && drops_replica)
        status = options_usage_error(
            command,
            "--force is ambiguous with both --remove and --replica. Run two separate commands");
    if (status == OPTIONS_GO && set_options_are_empty(&o) && !o.restart && !set_options_rule(&o) &&
        !set_options_replicate(&o))
        status = options_usage_error(command,
                                     "nothing to change. Specify an option, such as --memory 2G");
    if (status == OPTIONS_GO && set_options_have(&o, "timeout") &&
        !set_options_have(&o, "remove") && !set_options_have(&o, "cpus") &&
        !set_options_have(&o, "memory"))
        status = options_usage_error(command, "--timeout requires --remove, --cpus or --memory");
    if (status == OPTIONS_GO)
        status = machine_access_each(command, &o.common, names, NEED_CHANGE, set_one, vm_set, &o);
    for (unsigned i = 0; i < o.edit_count; i++)
        json_decref(o.edits[i].limits);
    json_decref(o.cpu_time);
    json_decref(o.placement.constraints);
    machine_config_free(&o.added);
    machine_config_free(&o.nics);
    return status;
}

#define FIRST_BOOT "this option only applies to a machine's first boot"

// The options of `ferry run` that a machine doesn't keep.
static const struct option_hint set_hints[] = {
    {"--name", "use `ferry rename OLD NEW`"},
    {"--unshare", "use --remove /PATH, with the folder's mount point"},
    {"--disk-cache", "use --disk disk0,cache=MODE"},
    {"--user", FIRST_BOOT},
    {"--ssh-key", FIRST_BOOT},
    {"--user-data", FIRST_BOOT},
    {0},
};

static const struct short_help set_short_help[] = {
    {"cpus", NULL, "Number of vCPUs"},
    {"memory", NULL, "Memory size"},
    {"disk-size", NULL, NULL},
    {"disk", "FILE|ID[,OPTION]", "Add a disk, or change one: size=, bps=, iops="},
    {"net", "NETWORK|ID[,OPTION]", "Add a NIC, or change one: link=, open=, bps="},
    {"remove", NULL, "Remove a disk, NIC or shared folder"},
    {"force", NULL, "Remove a disk or NIC without asking the guest"},
    {"publish", "PORT[:GUESTPORT]", "Forward a host port to the guest (repeatable)"},
    {"unpublish", "PORT", NULL},
    {"share", NULL, "Share a host directory with the guest (repeatable)"},
    {"cpu-weight", "WEIGHT", "Share of CPU time relative to other machines"},
    {"cpu-cap", "PERCENT", "CPU time limit, where 100% is one host CPU"},
    {"restart", "POLICY", "Restart policy: no, on-failure[:N], always, unless-stopped or on-boot"},
    {0},
};

const struct subcommand command_set = {
    .name = "set",
    .hints = set_hints,
    .more_hints = other_machine_options,
    .short_help = set_short_help,
    .arguments = "NAME",
    .summary = "Change a running or stopped machine's configuration",
    .details =
        "Settings that you don't specify are left unchanged (the defaults above apply to "
        "`ferry run`), and changes are always saved. While a machine is running, you can "
        "add or remove disks and NICs, change disk sizes, I/O limits, link states, open "
        "ports and CPU time. Image-based and --resizable machines also gain or lose vCPUs and "
        "memory immediately, and the command fails if the guest doesn't reach the new size in "
        "time. Other changes take effect at the next start, and `ferry info` lists them as "
        "pending.\n\n"
        "To change a device, specify its ID from `ferry info`, followed by options. Disks "
        "accept size=SIZE, size=+SIZE, size=auto (after resizing a block device or NBD "
        "export), limits, cache, serial, backup, backing and reconnect-delay. NICs accept "
        "link=up|down, open=RULE|all|none, limits, allow, ip, router, queues and mac. Use 0 "
        "to remove a limit. To move a NIC to a different network while keeping its MAC "
        "address, use --net net0=NETWORK.\n\n"
        "A new placement rule replaces any rules set with the same option, but doesn't "
        "migrate the machine." DEVICE_SYNTAX_HELP,
    .examples = "# Give the machine more memory and CPUs\n"
                "ferry set web --memory 4G --cpus 2\n"
                "# Grow the root disk\n"
                "ferry set web --disk-size 40G\n"
                "# Add a new disk\n"
                "ferry set web --disk data.img,size=10G\n"
                "# Grow that disk, using its ID from `ferry info`\n"
                "ferry set web --disk disk1,size=+5G\n",
    .options = options,
    .run = set_run,
};
