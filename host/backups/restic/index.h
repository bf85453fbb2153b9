// Which blobs a repository has, and in which packs. Not thread-safe.
#pragma once

#include "host/backups/restic/session.h"

#define RESTIC_NEW_PACK   UINT32_MAX
#define RESTIC_DAMAGE_KEY "ferry_damaged"

struct restic_blob {
    struct restic_id id;
    uint32_t pack;           // a position in restic_index.packs, or RESTIC_NEW_PACK
    uint32_t offset, length; // bytes in the pack
    uint32_t plain_length;   // 0: it isn't compressed
    bool is_tree;
};

// Initialize with {0}.
struct restic_index {
    struct restic_folder packs; // those that the storage has, sorted
    struct restic_blob *blobs;
    size_t count, capacity;
    uint32_t *table; // a hash table of positions in `blobs`, plus 1
    size_t table_size;
    bool is_for_writing;          // leaves out all of a pack that is cut off, as a repair would
    struct error damage;          // about an index file or a pack whose blobs were left out
    struct restic_folder reports; // the index files that are damage reports (damage.h)
    size_t reported_packs;
    bool has_read_report; // the last file that was parsed is one
};

// Reads all index files. Returns 0, or -errno with a message.
int restic_index_load(struct restic_index *index, struct restic_session *session,
                      struct error *err);
// Adds the blobs of one index file. Returns 0, -EBADMSG or -ENOMEM.
int restic_index_parse(struct restic_index *index, struct byte_reader *in);
// Returns NULL, or a pointer that is valid until the next addition.
const struct restic_blob *restic_index_find(const struct restic_index *index,
                                            const struct restic_id *id, bool is_tree);
// Returns 0, -EEXIST or -ENOMEM.
int restic_index_add(struct restic_index *index, const struct restic_blob *blob);
