// Finds out whether a user's file for cloud-init renames the user who logs in.
#pragma once

#include <stdbool.h>
#include <stddef.h>

// Reads `user: NAME`, `user.name` or `system_info.default_user.name` from a "#cloud-config". This
// isn't a YAML parser: it returns false for unusual spellings and for other formats, such as gzip.
// `text` ends with a NUL. A name that is too long for `name` is truncated.
bool user_data_find_user(const char *text, char *name, size_t size);
