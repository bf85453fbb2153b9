// Unpacks tar, ZIP and 7z archives, with libarchive in a confined process.
#pragma once

#include "host/images/import/import_files.h"

// Unpacks the regular files of the uncompressed archive `fd`, and adds them to `files` as members.
// Returns 0, or -errno with a message.
int archive_unpack(struct import_files *files, int fd, struct error *err);
