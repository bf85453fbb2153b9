#include "cluster/records/shared_view_sets.h"

#include <stdio.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "cluster/records/whereabouts.h"

enum { SET_NAME_SIZE = RECORD_NAME_SIZE + sizeof("/disks") };

static const char *shared_view_disks_set(const char *host, char name[SET_NAME_SIZE])
{
    snprintf(name, SET_NAME_SIZE, "%s/disks", host);
    return name;
}

static const char *shared_view_tenant_set(const char *tenant, char name[SET_NAME_SIZE])
{
    snprintf(name, SET_NAME_SIZE, "/%s", tenant);
    return name;
}

#define UNSETTLED_SET "/"

void shared_view_drop_sets(struct shared_view *shared)
{
    json_decref(shared->sets);
    shared->sets = NULL;
}

// Adds a machine to one of `sets`, or takes it out. If out of memory, all sets are dropped.
static void shared_view_change_set(struct shared_view *shared, const char *name,
                                   const struct machine_entry *entry, bool add)
{
    if (shared->sets && name[0] && !json_sets_change(shared->sets, name, entry->uuid, add))
        shared_view_drop_sets(shared);
}

static void shared_view_change_host_sets(struct shared_view *shared,
                                         const struct cleanup_hosts *hosts,
                                         const struct machine_entry *entry, bool add)
{
    for (unsigned i = 0; i < hosts->count; i++)
        shared_view_change_set(shared, hosts->hosts[i].host, entry, add);
}

// Adds a machine to all its sets, or takes it out.
static void shared_view_sort_in(struct shared_view *shared, const struct machine_entry *entry,
                                bool add)
{
    if (!shared->sets || !entry)
        return;
    const struct owner_record *owner = &entry->owner;
    const char *holder = whereabouts_holder(owner), *tenant = entry->machine.tenant;
    char name[SET_NAME_SIZE];
    shared_view_change_set(shared, owner->host, entry, add);
    shared_view_change_set(shared, owner->migration.target, entry, add);
    shared_view_change_set(shared, owner->migration.source, entry, add);
    shared_view_change_host_sets(shared, &owner->pending_cleanup, entry, add);
    shared_view_change_host_sets(shared, &entry->tombstone.pending_cleanup, entry, add);
    shared_view_change_set(shared, owner->replica.host, entry, add);
    if (owner->replica.host[0]) // the holder also replicates a machine that is stopped
        shared_view_change_set(shared, holder, entry, add);
    if (holder[0])
        shared_view_change_set(shared, shared_view_disks_set(holder, name), entry, add);
    if (tenant[0])
        shared_view_change_set(shared, shared_view_tenant_set(tenant, name), entry, add);
    shared_view_change_set(shared, UNSETTLED_SET, entry,
                           add && machine_is_unsettled(&shared->view, entry));
}

// Returns the machines that are in either of two sets, as record_view_select() does.
static const struct machine_entry **shared_view_select(struct shared_view *shared, const char *one,
                                                       const char *other)
{
    json_auto_t *both = json_object();
    pthread_mutex_lock(&shared->progress);
    if (!shared->sets) {
        shared->sets = json_object();
        for (size_t i = 0; i < shared->view.machine_count; i++)
            shared_view_sort_in(shared, &shared->view.machines[i], true);
    }
    bool complete = both && shared->sets;
    json_t *first = json_object_get(shared->sets, one),
           *second = json_object_get(shared->sets, other);
    pthread_mutex_unlock(&shared->progress);
    if (!complete || (first && json_object_update(both, first)) ||
        (second && json_object_update(both, second)))
        return NULL;
    return record_view_select(&shared->view, both);
}

// Updates the counts and sets for the machines that depend on a host's records: machines that name
// the host, and machines whose own disks it holds.
static void shared_view_count_host(struct shared_view *shared, const char *host, int sign)
{
    char disks[SET_NAME_SIZE];
    auto_free const struct machine_entry **machines =
        shared_view_select(shared, host, shared_view_disks_set(host, disks));
    if (!machines) {
        shared->has_counts = false;
        shared_view_drop_sets(shared);
    }
    for (size_t i = 0; machines && machines[i]; i++) {
        if (shared->has_counts)
            machine_counts_add(&shared->counts, &shared->view, machines[i], sign);
        shared_view_change_set(shared, UNSETTLED_SET, machines[i],
                               machine_is_unsettled(&shared->view, machines[i]));
    }
}

void shared_view_count(struct shared_view *shared, const struct record_key *key, int sign)
{
    if ((key->kind == RECORD_HOST || key->kind == RECORD_HOST_STATUS) &&
        (shared->has_counts || shared->sets))
        shared_view_count_host(shared, key->name, sign);
    if (key->kind != RECORD_MACHINE && key->kind != RECORD_OWNER && key->kind != RECORD_STATE &&
        key->kind != RECORD_TOMBSTONE)
        return;
    const struct machine_entry *entry = record_view_machine(&shared->view, key->name);
    if (shared->has_counts)
        machine_counts_add(&shared->counts, &shared->view, entry, sign);
    shared_view_sort_in(shared, entry, sign > 0);
}

struct machine_counts shared_view_counts(struct shared_view *shared)
{
    pthread_mutex_lock(&shared->progress);
    if (!shared->has_counts) {
        json_decref(shared->counts.doubtful);
        shared->counts = machine_counts_of(&shared->view);
    }
    shared->has_counts = true;
    const struct machine_counts counts = shared->counts;
    json_incref(counts.doubtful);
    pthread_mutex_unlock(&shared->progress);
    return counts;
}

const struct machine_entry **shared_view_machines_of(struct shared_view *shared, const char *tenant)
{
    char name[SET_NAME_SIZE];
    return shared_view_select(shared, shared_view_tenant_set(tenant, name), "");
}

const struct machine_entry **shared_view_machines_naming(struct shared_view *shared,
                                                         const char *host)
{
    return shared_view_select(shared, host, "");
}

const struct machine_entry **shared_view_unsettled(struct shared_view *shared)
{
    return shared_view_select(shared, UNSETTLED_SET, "");
}
