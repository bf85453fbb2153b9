// Bytes as a map of changes, and as the records of its file: what loads can be used and sent on.
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "vmm/disks/change_file.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { DISK_SIZE = (200 << 20) + 512 };

static void expect(bool condition)
{
    if (!condition)
        abort();
}

static void use(struct change_map *map)
{
    struct change_map *copy = change_map_create(DISK_SIZE);
    const uint32_t exact = change_map_exact_generation(map);
    char point[UUID_TEXT_SIZE];
    struct block_changes changes;
    struct byte_writer w;
    byte_writer_init(&w);
    change_map_mark(map, 0, 1);
    change_map_encode(map, 1, &w);
    expect(change_map_merge(copy, w.data, w.length));
    change_map_advance(copy, false);
    change_map_find(copy, change_map_point(copy, exact, point));
    expect(block_changes_init(&changes, DISK_SIZE) == 0);
    change_map_collect(copy, exact, &changes);
    expect(block_changes_take(&changes, 0) & 1);
    block_changes_free(&changes);
    byte_writer_free(&w);
    change_map_free(copy);
}

static void load_as_file(const uint8_t *data, size_t size)
{
    const int fd = memfd_create("changes", 0);
    struct tracked_disk disk = {.image_fd = fd, .overlay_fd = -1};
    struct byte_writer w;
    byte_writer_init(&w);
    byte_writer_bytes(&w, "ferryCHG\1\0\0", 12);
    byte_writer_bytes(&w, data, size);
    byte_writer_u32(&w, crc32c(0, w.data, w.length));
    expect(write(fd, w.data, w.length) == (ssize_t)w.length);
    change_file_load(fd, &disk, 1);
    expect(disk.loss < CHANGE_LOSSES);
    change_map_free(disk.map);
    byte_writer_free(&w);
    close(fd);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct change_map *map = change_map_create(DISK_SIZE);
    struct byte_writer w;
    byte_writer_init(&w);
    byte_writer_u64(&w, DISK_SIZE);
    byte_writer_bytes(&w, data, size);
    if (change_map_merge(map, w.data, w.length))
        use(map);
    byte_writer_free(&w);
    change_map_free(map);
    load_as_file(data, size);
    return 0;
}
