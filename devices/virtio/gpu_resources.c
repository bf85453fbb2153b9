#include "devices/virtio/gpu_resources.h"

#include <errno.h>
#include <linux/virtio_gpu.h>
#include <stdlib.h>

// How a pixel of each format becomes 0xAARRGGBB: its bytes are reversed, and then rotated by one.
static const struct gpu_format {
    uint32_t id;
    bool reverse, rotate;
} formats[] = {
    {VIRTIO_GPU_FORMAT_B8G8R8A8_UNORM, false, false},
    {VIRTIO_GPU_FORMAT_B8G8R8X8_UNORM, false, false},
    {VIRTIO_GPU_FORMAT_A8R8G8B8_UNORM, true, false},
    {VIRTIO_GPU_FORMAT_X8R8G8B8_UNORM, true, false},
    {VIRTIO_GPU_FORMAT_R8G8B8A8_UNORM, true, true},
    {VIRTIO_GPU_FORMAT_R8G8B8X8_UNORM, true, true},
    {VIRTIO_GPU_FORMAT_A8B8G8R8_UNORM, false, true},
    {VIRTIO_GPU_FORMAT_X8B8G8R8_UNORM, false, true},
};

static const struct gpu_format *gpu_find_format(uint32_t id)
{
    for (size_t i = 0; i < sizeof(formats) / sizeof(formats[0]); i++)
        if (formats[i].id == id)
            return &formats[i];
    return NULL;
}

struct gpu_resource *gpu_resources_find(struct gpu_resources *all, uint32_t id)
{
    for (uint32_t i = 0; i < all->count; i++)
        if (all->list[i].id == id)
            return &all->list[i];
    return NULL;
}

int gpu_resources_add(struct gpu_resources *all, uint32_t id, uint32_t format,
                      struct picture_size size)
{
    if (id == 0 || gpu_resources_find(all, id))
        return -ENOENT;
    if (!gpu_find_format(format) || !picture_size_is_valid(size))
        return -EINVAL;
    if (all->count == GPU_RESOURCES_LIMIT)
        return -ENOMEM;
    all->list[all->count++] = (struct gpu_resource){.id = id, .format = format, .size = size};
    return 0;
}

void gpu_resources_remove(struct gpu_resources *all, struct gpu_resource *resource)
{
    gpu_resources_detach(all, resource);
    *resource = all->list[--all->count];
}

void gpu_resources_clear(struct gpu_resources *all)
{
    while (all->count)
        gpu_resources_remove(all, &all->list[0]);
}

// Notes where each piece ends. A saved piece may no longer be RAM, in which case it reads as zeros.
static bool gpu_place_pieces(struct gpu_piece *pieces, uint32_t count)
{
    uint64_t end = 0;
    for (uint32_t i = 0; i < count; i++) {
        end += pieces[i].length;
        if (end > UINT32_MAX)
            return false;
        pieces[i].end = (uint32_t)end;
    }
    return true;
}

int gpu_resources_attach(struct gpu_resources *all, struct gpu_resource *resource, uint32_t count,
                         bool (*read)(void *source, struct gpu_piece *pieces, uint32_t count),
                         void *source)
{
    if (resource->pieces || count == 0)
        return -EINVAL;
    struct gpu_piece *pieces =
        count <= GPU_PIECES_LIMIT - all->pieces ? malloc(count * sizeof(*pieces)) : NULL;
    if (!pieces)
        return -ENOMEM;
    if (!read(source, pieces, count) || !gpu_place_pieces(pieces, count)) {
        free(pieces);
        return -EINVAL;
    }
    resource->pieces = pieces;
    resource->piece_count = count;
    all->pieces += count;
    return 0;
}

void gpu_resources_detach(struct gpu_resources *all, struct gpu_resource *resource)
{
    all->pieces -= resource->piece_count;
    free(resource->pieces);
    resource->pieces = NULL;
    resource->piece_count = 0;
}

// Returns the index of the first piece that ends behind `offset`.
static uint32_t gpu_find_piece(const struct gpu_resource *resource, uint32_t offset)
{
    uint32_t low = 0, high = resource->piece_count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (resource->pieces[middle].end <= offset)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

void gpu_resources_read(const struct gpu_resources *all, const struct gpu_resource *resource,
                        uint32_t x, uint32_t y, uint32_t count, uint32_t *pixels)
{
    uint32_t offset = (y * resource->size.width + x) * PICTURE_PIXEL_SIZE;
    uint32_t left = count * PICTURE_PIXEL_SIZE;
    uint8_t *out = (uint8_t *)pixels;
    for (uint32_t i = gpu_find_piece(resource, offset); left && i < resource->piece_count; i++) {
        const struct gpu_piece *piece = &resource->pieces[i];
        uint32_t rest = piece->end - offset, length = rest < left ? rest : left;
        guest_memory_read(all->memory, piece->gpa + (piece->length - rest), out, length);
        out += length;
        offset += length;
        left -= length;
    }
    memset(out, 0, left);
    const struct gpu_format *format = gpu_find_format(resource->format);
    for (uint32_t i = 0; i < count && (format->reverse || format->rotate); i++) {
        uint32_t pixel = format->reverse ? __builtin_bswap32(pixels[i]) : pixels[i];
        pixels[i] = format->rotate ? pixel >> 8 | pixel << 24 : pixel;
    }
}

// ---- state ----

void gpu_resources_save(const struct gpu_resources *all, struct byte_writer *writer)
{
    byte_writer_u32(writer, all->count);
    for (const struct gpu_resource *r = all->list; r < all->list + all->count; r++) {
        byte_writer_u32(writer, r->id);
        byte_writer_u32(writer, r->format);
        byte_writer_u32(writer, r->size.width);
        byte_writer_u32(writer, r->size.height);
        byte_writer_u32(writer, r->piece_count);
        for (uint32_t i = 0; i < r->piece_count; i++) {
            byte_writer_u64(writer, r->pieces[i].gpa);
            byte_writer_u32(writer, r->pieces[i].length);
        }
    }
}

static bool gpu_load_pieces(void *source, struct gpu_piece *pieces, uint32_t count)
{
    struct byte_reader *reader = source;
    for (uint32_t i = 0; i < count; i++) {
        pieces[i].gpa = byte_reader_u64(reader);
        pieces[i].length = byte_reader_u32(reader);
    }
    return !reader->failed;
}

int gpu_resources_load(struct gpu_resources *all, struct byte_reader *reader, struct error *err)
{
    int r = 0;
    for (uint32_t left = byte_reader_u32(reader); left && r == 0; left--) {
        struct picture_size size;
        uint32_t id = byte_reader_u32(reader), format = byte_reader_u32(reader);
        size.width = byte_reader_u32(reader);
        size.height = byte_reader_u32(reader);
        uint32_t pieces = byte_reader_u32(reader);
        r = gpu_resources_add(all, id, format, size);
        if (r == 0 && pieces)
            r = gpu_resources_attach(all, &all->list[all->count - 1], pieces, gpu_load_pieces,
                                     reader);
    }
    return r || reader->failed ? error_set(err, EBADMSG, "truncated or invalid GPU resource") : 0;
}
