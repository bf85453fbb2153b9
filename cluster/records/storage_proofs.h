// Proofs of shared storage: a machine changes its host without a copy of its disks only if both
// hosts have proved to reach the same files (docs/internals/leases.md, "Shared storage is proved").
//
// A storage directory holds writable disks, and is known by its key: "POOL:", "POOL:DIRECTORY" or a
// plain path. `storage` in a host's record has an entry for each key under "directories":
//
//   directory   the path on that host
//   marker      the ID of the marker that the host has accepted (host/disks/storage_marker.h)
//   stamp       the marker's inode and ctime at that time
//   proof       a random name. A host gets another host's name only by seeing that host's lock on
//               the marker. So hosts with the same proof have the same storage
//   pending     the proof is new, and hasn't been compared with those of other hosts yet
//   error       why the directory isn't that storage now. The proof doesn't count meanwhile
//   sees        with `error`: the ID of another marker that is there
//   knows       without `marker`: the survey's "markers" when the host found none
//   local       the directory is a `local` pool, whose disks migrations copy
//   exempt      the pool isn't a directory, and its volumes have identities of their own
//   adopt       the host accepts what it finds, at an operator's request
//   inherits    proofs of lost hosts, whose machines an operator has allowed to start here
//
// This code is pure.
#pragma once

#include <jansson.h>
#include <limits.h>

#include "cluster/records/view.h"

// Returns the "directories" of a host, which may be NULL. The object is empty if there are none.
json_t *storage_directories_of(const struct host_entry *host);
// Whether the entry's directory has the accepted marker.
bool storage_entry_holds(const json_t *entry);
// Writes the key for a disk's path, as a description has it, on the host with these directories.
// Returns false for disks that are no files.
bool storage_key_of(const json_t *directories, const char *path, char key[PATH_MAX]);
// Returns a new list of the proofs that a host has.
json_t *storage_proofs_of_host(const struct host_entry *host);
// Returns a new list of the proofs in a record, which are separated by spaces.
json_t *storage_split(const char *proofs);
// Whether `needed` isn't empty, and `proofs` has all of its elements.
bool storage_has_all(const json_t *proofs, const json_t *needed);
uint64_t storage_hash(uint64_t hash, const char *text);

// Returns a new object that sums up the entries of all hosts, by key:
//
//   markers    a number that changes when a host has made a marker
//   open       a host hasn't examined the directory since then
//   compared   several hosts have a result
//   proofs     by proof: its "marker", whether it is "shared" by several hosts, and the
//              "witnesses" that show their locks
//   rounds     by marker, if the hosts that see it have different proofs: a number that changes
//              whenever they should compare their locks again
json_t *storage_survey(const struct record_view *view);
// Whether several hosts have this proof.
bool storage_survey_shares(json_t *survey, const char *proof);
// A client host doesn't see other client hosts, so one member has the survey in its record. Returns
// that member, or NULL.
const struct host_entry *storage_surveyor(const struct record_view *view);

// Returns the host on which the machine's guest has run last, or "".
const char *storage_last_host(const struct owner_record *owner);
// Whether the machine has proofs of a host whose record is gone: the host was removed, or hasn't
// joined since the cluster's restore.
bool storage_last_host_is_forgotten(const struct record_view *view,
                                    const struct owner_record *owner);
// Returns a new string: the proof that the machine's record has for a key, or NULL. `directories`
// are those of any host with the machine's pools.
json_t *storage_recorded_proof(const json_t *directories, const struct machine_entry *entry,
                               const char *key);

// Returns a new list for storage_markers_check(), for a start of this description on a host.
// `new_disks` has one bit for each disk that the host may create. A migration's target needs no
// proof (`is_incoming`), because it sees the source's locks on the disks themselves.
json_t *storage_expect(const struct record_view *view, const struct machine_entry *entry,
                       const char *host, const char *description, uint32_t new_disks,
                       bool is_incoming);
