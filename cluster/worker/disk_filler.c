#include "cluster/worker/disk_filler.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/files/sync_directory.h"
#include "devices/block/block_image.h"
#include "host/disks/disk_files_managed.h"
#include "host/images/sparse.h"

_Static_assert((int)BLOCK_INCOMPLETE_CHUNK == (int)PIECE_SIZE, "a piece is one chunk");

// Pieces that share one sync. The guest's next read waits for them.
enum { BATCH = 16 };

void disk_filler_init(struct disk_filler *filler, const char *path, const struct image_store *store)
{
    *filler = (struct disk_filler){.path = path,
                                   .store = store,
                                   .disk = -1,
                                   .chunks = -1,
                                   .source = {.disk = -1, .list = -1, .have = -1}};
}

void disk_filler_close(struct disk_filler *filler)
{
    cleanup_close(&filler->disk);
    cleanup_close(&filler->chunks);
    piece_source_close(&filler->source);
    free(filler->chunk_flags);
    free(filler->list.entries);
    free(filler->have);
    free(filler->is_used);
    free(filler->buffer);
    free(filler->used);
}

// ---- the disk's files ----

static int disk_filler_open_file(const char *path, const char *suffix, int flags)
{
    char name[PATH_MAX];
    return path_open(block_incomplete_path(path, suffix, name),
                     flags | O_RDWR | O_CLOEXEC | O_NOFOLLOW | O_NOCTTY | O_NONBLOCK, 0600);
}

static int disk_filler_lock(struct disk_filler *filler, int flags, struct error *err)
{
    int fd = disk_filler_open_file(filler->path, BLOCK_INCOMPLETE_CHUNKS, flags);
    if (fd < 0)
        return error_set_errno(err, -fd, "'%s" BLOCK_INCOMPLETE_CHUNKS "'", filler->path);
    filler->chunks = fd;
    int r = block_image_lock(fd, filler->path, false, err);
    return r == -EAGAIN
               ? error_set(err, EAGAIN, "another process, perhaps on another host, is filling '%s'",
                           filler->path)
               : r;
}

// When a host has lost its NFS locks, its writes to the disk must fail. But the server only refuses
// I/O to files that were locked. So take a probe lock, which doesn't conflict with the machine's
// lock.
static void disk_filler_take_disk(struct disk_filler *filler, int fd)
{
    filler->disk = fd;
    block_image_set_probe(fd, false, 0);
}

static void disk_filler_count(struct disk_filler *filler)
{
    for (uint32_t i = 0; i < filler->header.chunks; i++)
        filler->missing += filler->chunk_flags[i] != 1;
    filler->log_at = BLOCK_INCOMPLETE_HEADER + (uint64_t)filler->header.chunks;
}

int disk_filler_open(struct disk_filler *filler, struct error *err)
{
    int r = disk_filler_lock(filler, 0, err);
    if (r)
        return r;
    r = block_incomplete_read_header(filler->chunks, &filler->header);
    if (!r) {
        filler->chunk_flags = malloc(filler->header.chunks);
        if (!filler->chunk_flags)
            r = -ENOMEM;
    }
    if (!r)
        r = file_range_read_all(filler->chunks, filler->chunk_flags, filler->header.chunks,
                                BLOCK_INCOMPLETE_HEADER);
    if (r)
        return error_set_errno(err, -r, "reading '%s" BLOCK_INCOMPLETE_CHUNKS "'", filler->path);
    r = disk_filler_open_file(filler->path, BLOCK_INCOMPLETE_DATA, 0);
    if (r < 0)
        return error_set_errno(err, -r, "'%s" BLOCK_INCOMPLETE_DATA "'", filler->path);
    disk_filler_take_disk(filler, r);
    disk_filler_count(filler);
    return 0;
}

static uint32_t disk_filler_chunk_of(const struct disk_filler *filler, uint32_t piece)
{
    return (uint32_t)(piece_list_offset(&filler->list, piece) / PIECE_SIZE);
}

static int disk_filler_write_files(struct disk_filler *filler, uint64_t size)
{
    struct block_incomplete_header *header = &filler->header;
    const uint64_t chunks = (filler->list.size + PIECE_SIZE - 1) / PIECE_SIZE;
    header->chunks = chunks < UINT32_MAX ? (uint32_t)chunks : UINT32_MAX;
    piece_list_digest(&filler->list, header->list);
    int r = ftruncate(filler->chunks, 0) ? -errno
                                         : block_incomplete_write_header(filler->chunks, header);
    if (r)
        return r;
    filler->chunk_flags = malloc(header->chunks);
    if (!filler->chunk_flags)
        return -ENOMEM;
    // The all-zero chunks between the pieces need no copy.
    memset(filler->chunk_flags, 1, header->chunks);
    for (uint32_t i = 0; i < filler->list.count; i++)
        filler->chunk_flags[disk_filler_chunk_of(filler, i)] = 0;
    disk_filler_count(filler);
    r = file_range_write(filler->chunks, filler->chunk_flags, header->chunks,
                         BLOCK_INCOMPLETE_HEADER);
    if (!r)
        r = disk_filler_open_file(filler->path, BLOCK_INCOMPLETE_DATA, O_CREAT);
    if (r < 0)
        return r;
    disk_filler_take_disk(filler, r);
    return ftruncate(filler->disk, 0) || ftruncate(filler->disk, (off_t)size) ||
                   fsync(filler->disk) || fsync(filler->chunks)
               ? -errno
               : sync_directory_of(filler->path);
}

// The symbolic link at the disk's path is created last. While it is missing, no machine can have
// used the other files, so they may be overwritten.
bool disk_filler_create(struct disk_filler *filler, uint64_t size)
{
    struct stat st;
    const char *name;
    auto_close int dir = path_open_parent(filler->path, &name);
    if (dir >= 0 && disk_filler_lock(filler, O_CREAT, &(struct error){0}) == 0 &&
        lstat(filler->path, &st) != 0 && errno == ENOENT &&
        disk_filler_write_files(filler, size) == 0 &&
        symlinkat(BLOCK_INCOMPLETE_LINK, dir, name) == 0 && sync_directory_of(filler->path) == 0)
        return true;
    cleanup_close(&filler->disk);
    cleanup_close(&filler->chunks);
    return false;
}

void disk_filler_tidy(const char *path)
{
    struct block_incomplete_header header;
    struct stat st;
    auto_close int chunks = disk_filler_open_file(path, BLOCK_INCOMPLETE_CHUNKS, 0);
    // The machine stops syncing chunk flags once the header says "complete". So the disk's rename
    // must be durable before the header is written.
    if (chunks < 0 || lstat(path, &st) != 0 || !S_ISREG(st.st_mode) || sync_directory_of(path))
        return;
    if (block_incomplete_read_header(chunks, &header) == 0) {
        header.complete = true;
        if (block_incomplete_write_header(chunks, &header))
            return;
    }
    disk_files_delete_side_file(path, BLOCK_INCOMPLETE_DATA, NULL);
    disk_files_delete_side_file(path, BLOCK_INCOMPLETE_CHUNKS, NULL);
}

int disk_filler_finish(struct disk_filler *filler, struct error *err)
{
    int r = disk_files_complete(filler->path, err);
    if (!r)
        disk_filler_tidy(filler->path);
    return r;
}

// ---- the image ----

static void disk_filler_note_use(struct disk_filler *filler, uint32_t chunk)
{
    uint32_t piece = piece_list_find(&filler->list, (uint64_t)chunk * PIECE_SIZE);
    if (piece == filler->list.count || filler->is_used[piece])
        return;
    filler->is_used[piece] = true;
    filler->used[filler->used_count++] = piece;
}

static int disk_filler_load_list(struct disk_filler *filler, struct error *err)
{
    char digest[IMAGE_DIGEST_SIZE];
    int r = piece_source_read_list(&filler->source, &filler->list);
    if (r)
        return error_set_errno(err, -r, "reading the image %.12s", filler->digest);
    const size_t count = (size_t)filler->list.count + 1;
    filler->have = malloc(count);
    filler->is_used = calloc(1, count);
    filler->used = calloc(count, sizeof(*filler->used));
    filler->buffer = malloc(PIECE_SIZE);
    if (!filler->have || !filler->is_used || !filler->used || !filler->buffer)
        return error_set(err, ENOMEM, "out of memory");
    piece_list_digest(&filler->list, digest);
    if (!piece_list_is_valid(&filler->list, filler->chunk_flags ? filler->header.list : digest) ||
        (filler->chunk_flags && (filler->list.size - 1) / PIECE_SIZE + 1 != filler->header.chunks))
        return error_set(err, EBADMSG,
                         "the image %.12s has other contents than when the disk was created: "
                         "delete the machine, and create it again",
                         filler->digest);
    disk_filler_note_use(filler, 0); // ferry reads the partition table before the start
    return 0;
}

int disk_filler_set_image(struct disk_filler *filler, const char *digest, struct error *err)
{
    snprintf(filler->digest, sizeof(filler->digest), "%s", digest);
    piece_source_close(&filler->source);
    if (piece_source_open(&filler->source, filler->store->fd, digest))
        return 0;
    if (!filler->list.entries)
        return disk_filler_load_list(filler, err);
    return filler->source.count == filler->list.count
               ? 0
               : error_set(err, EBADMSG, "the image %.12s has changed", digest);
}

// Reads which chunks the guest has used, and passes that on to the receiver of the image.
static void disk_filler_follow_guest(struct disk_filler *filler)
{
    uint8_t entries[4096];
    ssize_t n = file_range_read(filler->chunks, entries, sizeof(entries), filler->log_at);
    for (ssize_t at = 0; at + 4 <= n; at += 4, filler->log_at += 4)
        disk_filler_note_use(filler, bytes_get_u32(entries + at));
    if (filler->asked < filler->used_count &&
        arriving_image_ask(filler->store->fd, filler->digest, filler->used + filler->asked,
                           filler->used_count - filler->asked) == 0)
        filler->asked = filler->used_count;
}

// ---- copying ----

struct filler_batch {
    uint32_t pieces[BATCH], count;
};

static bool disk_filler_lacks(const struct disk_filler *filler, uint32_t piece)
{
    return filler->chunk_flags[disk_filler_chunk_of(filler, piece)] != 1;
}

static void disk_filler_consider(const struct disk_filler *filler, uint32_t piece,
                                 struct filler_batch *batch)
{
    if (batch->count < BATCH && filler->have[piece] && disk_filler_lacks(filler, piece))
        batch->pieces[batch->count++] = piece;
}

static void disk_filler_choose(struct disk_filler *filler, struct filler_batch *batch)
{
    while (filler->copied < filler->used_count &&
           !disk_filler_lacks(filler, filler->used[filler->copied]))
        filler->copied++;
    for (uint32_t i = filler->copied; i < filler->used_count && batch->count < BATCH; i++)
        disk_filler_consider(filler, filler->used[i], batch);
    const uint32_t last = filler->used_count ? filler->used[filler->used_count - 1] : 0;
    for (uint32_t i = last + 1; i <= last + PIECES_READ_AHEAD && i < filler->list.count; i++)
        if (!filler->is_used[i])
            disk_filler_consider(filler, i, batch);
    if (batch->count) // more pieces would only delay the sync that the guest waits for
        return;
    for (uint32_t i = 0; i < filler->list.count && batch->count < BATCH; i++)
        disk_filler_consider(filler, i, batch);
}

static int disk_filler_copy(struct disk_filler *filler, uint32_t piece, struct error *err)
{
    struct sparse_writer writer = {.fd = filler->disk,
                                   .offset = piece_list_offset(&filler->list, piece),
                                   .limit = filler->list.size};
    ssize_t n = piece_source_read(&filler->source, piece, filler->buffer);
    if (n < 0)
        return error_set_errno(err, (int)-n, "reading the image %.12s", filler->digest);
    if (!piece_list_verify(&filler->list, piece, filler->buffer, (size_t)n))
        return error_set(err, EBADMSG,
                         "the image %.12s is damaged on this host: remove it (ferry image rm)",
                         filler->digest);
    int r = sparse_write(&writer, filler->buffer, (size_t)n);
    return r ? error_set_errno(err, -r, "writing '%s'", filler->path) : 0;
}

int disk_filler_step(struct disk_filler *filler, struct error *err)
{
    struct filler_batch batch = {.count = 0};
    int r = 0;
    if (filler->source.disk < 0 || piece_source_list(&filler->source, filler->have))
        return 0;
    disk_filler_follow_guest(filler);
    disk_filler_choose(filler, &batch);
    for (uint32_t i = 0; i < batch.count && !r; i++)
        r = disk_filler_copy(filler, batch.pieces[i], err);
    if (r || !batch.count)
        return r;
    r = fdatasync(filler->disk) ? -errno : 0;
    for (uint32_t i = 0; i < batch.count && !r; i++) {
        const uint32_t chunk = disk_filler_chunk_of(filler, batch.pieces[i]);
        r = file_range_write(filler->chunks, "\1", 1, BLOCK_INCOMPLETE_HEADER + (uint64_t)chunk);
        filler->chunk_flags[chunk] = 1;
        filler->missing--;
    }
    return r ? error_set_errno(err, -r, "writing '%s'", filler->path) : (int)batch.count;
}
