#include "devices/block/block_reader.h"

#include <errno.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "devices/block/block_image.h"
#include "devices/block/overlay_mark.h"

enum { BLOCK = BLOCK_READER_BLOCK, PIECE = BLOCK_READER_PIECE };

// `end` is the file's size, or -1 with errno set.
static int block_reader_add_sized(struct block_reader *reader, int fd, off_t end, int map_fd,
                                  const char *name, struct error *err)
{
    int r = end < 0 ? -errno : array_reserve(reader->layers, reader->count, reader->capacity);
    if (r) {
        close(fd);
        return error_set_errno(err, -r, "cannot access disk image '%s'", name);
    }
    struct block_layer *layer = &reader->layers[reader->count++];
    *layer = (struct block_layer){.fd = fd, .size = (uint64_t)end, .is_whole = map_fd < 0};
    reader->size = reader->layers[0].size;
    if (layer->is_whole)
        return 0;
    r = block_map_load(&layer->map, map_fd, name, reader->size, err);
    // A reflink copy of a base has all blocks, although its map marks none.
    if (!r && layer->map.header.kind != BLOCK_MAP_OVERLAY)
        r = error_set(err, EBADMSG, "the map file for '%s' isn't an overlay map", name);
    return r;
}

int block_reader_add(struct block_reader *reader, int fd, int map_fd, const char *name,
                     struct error *err)
{
    return block_reader_add_sized(reader, fd, lseek(fd, 0, SEEK_END), map_fd, name, err);
}

int block_reader_add_base(struct block_reader *reader, int fd, int map_fd, const char *name,
                          struct error *err)
{
    reader->layers[0].size = overlay_disk_size(reader->layers[0].size);
    const off_t end = fd < 0 ? (off_t)reader->layers[0].size : lseek(fd, 0, SEEK_END);
    int r = block_reader_add_sized(reader, fd, end, map_fd, name, err);
    if (r)
        return r;
    struct block_layer base = reader->layers[reader->count - 1];
    base.is_base = true;
    memmove(reader->layers + 1, reader->layers, (reader->count - 1) * sizeof(base));
    reader->layers[0] = base;
    return 0;
}

bool block_reader_is_complete(const struct block_reader *reader)
{
    return reader->count > 0 && reader->layers[reader->count - 1].is_whole;
}

int block_reader_open(struct block_reader *reader, const struct block_files *files,
                      const char *name, struct error *err)
{
    struct block_files rest = *files;
    int base = files->fds[BLOCK_IN_BASE], map = files->fds[BLOCK_IN_MAP];
    *reader = (struct block_reader){0};
    rest.fds[BLOCK_IN_IMAGE] = -1;
    int r = block_reader_add(reader, files->fds[BLOCK_IN_IMAGE], -1, name, err);
    if (!r && base >= 0 && map < 0)
        r = error_set(err, EINVAL, "overlay '%s' is missing its map file", name);
    if (!r && map >= 0) {
        rest.fds[BLOCK_IN_BASE] = -1;
        r = block_reader_add_base(reader, base, map, name, err);
    }
    block_files_close(&rest);
    if (r)
        block_reader_close(reader);
    return r;
}

int block_reader_open_source(struct block_reader *reader, struct block_source *source)
{
    *reader = (struct block_reader){.size = source->size};
    if (array_reserve(reader->layers, reader->count, reader->capacity) != 0) {
        source->close(source);
        return -ENOMEM;
    }
    reader->layers[reader->count++] =
        (struct block_layer){.fd = -1, .source = source, .size = source->size, .is_whole = true};
    return 0;
}

void block_reader_close(struct block_reader *reader)
{
    for (size_t i = 0; i < reader->count; i++) {
        if (reader->layers[i].source)
            reader->layers[i].source->close(reader->layers[i].source);
        else
            close(reader->layers[i].fd);
        block_map_free(&reader->layers[i].map);
    }
    free(reader->layers);
    *reader = (struct block_reader){0};
}

struct block_reader block_reader_below(const struct block_reader *reader)
{
    return (struct block_reader){
        .layers = reader->layers + 1, .count = reader->count - 1, .size = reader->size};
}

// Zeroes the part of a range that lies behind `size`, and returns the length of the rest.
static size_t block_reader_clip(uint64_t size, uint8_t *buffer, size_t length, uint64_t offset)
{
    size_t inside = offset >= size ? 0 : (size_t)MIN(length, size - offset);
    memset(buffer + inside, 0, length - inside);
    return inside;
}

int block_reader_read(const struct block_reader *reader, uint8_t *buffer, size_t length,
                      uint64_t offset)
{
    int r = 0;
    length = block_reader_clip(reader->size, buffer, length, offset);
    for (size_t done = 0, run; done < length && !r; done += run) {
        const struct block_layer *layer = reader->layers;
        for (run = length - done; !layer->is_whole; layer++) {
            bool marked;
            run = block_map_run(&layer->map, offset + done, run, &marked);
            if (marked != layer->is_base)
                break;
        }
        // A base may be smaller than the disk.
        size_t inside = block_reader_clip(layer->size, buffer + done, run, offset + done);
        r = layer->source ? layer->source->read(layer->source, buffer + done, inside, offset + done)
                          : file_range_read_all(layer->fd, buffer + done, inside, offset + done);
    }
    return r;
}

static void block_layer_find_in_source(struct block_layer *layer, uint64_t offset)
{
    layer->hole_begin = offset;
    const uint64_t length = layer->source->find_data(layer->source, &offset);
    layer->data_begin = length ? offset / BLOCK * BLOCK : UINT64_MAX;
    layer->data_end = length ? (offset + length + BLOCK - 1) / BLOCK * BLOCK : UINT64_MAX;
}

// If the file system doesn't report holes, everything is data.
static void block_layer_find_data(struct block_layer *layer, uint64_t offset)
{
    if (offset >= layer->hole_begin && offset < layer->data_end)
        return;
    if (layer->source) {
        block_layer_find_in_source(layer, offset);
        return;
    }
    uint64_t data = offset;
    const uint64_t length = file_range_find_data(layer->fd, &data, UINT64_MAX);
    const uint64_t end = data + length;
    layer->hole_begin = offset;
    layer->data_begin = length ? data / BLOCK * BLOCK : UINT64_MAX;
    layer->data_end = end == UINT64_MAX ? end : (end + BLOCK - 1) / BLOCK * BLOCK;
}

size_t block_reader_find_data(struct block_reader *reader, uint64_t *offset, uint64_t end)
{
    uint64_t first = end, last = end;
    for (size_t i = 0; i < reader->count && *offset < end; i++) {
        struct block_layer *layer = &reader->layers[i];
        block_layer_find_data(layer, *offset);
        uint64_t begin = layer->data_begin > *offset ? layer->data_begin : *offset;
        if (begin < first || (begin == first && layer->data_end > last)) {
            first = begin;
            last = layer->data_end < end ? layer->data_end : end;
        }
    }
    uint64_t in_piece = PIECE - first % PIECE;
    *offset = first;
    return last - first < in_piece ? last - first : in_piece;
}

uint64_t block_reader_count_data(struct block_reader *reader)
{
    uint64_t bytes = 0;
    for (uint64_t at = 0, n; (n = block_reader_find_data(reader, &at, reader->size)); at += n)
        bytes += n;
    block_reader_forget_holes(reader); // a running machine may fill them before they're read
    return bytes;
}

void block_reader_forget_holes(struct block_reader *reader)
{
    for (size_t i = 0; i < reader->count; i++)
        reader->layers[i].data_end = 0;
}

int block_reader_visit(struct block_reader *reader, uint64_t offset, uint64_t end,
                       block_reader_visitor *visit, void *opaque)
{
    auto_free uint8_t *buffer = malloc(PIECE);
    int r = buffer ? 0 : -ENOMEM;
    for (size_t length; !r && (length = block_reader_find_data(reader, &offset, end));
         offset += length) {
        r = block_reader_read(reader, buffer, length, offset);
        if (!r)
            r = visit(opaque, buffer, length, offset);
    }
    return r;
}
