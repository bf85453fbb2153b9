// Creates ISO 9660 file systems (ECMA-119) for a few small files.
#pragma once

#include <stddef.h>
#include <stdint.h>

// Names are at most 31 characters, and in the order of strcmp(). They keep their lower case, which
// the standard does not allow but all systems accept.
struct iso9660_file {
    const char *name;
    const void *bytes;
    size_t length; // below 2 GiB
};

// Creates an image with the files in its root directory. `label` has at most 32 characters. The
// caller frees the result. Returns NULL if out of memory.
uint8_t *iso9660_create(const char *label, const struct iso9660_file *files, unsigned count,
                        size_t *length);
// Reads a file from an untrusted image with that layout, and appends a NUL. Returns 0 or -errno.
// *text is unchanged if the file is missing. The caller frees it, even after an error.
int iso9660_read(int fd, const char *name, size_t limit, char **text, size_t *length);
