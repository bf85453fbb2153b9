// Downloads files with libcurl, in a separate process with few privileges.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "host/images/report.h"

struct download {
    const char *url;
    const char *login; // "USER:PASSWORD", escaped as in a URL, for that server only; NULL: none
    bool http;         // allow http://, even after a redirection
    uint64_t limit;    // bytes
};

// Downloads a file to `fd`. If `fd` already has data, the download resumes from there. Retries when
// a connection breaks. Returns 0, or -errno with a message: -ENOSPC if the disk is full, -EFBIG if
// the file exceeds the limit, -ENOENT if the server has no such file.
int download_file(const struct download *download, int fd, struct image_report *report,
                  struct error *err);
// Downloads a small file to memory. The caller frees *text, which is NUL-terminated.
int download_text(const struct download *download, char **text, size_t *length,
                  struct image_report *report, struct error *err);
