#include "cluster/api/record_rules.h"

#include <assert.h>
#include <string.h>

#include "base/text/text_list.h"
#include "cluster/api/addressing.h"
#include "cluster/api/balance/survey.h"
#include "cluster/api/methods.h"
#include "cluster/api/methods/api_replicas.h"
#include "cluster/api/named_files.h"
#include "cluster/records/facts.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/whereabouts.h"
#include "host/pools/pools.h"
#include "vmm/config/machine_slots.h"
#include "vmm/config/machine_spec.h"
#include "vmm/cpu/cpu_model.h"

static bool record_rules_same_text(const char *a, const char *b)
{
    return a == b || (a && b && strcmp(a, b) == 0);
}

static size_t record_rules_length(const char *text)
{
    return text ? strlen(text) : 0;
}

// The configuration of the next start.
static const char *record_rules_next(const struct machine_record *machine)
{
    return machine->next ? machine->next : machine->config_text;
}

// ---- what a tenant may choose ----

enum config_origin record_rules_origin(const struct api_call *call)
{
    return call->caller->tenant[0] ? ORIGIN_TENANT : ORIGIN_CLUSTER;
}

static bool record_rules_same_image(const struct machine_spec *a, const struct machine_spec *b)
{
    return a->image == b->image || json_equal(a->image, b->image);
}

// Removes the NICs' open ports before configurations are compared, because tenants may change them.
static void record_rules_drop_ports(struct machine_config *config)
{
    for (unsigned i = 0; i < config->net_count; i++) {
        config->nets[i].rules.limits_ports = false;
        config->nets[i].rules.open_count = 0;
    }
}

// Each configuration field that is added, changed or removed must be allowed for tenants.
// NICs aren't allowed, because an operator may have limited or removed them.
static int record_rules_check_difference(struct api_call *call, struct machine_spec *before,
                                         struct machine_spec *after)
{
    char keys[80];
    record_rules_drop_ports(&before->config);
    record_rules_drop_ports(&after->config);
    // ferryd stores the slots of all devices when a tenant adds a balloon, for example.
    machine_slots_forget(&before->config);
    machine_slots_forget(&after->config);
    const config_members refused =
        machine_config_differences(&before->config, &after->config) & ~CONFIG_TENANT_SETTINGS;
    if (refused)
        return config_origin_refuse(ORIGIN_TENANT,
                                    config_members_format(refused, keys, sizeof(keys)), &call->err);
    if (!record_rules_same_image(before, after))
        return config_origin_refuse(ORIGIN_TENANT, "image", &call->err);
    // An operator may have left the configuration incomplete.
    if (machine_config_check(&before->config, &(struct error){0}) != 0 ||
        machine_config_check(&after->config, &call->err) == 0)
        return 0;
    call->err.answer = "invalid-params";
    return -call->err.code;
}

static int record_rules_check_growth(struct api_call *call, const char *before, const char *after)
{
    const size_t length = record_rules_length(after);
    if (!call->caller->tenant[0] || length <= TENANT_TEXT_LIMIT ||
        length <= record_rules_length(before))
        return 0;
    return error_refuse(&call->err, "too-large", EFBIG,
                        "machine configuration is too large (maximum for tenants: %d KiB)",
                        TENANT_TEXT_LIMIT >> 10);
}

// ---- bases ----

// A machine only claims its disks at its first start, so until then, this check protects them.
static int record_rules_check_writable(struct api_call *call, const struct machine_record *machine,
                                       const char *path, bool is_added)
{
    struct record_view own;
    int r = api_all_begin(call, &own);
    for (size_t i = 0; i < call->view.machine_count && !r; i++) {
        const struct machine_entry *other = &call->view.machines[i];
        const char *host = machine->host, *holder = other->owner.holder.host;
        const bool is_self = strcmp(other->machine.name, machine->name) == 0;
        const bool ran = other->owner.ran;
        const bool is_elsewhere = host[0] && holder[0] && strcmp(host, holder) != 0;
        if (other->tombstone.mod || (!ran && (is_self || is_elsewhere || !is_added)))
            continue;
        if (whereabouts_has_file(&call->view, other, ran ? RESOURCE_BASE : RESOURCE_DISK, path))
            r = error_set(&call->err, EBUSY,
                          "attaching '%s' read-write would corrupt a disk used by machine '%s'%s. "
                          "Use a copy, or add ',ro' to attach the file read-only",
                          path, other->machine.name,
                          ran ? " (that disk is based on this file)" : "");
    }
    api_all_end(call, &own);
    return r;
}

// Refuses a writable file on which a machine's disk is based. Locks protect such a file only while
// that machine runs. Except at a start, it skips the disks in `known`, which may be NULL.
static int record_rules_check_bases(struct api_call *call, const char *known,
                                    const struct machine_record *machine, bool starts)
{
    auto_spec struct machine_spec before = {0}, after = {0};
    machine_spec_parse(&before, known, NULL);
    machine_spec_parse(&after, record_rules_next(machine), NULL);
    for (unsigned i = 0; i < after.config.disk_count; i++) {
        const struct disk_config *disk = &after.config.disks[i];
        const struct disk_config *old = machine_config_find_path(&before.config, disk->path);
        if (!disk->read_only && !tombstone_is_named_for(disk->path, machine->name) &&
            (starts || !disk_config_equal(old, disk)) &&
            record_rules_check_writable(call, machine, disk->path, !old || old->read_only))
            return -call->err.code;
    }
    return 0;
}

// ---- disks of deleted machines ----

static int record_rules_check_not_deleted(struct api_call *call, const char *path)
{
    struct record_view own;
    int r = api_all_begin(call, &own);
    for (size_t i = 0; i < call->view.machine_count && !r; i++) {
        const struct tombstone_record *tombstone = &call->view.machines[i].tombstone;
        if (tombstone->mod && tombstone_deletes_path(tombstone, path))
            r = error_set(&call->err, EBUSY, "'%s' is being deleted along with its machine", path);
    }
    api_all_end(call, &own);
    return r;
}

// Refuses a disk or a base that is being deleted. If the deletion starts after this check, its
// hosts either see the new record and keep the file, or have deleted the file before the change.
static int record_rules_check_deletions(struct api_call *call, const char *known,
                                        const struct machine_record *machine)
{
    auto_spec struct machine_spec after = {0};
    machine_spec_parse(&after, record_rules_next(machine), NULL);
    for (unsigned i = 0; i < after.config.disk_count; i++) {
        const char *const paths[] = {after.config.disks[i].path, after.config.disks[i].base};
        for (unsigned k = 0; k < 2 && paths[k]; k++) {
            const bool is_new = !known || !strstr(known, paths[k]);
            if (is_new && pool_volume_key(paths[k]) &&
                !tombstone_is_named_for(paths[k], machine->name) &&
                record_rules_check_not_deleted(call, paths[k]))
                return -call->err.code;
        }
    }
    return 0;
}

// ---- one record ----

// Whether the machine's next start needs more CPUs or memory than before.
static bool record_rules_enlarges(struct machine_record before, struct machine_record after)
{
    machine_record_advance(&before);
    machine_record_advance(&after);
    return after.cpus > before.cpus || after.memory > before.memory;
}

int record_rules_check_upgraded(struct api_call *call, const char *feature)
{
    struct record_view own;
    int r = api_all_begin(call, &own);
    if (!r)
        r = api_check_format(call, FORMAT_EDITS, feature);
    api_all_end(call, &own);
    return r;
}

// Hosts of version 0.4.0 can't read a configuration that uses any of these features.
static int record_rules_check_format(struct api_call *call, const struct machine_spec *spec)
{
    const struct machine_config *config = &spec->config;
    if (spec->given & CONFIG_MAXIMUMS)
        return record_rules_check_upgraded(call, "resizable machines");
    if (cpu_model_is_nested(config->cpu_model))
        return record_rules_check_upgraded(call, "nested virtualization");
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].link_down)
            return record_rules_check_upgraded(call, "saving a NIC's up/down state");
    return 0;
}

// `before_text` is NULL for a new machine. For a tenant's new machine, ferryd has built the
// configuration itself.
static int record_rules_check_config(struct api_call *call, const char *before_text,
                                     const char *after_text)
{
    if (record_rules_same_text(before_text, after_text))
        return 0;
    auto_spec struct machine_spec before = {0}, after = {0};
    if (machine_spec_parse(&before, before_text, NULL) == -ENOMEM ||
        machine_spec_parse(&after, after_text, NULL) == -ENOMEM)
        return error_set(&call->err, EINVAL, "cannot read the machine configuration");
    int r = record_rules_check_growth(call, before_text, after_text);
    if (!r && call->caller->tenant[0] && before_text)
        r = api_blame_caller(call, record_rules_check_difference(call, &before, &after));
    if (!r && !record_rules_same_image(&before, &after))
        r = api_image_check_version(call, after.image);
    return r ? r : record_rules_check_format(call, &after);
}

static int record_rules_check_texts(struct api_call *call, const struct machine_entry *entry,
                                    const struct machine_record *after)
{
    const struct machine_record *before = &entry->machine;
    int r = api_check_texts(call, after);
    if (!r)
        r = record_rules_check_growth(call, before->placement, after->placement);
    if (!r)
        r = record_rules_check_config(call, record_rules_next(before), record_rules_next(after));
    // If the machine has no host, the next configuration has replaced the current one, and was
    // checked above.
    if (!r && (entry->owner.stage != OWNER_NONE || after->next))
        r = record_rules_check_config(call, before->config_text, after->config_text);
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
        return error_set(&call->err, EPERM, "moving a machine to another tenant is not allowed");
    // Only edited texts are checked, so that a machine that breaks a newer rule can still be
    // stopped and migrated.
    const bool is_edited = !record_rules_same_text(before->config_text, after->config_text) ||
                           !record_rules_same_text(before->next, after->next) ||
                           !record_rules_same_text(before->placement, after->placement);
    const bool has_new_replica =
        strcmp(before->replica, after->replica) != 0 || before->max_loss_ns != after->max_loss_ns;
    const bool starts = after->desired == DESIRED_RUNNING && before->desired != DESIRED_RUNNING;
    const bool is_changed = is_edited || strcmp(before->host, after->host) != 0;
    // The trial of a restart that is under way doesn't hold for the new record.
    if (is_changed)
        put->value.machine.end.host[0] = 0;
    int r = is_edited ? record_rules_check_texts(call, entry, after) : 0;
    if (!r && after->replica[0] && (is_changed || has_new_replica))
        r = api_replicas_check(call, entry, after);
    if (!r && (is_edited || starts))
        r = record_rules_check_bases(call, record_rules_next(before), after, starts);
    if (!r && is_edited)
        r = record_rules_check_deletions(call, record_rules_next(before), after);
    if (!r && is_edited)
        r = addressing_follow(call, before, put, change);
    const bool grows = after->desired == DESIRED_RUNNING && record_rules_enlarges(*before, *after);
    if (!r && (starts || grows) && call->view.settings.keep_spare_capacity)
        r = survey_admit(call, entry, put->key.name, change);
    if (!r && after->tenant[0] && (is_edited || starts || has_new_replica)) {
        // The quota counts the tenant's other machines, which these two functions don't read.
        assert(call->read != api_read_machine && call->read != api_read_machine_and_hosts);
        r = api_reserve(call, put->key.name, after, change);
    }
    // Clones, restored machines and arriving machines only have files that ferry chose.
    if (!r && (is_changed || (starts && named_files_are_unchecked(entry))) && call->method &&
        text_list_has("vm.create vm.set vm.rules vm.start vm.restart", ' ', call->method->name))
        r = named_files_check(call, entry, after, change);
    return r;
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
            bytes += record_rules_length(machine->config_text) +
                     record_rules_length(machine->next) + record_rules_length(machine->placement) +
                     record_rules_length(machine->path_policy);
    }
    return bytes;
}
