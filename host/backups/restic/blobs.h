// Stores blobs in packs, and loads them. A pack is saved before the index file that lists it.
//
// Several threads may store and load concurrently. Functions return 0, or -errno with a message.
// After a failure to store, blobs may be lost that count as stored, so restic_blobs_flush() fails,
// too.
#pragma once

#include <pthread.h>

#include "host/backups/restic/index.h"

struct restic_pack {
    struct byte_writer contents, header;
    json_t *blobs; // as in an index file; NULL if there are none
};

struct restic_blobs {
    pthread_mutex_t lock; // guards the next four members; is never held during I/O
    struct restic_index index;
    struct restic_pack filling[2]; // for data, and for trees
    json_t *unlisted;              // saved packs that no index file has yet; may be NULL
    size_t unlisted_blobs;
    atomic_uint_fast64_t added; // bytes
    atomic_bool has_failed;
};

// Stores a blob, whose checksum is `id`, unless the repository has it.
int restic_blobs_store(struct restic_blobs *blobs, struct restic_session *session, bool is_tree,
                       const void *bytes, size_t length, const struct restic_id *id,
                       struct error *err);
// Stores a blob although the repository has it. The loaded index continues to name the first copy.
int restic_blobs_store_copy(struct restic_blobs *blobs, struct restic_session *session,
                            const struct restic_blob *blob, const void *bytes, struct error *err);
// Makes all stored blobs durable. No other thread may store meanwhile.
int restic_blobs_flush(struct restic_blobs *blobs, struct restic_session *session,
                       struct error *err);
// Loads a blob of at most `limit` bytes, and compares it with its ID. `plain` is valid until the
// session's next use. Returns -EBADMSG if the blob is missing or damaged.
int restic_blobs_load(struct restic_blobs *blobs, struct restic_session *session, bool is_tree,
                      const struct restic_id *id, size_t limit, struct byte_reader *plain,
                      struct error *err);
