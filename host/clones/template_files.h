// The files of a template: what a snapshot contains, in the form that clones can share.
//
//   DIRECTORY/diskN            the writable disk N as its guest saw it: one flat, read-only file
//   DIRECTORY/uefi-variables   if the snapshot has them
//   DIRECTORY/state            memory and devices (migrate/snapshot/snapshot.h)
//
// Functions return 0 or -errno with a message.
#pragma once

#include "host/snapshots/snapshot_source.h"

#define TEMPLATE_STATE     "state"
#define TEMPLATE_VARIABLES "uefi-variables"

enum template_flags {
    TEMPLATE_WITH_MEMORY = 1, // the snapshot must have memory
    // The snapshot is the only one in its directory, and is deleted next. So its files needn't be
    // copied.
    TEMPLATE_TAKES_FILES = 2,
};

// Checks the snapshot's data, and writes the files durably to an existing directory. Blocks are
// shared where the file system has reflinks. After a failure, the caller deletes the directory.
int template_files_write(const struct snapshot_source *source, const char *directory,
                         unsigned flags, struct error *err);
int template_files_disk_path(const char *directory, unsigned number, char out[PATH_MAX],
                             struct error *err);
