// The framing of libvirt's protocol (docs/internals/libvirt.md). The functions block.
#pragma once

#include "programs/libvirt/rpc/call.h"

enum {
    LIBVIRT_PROGRAM = 0x20008086,
    LIBVIRT_PROGRAM_VERSION = 1,
    LIBVIRT_MESSAGE_LIMIT = 32 << 20
};
enum libvirt_message_type {
    LIBVIRT_CALL,
    LIBVIRT_REPLY,
    LIBVIRT_EVENT,
    LIBVIRT_STREAM,
    LIBVIRT_CALL_WITH_FDS,
    LIBVIRT_REPLY_WITH_FDS,
    LIBVIRT_STREAM_HOLE,
};
enum libvirt_message_status { LIBVIRT_OK, LIBVIRT_ERROR, LIBVIRT_CONTINUE };

struct libvirt_header {
    uint32_t service; // which libvirt calls the program
    uint32_t version, procedure, type, serial, status;
};

// Reads the next message into `buffer`, to which `body` then points. A call with descriptors
// becomes one without. Returns 0, -ECONNRESET at the end, -EPROTO, or -ENOMEM.
int libvirt_message_receive(int socket, struct byte_writer *buffer, struct libvirt_header *header,
                            struct byte_reader *body);
// Sends a message, and with a reply also `fd`, unless it is -1. After a failure the socket is shut
// down, so that the next libvirt_message_receive() fails.
void libvirt_message_send(int socket, struct libvirt_header header, const void *body, size_t length,
                          int fd);
void libvirt_message_send_error(int socket, struct libvirt_header header, enum libvirt_code code,
                                const char *message);
