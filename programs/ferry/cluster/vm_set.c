// `ferry set` for a cluster machine. Each live change is a request of its own, which ferryd both
// applies and saves. Everything else is saved for the next start in one final request, which
// also resizes the running machine.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "cluster/api/methods.h"
#include "cluster/api/streams/record_device.h"
#include "cluster/worker/cluster_machine.h"
#include "host/pools/volumes.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/options/set_options.h"
#include "programs/ferry/report/set_report.h"
#include "programs/ferry/set_size.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_slots.h"
#include "vmm/config/machine_spec.h"

enum { TRIES = 10 }; // other clients may change the machine at the same time
// The margin covers a resize's waits for the host's agent and for the guest agent.
enum { DEVICE_CALL_MS = (API_DEVICE_SECONDS + 120) * 1000 };

struct vm_change {
    const struct set_options *set;
    const char *name;
    struct set_options rest; // what is left for the next start; borrows from `set`
    json_t *report;
    struct error shortfall; // set if the guest didn't reach its new size
    // The machine as last read.
    json_t *machine;
    struct machine_spec now, next;
    const struct machine_config *running; // points into `now`, or NULL if no guest is running
};

// ---- the record ----

static int vm_set_read(struct vm_change *change, struct error *err)
{
    json_decrefp(&change->machine);
    int r = daemon_call(&change->set->common, "vm.show", json_pack("{s:s}", "name", change->name),
                        &change->machine, err);
    if (r)
        return r;
    const char *state = output_text_of(change->machine, "state");
    const bool has_guest = strcmp(state, "running") == 0 || strcmp(state, "paused") == 0;
    change->running = has_guest ? &change->now.config : NULL;
    machine_spec_read(&change->now, json_object_get(change->machine, "description"), NULL);
    return machine_spec_read(&change->next, record_next_config_json(change->machine), err);
}

// Fills `after` with the next start's configuration, including the changes that are left.
static int vm_set_edit(struct vm_change *change, struct machine_config *after, struct error *err)
{
    int r = vm_set_read(change, err);
    if (!r)
        r = machine_config_copy(after, &change->next.config, err);
    if (!r)
        r = set_options_edit(&change->rest, change->running, after, err);
    if (!r)
        r = volumes_choose_names(after, output_text_of(change->machine, "name"), err);
    return r ? r : machine_config_check(after, err);
}

// Calls a method for the machine. Takes ownership of `params`. `result` may be NULL.
static int vm_set_call(const struct vm_change *change, const char *method, json_t *params,
                       json_t **result, struct error *err)
{
    json_object_set_new(params, "name", json_string(change->name));
    return daemon_call_for(&change->set->common, DEVICE_CALL_MS, method, params, result, err);
}

static void vm_set_report_saved(const struct vm_change *change, const struct machine_config *after)
{
    const struct set_options *o = &change->rest;
    const enum set_effect later = SET_AT_NEXT_START;
    set_options_report_deferred(o, change->report);
    for (const struct device_edit *edit = o->edits; edit < o->edits + o->edit_count; edit++)
        set_report_edit(change->report, later, edit);
    for (unsigned i = 0; i < o->removal_count; i++)
        set_report_add(change->report, later, o->removals[i], "removed");
    for (unsigned i = after->disk_count - o->added.disk_count; i < after->disk_count; i++)
        set_report_add(change->report, later, DISK_ID(after->disks[i].number), "added");
    for (unsigned i = after->net_count - o->added.net_count; i < after->net_count; i++)
        set_report_add(change->report, later, NET_ID(after->nets[i].number), "added");
}

static int vm_set_save_once(struct vm_change *change, struct error *err)
{
    auto_config struct machine_config after = {0};
    json_auto_t *result = NULL;
    int r = vm_set_edit(change, &after, err);
    if (r)
        return r;
    // A size that is already saved may not have been applied yet.
    const struct set_options *o = change->set;
    const config_members sizes = (set_options_have(o, "cpus") ? CONFIG_CPUS : 0) |
                                 (set_options_have(o, "memory") ? CONFIG_MEMORY : 0);
    const config_members changed = machine_config_differences(&change->next.config, &after) | sizes;
    json_auto_t *params =
        json_pack("{s:O, s:o, s:o*}", "revision", json_object_get(change->machine, "revision"),
                  "next", machine_spec_changes(&after, changed), "use_room",
                  o->use_spare_capacity ? json_true() : NULL);
    if (sizes) {
        json_object_set_new(params, "live", json_true());
        json_field_set_number(params, "timeout_ns",
                              MIN(o->timeout_ns, API_DEVICE_SECONDS * NSEC_PER_SEC));
    }
    r = vm_set_call(change, "vm.set", json_copy(params), &result, err);
    // The ferryd of 0.4.0 rejects both parameters, but can still save the size.
    if (r && error_is(err, "invalid-params") && json_object_del(params, "live") == 0) {
        json_object_del(params, "timeout_ns");
        r = vm_set_call(change, "vm.set", json_copy(params), &result, err);
    }
    if (r && !error_is(err, "unconfirmed"))
        return r;
    if (r) // everything was saved, so the command's other changes still go ahead
        change->shortfall = *err;
    else
        set_size_report(o, change->name, json_object_get(result, "resize"), SET_NOW, change->report,
                        &change->shortfall);
    const json_t *memory = json_object_get(json_object_get(result, "resize"), "memory");
    if (json_field_flag(memory, "ballooned") && json_field_flag(memory, "reached"))
        fprintf(stderr,
                "note: the cluster keeps the machine's boot size reserved until you run `ferry "
                "restart %s`\n",
                change->name);
    vm_set_report_saved(change, &after);
    return 0;
}

static int vm_set_save(struct vm_change *change, struct error *err)
{
    int r = vm_set_save_once(change, err);
    for (int i = 1; r && i < TRIES && error_is(err, "changed"); i++)
        r = vm_set_save_once(change, err);
    return r;
}

// ---- live changes ----

static enum set_effect vm_set_effect_of(const json_t *result)
{
    return json_is_false(json_object_get(result, "running")) ? SET_AT_NEXT_START : SET_NOW;
}

static int vm_set_cpu_time(struct vm_change *change, struct error *err)
{
    json_auto_t *result = NULL;
    const int r = vm_set_call(change, "vm.cpu",
                              json_pack("{s:O}", "cpu_time", change->set->cpu_time), &result, err);
    if (!r)
        set_report_add(change->report, vm_set_effect_of(result), NULL, "CPU settings changed");
    return r;
}

// Applies the parts of `edit` that have a method of their own, and takes them out of it.
static int vm_set_device(struct vm_change *change, struct device_edit *edit, struct error *err)
{
    const bool is_live = machine_config_has_device(change->running, edit->id);
    if (edit->sets_ports &&
        json_list_find(json_object_get(change->machine, "cards"), "id", edit->id)) {
        json_t *params = json_pack("{s:s}", "id", edit->id);
        nic_rules_to_json(&edit->ports, params);
        if (vm_set_call(change, "vm.ports", params, NULL, err) != 0)
            return -err->code;
        set_report_add(change->report, is_live ? SET_NOW : SET_AT_NEXT_START, edit->id,
                       "open ports");
        edit->sets_ports = false;
    }
    if (is_live && (edit->limits || edit->sets_link)) {
        if (vm_set_call(change, "vm.device.set", device_edit_to_json(edit), NULL, err) != 0)
            return -err->code;
        const bool is_leaving =
            machine_config_drops_device(change->running, &change->next.config, edit->id);
        struct device_edit applied = *edit;
        applied.sets_ports = false;
        set_report_edit(change->report, is_leaving ? SET_NOW_UNSAVED : SET_NOW, &applied);
        edit->limits = NULL;
        edit->sets_link = false;
    }
    return 0;
}

static int vm_set_unplug(struct vm_change *change, const char *id, struct error *err)
{
    const struct set_options *o = change->set;
    const uint64_t timeout_ns = MIN(o->timeout_ns, API_DEVICE_SECONDS * NSEC_PER_SEC);
    const bool is_live = machine_config_has_device(change->running, id);
    const int r = vm_set_call(change, "vm.device.remove",
                              json_pack("{s:s, s:b, s:I}", "id", id, "force", o->forces_removal,
                                        "timeout_ns", (json_int_t)timeout_ns),
                              NULL, err);
    if (!r)
        set_report_add(change->report, is_live ? SET_NOW : SET_AT_NEXT_START, id, "removed");
    return r;
}

// `kind` is "disk" or "net". Takes ownership of `device`.
static int vm_set_plug(struct vm_change *change, const char *kind, json_t *device,
                       struct error *err)
{
    json_auto_t *result = NULL;
    const int r =
        vm_set_call(change, "vm.device.add", json_pack("{s:o}", kind, device), &result, err);
    if (r)
        return r;
    const char *id = output_text_of(result, "id");
    struct machine_config *next = &change->next.config;
    const bool is_read = vm_set_read(change, &(struct error){0}) == 0;
    const struct disk_config *disk = is_read ? machine_config_find_disk_id(next, id) : NULL;
    machine_slots_assign(next);
    if (disk && change->running)
        set_report_plugged_disk(change->report, SET_NOW, disk, next,
                                change->running->disk_count - 1);
    else
        set_report_add(change->report, vm_set_effect_of(result), id, "added");
    return 0;
}

static int vm_set_hot_plug(struct vm_change *change, struct error *err)
{
    const struct set_options *o = change->set;
    struct machine_config *left = &change->rest.added;
    int r = 0;
    change->rest.removal_count = left->disk_count = left->net_count = 0;
    for (unsigned i = 0; i < o->removal_count && !r; i++)
        r = vm_set_unplug(change, o->removals[i], err);
    for (unsigned i = 0; i < o->added.disk_count && !r; i++) {
        r = vm_set_plug(change, "disk", disk_config_to_json(&o->added.disks[i]), err);
        if (r && error_is(err, "not-supported")) {
            fprintf(stderr, "note: %s\n", err->message);
            left->disks[left->disk_count++] = o->added.disks[i];
            *err = (struct error){0};
            r = 0;
        }
    }
    for (unsigned i = 0; i < o->added.net_count && !r; i++)
        r = vm_set_plug(change, "net", net_config_to_json(&o->added.nets[i]), err);
    return r;
}

static int vm_set_resize(struct vm_change *change, const struct device_edit *edit, bool dry_run,
                         struct error *err)
{
    json_auto_t *result = NULL;
    json_t *params = json_pack("{s:s, s:b}", "id", edit->id, "dry_run", dry_run);
    if (edit->resize != RESIZE_REREAD)
        json_object_set_new(params, edit->resize == RESIZE_BY ? "increase" : "size",
                            json_integer((json_int_t)edit->size));
    if (vm_set_call(change, "vm.device.resize", params, &result, err) != 0)
        return dry_run ? -err->code : error_prefix(err, "cannot resize %s", edit->id);
    if (!dry_run)
        set_report_size(change->report, vm_set_effect_of(result), edit->id,
                        output_number_of(result, "size_bytes"));
    return 0;
}

// ---- the host ----

const char *vm_restart_policy(const char *policy)
{
    if (strcmp(policy, "unless-stopped") == 0) // a cluster never starts a machine that was stopped
        return "always";
    return strcmp(policy, "no") == 0 ? "never" : policy;
}

// Changes where the machine may run, and when it starts again.
static int vm_set_rules(const struct set_options *o, const char *name, struct error *err)
{
    json_auto_t *result = NULL;
    json_t *params = json_pack("{s:s}", "name", name);
    json_auto_t *placement = o->no_rules ? json_pack("{s:n, s:n, s:n, s:n, s:n}", "labels",
                                                     "host_labels", "pools", "nets", "rules")
                                         : json_object();
    json_object_update(placement, o->placement.constraints);
    if (json_object_size(placement))
        json_object_set(params, "placement", placement);
    if (o->placement.host || o->any_host || o->no_rules)
        json_object_set_new(params, "host",
                            json_string(o->placement.host ? o->placement.host : ""));
    if (o->restart)
        json_object_set_new(params, "restart", json_string(vm_restart_policy(o->restart)));
    placement_add_replica(&o->placement, params);
    if (o->placement.replica && o->forces_removal)
        json_object_set_new(params, "force", json_true());
    return daemon_call_for(&o->common, DEVICE_CALL_MS, "vm.rules", params, &result, err);
}

// ---- the command ----

// Rejects a missing file, as a single host does, if this is and remains the machine's host.
static int vm_set_check_disks(const struct vm_change *change, struct error *err)
{
    const struct set_options *o = change->set;
    if (o->placement.host || cluster_access_is_elsewhere(&o->common) ||
        !json_is_true(json_object_get(change->machine, "here")))
        return 0;
    for (unsigned i = 0; i < o->added.disk_count; i++) {
        const struct disk_config *disk = &o->added.disks[i];
        if (disk->path[0] == '/' && !disk->size && !disk->base && access(disk->path, F_OK) != 0 &&
            errno == ENOENT)
            return error_set(err, ENOENT, "disk '%s' not found. To create it, append ',size=SIZE'",
                             disk->path);
    }
    return 0;
}

// Tries the whole change on a copy first. Disks grow last, because that can't be undone.
static int vm_set_apply(struct vm_change *change, struct error *err)
{
    const struct set_options *o = change->set;
    auto_config struct machine_config trial = {0};
    change->rest.cpu_time = NULL;
    int r = set_options_are_empty(&change->rest) ? 0 : vm_set_edit(change, &trial, err);
    if (!r)
        r = vm_set_check_disks(change, err);
    for (unsigned i = 0; i < o->edit_count && !r; i++)
        if (o->edits[i].size)
            r = vm_set_resize(change, &o->edits[i], true, err);
    if (!r && (o->restart || set_options_rule(o) || set_options_replicate(o)))
        r = vm_set_rules(o, change->name, err);
    if (!r && o->restart)
        set_report_add(change->report, SET_NOW, NULL, "restart %s", o->restart);
    if (!r && set_options_rule(o))
        set_report_add(change->report, SET_NOW, NULL, "placement rules");
    if (!r && set_options_replicate(o))
        set_report_add(change->report, SET_NOW, NULL, "replication settings");
    if (!r && o->cpu_time)
        r = vm_set_cpu_time(change, err);
    for (unsigned i = 0; i < o->edit_count && !r; i++)
        r = vm_set_device(change, &change->rest.edits[i], err);
    if (!r)
        set_options_warn_of_removals(o, change->running ?: &change->next.config);
    if (!r && change->running)
        r = vm_set_hot_plug(change, err);
    if (!r && !set_options_are_empty(&change->rest))
        r = vm_set_save(change, err);
    for (unsigned i = 0; i < o->edit_count && !r; i++)
        if (o->edits[i].resize)
            r = vm_set_resize(change, &o->edits[i], false, err);
    return r;
}

int vm_set(const char *name, void *options, struct error *err)
{
    struct set_options *o = options;
    int r = machine_config_check_no_shares(&o->added, "the machine can't run in a cluster", err);
    if (!r && o->added.vsock.socket && o->added.vsock.socket[0] != '/')
        r = error_set(err, EINVAL, "--vsock requires an absolute path in a cluster");
    if (!r)
        r = cluster_machine_check_files(&o->added, err);
    if (r)
        return r;
    json_auto_t *report = json_array();
    struct vm_change change = {.set = o, .name = name, .rest = *o, .report = report};
    r = vm_set_apply(&change, err);
    set_report_print(report, name, change.running, o->common.format);
    if (r && json_array_size(report))
        error_prefix(err, "cannot apply all changes to '%s'", name);
    // This is only a warning, because the files may still arrive before the next start.
    struct error why = {0};
    const bool has_files = change.rest.added.disk_count || o->added.kernel || o->added.initrd;
    if (!r && change.running && has_files && vm_check_restart(&o->common, name, &why) == -EBUSY)
        fprintf(stderr, "warning: %s\n", why.message);
    if (!r && !change.running &&
        (has_files || o->added.net_count || o->nics.net_count || set_options_have(o, "memory") ||
         set_options_have(o, "cpus")))
        vm_warn_if_no_host_fits(&o->common, name);
    if (!r)
        set_options_note_nics(o, &change.next.config);
    if (!r)
        vm_report_protection(&o->common, name, NULL);
    if (!r && change.shortfall.code) {
        *err = change.shortfall;
        r = -err->code;
    }
    json_decref(change.machine);
    machine_spec_free(&change.now);
    machine_spec_free(&change.next);
    return r;
}
