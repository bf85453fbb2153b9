// Checksums, and the files in which distributions publish them.
#pragma once

#include <stddef.h>

#include "base/error.h"

// Only the manifests of OVF may use SHA-1.
enum checksum_kind { CHECKSUM_SHA256, CHECKSUM_SHA512, CHECKSUM_SHA1 };

struct checksum {
    enum checksum_kind kind;
    char digits[129]; // hexadecimal digits in lower case
};

// Parses "sha256:DIGITS" or "sha512:DIGITS". Returns 0 or -EINVAL.
int checksum_parse(const char *text, struct checksum *checksum);

// Finds the checksum of `file` (a name without directories). Understands the lines of sha256sum and
// sha512sum ("DIGITS  NAME", "DIGITS *NAME") and of BSD ("SHA256 (NAME) = DIGITS"), and a file that
// has only the digits. Prefers SHA-512. Returns 0, or -ENOENT if the file has none.
int checksum_file_find(const char *text, size_t length, const char *file,
                       struct checksum *checksum);
