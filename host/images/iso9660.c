#include "host/images/iso9660.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/files/file_range.h"

// The layout, in sectors. References are to ECMA-119, whose byte positions start with 1.
enum {
    SECTOR = 2048,
    VOLUME = 16, // the primary volume descriptor
    TERMINATOR,
    PATHS_LITTLE, // the path table in both byte orders
    PATHS_BIG,
    ROOT,
    CONTENTS,
};
enum { IS_DIRECTORY = 2, RECORD_SIZE = 33, PATHS_SIZE = 10 };

static void put_little(uint8_t *at, uint32_t value, unsigned size)
{
    for (unsigned i = 0; i < size; i++)
        at[i] = (uint8_t)(value >> 8 * i);
}

// Most numbers are stored twice: first little-endian, then big-endian (7.2.3, 7.3.3).
static void put_both(uint8_t *at, uint32_t value, unsigned size)
{
    put_little(at, value, size);
    for (unsigned i = 0; i < size; i++)
        at[2 * size - 1 - i] = at[i];
}

// Writes a directory record (9.1) without dates. Returns its length.
static size_t put_record(uint8_t *at, const char *name, size_t name_length, uint32_t sector,
                         size_t length, uint8_t flags)
{
    size_t size = (RECORD_SIZE + name_length + 1) & ~(size_t)1;
    at[0] = (uint8_t)size;
    put_both(at + 2, sector, 4);
    put_both(at + 10, (uint32_t)length, 4);
    at[25] = flags;
    put_both(at + 28, 1, 2);
    at[32] = (uint8_t)name_length;
    memcpy(at + RECORD_SIZE, name, name_length);
    return size;
}

// Writes the primary volume descriptor (8.4).
static void put_volume(uint8_t *at, const char *label, uint32_t sectors)
{
    memset(at + 8, ' ', 64);    // the system's and the volume's identifier
    memset(at + 190, ' ', 623); // publisher, application and other identifiers
    // Four dates that are not specified: 16 digits and a zero each.
    memset(at + 813, '0', 68);
    for (unsigned i = 813 + 16; i < 881; i += 17)
        at[i] = 0;
    memcpy(at, "\1CD001\1", 7);
    memcpy(at + 40, label, strlen(label));
    put_both(at + 80, sectors, 4);
    put_both(at + 120, 1, 2);
    put_both(at + 124, 1, 2);
    put_both(at + 128, SECTOR, 2);
    put_both(at + 132, PATHS_SIZE, 4);
    put_little(at + 140, PATHS_LITTLE, 4);
    at[151] = PATHS_BIG;
    put_record(at + 156, "\0", 1, ROOT, SECTOR, IS_DIRECTORY);
    at[881] = 1;
}

// The path table has only the root directory (9.4).
static void put_paths(uint8_t *image)
{
    uint8_t *little = image + PATHS_LITTLE * SECTOR, *big = image + PATHS_BIG * SECTOR;
    little[0] = big[0] = 1;
    little[2] = big[5] = ROOT;
    little[6] = big[7] = 1;
}

static uint32_t sectors_of(size_t length)
{
    return (uint32_t)((length + SECTOR - 1) / SECTOR);
}

uint8_t *iso9660_create(const char *label, const struct iso9660_file *files, unsigned count,
                        size_t *length)
{
    uint32_t sectors = CONTENTS;
    for (unsigned i = 0; i < count; i++)
        sectors += sectors_of(files[i].length);
    uint8_t *image = calloc(sectors, SECTOR);
    if (!image)
        return NULL;
    put_volume(image + VOLUME * SECTOR, label, sectors);
    memcpy(image + TERMINATOR * SECTOR, "\377CD001\1", 7);
    put_paths(image);

    // The "." and ".." entries, which both refer to the root.
    uint8_t *record = image + ROOT * SECTOR;
    record += put_record(record, "\0", 1, ROOT, SECTOR, IS_DIRECTORY);
    record += put_record(record, "\1", 1, ROOT, SECTOR, IS_DIRECTORY);
    uint32_t at = CONTENTS;
    for (unsigned i = 0; i < count; i++) {
        const struct iso9660_file *file = &files[i];
        record += put_record(record, file->name, strlen(file->name), at, file->length, 0);
        memcpy(image + (size_t)at * SECTOR, file->bytes, file->length);
        at += sectors_of(file->length);
    }
    *length = (size_t)sectors * SECTOR;
    return image;
}

int iso9660_read(int fd, const char *name, size_t limit, char **text, size_t *length)
{
    uint8_t root[SECTOR];
    const int r = file_range_read_all(fd, root, SECTOR, ROOT * SECTOR);
    const uint8_t *found =
        r ? NULL : memmem(root + RECORD_SIZE, SECTOR - RECORD_SIZE, name, strlen(name));
    if (!found)
        return r;
    const uint64_t sector = bytes_get_u32(found - RECORD_SIZE + 2);
    *length = bytes_get_u32(found - RECORD_SIZE + 10);
    *text = *length <= limit ? calloc(1, *length + 1) : NULL;
    return *text ? file_range_read_all(fd, *text, *length, sector * SECTOR) : -EFBIG;
}
