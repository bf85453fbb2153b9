#include "programs/libvirt/rpc/stream.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "devices/block/block_image.h"

enum { PIECE_SIZE = 128 << 10, UNSENT_LIMIT = 4 << 20 };

int libvirt_stream_open(struct libvirt_call *call, int fd, unsigned directions, uint64_t limit)
{
    for (unsigned i = 0; i < LIBVIRT_STREAMS_LIMIT; i++) {
        struct libvirt_stream *stream = &call->streams->list[i];
        if (stream->directions)
            continue;
        *stream = (struct libvirt_stream){.directions = directions,
                                          .fd = fd,
                                          .is_file = lseek(fd, 0, SEEK_CUR) >= 0,
                                          .procedure = call->procedure->number,
                                          .serial = call->serial,
                                          .left = limit};
        if (!stream->is_file)
            fcntl(fd, F_SETFL, O_NONBLOCK);
        return 0;
    }
    close(fd);
    return error_set(call->err, EMFILE, "too many open streams on this connection (maximum: %d)",
                     LIBVIRT_STREAMS_LIMIT);
}

static struct libvirt_header stream_header(const struct libvirt_stream *stream, uint32_t status)
{
    return (struct libvirt_header){LIBVIRT_PROGRAM, LIBVIRT_PROGRAM_VERSION, stream->procedure,
                                   LIBVIRT_STREAM,  stream->serial,          status};
}

static void stream_close(struct libvirt_stream *stream)
{
    if (stream->directions)
        close(stream->fd);
    byte_writer_free(&stream->unsent);
    stream->directions = 0;
}

// Reports `result`, which is 0 or -errno, to the client.
static void stream_end(int client, struct libvirt_stream *stream, int result)
{
    struct error err;
    stream_close(stream); // the client's next call may need the file's lock
    error_set_errno(&err, -result, "cannot transfer stream data");
    if (result)
        libvirt_message_send_error(client, stream_header(stream, LIBVIRT_ERROR), LIBVIRT_FAILED,
                                   err.message);
    else
        libvirt_message_send(client, stream_header(stream, LIBVIRT_OK), NULL, 0, -1);
}

// ---- from the client ----

static void stream_flush(struct libvirt_stream *stream)
{
    struct byte_writer *unsent = &stream->unsent;
    const ssize_t n = unsent->length ? write(stream->fd, unsent->data, unsent->length) : 0;
    if (n < 0 && errno != EAGAIN)
        unsent->length = 0; // the next read() reports the end
    if (n <= 0)
        return;
    unsent->length -= (size_t)n;
    memmove(unsent->data, unsent->data + n, unsent->length);
}

static int stream_write_hole(int fd, uint64_t length)
{
    struct stat st;
    const off_t end = length > INT64_MAX ? -1 : lseek(fd, (off_t)length, SEEK_CUR);
    if (end < 0 || fstat(fd, &st) != 0)
        return -EINVAL;
    if (S_ISREG(st.st_mode) && end > st.st_size && ftruncate(fd, end) != 0)
        return -errno;
    const int r = length ? file_range_zero(fd, length, (uint64_t)end - length) : 0;
    // Zeroing moves the file's position, at which the next data is written.
    return lseek(fd, end, SEEK_SET) < 0 ? -errno : r;
}

static int stream_write(struct libvirt_stream *stream, bool is_hole, struct byte_reader *body)
{
    const uint64_t length = is_hole ? xdr_get_u64(body) : byte_reader_left(body);
    if (!(stream->directions & LIBVIRT_FROM_CLIENT) || body->failed)
        return -EPROTO;
    if (length > stream->left)
        return -EFBIG;
    stream->left -= length;
    if (is_hole)
        return stream_write_hole(stream->fd, length);
    if (stream->is_file)
        return file_stream_write(stream->fd, byte_reader_view(body, length), length);
    // A guest that doesn't read its console must not block the client's other calls.
    byte_writer_bytes(&stream->unsent, byte_reader_view(body, length), length);
    stream_flush(stream);
    return stream->unsent.failed || stream->unsent.length > UNSENT_LIMIT ? -ENOBUFS : 0;
}

void libvirt_streams_receive(struct libvirt_streams *streams, const struct libvirt_header *header,
                             struct byte_reader *body)
{
    struct libvirt_stream *stream = NULL;
    for (unsigned i = 0; i < LIBVIRT_STREAMS_LIMIT; i++)
        if (streams->list[i].directions && streams->list[i].serial == header->serial)
            stream = &streams->list[i];
    if (header->status == LIBVIRT_CONTINUE) { // data may follow an error that is still on its way
        int r = stream ? stream_write(stream, header->type == LIBVIRT_STREAM_HOLE, body) : 0;
        // Vagrant never finishes its upload, and then starts a domain with the volume.
        if (!r && stream && stream->is_file && !stream->left)
            r = fdatasync(stream->fd) != 0 ? -errno : block_image_unlock(stream->fd);
        if (r)
            stream_end(streams->client, stream, r);
    } else if (stream) {
        const bool is_upload = stream->is_file && stream->directions & LIBVIRT_FROM_CLIENT;
        stream_end(streams->client, stream, is_upload && fdatasync(stream->fd) != 0 ? -errno : 0);
    } else {
        libvirt_message_send_error(streams->client, *header, LIBVIRT_FAILED, "the stream failed");
    }
}

// ---- to the client ----

// An empty message marks the end.
static void stream_read(int client, struct libvirt_stream *stream)
{
    uint8_t piece[PIECE_SIZE];
    ssize_t n = read(stream->fd, piece, MIN(sizeof(piece), stream->left));
    if (n < 0 && errno == ECONNRESET)
        n = 0;
    if (n < 0 && errno != EAGAIN)
        stream_end(client, stream, -errno);
    if (n < 0)
        return;
    stream->left -= (size_t)n;
    stream->has_closed = n == 0;
    libvirt_message_send(client, stream_header(stream, LIBVIRT_CONTINUE), piece, (size_t)n, -1);
}

void libvirt_streams_prepare(const struct libvirt_streams *streams, struct pollfd *fds)
{
    for (unsigned i = 0; i < LIBVIRT_STREAMS_LIMIT; i++) {
        const struct libvirt_stream *stream = &streams->list[i];
        const bool reads = stream->directions & LIBVIRT_TO_CLIENT && !stream->has_closed;
        fds[i] = (struct pollfd){.fd = reads ? stream->fd : -1,
                                 .events = stream->unsent.length ? POLLIN | POLLOUT : POLLIN};
    }
}

void libvirt_streams_serve(struct libvirt_streams *streams, const struct pollfd *fds)
{
    for (unsigned i = 0; i < LIBVIRT_STREAMS_LIMIT; i++) {
        if (fds[i].revents & POLLOUT)
            stream_flush(&streams->list[i]);
        if (fds[i].revents & ~POLLOUT)
            stream_read(streams->client, &streams->list[i]);
    }
}

void libvirt_streams_close(struct libvirt_streams *streams)
{
    for (unsigned i = 0; i < LIBVIRT_STREAMS_LIMIT; i++)
        stream_close(&streams->list[i]);
}
