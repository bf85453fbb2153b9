// Splits an image into pieces, which the hosts of a cluster exchange (docs/internals/images.md).
//
// The list of pieces has an entry for each 256 KiB of the disk that aren't only zeros: their offset
// (u64, little-endian) and their SHA-256. So the same disk always has the same list. The SHA-256 of
// the list verifies the list, and the list verifies each piece.
//
//   images/DIGEST/pieces     the list. Only an image with a list is shared
//   images/DIGEST/transfer   how it was received (JSON)
//   work/receive-DIGEST/     an image that is arriving: "disk", "pieces", "transfer", and
//     have                   a byte for each piece: 1 if it is verified and written
#pragma once

#include "host/images/store_internal.h"

enum {
    PIECE_SIZE = 256 << 10,
    PIECE_ENTRY_SIZE = 40,
    PIECES_LIMIT = 1 << 22, // a terabyte of data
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
// Whether these bytes are the piece with this index.
bool piece_list_verify(const struct piece_list *list, uint32_t index, const void *bytes,
                       size_t length);

// ---- receiving ----

struct arriving_image {
    struct image_work work;
    struct piece_list list;
    int disk, have;
};

// Opens the directory of an arriving image. `list` has its count and size. If an earlier process
// has left the list with `list_digest`, this verifies the pieces that had arrived, and sets their
// bytes in `have`. Returns 0 or -errno with a message.
int arriving_image_open(struct arriving_image *arriving, const struct image_store *store,
                        const char *digest, const char *list_digest, uint8_t *have,
                        struct error *err);
// Takes ownership of the entries of a valid list. Returns 0 or -errno with a message.
int arriving_image_set_list(struct arriving_image *arriving, uint8_t *entries, struct error *err);
// Writes a verified piece, and offers it to other hosts. Thread-safe. Returns 0 or -errno.
int arriving_image_write(const struct arriving_image *arriving, uint32_t index, const void *bytes,
                         size_t length);
// Replaces the file "transfer".
void arriving_image_report(const struct arriving_image *arriving, const json_t *transfer);
// Adds the received image to the store, as image_store_add() does.
int arriving_image_finish(struct arriving_image *arriving, const struct image_store *store,
                          struct image_record *record, struct image *image, struct error *err);
// Without `remove`, the files are kept so that the next process can resume the transfer.
void arriving_image_close(struct arriving_image *arriving, const struct image_store *store,
                          bool remove);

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
// Returns the file "transfer" of an image, or NULL.
json_t *piece_source_read_transfer(int store, const char *digest);
