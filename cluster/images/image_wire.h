// How hosts ask each other for images (docs/internals/images.md). A connection goes to the port for
// clients, with PROTOCOL_STREAM, and is for one image:
//
//   receiver: {"what": "image", "version": 1, "digest": DIGEST}
//   sender:   {"ok": true}
//
// Then each request has one answer. Both are framed by base/message_header.h.
//
//   LIST                                LIST: the list of pieces (host/images/pieces.h)
//   WANT: a bit for each needed piece   OFFER: some of their indices, the best one first
//                                       NOTHING: the sender has had none of them for a second
//                                       CHOKED: it has some, but it is the turn of others
//   TAKE: an index of the last OFFER    PIECE: its bytes
//   STATUS                              STATUS: {"preparing": BOOLEAN, "transfer": OBJECT}
//
// MISSING answers LIST and WANT if the sender doesn't have the image. The calls block.
#pragma once

#include <jansson.h>

#include "base/tls/tls_stream.h"

enum { IMAGE_WIRE_VERSION = 1, IMAGE_OFFER_LIMIT = 8 };

enum image_message {
    IMAGE_LIST = 1,
    IMAGE_WANT = 2,
    IMAGE_OFFER = 3,
    IMAGE_NOTHING = 4,
    IMAGE_CHOKED = 5,
    IMAGE_TAKE = 6,
    IMAGE_PIECE = 7,
    IMAGE_STATUS = 8,
    IMAGE_MISSING = 9,
};

// Connects to a host for an image. Returns 0 or -errno with a message.
int image_wire_dial(struct tls_stream **stream, const struct tls_credentials *credentials,
                    const char *host, const char *address, const char *digest, struct error *err);
// Sends a message. Returns 0 or -errno.
int image_wire_send(struct tls_stream *stream, enum image_message type, const void *bytes,
                    size_t length);
// Receives a message of at most `capacity` bytes. Returns its type, or -errno.
int image_wire_receive(struct tls_stream *stream, void *bytes, size_t capacity, size_t *length);
// Returns the answer of a host to STATUS, or NULL with a message.
json_t *image_wire_ask_status(const struct tls_credentials *credentials, const char *host,
                              const char *address, const char *digest, struct error *err);
