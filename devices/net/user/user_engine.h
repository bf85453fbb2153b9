// The engine of a `user` network: libslirp, which turns the guest's TCP segments into the bytes of
// sockets, and answers DHCP and router solicitations.
//
// libslirp has a poor security record, so its process is assumed to fall to the guest. It can't
// open files or sockets, and can't connect, bind or accept (user_engine_filter.h). The relay gives
// it sockets that are already connected, and only those that the guest's rule allows.
#pragma once

#include "base/error.h"
#include "devices/net/user/user_frame.h"

enum {
    USER_ENGINE_CONNECTIONS = 4096, // per NIC; a machine's engines together get a quarter more
    USER_ENGINE_DESCRIPTORS = USER_ENGINE_CONNECTIONS + 32,
    // For a peer to accept the guest's last bytes; about as long as Linux waits after close().
    USER_ENGINE_DELIVERY_MS = 300000,
    USER_ENGINE_SEARCH_SIZE = 256,
    // A message of this size among the relay's frames says that a client waits at a published port.
    USER_ENGINE_NOTICE_SIZE = 1,
};

// A call of the engine, and the relay's answer. Both processes are the same version of ferry.
struct user_call {
    enum user_call_kind {
        USER_CALL_CONNECT = 1, // to `ends.remote`; the answer has the socket
        USER_CALL_ACCEPT,      // the answer has a client's socket and `ends`
        USER_CALL_AT_LIMIT,    // logs the `limits` that the guest reached; has no answer
    } kind;
    enum { USER_LIMIT_CONNECTIONS = 1, USER_LIMIT_BUFFERS = 2 } limits;
    int error; // the errno of an answer without a socket
    struct user_ends ends;
};

struct user_engine_options {
    int frames; // to the relay: a stream socket, each frame after its length
    int calls;  // to the relay: a blocking socket for struct user_call
    char search[USER_ENGINE_SEARCH_SIZE]; // the DNS search domains, with spaces between
};

// Loads libslirp. Returns 0, or -errno with a message that names the package.
int user_engine_load(struct error *err);
// Confines the calling process for good, sends one zero byte to `calls`, and serves the relay until
// that has exited. Then passes on what the guest has sent. The process must have no other threads.
// Returns 0, or -errno with a message.
int user_engine_run(const struct user_engine_options *options, struct error *err);
