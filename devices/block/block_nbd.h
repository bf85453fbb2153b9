// Disks on an NBD server, through libnbd: nbd://HOST[:PORT][/EXPORT], the same with TLS as nbds://
// (vmm/helpers/nbd_tls.h), or nbd+unix:///[EXPORT]?socket=PATH.
//
// A helper process makes the connections, as for networks (devices/net/net_stream.h), because a
// sandboxed machine cannot connect. On the control socket (SOCK_SEQPACKET), a message with a
// descriptor is a new connection. A message without one contains the reason why there is none.
//
// When the connection ends, the guest's requests wait for the next one. Then those without an
// answer are sent again. That is safe because each of them has the same effect when it is repeated.
// Before them come the writes that were answered since the last flush, because the server may have
// lost them (unflushed.h). So a flush still means that everything before it is stored. With a
// reconnect_delay, requests fail with EIO after that time without a connection. A server that
// returns with a smaller or read-only disk is refused.
//
// After a drain without a connection, or with a server that does not answer, `holding` tells that
// requests or unflushed writes are left.
#pragma once

#include <stdatomic.h>
#include <stdbool.h>

#include "base/error.h"
#include "base/net/host_port.h"
#include "devices/block/block_backend.h"

enum { BLOCK_NBD_TEXT = 200 }; // a message's limit, with its terminating zero

struct block_nbd_endpoint {
    struct host_port server; // or
    char path[108];          // of a Unix socket; "" for none
    char export_name[256];
    // With TLS (nbds://), the absolute paths of its files, as libnbd calls them.
    bool tls;
    char user[128];
    char certificates[1024]; // a directory; "" for the CAs of this host
    char psk_file[1024];     // a file with keys, instead of certificates; or ""
};

// Whether a disk's path is an NBD address. That of a Ceph image is one too: a process beside the
// machine serves it (rbd_server.h).
bool block_nbd_is_address(const char *path);
// Parses an address. Errors name it.
int block_nbd_parse(const char *address, struct block_nbd_endpoint *endpoint, struct error *err);

// Waits some seconds for the first connection and the handshake, and stops when *cancelled becomes
// true (may be NULL). Any thread may call it. On success the control socket belongs to the backend.
// Errors name the address. It may also be the path of a file that the helper serves itself. Then
// destroying the backend waits until the helper has closed the file.
int block_nbd_create(struct block_backend **backend, int control_fd, const char *address,
                     const struct block_file_config *config, const atomic_bool *cancelled,
                     struct error *err);

// ---- requests of ferry itself (nbd_own_requests.c) ----
// They go beside the guest's requests, and the caller waits for them. Any thread except the disk's
// may call these functions. Offsets and lengths are whole sectors. They return 0 or -errno.

// `length` is at most 32 MiB.
int block_nbd_read(struct block_backend *backend, void *buffer, size_t length, uint64_t offset);
// Without a `buffer`, writes any number of zeroes. Such writes aren't repeated for a new server.
int block_nbd_write(struct block_backend *backend, const void *buffer, uint64_t length,
                    uint64_t offset);
// Makes those writes durable. Fails if a server has exited since one of them.
int block_nbd_flush(struct block_backend *backend);
// Skips what reads as zero from *offset on, and returns the length of the data there. Returns 0,
// with *offset at `end`, if there is none. If the server doesn't say, everything is data.
uint64_t block_nbd_find_data(struct block_backend *backend, uint64_t *offset, uint64_t end);
// Starts a small read, unless the last one has no answer yet, and doesn't wait for it. Returns how
// many such reads the server has answered so far. Call it after attach.
uint64_t block_nbd_ping(struct block_backend *backend);

// ---- a file that the helper serves itself (vmm/qcow2/qcow2_helper.h) ----
// The machine has no writable descriptor of the file, so it sends commands on the control socket.

enum block_nbd_command {
    BLOCK_NBD_OPEN,   // locks the file and starts its server; -EAGAIN if the file is in use
    BLOCK_NBD_CLOSE,  // stops the server, which flushes the file, and unlocks the file
    BLOCK_NBD_GROW,   // to `value` bytes
    BLOCK_NBD_MARK,   // puts the probe lock `value` on the file and its backing files
    BLOCK_NBD_UNMARK, // removes the probe locks
};

struct block_nbd_request {
    uint32_t serial, command;
    uint64_t value;
};

// A helper that starts with a closed file sends an answer with the serial number 0 instead of the
// first connection.
struct block_nbd_answer {
    char empty_text; // 0, which tells the answer from a reason
    bool is_answer;
    uint16_t code; // 0 or errno
    uint32_t serial;
    uint64_t size; // of the disk
    char message[BLOCK_NBD_TEXT - 24];
};

// Sends a command, and waits for its answer and for the new connection, if there will be one. Any
// thread except the disk's, after attach. Returns 0 or -errno with a message.
int block_nbd_command(struct block_backend *backend, enum block_nbd_command command, uint64_t value,
                      struct error *err);
