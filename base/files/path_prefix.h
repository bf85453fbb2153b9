// Compares paths by name only, without accessing storage.
#pragma once

#include <string.h>

// Returns the part of `path` after `directory` and its slashes, or NULL if `path` doesn't start
// with that directory. The result may still contain "..".
static inline const char *path_strip_directory(const char *path, const char *directory)
{
    size_t length = strlen(directory);
    while (length && directory[length - 1] == '/')
        length--;
    if (strncmp(path, directory, length) != 0 || path[length] != '/')
        return NULL;
    return path + length + strspn(path + length, "/");
}
