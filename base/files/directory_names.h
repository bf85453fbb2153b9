// Lists directories.
#pragma once

// Returns the names in the directory `path` in alphabetical order, without "." and "..". `dir` is a
// directory or AT_FDCWD. The list ends with NULL, and one free() frees it with its names. Returns
// NULL with errno on failure.
char **directory_names(int dir, const char *path);
