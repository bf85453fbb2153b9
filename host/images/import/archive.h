// Unpacks tar, ZIP and 7z archives, with libarchive in a confined process.
#pragma once

#include "host/images/import/import_files.h"

// Makes the regular files of the uncompressed archive `fd` the members of `files`. Returns 0, or
// -errno with a message.
int archive_unpack(struct import_files *files, int fd, struct error *err);
