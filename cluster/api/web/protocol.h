// The protocol between the front process and ferryd (docs/internals/front.md has its fields).
//
// A channel is a stream socket on which the front process sends a request, and then waits for the
// answer. Messages are framed by base/message_header.h, with the request's kind as their type. Both
// processes run the same program file, so there are no versions. A token that isn't valid gets
// EKEYREJECTED.
#pragma once

#include "base/bytes.h"
#include "cluster/api/web/turns.h"

enum front_request_kind {
    FRONT_CERTIFICATE, // this kind and the next one need no token
    FRONT_SIGN,
    FRONT_IDENTIFY,
    FRONT_RECOGNIZE, // like FRONT_IDENTIFY, but doesn't ask the store for an unknown token
    FRONT_CALL,
    FRONT_CONNECT,
    FRONT_EVENTS_BEGIN,
    FRONT_EVENTS_READ,
    FRONT_METRICS,
    FRONT_REQUEST_KINDS,
};

// What a FRONT_SIGN request contains.
enum front_signed { FRONT_SIGNED_HASH, FRONT_SIGNED_DATA, FRONT_SIGNED_TRANSCRIPT };

enum {
    // One for each thread that sends requests: the workers, libmicrohttpd's, the watchdog, and the
    // event thread.
    FRONT_CHANNELS = TURNS + 3,
    FRONT_REQUEST_MAX = (1 << 20) + 65536, // a body, and the parameters in the path and headers
    FRONT_CHAIN_MAX = 16,                  // certificates in a chain
    FRONT_SOCKETS_MAX = 256,               // open consoles and screens
};

// FRONT_EVENTS_BEGIN without a revision.
#define FRONT_FROM_NOW UINT64_MAX

// Starts a message, which the caller frees with byte_writer_free().
void front_message_begin(struct byte_writer *message, uint8_t kind);
// Sends the message, and a descriptor unless `fd` is -1. Returns 0 or -errno.
int front_message_send(int channel, struct byte_writer *message, int fd);
// Receives a message of at most `limit` bytes into `buffer`, and sets `fields` to its beginning.
// *fd returns its descriptor or -1; if `fd` is NULL, the kernel discards descriptors. Returns the
// message's kind, or -errno: then the channel can no longer be used.
int front_message_receive(int channel, size_t limit, struct byte_writer *buffer,
                          struct byte_reader *fields, int *fd);
