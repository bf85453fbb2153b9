// VMDK disks that consist of a descriptor in text and of extents, the files with the data.
#pragma once

#include "host/images/import/import_files.h"

// Joins the extents of the descriptor at `path`, with the user's consent. Returns a file descriptor
// of an unlinked raw disk, or -errno with a message.
int split_vmdk_join(struct import_files *files, const char *path, struct error *err);
// Adds the paths of the extents to a set. Returns 0, or -errno with a message.
int split_vmdk_list_extents(struct import_files *files, const char *path, json_t *set,
                            struct error *err);
