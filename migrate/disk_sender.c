#include "migrate/disk_sender.h"

#include <errno.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"

enum { RUN = DISK_SENDER_BUFFER / DIRTY_BLOCK_SIZE }; // blocks in one frame

struct copy {
    unsigned index; // of the machine's disk
    uint64_t size;
    struct block_changes changes;
};

struct disk_sender {
    struct machine *machine;
    struct copy copies[MACHINE_DISKS_LIMIT];
    unsigned count;
    // The first word of dirty bits that no thread has taken in this round.
    pthread_mutex_t next_lock;
    unsigned next_copy;
    uint64_t next_word;
};

int disk_sender_create(struct disk_sender **sender, struct machine *machine, unsigned disks,
                       struct error *err)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        if (disks & 1u << i && machine_disk_check_intact(machine, i, err))
            return -ESTALE;
    struct disk_sender *s = calloc(1, sizeof(*s));
    int rc = s ? 0 : -ENOMEM;
    for (unsigned i = 0; rc == 0 && i < MACHINE_DISKS_LIMIT; i++) {
        if (!(disks & 1u << i))
            continue;
        struct copy *copy = &s->copies[s->count];
        *copy = (struct copy){.index = i, .size = machine_disk_size(machine, i)};
        rc = block_changes_init(&copy->changes, copy->size);
        s->count += rc == 0;
    }
    if (rc < 0) {
        disk_sender_free(s);
        return error_set_errno(err, -rc, "cannot set up the disk copy");
    }
    s->machine = machine;
    s->next_lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    disk_sender_limit(s, 0);
    *sender = s;
    return 0;
}

void disk_sender_limit(struct disk_sender *s, uint64_t bytes_per_second)
{
    for (unsigned i = 0; i < s->count; i++)
        machine_disk_track(s->machine, s->copies[i].index, &s->copies[i].changes,
                           bytes_per_second / s->count);
}

void disk_sender_find_data(struct disk_sender *s)
{
    for (unsigned i = 0; i < s->count; i++)
        machine_disk_mark_data(s->machine, s->copies[i].index, &s->copies[i].changes);
}

struct block_changes *disk_sender_changes(struct disk_sender *s, unsigned disk)
{
    unsigned i = 0;
    while (s->copies[i].index != disk)
        i++;
    return &s->copies[i].changes;
}

void disk_sender_begin_round(struct disk_sender *s)
{
    pthread_mutex_lock(&s->next_lock);
    s->next_copy = 0;
    s->next_word = 0;
    pthread_mutex_unlock(&s->next_lock);
}

// ---- one run of blocks ----

// Returns how many bytes from here on are in blocks that are all zero, or all not.
static size_t find_piece(const uint8_t *bytes, size_t length, bool *is_zero)
{
    size_t end = 0;
    while (end < length) {
        size_t left = length - end;
        size_t block = left < DIRTY_BLOCK_SIZE ? left : DIRTY_BLOCK_SIZE;
        bool zero = bytes_are_zero(bytes + end, block);
        if (end == 0)
            *is_zero = zero;
        if (zero != *is_zero)
            break;
        end += block;
    }
    return end;
}

static int send_data(struct packer *packer, const struct copy *copy, uint64_t offset,
                     const uint8_t *bytes, size_t length)
{
    uint8_t position[MIGRATE_DISK_POSITION_SIZE];
    bytes_put_u32(position, copy->index);
    bytes_put_u64(position + 4, offset);
    return packer_send(packer, MIGRATE_DISK_DATA, position, sizeof(position), bytes, length);
}

static int disk_sender_send_zeroes(struct packer *packer, const struct copy *copy, uint64_t offset,
                                   size_t length)
{
    uint8_t range[MIGRATE_DISK_ZERO_SIZE];
    bytes_put_u32(range, copy->index);
    bytes_put_u64(range + 4, offset);
    bytes_put_u64(range + MIGRATE_DISK_POSITION_SIZE, length);
    return packer_send(packer, MIGRATE_DISK_ZERO, range, sizeof(range), NULL, 0);
}

static int send_run(struct disk_sender *s, const struct copy *copy, uint64_t offset, size_t length,
                    struct packer *packer, uint8_t *buffer, struct error *err)
{
    if (length > copy->size - offset)
        length = (size_t)(copy->size - offset);
    int rc = machine_disk_read(s->machine, copy->index, buffer, length, offset, err);
    if (rc < 0)
        return rc;
    for (size_t done = 0, piece; done < length && rc == 0; done += piece) {
        bool is_zero;
        piece = find_piece(buffer + done, length - done, &is_zero);
        // NOLINTNEXTLINE(clang-analyzer-core.uninitialized.Branch): the rest isn't empty
        if (is_zero) {
            rc = disk_sender_send_zeroes(packer, copy, offset + done, piece);
        } else {
            piece = send_rate_piece(packer->rate, piece);
            rc = send_data(packer, copy, offset + done, buffer + done, piece);
        }
    }
    return rc < 0 ? channel_exchange_error(rc, "cannot send disk data to the destination", err) : 0;
}

// ---- rounds ----

// Finds the next word with dirty bits. Returns its disk, or NULL at the end of the round.
static struct copy *disk_sender_next(struct disk_sender *s, uint64_t *word)
{
    struct copy *found = NULL;
    pthread_mutex_lock(&s->next_lock);
    for (; s->next_copy < s->count; s->next_copy++, s->next_word = 0) {
        struct copy *copy = &s->copies[s->next_copy];
        *word = block_changes_next(&copy->changes, s->next_word);
        if (*word < copy->changes.word_count) {
            s->next_word = *word + 1;
            found = copy;
            break;
        }
    }
    pthread_mutex_unlock(&s->next_lock);
    return found;
}

int disk_sender_send_next(struct disk_sender *s, struct packer *packer, uint8_t *buffer,
                          struct error *err)
{
    uint64_t word = 0;
    struct copy *copy = disk_sender_next(s, &word);
    if (!copy)
        return 0;
    uint64_t dirty = block_changes_take(&copy->changes, word);
    while (dirty) {
        unsigned first = (unsigned)__builtin_ctzll(dirty), count = 0;
        for (; count < RUN && first + count < 64 && dirty >> (first + count) & 1; count++)
            dirty &= ~(UINT64_C(1) << (first + count));
        if (atomic_load(&packer->rate->cancelled))
            return error_set(err, ECANCELED, "cancelled");
        int rc = send_run(s, copy, word * BLOCK_CHANGES_WORD + first * DIRTY_BLOCK_SIZE,
                          count * DIRTY_BLOCK_SIZE, packer, buffer, err);
        if (rc < 0)
            return rc;
    }
    return 1;
}

uint64_t disk_sender_left(const struct disk_sender *s)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; s && i < s->count; i++)
        bytes += block_changes_bytes(&s->copies[i].changes);
    return bytes;
}

// ---- the end ----

void disk_sender_untrack(struct disk_sender *s)
{
    for (unsigned i = 0; s && i < s->count; i++)
        machine_disk_track(s->machine, s->copies[i].index, NULL, 0);
}

void disk_sender_free(struct disk_sender *s)
{
    for (unsigned i = 0; s && i < s->count; i++)
        block_changes_free(&s->copies[i].changes);
    free(s);
}
