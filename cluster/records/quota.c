#include "cluster/records/quota.h"

#include <string.h>
#include <sys/param.h>

#include "base/json_fields.h"
#include "base/net/net_reach.h"
#include "base/units.h"
#include "cluster/records/facts.h"
#include "cluster/worker/cluster_copy.h"
#include "vmm/cpu/cpu_model.h"

static const char *const numbers[] = {"machines", "cpus", "memory", "disk"};
enum { NUMBERS = sizeof(numbers) / sizeof(numbers[0]), LABELS_LIMIT = 32 };

// ---- limits ----

static int quota_check_number(const char *key, const json_t *value, struct error *err)
{
    if (json_is_null(value) || (json_is_integer(value) && json_integer_value(value) >= 0))
        return 0;
    return error_set(err, EINVAL, "limit \"%.60s\" must be a non-negative number or null", key);
}

static int check_labels(const json_t *labels, struct error *err)
{
    const char *label;
    json_t *value;
    if (json_is_null(labels))
        return 0;
    if (!json_is_object(labels) || json_object_size(labels) > LABELS_LIMIT)
        return error_set(err, EINVAL,
                         "\"labels\" must be an object with up to %d labels and their limits",
                         LABELS_LIMIT);
    json_object_foreach ((json_t *)(uintptr_t)labels, label, value) {
        if (!word_is_valid(label))
            return error_set(err, EINVAL, "invalid label '%.60s'", label);
        if (quota_check_number(label, value, err))
            return -err->code;
    }
    return 0;
}

static int check_networks(const json_t *value, struct error *err)
{
    struct net_reach reach;
    if (json_is_null(value))
        return 0;
    return json_is_string(value) && json_string_length(value)
               ? net_reach_parse(&reach, json_string_value(value), err)
               : error_set(err, EINVAL,
                           "the limit \"" QUOTA_NETWORKS "\" must be a list of networks");
}

static int quota_check_agreement(const char *key, const json_t *value, struct error *err)
{
    const char *text = json_string_value(value);
    bool is_path = strcmp(key, QUOTA_ACCEPT_KERNELS) == 0;
    if (json_is_null(value) || (text && (is_path ? text[0] == '/' : name_is_valid(text))))
        return 0;
    return error_set(err, EINVAL, "\"%s\" must be %s", key,
                     is_path ? "an absolute path" : "a name of " NAME_RULE);
}

static int quota_check_permission(const char *key, const json_t *value, struct error *err)
{
    if (json_is_null(value) || strcmp(json_string_value(value) ?: "", "allow") == 0)
        return 0;
    return error_set(err, EINVAL, "\"%s\" must be 'allow', or 'none' (null in JSON)", key);
}

static bool quota_is_agreement(const char *key)
{
    return strcmp(key, QUOTA_ACCEPT_FROM) == 0 || strcmp(key, QUOTA_ACCEPT_POOL) == 0 ||
           strcmp(key, QUOTA_ACCEPT_KERNELS) == 0;
}

int quota_check_limits(const json_t *limits, struct error *err)
{
    const char *key;
    json_t *value;
    json_object_foreach ((json_t *)(uintptr_t)limits, key, value) {
        bool known = false;
        for (int i = 0; i < NUMBERS; i++)
            known = known || strcmp(key, numbers[i]) == 0;
        int r;
        if (strcmp(key, "labels") == 0)
            r = check_labels(value, err);
        else if (strcmp(key, QUOTA_NETWORKS) == 0)
            r = check_networks(value, err);
        else if (quota_is_agreement(key))
            r = quota_check_agreement(key, value, err);
        else if (strcmp(key, "nested") == 0)
            r = quota_check_permission(key, value, err);
        else if (known)
            r = quota_check_number(key, value, err);
        else
            r = error_set(err, EINVAL, "unknown limit \"%.60s\"", key);
        if (r)
            return r;
    }
    return 0;
}

static json_t *quota_limits(const struct record_view *view, const char *tenant)
{
    const struct tenant_entry *entry = tenant[0] ? record_view_tenant(view, tenant) : NULL;
    return entry && entry->tenant.limits ? json_loads(entry->tenant.limits, 0, NULL) : NULL;
}

char *quota_text(const struct record_view *view, const char *tenant, const char *key)
{
    json_auto_t *limits = quota_limits(view, tenant);
    const char *text = json_string_value(json_object_get(limits, key));
    return text ? strdup(text) : NULL;
}

char *quota_networks(const struct record_view *view, const char *tenant)
{
    return quota_text(view, tenant, QUOTA_NETWORKS);
}

// ---- use ----

static void quota_add(json_t *use, const char *key, uint64_t amount)
{
    json_int_t before = json_integer_value(json_object_get(use, key));
    json_int_t sum =
        amount > (uint64_t)(INT64_MAX - before) ? INT64_MAX : before + (json_int_t)amount;
    json_object_set_new(use, key, json_integer(sum));
}

// Returns the size of all disks that a machine can write, as far as its configuration states the
// sizes, and of the other files that were copied for it. Sets `unknown` if a size is missing.
static uint64_t disk_size(const struct machine_spec *spec, bool *unknown)
{
    // The first disk of a machine from an image is made for it, with this size.
    const json_t *image = cluster_copy_of(spec) ? NULL : spec->image;
    uint64_t sum = json_field_number(cluster_copy_of(spec), "extra_size");
    for (unsigned i = 0; i < spec->config.disk_count; i++) {
        const struct disk_config *disk = &spec->config.disks[i];
        if (disk->read_only)
            continue;
        const uint64_t initial = i == 0 ? json_field_number(image, "disk_size") : 0;
        const uint64_t size = initial > disk->size ? initial : disk->size;
        *unknown = *unknown || !size;
        sum += size;
    }
    return sum;
}

static void add_labels(json_t *labels, const char *placement)
{
    json_auto_t *object = placement ? json_loads(placement, 0, NULL) : NULL;
    const json_t *label;
    size_t i;
    json_array_foreach (json_object_get(object, "labels"), i, label) {
        if (json_object_get(labels, json_string_value(label)))
            quota_add(labels, json_string_value(label), 1);
    }
}

// Adds one machine. Its pending sizes already count, because they can take effect at any time.
// Returns whether the size of one of its disks is unknown.
static bool quota_add_machine(json_t *use, const struct machine_record *machine, bool exists,
                              bool runs)
{
    bool unknown = false;
    if (exists) {
        const char *text = machine->next ? machine->next : machine->config_text;
        auto_spec struct machine_spec spec = {0};
        machine_spec_parse(&spec, text, NULL);
        quota_add(use, "machines", 1);
        quota_add(use, "disk", disk_size(&spec, &unknown) * (machine->replica[0] ? 2 : 1));
    }
    if (runs) {
        quota_add(use, "cpus", MAX(machine->cpus, machine->next_cpus));
        quota_add(use, "memory", MAX(machine->memory, machine->next_memory));
        add_labels(json_object_get(use, "labels"), machine->placement);
    }
    return unknown;
}

json_t *quota_use(const struct record_view *view, const char *tenant, const json_t *limits,
                  const char *except)
{
    json_t *use = json_object(), *labels = json_object(), *value;
    const char *label;
    for (int i = 0; i < NUMBERS; i++)
        json_object_set_new(use, numbers[i], json_integer(0));
    json_object_foreach (json_object_get(limits, "labels"), label, value)
        json_object_set_new(labels, label, json_integer(0));
    json_object_set_new(use, "labels", labels);
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        const struct machine_record *machine = &entry->machine;
        if (!machine->mod || strcmp(machine->tenant, tenant) != 0 ||
            (except && strcmp(entry->uuid, except) == 0))
            continue;
        // A machine may still run after it was stopped or deleted, until it has no owner.
        bool deleted = entry->tombstone.mod;
        quota_add_machine(use, machine, !deleted,
                          owner_is_for_guest(&entry->owner) ||
                              (machine->desired == DESIRED_RUNNING && !deleted));
    }
    return use;
}

// ---- comparing ----

static const char *format(const char *key, json_int_t amount, char *out, size_t size)
{
    if (strcmp(key, "memory") == 0 || strcmp(key, "disk") == 0)
        return units_format_size((uint64_t)amount, out, size);
    snprintf(out, size, "%lld", (long long)amount);
    return out;
}

struct comparison {
    const char *tenant;
    const json_t *limits;
    const json_t *others;         // used by the other machines
    const json_t *before, *after; // used by all, without and with the change
};

// A tenant that is already over a limit can still make changes that don't increase that usage.
static int quota_compare(const struct comparison *c, struct error *err)
{
    const char *key;
    json_t *limit;
    json_object_foreach ((json_t *)(uintptr_t)c->limits, key, limit) {
        const struct comparison part = {c->tenant, limit, json_object_get(c->others, key),
                                        json_object_get(c->before, key),
                                        json_object_get(c->after, key)};
        json_int_t most = json_integer_value(limit), others = json_integer_value(part.others);
        json_int_t sum = json_integer_value(part.after);
        char texts[3][32];
        if (json_is_object(limit) && quota_compare(&part, err))
            return -err->code;
        if (json_is_object(limit) || sum <= most || sum <= json_integer_value(part.before))
            continue;
        return error_refuse(err, "quota", EDQUOT,
                            "tenant '%s' would exceed its %s quota of %s (other machines: %s, "
                            "this machine: %s). For details, run: ferry cluster tenant show %s",
                            c->tenant, strcmp(key, "cpus") == 0 ? "vCPU" : key,
                            format(key, most, texts[0], sizeof(texts[0])),
                            format(key, others, texts[1], sizeof(texts[1])),
                            format(key, sum - others, texts[2], sizeof(texts[2])), c->tenant);
    }
    return 0;
}

// `entry` is the machine before the change, or NULL.
static int quota_check(const struct record_view *view, const char *uuid,
                       const struct machine_entry *entry, const struct machine_record *after,
                       const json_t *limits, struct error *err)
{
    bool exists = entry && entry->machine.mod, owned = entry && owner_is_for_guest(&entry->owner);
    json_auto_t *others = quota_use(view, after->tenant, limits, uuid);
    json_auto_t *now = json_deep_copy(others), *then = json_deep_copy(others);
    // For the use before the change, only the desired state counts. An owner doesn't prove that the
    // quota was reserved, because a manager may have assigned the machine just after it was
    // stopped.
    bool was_unknown = exists && quota_add_machine(now, &entry->machine, true,
                                                   entry->machine.desired == DESIRED_RUNNING);
    const struct comparison comparison = {after->tenant, limits, others, now, then};
    bool unknown = quota_add_machine(then, after, true, owned || after->desired == DESIRED_RUNNING);
    int r = quota_compare(&comparison, err);
    if (!r && unknown && !was_unknown && json_object_get(limits, "disk"))
        r = error_refuse(err, "quota", EDQUOT,
                         "tenant '%s' has a disk quota, so every disk needs a known size. Pass "
                         "--disk-size, or add size= to --disk",
                         after->tenant);
    return r;
}

static bool quota_is_nested(const char *config_text)
{
    auto_spec struct machine_spec spec = {0};
    // If memory runs out, the answer errs on the safe side.
    return config_text && (machine_spec_parse(&spec, config_text, NULL) == -ENOMEM ||
                           cpu_model_is_nested(spec.config.cpu_model));
}

bool quota_has_nesting(const struct machine_record *machine)
{
    return quota_is_nested(machine->config_text) || quota_is_nested(machine->next);
}

// This is the only check of a tenant's permission: saved state can't use nesting unless the record
// does (vmm/grants.h), and the permission can't be revoked while any record does.
static int quota_check_nesting(const struct machine_record *after, const json_t *limits,
                               struct error *err)
{
    if (json_object_get(limits, "nested") || !quota_has_nesting(after))
        return 0;
    return error_refuse(err, "quota", EPERM,
                        "tenant '%s' isn't allowed to use nested virtualization. Ask an "
                        "administrator to run: ferry cluster tenant set %s --nested allow",
                        after->tenant, after->tenant);
}

int quota_reserve(const struct record_view *view, const char *uuid,
                  const struct machine_record *after, struct change *change, struct error *err)
{
    const char *name = after->tenant;
    if (!name[0])
        return 0;
    const struct tenant_entry *tenant = record_view_tenant(view, name);
    if (!tenant)
        return error_set(err, ENOENT,
                         "tenant '%s' not found. To create it, run: ferry cluster tenant set %s",
                         name, name);
    json_auto_t *limits = quota_limits(view, name);
    const struct machine_entry *before = record_view_machine(view, uuid);
    int r = quota_check_nesting(after, limits, err);
    if (!r && json_object_size(limits))
        r = quota_check(view, uuid, before, after, limits, err);
    if (!r)
        change_compare(change, RECORD_TENANT, name, tenant->tenant.mod);
    // Without limits, only a new machine must conflict with another change: the tenant's removal.
    const bool is_new =
        !before || !before->machine.mod || strcmp(before->machine.tenant, name) != 0;
    if (!r && (is_new || json_object_size(limits))) {
        struct tenant_record *record = &change_put(change, RECORD_TENANT, name)->tenant;
        *record = tenant->tenant;
        record->changes++;
    }
    return r;
}

int quota_check_restart(const struct record_view *view, const struct machine_entry *entry,
                        struct error *err)
{
    json_auto_t *limits = quota_limits(view, entry->machine.tenant);
    if (!entry->machine.tenant[0] || !json_object_size(limits))
        return 0;
    struct machine_entry stopped = *entry;
    struct machine_record started = entry->machine;
    stopped.machine.desired = DESIRED_STOPPED;
    started.desired = DESIRED_RUNNING;
    machine_record_advance(&started);
    return quota_check(view, entry->uuid, &stopped, &started, limits, err);
}

uint64_t quota_free_disk(const struct record_view *view, const char *tenant)
{
    json_auto_t *limits = quota_limits(view, tenant);
    if (!json_is_integer(json_object_get(limits, "disk")))
        return UINT64_MAX;
    json_auto_t *use = quota_use(view, tenant, NULL, NULL);
    const uint64_t limit = json_field_number(limits, "disk");
    const uint64_t used = json_field_number(use, "disk");
    return use && used < limit ? limit - used : 0;
}
