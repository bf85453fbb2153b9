// Random UUIDs (RFC 4122, version 4) and the names of machines.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { UUID_TEXT_SIZE = 37, NAME_LIMIT = 40 };

struct uuid {
    uint8_t bytes[16]; // in the order of the text form
};

// Fills `out` with random bytes from the kernel. Returns 0 or -errno.
int random_bytes(void *out, size_t length);
int uuid_generate_random(struct uuid *id);
// Writes the UUID in lower case (8-4-4-4-12) to `out`, which has UUID_TEXT_SIZE bytes. Returns
// `out`.
char *uuid_format(const struct uuid *id, char *out);
// Parses 8-4-4-4-12 hexadecimal digits. Returns -EINVAL for anything else.
int uuid_parse(const char *text, struct uuid *id);
bool uuid_equal(const struct uuid *a, const struct uuid *b);
// Names match [a-z0-9][a-z0-9._-]{0,39}, so that they are safe as file names, in a shell and in
// host names.
bool name_is_valid(const char *name);
// Whether something new may have this name. Names that look like a UUID, or like the ID of a host,
// token or certificate, are refused: commands take both, and would find something else.
bool name_is_free(const char *name);
// The rule of name_is_valid() for users, after "expected ".
#define NAME_RULE                                                                                  \
    "1 to 40 lowercase letters, digits, '.', '_' or '-' (must start with a letter or digit and "   \
    "must not look like an ID)"
