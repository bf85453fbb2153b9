// Shared by the files of the write-ahead log. Other files do not include this.
//
// wal_log.c      the contents of the log in memory, as the storage shows them
// wal_recover.c  reads these contents from the files
// wal_batch.c    writing: frames, rotation, received snapshots
// wal_pool.c     spare and retired segments
// wal.c          creation, opening, snapshots, status
#pragma once

#include "cluster/store/wal/wal.h"

#define WAL_RECEIVING "receiving.tmp"
#define WAL_TAKING    "taking.tmp"
#define WAL_FILLING   "filling.tmp"
#define WAL_HURRYING  "hurrying.tmp"
#define WAL_MEASURING "measuring.tmp"

enum { WAL_FILL_BYTES = 1 << 20 };

// The bytes of a frame. They stay in memory while an entry's data in them is needed.
struct wal_block {
    uint32_t references;
    bool dead; // waits in the `dead` list for release()
    struct wal_block *next;
    size_t length;
    uint8_t *bytes;
};

struct wal_entry {
    uint64_t term;
    uint64_t sequence; // the segment that contains it
    uint64_t offset;   // of its data in that segment
    uint32_t length;
    uint32_t data_crc;
    enum raft_entry_type type;
    struct wal_block *block; // contains the data; NULL if it is only on disk
    const uint8_t *data;
};

// Data that read() has loaded from the disk.
struct wal_fetched {
    struct wal_fetched *next;
    uint8_t bytes[];
};

// The contents of the log. Entry `index` is at this position of the ring:
// (head + index - before.index - 1) & (capacity - 1).
struct wal_log {
    const struct files *files;
    size_t cache_bytes;
    struct raft_hard_state hard_state;
    struct raft_snapshot snapshot;
    struct raft_position before;
    struct wal_entry *ring;
    size_t capacity; // capacity of `ring`: a power of two, or 0
    size_t head;
    size_t count;
    uint64_t first_segment;
    uint64_t last_segment; // the last segment with a finished frame
    uint64_t frames, bytes;
    uint64_t uncached; // entries up to this index have no data in memory
    size_t cached;     // bytes of entry data in memory
    bool reading;      // the core may still use data from read()
    struct wal_block *dead;
    struct wal_fetched *fetched;
    uint64_t open_sequence; // the segment that is open for reading; 0: none
    int open_file;
    struct wal_snapshot_reader *sending;
};

struct wal_frame {
    struct wal_block *block;
    uint64_t sequence; // the segment that contains it
    uint64_t offset;
};

struct wal_batch {
    struct wal *wal;
    struct raft_hard_state hard_state; // this and `last` are the state after this batch
    struct raft_position last;
    bool installs;
    struct raft_snapshot installed;
    bool has_chunk, chunk_written;
    uint64_t chunk_offset;
    struct raft_snapshot chunk_of;
    bool chunk_done;
    uint8_t *chunk_data;
    uint32_t chunk_length;
    struct wal_frame *frames;
    size_t frame_count;
    size_t frames_written;
};

// The position for the next frame. Only the committing thread uses it.
struct wal_writer {
    int file;
    uint64_t sequence;
    uint64_t salt;
    uint64_t offset;
    uint64_t size; // of the file
    struct raft_hard_state hard_state;
    struct raft_position last;
    struct wal_snapshot_writer *receiving;
    uint8_t *aligned; // aligned buffer for direct writes
    size_t aligned_capacity;
    bool failed;
};

enum { WAL_SPARES_MAX = 8 };

struct wal_pool {
    pthread_mutex_t mutex; // guards the rest of this struct
    uint32_t spares[WAL_SPARES_MAX];
    unsigned spare_count;
    uint32_t next_spare;
    uint64_t retired_first; // segments retired_first <= s < retired_end are to be recycled
    uint64_t retired_end;
    uint64_t active_left;     // bytes left in the current segment
    uint64_t oldest_snapshot; // snapshots with lower indexes can be removed
    bool snapshots_to_remove;
};

struct wal {
    struct wal_options options;
    struct files files;
    struct wal_identity identity;
    struct raft_storage storage;
    struct wal_log log;
    struct wal_writer writer;
    struct wal_pool pool;
    uint64_t cut_bytes;
};

void wal_segment_name(char name[FILES_NAME_SIZE], uint64_t sequence);
void wal_spare_name(char name[FILES_NAME_SIZE], uint32_t number);
int wal_random(const struct wal_options *options, void *bytes, size_t length);

// wal_log.c
void wal_log_init(struct wal_log *log, const struct wal_options *options);
void wal_log_free(struct wal_log *log);
uint64_t wal_log_last(const struct wal_log *log);
// Returns the term of an entry in the log, or of the one just before it. Returns 0 for other
// indexes.
uint64_t wal_log_term_at(const struct wal_log *log, uint64_t index);
// Reserves memory for more entries, so that wal_log_apply() cannot fail with -ENOMEM.
int wal_log_reserve(struct wal_log *log, size_t more);
// Applies one record. If `block` is NULL, the data stays on the disk. Returns -EBADMSG if the
// record does not fit the log. `recovering` allows an entry that overwrites entries of segments
// that compaction has removed.
int wal_log_apply(struct wal_log *log, const struct wal_record *record, struct wal_block *block,
                  uint64_t sequence, uint64_t frame_offset, bool recovering);
// Returns the lowest segment to keep when entries up to `index` are no longer needed.
uint64_t wal_log_first_needed_segment(const struct wal_log *log, uint64_t index);
// Removes the entries in segments before `sequence`. They are a prefix of the log.
void wal_log_drop_segments(struct wal_log *log, uint64_t sequence);
void wal_log_trim_cache(struct wal_log *log);
struct wal_block *wal_block_create(void);
void wal_block_unref(struct wal_log *log, struct wal_block *block);
void wal_log_storage(struct wal_log *log, struct raft_storage *storage);

// wal_recover.c
int wal_recover(struct wal *wal, struct error *err);

// wal_pool.c
int wal_pool_take(struct wal *wal, uint32_t *spare); // -ENOSPC if there is none
void wal_pool_retire(struct wal *wal, uint64_t end); // retires the segments before `end`
// Creates a spare segment called `name`, and uses the name `temporary` until it is complete.
// Threads that may do this at the same time need different temporary names. Otherwise one thread
// could write zeroes into a segment that the other has already put to use.
int wal_pool_fill(struct wal *wal, const char *temporary, const char *name);
// Whether a file has the size of a segment, which may have been another one at the last start.
bool wal_pool_fits(const struct wal *wal, const char *name);
// Creates a spare segment immediately, for a writer that found none.
int wal_pool_hurry(struct wal *wal, uint32_t *spare);
// Allows the removal of snapshots that are older than `oldest`.
void wal_pool_keep_snapshots(struct wal *wal, struct raft_position oldest);

// wal_batch.c
//
// Returns the flags to open a segment for writing.
unsigned wal_writer_flags(const struct wal *wal);
// Updates the free space of the current segment, which wal_is_full() reads.
void wal_publish_capacity(struct wal *wal);
// Writes the header of segment `header->sequence` into the spare segment, and gives it its name.
// After that, the writer uses this segment.
int wal_segment_activate(struct wal *wal, uint32_t spare, const struct wal_segment_header *header);
