// The messages inside a session, framed by base/message_header.h. The client's first message is a
// request. docs/internals/guest-program.md lists the contents. The calls block.
#pragma once

#include "base/bytes.h"
#include "base/error.h"

enum guest_message_type {
    // Requests:
    GUEST_MESSAGE_RUN = 1,
    GUEST_MESSAGE_PUT = 2,
    GUEST_MESSAGE_GET = 3,
    GUEST_MESSAGE_MAKE_DIRECTORY = 4,
    GUEST_MESSAGE_AWAIT_BOOT = 5,
    GUEST_MESSAGE_RESEED = 6,
    GUEST_MESSAGE_FREEZE = 7,
    // Results:
    GUEST_MESSAGE_DONE = 32,
    GUEST_MESSAGE_ERROR = 33,
    // While a command runs:
    GUEST_MESSAGE_INPUT = 48,
    GUEST_MESSAGE_INPUT_TAKEN = 49,
    GUEST_MESSAGE_OUTPUT = 50,
    GUEST_MESSAGE_ERROR_OUTPUT = 51,
    GUEST_MESSAGE_SIGNAL = 52,
    GUEST_MESSAGE_RESIZE = 53,
    GUEST_MESSAGE_EXIT = 54,
    GUEST_MESSAGE_STARTED = 55,
    GUEST_MESSAGE_KERNEL_LOG = 56,
    // A tree of files:
    GUEST_MESSAGE_ENTRY = 64,
    GUEST_MESSAGE_CONTENTS = 65,
    GUEST_MESSAGE_ENTRY_END = 66,
};

// Who has asked for a command. A user's command gets a login session, and the guest sends
// GUEST_MESSAGE_KERNEL_LOG while it runs.
enum guest_purpose {
    GUEST_FOR_FERRY = 0, // ferry's own script
    GUEST_FOR_EXEC = 1,
    GUEST_FOR_RUN = 2, // the kernel's log starts with the boot, and GUEST_MESSAGE_STARTED is sent
};

enum {
    GUEST_MESSAGE_LIMIT = 2 << 20, // as much as the arguments of a program can have
    GUEST_CHUNK_SIZE = 64 << 10,   // of input, output and contents in one message
    GUEST_ENTROPY_SIZE = 64,
    GUEST_LEFT_RUNNING_SIZE =
        200, // of the names of the processes that a command has left, with a NUL
};

struct guest_channel {
    int fd;
    int stop_fd;             // calls fail with -EINTR while this is readable; -1: none
    uint64_t deadline_ns;    // and with -ETIMEDOUT afterwards (CLOCK_MONOTONIC); UINT64_MAX: none
    int silence_ms;          // or after this time without progress; -1: none
    uint8_t type;            // of the last received message
    struct byte_reader body; // its contents, until the next guest_message_receive()
    struct byte_writer buffer;
    size_t filled; // bytes of the next message in `buffer`
};

// Takes ownership of the stream socket. The channel has no limits.
void guest_channel_open(struct guest_channel *channel, int fd);
void guest_channel_close(struct guest_channel *channel);

// All return 0 or -errno with a message: -ECONNRESET if the session has closed, and -EREMOTEIO if
// the other side has sent GUEST_MESSAGE_ERROR.
int guest_message_send(struct guest_channel *channel, uint8_t type, const void *bytes,
                       size_t length, struct error *err);
// Also frees `body`.
int guest_message_send_writer(struct guest_channel *channel, uint8_t type, struct byte_writer *body,
                              struct error *err);
// After -EINTR and -ETIMEDOUT, another call continues with the same message.
int guest_message_receive(struct guest_channel *channel, struct error *err);
// The same, but a message of another type is an error.
int guest_message_expect(struct guest_channel *channel, uint8_t type, struct error *err);
// Returns -EPROTO.
int guest_message_refuse(struct error *err);
// Waits until `fd` is ready, within the channel's limits.
int guest_channel_await(const struct guest_channel *c, int fd, short events, struct error *err);
