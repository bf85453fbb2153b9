// Notices that files were written or replaced, such as certificates.
#pragma once

#include "base/files/file_stamp.h"

enum { FILE_WATCH_MAX = 3 };

struct file_watch {
    const char *paths[FILE_WATCH_MAX]; // NULL: none
    struct file_stamp seen[FILE_WATCH_MAX];
};

// Returns whether a file has changed since the last call. A file that is missing counts as one. The
// first call remembers the current files.
bool file_watch_changed(struct file_watch *watch);
