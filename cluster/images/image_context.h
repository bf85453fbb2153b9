// The context of this host's image workers: how they reach the records and other hosts, and what
// the records say about this host's images (docs/internals/images.md).
//
// Only one process of a host works on an image's records at a time. That process holds the work
// directory of image_context_work_key(). Other hosts ask whether the directory is held, to tell an
// active download from a record that a killed process has left.
#pragma once

#include "cluster/records/record_client.h"
#include "host/images/store_internal.h"

struct image_context {
    const char *host, *address;
    struct record_client records;
    struct tls_credentials *credentials;
    const struct image_store *store;
};

// Describes a host for its workers. Returns NULL if the cluster has no certificates: then hosts
// don't share images.
json_t *image_context_describe(const char *host, const char *address,
                               const struct record_client *records);
// `cluster` comes from image_context_describe(), and must outlive the context. Returns 0 or -errno
// with a message.
int image_context_open(struct image_context *context, const json_t *cluster,
                       const struct image_store *store, struct error *err);
void image_context_close(struct image_context *context);

void image_context_work_key(const char *digest, char key[IMAGE_WORK_KEY_SIZE]);
// Writes the first 64 digits of a checksum. They stand for the image while its digest isn't known.
// For SHA-256 they are the digest. Returns false if the checksum is invalid.
bool image_checksum_id(const char *checksum, char id[IMAGE_DIGEST_SIZE]);

// ---- records ----

typedef int image_record_visitor(void *opaque, const struct record *record, struct error *err);
// Visits the copies of an image, or the image jobs of a host: the records named "FIRST/...".
int image_records_visit(struct record_client *records, enum record_kind kind, const char *first,
                        image_record_visitor *visit, void *opaque, struct error *err);
// Returns the second part of such a record's name.
const char *image_record_second(const struct record *record);
// Writes a record, or removes it if `value` is NULL. `second` is NULL for an image. Unless `mod` is
// IMAGE_ANY_REVISION, the record must have this revision. Returns 0, -ESTALE if the revision
// differs, or another -errno; with a message.
#define IMAGE_ANY_REVISION UINT64_MAX
int image_records_write(struct record_client *records, enum record_kind kind, const char *first,
                        const char *second, const union record_value *value, uint64_t mod,
                        struct error *err);
// Removes the copy records and image jobs of a host that was removed.
int image_records_forget_host(struct record_client *records, const char *host, struct error *err);

// Reads this host's copy record. Its `mod` is 0 if there is no record.
int image_context_read_copy(struct image_context *context, const char *digest,
                            struct image_copy_record *copy, struct error *err);
// Writes this host's copy record, including the host's address.
int image_context_write_copy(struct image_context *context, const char *digest,
                             const struct image_copy_record *copy, struct error *err);
// Removes this host's copy record. If no other copy remains, the image's record is removed too.
int image_context_remove_copy(struct image_context *context, const char *digest, struct error *err);
// Records that this host has the image, which offers it to other hosts. Writes nothing if the
// records are up to date. `name` is used if the image has no name yet. `has_work`: the caller holds
// the digest's work directory.
int image_context_publish(struct image_context *context, const struct image *image,
                          const char *name, bool has_work, struct error *err);
