// A backend for the three files of an overlay, in memory. It loses what was not flushed when the
// power fails: any part of it may be on the disk, in any order.
//
// Requests are held until volatile_block_step() completes one of them. `writing_at_once` completes
// them within their submission, as the synchronous engine does.
#pragma once

#include "devices/block/block_backend.h"

enum { VOLATILE_WRITES = 512, VOLATILE_HELD = 256 };

struct volatile_write {
    uint64_t offset;
    size_t length;
    uint8_t *bytes;
};

struct volatile_file {
    uint8_t *seen, *durable;
    size_t size;
    struct volatile_write writes[VOLATILE_WRITES]; // completed, but not flushed
    unsigned write_count;
};

struct volatile_block {
    struct block_backend backend; // first
    struct volatile_file files[BLOCK_FILE_ROLES];
    struct block_request *held[VOLATILE_HELD];
    unsigned held_count;
    bool at_once;
    unsigned operations[BLOCK_FILE_ROLES][BLOCK_WRITE_ZEROES + 1];
    // The next request of this kind fails with this -errno.
    int failure;
    enum block_file_role fail_role;
    enum block_operation fail_operation;
    uint64_t random;
};

uint64_t volatile_block_random(struct volatile_block *block, uint64_t below);
// The sizes are those of the image, the base and the map.
void volatile_block_init(struct volatile_block *block, const size_t sizes[BLOCK_FILE_ROLES],
                         uint64_t seed);
void volatile_block_free(struct volatile_block *block);
// Completes one request, whichever. False if there is none.
bool volatile_block_step(struct volatile_block *block);
// The power fails and returns. What is in flight never completes.
void volatile_block_lose_power(struct volatile_block *block);
