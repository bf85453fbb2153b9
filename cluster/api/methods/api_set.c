// vm.set: changes a machine's configuration. CPU time and the limits of devices can change while it
// runs. Everything else takes effect with its next start, because its host and the target of a
// migration must use what it was started with. Hotplugged devices are an exception: the next
// start's configuration has that change first, then the current configuration follows.
// With `live`, the machine's size is another exception (api_resize.h).
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/retry.h"
#include "cluster/agent/deadline.h"
#include "cluster/api/methods.h"
#include "cluster/api/methods/api_replicas.h"
#include "cluster/api/methods/api_resize.h"
#include "cluster/api/methods/api_restart.h"
#include "cluster/api/record_rules.h"
#include "cluster/records/constraints.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/networks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/whereabouts.h"
#include "vmm/config/machine_slots.h"

// Whether a configuration has the device with this index of `from`, in which the NICs follow the
// disks. Limits, sizes and links don't count, because they can change at run time.
static bool api_set_has_device(const struct machine_config *config,
                               const struct machine_config *from, unsigned index)
{
    if (index < from->disk_count) {
        struct disk_config disk = from->disks[index];
        const struct disk_config *found = machine_config_find_disk(config, disk.number);
        disk.limits = found ? found->limits : disk.limits;
        disk.size = found ? found->size : disk.size;
        return disk_config_equal(found, &disk);
    }
    struct net_config net = from->nets[index - from->disk_count];
    const struct net_config *found = machine_config_find_net(config, net.number);
    net.limits = found ? found->limits : net.limits;
    net.link_down = found && found->link_down;
    return net_config_equal(found, &net);
}

static unsigned api_set_count_devices(const struct machine_config *config)
{
    return config->disk_count + machine_config_nic_count(config);
}

// Whether a running machine can change from `before` to `now`: each added device is in `next`, and
// each removed device isn't. *devices returns whether the list of devices changes.
static bool may_become(const struct machine_config *before, const struct machine_config *now,
                       const struct machine_config *next, bool *devices)
{
    bool may = !(machine_config_differences(before, now) & ~(CONFIG_CPU_TIME | CONFIG_DEVICES));
    for (unsigned i = 0; i < api_set_count_devices(now); i++) {
        const bool is_added = !api_set_has_device(before, now, i);
        may = may && (!is_added || api_set_has_device(next, now, i));
        *devices = *devices || is_added;
    }
    for (unsigned i = 0; i < api_set_count_devices(before); i++) {
        const bool is_removed = !api_set_has_device(now, before, i);
        may = may && (!is_removed || !api_set_has_device(next, before, i));
        *devices = *devices || is_removed;
    }
    for (unsigned i = 0; i < now->disk_count && i < before->disk_count; i++)
        *devices = *devices || now->disks[i].number != before->disks[i].number;
    return may;
}

// Reads the current configuration and that of the next start. Their invalid members can be
// replaced.
static int api_set_read(const struct machine_record *machine, struct machine_spec *now,
                        struct machine_spec *next, struct error *err)
{
    if (machine_spec_parse(now, machine->config_text, NULL) == -ENOMEM ||
        machine_spec_parse(next, machine->next ? machine->next : machine->config_text, NULL) ==
            -ENOMEM)
        return error_set(err, ENOMEM, "out of memory");
    return 0;
}

static int check_now(struct api_call *call, const struct machine_entry *entry,
                     const struct machine_spec *now)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    auto_spec struct machine_spec before = {0}, next = {0};
    bool devices = false;
    if (api_set_read(machine, &before, &next, &call->err))
        return -call->err.code;
    const bool has_same_image = before.image == now->image || json_equal(before.image, now->image);
    struct machine_config wanted = now->config; // shares its strings
    machine_slots_assign(&before.config);
    machine_slots_assign(&wanted);
    machine_slots_assign(&next.config);
    if (!may_become(&before.config, &wanted, &next.config, &devices) || !has_same_image)
        return api_refuse(
            call, EINVAL,
            "\"now\" can change only CPU time, device limits, sizes and links, and devices that "
            "an earlier \"next\" has added or removed");
    // Until the machine has run, the bits of owner.new_disks refer to the current configuration's
    // list of disks, so that list must not change.
    if (devices && owner->stage != OWNER_NONE && (!owner->ran || owner->new_disks))
        return api_refuse(call, EAGAIN, "'%s' is still starting. Try again shortly", machine->name);
    return 0;
}

// Changes the members of placement rules, a JSON object as text. null removes one.
static json_t *change_members(const char *text, const json_t *changes)
{
    json_t *object = json_loads(text ? text : "{}", 0, NULL), *value;
    const char *key;
    json_object_foreach ((json_t *)(uintptr_t)changes, key, value) {
        if (json_is_null(value))
            json_object_del(object, key);
        else
            json_object_set(object, key, value);
    }
    return object;
}

// Refuses a change after which no host could restart a running machine, unless no host could before
// the change either.
static int api_set_check_start(struct api_call *call, const struct machine_entry *entry,
                               const struct machine_record *after)
{
    struct record_view own;
    struct change unused;
    if (entry->owner.stage == OWNER_NONE)
        return 0;
    change_clear(&unused);
    int r = api_all_begin(call, &own);
    // The quota comes first, or a tenant could measure the hosts' free capacity with larger sizes.
    if (!r && call->caller->tenant[0])
        r = api_reserve(call, entry->uuid, after, &unused);
    if (!r) {
        const struct restart_place place = api_restart_place(call, entry, after, entry->owner.host);
        if (!place.fits && api_restart_place(call, entry, &entry->machine, entry->owner.host).fits)
            r = api_refuse(call, EBUSY,
                           "cannot apply these settings, because the machine wouldn't be able to "
                           "restart with them (%s). Nothing was changed",
                           call->caller->tenant[0] ? "no host could run it" : place.reason);
    }
    api_all_end(call, &own);
    return r;
}

// Refuses a configuration that can't start, unless the one that it replaces couldn't either: that
// one may be mended step by step. For tenants, record_rules.c does that after checking their
// permissions.
static int api_set_check_next(struct api_call *call, const struct machine_entry *entry,
                              const struct machine_config *next)
{
    auto_spec struct machine_spec old_now = {0}, old_next = {0};
    if (api_set_read(&entry->machine, &old_now, &old_next, &call->err))
        return -call->err.code;
    if (machine_config_check(&old_next.config, &(struct error){0}) != 0)
        return 0;
    return machine_config_check(next, &call->err);
}

static int api_set_check(struct api_call *call, const struct machine_entry *entry,
                         const struct machine_spec *now, const struct machine_spec *next)
{
    if (entry->tombstone.mod)
        return api_refuse(call, EBUSY, "the machine is being deleted");
    if (api_check_revision(call, entry) || check_now(call, entry, now))
        return -call->err.code;
    const config_members valid = next->given & ~next->faulty;
    if (!(valid & CONFIG_CPUS) || !(valid & CONFIG_MEMORY))
        return api_refuse(call, EINVAL, "\"cpus\" and \"memory\" must be positive numbers");
    if (!call->caller->tenant[0] && api_set_check_next(call, entry, &next->config))
        return -call->err.code;
    json_auto_t *placement =
        entry->machine.placement ? json_loads(entry->machine.placement, 0, NULL) : NULL;
    return api_blame_caller(call, constraints_check(placement, &next->config, &call->err));
}

static char *api_set_text_of(const json_t *object)
{
    return json_dumps(object, JSON_COMPACT | JSON_SORT_KEYS); // the same encoding as in records
}

static void api_set_free_texts(struct machine_record *machine)
{
    free(machine->config_text);
    free(machine->next);
    free(machine->path_policy);
    machine->config_text = machine->next = machine->path_policy = NULL;
}

static bool equal(const char *a, const char *b)
{
    return a && b ? strcmp(a, b) == 0 : a == b;
}

// Only a requested start changes a machine's size, so resizing a machine that can't start counts as
// such a request. The exception is growth that no host has capacity for, which would keep the
// machine down. Each new size replaces the request for the previous one.
static int api_set_request_restart(struct api_call *call, const struct machine_entry *entry,
                                   struct machine_record *after)
{
    const config_members passed = config_members_in(json_object_get(call->params, "next"));
    const bool is_down = entry->owner.stage == OWNER_NONE ||
                         record_view_owner_has_stopped(&call->view, &entry->owner) ||
                         strcmp(machine_state_of(&call->view, entry), "failed") == 0;
    if (!is_down || after->desired == DESIRED_STOPPED || after->end.snapshot[0] ||
        !(passed & (CONFIG_CPUS | CONFIG_MEMORY)))
        return 0;
    struct machine_entry resized = *entry; // borrows the strings
    struct error obstacle = {0};
    resized.machine = *after;
    const int r = api_restart_check_growth(call, &resized, &obstacle);
    const bool resizes = machine_record_has_pending_size(after);
    const bool user_restarts = after->end.has_grace || after->end.has_default_grace;
    if (obstacle.code || !user_restarts)
        after->end = (struct end_request){.is_requested = resizes && !obstacle.code};
    return r;
}

// Whether the changed configurations `now` and `next` have files that the replica doesn't.
static bool api_set_outdates_replica(const struct api_call *call, const struct machine_entry *entry,
                                     const struct machine_spec *now,
                                     const struct machine_spec *next)
{
    auto_spec struct machine_spec before = {0};
    if (entry->owner.replica.state == REPLICA_CURRENT)
        return machine_spec_parse(&before, entry->machine.config_text, NULL) == 0 &&
               now->config.disk_count > before.config.disk_count;
    return entry->owner.replica.state == REPLICA_EXACT && entry->owner.stage == OWNER_NONE &&
           !replica_holder_is_lost(&call->view, &entry->owner) &&
           machine_config_differences(&now->config, &next->config) & CONFIG_FILES;
}

// Fills in call->changed, whose texts the change borrows.
static int change_record(struct api_call *call, const struct machine_entry *entry,
                         const struct machine_spec *now, const struct machine_spec *next,
                         struct change *change)
{
    const struct machine_record *before = &entry->machine;
    struct machine_record *texts = call->changed;
    api_set_free_texts(texts);
    struct machine_record after = *before;
    struct machine_spec resized = *now, saved = *next; // share their contents
    if (call->resize) {
        if (api_resize_reserve(call, entry, &after, change))
            return -call->err.code;
        resized.config.cpus = after.cpus;
        resized.config.memory = after.memory;
        saved.config.memory = call->resize->plan.memory.wanted ?: next->config.memory;
        next = &saved;
    }
    texts->config_text = machine_spec_to_text(&resized);
    texts->next = machine_spec_to_text(next);
    if (!texts->config_text || !texts->next)
        return error_set(&call->err, ENOMEM, "out of memory");
    const bool later = !machine_spec_texts_agree(texts->config_text, texts->next);
    if (!later) {
        free(texts->next);
        texts->next = NULL;
        after.shrink_memory = after.shrink_cpus = 0;
    }
    after.config_text = texts->config_text;
    after.next = texts->next;
    after.path_policy = texts->path_policy =
        path_policy_update(before, &after, api_trust_level(call));
    if (!after.path_policy)
        return error_set(&call->err, ENOMEM, "out of memory");
    after.next_cpus = later ? next->config.cpus : 0;
    after.next_memory = later ? next->config.memory : 0;
    uint32_t new_disks = machine_record_new_disks(&after, entry->owner.new_disks);
    if (api_set_request_restart(call, entry, &after))
        return -call->err.code;
    const bool stopped =
        entry->owner.stage == OWNER_NONE && (after.desired == DESIRED_STOPPED || !later ||
                                             machine_record_takes_next(&after, entry->owner.ran));
    if (stopped)
        machine_record_advance(&after);
    if (entry->owner.stage == OWNER_NONE && after.end.is_requested) // no agent has to act on it
        after.end = before->end;
    // The previous attempt, whose outcome was unknown, may have made the change.
    if (equal(after.config_text, before->config_text) && equal(after.next, before->next) &&
        after.shrink_cpus == before->shrink_cpus && after.shrink_memory == before->shrink_memory &&
        after.end.is_requested == before->end.is_requested)
        return 1;
    int r = api_set_check(call, entry, now, next);
    if (!r && later)
        r = api_set_check_start(call, entry, &after);
    if (!r)
        r = api_snapshots_check_change(call, entry, texts->next);
    if (r)
        return r;
    change_compare(change, RECORD_MACHINE, entry->uuid, before->mod);
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_put(change, RECORD_MACHINE, entry->uuid)->machine = after;
    bool removed = stopped && usage_remove_disks(&entry->owner.usage, &now->config, &next->config,
                                                 call->disks, &call->disk_usage);
    call->usage = removed ? &call->disk_usage : NULL;
    const bool lapses = api_set_outdates_replica(call, entry, now, next);
    // usage_follow() only accounts for a new size if the change has the owner record.
    const bool changes_owner = stopped
                                   ? removed || new_disks != entry->owner.new_disks
                                   : after.cpus != before->cpus || after.memory != before->memory;
    if (!changes_owner && !lapses)
        return 0;
    struct owner_record *owner = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    *owner = entry->owner;
    if (stopped)
        owner->new_disks = new_disks;
    if (lapses)
        replica_lapse(&owner->replica);
    return 0;
}

// A device that is plugged into the running machine has the slot that it got for the next start.
static void api_set_take_slots(struct machine_config *now, const struct machine_config *before,
                               const struct machine_config *next)
{
    for (unsigned i = 0; i < now->disk_count; i++) {
        struct disk_config *disk = &now->disks[i];
        const struct disk_config *planned = machine_config_find_disk(next, disk->number);
        if (planned && !machine_config_find_disk(before, disk->number))
            disk->slot = planned->slot;
    }
    for (unsigned i = 0; i < now->net_count; i++) {
        struct net_config *net = &now->nets[i];
        const struct net_config *planned = machine_config_find_net(next, net->number);
        const struct net_config *old = machine_config_find_net(before, net->number);
        if (planned && (!old || old->kind == NET_NONE))
            net->slot = planned->slot;
    }
}

// The seed doesn't count, because a hot-plugged disk follows it in the running machine's list.
// Sorting only the next start's list would leave a pending change.
static bool api_set_disks_are_sorted(const struct machine_config *config)
{
    for (unsigned i = 0, last = 0; i < config->disk_count; i++) {
        if (config->disks[i].slot < last)
            return false;
        if (i == 0 || config->disks[i].slot != SEED_SLOT)
            last = config->disks[i].slot;
    }
    return true;
}

// Keeps all devices of the changed configurations `now` and `next` in their PCI slots.
static int api_set_keep_slots(struct api_call *call, const struct machine_entry *entry,
                              struct machine_spec *now, struct machine_spec *next)
{
    auto_spec struct machine_spec old_now = {0}, old_next = {0};
    if (api_set_read(&entry->machine, &old_now, &old_next, &call->err))
        return -call->err.code;
    machine_slots_assign(&old_now.config);
    machine_slots_assign(&old_next.config);
    api_set_take_slots(&now->config, &old_now.config, &old_next.config);
    machine_spec_keep_slots(now, &old_now.config, 0);
    // A new device may be plugged into the running machine next.
    const uint32_t reserved =
        entry->owner.stage == OWNER_NONE ? 0 : machine_slots_used(&old_now.config);
    machine_spec_keep_slots(next, &old_next.config, reserved);
    if (!(config_members_in(json_object_get(call->params, "next")) & CONFIG_DISKS))
        return 0;
    // A disk that replaces another one also takes its place in the boot order.
    if (!api_set_disks_are_sorted(&next->config))
        machine_slots_sort_disks(&next->config);
    machine_spec_keep_slots(next, &old_next.config, reserved);
    return 0;
}

static int api_set_fill_set(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    const struct machine_record *machine = &entry->machine;
    if (entry->owner.offline)
        return api_refuse(call, EBUSY,
                          "'%s' is being migrated offline. Try again when the migration finishes",
                          machine->name);
    const json_t *later = json_object_get(call->params, "next");
    const enum config_origin origin = record_rules_origin(call);
    auto_spec struct machine_spec now = {0}, next = {0};
    if (api_set_read(machine, &now, &next, &call->err) ||
        api_blame_caller(call, machine_spec_change(&now, json_object_get(call->params, "now"),
                                                   origin, &call->err)) ||
        api_blame_caller(call, machine_spec_change(&next, later, origin, &call->err)) ||
        (config_members_in(later) & CONFIG_CPU_MODEL && api_cpu_model_resolve(call, &next)) ||
        api_set_keep_slots(call, entry, &now, &next))
        return -call->err.code;
    int r = change_record(call, entry, &now, &next, change);
    json_decref(call->result);
    call->result = json_pack("{s:b}", "running", entry->owner.stage != OWNER_NONE);
    return r;
}

// ---- the deadline ----

// Whether another host could take the running machine over, but its own host hasn't given it a
// deadline yet (cluster/agent/deadline.h). An error counts as true.
static bool api_set_lacks_deadline(struct api_call *call)
{
    if (api_read_machine_and_hosts(call))
        return true;
    const struct machine_entry *entry = record_view_machine(&call->view, call->operation.uuid);
    if (!entry || !entry->owner.unbounded || entry->machine.no_ha ||
        machine_record_ends_guest(&entry->machine) ||
        record_view_owner_is_over(&call->view, &entry->owner))
        return false;
    auto_whereabouts struct whereabouts where = {0};
    whereabouts_of_next(&where, &call->view, entry);
    return !whereabouts_tie(&where, RESOURCES_ALL) &&
           !deadline_machine_is_bound(&entry->machine, entry->owner.host);
}

// A change that frees a machine from its host is only complete when the machine has its failover.
static void api_set_await_deadline(struct api_call *call)
{
    enum { LIMIT_MS = 5000, POLL_MS = 20 };
    struct retry retry = retry_begin(LIMIT_MS, POLL_MS);
    retry.longest_pause_ns = NSEC_PER_SEC / 2;
    bool lacks;
    while ((lacks = api_set_lacks_deadline(call)) && !api_is_stopping(call->api) &&
           retry_pause(&retry))
        continue;
    call->err = (struct error){0};
    if (!call->result)
        call->result = json_object();
    if (lacks)
        json_object_set_new(call->result, "lacks_failover", json_true());
}

// ---- vm.cpu ----

static int fill_cpu_time(struct api_call *call, struct change *change)
{
    const json_t *changes = json_object_get(call->params, "cpu_time");
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    auto_spec struct machine_spec now = {0}, next = {0};
    if (api_set_read(&entry->machine, &now, &next, &call->err) ||
        cpu_settings_from_json(&now.config.cpu_time, changes, &call->err) ||
        cpu_settings_from_json(&next.config.cpu_time, changes, &call->err))
        return -call->err.code;
    return change_record(call, entry, &now, &next, change);
}

static int api_set_commit(struct api_call *call, int (*fill)(struct api_call *, struct change *))
{
    struct machine_record changed = {0};
    call->read = api_read_tenant;
    call->changed = &changed;
    int r = api_change(call, fill);
    api_set_free_texts(&changed);
    return r;
}

int api_set_cpu_time(struct api_call *call)
{
    return api_set_commit(call, fill_cpu_time);
}

// ---- vm.set ----

int api_vm_set(struct api_call *call)
{
    // A tenant's forbidden request is refused whatever the state of the machine is.
    const enum config_origin origin = record_rules_origin(call);
    int r = config_origin_check(origin, json_object_get(call->params, "now"), &call->err);
    if (!r)
        r = config_origin_check(origin, json_object_get(call->params, "next"), &call->err);
    api_blame_caller(call, r);
    struct api_resize resize = {0};
    if (!r && json_field_flag(call->params, "live"))
        r = api_resize_plan(call, &resize);
    if (!r)
        r = api_set_commit(call, api_set_fill_set);
    if (!r && config_members_in(json_object_get(call->params, "next")) & CONFIG_DISKS)
        api_set_await_deadline(call);
    if (!r && call->resize) {
        r = api_resize_await(call);
        api_operation_update(call);
    }
    control_client_close(resize.machine);
    call->resize = NULL;
    return r;
}

// ---- vm.ports ----

// Sets *text to the configuration in which `nic` has new rules. Without `open`, all ports are
// open.
static int api_ports_change_text(char **text, const char *before, const json_t *nic,
                                 const json_t *open, struct error *err)
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, before, NULL);
    struct net_config *net = machine_config_find_net_id(&spec.config, json_field_text(nic, "id"));
    if (net && net->kind == NET_NAMED &&
        strcmp(net->interface, json_field_text(nic, "network")) == 0) {
        net->rules.limits_ports = false;
        net->rules.open_count = 0;
        if (open && nic_rules_set_member(&net->rules, "open", open, err))
            return -err->code;
    }
    *text = machine_spec_to_text(&spec);
    return *text ? 0 : error_set(err, ENOMEM, "out of memory");
}

static int api_ports_fill(struct api_call *call, struct change *change)
{
    const json_t *open = json_object_get(call->params, "open");
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    json_auto_t *nics = networks_nics(entry, true);
    const json_t *nic = json_list_find(nics, "id", api_text(call, "id"));
    if (!nic)
        return error_refuse(&call->err, "not-found", ENOENT,
                            "'%s' has no NIC '%s' on a cluster network", entry->machine.name,
                            api_text(call, "id"));
    struct machine_record *texts = call->changed, after = entry->machine;
    api_set_free_texts(texts);
    if (api_blame_caller(call, api_ports_change_text(&texts->config_text, after.config_text, nic,
                                                     open, &call->err)) ||
        (after.next && api_blame_caller(call, api_ports_change_text(&texts->next, after.next, nic,
                                                                    open, &call->err))))
        return -call->err.code;
    after.config_text = texts->config_text;
    after.next = texts->next;
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    change_put(change, RECORD_MACHINE, entry->uuid)->machine = after;
    return 0;
}

int api_vm_ports(struct api_call *call)
{
    return api_set_commit(call, api_ports_fill);
}

// ---- vm.rules ----

static int fill_rules(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_find_machine(call);
    const char *host = api_text(call, "host"), *restart = api_text(call, "restart");
    const json_t *changes = json_object_get(call->params, "placement");
    if (!entry)
        return -call->err.code;
    if (entry->tombstone.mod)
        return error_set(&call->err, EBUSY, "the machine is being deleted");
    struct record status;
    if (host && host[0] &&
        record_client_get(&call->records, RECORD_HOST_STATUS, host, &status, &call->err))
        return -call->err.code;
    if (host && host[0] && !status.value.mod)
        return api_refuse_host(call, host);
    struct machine_record after = entry->machine;
    if (host)
        snprintf(after.host, sizeof(after.host), "%s", host);
    if (restart)
        cluster_restart_parse(restart, &after.restart);
    if (api_replicas_read_params(call, &after))
        return -call->err.code;
    if (changes) {
        auto_spec struct machine_spec spec = {0};
        machine_spec_parse(&spec, after.next ? after.next : after.config_text, NULL);
        json_auto_t *placement = change_members(after.placement, changes);
        int r = constraints_check(placement, &spec.config, &call->err);
        free(call->changed->placement);
        after.placement = call->changed->placement = api_set_text_of(placement);
        if (r)
            return r;
    }
    int r = host || changes ? api_set_check_start(call, entry, &after) : 0;
    if (r)
        return r;
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    change_put(change, RECORD_MACHINE, entry->uuid)->machine = after;
    return 0;
}

int api_vm_rules(struct api_call *call)
{
    struct machine_record changed = {0};
    call->read = api_read_tenant;
    call->changed = &changed;
    int r = api_replicas_check_removal(call) ?: api_change(call, fill_rules);
    free(changed.placement);
    if (!r)
        api_set_await_deadline(call);
    return r;
}
