// Guest RAM, and the only access to it.
//
// Invariants:
// - Only guest_memory_slice() converts a guest-physical address (gpa) to a host pointer. It finds
//   only RAM, not ROM, MMIO or holes.
// - A look-up never marks pages as written. After the last byte is stored, the writer calls
//   guest_memory_written(). For asynchronous I/O, that is when the request completes, even if it
//   failed half-way.
// - Regions are added before the first vCPU runs, and never move. So look-ups need no lock.
// - In the pluggable region, only plugged blocks are RAM. A block can be plugged while the guest
//   runs, but is only unplugged while the machine is halted. Neither happens while the log is on.
//
// Threads: any thread may call slice and written. Only one thread at a time may call the log
// functions.
#pragma once

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { GUEST_PAGE_SHIFT = 12, GUEST_PAGE_SIZE = 1 << GUEST_PAGE_SHIFT, GUEST_MEMORY_REGIONS = 8 };

// Memory is plugged and unplugged in blocks of this many bytes.
#define MEMORY_BLOCK_SIZE (UINT64_C(128) << 20)
enum { MEMORY_BLOCKS_LIMIT = 8192 };

struct memory_blocks {
    bool is_plugged[MEMORY_BLOCKS_LIMIT];
};

struct guest_memory_region {
    uint64_t gpa; // page-aligned
    // Bytes, page-aligned. The pluggable region ends with its highest plugged block, so that unused
    // capacity takes no space in bitmaps and snapshots. Only that region can be empty.
    _Atomic uint64_t size;
    uint8_t *hva; // page-aligned; whoever added the region owns the mapping
    // Pages that were never accessed have the contents of a file (a restored snapshot), and are not
    // zero. The file's descriptor belongs to whoever has mapped it.
    bool from_file;
    int file_fd;
    uint64_t file_offset;
    // One bit for each page, allocated with the region. Marks pages that ferry itself wrote while
    // the log was on.
    _Atomic uint64_t *log;
    unsigned blocks;      // the capacity of the pluggable region; 0 for the others
    atomic_bool *plugged; // for each of those blocks
};

struct guest_memory {
    struct guest_memory_region regions[GUEST_MEMORY_REGIONS]; // ascending, not overlapping
    unsigned count;
    struct guest_memory_region *pluggable; // the last region, or NULL
    atomic_bool logging;
    // All pages are allocated, and must not be discarded. They may be huge pages, of which
    // MADV_DONTNEED silently leaves a partly covered one as it is.
    bool is_preallocated;
    atomic_bool has_holes; // guest_memory_keep_hole() was called since the balloon was last empty
};

void guest_memory_init(struct guest_memory *mem);
// Frees the logs, but not the mappings.
void guest_memory_destroy(struct guest_memory *mem);
// Adds a region. Returns 0, -EINVAL if it is misaligned, empty, wrapping or overlapping, -ENOSPC,
// or -ENOMEM.
int guest_memory_add(struct guest_memory *mem, uint64_t gpa, void *hva, uint64_t size);
// The size of RAM in bytes, without the pluggable region.
uint64_t guest_memory_size(const struct guest_memory *mem);

// Adds the pluggable region, which must be the last and highest one. Its owner sets `hva` before
// plugging the first block. Returns 0 or an error of guest_memory_add().
int guest_memory_add_pluggable(struct guest_memory *mem, uint64_t gpa, uint64_t blocks);
// Records whether a block is RAM. Only one thread may call this.
void guest_memory_set_plugged(struct guest_memory *mem, unsigned block, bool is_plugged);
// These two also work without a pluggable region. The size is in bytes.
uint64_t guest_memory_plugged_size(const struct guest_memory *mem);
void guest_memory_get_plugged(const struct guest_memory *mem, struct memory_blocks *blocks);
// Advances `*offset` past unplugged blocks. Returns the bytes from there to the end of the extent,
// which is a plugged block or a whole ordinary region, or 0 at the end of the region.
uint64_t guest_memory_next_extent(const struct guest_memory_region *region, uint64_t *offset);

// Returns the host address of [gpa, gpa + length). Returns NULL if the range is not inside one
// region, if it touches an unplugged block, or if it wraps. A length of 0 is valid anywhere inside
// a region.
void *guest_memory_slice(const struct guest_memory *mem, uint64_t gpa, uint64_t length);
// Marks [gpa, gpa + length) as written by ferry. Ignores ranges outside of RAM.
void guest_memory_written(struct guest_memory *mem, uint64_t gpa, uint64_t length);

// Returns whole pages of RAM to the host and marks them as written. They then read as zero, or as
// the file from which they came. Returns the number of discarded bytes: 0 if the range is not whole
// pages of RAM. I/O in flight to these pages loses its data, but does no other harm, because the
// addresses stay valid.
uint64_t guest_memory_discard(struct guest_memory *mem, uint64_t gpa, uint64_t length);
// Call it before a range is discarded for the balloon. Turns off huge pages around the range,
// because khugepaged would fill the hole again. Ignores ranges outside of RAM.
void guest_memory_keep_hole(struct guest_memory *mem, uint64_t gpa, uint64_t length);
// Allows huge pages in all RAM again.
void guest_memory_forget_holes(struct guest_memory *mem);

// Copy from and to RAM. guest_memory_write() also marks the range as written. Return 0, or -EFAULT
// if nothing was copied.
int guest_memory_read(const struct guest_memory *mem, uint64_t gpa, void *out, size_t length);
int guest_memory_write(struct guest_memory *mem, uint64_t gpa, const void *bytes, size_t length);

// Starts with an empty log. No write is missed after this has returned.
void guest_memory_log_start(struct guest_memory *mem);
void guest_memory_log_stop(struct guest_memory *mem);
// Adds the log of region `index` to `bitmap` (one bit for each page, in whole 64-bit words) and
// clears the log. Read a page's contents only after this call: a later write marks the page again.
void guest_memory_log_take(struct guest_memory *mem, unsigned index, uint64_t *bitmap);
// Clears the bits that `bitmap` has, in the words from `first` to before `end`. The same rule
// applies to these pages.
void guest_memory_log_clear(struct guest_memory *mem, unsigned index, const uint64_t *bitmap,
                            uint64_t first, uint64_t end);
static inline uint64_t guest_memory_log_words(const struct guest_memory_region *region)
{
    return (region->size / GUEST_PAGE_SIZE + 63) / 64;
}
