// Copies an image into a disk that a machine may use meanwhile (devices/block/block_incomplete.h).
// The image may still be arriving in the store. Each piece is verified before it is written, and
// those that the guest waits for come first.
//
// Only one process of all hosts fills a disk at a time: it locks DISK.chunks. It can be killed at
// any time, and the next process continues. All functions with `err` return -errno with a message.
#pragma once

#include "devices/block/block_incomplete.h"
#include "host/images/pieces.h"

struct disk_filler {
    const char *path;
    const struct image_store *store;
    int disk, chunks; // -1 until the disk is open
    struct block_incomplete_header header;
    uint8_t *chunk_flags; // 1 for each chunk that is filled
    uint32_t missing;     // chunks that aren't filled yet
    uint64_t log_at;      // offset of the next entry in the log of used chunks
    // The image.
    char digest[IMAGE_DIGEST_SIZE];
    struct piece_source source;
    struct piece_list list;
    uint8_t *have, *is_used, *buffer; // the first two have a byte for each piece
    // The pieces that the guest has used, oldest first. Those before the index `copied` are in the
    // disk. Those before the index `asked` were requested from the process that receives the image.
    uint32_t *used, used_count, copied, asked;
};

void disk_filler_init(struct disk_filler *filler, const char *path,
                      const struct image_store *store);
void disk_filler_close(struct disk_filler *filler);

// Opens the incomplete disk that an earlier process has left. Returns 0.
int disk_filler_open(struct disk_filler *filler, struct error *err);
// Opens or reopens the image. Returns 0 even if the image store has none of it yet. `list.entries`
// is set once the image was found.
int disk_filler_set_image(struct disk_filler *filler, const char *digest, struct error *err);
// Makes an incomplete disk of `size` bytes for the image of disk_filler_set_image(). Returns false
// if it can't, for example because another host is faster, or the file system has no symbolic
// links.
bool disk_filler_create(struct disk_filler *filler, uint64_t size);
// Copies some of the pieces that have arrived. Returns their number.
int disk_filler_step(struct disk_filler *filler, struct error *err);
// Renames a complete disk to its final name. Returns 0.
int disk_filler_finish(struct disk_filler *filler, struct error *err);
// Finishes any cleanup that was interrupted after the disk got its final name.
void disk_filler_tidy(const char *path);
