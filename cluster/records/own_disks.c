#include "cluster/records/own_disks.h"

#include <stdio.h>
#include <string.h>

#include "cluster/records/host_health.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/whereabouts.h"

void own_disks_set_holder(struct owner_record *owner, const struct host_entry *host)
{
    owner->holder = (struct disk_holder){0};
    if (!host)
        return;
    memcpy(owner->holder.host, host->name, sizeof(owner->holder.host));
    memcpy(owner->holder.identity, host->status.identity, sizeof(owner->holder.identity));
}

bool own_disks_holder_is_replaced(const struct record_view *view, const struct owner_record *owner)
{
    const struct host_entry *host = record_view_host(view, owner->holder.host);
    return host && host->status.mod && strcmp(host->status.identity, owner->holder.identity) != 0;
}

bool own_disks_may_be_left_on(const struct record_view *view, const struct machine_entry *entry,
                              const char *host)
{
    const struct owner_record *owner = &entry->owner;
    const struct migration_record *migration = &owner->migration;
    // A record from a backup doesn't know the last migrations.
    if (!owner->copied || !owner->holder.host[0] || owner->restored || !entry->machine.mod ||
        entry->tombstone.mod || strcmp(owner->holder.host, host) == 0 ||
        strcmp(owner->host, host) == 0 ||
        (migration->stage != MIGRATION_NONE && migration->stage != MIGRATION_ABORTED))
        return false;
    const struct host_entry *holder = record_view_host(view, owner->holder.host);
    return holder && holder->status.mod && !holder->status.fenced &&
           !own_disks_holder_is_replaced(view, owner) &&
           (strcmp(migration->target, host) == 0 ||
            cleanup_hosts_has(&owner->pending_cleanup, host, UINT64_MAX));
}

bool own_disks_may_have_data(const struct machine_entry *entry)
{
    if (entry->owner.ran || entry->owner.restored)
        return entry->owner.ran;
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        const struct disk_config *disk = &spec.config.disks[i];
        const bool is_generated =
            (disk->size || spec.image) && tombstone_deletes_disk(disk->path, entry->machine.name);
        if (!disk->read_only && !is_generated) // an unfinished restore mustn't displace backups
            return !cluster_copy_of(&spec);
    }
    return false;
}

bool own_disks_are_drained(const struct host_entry *host)
{
    return host->host.draining && !host->host.drain_incarnation;
}

bool own_disks_must_leave(const struct record_view *view, const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    if (owner->stage != OWNER_NONE || owner->restored || entry->tombstone.mod ||
        machine->restore[0] || machine->end.snapshot[0] || replica_takes_over(view, entry))
        return false;
    const struct host_entry *host = record_view_host(view, whereabouts_holder(owner));
    if (!host || !host->status.mod || host->status.fenced || host_is_stopping(host))
        return false;
    bool requested = machine->desired == DESIRED_STOPPED && machine->migrate_to[0] &&
                     strcmp(machine->migrate_to, host->name) != 0;
    if (!(requested || own_disks_are_drained(host)) || own_disks_holder_is_replaced(view, owner))
        return false;
    auto_whereabouts struct whereabouts where = {0};
    return whereabouts_tie_to(&where, view, entry, host->name) && !where.lacks_pool;
}

const char *own_disks_occupied_host(const struct record_view *view,
                                    const struct machine_entry *entry)
{
    return own_disks_must_leave(view, entry) ? whereabouts_holder(&entry->owner)
                                             : entry->owner.host;
}

struct disk_expectation own_disks_expect(const struct record_view *view,
                                         const struct machine_entry *entry, const char *host)
{
    const struct owner_record *owner = &entry->owner;
    const char *holder = whereabouts_holder(owner);
    if (!holder[0]) // an unfinished first start may have created disks
        holder = owner_last_host(owner);
    struct disk_expectation expected = {
        .record = owner->disks,
        .is_restored = owner->restored,
        .has_replica = owner->replica.host[0],
        .is_bound = owner->replica.host[0] && !owner->replica.is_new,
        .is_replica = strcmp(owner->replica.host, host) == 0,
        .is_in_use = owner->stage == OWNER_STARTED && owner->disks.epoch == owner->epoch &&
                     !record_view_owner_is_over(view, owner)};
    uuid_parse(entry->uuid, &expected.machine);
    memcpy(expected.removed_snapshots, entry->machine.removed_snapshots, REMOVED_SNAPSHOTS_SIZE);
    if (strcmp(holder, host) != 0)
        snprintf(expected.holder, sizeof(expected.holder), "%s", holder);
    return expected;
}

bool own_disks_may_be_created(const struct owner_record *owner)
{
    return !owner->restored || owner->disks.is_forced;
}

struct disk_record own_disks_restore_record(const struct disk_record *saved)
{
    struct disk_record record = *saved;
    record.is_forced = false;
    if (!record.forgotten_from)
        record.forgotten_from = record.epoch ? record.epoch : 1;
    if (record.epoch > record.forgotten_from && record.epoch != saved->known_until[0]) {
        record.known_until[0] = record.epoch;
        for (unsigned i = 1; i < DISK_RECORD_RESTORES_LIMIT; i++)
            record.known_until[i] = saved->known_until[i - 1];
    }
    return record;
}
