#include "cluster/records/view.h"

#include <stdlib.h>
#include <string.h>

#include "base/array.h"

void record_view_init(struct record_view *view)
{
    memset(view, 0, sizeof(*view));
}

void record_view_clear(struct record_view *view)
{
    for (size_t i = 0; i < view->machine_count; i++)
        record_free(RECORD_MACHINE, &view->machines[i].machine);
    for (size_t i = 0; i < view->host_count; i++)
        record_free(RECORD_HOST, &view->hosts[i].host);
    for (size_t i = 0; i < view->tenant_count; i++)
        record_free(RECORD_TENANT, &view->tenants[i].tenant);
    view->machine_count = view->host_count = view->tenant_count = view->network_count = 0;
    view->settings.mod = view->manager.mod = view->overload.mod = 0;
}

void record_view_free(struct record_view *view)
{
    record_view_clear(view);
    free(view->hosts);
    free(view->machines);
    free(view->tenants);
    free(view->networks);
    record_view_init(view);
}

size_t record_view_search(const void *entries, size_t count, size_t size, const char *name,
                          bool *found)
{
    size_t low = 0, high = count;
    *found = false;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        int order = strcmp((const char *)entries + middle * size, name);
        if (order == 0) {
            *found = true;
            return middle;
        }
        if (order < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

// Finds the entry of that name, or inserts an empty one. Returns NULL if out of memory.
static void *view_obtain(void **entries, size_t *count, size_t *capacity, size_t size,
                         const char *name)
{
    bool found;
    size_t index = record_view_search(*entries, *count, size, name, &found);
    if (found)
        return (char *)*entries + index * size;
    if (array_reserve_sized(entries, *count, capacity, size))
        return NULL;
    char *at = (char *)*entries + index * size;
    memmove(at + size, at, (*count - index) * size);
    memset(at, 0, size);
    strcpy(at, name);
    ++*count;
    return at;
}

static struct host_entry *obtain_host(struct record_view *view, const char *name)
{
    return strlen(name) > NAME_LIMIT
               ? NULL
               : view_obtain((void **)&view->hosts, &view->host_count, &view->host_capacity,
                             sizeof(*view->hosts), name);
}

static struct machine_entry *obtain_machine(struct record_view *view, const char *uuid)
{
    return strlen(uuid) >= UUID_TEXT_SIZE
               ? NULL
               : view_obtain((void **)&view->machines, &view->machine_count,
                             &view->machine_capacity, sizeof(*view->machines), uuid);
}

static struct tenant_entry *obtain_tenant(struct record_view *view, const char *name)
{
    return strlen(name) > NAME_LIMIT
               ? NULL
               : view_obtain((void **)&view->tenants, &view->tenant_count, &view->tenant_capacity,
                             sizeof(*view->tenants), name);
}

static struct network_entry *obtain_network(struct record_view *view, const char *name)
{
    return strlen(name) > NAME_LIMIT
               ? NULL
               : view_obtain((void **)&view->networks, &view->network_count,
                             &view->network_capacity, sizeof(*view->networks), name);
}

// Where a view keeps one record.
struct slot {
    void *record; // a struct of the record's kind; NULL if out of memory
    size_t size;  // 0 for kinds that views don't hold
};

// offsetof() and sizeof() need the name of the field.
// NOLINTNEXTLINE(bugprone-macro-parentheses)
#define SLOT(entry, field) ((struct slot){(entry) ? &(entry)->field : NULL, sizeof((entry)->field)})

static struct slot find_slot(struct record_view *view, const struct record_key *key)
{
    struct host_entry *host;
    struct machine_entry *machine;
    struct tenant_entry *tenant;
    struct network_entry *network;
    switch (key->kind) {
    case RECORD_SETTINGS:
        return SLOT(view, settings);
    case RECORD_MANAGER:
        return SLOT(view, manager);
    case RECORD_OVERLOAD:
        return SLOT(view, overload);
    case RECORD_HOST:
        host = obtain_host(view, key->name);
        return SLOT(host, host);
    case RECORD_HOST_STATUS:
        host = obtain_host(view, key->name);
        return SLOT(host, status);
    case RECORD_RENEWAL:
        host = obtain_host(view, key->name);
        return SLOT(host, renewal);
    case RECORD_HOST_COPY:
        host = obtain_host(view, key->name);
        return SLOT(host, copy);
    case RECORD_MACHINE:
        machine = obtain_machine(view, key->name);
        return SLOT(machine, machine);
    case RECORD_OWNER:
        machine = obtain_machine(view, key->name);
        return SLOT(machine, owner);
    case RECORD_STATE:
        machine = obtain_machine(view, key->name);
        return SLOT(machine, state);
    case RECORD_TOMBSTONE:
        machine = obtain_machine(view, key->name);
        return SLOT(machine, tombstone);
    case RECORD_TENANT:
        tenant = obtain_tenant(view, key->name);
        return SLOT(tenant, tenant);
    case RECORD_NETWORK:
        network = obtain_network(view, key->name);
        return SLOT(network, network);
    default:
        return (struct slot){0};
    }
}

int record_view_add(struct record_view *view, struct record *record)
{
    struct slot slot = find_slot(view, &record->key);
    if (!slot.record) {
        record_free(record->key.kind, &record->value);
        return slot.size ? -ENOMEM : 0;
    }
    record_free(record->key.kind, slot.record);
    memcpy(slot.record, &record->value, slot.size);
    return 0;
}

int record_view_mark_unreadable(struct record_view *view, const struct record_key *key)
{
    const enum record_kind kind = key->kind;
    if (kind == RECORD_HOST || kind == RECORD_HOST_STATUS || kind == RECORD_RENEWAL ||
        kind == RECORD_HOST_COPY) {
        struct host_entry *host = obtain_host(view, key->name);
        if (!host)
            return -ENOMEM;
        host->is_unreadable = true;
    } else if (kind == RECORD_MACHINE || kind == RECORD_OWNER || kind == RECORD_STATE ||
               kind == RECORD_TOMBSTONE) {
        struct machine_entry *entry = obtain_machine(view, key->name);
        if (!entry)
            return -ENOMEM;
        entry->is_unreadable = true;
        if (!entry->machine.mod) {
            entry->machine.mod = 1;
            strcpy(entry->machine.name, entry->uuid);
        }
    }
    return 0;
}

static void drop_entry(void *entries, size_t *count, size_t size, size_t index)
{
    char *at = (char *)entries + index * size;
    memmove(at, at + size, (--*count - index) * size);
}

void record_view_remove(struct record_view *view, const struct record_key *key)
{
    bool found;
    struct slot slot = find_slot(view, key);
    if (!slot.record)
        return;
    record_free(key->kind, slot.record);
    memset(slot.record, 0, slot.size);
    size_t index = record_view_search(view->machines, view->machine_count, sizeof(*view->machines),
                                      key->name, &found);
    const struct machine_entry *machine = found ? &view->machines[index] : NULL;
    if (machine && !machine->machine.mod && !machine->owner.mod && !machine->state.mod &&
        !machine->tombstone.mod)
        drop_entry(view->machines, &view->machine_count, sizeof(*view->machines), index);
    index =
        record_view_search(view->hosts, view->host_count, sizeof(*view->hosts), key->name, &found);
    const struct host_entry *host = found ? &view->hosts[index] : NULL;
    if (host && !host->host.mod && !host->status.mod && !host->renewal.mod && !host->copy.mod)
        drop_entry(view->hosts, &view->host_count, sizeof(*view->hosts), index);
    index = record_view_search(view->tenants, view->tenant_count, sizeof(*view->tenants), key->name,
                               &found);
    if (found && !view->tenants[index].tenant.mod)
        drop_entry(view->tenants, &view->tenant_count, sizeof(*view->tenants), index);
    index = record_view_search(view->networks, view->network_count, sizeof(*view->networks),
                               key->name, &found);
    if (found && !view->networks[index].network.mod)
        drop_entry(view->networks, &view->network_count, sizeof(*view->networks), index);
}

int record_view_apply(struct record_view *view, const struct change *change, uint64_t revision)
{
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        struct record record = {.key = put->key};
        int r = record_copy(put->key.kind, &put->value, &record.value);
        if (r)
            return r;
        record.value.mod = put->remove ? 0 : revision;
        r = record_view_add(view, &record);
        if (r)
            return r;
    }
    if (revision > view->revision)
        view->revision = revision;
    return 0;
}

int record_view_copy_hosts(struct record_view *to, const struct record_view *from, const char *host)
{
    int r = 0;
    to->revision = from->revision;
    to->settings = from->settings;
    to->manager = from->manager;
    to->overload = from->overload;
    for (size_t i = 0; i < from->host_count && !r; i++) {
        const struct host_entry *old = &from->hosts[i];
        struct host_entry *new = obtain_host(to, old->name);
        if (!new)
            return -ENOMEM;
        *new = *old;
        if (host && strcmp(old->name, host) != 0)
            new->host.facts = NULL;
        r = record_copy_texts(RECORD_HOST, &new->host);
    }
    for (size_t i = 0; i < from->tenant_count && !r; i++) {
        struct tenant_entry *new = obtain_tenant(to, from->tenants[i].name);
        if (!new)
            return -ENOMEM;
        *new = from->tenants[i];
        r = record_copy_texts(RECORD_TENANT, &new->tenant);
    }
    for (size_t i = 0; i < from->network_count && !r; i++) {
        struct network_entry *new = obtain_network(to, from->networks[i].name);
        if (!new)
            return -ENOMEM;
        *new = from->networks[i];
    }
    return r;
}

int record_view_copy_machine(struct record_view *to, const struct machine_entry *machine)
{
    struct machine_entry *new = obtain_machine(to, machine->uuid);
    if (!new)
        return -ENOMEM;
    *new = *machine;
    return record_copy_texts(RECORD_MACHINE, &new->machine);
}

const struct host_entry *record_view_host(const struct record_view *view, const char *name)
{
    bool found;
    size_t index =
        record_view_search(view->hosts, view->host_count, sizeof(*view->hosts), name, &found);
    return found ? &view->hosts[index] : NULL;
}

const struct machine_entry *record_view_machine(const struct record_view *view, const char *uuid)
{
    bool found;
    size_t index = record_view_search(view->machines, view->machine_count, sizeof(*view->machines),
                                      uuid, &found);
    return found ? &view->machines[index] : NULL;
}

static int machine_pointer_order(const void *a, const void *b)
{
    const struct machine_entry *const *one = a, *const *other = b;
    return (*one > *other) - (*one < *other);
}

const struct machine_entry **record_view_select(const struct record_view *view, json_t *set)
{
    const struct machine_entry **list = calloc(json_object_size(set) + 1, sizeof(void *));
    const char *uuid;
    json_t *value;
    size_t count = 0;
    if (!list)
        return NULL;
    json_object_foreach (set, uuid, value) {
        list[count] = record_view_machine(view, uuid);
        count += list[count] != NULL;
    }
    qsort(list, count, sizeof(void *), machine_pointer_order);
    return list;
}

const struct tenant_entry *record_view_tenant(const struct record_view *view, const char *name)
{
    bool found;
    size_t index =
        record_view_search(view->tenants, view->tenant_count, sizeof(*view->tenants), name, &found);
    return found ? &view->tenants[index] : NULL;
}

const struct network_entry *record_view_network(const struct record_view *view, const char *name)
{
    bool found;
    size_t index = record_view_search(view->networks, view->network_count, sizeof(*view->networks),
                                      name, &found);
    return found ? &view->networks[index] : NULL;
}

size_t record_view_machines_after(const struct record_view *view, const char *uuid)
{
    bool found;
    size_t index = record_view_search(view->machines, view->machine_count, sizeof(*view->machines),
                                      uuid, &found);
    return index + found;
}

const struct host_entry *record_view_outdated_host(const struct record_view *view, uint32_t format)
{
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (host->host.facts && host->host.format < format && !host->status.declared_dead)
            return host;
    }
    return NULL;
}

bool record_view_owner_is_over(const struct record_view *view, const struct owner_record *owner)
{
    if (owner->stage == OWNER_NONE)
        return false;
    const struct host_entry *host = record_view_host(view, owner->host);
    // If the host has no status record, it may still run the machine.
    return host && host->status.mod && incarnation_is_over(&host->status, owner->incarnation);
}

bool record_view_owner_has_stopped(const struct record_view *view, const struct owner_record *owner)
{
    if (!record_view_owner_is_over(view, owner))
        return false;
    // Declaring a host dead says nothing about an earlier host with the same name.
    const struct host_status_record *status = &record_view_host(view, owner->host)->status;
    return !owner->unbounded || (status->declared_dead && owner->incarnation >= status->first);
}

bool record_view_renewal_is_old(const struct record_view *view, const struct host_entry *host)
{
    uint64_t time_ms = host->renewal.common_ms ? host->renewal.common_ms : host->renewal.time_ms;
    return time_ms && view->time_ms > time_ms + view->settings.lease_ns / 1000000;
}

bool owner_change_starts_guest(const struct owner_record *before, const struct owner_record *after)
{
    // Completing a migration doesn't count, because the target takes part and would remember an
    // earlier completion. Aborting a switch does: the source may never have seen that it completed.
    const enum migration_stage stage = after->migration.stage;
    const bool resumes =
        before->migration.stage == MIGRATION_SWITCHING && stage != MIGRATION_SWITCHING;
    return after->stage == OWNER_STARTED && stage != MIGRATION_DONE &&
           (after->epoch > before->epoch || resumes);
}
