#include "api/record_rules.h"

#include <assert.h>
#include <string.h>

#include "api/addressing.h"
#include "api/methods.h"
#include "base/json_fields.h"
#include "cluster/records/tombstones.h"
#include "vmm/config/machine_config.h"

static bool record_rules_same_text(const char *a, const char *b)
{
    return a == b || (a && b && strcmp(a, b) == 0);
}

static bool record_rules_same_member(const json_t *a, const json_t *b, const char *key)
{
    const json_t *one = json_object_get(a, key), *other = json_object_get(b, key);
    return one == other || json_equal(one, other);
}

static size_t record_rules_length(const char *text)
{
    return text ? strlen(text) : 0;
}

// The description of the next start.
static const char *record_rules_next(const struct machine_record *machine)
{
    return machine->next ? machine->next : machine->description;
}

// ---- what a tenant may choose ----

static int record_rules_check_member(struct api_call *call, const char *key)
{
    static const char *const allowed[] = {"cpus",          "memory",
                                          "cpu",           "firmware",
                                          "boot",          "oem_strings",
                                          "balloon",       "virtio_console",
                                          "on_reboot",     "on_triple_fault",
                                          "on_panic",      "guest_agent",
                                          "guest_program", "rng",
                                          "screen"};
    for (size_t i = 0; i < sizeof(allowed) / sizeof(allowed[0]); i++)
        if (strcmp(key, allowed[i]) == 0)
            return 0;
    return error_set(
        &call->err, EPERM,
        "a tenant can't choose \"%.60s\", which concerns the hosts: ask an operator of the cluster",
        key);
}

// addressing_follow() checks that the network is the tenant's.
static bool record_rules_is_plain_card(const json_t *card)
{
    static const char *const allowed[] = {"kind", "id", "network", "queues", "ip", "open"};
    size_t count = 0;
    for (size_t i = 0; i < sizeof(allowed) / sizeof(allowed[0]); i++)
        count += json_object_get(card, allowed[i]) != NULL;
    return count == json_object_size(card) && json_object_get(card, "network");
}

// Whether each card is in a named network, or is a plain "user" or "none" card, which publishes no
// ports on the host.
static bool record_rules_are_plain_nets(const json_t *nets)
{
    const json_t *net;
    size_t i;
    json_array_foreach (nets, i, net) {
        const char *kind = json_string_value(json_object_get(net, "kind"));
        if (kind && strcmp(kind, "named") == 0 && record_rules_is_plain_card(net))
            continue;
        if (json_object_size(net) != 1 || !kind ||
            (strcmp(kind, "user") != 0 && strcmp(kind, "none") != 0))
            return false;
    }
    return json_is_array(nets);
}

int record_rules_check_request(struct api_call *call, const json_t *members)
{
    const char *key;
    json_t *value;
    if (!call->caller->tenant[0])
        return 0;
    json_object_foreach ((json_t *)(uintptr_t)members, key, value) {
        const bool is_plain = strcmp(key, "nets") == 0 && record_rules_are_plain_nets(value);
        if (!is_plain && record_rules_check_member(call, key))
            return -call->err.code;
    }
    return 0;
}

// Parses description fields as a host will. With `is_whole`, also checks that they describe a
// machine that can start.
static int record_rules_parse(const json_t *members, bool is_whole, struct error *err)
{
    struct machine_config config;
    json_auto_t *copy = json_copy((json_t *)(uintptr_t)members);
    if (!copy || machine_config_init(&config))
        return error_set(err, ENOMEM, "out of memory");
    json_object_del(copy, "image"); // only hosts understand this field
    int r = machine_config_from_json(&config, copy, ORIGIN_CLUSTER, err);
    snprintf(config.name, sizeof(config.name), "machine"); // the description has no name
    if (!r && is_whole)
        r = machine_config_check(&config, err);
    machine_config_free(&config);
    if (r)
        err->answer = "invalid-params";
    return r;
}

// Removes the cards' open ports before descriptions are compared, because tenants may change them.
static void record_rules_drop_ports(json_t *description)
{
    const json_t *cards = json_object_get(description, "nets");
    for (size_t i = 0; i < json_array_size(cards); i++)
        json_object_del(json_array_get(cards, i), "open");
}

// Each description field that is added, changed or removed must be allowed for tenants. Network
// cards aren't allowed, because an operator may have limited or removed them.
static int record_rules_check_difference(struct api_call *call, const json_t *before,
                                         const json_t *after)
{
    json_auto_t *both = json_copy((json_t *)(uintptr_t)before), *changed = json_object();
    const char *key;
    json_t *value;
    if (!changed || json_object_update(both, (json_t *)(uintptr_t)after))
        return error_set(&call->err, ENOMEM, "out of memory");
    json_object_foreach (both, key, value) {
        if (record_rules_same_member(before, after, key))
            continue;
        if (record_rules_check_member(call, key))
            return -call->err.code;
        if (json_object_get(after, key))
            json_object_set(changed, key, value);
    }
    // If an operator has left the description incomplete, check only the fields that the tenant
    // changed.
    const bool was_whole = record_rules_parse(before, true, &(struct error){0}) == 0;
    return record_rules_parse(was_whole ? after : changed, was_whole, &call->err);
}

static int record_rules_check_growth(struct api_call *call, const char *before, const char *after)
{
    const size_t length = record_rules_length(after);
    if (!call->caller->tenant[0] || length <= TENANT_TEXT_LIMIT ||
        length <= record_rules_length(before))
        return 0;
    return error_refuse(&call->err, "too-large", EFBIG,
                        "the description of a tenant's machine can't be larger than %d KiB",
                        TENANT_TEXT_LIMIT >> 10);
}

// ---- bases ----

static bool record_rules_has_base(const char *text, const char *path)
{
    json_auto_t *description = text && strstr(text, "\"base\"") ? json_loads(text, 0, NULL) : NULL;
    return json_list_find(json_object_get(description, "disks"), "base", path) != NULL;
}

static int record_rules_check_not_base(struct api_call *call, const char *path)
{
    struct record_view own;
    int r = api_all_begin(call, &own);
    for (size_t i = 0; i < call->view.machine_count && !r; i++) {
        const struct machine_entry *other = &call->view.machines[i];
        if (other->owner.ran && !other->tombstone.mod &&
            record_rules_has_base(other->machine.description, path))
            r = error_set(&call->err, EBUSY,
                          "writing to '%s' would destroy a disk of '%s', which is based on that "
                          "file. Use a copy or ',ro', or remove the disk from that machine",
                          path,
                          api_sees(call, other->machine.tenant) ? other->machine.name
                                                                : "another machine");
    }
    api_all_end(call, &own);
    return r;
}

// Refuses a writable file on which a machine's disk is based. Locks protect such a file only while
// that machine runs. Disks that the description `known` has, too, are skipped; it may be NULL.
static int record_rules_check_bases(struct api_call *call, const char *known,
                                    const struct machine_record *machine)
{
    json_auto_t *before = known ? json_loads(known, 0, NULL) : NULL;
    json_auto_t *after = json_loads(record_rules_next(machine) ?: "{}", 0, NULL);
    const json_t *disk;
    size_t i;
    json_array_foreach (json_object_get(after, "disks"), i, disk) {
        const char *path = json_field_text(disk, "path");
        if (!json_is_true(json_object_get(disk, "read_only")) &&
            !tombstone_is_named_for(path, machine->name) &&
            !json_list_has_value(json_object_get(before, "disks"), disk) &&
            record_rules_check_not_base(call, path))
            return -call->err.code;
    }
    return 0;
}

// ---- one record ----

// `before_text` is NULL for a new machine. For a tenant's new machine, ferryd has built the
// description itself.
static int record_rules_check_description(struct api_call *call, const char *before_text,
                                          const char *after_text)
{
    if (record_rules_same_text(before_text, after_text))
        return 0;
    json_auto_t *before = json_loads(before_text ? before_text : "{}", 0, NULL);
    json_auto_t *after = json_loads(after_text ? after_text : "{}", 0, NULL);
    if (!before || !after)
        return error_set(&call->err, EINVAL, "the machine's description can't be read");
    int r = record_rules_check_growth(call, before_text, after_text);
    record_rules_drop_ports(before);
    record_rules_drop_ports(after);
    if (!r && call->caller->tenant[0] && before_text)
        r = record_rules_check_difference(call, before, after);
    if (!r && !record_rules_same_member(before, after, "image"))
        r = api_image_check_version(call, json_object_get(after, "image"));
    return r;
}

static int record_rules_check_texts(struct api_call *call, const struct machine_entry *entry,
                                    const struct machine_record *after)
{
    const struct machine_record *before = &entry->machine;
    int r = api_check_texts(call, after);
    if (!r)
        r = record_rules_check_growth(call, before->placement, after->placement);
    if (!r)
        r = record_rules_check_description(call, record_rules_next(before),
                                           record_rules_next(after));
    // If the machine has no host, the next description has replaced the current one, and was
    // checked above.
    if (!r && (entry->owner.stage != OWNER_NONE || after->next))
        r = record_rules_check_description(call, before->description, after->description);
    return r;
}

static int record_rules_check_machine(struct api_call *call, struct change_put *put,
                                      struct change *change)
{
    static const struct machine_entry none;
    const struct machine_entry *found = record_view_machine(&call->view, put->key.name);
    const struct machine_entry *entry = found ? found : &none;
    const struct machine_record *before = &entry->machine, *after = &put->value.machine;
    if (!api_sees(call, after->tenant) ||
        (before->mod && strcmp(before->tenant, after->tenant) != 0))
        return error_set(&call->err, EPERM, "a machine's tenant can't be changed");
    // Only edited texts are checked, so that a machine that breaks a newer rule can still be
    // stopped and migrated.
    const bool is_edited = !record_rules_same_text(before->description, after->description) ||
                           !record_rules_same_text(before->next, after->next) ||
                           !record_rules_same_text(before->placement, after->placement);
    const bool starts = after->desired == DESIRED_RUNNING && before->desired != DESIRED_RUNNING;
    int r = is_edited ? record_rules_check_texts(call, entry, after) : 0;
    if (!r && (is_edited || starts))
        r = record_rules_check_bases(call, starts ? NULL : record_rules_next(before), after);
    if (!r && is_edited)
        r = addressing_follow(call, before, put, change);
    if (r || !after->tenant[0] || (!is_edited && !starts))
        return r;
    // The quota counts the tenant's other machines, which these two functions don't read.
    assert(call->read != api_read_machine && call->read != api_read_machine_and_hosts);
    return api_reserve(call, put->key.name, after, change);
}

// ---- a change ----

int record_rules_check(struct api_call *call, struct change *change)
{
    int r = 0;
    for (unsigned i = 0; !r && i < change->put_count; i++)
        if (change->puts[i].key.kind == RECORD_MACHINE && !change->puts[i].remove)
            r = record_rules_check_machine(call, &change->puts[i], change);
    return r;
}

uint64_t record_rules_size(const struct change *change)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct machine_record *machine = &change->puts[i].value.machine;
        if (change->puts[i].key.kind == RECORD_MACHINE && !change->puts[i].remove)
            bytes += record_rules_length(machine->description) +
                     record_rules_length(machine->next) + record_rules_length(machine->placement) +
                     record_rules_length(machine->path_policy);
    }
    return bytes;
}
