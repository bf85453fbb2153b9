// Changes a machine of the cluster, for `ferry set`. ferryd changes the CPU time at once, all else
// with the machine's next start.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster/worker/cluster_machine.h"
#include "host/pools/volumes.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/access/machine_link.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/options/set_options.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/cluster_description.h"

enum { TRIES = 10 }; // other clients may change the machine at the same time

static void vm_set_warn_of_failover(const char *name, const json_t *result)
{
    if (json_is_true(json_object_get(result, "lacks_failover")))
        fprintf(stderr,
                "warning: '%s' has no failover yet, because its host hasn't confirmed the change "
                "(see \"deadline\" in `ferry vm show %s`)\n",
                name, name);
}

// ---- the record ----

// Returns the members of the next start's description that the options change, or NULL with a
// message.
static json_t *make_changes(const struct set_options *o, const char *name, const json_t *stored,
                            struct error *err)
{
    auto_description struct cluster_description before = {0}, after = {0};
    if (cluster_description_read(&before, stored, err) ||
        cluster_description_read(&after, stored, err) || set_options_edit(o, &after.config, err) ||
        volumes_choose_names(&after.config, name, err) || machine_config_check(&after.config, err))
        return NULL;
    json_t *changes = cluster_description_changes(
        &after.config, machine_config_differences(&before.config, &after.config));
    if (!changes)
        error_set(err, ENOMEM, "out of memory");
    return changes;
}

static int change_once(const struct set_options *o, const char *name, json_t **result,
                       struct error *err)
{
    json_auto_t *machine = NULL;
    int r = daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    if (r)
        return r;
    json_t *present = json_object_get(machine, "description"),
           *next = json_object_get(machine, "next");
    json_t *changes = make_changes(o, output_text_of(machine, "name"), next ? next : present, err);
    if (changes)
        r = daemon_call(&o->common, "vm.set",
                        json_pack("{s:s, s:O, s:o, s:o*}", "name", name, "revision",
                                  json_object_get(machine, "revision"), "next", changes, "use_room",
                                  o->use_room ? json_true() : NULL),
                        result, err);
    else
        r = error_prefix(err, "'%s'", name);
    return r;
}

static int vm_set_record(const struct set_options *o, const char *name, bool *running,
                         struct error *err)
{
    json_auto_t *result = NULL;
    int r = -EAGAIN;
    for (int i = 0; r && i < TRIES && (!i || error_is(err, "changed")); i++)
        r = change_once(o, name, &result, err);
    vm_set_warn_of_failover(name, result);
    *running = json_is_true(json_object_get(result, "running"));
    return r;
}

// ---- CPU time ----

int vm_set_cpu_time(const struct common_options *common, const char *name, json_t *changes,
                    bool *running, struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_call(common, "vm.cpu",
                        json_pack("{s:s, s:O}", "name", name, "cpu_time", changes), &result, err);
    *running = json_is_true(json_object_get(result, "running"));
    return r;
}

// Changes the CPU time first, because a running machine can refuse it. *running is set to whether
// it runs.
static int set_machine(const struct set_options *o, const char *name, bool *running,
                       struct error *err)
{
    struct set_options later = *o;
    int r = o->cpu_time ? vm_set_cpu_time(&o->common, name, o->cpu_time, running, err) : 0;
    later.cpu_time = NULL;
    if (r || set_options_are_empty(&later))
        return r;
    r = vm_set_record(&later, name, running, err);
    if (r && o->cpu_time)
        fprintf(stderr, "note: the CPU time of '%s' was changed\n", name);
    return r;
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
    const int r = daemon_call(&o->common, "vm.rules", params, &result, err);
    json_auto_t *machine = NULL;
    if (!r && o->placement.host)
        daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine,
                    &(struct error){0});
    const char *host = output_text_of(machine, "host");
    if (o->placement.host && host[0] && strcmp(host, o->placement.host) != 0)
        fprintf(stderr, "note: '%s' stays on '%s' until it migrates or starts again\n", name, host);
    vm_set_warn_of_failover(name, result);
    return r;
}

// ---- the command ----

static void report_changes(const struct set_options *o, const char *name, bool running)
{
    json_auto_t *list = json_array();
    if (o->restart || set_options_rule(o))
        set_options_report(o, list, name, true, "placement rules");
    if (set_options_have(o, "memory"))
        set_options_report_memory(o, list, name, false);
    set_options_report_hardware(o, list, name);
    for (unsigned i = 0; i < o->removal_count; i++)
        set_options_report(o, list, name, false, "%.10s removed", o->removals[i]);
    for (unsigned i = 0; i < o->added.disk_count; i++)
        set_options_report(o, list, name, false, "disk added");
    for (unsigned i = 0; i < o->added.net_count; i++)
        set_options_report(o, list, name, false, "network added");
    if (o->cpu_time)
        set_options_report(o, list, name, running, "CPU time");
    if (o->common.format == OUTPUT_JSON)
        output_json(list);
}

// Refuses a missing file, as a single host does, if this is the machine's host and stays so.
static int vm_set_check_disks(const struct set_options *o, const char *name, struct error *err)
{
    json_auto_t *machine = NULL;
    if (!o->added.disk_count || o->placement.host || cluster_access_is_elsewhere(&o->common))
        return 0;
    const int r =
        daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    if (r || !json_is_true(json_object_get(machine, "here")))
        return r;
    for (unsigned i = 0; i < o->added.disk_count; i++) {
        const struct disk_config *disk = &o->added.disks[i];
        if (disk->path[0] == '/' && !disk->size && !disk->base && access(disk->path, F_OK) != 0 &&
            errno == ENOENT)
            return error_set(err, ENOENT,
                             "the disk '%s' doesn't exist: add ,size=SIZE to create it",
                             disk->path);
    }
    return 0;
}

int vm_set(struct set_options *o, const char *name, struct error *err)
{
    bool running = false;
    int r = machine_config_check_no_shares(&o->added, "a cluster can't run the machine", err);
    if (!r && o->added.vsock.socket && o->added.vsock.socket[0] != '/')
        r = error_set(err, EINVAL, "--vsock: the hosts of a cluster need an absolute path");
    if (!r)
        r = cluster_machine_check_files(&o->added, err);
    if (!r)
        r = vm_set_check_disks(o, name, err);
    const bool has_rules = o->restart || set_options_rule(o);
    if (!r && has_rules)
        r = vm_set_rules(o, name, err);
    if (r)
        return r;
    if (!set_options_are_empty(o))
        r = set_machine(o, name, &running, err);
    if (r && has_rules)
        fprintf(stderr, "note: the placement rules of '%s' were changed\n", name);
    if (r)
        return r;
    report_changes(o, name, running);
    // This is only a warning, because the files may still arrive before the next start.
    struct error why = {0};
    const bool has_files = o->added.disk_count || o->added.kernel || o->added.initrd;
    if (running && has_files && vm_check_restart(&o->common, name, &why) == -EBUSY)
        fprintf(stderr, "warning: %s\n", why.message);
    return 0;
}
