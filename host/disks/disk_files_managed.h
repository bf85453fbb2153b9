// The part of disk_files.h for the files that only disks of a cluster have. Functions with `err`
// return 0, or -errno with a message.
#pragma once

#include "host/disks/disk_files.h"

// As disk_files_delete(), and then deletes the epoch file.
int disk_files_delete_managed(const char *path, const struct disk_facts *facts, struct error *err);
// Deletes the file PATH + SUFFIX, if it exists. The caller knows that the image no longer needs it.
int disk_files_delete_side_file(const char *path, const char *suffix, struct error *err);
// Renames the completed file `unfinished` to `path`, unless another host has already created
// `path`. In both cases `unfinished` no longer exists afterwards.
int disk_files_publish(const char *unfinished, const char *path, struct error *err);
