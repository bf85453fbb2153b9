// Makes the entry of a new or renamed file durable.
#pragma once

// Syncs the directory of the file `path`, so that the file's name survives a power failure. 0 or
// -errno.
int sync_directory_of(const char *path);
