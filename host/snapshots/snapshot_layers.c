#include "host/snapshots/snapshot_layers.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "host/images/sparse.h"

enum { BLOCK = BLOCK_MAP_LEAST_CLUSTER, PIECE = BLOCK_MAP_LARGEST_CLUSTER };

static uint64_t layers_least(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

// ---- files ----

char *snapshot_layers_name(unsigned number, const char *suffix, char out[SNAPSHOT_FILE_NAME_SIZE])
{
    snprintf(out, SNAPSHOT_FILE_NAME_SIZE, "%u%s", number, suffix);
    return out;
}

static int layers_open(int dir, unsigned number, const char *suffix, int flags)
{
    char name[SNAPSHOT_FILE_NAME_SIZE];
    int fd = openat(dir, snapshot_layers_name(number, suffix, name),
                    flags | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0600);
    struct stat st;
    if (fd < 0)
        return -errno;
    // A guest may have put a device or a hard link into a pool.
    if (fstat(fd, &st) == 0 && S_ISREG(st.st_mode) && st.st_nlink <= 1)
        return fd;
    close(fd);
    return -EPERM;
}

int snapshot_layers_is_layer(int dir, unsigned number)
{
    auto_close int whole = layers_open(dir, number, "", O_PATH);
    if (whole != -ENOENT)
        return whole < 0 ? whole : 0;
    auto_close int layer = layers_open(dir, number, ".layer", O_PATH);
    return layer >= 0 ? 1 : layer == -ENOENT ? 0 : layer;
}

static int layers_load_map(struct snapshot_layer *layer, int dir, uint64_t size, struct error *err)
{
    char name[SNAPSHOT_FILE_NAME_SIZE];
    auto_close int fd = layers_open(dir, layer->number, ".map", O_RDONLY);
    snapshot_layers_name(layer->number, ".map", name);
    return fd < 0 ? error_set_errno(err, -fd, "its file '%s'", name)
                  : block_map_load(&layer->map, fd, name, size, err);
}

int snapshot_layers_add(struct snapshot_layers *layers, int dir, unsigned number, int flags,
                        struct error *err)
{
    struct stat st;
    if (layers->count == SNAPSHOT_LAYERS_LIMIT)
        return error_set(err, ELOOP, "it has more than %d layers", SNAPSHOT_LAYERS_LIMIT);
    int fd = layers_open(dir, number, "", flags);
    bool is_whole = fd != -ENOENT;
    if (!is_whole)
        fd = layers_open(dir, number, ".layer", flags);
    if (fd < 0)
        return error_set_errno(err, -fd, "its file '%u'", number);
    struct snapshot_layer *layer = &layers->layers[layers->count++];
    *layer = (struct snapshot_layer){.fd = fd, .number = number, .is_whole = is_whole};
    if (fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "its file '%u'", number);
    if (layers->count > 1 && layers->size != (uint64_t)st.st_size)
        return error_set(err, EBADMSG, "its file '%u' hasn't the size of the layer above it",
                         number);
    layers->size = (uint64_t)st.st_size;
    return is_whole ? 0 : layers_load_map(layer, dir, layers->size, err);
}

void snapshot_layers_close(struct snapshot_layers *layers)
{
    while (layers->count > 0) {
        struct snapshot_layer *layer = &layers->layers[--layers->count];
        close(layer->fd);
        block_map_free(&layer->map);
    }
}

int snapshot_layers_create(int dir, unsigned number, uint64_t size)
{
    struct block_map_header header = {
        .kind = BLOCK_MAP_OVERLAY, .cluster_size = block_map_cluster_size(size), .point = "parent"};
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

// ---- reading and writing ----

// A large disk is mostly holes. So each one is looked up only once.
static bool layers_is_hole(struct snapshot_layer *layer, uint64_t offset, uint64_t length)
{
    if (offset < layer->hole_begin || offset >= layer->hole_end) {
        off_t data = lseek(layer->fd, (off_t)offset, SEEK_DATA);
        layer->hole_begin = offset;
        layer->hole_end = data >= 0 ? (uint64_t)data : errno == ENXIO ? UINT64_MAX : offset;
    }
    return offset + length <= layer->hole_end;
}

// Reads a range from the first layer on that has it. Returns 1, -errno, or 0 if all of it is a
// hole. Then `buffer` stays as it was.
static int layers_read(struct snapshot_layer *first, uint8_t *buffer, uint64_t offset,
                       uint64_t length)
{
    bool has_data = false;
    for (uint64_t at = 0, run; at < length; at += run) {
        struct snapshot_layer *layer = first;
        bool has = false;
        run = length - at;
        while (!layer->is_whole && (run = block_map_run(&layer->map, offset + at, run, &has), !has))
            layer++;
        bool is_hole = layers_is_hole(layer, offset + at, run);
        if (!is_hole && !has_data)
            memset(buffer, 0, length);
        has_data |= !is_hole;
        int r = is_hole ? 0 : file_range_read_all(layer->fd, buffer + at, run, offset + at);
        if (r)
            return r;
    }
    return has_data;
}

// Blocks of zeroes become holes.
static int layers_write(int fd, const uint8_t *buffer, uint64_t offset, uint64_t length)
{
    int r = 0;
    for (uint64_t at = 0, end; at < length && !r; at = end) {
        bool zero = bytes_are_zero(buffer + at, layers_least(BLOCK, length - at));
        for (end = at + BLOCK; end < length; end += BLOCK)
            if (bytes_are_zero(buffer + end, layers_least(BLOCK, length - end)) != zero)
                break;
        end = layers_least(end, length);
        r = zero ? file_range_zero(fd, end - at, offset + at)
                 : file_range_write(fd, buffer + at, end - at, offset + at);
    }
    return r;
}

struct layers_copy {
    struct snapshot_layer *from;
    int to;
    const struct block_map *except; // its marked clusters are left out; NULL: none
    uint8_t *buffer;                // of a piece
};

static int layers_copy_range(const struct layers_copy *copy, uint64_t offset, uint64_t end)
{
    struct snapshot_layer target = {.fd = copy->to};
    int r = 0;
    for (uint64_t run; offset < end && r >= 0; offset += run) {
        bool is_left_out = false;
        run = layers_least(PIECE, end - offset);
        if (copy->except)
            run = block_map_run(copy->except, offset, run, &is_left_out);
        if (is_left_out)
            continue;
        r = layers_read(copy->from, copy->buffer, offset, run);
        if (r > 0)
            r = layers_write(copy->to, copy->buffer, offset, run);
        else if (r == 0 && !layers_is_hole(&target, offset, run))
            r = file_range_zero(copy->to, run, offset);
    }
    return r;
}

// Copies the clusters that `only` marks, or all if it is NULL.
static int layers_copy(struct layers_copy copy, const struct block_map *only, uint64_t size)
{
    auto_free uint8_t *buffer = copy.buffer = malloc(PIECE);
    int r = buffer ? 0 : -ENOMEM;
    for (uint64_t at = 0, run; at < size && !r; at += run) {
        bool is_wanted = true;
        run = only ? block_map_run(only, at, size - at, &is_wanted) : size;
        r = is_wanted ? layers_copy_range(&copy, at, at + run) : 0;
    }
    return r;
}

int snapshot_layers_extract(struct snapshot_layers *layers, int to)
{
    if (layers->count == 1)
        return sparse_copy(layers->layers[0].fd,
                           &(struct sparse_writer){.fd = to, .limit = UINT64_MAX});
    if (ftruncate(to, (off_t)layers->size) != 0)
        return -errno;
    return layers_copy((struct layers_copy){.from = layers->layers, .to = to}, NULL, layers->size);
}

// ---- a new layer ----

// Gives the layer the clusters of a piece that differ.
static int layers_store_differences(struct snapshot_layer *layer, const uint8_t *now,
                                    const uint8_t *before, uint64_t offset, uint64_t length)
{
    const uint64_t cluster = layer->map.header.cluster_size;
    int r = 0;
    for (uint64_t at = 0, end; at < length && !r; at = end + cluster) {
        for (end = at; end < length; end += cluster)
            if (memcmp(now + end, before + end, layers_least(cluster, length - end)) == 0)
                break;
        end = layers_least(end, length);
        block_map_mark(&layer->map, offset + at, end - at);
        r = layers_write(layer->fd, now + at, offset + at, end - at);
    }
    return r;
}

static int layers_compare_all(struct snapshot_layers *below, int disk, struct snapshot_layer *layer)
{
    struct snapshot_layer present = {.fd = disk, .is_whole = true};
    auto_free uint8_t *buffers = calloc(3, PIECE);
    if (!buffers)
        return -ENOMEM;
    uint8_t *now = buffers, *before = now + PIECE, *zeroes = before + PIECE;
    int r = 0;
    for (uint64_t at = 0; at < below->size && !r; at += PIECE) {
        uint64_t length = layers_least(PIECE, below->size - at);
        int has = layers_read(&present, now, at, length);
        int had = has < 0 ? has : layers_read(below->layers, before, at, length);
        if (had < 0)
            return had;
        if (has || had)
            r = layers_store_differences(layer, has ? now : zeroes, had ? before : zeroes, at,
                                         length);
    }
    return r;
}

int snapshot_layers_compare(struct snapshot_layers *below, int disk, int dir, unsigned number)
{
    auto_close int fd = layers_open(dir, number, ".layer", O_RDWR);
    auto_close int map = fd < 0 ? fd : layers_open(dir, number, ".map", O_RDWR);
    struct snapshot_layer layer = {.fd = fd};
    int r = map < 0 ? map : block_map_load(&layer.map, map, "", below->size, NULL);
    if (!r)
        r = layers_compare_all(below, disk, &layer);
    if (!r)
        r = block_map_save(&layer.map, map);
    block_map_free(&layer.map);
    return r;
}

// ---- merging ----

// Copies into the first layer what it lacks of the second one. That has no marks yet, so it doesn't
// count. If the space runs out, it is freed: a running machine may need it.
static int layers_fill(struct snapshot_layers *layers)
{
    struct snapshot_layer *top = layers->layers, *below = top + 1;
    const struct layers_copy copy = {.from = below, .to = top->fd, .except = &top->map};
    // On NFS, a process whose host has lost its locks can't write to a file that it had locked.
    fcntl(top->fd, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK});
    int r = layers_copy(copy, below->is_whole ? NULL : &below->map, layers->size);
    if (!r && fsync(top->fd) != 0)
        r = -errno;
    // After other errors, this process may have lost its lock, and the map may be outdated.
    for (uint64_t at = 0, run; (r == -ENOSPC || r == -EDQUOT) && at < layers->size; at += run) {
        bool marked;
        run = block_map_run(&top->map, at, layers->size - at, &marked);
        if (!marked)
            fallocate(top->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t)at, (off_t)run);
    }
    return r;
}

// Marks are only added, and their data is durable. So any part of them may reach the disk.
static int layers_add_marks(struct snapshot_layers *layers, int dir)
{
    struct snapshot_layer *top = layers->layers, *below = top + 1;
    for (uint64_t at = 0, run; at < layers->size; at += run) {
        bool marked;
        run = block_map_run(&below->map, at, layers->size - at, &marked);
        if (marked)
            block_map_mark(&top->map, at, run);
    }
    auto_close int fd = layers_open(dir, top->number, ".map", O_RDWR);
    int r = fd < 0 ? fd : block_map_save(&top->map, fd);
    return r || fsync(fd) == 0 ? r : -errno;
}

// Writes the first layer into the whole copy below it. This changes only what that layer hides.
static int layers_sink(struct snapshot_layers *layers)
{
    struct snapshot_layer *top = layers->layers, *below = top + 1;
    int r =
        layers_copy((struct layers_copy){.from = top, .to = below->fd}, &top->map, layers->size);
    return r || fsync(below->fd) == 0 ? r : -errno;
}

// The file `name` in `from` has everything, and replaces the layer.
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
    const struct snapshot_layer *top = layers->layers, *below = top + 1;
    char name[SNAPSHOT_FILE_NAME_SIZE];
    // Otherwise the oldest snapshot could only go if there were space for a second whole disk.
    bool sinks = below->is_whole && is_last;
    if (!below->is_whole && below->map.cluster_shift != top->map.cluster_shift)
        return -EBADMSG;
    int r = sinks ? layers_sink(layers) : layers_fill(layers);
    if (r)
        return r;
    if (!below->is_whole)
        return layers_add_marks(layers, dir);
    snapshot_layers_name(sinks ? below->number : top->number, sinks ? "" : ".layer", name);
    return layers_make_whole(sinks ? below_dir : dir, name, dir, top->number);
}
