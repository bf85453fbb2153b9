// Reads the log from the files of a directory. wal.h has the rules that distinguish an interrupted
// write from damage.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/store/wal/wal_internal.h"
#include "cluster/store/wal/wal_names.h"

enum { SNAPSHOTS_MAX = 16 };

struct listing {
    uint64_t lowest, highest, segments;
    struct raft_position snapshots[SNAPSHOTS_MAX]; // the newest ones
    unsigned snapshot_count;
    uint32_t spares[WAL_SPARES_MAX];
    unsigned spare_count;
    uint32_t spare_highest;
    char remove[FILES_NAME_SIZE]; // a file left over from an interrupted operation
};

static void note_snapshot(struct listing *listing, struct raft_position last)
{
    unsigned position = listing->snapshot_count;
    while (position && listing->snapshots[position - 1].index < last.index)
        position--;
    if (position >= SNAPSHOTS_MAX)
        return;
    if (listing->snapshot_count < SNAPSHOTS_MAX)
        listing->snapshot_count++;
    memmove(&listing->snapshots[position + 1], &listing->snapshots[position],
            (listing->snapshot_count - position - 1) * sizeof(last));
    listing->snapshots[position] = last;
}

static void note_name(void *opaque, const char *name)
{
    struct listing *listing = opaque;
    char again[FILES_NAME_SIZE];
    struct raft_position last;
    uint64_t sequence;
    uint32_t number;

    if (sscanf(name, "wal-%" SCNx64, &sequence) == 1) {
        wal_segment_name(again, sequence);
        if (strcmp(again, name) != 0)
            return;
        listing->segments++;
        if (listing->segments == 1 || sequence < listing->lowest)
            listing->lowest = sequence;
        if (sequence > listing->highest)
            listing->highest = sequence;
    } else if (wal_snapshot_name_parse(name, &last)) {
        note_snapshot(listing, last);
    } else if (sscanf(name, "spare-%" SCNx32, &number) == 1) {
        wal_spare_name(again, number);
        if (strcmp(again, name) != 0)
            return;
        if (number >= listing->spare_highest)
            listing->spare_highest = number;
        if (listing->spare_count < WAL_SPARES_MAX)
            listing->spares[listing->spare_count++] = number;
        else
            snprintf(listing->remove, sizeof(listing->remove), "%.39s", name);
    } else if (wal_file_kind_of(name) == WAL_FILE_TEMPORARY) {
        snprintf(listing->remove, sizeof(listing->remove), "%.39s", name);
    }
}

// One segment during recovery.
struct segment {
    char name[FILES_NAME_SIZE];
    uint64_t sequence;
    bool final; // no other segment follows
    int file;
    uint64_t size;
    uint8_t *bytes;
    struct wal_segment_header header;
    uint64_t end;        // the end of the frames
    uint64_t last_frame; // offset of the last frame; 0: none
};

static int wal_recover_damaged(struct error *err, const struct segment *segment, uint64_t offset,
                               const char *what)
{
    return error_set(err, EBADMSG,
                     "write-ahead log file '%s' is corrupt at offset %" PRIu64
                     ": %s. The log can't be repaired. Remove "
                     "this member from the cluster and add a new one",
                     segment->name, offset, what);
}

static int segment_load(struct wal *wal, struct segment *segment, struct error *err)
{
    const struct files *files = wal->options.files;
    size_t got = 0;
    int r = files->open(files->context, segment->name, 0, &segment->file);
    if (r)
        return error_set_errno(err, -r, "cannot open write-ahead log file '%s'", segment->name);
    r = files->size(files->context, segment->file, &segment->size);
    if (!r) {
        segment->bytes = malloc(segment->size ? segment->size : 1);
        r = segment->bytes
                ? files->read(files->context, segment->file, 0, segment->bytes, segment->size, &got)
                : -ENOMEM;
    }
    if (r)
        return error_set_errno(err, -r, "cannot read write-ahead log file '%s'", segment->name);
    if (got != segment->size || got < WAL_BLOCK)
        return wal_recover_damaged(err, segment, got, "the file is too short");
    r = wal_segment_header_decode(&segment->header, segment->bytes);
    if (r == -EPROTONOSUPPORT)
        return error_set(err, EPROTONOSUPPORT,
                         "write-ahead log file '%s' is from a different version of ferry",
                         segment->name);
    if (r)
        return wal_recover_damaged(err, segment, 0, "header checksum mismatch");
    if (segment->header.sequence != segment->sequence)
        return wal_recover_damaged(err, segment, 0, "the header belongs to another file");
    if (segment->header.size != segment->size)
        return wal_recover_damaged(
            err, segment, segment->size < segment->header.size ? segment->size : 0,
            "its size doesn't match the header, so it was truncated or extended");
    return 0;
}

// Checks that this segment continues the previous one.
static int segment_continues(struct wal *wal, const struct segment *segment,
                             const struct segment *previous, struct error *err)
{
    const struct wal_segment_header *header = &segment->header;
    struct wal_log *log = &wal->log;

    if (!previous) {
        wal->identity = header->identity;
        log->hard_state = header->hard_state;
        log->before = header->last;
        log->first_segment = segment->sequence;
        log->last_segment = segment->sequence;
        return 0;
    }
    if (memcmp(header->identity.cluster, wal->identity.cluster, sizeof(wal->identity.cluster)) !=
            0 ||
        header->identity.member != wal->identity.member)
        return wal_recover_damaged(err, segment, 0, "it belongs to another member");
    if (header->previous_end != previous->end)
        return wal_recover_damaged(err, previous, previous->end,
                                   "records are missing or unreadable");
    uint64_t last = wal_log_last(log);
    if (header->last.index != last || header->last.term != wal_log_term_at(log, last) ||
        header->hard_state.term != log->hard_state.term ||
        header->hard_state.voted_for != log->hard_state.voted_for)
        return wal_recover_damaged(err, segment, 0,
                                   "it isn't contiguous with the previous segment");
    return 0;
}

static int frame_apply(struct wal *wal, struct segment *segment, uint64_t offset, struct error *err)
{
    struct wal_record record;
    size_t cursor = 0;
    int found;
    while ((found = wal_frame_next(segment->bytes + offset, &cursor, &record)) == 1) {
        int r = wal_log_apply(&wal->log, &record, NULL, segment->sequence, offset, true);
        if (r == -ENOMEM)
            return error_set(err, ENOMEM, "write-ahead log: out of memory");
        if (r)
            return wal_recover_damaged(err, segment, offset,
                                       "a record is inconsistent with the previous records");
    }
    if (found < 0)
        return wal_recover_damaged(err, segment, offset, "a record is malformed");
    return 0;
}

static int segment_walk(struct wal *wal, struct segment *segment, struct error *err)
{
    uint64_t offset = WAL_BLOCK;
    uint64_t salt = segment->header.salt;
    size_t length;

    while (offset < segment->size &&
           wal_frame_check(segment->bytes + offset, segment->size - offset, salt, offset,
                           &length) == 0) {
        int r = frame_apply(wal, segment, offset, err);
        if (r)
            return r;
        segment->last_frame = offset;
        wal->log.last_segment = segment->sequence;
        offset += length;
    }
    segment->end = offset;
    if (!segment->final)
        return 0; // the next segment's header says where this one must end
    for (uint64_t later = offset + WAL_BLOCK; later < segment->size; later += WAL_BLOCK)
        if (wal_frame_check(segment->bytes + later, segment->size - later, salt, later, &length) ==
            0)
            return wal_recover_damaged(err, segment, offset, "record checksum mismatch");
    if (offset < segment->size && bytes_get_u64(segment->bytes + offset + 8) == salt)
        wal->cut_bytes = WAL_FRAME_HEADER + (uint64_t)bytes_get_u32(segment->bytes + offset + 4);
    return 0;
}

// Writes the last frame again, because it may be only in the page cache.
static int segment_settle(struct wal *wal, struct segment *segment, struct error *err)
{
    const struct files *files = wal->options.files;
    int r = 0;
    if (segment->last_frame)
        r = files->write(files->context, segment->file, segment->last_frame,
                         segment->bytes + segment->last_frame, segment->end - segment->last_frame);
    if (!r)
        r = files->sync(files->context, segment->file);
    if (!r)
        r = files->sync_directory(files->context);
    if (r)
        return error_set_errno(err, -r, "cannot write to write-ahead log file '%s'", segment->name);
    return 0;
}

static int writer_start(struct wal *wal, const struct segment *segment, struct error *err)
{
    const struct files *files = wal->options.files;
    struct wal_writer *writer = &wal->writer;
    uint64_t last = wal_log_last(&wal->log);
    int r = files->open(files->context, segment->name, wal_writer_flags(wal), &writer->file);
    if (r)
        return error_set_errno(err, -r, "cannot open write-ahead log file '%s'", segment->name);
    writer->sequence = segment->sequence;
    writer->salt = segment->header.salt;
    writer->offset = segment->end;
    writer->size = segment->size;
    writer->hard_state = wal->log.hard_state;
    writer->last = (struct raft_position){last, wal_log_term_at(&wal->log, last)};
    wal_publish_capacity(wal);
    return 0;
}

static void segment_free(struct wal *wal, struct segment *segment)
{
    if (segment->file >= 0)
        wal->options.files->close(wal->options.files->context, segment->file);
    free(segment->bytes);
    segment->file = -1;
    segment->bytes = NULL;
}

static int recover_segments(struct wal *wal, const struct listing *listing, struct error *err)
{
    struct segment segment = {.file = -1}, previous = {.file = -1};
    int r = 0;

    for (uint64_t s = listing->lowest; !r && s <= listing->highest; s++) {
        segment = (struct segment){.sequence = s, .final = s == listing->highest, .file = -1};
        wal_segment_name(segment.name, s);
        r = segment_load(wal, &segment, err);
        if (!r)
            r = segment_continues(wal, &segment, s > listing->lowest ? &previous : NULL, err);
        if (!r)
            r = segment_walk(wal, &segment, err);
        if (!r && segment.final && !wal->options.read_only) {
            r = segment_settle(wal, &segment, err);
            if (!r)
                r = writer_start(wal, &segment, err);
        }
        segment_free(wal, &segment);
        previous = segment;
    }
    return r;
}

// Finds the newest snapshot whose last entry is in the log or just before it.
static int recover_snapshot(struct wal *wal, const struct listing *listing, struct error *err)
{
    struct wal_log *log = &wal->log;
    for (unsigned i = 0; i < listing->snapshot_count; i++) {
        struct raft_position last = listing->snapshots[i];
        struct wal_snapshot_reader *reader;
        char name[FILES_NAME_SIZE];
        if (last.index < log->before.index || last.index > wal_log_last(log) ||
            wal_log_term_at(log, last.index) != last.term)
            continue;
        wal_snapshot_name(name, last);
        int r = wal_snapshot_open(&reader, wal->options.files, name, err);
        if (r)
            return r;
        log->snapshot = *wal_snapshot_describe(reader);
        bool ours = memcmp(wal_snapshot_identity(reader)->cluster, wal->identity.cluster,
                           sizeof(wal->identity.cluster)) == 0 &&
                    log->snapshot.last.index == last.index && log->snapshot.last.term == last.term;
        wal_snapshot_reader_free(reader);
        if (!ours)
            return error_set(err, EBADMSG,
                             "snapshot '%s' belongs to a different cluster or log position", name);
        return 0;
    }
    return error_set(err, EBADMSG,
                     "the write-ahead log starts after entry %" PRIu64
                     ", but the matching snapshot file ('snap-...') is missing",
                     log->before.index);
}

// Removes files that a crash has left over. The log can be used even if this fails.
static void wal_recover_clean_up(struct wal *wal, struct listing *listing)
{
    const struct files *files = wal->options.files;
    for (unsigned i = 0; i < listing->snapshot_count; i++) {
        char name[FILES_NAME_SIZE];
        if (listing->snapshots[i].index == wal->log.snapshot.last.index &&
            listing->snapshots[i].term == wal->log.snapshot.last.term)
            continue;
        wal_snapshot_name(name, listing->snapshots[i]);
        files->remove(files->context, name);
    }
    for (unsigned i = 0; i < listing->spare_count; i++) {
        char name[FILES_NAME_SIZE];
        wal_spare_name(name, listing->spares[i]);
        if (wal_pool_fits(wal, name) && wal->pool.spare_count < wal->options.spares)
            wal->pool.spares[wal->pool.spare_count++] = listing->spares[i];
        else
            files->remove(files->context, name);
    }
    for (int rounds = 0; listing->remove[0] && rounds < 64; rounds++) {
        files->remove(files->context, listing->remove);
        *listing = (struct listing){0};
        files->list(files->context, note_name, listing);
    }
}

static int list_files(const struct files *files, struct listing *listing, struct error *err)
{
    int r = files->list(files->context, note_name, listing);
    if (r)
        return error_set_errno(err, -r, "cannot list the write-ahead log directory");
    if (listing->segments)
        return 0;
    // A snapshot at index 0 can come from an interrupted creation. A later one means that the log's
    // segments were removed.
    if (listing->snapshot_count && listing->snapshots[0].index > 0)
        return error_set(err, EBADMSG,
                         "write-ahead log: found a snapshot but no segment files ('wal-...')");
    return error_set(err, ENOENT, "no write-ahead log found in the directory");
}

int wal_find(const struct files *files, struct error *err)
{
    struct listing listing = {0};
    return list_files(files, &listing, err);
}

int wal_recover(struct wal *wal, struct error *err)
{
    struct listing listing = {0};
    int r = list_files(wal->options.files, &listing, err);
    if (r)
        return r;
    if (listing.highest - listing.lowest + 1 != listing.segments)
        return error_set(err, EBADMSG,
                         "write-ahead log: a segment between 'wal-%016" PRIx64
                         "' and 'wal-%016" PRIx64 "' is missing",
                         listing.lowest, listing.highest);
    r = recover_segments(wal, &listing, err);
    if (!r)
        r = recover_snapshot(wal, &listing, err);
    if (r)
        return r;
    wal->pool.next_spare = listing.spare_highest + 1;
    wal->pool.retired_first = wal->pool.retired_end = listing.lowest;
    if (!wal->options.read_only)
        wal_recover_clean_up(wal, &listing);
    return 0;
}
