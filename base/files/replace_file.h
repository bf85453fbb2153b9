// Writes a small file in one step.
#pragma once

#include <sys/types.h>

// Replaces the file `name` in the directory `dir`, or makes it. After a power failure the file is
// the old or the new one, and never a part of it. Meanwhile "NAME.new" exists. Returns 0, or
// -errno.
int replace_file(int dir, const char *name, const char *text, mode_t mode);
// The same for a file in the directory `directory`.
int replace_file_in(const char *directory, const char *name, const char *text, mode_t mode);
