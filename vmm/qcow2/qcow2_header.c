#include "vmm/qcow2/qcow2_header.h"

#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"

// The offsets of the fields, which are big-endian. The header of version 2 ends at AT_FEATURES.
enum {
    AT_VERSION = 4,
    AT_BACKING = 8,
    AT_BACKING_LENGTH = 16,
    AT_CLUSTER_BITS = 20,
    AT_SIZE = 24,
    AT_ENCRYPTION = 32,
    AT_L1_COUNT = 36,
    AT_L1 = 40,
    AT_FEATURES = 72,
    AT_BITMAPS_FLAG = 95, // the lowest bit of the autoclear features
    AT_HEADER_LENGTH = 100,
    FIELDS_END = 104,
};
enum { FEATURE_CORRUPT = 1 << 1, FEATURE_DATA_FILE = 1 << 2, READ_SIZE = 64 << 10 };
enum { CLUSTER_BITS_LIMIT = 21, L1_COUNT_LIMIT = 1 << 16 };
#define EXTENSION_BACKING_FORMAT 0xe2792acau

static uint64_t qcow2_number(const uint8_t *bytes, unsigned count)
{
    uint64_t value = 0;
    while (count--)
        value = value << 8 | *bytes++;
    return value;
}

// Copies `count` bytes at `offset` to `text`, which is zeroed and has `size` bytes.
static bool qcow2_copy_text(const uint8_t *bytes, size_t length, uint64_t offset, uint64_t count,
                            char *text, size_t size)
{
    if (count >= size || offset > length || count > length - offset)
        return false;
    memcpy(text, bytes + offset, count);
    return strlen(text) == count;
}

// The extensions lie between `at` and the name of the backing file.
static bool qcow2_parse_backing(const uint8_t *bytes, size_t length, uint64_t at,
                                struct qcow2_header *header)
{
    const uint64_t name = qcow2_number(bytes + AT_BACKING, 8);
    if (name && !qcow2_copy_text(bytes, length, name, qcow2_number(bytes + AT_BACKING_LENGTH, 4),
                                 header->backing, sizeof(header->backing)))
        return false;
    while (at + 8 <= name && qcow2_number(bytes + at, 4)) {
        const uint64_t count = qcow2_number(bytes + at + 4, 4);
        if (qcow2_number(bytes + at, 4) == EXTENSION_BACKING_FORMAT)
            return qcow2_copy_text(bytes, length, at + 8, count, header->backing_format,
                                   sizeof(header->backing_format));
        at += 8 + (count + 7) / 8 * 8;
    }
    return true;
}

int qcow2_header_parse(const uint8_t *bytes, size_t length, struct qcow2_header *header,
                       struct error *err)
{
    *header = (struct qcow2_header){0};
    if (length < 4 || memcmp(bytes, "QFI\xfb", 4) != 0)
        return error_set(err, ENODATA, "the file is not in qcow2 format");
    const uint64_t version = length < FIELDS_END ? 0 : qcow2_number(bytes + AT_VERSION, 4);
    if ((version != 2 && version != 3) || qcow2_number(bytes + AT_SIZE, 8) > INT64_MAX ||
        !qcow2_parse_backing(bytes, length,
                             version == 2 ? AT_FEATURES : qcow2_number(bytes + AT_HEADER_LENGTH, 4),
                             header))
        return error_set(err, EINVAL,
                         "corrupt qcow2 header or unsupported version (expected 2 or 3)");
    header->size = qcow2_number(bytes + AT_SIZE, 8);
    header->is_encrypted = qcow2_number(bytes + AT_ENCRYPTION, 4);
    const uint64_t features = version == 3 ? qcow2_number(bytes + AT_FEATURES, 8) : 0;
    header->has_data_file = features & FEATURE_DATA_FILE;
    header->is_corrupt = features & FEATURE_CORRUPT;
    return 0;
}

int qcow2_header_read(int fd, struct qcow2_header *header, struct error *err)
{
    auto_free uint8_t *bytes = malloc(READ_SIZE);
    ssize_t n = bytes ? file_range_read(fd, bytes, READ_SIZE, 0) : -ENOMEM;
    return n < 0 ? error_set_errno(err, (int)-n, "cannot read the qcow2 header")
                 : qcow2_header_parse(bytes, (size_t)n, header, err);
}

bool qcow2_header_is_empty(int fd)
{
    uint8_t header[FIELDS_END], entry[8];
    auto_free uint8_t *table = malloc(1u << CLUSTER_BITS_LIMIT);
    if (!table || file_range_read_all(fd, header, sizeof(header), 0) != 0)
        return false;
    const uint64_t bits = qcow2_number(header + AT_CLUSTER_BITS, 4);
    const uint64_t count = qcow2_number(header + AT_L1_COUNT, 4);
    const uint64_t l1 = qcow2_number(header + AT_L1, 8);
    if (bits > CLUSTER_BITS_LIMIT || count > L1_COUNT_LIMIT)
        return false;
    for (uint64_t i = 0; i < count; i++) {
        if (file_range_read_all(fd, entry, sizeof(entry), l1 + i * sizeof(entry)) != 0)
            return false;
        const uint64_t l2 = qcow2_number(entry + 1, 7); // the first byte holds flags
        if (l2 && (file_range_read_all(fd, table, 1u << bits, l2) != 0 ||
                   !bytes_are_zero(table, 1u << bits)))
            return false;
    }
    return true;
}

int qcow2_header_drop_bitmaps(int fd)
{
    uint8_t bytes[FIELDS_END];
    const int r = file_range_read_all(fd, bytes, sizeof(bytes), 0);
    if (r || qcow2_number(bytes + AT_VERSION, 4) != 3 || !(bytes[AT_BITMAPS_FLAG] & 1))
        return r;
    bytes[AT_BITMAPS_FLAG] ^= 1;
    return file_range_write(fd, bytes + AT_BITMAPS_FLAG, 1, AT_BITMAPS_FLAG) ?: 1;
}
