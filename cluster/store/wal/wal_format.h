// The file format of the write-ahead log (docs/internals/wal.md has the tables). This part only
// encodes and decodes.
//
// A segment is one header block and then frames. Each frame starts at a multiple of WAL_BLOCK. One
// write makes one frame durable. One checksum covers all records of a frame, so that it is either
// complete or invalid. A later write never touches a block that contains durable data.
//
// The segment's salt is a random number in its header and in each of its frames. A recycled file
// still contains old frames, and clients choose the bytes of their entries. Because of the salt,
// neither can be mistaken for a frame of this segment.
#pragma once

#include <stdbool.h>

#include "base/bytes.h"
#include "cluster/store/raft/raft_types.h"

enum {
    WAL_VERSION = 1,
    WAL_BLOCK = 4096,
    WAL_FRAME_HEADER = 32,
    WAL_ENTRY_HEADER = 36, // size of an entry in a frame, without its data
    WAL_HARD_STATE_BYTES = 24,
    WAL_INSTALL_BYTES = 24,
};

struct wal_identity {
    uint8_t cluster[16];
    uint64_t member;
};

struct wal_segment_header {
    struct wal_identity identity;
    uint64_t sequence;     // 1, 2, 3 ... without gaps
    uint64_t salt;         // random
    uint64_t size;         // of the file, with the header
    uint64_t previous_end; // where the frames of the previous segment end; 0 in the first one
    struct raft_hard_state hard_state; // this and `last` are the state at the start of this segment
    struct raft_position last;
};

// `block` must have WAL_BLOCK bytes.
void wal_segment_header_encode(const struct wal_segment_header *header, uint8_t *block);
// Returns -EBADMSG for a damaged header, and -EPROTONOSUPPORT for another version.
int wal_segment_header_decode(struct wal_segment_header *header, const uint8_t *block);

enum wal_record_kind { WAL_HARD_STATE = 1, WAL_ENTRY = 2, WAL_INSTALL = 3 };

struct wal_record {
    enum wal_record_kind kind;
    struct raft_hard_state hard_state; // WAL_HARD_STATE
    struct raft_position installed;    // WAL_INSTALL: this snapshot replaces the whole log
    struct raft_entry entry;           // WAL_ENTRY; its data is in the frame
    uint64_t previous_term;            // the term of the previous entry
    uint32_t data_crc;
    size_t data_offset; // of the entry's data, from the start of the frame
};

// Call wal_frame_begin(), then the functions that add records, then wal_frame_end(). The writer
// must be empty at first. After wal_frame_end() its length is a multiple of WAL_BLOCK. The writer
// records any failure.
void wal_frame_begin(struct byte_writer *w);
void wal_frame_hard_state(struct byte_writer *w, const struct raft_hard_state *hard_state);
void wal_frame_install(struct byte_writer *w, struct raft_position snapshot);
// Returns the offset of the entry's data in the frame.
size_t wal_frame_entry(struct byte_writer *w, const struct raft_entry *entry,
                       uint64_t previous_term);
void wal_frame_end(struct byte_writer *w);
// Sets the salt, the offset and the checksum of a finished frame. Writes only to its header.
void wal_frame_seal(uint8_t *frame, uint64_t salt, uint64_t offset);

// Checks for a frame in the `length` bytes at `offset` of a segment. Sets the length of the frame,
// with its padding. Returns -EBADMSG if there is no frame of this segment, or if it is damaged.
int wal_frame_check(const uint8_t *bytes, size_t length, uint64_t salt, uint64_t offset,
                    size_t *frame_length);

// Reads the next record of a checked frame. *cursor must be 0 at first. Returns 1 with a record, 0
// at the end, and -EBADMSG for an invalid record.
int wal_frame_next(const uint8_t *frame, size_t *cursor, struct wal_record *record);

static inline size_t wal_align(size_t length)
{
    return (length + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK;
}
