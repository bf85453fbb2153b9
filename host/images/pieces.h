// Splits an image into pieces, which the hosts of a cluster exchange (docs/internals/images.md).
//
// The list of pieces has an entry for each 256 KiB of the disk that aren't only zeros: their offset
// (u64, little-endian) and their SHA-256. So the same disk always has the same list. The SHA-256 of
// the list verifies the list, and the list verifies each piece.
//
//   images/DIGEST/pieces     the list. Only an image with a list is shared
//   images/DIGEST/transfer   how it was received (JSON)
//   images/DIGEST/boot       the indices (u32) of the pieces that machines have read first
//   work/receive-DIGEST/     an image that is arriving: "disk", "pieces", "transfer", and
//     have                   a byte for each piece: 1 if it is verified and written
//     checksum               the published checksum, by which machines name the image
//     asked                  the indices of the pieces that machines of this host have used
#pragma once

#include "host/images/store_internal.h"

enum {
    PIECE_SIZE = 256 << 10,
    PIECE_ENTRY_SIZE = 40,
    PIECES_LIMIT = 1 << 22, // a terabyte of data
    BOOT_PIECES_LIMIT = 2048,
    PIECES_READ_AHEAD = 32, // pieces after the last one that a guest has read
};

struct piece_list {
    uint8_t *entries; // owned; NULL: there is no list
    uint32_t count;
    uint64_t size; // of the disk
};

// Reads the list of an image, or computes and stores it. Returns 0 or -errno with a message.
int piece_list_obtain(const struct image *image, struct piece_list *list, struct error *err);
// Writes the SHA-256 of the list. `digest` has IMAGE_DIGEST_SIZE bytes.
void piece_list_digest(const struct piece_list *list, char *digest);
// Whether the list has this digest, and all of its pieces are within the disk.
bool piece_list_is_valid(const struct piece_list *list, const char *digest);
// Returns where a piece is in the disk.
uint64_t piece_list_offset(const struct piece_list *list, uint32_t index);
// Returns the index of the piece at this offset of a valid list, or its count if there is none.
uint32_t piece_list_find(const struct piece_list *list, uint64_t offset);
// Whether these bytes are the piece with this index.
bool piece_list_verify(const struct piece_list *list, uint32_t index, const void *bytes,
                       size_t length);

// ---- receiving ----

struct arriving_image {
    struct image_work work;
    struct piece_list list;
    int disk, have, asked;
};

// Opens the directory of an arriving image. `list` has its count and size. If an earlier process
// has left the list with `list_digest`, this verifies the pieces that had arrived, and sets their
// bytes in `have`. Returns 0 or -errno with a message.
int arriving_image_open(struct arriving_image *arriving, const struct image_store *store,
                        const char *digest, const char *list_digest, uint8_t *have,
                        struct error *err);
// Makes the image visible to arriving_image_find(). `checksum` may be NULL.
void arriving_image_set_checksum(const struct arriving_image *arriving, const char *checksum);
// Takes ownership of the entries of a valid list. Returns 0 or -errno with a message.
int arriving_image_set_list(struct arriving_image *arriving, uint8_t *entries, struct error *err);
// Writes a verified piece, and offers it to other hosts. Thread-safe. Returns 0 or -errno.
int arriving_image_write(const struct arriving_image *arriving, uint32_t index, const void *bytes,
                         size_t length);
// Replaces the file "transfer".
void arriving_image_report(const struct arriving_image *arriving, const json_t *transfer);
// Records the pieces that a boot reads, at most BOOT_PIECES_LIMIT, for arriving_image_finish().
void arriving_image_set_boot(const struct arriving_image *arriving, const uint32_t *pieces,
                             uint32_t count);
// Adds the received image to the store, as image_store_add() does.
int arriving_image_finish(struct arriving_image *arriving, const struct image_store *store,
                          struct image_record *record, struct image *image, struct error *err);
// Without `remove`, the files are kept so that the next process can resume the transfer.
void arriving_image_close(struct arriving_image *arriving, const struct image_store *store,
                          bool remove);

// For other processes, with the store's directory: writes the digest of the image with this
// checksum. Returns false if none is arriving.
bool arriving_image_find(int store, const char *checksum, char digest[IMAGE_DIGEST_SIZE]);
// Asks the receiving process to fetch these pieces first. Returns 0 or -errno.
int arriving_image_ask(int store, const char *digest, const uint32_t *pieces, uint32_t count);

// ---- sending ----

// The files of an image that is complete, or is arriving. They stay valid when it is completed or
// removed. `store` is the store's directory in these functions.
struct piece_source {
    int disk, list;
    int have; // -1 if the image is complete
    uint32_t count;
};

// Returns 0, or -ENOENT if the store has nothing of the image.
int piece_source_open(struct piece_source *source, int store, const char *digest);
void piece_source_close(struct piece_source *source);
// Reads the list. Returns 0 or -errno.
int piece_source_read_list(const struct piece_source *source, struct piece_list *list);
// Sets a byte for each piece: 1 if it is there. Returns 0 or -errno.
int piece_source_list(const struct piece_source *source, uint8_t *have);
// Reads a piece into PIECE_SIZE bytes. Returns its length or -errno.
ssize_t piece_source_read(const struct piece_source *source, uint32_t index, void *bytes);
// Reads the file "boot" of an image into 4 * BOOT_PIECES_LIMIT bytes. Returns its length.
size_t piece_source_read_boot(int store, const char *digest, void *bytes);
// Returns the file "transfer" of an image, or NULL.
json_t *piece_source_read_transfer(int store, const char *digest);
