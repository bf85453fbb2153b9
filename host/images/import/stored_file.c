#include "host/images/import/stored_file.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "host/images/sparse.h"

#define MAGIC "FERRYFL1"
enum { LENGTH_AT = 8, HEADER_SIZE = 4096, PIECE = 1 << 20 };

static int stored_file_copy(int from, uint64_t offset, uint64_t length, struct sparse_writer *to)
{
    auto_free char *piece = malloc(PIECE);
    int r = 0;
    if (length > UINT32_MAX)
        r = -EFBIG;
    else if (!piece)
        r = -ENOMEM;
    to->limit = to->offset + length;
    for (uint64_t done = 0; done < length && !r; done += PIECE) {
        const size_t size = length - done < PIECE ? length - done : PIECE;
        r = file_range_read_all(from, piece, size, offset + done);
        if (!r)
            r = sparse_write(to, piece, size);
    }
    return r ? r : sparse_end(to);
}

int stored_file_pack(int from, int to)
{
    uint8_t header[LENGTH_AT + 8] = MAGIC;
    const off_t length = lseek(from, 0, SEEK_END);
    bytes_put_u64(header + LENGTH_AT, (uint64_t)length);
    int r = length < 0 ? -errno : file_range_write(to, header, sizeof(header), 0);
    return r ? r
             : stored_file_copy(from, 0, (uint64_t)length,
                                &(struct sparse_writer){.fd = to, .offset = HEADER_SIZE});
}

int stored_file_unpack(const char *image, const char *path)
{
    uint8_t header[LENGTH_AT + 8] = {0};
    auto_close int from = open(image, O_RDONLY | O_CLOEXEC);
    auto_close int to = from < 0 ? -1 : open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    int r = to < 0 ? -errno : file_range_read_all(from, header, sizeof(header), 0);
    if (!r && memcmp(header, MAGIC, LENGTH_AT) != 0)
        r = -EBADMSG;
    if (!r)
        r = stored_file_copy(from, HEADER_SIZE, bytes_get_u64(header + LENGTH_AT),
                             &(struct sparse_writer){.fd = to});
    return !r && fsync(to) != 0 ? -errno : r;
}
