#include "base/files/json_file.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/files/file_range.h"

static size_t json_file_read_some(void *buffer, size_t size, void *fd)
{
    return (size_t)TEMP_FAILURE_RETRY(read(*(int *)fd, buffer, size));
}

json_t *json_file_read(int fd, size_t flags, json_error_t *why)
{
    return json_load_callback(json_file_read_some, &fd, flags, why);
}

int json_file_write(int fd, const json_t *document)
{
    char *text = json_dumps(document, JSON_COMPACT);
    int r = text ? file_stream_write(fd, text, strlen(text)) : -ENOMEM;
    free(text);
    if (r)
        errno = -r;
    return r;
}

int json_file_in_memory(const json_t *document)
{
    const int fd = memfd_create("request", MFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    if (document && json_file_write(fd, document) == 0 && lseek(fd, 0, SEEK_SET) == 0)
        return fd;
    close(fd);
    return -ENOMEM;
}
