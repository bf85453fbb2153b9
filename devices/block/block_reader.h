// Reads a disk image that no machine uses: an older copy of a disk, with its base if it has one.
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/block/block_backend.h"
#include "devices/block/block_map.h"

struct block_reader {
    struct block_files files; // the image is -1 if the reader isn't open
    uint64_t size;
    struct block_map map; // of an overlay
};

// Takes over the files, also on failure. 0 or -errno with a message that names `name`.
int block_reader_open(struct block_reader *reader, const struct block_files *files,
                      const char *name, struct error *err);
// What lies behind the end of the image is zero. One thread at a time. 0 or -errno.
int block_reader_read(const struct block_reader *reader, uint8_t *buffer, size_t length,
                      uint64_t offset);
void block_reader_close(struct block_reader *reader);
