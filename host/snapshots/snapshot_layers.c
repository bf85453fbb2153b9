#include "host/snapshots/snapshot_layers.h"

#include <fcntl.h>
#include <linux/fs.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "devices/block/block_overlay.h"
#include "host/images/sparse.h"

enum { BLOCK = BLOCK_READER_BLOCK, PIECE = BLOCK_READER_PIECE };

// ---- files ----

char *snapshot_layers_name(unsigned number, const char *suffix, char out[SNAPSHOT_FILE_NAME_SIZE])
{
    snprintf(out, SNAPSHOT_FILE_NAME_SIZE, "%u%s", number, suffix);
    return out;
}

// Replaces the file `name`, which is open as `linked`, by a copy. So its other hard links, such as
// those of a backup, keep their contents. Returns the copy's descriptor, or -errno.
static int layers_unshare(int dir, const char *name, int linked)
{
    static const char copy[] = "unshared";
    unlinkat(dir, copy, 0); // left by an interrupted merge
    int fd = openat(dir, copy, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0)
        return -errno;
    int r = sparse_copy(linked, &(struct sparse_writer){.fd = fd, .limit = UINT64_MAX});
    if (!r && (fsync(fd) != 0 || renameat(dir, copy, dir, name) != 0 || fsync(dir) != 0))
        r = -errno;
    if (!r)
        return fd;
    unlinkat(dir, copy, 0);
    close(fd);
    return r;
}

static int layers_open(int dir, unsigned number, const char *suffix, int flags)
{
    char name[SNAPSHOT_FILE_NAME_SIZE];
    int fd = openat(dir, snapshot_layers_name(number, suffix, name),
                    flags | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0600);
    struct stat st;
    if (fd < 0)
        return -errno;
    // Only accept regular files: a guest with access to the pool may have created a device node.
    const bool is_allowed = fstat(fd, &st) == 0 && S_ISREG(st.st_mode) &&
                            (st.st_nlink <= 1 || directory_may_have_links(dir));
    if (is_allowed && (st.st_nlink <= 1 || (flags & O_ACCMODE) == O_RDONLY))
        return fd;
    int copy = is_allowed ? layers_unshare(dir, name, fd) : -EPERM;
    close(fd);
    return copy;
}

int snapshot_layers_is_layer(int dir, unsigned number)
{
    auto_close int whole = layers_open(dir, number, "", O_PATH);
    if (whole != -ENOENT)
        return whole < 0 ? whole : 0;
    auto_close int layer = layers_open(dir, number, ".layer", O_PATH);
    if (layer >= 0)
        return 1;
    return layer == -ENOENT ? 0 : layer;
}

int snapshot_layers_add(struct snapshot_layers *layers, int dir, unsigned number, int flags,
                        struct error *err)
{
    struct block_reader *reader = &layers->reader;
    char name[SNAPSHOT_FILE_NAME_SIZE];
    if (reader->count == SNAPSHOT_LAYERS_LIMIT)
        return error_set(err, ELOOP, "too many layers (maximum: %d)", SNAPSHOT_LAYERS_LIMIT);
    int fd = layers_open(dir, number, "", flags);
    bool is_layer = fd == -ENOENT;
    if (is_layer)
        fd = layers_open(dir, number, ".layer", flags);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot open file '%u'", number);
    snapshot_layers_name(number, is_layer ? ".map" : "", name);
    auto_close int map = is_layer ? layers_open(dir, number, ".map", O_RDONLY) : -1;
    if (is_layer && map < 0) {
        close(fd);
        return error_set_errno(err, -map, "cannot open file '%s'", name);
    }
    layers->numbers[reader->count] = number;
    int r = block_reader_add(reader, fd, map, name, err);
    if (!r && reader->layers[reader->count - 1].size != reader->size)
        r = error_set(err, EBADMSG, "file '%u' isn't the same size as the layer above it", number);
    return r;
}

void snapshot_layers_close(struct snapshot_layers *layers)
{
    block_reader_close(&layers->reader);
    snapshot_sums_free(&layers->sums);
    layers->has_sums = false;
}

int snapshot_layers_create(int dir, unsigned number, uint64_t size)
{
    struct block_map_header header = {.kind = BLOCK_MAP_OVERLAY,
                                      .block_size = block_map_choose_block_size(size),
                                      .point = "parent"};
    auto_close int fd = layers_open(dir, number, ".layer", O_RDWR | O_CREAT | O_EXCL);
    auto_close int map = fd < 0 ? fd : layers_open(dir, number, ".map", O_RDWR | O_CREAT | O_EXCL);
    if (map < 0)
        return map;
    int r = ftruncate(fd, (off_t)size) != 0 ? -errno : uuid_generate_random(&header.id);
    return r ? r : block_map_write_header(map, &header);
}

void snapshot_layers_remove(int dir, unsigned number)
{
    char name[SNAPSHOT_FILE_NAME_SIZE];
    unlinkat(dir, snapshot_layers_name(number, ".layer", name), 0);
    unlinkat(dir, snapshot_layers_name(number, ".map", name), 0);
}

int snapshot_layers_add_warning(const struct block_layer *layer)
{
    return layer->size < BLOCK || block_map_has(&layer->map, 0)
               ? 0
               : block_overlay_write_warning(layer->fd);
}

// ---- reading and writing ----

// Skips the call of file_range_zero() for empty ranges, which are the common case.
static int layers_zero(int fd, uint64_t length, uint64_t offset)
{
    return length ? file_range_zero(fd, length, offset) : 0;
}

// Blocks of zeroes become holes.
static int layers_write(int fd, const uint8_t *buffer, uint64_t offset, uint64_t length)
{
    int r = 0;
    for (uint64_t at = 0, end; at < length && !r; at = end) {
        bool zero = bytes_are_zero(buffer + at, MIN(BLOCK, length - at));
        for (end = at + BLOCK; end < length; end += BLOCK)
            if (bytes_are_zero(buffer + end, MIN(BLOCK, length - end)) != zero)
                break;
        end = MIN(end, length);
        r = zero ? file_range_zero(fd, end - at, offset + at)
                 : file_range_write(fd, buffer + at, end - at, offset + at);
    }
    return r;
}

struct layers_copy {
    struct block_reader *from;
    int to;                         // -1: the data is only read
    const struct block_map *except; // blocks set in this map are skipped; may be NULL
    struct snapshot_sums *sums;     // accumulates the data's checksums; may be NULL
    uint64_t done;                  // the offset up to which `to` is written
};

static int layers_copy_data(void *opaque, const uint8_t *data, size_t length, uint64_t offset)
{
    struct layers_copy *copy = opaque;
    int r = copy->sums ? snapshot_sums_add(copy->sums, data, length, offset) : 0;
    if (r || copy->to < 0)
        return r;
    r = layers_zero(copy->to, offset - copy->done, copy->done);
    copy->done = offset + length;
    return r ? r : layers_write(copy->to, data, offset, length);
}

static int layers_copy_range(struct layers_copy *copy, uint64_t offset, uint64_t end)
{
    int r = 0;
    for (uint64_t run; offset < end && !r; offset += run) {
        bool is_left_out = false;
        run = end - offset;
        if (copy->except)
            run = block_map_run(copy->except, offset, run, &is_left_out);
        if (is_left_out)
            continue;
        copy->done = offset;
        r = block_reader_visit(copy->from, offset, offset + run, layers_copy_data, copy);
        if (!r)
            r = layers_zero(copy->to, offset + run - copy->done, copy->done);
    }
    return r;
}

// Copies the blocks that are set in `only`, or all blocks if it is NULL.
static int layers_copy(struct layers_copy copy, const struct block_map *only)
{
    const uint64_t size = copy.from->size;
    int r = 0;
    for (uint64_t at = 0, run; at < size && !r; at += run) {
        bool is_wanted = true;
        run = only ? block_map_run(only, at, size - at, &is_wanted) : size;
        r = is_wanted ? layers_copy_range(&copy, at, at + run) : 0;
    }
    return r;
}

int snapshot_layers_extract(struct snapshot_layers *layers, int to, struct error *err)
{
    struct block_reader *reader = &layers->reader;
    auto_sums struct snapshot_sums found = {0};
    bool shares = to >= 0 && reader->count == 1 && ioctl(to, FICLONE, reader->layers[0].fd) == 0;
    struct layers_copy copy = {.to = shares ? -1 : to, .sums = layers->has_sums ? &found : NULL};
    int r = copy.to >= 0 && ftruncate(to, (off_t)reader->size) != 0 ? -errno : 0;
    if (!r && (!shares || copy.sums))
        r = block_reader_visit(reader, 0, reader->size, layers_copy_data, &copy);
    if (r)
        return error_set_errno(err, -r, "cannot %s the data", to < 0 ? "read" : "copy");
    return copy.sums ? snapshot_sums_compare(&found, &layers->sums, err) : 0;
}

// ---- a new layer ----

// Writes the differing blocks of a piece to the layer.
static int layers_store_differences(struct block_layer *layer, const uint8_t *now,
                                    const uint8_t *before, uint64_t offset, uint64_t length)
{
    const uint64_t block = layer->map.header.block_size;
    int r = 0;
    for (uint64_t at = 0, end; at < length && !r; at = end + block) {
        for (end = at; end < length; end += block)
            if (memcmp(now + end, before + end, MIN(block, length - end)) == 0)
                break;
        end = MIN(end, length);
        block_map_mark(&layer->map, offset + at, end - at);
        r = layers_write(layer->fd, now + at, offset + at, end - at);
    }
    return r;
}

// Finds the next blocks in which one of two disks has data, like block_reader_find_data().
static size_t layers_find_data(struct block_reader *a, struct block_reader *b, uint64_t block,
                               uint64_t *offset)
{
    uint64_t in_a = *offset, in_b = *offset;
    size_t length_a = block_reader_find_data(a, &in_a, a->size);
    size_t length_b = block_reader_find_data(b, &in_b, a->size);
    if (!length_a && !length_b)
        return 0;
    uint64_t end = in_a < in_b ? in_a + length_a : in_b + length_b;
    *offset = MIN(in_a, in_b) / block * block;
    return MIN((end + block - 1) / block * block, a->size) - *offset;
}

static int layers_compare_all(struct snapshot_layers *below, struct block_reader *disk,
                              struct block_layer *layer)
{
    const uint64_t block = layer->map.header.block_size;
    auto_sums struct snapshot_sums found = {0};
    auto_free uint8_t *now = malloc(PIECE), *before = malloc(PIECE);
    if (!now || !before)
        return -ENOMEM;
    int r = 0;
    for (uint64_t at = 0, length;
         !r && (length = layers_find_data(&below->reader, disk, block, &at)); at += length) {
        if (block_reader_read(&below->reader, before, length, at) != 0)
            return -EBADMSG;
        r = block_reader_read(disk, now, length, at);
        if (!r)
            r = snapshot_sums_add(&found, before, length, at);
        if (!r)
            r = layers_store_differences(layer, now, before, at, length);
    }
    return r || !below->has_sums ? r : snapshot_sums_compare(&found, &below->sums, NULL);
}

int snapshot_layers_compare(struct snapshot_layers *below, struct block_reader *disk, int dir,
                            unsigned number)
{
    auto_close int fd = layers_open(dir, number, ".layer", O_RDWR);
    auto_close int map = fd < 0 ? fd : layers_open(dir, number, ".map", O_RDWR);
    struct block_layer layer = {.fd = fd};
    int r = map < 0 ? map : block_map_load(&layer.map, map, "", below->reader.size, NULL);
    if (!r)
        r = layers_compare_all(below, disk, &layer);
    if (!r)
        r = block_map_save(&layer.map, map);
    block_map_free(&layer.map);
    return r;
}

// ---- merging ----

// Copies the blocks that the top layer is missing from the layer below. Their bits aren't set in
// the map yet, so readers ignore them. If space runs out, the copied blocks are freed: a running
// machine may need the space.
static int layers_fill(struct snapshot_layers *layers)
{
    struct block_layer *top = layers->reader.layers, *below = top + 1;
    struct block_reader rest = block_reader_below(&layers->reader);
    const struct layers_copy copy = {.from = &rest, .to = top->fd, .except = &top->map};
    // Lock the file, so that on NFS the writes fail if this host loses its locks during the merge.
    fcntl(top->fd, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK});
    int r = layers_copy(copy, below->is_whole ? NULL : &below->map);
    if (!r && fsync(top->fd) != 0)
        r = -errno;
    // Only free blocks when space has run out. After other errors this process may have lost its
    // lock, so its map may be outdated, and the holes could destroy valid data.
    for (uint64_t at = 0, run; (r == -ENOSPC || r == -EDQUOT) && at < layers->reader.size;
         at += run) {
        bool marked;
        run = block_map_run(&top->map, at, layers->reader.size - at, &marked);
        if (!marked)
            fallocate(top->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t)at, (off_t)run);
    }
    return r;
}

// Bits are only added, and their data is already durable, so a partial write of the map is safe.
static int layers_add_bits(struct snapshot_layers *layers, int dir)
{
    struct block_layer *top = layers->reader.layers, *below = top + 1;
    for (uint64_t at = 0, run; at < layers->reader.size; at += run) {
        bool marked;
        run = block_map_run(&below->map, at, layers->reader.size - at, &marked);
        if (marked)
            block_map_mark(&top->map, at, run);
    }
    auto_close int fd = layers_open(dir, layers->numbers[0], ".map", O_RDWR);
    int r = fd < 0 ? fd : block_map_save(&top->map, fd);
    return r || fsync(fd) == 0 ? r : -errno;
}

// Writes the top layer into the whole copy below it. This only changes blocks that the top layer
// hides, so the top snapshot's contents stay the same.
static int layers_sink(struct snapshot_layers *layers)
{
    struct block_layer *top = layers->reader.layers, *below = top + 1;
    int r = layers_copy((struct layers_copy){.from = &layers->reader, .to = below->fd}, &top->map);
    return r || fsync(below->fd) == 0 ? r : -errno;
}

// The file `name` in `from` has the full contents, and replaces the layer.
static int layers_make_whole(int from, const char *name, int dir, unsigned number)
{
    char whole[SNAPSHOT_FILE_NAME_SIZE];
    if (renameat(from, name, dir, snapshot_layers_name(number, "", whole)) != 0 ||
        fsync(dir) != 0 || fsync(from) != 0)
        return -errno;
    snapshot_layers_remove(dir, number);
    return 0;
}

int snapshot_layers_merge(struct snapshot_layers *layers, int dir, int below_dir, bool is_last)
{
    const struct block_layer *top = layers->reader.layers, *below = top + 1;
    char name[SNAPSHOT_FILE_NAME_SIZE];
    // Merge downwards into the whole copy if possible. Filling the top layer instead needs space
    // for a second whole disk.
    bool sinks = below->is_whole && is_last;
    if (!below->is_whole && below->map.block_shift != top->map.block_shift)
        return -EBADMSG;
    int r = sinks ? layers_sink(layers) : layers_fill(layers);
    if (r)
        return r;
    if (!below->is_whole)
        return layers_add_bits(layers, dir);
    snapshot_layers_name(sinks ? layers->numbers[1] : layers->numbers[0], sinks ? "" : ".layer",
                         name);
    return layers_make_whole(sinks ? below_dir : dir, name, dir, layers->numbers[0]);
}
