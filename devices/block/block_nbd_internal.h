// The parts of an NBD disk: the guest's requests (nbd_requests.c), ferry's own
// (nbd_own_requests.c), and connections (block_nbd.c).
//
// A request waits in `waiting` until it can be sent. It ends when all of its commands have
// finished. If the connection was lost before, it waits again. All functions run on the disk's I/O
// thread.
#pragma once

#include "devices/block/block_nbd.h"
#include "devices/block/nbd_library.h"
#include "devices/block/unflushed.h"

enum {
    NBD_SECTOR = 512,
    NBD_SILENCE_LIMIT_MS = 10000, // a server unresponsive for this long counts as disconnected
    NBD_IN_FLIGHT_LIMIT = 256,    // requests; virtio-blk has no more
};

enum nbd_phase {
    NBD_DISCONNECTED,
    NBD_HANDSHAKE, // the server describes the export
    NBD_REPEATING, // writes that the last server may have lost are written again
    NBD_READY,
};

// A request and its NBD commands.
struct nbd_request {
    struct block_nbd *nbd;
    struct block_request *request; // NULL: free
    struct nbd_request *next;      // in `waiting` or `next_flush`
    unsigned commands;             // without an answer
    int error;                     // of any command: 0 or -errno
    bool unanswered;               // the connection ended before a command's answer
    bool flush_after;              // a write without a copy: it completes after a flush
    bool is_flushing;              // its current command is a flush
    uint64_t covered;              // the number of the last write that its flush covers
    uint8_t *bounce;
    struct unflushed_write *copy;
};

struct block_nbd {
    struct block_backend backend; // first
    struct connection_state connection;
    char *address;
    struct block_nbd_endpoint endpoint;
    enum block_cache cache;
    struct reconnect_delay delay;
    int control_fd;
    int timer_fd; // of `delay`; -1 for none
    struct io_thread *thread;
    struct io_watch *control_watch, *timer_watch, *watch;

    enum nbd_phase phase;
    struct nbd_handle *handle; // NULL without a connection
    int socket;                // a duplicate of the handle's, which libnbd closes whenever it likes
    bool ending;               // the connection is unusable: to be closed outside of libnbd
    bool was_full;             // this connection went back from NBD_READY to NBD_REPEATING
    bool can_flush;
    uint64_t size_there; // from the last handshake; used after refresh

    struct nbd_request requests[NBD_IN_FLIGHT_LIMIT];
    struct nbd_request *waiting, **waiting_end; // requests to be sent, in their order
    unsigned in_flight;                         // requests that were sent
    // Requests whose last command has finished. They are handled outside of libnbd, which holds a
    // lock during its callbacks.
    struct nbd_request *finished[NBD_IN_FLIGHT_LIMIT];
    unsigned finished_count;
    bool completing; // completions are being reported: this does not nest

    struct unflushed unflushed;
    // Only one flush is sent at a time, because the server's kernel reports a write-back error to
    // only one of them. The others wait in `next_flush`, and count as in flight.
    bool flushing;
    struct nbd_request *next_flush;
    uint64_t own_covered;
    int flush_error; // of ferry's own flush, or of a repeated write: the guest's next flush fails
    // A flush or a repeated write ran out of space, so the server may have dropped any unflushed
    // write. Requests wait until a kick has sent all copies again.
    bool is_full;

    bool is_closed;  // the helper has no server for the file, until BLOCK_NBD_OPEN
    uint32_t serial; // of the last command
    enum { NBD_OWN_FLUSHED, NBD_OWN_WRITTEN, NBD_OWN_LOST } own_writes; // of block_nbd_write()

    bool is_pinging; // the read of block_nbd_ping() has no answer yet
    uint64_t ping_answers;
    uint8_t ping_buffer[4096];

    bool paused;   // between drain and kick: nothing of the guest is sent
    bool draining; // flush as soon as nothing else is to be sent
    bool given_up; // there was no connection for too long: requests fail
};

// Makes the I/O thread wait for what libnbd needs next: to read, or to write.
void nbd_watch_connection(struct block_nbd *nbd);
// Closes the connection. Unanswered requests wait for the next connection.
void nbd_disconnect(struct block_nbd *nbd);
// Waits for the server's next answers. Gives the connection up at `end`, a monotonic time in ns.
void nbd_wait_for_answers(struct block_nbd *nbd, uint64_t end);
// Handles the helper's next message, if there is one. Returns whether that is an answer.
bool nbd_receive_control(struct block_nbd *nbd, struct block_nbd_answer *answer);

// The implementation of sync.
int nbd_sync(struct block_backend *backend);

// Starts ferry's own flush, if there are unflushed writes and it can be sent now.
void nbd_requests_flush(struct block_nbd *nbd);
// Whether requests can be sent now.
bool nbd_may_send(const struct block_nbd *nbd);
// Whether the first request that waits can be sent now.
bool nbd_may_send_next(const struct block_nbd *nbd);
// Adds a request to those that wait. It is sent by nbd_requests_serve().
void nbd_requests_add(struct block_nbd *nbd, struct block_request *request);
// Handles the requests that have finished, and sends those that wait. Returns whether any has
// completed.
bool nbd_requests_serve(struct block_nbd *nbd);
// Completes all requests that wait with this result.
void nbd_requests_end(struct block_nbd *nbd, int result);
// The connection was closed: unanswered requests wait for the next connection.
void nbd_requests_disconnected(struct block_nbd *nbd);
// Sends the copied writes again. Returns whether all were answered.
bool nbd_requests_repeat(struct block_nbd *nbd);
// Frees all requests and copies without completing them.
void nbd_requests_free(struct block_nbd *nbd);
