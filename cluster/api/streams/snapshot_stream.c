#include "cluster/api/streams/snapshot_stream.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"

enum { HEADER = 16, CHUNK = 1 << 18, SILENCE_MS = 60000 };

static int send_header(uint64_t offset, uint64_t length, FILE *out)
{
    uint8_t header[HEADER];
    bytes_put_u64(header, offset);
    bytes_put_u64(header + 8, length);
    return fwrite(header, 1, HEADER, out) == HEADER ? 0 : -EPIPE;
}

static int send_part(int fd, off_t at, off_t end, char *buffer, FILE *out)
{
    int r = send_header((uint64_t)at, (uint64_t)(end - at), out);
    while (at < end && !r) {
        ssize_t n = pread(fd, buffer, end - at < CHUNK ? (size_t)(end - at) : CHUNK, at);
        if (n <= 0)
            return n ? -errno : -EIO;
        r = fwrite(buffer, 1, (size_t)n, out) == (size_t)n ? 0 : -EPIPE;
        at += n;
    }
    return r;
}

int snapshot_stream_send(int fd, FILE *out)
{
    struct stat st;
    auto_free char *buffer = malloc(CHUNK);
    int r = 0;
    if (!buffer)
        r = -ENOMEM;
    else if (fstat(fd, &st) < 0)
        r = -errno;
    for (uint64_t at = 0, length;
         !r && (length = file_range_find_data(fd, &at, (uint64_t)st.st_size)); at += length)
        r = send_part(fd, (off_t)at, (off_t)(at + length), buffer, out);
    if (!r)
        r = send_header((uint64_t)st.st_size, 0, out);
    return fflush(out) && !r ? -EPIPE : r;
}

static int snapshot_stream_send_data(void *out, const uint8_t *data, size_t length, uint64_t offset)
{
    return send_header(offset, length, out) == 0 && fwrite(data, 1, length, out) == length ? 0
                                                                                           : -EPIPE;
}

int snapshot_stream_send_disk(struct block_reader *disk, FILE *out)
{
    int r = block_reader_visit(disk, 0, disk->size, snapshot_stream_send_data, out);
    if (!r)
        r = send_header(disk->size, 0, out);
    return fflush(out) && !r ? -EPIPE : r;
}

static int snapshot_stream_receive_parts(struct control_client *client, int fd, char *buffer,
                                         struct error *err)
{
    for (;;) {
        uint8_t header[HEADER];
        int r = control_client_read(client, header, HEADER, SILENCE_MS);
        uint64_t offset = bytes_get_u64(header), length = bytes_get_u64(header + 8);
        if (!r && (offset > INT64_MAX || length > INT64_MAX - offset))
            return error_set(err, EPROTO, "the machine's host sent a malformed snapshot");
        if (!r && !length) {
            // Wait until the host closes the connection, which it does after writing its audit
            // entry.
            control_client_read(client, buffer, 1, SILENCE_MS);
            return ftruncate(fd, (off_t)offset)
                       ? error_set_errno(err, errno, "cannot write the snapshot")
                       : 0;
        }
        while (!r && length) {
            size_t n = length < CHUNK ? (size_t)length : CHUNK;
            r = control_client_read(client, buffer, n, SILENCE_MS);
            int w = r ? 0 : file_range_write(fd, buffer, n, offset);
            if (w)
                return error_set_errno(err, -w, "cannot write the snapshot");
            offset += n;
            length -= n;
        }
        if (r)
            return error_set_errno(err, -r, "the snapshot transfer was interrupted");
    }
}

int snapshot_stream_receive(struct control_client *client, int fd, struct error *err)
{
    auto_free char *buffer = malloc(CHUNK);
    return buffer ? snapshot_stream_receive_parts(client, fd, buffer, err)
                  : error_set(err, ENOMEM, "out of memory");
}
