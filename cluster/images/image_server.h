// Sends the pieces of this host's images to other hosts (image_wire.h).
//
// Each connection has a thread with a low priority, because storage may be slow. The server only
// reads, and only the files of an image whose digest the other host knows.
//
// It sends few pieces at a time, and the hosts take turns. So each piece arrives quickly, and its
// receiver can pass it on. It offers the pieces that it has sent least often.
#pragma once

#include <jansson.h>

#include "base/tls/tls.h"

enum {
    IMAGE_CONNECTIONS_LIMIT = 32,
    IMAGE_CONNECTIONS_OF_HOST = 6, // connections from any one host
};

struct image_server;

// `migrates` says whether a machine migrates from or to a host; NULL means this host. Any thread
// may call it. Returns NULL if out of memory.
struct image_server *image_server_create(bool (*migrates)(void *context, const char *host),
                                         void *context);
// Starts serving a peer with a valid certificate. Returns the socket that the caller must bridge
// to that peer, or -errno with a message. `server` may be NULL.
int image_server_accept(struct image_server *server, const struct tls_subject *subject,
                        const json_t *question, struct error *err);
// Ends all connections, and waits for their threads. NULL is allowed.
void image_server_destroy(struct image_server *server);
