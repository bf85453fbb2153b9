// Chooses the files for the disks of an incoming migration, and makes them the current copies
// (docs/internals/inventory.md). A cluster uses the functions that need no inventory
// (host/pools/incoming_volumes.h).
//
//   choose, for each disk -> begin -> the copy -> commit, or abort
//
// Functions return 0, or -errno with a message.
#pragma once

#include "host/disks/inventory.h"

enum incoming_way {
    INCOMING_NONE,     // the disk isn't copied
    INCOMING_NEW,      // into a new file
    INCOMING_STAGED,   // into a new file, which replaces the old copy at the commit
    INCOMING_IN_PLACE, // into the old copy, if that can't be replaced by a new file
};

// The arrays are indexed by the disk's position in the configuration.
struct incoming_disks {
    enum incoming_way ways[MACHINE_DISKS_LIMIT];
    struct disk_stamp stamps[MACHINE_DISKS_LIMIT]; // the stamps of the old copies to replace
};

// A disk may arrive without a UUID. Derives an identity for the copy of such a disk from values
// that the source also knows: the machine's UUID, and the disk's number and path there.
struct disk_identity incoming_disks_derive_identity(const struct uuid *machine, unsigned number,
                                                    const char *path);
// For a returning machine whose disks had no UUIDs when it left: finds the user's files from which
// the disks of `config` were copied, and sets their identities and states in `machine`. Changes no
// file.
void incoming_disks_recognise(struct inventory_machine *machine,
                              const struct machine_config *config);
// Checks that the returning machine may overwrite the user's file with its UEFI variables.
int incoming_disks_check_variables(const struct inventory *inventory,
                                   const struct inventory_machine *machine, const char *path,
                                   struct error *err);
// Finds this host's copy of a disk, or returns NULL. `machine` may be NULL.
const struct inventory_disk *incoming_disks_find_copy(const struct inventory_machine *machine,
                                                      const struct disk_config *disk);
// Returns the method by which a file can get new contents while it keeps its links and its owner,
// or INCOMING_NEW if there is none.
enum incoming_way incoming_disks_find_way(const struct inventory_disk *old);
// Chooses the copy method and the path of a disk, and adds a state to its history. `machine` is
// NULL if the machine wasn't here before. On entry, `path` is the preferred path for a new file; on
// return, it is the chosen path. `insists`: the user has asked for that directory. Changes no file.
int incoming_disks_choose(struct incoming_disks *incoming, const struct inventory *inventory,
                          const struct inventory_machine *machine, struct machine_config *config,
                          unsigned index, bool insists, char path[PATH_MAX], struct error *err);
// Returns the path of the file into which a disk is copied. It may be in `buffer`.
const char *incoming_disks_path(const struct incoming_disks *incoming,
                                const struct machine_config *config, unsigned index,
                                char buffer[PATH_MAX]);
// Deletes files left by earlier attempts. The inventory must be locked and fully read.
void incoming_disks_clear(const struct inventory *inventory, struct inventory_machine *machine);
// Records the copies as incomplete. The caller then creates them.
int incoming_disks_begin(const struct incoming_disks *incoming, const struct inventory *inventory,
                         struct inventory_machine *machine, const struct machine_config *config,
                         struct error *err);
// Locks an old copy, and checks that it hasn't changed. *fd receives a descriptor or a negative
// number, even on failure.
int incoming_disks_claim(const char *path, const struct disk_stamp *stamp, int *fd,
                         struct error *err);
// Calls incoming_disks_claim() for all old copies that the commit replaces. Closing `fds` frees the
// space of replaced files, which can take a long time.
int incoming_disks_claim_old(const struct incoming_disks *incoming,
                             const struct machine_config *config, int fds[MACHINE_DISKS_LIMIT],
                             struct error *err);
// Replaces the old copies. `config` has become the saved configuration.
int incoming_disks_commit(const struct incoming_disks *incoming,
                          const struct machine_config *config, struct error *err);
// Deletes the new files of a migration that has failed before its commit.
void incoming_disks_abort(const struct incoming_disks *incoming, const char *root,
                          const struct machine_config *config);
// Records the outcome after the commit, so that disks.json no longer lists the copies as
// incomplete. `are_old`: the machine has not started, and keeps running at the source. `config` and
// the saved configuration then have the source's states.
int incoming_disks_end(const struct incoming_disks *incoming, const char *root,
                       const struct machine_config *config, bool are_old, struct error *err);
