// Downloads files with libcurl, in a process of its own with few rights.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "host/images/report.h"

struct download {
    const char *url;
    bool http;      // allow http://, also after a redirection
    uint64_t limit; // bytes
};

// Appends to `fd` what the file has beyond its present size. So it continues an earlier download.
// Tries again when a connection breaks. Returns 0, or -errno with a message: -ENOSPC if the disk is
// full, -EFBIG if the file exceeds the limit, -ENOENT if the server has no such file.
int download_file(const struct download *download, int fd, struct image_report *report,
                  struct error *err);
// Downloads a small file to memory. The caller frees *text, which has a zero behind its end.
int download_text(const struct download *download, char **text, size_t *length,
                  struct image_report *report, struct error *err);
