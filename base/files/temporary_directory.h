// A private directory in $TMPDIR or /tmp, for the files of another program.
#pragma once

#include <limits.h>

#include "base/error.h"

struct temporary_directory {
    char path[PATH_MAX]; // "": none
};
#define auto_temporary_directory __attribute__((cleanup(temporary_directory_remove)))

// Returns 0, or -EIO with a message.
int temporary_directory_create(struct temporary_directory *directory, struct error *err);
// Removes it with its files. Ignores a zeroed struct.
void temporary_directory_remove(struct temporary_directory *directory);
