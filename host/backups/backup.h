// Backups of machines in a repository of restic's format (docs/internals/backups.md).
//
// These functions block for long and start processes, so ferryd calls them only in workers. They
// return 0, or -errno with a message.
//
// A backup's *summary* is a JSON object, which has been checked although the repository is hostile:
//   "id"       64 hexadecimal digits: restic's snapshot
//   "machine"  the name that users know: NAME or TENANT/NAME
//   "uuid"     of the machine, or of the cluster
//   "kind"     "machine" or "cluster"
//   "time"     RFC 3339 in UTC; "time_ns": the same since 1970
//   "bytes"    the size of all its files
//   "line"     which copy of the machine it is of (backup_line.h)
//   "host"     the host without a cluster that has made it (backup_hosts.h), or ""
#pragma once

#include <jansson.h>

#include "base/control/control_client.h"
#include "host/backups/backup_line.h"
#include "host/backups/backup_observer.h"
#include "host/backups/backup_target.h"
#include "host/guest/machine_freeze.h"
#include "host/machines/machine_configs.h"
#include "host/snapshots/snapshots.h"

#define BACKUP_RECORD_FILE "machine.json"
enum { BACKUP_RECORD_VERSION = 1, BACKUP_RECORD_LIMIT = 1 << 20, BACKUP_FILE_SIZE = 32 };

// ---- making backups (backup_make.c) ----

struct backup_request {
    const struct backup_target *target; // the repository must exist
    const char *name;                   // the machine's name for users
    const struct snapshot_home *home;
    // From the host's records. A restored machine boots, so the backup stores the next settings.
    const struct machine_configs *configs;
    struct control_client *client; // NULL: the machine is stopped
    const json_t *extra;           // is stored for the caller; may be NULL
    bool reads_all;                // ignore the map of changes
    bool is_declared_real;         // a person says so, although the copy seems stale
    json_t *forced_epoch;          // as in struct disk_record; NULL outside a cluster
    bool slows_guest;              // instead of failing if the last changes don't fit
    uint64_t buffer_size;          // bytes for the last changes; 0: the default
    struct machine_freeze *freeze; // for the moment of the backup; may be NULL
    struct backup_observer observer;
};

// The caller owns *summary, which also has "read_bytes" (of the disks), "checked_bytes" (unchanged
// blocks that were compared), "added_bytes" (to the repository), "incremental", and "omitted": the
// {"what", "reason"} of all that the backup is missing. Returns -ESTALE if the repository's newest
// backup is of another copy of the machine.
int backup_make(const struct backup_request *request, json_t **summary, struct error *err);
// Stores the regular file `fd` as "cluster.backup" in a backup of the kind "cluster".
int backup_make_of_cluster(const struct backup_target *target, const char *name,
                           const struct uuid *uuid, int fd, json_t **summary, struct error *err);

// ---- finding and reading them (backup_read.c) ----

// Returns an array of summaries, the oldest first. `machine` is a name or a UUID, or NULL for all.
// With -EBADMSG, *list may still have those that can be read. The caller frees it in any case.
int backup_list(const struct backup_target *target, const char *machine, json_t **list,
                struct error *err);

// An open backup. It holds a lock in the repository, so that nobody prunes it.
struct backup {
    struct repository *repository;
    json_t *summary;
    json_t *list;  // the summaries of all backups of its machine
    json_t *used;  // used bytes by name, for the files whose blocks are all in the repository
    json_t *files; // sizes by name: "disk0.raw", "kernel", "initrd", "uefi-variables", ...
    // Hostile: "description" (for guest_hardware_read()), "seed" (the number of that disk, if there
    // is one), "login" (for login_import()), "command" (for saved_command_import()), "omitted" and
    // "extra". NULL in a cluster's backup.
    json_t *record;
    struct backup_observer observer; // the caller may set it
};
#define auto_backup __attribute__((cleanup(backup_close)))

// Opens the newest backup of `machine`, which is a name or a UUID. `at` may be NULL, the beginning
// of an ID, or a local date or time that the backup must not be later than. Close the backup even
// after a failure.
int backup_open(struct backup *backup, const struct backup_target *target, const char *machine,
                const char *at, struct error *err);
struct backup_choice {
    const char *machine, *at;
    const char *uuid; // of the caller's own machine with that name; may be NULL
    struct backup_observer observer;
    bool takes_namesake; // if that machine has no backups, another machine of the name will do
};
int backup_open_choice(struct backup *backup, const struct backup_target *target,
                       const struct backup_choice *choice, struct error *err);
void backup_close(struct backup *backup);
// Turns the name into one UUID, for all commands. `list` has at least the backups with that name,
// and those with choice->uuid. Returns -ENOENT without any, and -ENOTUNIQ if the name is ambiguous.
int backup_resolve(const json_t *list, const struct backup_choice *choice,
                   char uuid[UUID_TEXT_SIZE], struct error *err);
// The steps of backup_open(). backup_choose() returns the newest element of the list that fits, or
// NULL. `at` and `uuid` may be NULL.
int backup_check_at(const char *at, struct error *err);
json_t *backup_choose(const json_t *list, const char *at, const char *uuid);
int backup_select(struct backup *backup, json_t *summary, struct error *err);

// Writes the name of a disk's file in a backup. Returns `name`.
char *backup_disk_file(unsigned number, char name[BACKUP_FILE_SIZE]);
// Returns why a backup is missing a disk, such as "disk1", or the "kernel" or "initrd"; or NULL.
// `record` is that of the backup.
const char *backup_find_omission(const json_t *record, const char *what);
// Checks that the backup has the file, and the repository all its blocks, without reading them.
int backup_check_file(const struct backup *backup, const char *file, struct error *err);
// Writes a file of the backup to `fd` durably, and compares each block with its checksum. A regular
// file must be empty or all holes, and gets the size. A block device must be large enough. With -1,
// the file is only compared, and to its end, so that all damage is found.
int backup_extract(struct backup *backup, const char *file, int fd, struct error *err);

// ---- removing them (backup_retention.c) ----

// Checks a rule such as "7d,4w,12m". A number with h, d, w, m or y keeps the last backup of so many
// hours, days, weeks, months or years. A plain number keeps so many of the newest backups.
int backup_check_keep(const char *keep, struct error *err);
// Adds a machine's or a cluster's rule to the object `rules`. Its periods are those of the time
// zone (base/time_zone.h). `copy` is the caller's copy of the machine, or NULL if it has none.
void backup_rules_add(json_t *rules, const char *uuid, const char *keep, const char *zone,
                      const struct machine_config *copy);
// Removes the backups that the rules don't keep, and frees their space. `always_prunes` also frees
// that of interrupted backups. A machine keeps all its backups if the newest one is damaged, or if
// the caller's copy is stale: that is an error, but the other rules apply. Returns -EBUSY if
// another process is using the repository.
int backup_remove_old(const struct backup_target *target, json_t *rules, bool always_prunes,
                      struct error *err);
// Appends the IDs that a rule doesn't keep. `list` has one machine's summaries, the oldest first.
int backup_choose_old(const json_t *list, const char *keep, const char *zone, json_t *ids,
                      struct error *err);
// Runs a command of restic that needs the repository for itself. `arguments` end with NULL.
int backup_run_restic(const struct backup_target *target, const char *const *arguments,
                      struct error *err);

// ---- damage (backup_repair.c) ----

// Locks the repository, and lists the backups with the UUID, or with NULL all. First it removes the
// files that anybody has found damaged. `observer` may be NULL. Close the backup even after a
// failure.
int backup_open_for_writing(struct backup *backup, const struct backup_target *target,
                            const char *uuid, const struct backup_observer *observer,
                            struct error *err);
