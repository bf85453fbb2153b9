// Finds out whether a user's file for cloud-init renames the user who logs in.
#pragma once

#include <stdbool.h>
#include <stddef.h>

// Reads `user: NAME`, or the `name` below `user:`, from a "#cloud-config". This is no parser for
// YAML: it knows the usual spellings, and returns false for other ones and for other formats, such
// as gzip. `text` ends with a NUL. A name that is too long for `name` is truncated.
bool user_data_find_user(const char *text, char *name, size_t size);
