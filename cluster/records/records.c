#include "cluster/records/records.h"
#include "vmm/config/machine_spec.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

// Keys are those of the stored format. They stay as they are, so that different versions can share
// a store.
static const char *const kind_prefixes[RECORD_KINDS] = {
    [RECORD_SETTINGS] = "ferry/settings",   [RECORD_MANAGER] = "ferry/manager",
    [RECORD_HOST] = "ferry/hosts/",         [RECORD_HOST_STATUS] = "ferry/lives/",
    [RECORD_RENEWAL] = "ferry/renewals/",   [RECORD_MACHINE] = "ferry/machines/",
    [RECORD_OWNER] = "ferry/owners/",       [RECORD_STATE] = "ferry/states/",
    [RECORD_NAME] = "ferry/names/",         [RECORD_TOMBSTONE] = "ferry/tombstones/",
    [RECORD_OPERATION] = "ferry/requests/", [RECORD_REFUSED] = "ferry/refused/",
    [RECORD_TENANT] = "ferry/tenants/",     [RECORD_USAGE] = "ferry/usage/",
    [RECORD_USAGE_MONTH] = "ferry/months/", [RECORD_TOKEN] = "ferry/tokens/",
    [RECORD_AUDIT] = "ferry/audit/",        [RECORD_REFUSAL] = "ferry/refusals/",
    [RECORD_HOST_COPY] = "ferry/copies/",   [RECORD_IMAGE] = "ferry/images/",
    [RECORD_IMAGE_COPY] = "ferry/holders/", [RECORD_IMAGE_JOB] = "ferry/orders/",
    [RECORD_NETWORK] = "ferry/networks/",   [RECORD_ADDRESSING] = "ferry/addressing",
    [RECORD_REPOSITORY] = "ferry/repos/",   [RECORD_SCHEDULE] = "ferry/schedules/",
    [RECORD_BACKUP] = "ferry/backups/",     [RECORD_LOAD] = "ferry/loads/",
    [RECORD_OVERLOAD] = "ferry/overload",   [RECORD_ADMISSION] = "ferry/admission",
    [RECORD_VERDICT] = "ferry/verdicts/",
};

// ---- keys ----

struct record_key record_key_of(enum record_kind kind, const char *name)
{
    struct record_key key = {.kind = kind};
    snprintf(key.name, sizeof(key.name), "%s", name ? name : "");
    return key;
}

void record_key_format(const struct record_key *key, char out[RECORD_KEY_SIZE])
{
    snprintf(out, RECORD_KEY_SIZE, "%s%s", kind_prefixes[key->kind], key->name);
}

const char *record_kind_prefix(enum record_kind kind)
{
    return kind_prefixes[kind];
}

const char *record_name_of(const char *tenant, const char *name, char out[RECORD_NAME_SIZE])
{
    snprintf(out, RECORD_NAME_SIZE, "%s%s%s", tenant, tenant[0] ? "/" : "", name);
    return out;
}

// Whether a record can have this name. Only names and requests can have a tenant before a slash.
// The names of image copies and image jobs always have two parts.
static bool fits_kind(enum record_kind kind, const char *name)
{
    const char *slash = strchr(name, '/');
    bool is_pair = kind == RECORD_IMAGE_COPY || kind == RECORD_IMAGE_JOB;
    if (!slash)
        return !is_pair;
    return (is_pair || kind == RECORD_NAME || kind == RECORD_OPERATION) && slash > name &&
           slash[1] && !strchr(slash + 1, '/');
}

int record_key_parse(struct store_bytes bytes, struct record_key *key)
{
    for (int kind = 0; kind < RECORD_KINDS; kind++) {
        size_t length = strlen(kind_prefixes[kind]);
        bool one = kind_prefixes[kind][length - 1] != '/';
        if (bytes.length < length || memcmp(bytes.data, kind_prefixes[kind], length) != 0)
            continue;
        size_t rest = bytes.length - length;
        if (one != (rest == 0) || rest >= RECORD_NAME_SIZE || memchr(bytes.data + length, 0, rest))
            return -EINVAL;
        *key = (struct record_key){.kind = (enum record_kind)kind};
        memcpy(key->name, bytes.data + length, rest);
        return fits_kind(key->kind, key->name) ? 0 : -EINVAL;
    }
    return -EINVAL;
}

// ---- machines ----

void machine_record_advance(struct machine_record *machine)
{
    if (!machine->next)
        return;
    machine->config_text = machine->next;
    machine->next = NULL;
    machine->cpus = machine->next_cpus;
    machine->memory = machine->next_memory;
    machine->next_cpus = machine->shrink_cpus = 0;
    machine->next_memory = machine->shrink_memory = 0;
}

void machine_record_apply_next(struct machine_record *machine, struct owner_record *owner)
{
    owner->new_disks = machine_record_new_disks(machine, owner->new_disks);
    machine_record_advance(machine);
}

void machine_record_set_desired(struct machine_record *machine, enum desired_state desired)
{
    machine->desired = desired;
    machine->desired_version++;
    machine->end = (struct end_request){0};
    machine->restore[0] = 0;
    machine->restore_mode = RESTORE_AND_START;
}

void machine_record_begin_restore(struct machine_record *machine, const char *snapshot,
                                  uint64_t epoch)
{
    snprintf(machine->restore, sizeof(machine->restore), "%s@%" PRIu64, snapshot, epoch);
}

bool machine_record_needs_snapshot(const struct machine_record *machine, const char *snapshot)
{
    const size_t length = strlen(snapshot);
    return strcmp(machine->end.snapshot, snapshot) == 0 ||
           (strncmp(machine->restore, snapshot, length) == 0 && machine->restore[length] == '@');
}

bool machine_record_has_pending_size(const struct machine_record *machine)
{
    return machine->next &&
           (machine->next_cpus != machine->cpus || machine->next_memory != machine->memory);
}

bool machine_record_takes_next(const struct machine_record *machine, bool has_run)
{
    if (!machine->next || machine->restore_mode == RESTORE_AND_CONTINUE)
        return false;
    if (machine->restore[0])
        return has_run; // a new clone resumes from its template's memory
    return !machine_record_has_pending_size(machine) || !has_run ||
           machine_record_ends_guest(machine);
}

// Whether the machine has already run with the disk `next`. A read-only disk has no epoch file, so
// it counts as new when it becomes writable.
static bool has_run_with(const struct machine_config *now, uint32_t new_disks,
                         const struct disk_config *next)
{
    for (unsigned i = 0; i < now->disk_count; i++)
        if (strcmp(now->disks[i].path, next->path) == 0 &&
            now->disks[i].read_only <= next->read_only)
            return !(new_disks >> i & 1);
    return false;
}

uint32_t machine_record_new_disks(const struct machine_record *machine, uint32_t new_disks)
{
    if (!machine->next || machine->restore_mode == RESTORE_AND_CONTINUE)
        return new_disks;
    auto_spec struct machine_spec now = {0}, next = {0};
    uint32_t found = 0;
    // If out of memory, no disk counts as new: then a start may fail, but makes no empty disk.
    if (machine_spec_parse(&now, machine->config_text, NULL) == -ENOMEM)
        return 0;
    machine_spec_parse(&next, machine->next, NULL);
    for (unsigned i = 0; i < next.config.disk_count; i++)
        if (!has_run_with(&now.config, new_disks, &next.config.disks[i]))
            found |= UINT32_C(1) << i;
    return found;
}

// ---- changes ----

void change_clear(struct change *change)
{
    change->compare_count = change->put_count = 0;
}

void change_compare(struct change *change, enum record_kind kind, const char *name, uint64_t mod)
{
    if (change->compare_count == CHANGE_COMPARES)
        abort(); // a bug: each caller adds a fixed number of entries
    change->compares[change->compare_count++] =
        (struct change_compare){.key = record_key_of(kind, name), .mod = mod};
}

union record_value *change_put(struct change *change, enum record_kind kind, const char *name)
{
    if (change->put_count == CHANGE_PUTS)
        abort();
    struct change_put *put = &change->puts[change->put_count++];
    memset(put, 0, sizeof(*put));
    put->key = record_key_of(kind, name);
    return &put->value;
}

void change_remove(struct change *change, enum record_kind kind, const char *name)
{
    change_put(change, kind, name);
    change->puts[change->put_count - 1].remove = true;
}
