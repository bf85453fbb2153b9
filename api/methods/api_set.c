// vm.set: changes a machine's description. CPU time and the limits of devices can change while it
// runs. Everything else takes effect with its next start, because its host and the target of a
// migration must use what it was started with. Hotplugged devices are an exception: the next
// start's description has that change first, then the current description follows.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "api/methods.h"
#include "api/record_rules.h"
#include "base/json_fields.h"
#include "cluster/placement/placement.h"
#include "cluster/records/constraints.h"
#include "cluster/records/networks.h"

static const char *const device_kinds[] = {"disks", "nets"};

// Returns a copy of the devices of one kind without their limits, which can change at run time.
static json_t *fixed_devices(const json_t *description, const char *kind)
{
    json_t *devices = json_deep_copy(json_object_get(description, kind)), *device;
    size_t i;
    json_array_foreach (devices, i, device)
        json_object_del(device, "limits");
    return devices;
}

// Whether each added device is in `next`, and each removed device isn't.
static bool devices_follow(const json_t *before, const json_t *now, const json_t *next)
{
    const json_t *device;
    size_t i;
    bool follow = true;
    json_array_foreach (now, i, device) {
        follow =
            follow && (json_list_has_value(before, device) || json_list_has_value(next, device));
    }
    json_array_foreach (before, i, device) {
        follow = follow && (json_list_has_value(now, device) || !json_list_has_value(next, device));
    }
    return follow;
}

// Whether a running machine can change from `before` to `now`. *devices returns whether devices are
// added or removed.
static bool may_become(const json_t *before, const json_t *now, const json_t *next, bool *devices)
{
    json_auto_t *rest = json_copy((json_t *)(uintptr_t)before);
    json_auto_t *now_rest = json_copy((json_t *)(uintptr_t)now);
    bool may = true;
    json_object_del(rest, "cpu_time");
    json_object_del(now_rest, "cpu_time");
    for (int i = 0; i < 2; i++) {
        json_auto_t *old = fixed_devices(before, device_kinds[i]);
        json_auto_t *new = fixed_devices(now, device_kinds[i]);
        json_auto_t *later = fixed_devices(next, device_kinds[i]);
        bool same = old == new || json_equal(old, new);
        *devices = *devices || !same;
        may = may && (same || devices_follow(old, new, later));
        json_object_del(rest, device_kinds[i]);
        json_object_del(now_rest, device_kinds[i]);
    }
    return may && json_equal(rest, now_rest);
}

static int check_now(struct api_call *call, const struct machine_entry *entry, const json_t *now)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    const char *description = machine->description ? machine->description : "{}";
    json_auto_t *before = json_loads(description, 0, NULL);
    json_auto_t *next = machine->next ? json_loads(machine->next, 0, NULL) : json_incref(before);
    bool devices = false, may = may_become(before, now, next, &devices);
    if (!may)
        return error_set(
            &call->err, EINVAL,
            "\"now\" can change only CPU time, the limits of devices, and devices that "
            "an earlier \"next\" has added or removed");
    // Until the machine has run, the bits of owner.new_disks refer to the current description's
    // list of disks, so that list must not change.
    if (devices && owner->stage != OWNER_NONE && (!owner->ran || owner->new_disks))
        return error_set(&call->err, EAGAIN, "'%s' is still starting: try again", machine->name);
    return 0;
}

// Changes the members of a description, a JSON object as text. null removes one.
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

// Whether some host could start the machine as `record` describes it, if it ended now. The
// machine's current resources count as free. call->view has all records.
static bool can_start(struct api_call *call, const struct machine_entry *entry,
                      const struct machine_record *record, char reason[RECORD_TEXT_SIZE])
{
    struct machine_entry ended = *entry;
    struct placement_decision decision = {0};
    ended.machine = *record;
    ended.owner.stage = OWNER_NONE;
    snprintf(ended.owner.home, sizeof(ended.owner.home), "%s", owner_last_host(&entry->owner));
    struct placement *placement = api_placement(call, &ended);
    if (!placement || placement_decide(placement, entry->uuid, &decision) || decision.host)
        return true;
    placement_summary(&decision, reason, RECORD_TEXT_SIZE);
    return false;
}

// Refuses a change after which no host could restart a running machine, unless no host could before
// the change either.
static int api_set_check_start(struct api_call *call, const struct machine_entry *entry,
                               const struct machine_record *after)
{
    char reason[RECORD_TEXT_SIZE], unused[RECORD_TEXT_SIZE];
    struct record_view own;
    if (entry->owner.stage == OWNER_NONE)
        return 0;
    int r = api_all_begin(call, &own);
    if (!r && !can_start(call, entry, after, reason) &&
        can_start(call, entry, &entry->machine, unused))
        r = error_set(&call->err, EBUSY, "'%s' runs, and couldn't start again with this change: %s",
                      after->name,
                      call->caller->tenant[0] ? "no host fits"
                                              // The reason would reveal details of the hosts.
                                              : reason);
    api_all_end(call, &own);
    return r;
}

static int api_set_check(struct api_call *call, const struct machine_entry *entry,
                         const json_t *now, const json_t *next)
{
    const json_t *cpus = json_object_get(next, "cpus"), *memory = json_object_get(next, "memory");
    if (entry->tombstone.mod)
        return error_set(&call->err, EBUSY, "the machine is being deleted");
    if (api_check_revision(call, entry) || check_now(call, entry, now))
        return -call->err.code;
    if (!json_is_integer(cpus) || json_integer_value(cpus) < 1 || json_integer_value(cpus) > 1024 ||
        !json_is_integer(memory) || json_integer_value(memory) < 1)
        return error_set(&call->err, EINVAL, "\"cpus\" and \"memory\" must be positive numbers");
    json_auto_t *placement =
        entry->machine.placement ? json_loads(entry->machine.placement, 0, NULL) : NULL;
    return constraints_check(placement, next, &call->err);
}

static char *api_set_text_of(const json_t *object)
{
    return json_dumps(object, JSON_COMPACT | JSON_SORT_KEYS); // the same encoding as in records
}

static void api_set_free_texts(struct machine_record *machine)
{
    free(machine->description);
    free(machine->next);
    free(machine->path_policy);
    machine->description = machine->next = machine->path_policy = NULL;
}

static bool equal(const char *a, const char *b)
{
    return a && b ? strcmp(a, b) == 0 : a == b;
}

// Fills in call->changed, whose texts the change borrows.
static int change_record(struct api_call *call, const struct machine_entry *entry, json_t *now,
                         json_t *next, struct change *change)
{
    const struct machine_record *before = &entry->machine;
    struct machine_record *texts = call->changed;
    bool later = !json_equal(now, next);
    api_set_free_texts(texts);
    texts->description = api_set_text_of(now);
    texts->next = later ? api_set_text_of(next) : NULL;
    if (!texts->description || (later && !texts->next))
        return error_set(&call->err, ENOMEM, "out of memory");
    struct machine_record after = *before;
    after.description = texts->description;
    after.next = texts->next;
    after.path_policy = texts->path_policy =
        path_policy_update(before, &after, api_trust_level(call));
    if (!after.path_policy)
        return error_set(&call->err, ENOMEM, "out of memory");
    after.next_cpus = later ? (uint32_t)json_integer_value(json_object_get(next, "cpus")) : 0;
    after.next_memory = later ? (uint64_t)json_integer_value(json_object_get(next, "memory")) : 0;
    uint32_t new_disks = machine_record_new_disks(&after, entry->owner.new_disks);
    if (entry->owner.stage == OWNER_NONE)
        machine_record_advance(&after);
    // The previous attempt, whose outcome was unknown, may have made the change.
    if (equal(after.description, before->description) && equal(after.next, before->next))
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
    bool stopped = entry->owner.stage == OWNER_NONE;
    bool removed = stopped && usage_remove_disks(&entry->owner.usage, now, next, call->disks,
                                                 &call->disk_usage);
    call->usage = removed ? &call->disk_usage : NULL;
    if (stopped && (removed || new_disks != entry->owner.new_disks)) {
        struct owner_record *owner = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
        *owner = entry->owner;
        owner->new_disks = new_disks;
    }
    return 0;
}

static int api_set_fill_set(struct api_call *call, struct change *change)
{
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    const struct machine_record *machine = &entry->machine;
    if (entry->owner.offline)
        return error_set(&call->err, EBUSY, "'%s' is migrating offline: change it afterwards",
                         machine->name);
    json_auto_t *now = change_members(machine->description, json_object_get(call->params, "now"));
    json_auto_t *next = change_members(machine->next ? machine->next : machine->description,
                                       json_object_get(call->params, "next"));
    int r = change_record(call, entry, now, next, change);
    json_decref(call->result);
    call->result = json_pack("{s:b}", "running", entry->owner.stage != OWNER_NONE);
    return r;
}

// ---- vm.cpu ----

// Returns the description with changed CPU time settings. "none" resets one.
static json_t *change_cpu_time(const char *text, const json_t *changes)
{
    json_t *object = json_loads(text ? text : "{}", 0, NULL), *value;
    json_auto_t *settings = json_copy(json_object_get(object, "cpu_time"));
    const char *key;
    if (!settings)
        settings = json_object();
    json_object_foreach ((json_t *)(uintptr_t)changes, key, value) {
        if (json_is_string(value) && strcmp(json_string_value(value), "none") == 0)
            json_object_del(settings, key);
        else
            json_object_set(settings, key, value);
    }
    if (json_object_size(settings))
        json_object_set(object, "cpu_time", settings);
    else
        json_object_del(object, "cpu_time");
    return object;
}

static int fill_cpu_time(struct api_call *call, struct change *change)
{
    const json_t *changes = json_object_get(call->params, "cpu_time");
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    const struct machine_record *machine = &entry->machine;
    json_auto_t *now = change_cpu_time(machine->description, changes);
    json_auto_t *next =
        change_cpu_time(machine->next ? machine->next : machine->description, changes);
    return change_record(call, entry, now, next, change);
}

int api_set_cpu_time(struct api_call *call)
{
    struct machine_record changed = {0};
    call->read = api_read_tenant;
    call->changed = &changed;
    int r = api_change(call, fill_cpu_time);
    api_set_free_texts(&changed);
    return r;
}

// ---- vm.set ----

int api_vm_set(struct api_call *call)
{
    struct machine_record changed = {0};
    call->read = api_read_tenant;
    call->changed = &changed;
    int r = record_rules_check_request(call, json_object_get(call->params, "now"));
    json_t *next = json_object_get(call->params, "next");
    if (!r)
        r = record_rules_check_request(call, next);
    if (!r && json_object_get(next, "cpu"))
        r = api_cpu_model_resolve(call, next);
    if (!r)
        r = api_change(call, api_set_fill_set);
    api_set_free_texts(&changed);
    return r;
}

// ---- vm.ports ----

// Returns the description with the new rules of `card`, or NULL if out of memory.
static char *api_ports_change_text(const char *text, const json_t *card, const json_t *open)
{
    json_auto_t *description = json_loads(text, 0, NULL);
    json_t *net;
    size_t i;
    json_array_foreach (json_object_get(description, "nets"), i, net) {
        json_auto_t *by_order = json_sprintf("net%zu", i);
        const json_t *id = json_object_get(net, "id");
        if (!json_equal(id ? id : by_order, json_object_get(card, "id")) ||
            !json_equal(json_object_get(net, "network"), json_object_get(card, "network")))
            continue;
        json_object_del(net, "open");
        json_object_set_new(net, "open", json_deep_copy(open));
    }
    return api_set_text_of(description);
}

static int api_ports_fill(struct api_call *call, struct change *change)
{
    const json_t *open = json_object_get(call->params, "open");
    const struct machine_entry *entry = api_find_machine(call);
    if (!entry)
        return -call->err.code;
    json_auto_t *cards = networks_cards(entry, true);
    const json_t *card = json_list_find(cards, "id", api_text(call, "id"));
    if (!card)
        return error_refuse(&call->err, "not-found", ENOENT,
                            "'%s' has no card '%s' in a network of the cluster",
                            entry->machine.name, api_text(call, "id"));
    struct machine_record *texts = call->changed, after = entry->machine;
    api_set_free_texts(texts);
    after.description = texts->description = api_ports_change_text(after.description, card, open);
    after.next = texts->next = after.next ? api_ports_change_text(after.next, card, open) : NULL;
    if (!after.description || (entry->machine.next && !after.next))
        return error_set(&call->err, ENOMEM, "out of memory");
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    change_put(change, RECORD_MACHINE, entry->uuid)->machine = after;
    return 0;
}

int api_vm_ports(struct api_call *call)
{
    struct machine_record changed = {0};
    call->read = api_read_tenant;
    call->changed = &changed;
    int r = api_change(call, api_ports_fill);
    api_set_free_texts(&changed);
    return r;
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
    if (changes) {
        const char *description = after.next ? after.next : after.description;
        json_auto_t *placement = change_members(after.placement, changes);
        json_auto_t *machine = json_loads(description ? description : "{}", 0, NULL);
        int r = constraints_check(placement, machine, &call->err);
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
    int r = api_change(call, fill_rules);
    free(changed.placement);
    return r;
}
