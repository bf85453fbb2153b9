// Where libvirtd keeps the files of this user's domains.
#pragma once

#include <limits.h>

enum libvirtd_directory { LIBVIRTD_DEFINITIONS, LIBVIRTD_STATE };

// Writes the path of a file in that directory. Returns `out`, which is "" if the path is too long.
const char *libvirtd_path(char out[PATH_MAX], enum libvirtd_directory directory, const char *format,
                          ...) __attribute__((format(printf, 3, 4)));
