// Downloads the files of a torrent, with aria2c as a confined program.
#pragma once

#include "host/images/import/import_files.h"

// Downloads the files of the torrent `fd`, and adds them to `files` as members. Verifies and keeps
// what an earlier download has left in their directory. Returns 0, -EAGAIN if a later call can
// continue the download, or another -errno; with a message.
int torrent_download(struct import_files *files, int fd, struct error *err);
