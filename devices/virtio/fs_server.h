// The server of a shared folder (virtiofsd), as the device sees it: a memory that both map, with a
// virtqueue of which the device is the driver.
//
//   memory:  virtqueue | a small buffer for each request | a few large buffers
//
//   guest's RAM --copy--> buffer --queue--> virtiofsd --queue--> buffer --copy--> guest's RAM
//
// The copies cost a little time. In return virtiofsd sees nothing of the guest but its requests,
// RAM stays private memory, the device marks each page that an answer changes, and the connection
// is complete before the guest runs.
//
// virtiofsd handles the requests of a hostile guest, so it is not trusted. Everything in the memory
// may change at any moment. The device reads only the used ring and the answers from it, copies
// each field once, and keeps what it must know itself.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"

enum {
    FS_SERVER_REQUESTS = 64,
    FS_SERVER_SMALL = 16 << 10,
    // Linux transfers up to 1 MiB at a time, and the headers of a request and its answer.
    FS_SERVER_LARGE = (1 << 20) + (16 << 10),
    FS_SERVER_LARGE_BUFFERS = 16,
    FS_SERVER_REASON = 200,
};

// Descriptors that are opened before the machine's sandbox closes; -1 for none.
struct fs_server_files {
    int socket; // the vhost-user connection; virtiofsd exits when it closes
    int helper; // SOCK_SEQPACKET: a message says why virtiofsd exited
    int memory;
    int kick, call; // pipes for notifications: to virtiofsd, and from it
};

// Creates the memory, and connects virtiofsd with it. files->socket and files->helper are given.
// The caller closes the files, also on failure. Returns 0 or -errno with a message.
int fs_server_connect(struct fs_server_files *files, struct error *err);

struct fs_server {
    struct fs_server_files files;
    uint8_t *memory;
    uint16_t next_available, next_used;
    uint64_t in_flight;                    // one bit for each request
    uint32_t capacity[FS_SERVER_REQUESTS]; // of the answer
};

// On success the files belong to the server. Returns 0 or -errno.
int fs_server_open(struct fs_server *server, const struct fs_server_files *files);
// Undoes fs_server_open(): the files are the caller's again.
void fs_server_unmap(struct fs_server *server);
void fs_server_close(struct fs_server *server);
// Ends the connection, so that virtiofsd exits too. The memory stays mapped.
void fs_server_disconnect(struct fs_server *server);

// The buffer of `request`, or one of the large ones.
uint8_t *fs_server_small_buffer(const struct fs_server *server, unsigned request);
uint8_t *fs_server_large_buffer(const struct fs_server *server, unsigned index);
// Submits the first `length` bytes of `buffer`. The answer goes to buffer + answer_offset, and has
// up to `capacity` bytes; 0 if there is none.
void fs_server_submit(struct fs_server *server, unsigned request, const uint8_t *buffer,
                      uint32_t length, uint32_t answer_offset, uint32_t capacity);
// Clears the notifications. Call it when files.call is readable, before fs_server_take(). False if
// virtiofsd has exited: files.call will say so for ever, and files.helper will say why.
bool fs_server_clear_call(struct fs_server *server);
// Takes the next request that is done, and the length of its answer, which is at most its capacity.
// Returns 1, 0 if there is none, or -EPROTO if virtiofsd violated the protocol.
int fs_server_take(struct fs_server *server, unsigned *request, uint32_t *length);
