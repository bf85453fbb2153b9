// The right to write to a disk of `ferry serve-disks`, which serves its disks to other hosts.
//
// Each machine's process has a random key, which its helpers know. A connection with the key that
// last claimed the disk can write. All others can only read. A claim with another key ends the
// writer's connection before the new owner gets one. So a machine that was replaced can connect
// again, but never write again.
//
// Each connection uses TLS (ALPN "ferry-disk/1"), with certificates for both sides, and begins with
// one request and one answer. Both have a fixed size. Numbers are little-endian.
//
//   request: u32 action, u32 create, key[16], uuid[16], u64 epoch, u64 most, name[64]
//   answer:  u32 errno (0: done), text[252]
//
// After the answer to CONNECT, the server speaks NBD. After others, the connection ends.
//
// The directory can also be a storage pool (host/pools/pool_nbd.c). CREATE makes the disk for
// the machine `uuid`, with `most` bytes. REMOVE removes the disks that were made for it: all, or
// with a name only the disk that has this key (pool_volume_key()). SPACE has no name, and answers
// with the text "SIZE FREE", in bytes. LIST has no name either. It gets an answer "UUID SIZE NAME"
// for each disk that was made for a machine, and then one without a text.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"
#include "base/net/host_port.h"
#include "base/tls/tls_stream.h"

#define DISK_RIGHT_PROTOCOL "ferry-disk/1"
#define DISK_RIGHT_PORT     "10810"
// The certificates of a cluster's host, where no others are given.
#define DISK_RIGHT_CERTIFICATES "/var/lib/ferry/cluster/tls"

enum disk_right_action {
    DISK_RIGHT_CONNECT = 1,
    DISK_RIGHT_CLAIM,
    DISK_RIGHT_RELEASE,
    DISK_RIGHT_CREATE,
    DISK_RIGHT_REMOVE,
    DISK_RIGHT_SPACE,
    DISK_RIGHT_LIST,
};
enum {
    DISK_RIGHT_KEY = 16,
    DISK_RIGHT_NAME = 64, // with its terminating zero
    DISK_RIGHT_REQUEST = 120,
    DISK_RIGHT_ANSWER = 256,
};

struct disk_right_request {
    enum disk_right_action action;
    bool create;
    uint8_t key[DISK_RIGHT_KEY];
    struct uuid uuid;
    uint64_t epoch, most; // as for disk_epoch_claim()
    char name[DISK_RIGHT_NAME];
};

void disk_right_encode(const struct disk_right_request *request, uint8_t bytes[DISK_RIGHT_REQUEST]);
// Returns false if the bytes are no valid request. The name is then safe as that of a file.
bool disk_right_decode(const uint8_t bytes[DISK_RIGHT_REQUEST], struct disk_right_request *request);
// The message of `result` is the text, also without an error.
void disk_right_encode_answer(const struct error *result, uint8_t bytes[DISK_RIGHT_ANSWER]);

// The key of this process. The first call makes it.
const uint8_t *disk_right_key(void);
// For a disk's I/O helper and its lock helper, which both use the key of their parent.
void disk_right_set_key(const uint8_t key[DISK_RIGHT_KEY]);

struct disk_right_server {
    const struct host_port *address;
    const char *certificates; // a directory
};

struct disk_right_connection {
    struct tls_credentials *credentials;
    struct tls_stream *stream;
    char text[DISK_RIGHT_ANSWER - 4]; // of the answer
};
// Sends a request about the disk `name`, and waits for the answer. Fills in the request's key and
// name. Returns 0, the server's error, or -EAGAIN if the server can't be reached; with a message.
// After an error, the connection is closed.
int disk_right_ask(struct disk_right_connection *connection, const struct disk_right_server *server,
                   const char *name, struct disk_right_request *request, uint64_t deadline_ns,
                   struct error *err);
// Waits for a further answer. Returns as above, but leaves the connection open.
int disk_right_read_answer(struct disk_right_connection *connection, uint64_t deadline_ns,
                           struct error *err);
void disk_right_close(struct disk_right_connection *connection);
