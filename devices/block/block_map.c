#include "devices/block/block_map.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/crc32c.h"
#include "base/files/file_range.h"

enum {
    // The header (docs/reference/disk-map.md).
    MAGIC_SIZE = 8,
    VERSION = 1,
    VERSION_AT = 8,
    KIND_AT = 12,
    BLOCK_SIZE_AT = 16,
    FLAGS_AT = 20,
    FLAG_MARK = 1,
    ID_AT = 24,
    BASE_SIZE_AT = 40,
    BASE_CHANGED_AT = 48,
    POINT_AT = 56,
    DIGEST_AT = 512,
    CRC_AT = BLOCK_MAP_PAGE - 4,

    BITS_PER_PAGE = 8 * BLOCK_MAP_PAGE,
    // A new disk gets blocks of the smallest size with which its map has at most this many bytes.
    COMFORTABLE_BYTES = 32 << 20,
    LARGEST_BYTES = 128 << 20,
};
static const char magic[MAGIC_SIZE + 1] = BLOCK_MAP_MAGIC;
static const char digest_magic[MAGIC_SIZE + 1] = "ferrySHA";

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__,
               "the map's words have the byte order of its file");

enum page_state {
    PAGE_CHANGED = 1, // has bits that `saved` doesn't have
    PAGE_STAGED = 2,  // `saved` has bits that the file is missing
};

// ---- header ----

uint32_t block_map_choose_block_size(uint64_t size)
{
    uint32_t block = BLOCK_MAP_SMALLEST_BLOCK;
    while (block < BLOCK_MAP_LARGEST_BLOCK && size / block / 8 > COMFORTABLE_BYTES)
        block *= 2;
    return block;
}

uint64_t block_map_size_limit(const struct block_map_header *header)
{
    return ((uint64_t)LARGEST_BYTES * 8 - 1) * header->block_size;
}

int block_map_check_size(const struct block_map_header *header, const char *path, uint64_t size,
                         struct error *err)
{
    if (header->kind != BLOCK_MAP_OVERLAY || size <= block_map_size_limit(header))
        return 0;
    return error_set(err, EFBIG, "overlay '%s' must be smaller than %" PRIu64 " TiB", path,
                     (block_map_size_limit(header) >> 40) + 1);
}

// A CRC without the usual inversions. Bytes that end with this CRC count as zeros in the header's
// CRC. So the record can be replaced by a write to one sector, which a power failure doesn't tear.
static uint32_t block_digest_crc(const uint8_t *bytes)
{
    return ~crc32c(UINT32_MAX, bytes, BLOCK_DIGEST_SIZE - 4);
}

void block_digest_encode(const struct block_digest *digest, uint8_t bytes[BLOCK_DIGEST_SIZE])
{
    struct byte_writer w;
    memset(bytes, 0, BLOCK_DIGEST_SIZE);
    if (!digest->is_known)
        return;
    byte_writer_init_fixed(&w, bytes, BLOCK_DIGEST_SIZE);
    byte_writer_bytes(&w, digest_magic, MAGIC_SIZE);
    byte_writer_bytes(&w, digest->sha256, sizeof(digest->sha256));
    byte_writer_u64(&w, digest->stamp.inode);
    byte_writer_u64(&w, digest->stamp.size);
    byte_writer_u64(&w, digest->stamp.mtime_ns);
    byte_writer_u64(&w, digest->stamp.ctime_ns);
    byte_writer_u32(&w, block_digest_crc(bytes));
}

void block_digest_decode(const uint8_t bytes[BLOCK_DIGEST_SIZE], struct block_digest *digest)
{
    struct byte_reader r;
    byte_reader_init(&r, bytes + MAGIC_SIZE, BLOCK_DIGEST_SIZE - MAGIC_SIZE);
    byte_reader_bytes(&r, digest->sha256, sizeof(digest->sha256));
    digest->stamp.inode = byte_reader_u64(&r);
    digest->stamp.size = byte_reader_u64(&r);
    digest->stamp.mtime_ns = byte_reader_u64(&r);
    digest->stamp.ctime_ns = byte_reader_u64(&r);
    digest->is_known = memcmp(bytes, digest_magic, MAGIC_SIZE) == 0 &&
                       byte_reader_u32(&r) == block_digest_crc(bytes);
}

int block_map_update_digest(int fd, const struct block_digest *digest)
{
    uint8_t old[BLOCK_DIGEST_SIZE], bytes[BLOCK_DIGEST_SIZE];
    block_digest_encode(digest, bytes);
    int r = file_range_read_all(fd, old, sizeof(old), DIGEST_AT);
    return r || memcmp(old, bytes, sizeof(old)) == 0
               ? r
               : file_range_write(fd, bytes, sizeof(bytes), DIGEST_AT);
}

int block_map_write_header(int fd, const struct block_map_header *header)
{
    uint8_t page[BLOCK_MAP_PAGE] = {0};
    memcpy(page, magic, MAGIC_SIZE);
    bytes_put_u32(page + VERSION_AT, VERSION);
    bytes_put_u32(page + KIND_AT, header->kind);
    bytes_put_u32(page + BLOCK_SIZE_AT, header->block_size);
    bytes_put_u32(page + FLAGS_AT, header->has_mark ? FLAG_MARK : 0);
    memcpy(page + ID_AT, header->id.bytes, sizeof(header->id.bytes));
    bytes_put_u64(page + BASE_SIZE_AT, header->base_size);
    bytes_put_u64(page + BASE_CHANGED_AT, header->base_changed_ns);
    memcpy(page + POINT_AT, header->point, strnlen(header->point, BLOCK_MAP_POINT_SIZE - 1));
    block_digest_encode(&header->base_digest, page + DIGEST_AT);
    bytes_put_u32(page + CRC_AT, crc32c(0, page, CRC_AT));
    ssize_t n = pwrite(fd, page, sizeof(page), 0);
    if (n != (ssize_t)sizeof(page))
        return n < 0 ? -errno : -ENOSPC;
    return fsync(fd) < 0 ? -errno : 0;
}

int block_map_read_header(int fd, const char *name, struct block_map_header *header,
                          struct error *err)
{
    uint8_t page[BLOCK_MAP_PAGE];
    ssize_t n = pread(fd, page, sizeof(page), 0);
    if (n < 0)
        return error_set_errno(err, errno, "cannot read '%s'", name);
    if (n != (ssize_t)sizeof(page) || memcmp(page, magic, MAGIC_SIZE) != 0)
        return error_set(err, EBADMSG, "'%s' is not a valid disk metadata file", name);
    uint32_t version = bytes_get_u32(page + VERSION_AT), kind = bytes_get_u32(page + KIND_AT);
    if (version != VERSION)
        return error_set(err, EPROTONOSUPPORT,
                         "'%s' uses unsupported format version %" PRIu32 " (expected %d)", name,
                         version, VERSION);
    uint32_t block = bytes_get_u32(page + BLOCK_SIZE_AT);
    if (bytes_get_u32(page + CRC_AT) != crc32c(0, page, CRC_AT) ||
        (kind != BLOCK_MAP_OVERLAY && kind != BLOCK_MAP_COPY) || block < BLOCK_MAP_SMALLEST_BLOCK ||
        block > BLOCK_MAP_LARGEST_BLOCK || (block & (block - 1)))
        return error_set(err, EBADMSG, "'%s' is corrupt", name);
    *header = (struct block_map_header){.kind = (enum block_map_kind)kind,
                                        .block_size = block,
                                        .has_mark = bytes_get_u32(page + FLAGS_AT) & FLAG_MARK,
                                        .base_size = bytes_get_u64(page + BASE_SIZE_AT),
                                        .base_changed_ns = bytes_get_u64(page + BASE_CHANGED_AT)};
    memcpy(header->id.bytes, page + ID_AT, sizeof(header->id.bytes));
    block_digest_decode(page + DIGEST_AT, &header->base_digest);
    memcpy(header->point, page + POINT_AT, BLOCK_MAP_POINT_SIZE - 1);
    return 0;
}

// ---- memory ----

// Memory that costs nothing until it is used.
static void *reserve(uint64_t bytes)
{
    void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE,
                        MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    return memory == MAP_FAILED ? NULL : memory;
}

static uint64_t block_map_bytes_of(const struct block_map *map)
{
    return map->page_count * BLOCK_MAP_PAGE;
}

// Sets the size of the map, whose memory is empty. -EFBIG if the map would be too large.
static int block_map_allocate(struct block_map *map, uint64_t size)
{
    map->blocks = size / map->header.block_size + (size % map->header.block_size != 0);
    map->page_count = map->blocks / BITS_PER_PAGE + 1;
    if (block_map_bytes_of(map) > LARGEST_BYTES)
        return -EFBIG;
    map->bits = reserve(block_map_bytes_of(map));
    map->saved = reserve(block_map_bytes_of(map));
    map->pages = calloc(map->page_count, 1);
    if (map->bits && map->saved && map->pages)
        return 0;
    block_map_free(map);
    return -ENOMEM;
}

void block_map_free(struct block_map *map)
{
    if (map->bits)
        munmap(map->bits, block_map_bytes_of(map));
    if (map->saved)
        munmap(map->saved, block_map_bytes_of(map));
    free(map->pages);
    map->bits = NULL;
    map->saved = map->pages = NULL;
}

int block_map_grow(struct block_map *map, uint64_t size)
{
    struct block_map grown = *map;
    int r = block_map_allocate(&grown, size);
    if (r < 0)
        return r;
    uint64_t pages = map->page_count < grown.page_count ? map->page_count : grown.page_count;
    memcpy(grown.pages, map->pages, pages);
    // Only pages with bits get memory.
    for (uint64_t i = 0; i < pages; i++) {
        static const uint8_t none[BLOCK_MAP_PAGE];
        size_t at = i * BLOCK_MAP_PAGE;
        if (memcmp((uint8_t *)map->bits + at, none, BLOCK_MAP_PAGE) == 0)
            continue;
        memcpy((uint8_t *)grown.bits + at, (uint8_t *)map->bits + at, BLOCK_MAP_PAGE);
        memcpy(grown.saved + at, map->saved + at, BLOCK_MAP_PAGE);
    }
    block_map_free(map);
    *map = grown;
    return 0;
}

// ---- loading ----

static int block_map_damaged(const char *name, struct error *err)
{
    return error_set(
        err, EBADMSG,
        "'%s' is corrupt or belongs to a larger disk. The image may have been truncated", name);
}

// Adds the bits of one page of the file.
static int merge_page(struct block_map *map, uint64_t page, const uint64_t *words)
{
    enum { WORDS = BLOCK_MAP_PAGE / sizeof(*words) };
    uint64_t first = page * WORDS;
    for (uint64_t i = 0; i < WORDS; i++) {
        uint64_t block = (first + i) * 64;
        if (!words[i])
            continue;
        // A bit behind the end of the disk.
        if (block >= map->blocks || (map->blocks - block < 64 && words[i] >> (map->blocks - block)))
            return -EBADMSG;
        map->bits[first + i] |= words[i];
        ((uint64_t *)map->saved)[first + i] |= words[i];
    }
    return 0;
}

int block_map_reload(struct block_map *map, int fd, const char *name, struct error *err)
{
    uint64_t words[BLOCK_MAP_PAGE / sizeof(uint64_t)];
    struct stat st;
    if (fstat(fd, &st) < 0)
        return error_set_errno(err, errno, "cannot read '%s'", name);
    if ((uint64_t)st.st_size > (map->page_count + 1) * BLOCK_MAP_PAGE)
        return block_map_damaged(name, err);
    for (uint64_t page = 0; page < map->page_count; page++) {
        ssize_t n = pread(fd, words, sizeof(words), (off_t)((page + 1) * BLOCK_MAP_PAGE));
        if (n == 0)
            break; // the rest has never been written
        if (n < 0)
            return error_set_errno(err, errno, "cannot read '%s'", name);
        memset((uint8_t *)words + n, 0, sizeof(words) - (size_t)n);
        if (merge_page(map, page, words) < 0)
            return block_map_damaged(name, err);
        // The map of a large disk is mostly holes.
        const uint64_t next = (page + 2) * BLOCK_MAP_PAGE, size = (uint64_t)st.st_size;
        if (next < size && bytes_are_zero(words, sizeof(words)))
            page += (file_range_skip_hole(fd, next, size) - next) / BLOCK_MAP_PAGE;
    }
    return 0;
}

int block_map_load(struct block_map *map, int fd, const char *name, uint64_t size,
                   struct error *err)
{
    *map = (struct block_map){0};
    int r = block_map_read_header(fd, name, &map->header, err);
    if (r < 0)
        return r;
    map->block_shift = (unsigned)__builtin_ctz(map->header.block_size);
    r = block_map_allocate(map, size);
    if (r < 0)
        return error_set_errno(err, -r, "cannot allocate map '%s' for a disk of this size", name);
    r = block_map_reload(map, fd, name, err);
    if (r < 0)
        block_map_free(map);
    return r;
}

// ---- bits ----

uint64_t block_map_run(const struct block_map *map, uint64_t offset, uint64_t length, bool *marked)
{
    uint64_t first = offset >> map->block_shift;
    uint64_t last = (offset + length - 1) >> map->block_shift;
    *marked = map->bits[first / 64] >> first % 64 & 1;
    const uint64_t flip = *marked ? UINT64_MAX : 0; // turns blocks with the same state into zeros
    uint64_t at = first + 1; // another thread may be setting the first block's bit right now
    while (at <= last) {
        uint64_t others = (map->bits[at / 64] ^ flip) >> at % 64;
        if (others) {
            at += (uint64_t)__builtin_ctzll(others);
            break;
        }
        at = (at / 64 + 1) * 64;
    }
    return at > last ? length : (at << map->block_shift) - offset;
}

void block_map_mark(struct block_map *map, uint64_t offset, uint64_t length)
{
    if (length == 0)
        return;
    uint64_t last = (offset + length - 1) >> map->block_shift;
    for (uint64_t at = offset >> map->block_shift; at <= last; at = (at / 64 + 1) * 64) {
        uint64_t mask = UINT64_MAX << at % 64;
        if (at / 64 == last / 64)
            mask &= UINT64_MAX >> (63 - last % 64);
        if ((map->bits[at / 64] & mask) == mask)
            continue;
        map->bits[at / 64] |= mask;
        uint8_t *page = &map->pages[at / BITS_PER_PAGE];
        map->changed += !(*page & PAGE_CHANGED);
        *page |= PAGE_CHANGED;
    }
}

// ---- saving ----

void block_map_stage(struct block_map *map)
{
    map->next = 0;
    for (uint64_t i = 0; i < map->page_count && map->changed > 0; i++) {
        if (!(map->pages[i] & PAGE_CHANGED))
            continue;
        memcpy(map->saved + i * BLOCK_MAP_PAGE, (uint8_t *)map->bits + i * BLOCK_MAP_PAGE,
               BLOCK_MAP_PAGE);
        map->unwritten += !(map->pages[i] & PAGE_STAGED);
        map->pages[i] = PAGE_STAGED;
        map->changed--;
    }
}

bool block_map_next(const struct block_map *map, struct iovec *data, uint64_t *file_offset)
{
    if (map->unwritten == 0)
        return false;
    uint64_t first = map->next, end;
    while (!(map->pages[first] & PAGE_STAGED))
        first++;
    for (end = first; end < map->page_count && map->pages[end] & PAGE_STAGED;)
        end++;
    *data = (struct iovec){map->saved + first * BLOCK_MAP_PAGE, (end - first) * BLOCK_MAP_PAGE};
    *file_offset = (first + 1) * BLOCK_MAP_PAGE;
    return true;
}

void block_map_written(struct block_map *map, const struct iovec *data)
{
    uint64_t first = (uint64_t)((uint8_t *)data->iov_base - map->saved) / BLOCK_MAP_PAGE;
    for (uint64_t i = first; i < first + data->iov_len / BLOCK_MAP_PAGE; i++) {
        map->unwritten -= (map->pages[i] & PAGE_STAGED) != 0;
        map->pages[i] &= (uint8_t)~PAGE_STAGED;
    }
    map->next = first + data->iov_len / BLOCK_MAP_PAGE;
}

int block_map_save(struct block_map *map, int fd)
{
    struct iovec data;
    uint64_t offset;
    block_map_stage(map);
    while (block_map_next(map, &data, &offset)) {
        int r = file_range_write(fd, data.iov_base, data.iov_len, offset);
        if (r < 0)
            return r;
        block_map_written(map, &data);
    }
    return 0;
}

int block_map_write_unsaved(const struct block_map *map, int fd)
{
    int r = 0;
    for (uint64_t i = 0; i < map->page_count && !r; i++)
        if (__atomic_load_n(&map->pages[i], __ATOMIC_ACQUIRE))
            r = file_range_write(fd, (const uint8_t *)map->bits + i * BLOCK_MAP_PAGE,
                                 BLOCK_MAP_PAGE, (i + 1) * BLOCK_MAP_PAGE);
    return r;
}
