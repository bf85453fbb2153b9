// What a command and its repository helper exchange. Both are the same program.
//
// The command sends requests on the helper's socket, and gets one answer to each. The data is in
// shared memory. Up to RESTIC_SLOTS requests about blocks may be under way, but no two about the
// same block. Any other request needs the helper for itself.
#pragma once

#include "host/backups/restic/lock.h"
#include "host/backups/restic/storage.h"

enum {
    RESTIC_BLOCK = 512 << 10, // only with this size does `restic restore --sparse` make holes
    RESTIC_SLOTS = 32,
    RESTIC_TREE_FILES = 32,
    RESTIC_NAME_SIZE = 32,
};
#define RESTIC_SIZE_LIMIT (UINT64_C(16) << 40) // of a file; its list of blocks must fit in a blob

static inline uint64_t restic_block_count(uint64_t size)
{
    return (size + RESTIC_BLOCK - 1) / RESTIC_BLOCK;
}

static inline size_t restic_block_length(uint64_t size, uint64_t block)
{
    const uint64_t left = size - block * RESTIC_BLOCK;
    return left < RESTIC_BLOCK ? left : RESTIC_BLOCK;
}

// "In" and "out" are JSON in restic_shared.text, or a block in the request's slot.
enum restic_operation {
    RESTIC_OPEN,
    RESTIC_LOCK,
    RESTIC_LOCKS,   // out: {ID: {"hostname", "pid"}}
    RESTIC_UNLOCK,  // in: {"id"} of a lock
    RESTIC_LIST,    // in: {"machine"}; out: {"snapshots", "damage"}
    RESTIC_INDEX,   // loads the index; out: {"damage", "blobs", "largest_tree" in bytes}
    RESTIC_SELECT,  // in: {"tree"} of the old backup; out: {FILE: {"size", "used", "complete"}}
    RESTIC_GET,     // out: a block of the old backup, or as the value: how many blocks are zero
    RESTIC_COMPARE, // in: a block; the value: whether it differs from that of the old backup
    RESTIC_CREATE,  // adds a file of `count` bytes to the new backup
    RESTIC_INHERIT, // the same, with the blocks of the old backup's file
    RESTIC_PUT,     // in: a block of the new backup
    RESTIC_ZERO,    // makes `count` blocks zero
    RESTIC_COMMIT,  // in: the snapshot without its tree; out: {"id", "added_bytes"}
    RESTIC_SALVAGE, // removes the packs that are reported as damaged; out: {"removed"}
    RESTIC_CLOSE,
};

struct restic_request {
    uint32_t operation, slot;
    char file[RESTIC_NAME_SIZE];
    uint64_t block, count;
};

struct restic_answer {
    uint32_t slot, code; // a positive errno, or 0
    uint64_t value;
    char message[sizeof(((struct error *)0)->message)];
};

struct restic_shared {
    union {
        uint8_t slots[RESTIC_SLOTS][RESTIC_BLOCK];
        char text[RESTIC_SLOTS * RESTIC_BLOCK]; // ends with a zero
    };
    atomic_uint activity;
    struct restic_key derived; // in and out for RESTIC_OPEN
};

struct restic_arguments {
    struct restic_server server; // unused for a directory
    char password[256];
    char host[RESTIC_LOCK_HOST_SIZE]; // for its lock
    bool is_writer;
};

// Starts the helper for the directory, or with -1 for the server. `memory` is a file with a struct
// restic_shared. The helper removes its lock and exits when *socket is closed. Returns 0, or -errno
// with a message.
int restic_helper_start(const struct restic_arguments *arguments, int memory, int directory,
                        int *socket, struct error *err);
