#include "base/files/named_file.h"

#include <fcntl.h>
#include <stdio.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/confined_path.h"
#include "base/files/path_links.h"

int named_file_open(const char *path, struct error *err)
{
    char resolved[PATH_MAX], own[32];
    const int r = path_links_resolve(path, resolved, NULL, err);
    if (r)
        return r;
    // With other flags, path_open() wouldn't wait for the writer of a pipe.
    auto_close int found = path_open(resolved, O_PATH | O_CLOEXEC, 0);
    snprintf(own, sizeof(own), "/proc/self/fd/%d", found);
    const int fd = found < 0 ? -1 : open(own, O_RDONLY | O_NOCTTY | O_CLOEXEC);
    return fd < 0 ? error_set_errno(err, errno, "cannot open '%s'", path) : fd;
}

int named_file_read(const char *path, size_t limit, char **text, size_t *length, struct error *err)
{
    auto_close int fd = named_file_open(path, err);
    if (fd < 0)
        return fd;
    const int r = bounded_read(fd, limit, text, length);
    return r ? error_set_errno(err, -r, "cannot read '%s'", path) : 0;
}
