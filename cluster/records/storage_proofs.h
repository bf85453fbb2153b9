// Proofs of shared storage: a machine changes its host without a copy of its disks only if both
// hosts have proved to reach the same files (docs/internals/leases.md, "Shared storage is proved").
//
// Each directory pool has one marker and one proof. `storage` in a host's record has an entry for
// each pool under "directories", with the key "POOL:":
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
//   outside     the set of files (storage_file_id()) that this host's machines have in the pool,
//               but on another mount or behind a link. The proof doesn't cover them
//   exempt      the pool isn't a directory, and its volumes have identities of their own
//   adopt       the host accepts what it finds, at an operator's request
//   inherits    proofs of lost hosts, whose machines an operator has allowed to start here
//
// Version 0.4.0 also created entries with the keys "POOL:DIRECTORY" and "/DIRECTORY". They are kept
// as long as a host with that version or a machine's record relies on them.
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
struct storage_key {
    char text[NAME_LIMIT + 2];
};
// In these functions, `pool` comes from whereabouts_pool_of() and may be NULL, `name` is a file as
// the machine's configuration names it, and returned entries belong to `directories`.
struct storage_key storage_key_of(const json_t *pool);
// Returns a hash, which keeps long paths out of the host's record.
struct storage_key storage_file_id(const char *name);
bool storage_is_outside(const json_t *directories, const json_t *pool, const char *name);
// Returns the entry that 0.4.0 created for the file's directory, or NULL.
const json_t *storage_old_entry(const json_t *directories, const char *name);
// Returns the pool's entry or, until the pool is proved, storage_old_entry(). NULL if neither
// exists.
const json_t *storage_entry_of(const json_t *directories, const json_t *pool, const char *name);
// Returns a new list of the proofs that a host has.
json_t *storage_proofs_of_host(const struct host_entry *host, bool with_failing_pools);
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

// Returns a new list for storage_markers_check(), for a start of this configuration on a host.
// `new_disks` has one bit for each disk that the host may create. A migration's target needs no
// proof (`is_incoming`), because it sees the source's locks on the disks themselves.
json_t *storage_expect(const struct record_view *view, const struct machine_entry *entry,
                       const char *host, const char *config_text, uint32_t new_disks,
                       bool is_incoming);
