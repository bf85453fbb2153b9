#include "host/snapshots/snapshot_sums.h"

#include <fcntl.h>
#include <inttypes.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <sys/ioctl.h>

#include "base/array.h"
#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/bounded_read.h"
#include "base/files/file_range.h"
#include "base/files/regular_file.h"

enum { BLOCK = BLOCK_READER_BLOCK, PIECE = BLOCK_READER_PIECE };

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__ && sizeof(struct snapshot_sum) == 16,
               "the array of checksums is the contents of their file");

void snapshot_sums_free(struct snapshot_sums *sums)
{
    free(sums->pieces);
    *sums = (struct snapshot_sums){0};
}

// XORs `sum` into the last piece's checksum, or appends it if it belongs to a later piece.
static int sums_append(struct snapshot_sums *sums, struct snapshot_sum sum)
{
    if (sums->count && sums->pieces[sums->count - 1].piece == sum.piece)
        sum.value ^= sums->pieces[--sums->count].value;
    int r = sum.value ? array_reserve(sums->pieces, sums->count, sums->capacity) : 0;
    if (!r && sum.value)
        sums->pieces[sums->count++] = sum;
    return r;
}

// A CRC is linear: without the mixing, the same damage to two blocks would cancel out.
static uint64_t sums_of_block(const uint8_t *data, size_t length, uint64_t offset)
{
    if (bytes_are_zero(data, length))
        return 0;
    uint64_t value = (offset % PIECE / BLOCK + 1) << 32 | crc32c(0, data, length);
    for (int round = 0; round < 2; round++) {
        value *= UINT64_C(0x9e3779b97f4a7c15);
        value ^= value >> 32;
    }
    return value;
}

int snapshot_sums_add(void *opaque, const uint8_t *data, size_t length, uint64_t offset)
{
    uint64_t value = 0;
    for (size_t at = 0; at < length; at += BLOCK)
        value ^= sums_of_block(data + at, length - at < BLOCK ? length - at : BLOCK, offset + at);
    return sums_append(opaque, (struct snapshot_sum){offset / PIECE, value});
}

int snapshot_sums_compute(struct snapshot_sums *sums, struct block_reader *file)
{
    return block_reader_visit(file, 0, file->size, snapshot_sums_add, sums);
}

// XORs each checksum with that of the same piece in `other`.
static int sums_combine(struct snapshot_sums *sums, const struct snapshot_sums *other)
{
    auto_sums struct snapshot_sums own = *sums;
    int r = 0;
    *sums = (struct snapshot_sums){0};
    for (size_t i = 0, k = 0; !r && (i < own.count || k < other->count);) {
        bool is_own =
            k == other->count || (i < own.count && own.pieces[i].piece < other->pieces[k].piece);
        r = sums_append(sums, is_own ? own.pieces[i++] : other->pieces[k++]);
    }
    return r;
}

int snapshot_sums_apply_layer(struct snapshot_sums *sums, struct block_reader *layers)
{
    auto_sums struct snapshot_sums hidden = {0}, added = {0};
    struct block_reader below = block_reader_below(layers);
    int r = 0;
    for (uint64_t at = 0, run; at < layers->size && !r; at += run) {
        bool marked;
        run = block_map_run(&layers->layers[0].map, at, layers->size - at, &marked);
        if (marked)
            r = block_reader_visit(&below, at, at + run, snapshot_sums_add, &hidden);
        if (marked && !r)
            r = block_reader_visit(layers, at, at + run, snapshot_sums_add, &added);
    }
    if (!r)
        r = sums_combine(&added, &hidden);
    return r ? r : sums_combine(sums, &added);
}

// Finds where the byte at `offset` is on the device. Returns how many bytes are contiguous from
// there, or 0 if the byte isn't known to be shared. Other flags, as for compression, make the
// address ambiguous.
static uint64_t sums_find_shared(int fd, uint64_t offset, uint64_t length, uint64_t *address)
{
    union {
        struct fiemap map;
        uint8_t bytes[sizeof(struct fiemap) + sizeof(struct fiemap_extent)];
    } query = {.map = {.fm_start = offset,
                       .fm_length = length,
                       .fm_flags = FIEMAP_FLAG_SYNC,
                       .fm_extent_count = 1}};
    const struct fiemap_extent *extent = query.map.fm_extents;
    if (ioctl(fd, FS_IOC_FIEMAP, &query) != 0 || query.map.fm_mapped_extents != 1 ||
        (extent->fe_flags & ~(uint32_t)FIEMAP_EXTENT_LAST) != FIEMAP_EXTENT_SHARED ||
        extent->fe_logical > offset)
        return 0;
    *address = extent->fe_physical + (offset - extent->fe_logical);
    return extent->fe_length - (offset - extent->fe_logical);
}

// Whether two files have the same holes and the same blocks of the device in a range.
static bool sums_is_shared(int a, int b, uint64_t offset, uint64_t end)
{
    while (offset < end) {
        uint64_t data = file_range_skip_hole(a, offset, end), in_a = 0, in_b = 0;
        if (data != file_range_skip_hole(b, offset, end))
            return false;
        if (data == end)
            break;
        uint64_t run_a = sums_find_shared(a, data, end - data, &in_a);
        uint64_t run_b = sums_find_shared(b, data, end - data, &in_b);
        if (!run_a || !run_b || in_a != in_b)
            return false;
        offset = data + (run_a < run_b ? run_a : run_b);
    }
    return true;
}

int snapshot_sums_apply_copy(struct snapshot_sums *sums, int parent, struct block_reader *file)
{
    auto_sums struct snapshot_sums before = *sums;
    size_t i = 0;
    int r = 0;
    *sums = (struct snapshot_sums){0};
    for (uint64_t at = 0, end; !r && block_reader_find_data(file, &at, file->size); at = end) {
        uint64_t piece = at / PIECE;
        end = (piece + 1) * PIECE < file->size ? (piece + 1) * PIECE : file->size;
        while (i < before.count && before.pieces[i].piece < piece)
            i++;
        if (!sums_is_shared(parent, file->layers[0].fd, piece * PIECE, end))
            r = block_reader_visit(file, at, end, snapshot_sums_add, sums);
        else if (i < before.count && before.pieces[i].piece == piece)
            r = sums_append(sums, before.pieces[i]);
    }
    return r;
}

int snapshot_sums_compare(struct snapshot_sums *found, const struct snapshot_sums *expected,
                          struct error *err)
{
    if (sums_combine(found, expected) != 0)
        return error_set(err, ENOMEM, "out of memory");
    return !found->count
               ? 0
               : error_set(err, EBADMSG,
                           "%zu MiB of data is corrupt, starting at offset %" PRIu64 " MiB",
                           found->count, found->pieces[0].piece);
}

uint32_t snapshot_sums_crc(const struct snapshot_sums *sums)
{
    return crc32c(0, sums->pieces, sums->count * sizeof(*sums->pieces));
}

int snapshot_sums_save(const struct snapshot_sums *sums, int dir, const char *name)
{
    auto_close int fd = openat(dir, name, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0)
        return -errno;
    int r = file_range_write(fd, sums->pieces, sums->count * sizeof(*sums->pieces), 0);
    return r || fsync(fd) == 0 ? r : -errno;
}

int snapshot_sums_load(struct snapshot_sums *sums, int dir, const char *name, uint64_t size,
                       uint32_t crc)
{
    char *bytes = NULL;
    size_t length = 0, limit = (size / PIECE + 1) * sizeof(*sums->pieces);
    auto_close int fd = regular_file_open(dir, name);
    int r = fd < 0 ? fd : bounded_read(fd, limit, &bytes, &length);
    if (r)
        return r == -EFBIG ? -EBADMSG : r;
    sums->pieces = (void *)bytes;
    sums->count = sums->capacity = length / sizeof(*sums->pieces);
    return length % sizeof(*sums->pieces) || snapshot_sums_crc(sums) != crc ? -EBADMSG : 0;
}
