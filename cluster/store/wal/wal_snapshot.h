// Snapshot files: the state machine's bytes, with their position in the log and the configuration
// at that position.
//
// A snapshot gets its final name only when it is complete and durable. The writer uses a temporary
// name, syncs the file, renames it and syncs the directory. Each 64 KiB of the payload have their
// own checksum, so that parts can be read and sent without reading the whole file.
#pragma once

#include "base/error.h"
#include "cluster/store/raft/raft_types.h"
#include "cluster/store/wal/files.h"
#include "cluster/store/wal/wal_format.h"

enum { WAL_SNAPSHOT_CHUNK = 65536 };

struct wal_snapshot_writer;
struct wal_snapshot_reader;

// Sets `name` to "snap-INDEX-TERM", with both numbers in hexadecimal.
void wal_snapshot_name(char name[FILES_NAME_SIZE], struct raft_position last);
bool wal_snapshot_name_parse(const char *name, struct raft_position *last);

// Creates the file `temporary`, or replaces it. Copies `identity` and `snapshot`.
int wal_snapshot_create(struct wal_snapshot_writer **writer, const struct files *files,
                        const char *temporary, const struct wal_identity *identity,
                        const struct raft_snapshot *snapshot);
// Appends to the payload. After -ENOSPC, the caller may append the same bytes again.
int wal_snapshot_append(struct wal_snapshot_writer *writer, const void *bytes, size_t length);
uint64_t wal_snapshot_written(const struct wal_snapshot_writer *writer);
// Makes the snapshot durable under its final name. After -ENOSPC, the caller may try again. After
// any other error, the state of the disk is unknown.
int wal_snapshot_finish(struct wal_snapshot_writer *writer);
// Frees the writer. Removes the file if it is not finished.
void wal_snapshot_writer_free(struct wal_snapshot_writer *writer);

// Returns -ENOENT if there is no such file, and -EBADMSG if it is damaged. Damage to the payload is
// only found when it is read.
int wal_snapshot_open(struct wal_snapshot_reader **reader, const struct files *files,
                      const char *name, struct error *err);
const struct raft_snapshot *wal_snapshot_describe(const struct wal_snapshot_reader *reader);
const struct wal_identity *wal_snapshot_identity(const struct wal_snapshot_reader *reader);
uint64_t wal_snapshot_length(const struct wal_snapshot_reader *reader);
// Reads at most `capacity` bytes from `offset` on, and sets *length to their number. *length is 0
// only at the end. Returns -EIO for damage.
int wal_snapshot_read(struct wal_snapshot_reader *reader, uint64_t offset, void *buffer,
                      size_t capacity, size_t *length);
void wal_snapshot_reader_free(struct wal_snapshot_reader *reader);
