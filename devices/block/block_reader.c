#include "devices/block/block_reader.h"

#include <errno.h>
#include <string.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "devices/block/block_image.h"

int block_reader_open(struct block_reader *reader, const struct block_files *files,
                      const char *name, struct error *err)
{
    *reader = (struct block_reader){.files = *files};
    off_t end = lseek(files->fds[BLOCK_IN_IMAGE], 0, SEEK_END);
    int r = end < 0 ? error_set_errno(err, errno, "disk image '%s'", name) : 0;
    reader->size = end < 0 ? 0 : (uint64_t)end;
    if (r == 0 && files->fds[BLOCK_IN_MAP] >= 0)
        r = block_map_load(&reader->map, files->fds[BLOCK_IN_MAP], name, reader->size, err);
    if (r < 0)
        block_reader_close(reader);
    return r;
}

// Reads from one file, which may end before the range does.
static int block_reader_read_file(int fd, uint8_t *buffer, size_t length, uint64_t offset)
{
    ssize_t done = file_range_read(fd, buffer, length, offset);
    if (done < 0)
        return (int)done;
    memset(buffer + done, 0, length - (size_t)done);
    return 0;
}

int block_reader_read(const struct block_reader *reader, uint8_t *buffer, size_t length,
                      uint64_t offset)
{
    size_t inside = offset >= reader->size           ? 0
                    : length > reader->size - offset ? (size_t)(reader->size - offset)
                                                     : length;
    int r = 0;
    memset(buffer + inside, 0, length - inside);
    for (size_t done = 0; done < inside && r == 0;) {
        size_t run = inside - done;
        bool in_image = true;
        if (reader->map.bits)
            run = block_map_run(&reader->map, offset + done, run, &in_image);
        r = block_reader_read_file(reader->files.fds[in_image ? BLOCK_IN_IMAGE : BLOCK_IN_BASE],
                                   buffer + done, run, offset + done);
        done += run;
    }
    return r;
}

void block_reader_close(struct block_reader *reader)
{
    block_map_free(&reader->map);
    block_files_close(&reader->files);
}
