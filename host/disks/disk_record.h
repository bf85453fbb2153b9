// What a cluster's owner record says about the writable disks of its machine. disk_evidence.h
// compares that with the files of a host.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/ids.h"

enum { DISK_RECORD_LIMIT = 16, DISK_RECORD_RESTORES_LIMIT = 7, DISK_NEVER_PROTECTED = 1 };
// The size of a string with the IDs of 32 removed snapshots, newest first, separated by spaces.
enum { REMOVED_SNAPSHOTS_SIZE = 32 * 20 + 1 };

// Proofs of shared storage (cluster/records/storage_proofs.h), and lists of them.
enum { DISK_PROOF_LENGTH = 20, DISK_PROOFS_SIZE = DISK_RECORD_LIMIT * (DISK_PROOF_LENGTH + 1) };
#define DISK_NO_PROOF "-" // a proof that no host has

struct recorded_disk {
    uint32_t number; // as in "disk0"
    uint32_t branch; // as in struct disk_label
    struct uuid uuid;
};

// Only disks in files are listed, and none until a start has given them identities.
struct recorded_disks {
    unsigned count;
    struct recorded_disk disks[DISK_RECORD_LIMIT];
};

struct disk_record {
    // The last epoch under which the machine has claimed all of its disks. 0: unknown.
    uint64_t epoch;
    // The cluster was restored from a backup, so it doesn't know what happened to the disks from
    // this epoch until the generation of `epoch`. 0: nothing was forgotten.
    uint64_t forgotten_from;
    // After repeated restores, parts of the forgotten range are known. Each entry is an epoch up to
    // which the history of that epoch's generation is known. Newest first; 0: unused.
    uint64_t known_until[DISK_RECORD_RESTORES_LIMIT];
    bool is_forced;        // an operator has told the next start to use the disks that it finds
    uint64_t forced_epoch; // the owner's epoch at the last such request, or 0
    struct recorded_disks list;
    // The host on which the guest last ran, and that host's proofs for the shared disks, separated
    // by spaces. Both can be "" in records from older versions.
    char last_host[NAME_LIMIT + 1];
    char proofs[DISK_PROOFS_SIZE];
    // A hash of the files and NICs with which the machine was able to fail over. 0: unknown.
    uint32_t protection;
};

// Returns NULL if the record doesn't list the disk.
const struct recorded_disk *disk_record_find(const struct disk_record *record, unsigned number);
bool recorded_disks_equal(const struct recorded_disks *a, const struct recorded_disks *b);
// Reads an array of {"number", "uuid", "branch"}, which may be NULL. Skips invalid members.
void recorded_disks_from_json(struct recorded_disks *list, const json_t *array);

bool disk_record_is_empty(const struct disk_record *record);
// Returns a new object, or NULL if out of memory.
json_t *disk_record_to_json(const struct disk_record *record);
// `object` may be NULL: then the record is empty.
void disk_record_from_json(struct disk_record *record, const json_t *object);
