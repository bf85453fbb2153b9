// Streams: the bytes of a console or a volume, which follow the reply to a call.
#pragma once

#include <poll.h>

#include "programs/libvirt/rpc/message.h"

enum { LIBVIRT_TO_CLIENT = 1, LIBVIRT_FROM_CLIENT = 2 };

// Connects the call's stream to a socket, or to a file at its current offset. This must be the last
// step of a procedure. Takes ownership of `fd`, also on failure. `limit` is in bytes (UINT64_MAX:
// none): a download ends there, and a longer upload fails. The holes of a sparse upload become
// zeroes, and the file is durable before the client learns of the success. Returns 0, or -errno
// with a message.
int libvirt_stream_open(struct libvirt_call *call, int fd, unsigned directions, uint64_t limit);

// ---- for the connection ----

enum { LIBVIRT_STREAMS_LIMIT = 32 };

struct libvirt_stream {
    unsigned directions; // 0: the entry is free
    int fd;
    bool is_file, has_closed;
    uint32_t procedure, serial;
    uint64_t left;
    struct byte_writer unsent; // what a socket hasn't taken yet
};

struct libvirt_streams {
    int client;
    struct libvirt_stream list[LIBVIRT_STREAMS_LIMIT];
};

// Handles a stream's message from the client.
void libvirt_streams_receive(struct libvirt_streams *streams, const struct libvirt_header *header,
                             struct byte_reader *body);
// Call these before and after poll(), with LIBVIRT_STREAMS_LIMIT entries.
void libvirt_streams_prepare(const struct libvirt_streams *streams, struct pollfd *fds);
void libvirt_streams_serve(struct libvirt_streams *streams, const struct pollfd *fds);
void libvirt_streams_close(struct libvirt_streams *streams);
