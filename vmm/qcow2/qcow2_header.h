// The header and cluster tables of a qcow2 file, which are the only parts of the format that ferry
// reads itself. The bytes may be hostile.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"

struct qcow2_header {
    uint64_t size; // bytes that the guest sees
    bool is_encrypted, has_data_file, is_corrupt;
    char backing[1024];      // as the header spells it; "" for none
    char backing_format[16]; // "" if the header doesn't say
};

// Parses the first bytes of a file. Returns 0, or a message and -ENODATA if they don't have the
// signature, or -EINVAL if the header is damaged.
int qcow2_header_parse(const uint8_t *bytes, size_t length, struct qcow2_header *header,
                       struct error *err);
// The same for an open file, with the errors of reading, too.
int qcow2_header_read(int fd, struct qcow2_header *header, struct error *err);
// Whether the open qcow2 file maps no clusters, so that all data comes from its backing file.
// Returns false if its tables are unreadable or implausibly large.
bool qcow2_header_is_empty(int fd);
// Makes QEMU discard the file's persistent dirty bitmaps, as the format specifies for programs that
// don't maintain them. A repair then frees their clusters.
// Returns 1 if the file had bitmaps, 0 if it had none, or -errno.
int qcow2_header_drop_bitmaps(int fd);
