// Parses ELF files (32 and 64 bit, x86) as far as the loaders need them: segments and notes.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"

enum {
    ELF_SEGMENTS_LIMIT = 64,
    // The maximum number of notes that are read in all segments. Kernels have about a dozen.
    // Without a limit, thousands of segments could refer to the same notes of a large file.
    ELF_NOTES_LIMIT = 4096,
};

struct elf_segment {
    uint64_t offset, file_size; // position in the file; checked to be inside
    uint64_t vaddr, paddr, memory_size;
};

struct elf_image {
    const uint8_t *bytes;
    size_t size;
    bool is_64;
    uint64_t entry;                                  // virtual address
    struct elf_segment segments[ELF_SEGMENTS_LIMIT]; // segments to load; memory_size is not 0
    unsigned segment_count;
    unsigned note_count;
    bool has_pvh_entry;
    uint32_t pvh_entry; // physical address
    bool lives_at_cpl3;
};

// Whether the bytes start like an ELF file.
bool elf_image_is(const uint8_t *bytes, size_t size);
// Parses headers, segments and notes. Returns 0, or -ENOEXEC with a message. `bytes` must outlive
// `elf`.
int elf_image_parse(struct elf_image *elf, const uint8_t *bytes, size_t size, struct error *err);
// Converts a virtual address to a physical one by means of the segments. Returns false if no
// segment contains it.
bool elf_image_physical(const struct elf_image *elf, uint64_t virtual_address, uint64_t *physical);
// Whether a loaded segment contains the physical address.
bool elf_image_covers(const struct elf_image *elf, uint64_t physical_address);
