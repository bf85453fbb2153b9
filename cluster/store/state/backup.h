// A backup of the store in a file. All numbers are little-endian. The file has "FERRYBAK", the
// version as u32 (1), the snapshot (docs/reference/store.md), the snapshot's length as u64, and the
// CRC-32C of everything before it as u32.
#pragma once

#include <stdint.h>
#include <stdio.h>

#include "base/error.h"

enum { BACKUP_VERSION = 1, BACKUP_HEAD = 12, BACKUP_TAIL = 12 };

struct backup_writer {
    FILE *file;
    uint64_t length;
    uint32_t crc;
    int error; // the first error of the file: -errno
};
// Each function returns 0 or -errno.
int backup_begin(struct backup_writer *w, FILE *file);
int backup_piece(void *writer, const void *bytes, size_t length);
int backup_end(struct backup_writer *w);

// Reads and checks the whole file. Returns newly allocated memory, and sets *snapshot to the
// snapshot in it. Returns NULL and sets the error on failure.
uint8_t *backup_read(const char *path, const uint8_t **snapshot, size_t *length, struct error *err);
// Returns the contents of a file that isn't empty, which the caller frees, or NULL. `kind` is for
// the message, such as "snapshot".
uint8_t *backup_read_file(const char *kind, const char *path, size_t *length, struct error *err);
