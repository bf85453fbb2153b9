// The pictures of a virtio GPU ("resources", virtio 1.2, 5.7.6).
//
// A resource is only a description: its size, its format, and the pieces of RAM with its pixels.
// The standard lets the device copy them, but a copy would need memory and time of the host, and
// would have to migrate. So a resource without its pieces is black, and its rows must follow each
// other in them without gaps. All known drivers keep to that.
//
// Invariant: count <= GPU_RESOURCES_LIMIT, and pieces <= GPU_PIECES_LIMIT is the sum over all
// resources. Each piece lies in RAM. The caller locks.
#pragma once

#include "base/bytes.h"
#include "base/error.h"
#include "devices/guest_memory.h"
#include "devices/screen/picture.h"

enum {
    GPU_RESOURCES_LIMIT = 256,
    GPU_PIECES_LIMIT = 65536, // 1 MiB of the host's memory, for 256 MiB in single pages
};

// It has the layout of struct virtio_gpu_mem_entry.
struct gpu_piece {
    uint64_t gpa;
    uint32_t length;
    uint32_t end; // offset in the resource
};

struct gpu_resource {
    uint32_t id, format;
    struct picture_size size;
    uint32_t piece_count;
    struct gpu_piece *pieces;
};

struct gpu_resources {
    const struct guest_memory *memory;
    struct gpu_resource list[GPU_RESOURCES_LIMIT];
    uint32_t count, pieces;
};

// The pointer is valid until the next resource is removed. NULL if there is none.
struct gpu_resource *gpu_resources_find(struct gpu_resources *all, uint32_t id);
// Returns 0, -ENOENT for an ID that is 0 or in use, -EINVAL or -ENOMEM.
int gpu_resources_add(struct gpu_resources *all, uint32_t id, uint32_t format,
                      struct picture_size size);
void gpu_resources_remove(struct gpu_resources *all, struct gpu_resource *resource);
void gpu_resources_clear(struct gpu_resources *all);
// Gives a resource its pieces. read() fills in their addresses and lengths, or returns false.
// Returns 0, -EINVAL or -ENOMEM.
int gpu_resources_attach(struct gpu_resources *all, struct gpu_resource *resource, uint32_t count,
                         bool (*read)(void *source, struct gpu_piece *pieces, uint32_t count),
                         void *source);
void gpu_resources_detach(struct gpu_resources *all, struct gpu_resource *resource);
// Copies `count` pixels, which must be inside the resource, as 0xAARRGGBB.
void gpu_resources_read(const struct gpu_resources *all, const struct gpu_resource *resource,
                        uint32_t x, uint32_t y, uint32_t count, uint32_t *pixels);

void gpu_resources_save(const struct gpu_resources *all, struct byte_writer *writer);
// Loads into an empty list, with the checks that a driver's commands get.
int gpu_resources_load(struct gpu_resources *all, struct byte_reader *reader, struct error *err);
