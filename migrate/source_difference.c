// Finds out which parts of the disks must be sent, if the target has something like them already:
// the image from which a disk was made.
//
// The source describes each block by a fingerprint, and the target answers which ones it is
// missing. So nothing depends on names, digests or dates: what isn't the same is sent. It happens
// before the first round, while the guest writes.
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/ids.h"
#include "migrate/disk_fingerprint.h"
#include "migrate/source_internal.h"
#include "vmm/machine_migration.h"

enum {
    BLOCK = DIRTY_BLOCK_SIZE,
    PIECE_WORDS = MIGRATE_COMPARE_LIMIT / 64,
    AHEAD = 4, // pieces on their way, so that both sides work at the same time
};

struct comparison {
    struct migration_source *source;
    unsigned index; // of the disk
    struct block_changes *changes;
    uint64_t size, at;
    uint64_t asked[AHEAD + 1]; // ring of the offsets of the pieces in flight, and of the next piece
    bool is_hole[AHEAD + 1];
    unsigned questions, answers;
    uint8_t key[MIGRATE_COMPARE_KEY_SIZE];
    uint8_t *buffer; // DISK_SENDER_BUFFER
    struct byte_writer frame;
};

// Finds the end of the next piece: a hole of any length, or a few words of the map.
static uint64_t find_piece_end(const struct comparison *c, bool *is_hole)
{
    const struct block_changes *changes = c->changes;
    uint64_t first = c->at / BLOCK_CHANGES_WORD, end = first + PIECE_WORDS;
    *is_hole = !atomic_load(&changes->words[first]);
    if (*is_hole)
        for (end = first + 1; end < changes->word_count && !atomic_load(&changes->words[end]);)
            end++;
    end *= BLOCK_CHANGES_WORD;
    return end < c->size ? end : c->size;
}

// Clears the dirty bits first. So what the guest writes from now on is marked again.
static int describe_blocks(struct comparison *c, uint64_t end, struct error *err)
{
    for (uint64_t at = c->at; at < end; at += BLOCK_CHANGES_WORD)
        block_changes_take(c->changes, at / BLOCK_CHANGES_WORD);
    byte_writer_bytes(&c->frame, c->key, sizeof(c->key));
    for (uint64_t at = c->at; at < end; at += DISK_SENDER_BUFFER) {
        size_t length = end - at < DISK_SENDER_BUFFER ? (size_t)(end - at) : DISK_SENDER_BUFFER;
        int rc = machine_disk_read(c->source->machine, c->index, c->buffer, length, at, err);
        if (rc < 0)
            return rc;
        memset(c->buffer + length, 0, DISK_SENDER_BUFFER - length);
        for (size_t done = 0; done < length; done += BLOCK) {
            uint8_t *out = byte_writer_reserve(&c->frame, MIGRATE_FINGERPRINT_SIZE);
            if (!out)
                return error_set_errno(err, ENOMEM, "cannot compare disks with the destination");
            disk_fingerprint(c->key, c->buffer + done, out);
        }
    }
    return 0;
}

static int ask_for_piece(struct comparison *c, struct error *err)
{
    bool is_hole;
    uint64_t end = find_piece_end(c, &is_hole);
    byte_writer_reset(&c->frame);
    byte_writer_u32(&c->frame, c->index);
    byte_writer_u64(&c->frame, c->at);
    byte_writer_u64(&c->frame, end - c->at);
    int rc = is_hole ? 0 : describe_blocks(c, end, err);
    if (rc == 0)
        rc = source_send(c->source, MIGRATE_DISK_COMPARE, &c->frame, err);
    c->is_hole[c->questions % (AHEAD + 1)] = is_hole;
    c->asked[c->questions++ % (AHEAD + 1)] = c->at;
    c->asked[c->questions % (AHEAD + 1)] = c->at = end;
    return rc;
}

// Marks what the target is missing of the oldest piece that it was asked for.
static int take_answer(struct comparison *c, struct error *err)
{
    int rc = source_expect(c->source, MIGRATE_DISK_MISSING, &c->frame, err);
    bool is_hole = c->is_hole[c->answers % (AHEAD + 1)];
    uint64_t at = c->asked[c->answers++ % (AHEAD + 1)], end = c->asked[c->answers % (AHEAD + 1)];
    uint64_t blocks = (end - at + BLOCK - 1) / BLOCK;
    atomic_fetch_sub(&c->source->uncompared, end - at);
    if (rc == 0 && c->frame.length != (is_hole ? 0 : (blocks + 7) / 8))
        rc = error_set(err, EPROTO, "invalid disk comparison response from the destination");
    for (uint64_t i = 0; rc == 0 && i < c->frame.length * 8 && i < blocks; i++)
        if (c->frame.data[i / 8] >> i % 8 & 1)
            block_changes_mark(c->changes, at + i * BLOCK, BLOCK);
    return rc;
}

static int compare_disk(struct comparison *c, struct error *err)
{
    int rc = -random_bytes(c->key, sizeof(c->key));
    if (rc || posix_memalign((void **)&c->buffer, BLOCK, DISK_SENDER_BUFFER))
        return error_set_errno(err, rc ? rc : ENOMEM, "cannot compare disks with the destination");
    while (rc == 0 && (c->at < c->size || c->answers < c->questions)) {
        if (c->at < c->size && c->questions - c->answers < AHEAD)
            rc = ask_for_piece(c, err);
        else
            rc = take_answer(c, err);
        if (rc == 0)
            rc = source_interruption(c->source, err);
    }
    free(c->buffer);
    return rc;
}

int source_find_difference(struct migration_source *s, struct error *err)
{
    int rc = 0;
    uint64_t all = 0;
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        all += s->similar_disks & 1u << i ? machine_disk_size(s->machine, i) : 0;
    atomic_store(&s->uncompared, all);
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT && rc == 0; i++) {
        if (!(s->similar_disks & 1u << i))
            continue;
        struct comparison c = {.source = s,
                               .index = i,
                               .changes = disk_sender_changes(s->disk_sender, i),
                               .size = machine_disk_size(s->machine, i)};
        byte_writer_init(&c.frame);
        rc = compare_disk(&c, err);
        byte_writer_free(&c.frame);
    }
    return rc;
}
