// A repository, through the confined helper that alone reads and writes it (restic/protocol.h).
// The helper's answers are hostile, too.
//
// One old backup can be selected, and one new backup written. Offsets are bytes, and multiples of
// RESTIC_BLOCK. Functions return 0, or -errno with a message that names the repository: -EBADMSG if
// it is damaged.
#pragma once

#include <jansson.h>

#include "host/backups/backup_observer.h"
#include "host/backups/backup_target.h"
#include "host/backups/restic/protocol.h"

struct repository;
#define auto_repository __attribute__((cleanup(repository_close)))

enum repository_use {
    REPOSITORY_LIST, // takes no lock
    REPOSITORY_READ, // takes a lock unless the storage is read-only or full
    REPOSITORY_WRITE,
};

// `observer` may be NULL, and must outlive the repository. Returns -ENOENT if there is no
// repository, -ENOKEY without a password, and -EBUSY if it stays locked. Close *repository even
// after a failure.
int repository_open(struct repository **repository, const struct backup_target *target,
                    enum repository_use use, const struct backup_observer *observer,
                    struct error *err);
void repository_close(struct repository **repository);
// Returns whether it has removed a lock. host/backups/stale_locks.h says which are stale.
bool repository_remove_stale_locks(struct repository *repository);
// Returns the bytes of memory that restic needs for the blobs and trees of the authentic index, or
// 0 if the index can't be read. Call it before other functions read the index.
uint64_t repository_estimate_restic_memory(struct repository *repository);
// Writes the value for backup_target.key.
void repository_export_key(const struct repository *repository, char key[BACKUP_KEY_SIZE]);

// Returns the summaries (backup.h) of a machine's name or UUID, or with NULL all, the oldest first.
// With -EBADMSG, *list has those that can be read.
int repository_list(struct repository *repository, const char *machine, json_t **list,
                    struct error *err);
// Selects the old backup. Returns {NAME: {"size", "used", "complete"}} in *files, where
// "used" counts the bytes in blocks that aren't all zeroes.
int repository_select(struct repository *repository, const json_t *summary, json_t **files,
                      struct error *err);
// Gets each part of a file once, in any order. `data` is NULL for zeroes.
typedef int repository_sink(void *opaque, uint64_t offset, const uint8_t *data, uint64_t length,
                            struct error *err);
int repository_read(struct repository *repository, const char *file, uint64_t size,
                    repository_sink *sink, void *opaque, struct error *err);
// The same, but continues after damage, and reports the first at the end. When the repository is
// closed, it gets a report of all damage that was found, if it can be written to.
int repository_check(struct repository *repository, const char *file, uint64_t size,
                     repository_sink *sink, void *opaque, struct error *err);
// Removes the files that are reported as damaged, after saving their intact blocks. Call it after
// repository_list(). Unless *removed is 0, close the repository next.
int repository_salvage(struct repository *repository, unsigned *removed, struct error *err);
// Compares one block with that of the old backup. Returns 1 if it differs.
int repository_compare(struct repository *repository, const char *file, uint64_t offset,
                       const uint8_t *data, size_t length, struct error *err);

// Adds a file to the new backup, or replaces it. With `inherit`, it starts as the old backup's file
// of that name and size. Otherwise each block must be written.
int repository_create(struct repository *repository, const char *file, uint64_t size, bool inherit,
                      struct error *err);
// Writes whole blocks, or up to the file's end. `data` is NULL for zeroes. A later call may report
// the failure.
int repository_write(struct repository *repository, const char *file, uint64_t offset,
                     const uint8_t *data, uint64_t length, struct error *err);
// Makes the new backup durable. `summary` has "machine", "uuid", "kind", "time_ns", "bytes", "line"
// and "host", and gets "id", "time" and "added_bytes".
int repository_commit(struct repository *repository, json_t *summary, struct error *err);
