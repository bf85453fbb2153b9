#include "host/disks/disk_evidence.h"

#include <stdio.h>

#include "base/json_fields.h"

json_t *disk_expectation_to_json(const struct disk_expectation *expected)
{
    char text[UUID_TEXT_SIZE];
    return json_pack("{s:s, s:o, s:s, s:b, s:b, s:b, s:b, s:b, s:s}", "machine",
                     uuid_format(&expected->machine, text), "record",
                     disk_record_to_json(&expected->record), "holder", expected->holder, "restored",
                     expected->is_restored, "in_use", expected->is_in_use, "replica",
                     expected->is_replica, "has_replica", expected->has_replica, "bound",
                     expected->is_bound, "removed_snapshots", expected->removed_snapshots);
}

void disk_expectation_from_json(struct disk_expectation *expected, const json_t *object)
{
    *expected = (struct disk_expectation){.is_restored = json_field_flag(object, "restored"),
                                          .is_in_use = json_field_flag(object, "in_use"),
                                          .has_replica = json_field_flag(object, "has_replica"),
                                          .is_bound = json_field_flag(object, "bound"),
                                          .is_replica = json_field_flag(object, "replica")};
    uuid_parse(json_field_text(object, "machine"), &expected->machine);
    snprintf(expected->holder, sizeof(expected->holder), "%s", json_field_text(object, "holder"));
    snprintf(expected->removed_snapshots, sizeof(expected->removed_snapshots), "%s",
             json_field_text(object, "removed_snapshots"));
    disk_record_from_json(&expected->record, json_object_get(object, "record"));
}

bool disk_label_is_set(const struct disk_label *label)
{
    return !uuid_equal(&label->uuid, &(struct uuid){0});
}

// An incomplete file without a label was made by ferry, because a user's file is labeled before a
// migration overwrites it.
bool disk_evidence_is_made_by_ferry(const struct disk_evidence *found)
{
    return disk_label_is_set(&found->label) ? found->label.made_by_ferry
                                            : found->copy == DISK_COPY_INCOMPLETE;
}

static bool disk_evidence_names(const struct disk_evidence *found, const struct uuid *machine)
{
    return found->status == DISK_EVIDENCE_CLAIMED && uuid_equal(&found->machine, machine);
}

// ---- before a start ----

static enum disk_verdict disk_evidence_compare(const struct disk_evidence *found,
                                               const struct disk_record *record, unsigned number)
{
    const struct recorded_disk *disk = disk_record_find(record, number);
    if (disk && disk_label_is_set(&found->label)) {
        if (!uuid_equal(&found->label.uuid, &disk->uuid))
            return DISK_VERDICT_OTHER_DISK;
        if (found->label.branch != disk->branch)
            return DISK_VERDICT_DIVERGED;
    }
    return found->epoch && found->epoch < record->epoch ? DISK_VERDICT_OLDER
                                                        : DISK_VERDICT_CONTINUES;
}

enum disk_verdict disk_evidence_judge_start(const struct disk_evidence *found,
                                            const struct disk_expectation *expected,
                                            struct disk_slot slot)
{
    // A machine only starts on a host other than its holder if an operator has named that host.
    const bool is_elsewhere = expected->holder[0];
    if (found->status == DISK_EVIDENCE_UNCLAIMED && slot.is_new)
        return DISK_VERDICT_CONTINUES;
    if (found->status == DISK_EVIDENCE_UNCLAIMED && expected->is_restored &&
        !expected->record.is_forced)
        return DISK_VERDICT_UNPROVEN;
    if (!disk_evidence_names(found, &expected->machine) || found->copy == DISK_COPY_OLD ||
        found->copy == DISK_COPY_INCOMPLETE || found->copy == DISK_COPY_REPLICA)
        return DISK_VERDICT_UNCLAIMABLE;
    if (expected->record.is_forced)
        return DISK_VERDICT_FORKS;
    if (found->copy == DISK_COPY_UNDECIDED && is_elsewhere != expected->is_restored)
        return is_elsewhere ? DISK_VERDICT_GIVEN_UP : DISK_VERDICT_UNDECIDED;
    // Unlike a migration, a failover leaves no mark on the disks that it replaces.
    if (expected->is_restored && expected->has_replica && !slot.is_new)
        return DISK_VERDICT_MAY_BE_LOST;
    if (slot.is_new || (slot.is_local && is_elsewhere && !expected->is_restored))
        return DISK_VERDICT_FORKS;
    return disk_evidence_compare(found, &expected->record, slot.number);
}

// ---- copies ----

// Whether the record knows the outcome of the migration that flagged a copy under this epoch. The
// target of a migration flags its copy with the source's epoch plus one.
static bool disk_evidence_is_remembered(const struct disk_record *record, uint64_t epoch)
{
    bool is_forgotten = record->forgotten_from && epoch >= record->forgotten_from &&
                        epoch >> 32 != record->epoch >> 32;
    for (unsigned i = 0; i < DISK_RECORD_RESTORES_LIMIT; i++)
        if (epoch >> 32 == record->known_until[i] >> 32 && epoch < record->known_until[i])
            is_forgotten = false;
    return !is_forgotten && epoch <= record->epoch + 1;
}

static enum disk_state disk_evidence_find_state(const struct disk_evidence *found,
                                                const struct disk_expectation *expected,
                                                unsigned number)
{
    const struct disk_record *record = &expected->record;
    const struct recorded_disk *disk = disk_record_find(record, number);
    const bool has_label = disk_label_is_set(&found->label);
    if (!disk_evidence_names(found, &expected->machine))
        return DISK_STATE_UNKNOWN;
    if (found->copy == DISK_COPY_INCOMPLETE)
        return DISK_STATE_INCOMPLETE;
    if (found->copy == DISK_COPY_REPLICA && expected->is_replica)
        return DISK_STATE_REPLICA;
    if (expected->is_restored || !disk_evidence_is_remembered(record, found->epoch))
        return DISK_STATE_UNKNOWN;
    if (found->copy == DISK_COPY_REPLICA) // no guest has written to it
        return found->label.is_only_copy ? DISK_STATE_DIVERGED : DISK_STATE_OLD;
    if (has_label && disk && !uuid_equal(&found->label.uuid, &disk->uuid))
        return DISK_STATE_DETACHED;
    // Without a copy flag, no migration has copied the last writes, however low the epoch is.
    if (found->copy == DISK_COPY_NONE || found->change == DISK_WRITTEN ||
        found->label.branch != (disk ? disk->branch : 0))
        return DISK_STATE_DIVERGED;
    // A copy from before there were labels has no epoch in its copy flag either.
    if (found->epoch ? !has_label : found->copy == DISK_COPY_UNDECIDED && record->forgotten_from)
        return DISK_STATE_UNKNOWN;
    return disk_rules_state_of_copy(found->change);
}

struct disk_facts disk_evidence_judge_copy(const struct disk_evidence *found,
                                           const struct disk_expectation *expected, unsigned number)
{
    enum disk_state state = disk_evidence_find_state(found, expected, number);
    return (struct disk_facts){
        .state = state,
        .made_by_ferry = disk_evidence_is_made_by_ferry(found),
        .relation = state == DISK_STATE_OLD && expected->is_in_use ? DISK_OLDER : DISK_UNRELATED};
}

// The old copy from a completed migration is kept, because it speeds up a migration back to this
// host. So is a replica that a canceled failover left undecided, since its receiver takes it back.
bool disk_evidence_is_stale_copy(const struct disk_evidence *found,
                                 const struct disk_expectation *expected,
                                 const struct disk_facts *facts)
{
    const bool may_be_replica = expected->is_replica && found->copy == DISK_COPY_UNDECIDED &&
                                found->epoch < expected->record.epoch;
    return found->copy != DISK_COPY_OLD && !may_be_replica && !disk_rules_refuse_deletion(facts);
}

// ---- deleted machines ----

enum disk_state disk_evidence_judge_deleted(const struct disk_evidence *found,
                                            const struct disk_expectation *expected)
{
    const struct disk_record *record = &expected->record;
    const bool is_earlier = found->epoch < record->epoch;
    if (found->status == DISK_EVIDENCE_UNCLAIMED)
        return DISK_STATE_CURRENT;
    if (!disk_evidence_names(found, &expected->machine))
        return DISK_STATE_UNKNOWN;
    if (found->copy == DISK_COPY_INCOMPLETE || found->copy == DISK_COPY_REPLICA)
        return found->label.is_only_copy ? DISK_STATE_DIVERGED : DISK_STATE_INCOMPLETE;
    if (found->copy == DISK_COPY_NONE)
        return is_earlier ? DISK_STATE_DIVERGED : DISK_STATE_CURRENT;
    for (unsigned i = 0; i < record->list.count && is_earlier; i++)
        if (uuid_equal(&record->list.disks[i].uuid, &found->label.uuid) &&
            record->list.disks[i].branch != found->label.branch)
            return DISK_STATE_DIVERGED;
    return disk_rules_state_of_copy(found->change);
}
