// Compares an epoch file with the cluster's record, to decide whether the machine may start from an
// image, and to classify copies on hosts other than the disks' holder
// (docs/internals/inventory.md).
//
// This code is pure, and the simulator runs it.
#pragma once

#include "host/disks/disk_record.h"
#include "host/disks/disk_rules.h"
#include "vmm/disks/disk_epoch.h"

// What the cluster knows about the disks of one machine, from the view of one host.
struct disk_expectation {
    struct uuid machine;
    struct disk_record record;
    char holder[NAME_LIMIT + 1]; // another host that has the machine's local disks, or ""
    bool is_restored;            // the record is from a backup, and the machine hasn't run since
    bool is_in_use;   // a process has claimed the disks and still has them, so they exist
    bool has_replica; // some host keeps a replica of the machine
    bool is_replica;  // this host does
    bool is_bound;    // the replica has data, so the files must match their bindings (disk_epoch.h)
    char removed_snapshots[REMOVED_SNAPSHOTS_SIZE]; // as in the machine's record
};
// Returns a new object, or NULL if out of memory.
json_t *disk_expectation_to_json(const struct disk_expectation *expected);
// `object` may be NULL: then nothing is known.
void disk_expectation_from_json(struct disk_expectation *expected, const json_t *object);

enum disk_verdict {
    DISK_VERDICT_CONTINUES,   // the machine last used this image, or the image is new
    DISK_VERDICT_FORKS,       // an operator has chosen the image, which may be missing later writes
    DISK_VERDICT_UNCLAIMABLE, // disk_epoch_claim() refuses the image, and says why
    // The machine must not start:
    DISK_VERDICT_UNPROVEN,    // no disk here, and the restored record doesn't say where it is
    DISK_VERDICT_GIVEN_UP,    // a migration left this copy; another host is the holder
    DISK_VERDICT_UNDECIDED,   // a migration left this copy; its outcome is unknown
    DISK_VERDICT_MAY_BE_LOST, // the restored record may be older than a failover
    DISK_VERDICT_OTHER_DISK,
    DISK_VERDICT_DIVERGED,
    DISK_VERDICT_OLDER,
};

struct disk_slot {
    unsigned number; // as in "disk0"
    bool is_local;   // in a pool that only this host reaches
    bool is_new;     // the machine hasn't run since the disk was added
};
// Judges the image that a start finds for one of the machine's disks.
enum disk_verdict disk_evidence_judge_start(const struct disk_evidence *found,
                                            const struct disk_expectation *expected,
                                            struct disk_slot slot);

// Returns the deletion facts for the file at the path of disk `number`, on a host other than the
// holder. The caller fills in `is_needed` and `is_requested`.
struct disk_facts disk_evidence_judge_copy(const struct disk_evidence *found,
                                           const struct disk_expectation *expected,
                                           unsigned number);
// Whether the agent deletes this copy without a user's request.
bool disk_evidence_is_stale_copy(const struct disk_evidence *found,
                                 const struct disk_expectation *expected,
                                 const struct disk_facts *facts);
// Returns the state of a file that is at the last disk path of a deleted machine, on any host.
enum disk_state disk_evidence_judge_deleted(const struct disk_evidence *found,
                                            const struct disk_expectation *expected);
bool disk_evidence_is_made_by_ferry(const struct disk_evidence *found);
bool disk_label_is_set(const struct disk_label *label);
