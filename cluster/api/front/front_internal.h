// Declarations shared by the files of this directory. No thread holds two of these locks at the
// same time.
#pragma once

#include <bsd/sys/queue.h>

#include "base/files/file_watch.h"
#include "base/token_bucket.h"
#include "cluster/api/events/event_feed.h"
#include "cluster/api/front/front.h"
#include "cluster/api/tokens.h"
#include "cluster/api/web/parse.h"
#include "cluster/api/web/protocol.h"

// The socket of a console or screen that was passed to the front process.
struct front_socket {
    int fd; // a duplicate, with which ferryd can shut the socket down
    char token[TOKEN_SIZE];
};

struct front {
    struct front_options options;
    struct sleeping_thread supervisor;
    int listener; // -1 once it is passed to a front process
    struct event_feed feed;
    atomic_bool has_events;        // the front process must be notified of new events
    struct token_bucket log_lines; // rate limit; only the supervisor uses it

    pthread_mutex_t key_lock; // guards the next three
    struct front_key *key;
    uint32_t key_version; // grows with each new certificate
    struct file_watch key_files;

    pthread_mutex_t lock;   // guards the rest
    pthread_cond_t changed; // a channel has closed, or the event log has grown
    bool is_started;        // the supervisor can be woken
    LIST_HEAD(, front_channel) channels;
    unsigned socket_count;
    struct front_socket sockets[FRONT_SOCKETS_MAX]; // only the supervisor removes entries
};

// One request of the front process.
struct front_request {
    struct front *front;
    char token[WEB_TOKEN_SIZE];
    struct api_caller caller; // the token's owner
    struct byte_reader fields;
    struct byte_writer answer;
    int fd; // is sent with the answer, and then closed; or -1
    struct error err;
};

// Reads the request's remaining fields, and adds those of the answer. Returns 0, or -errno with a
// message in request->err.
typedef int front_handler(struct front_request *request);

// ---- front_requests.c ----

// Answers requests until the channel is closed, or breaks the protocol.
void front_serve_channel(struct front *front, int channel);
// Fails if a field was missing or malformed, or if the request has bytes left over.
int front_request_check_fields(struct front_request *request);
// Shuts down the console and screen sockets whose other end is closed or whose token is no longer
// valid, or all of them with `ends_all`. Returns whether any remain open.
bool front_sockets_check(struct front *front, bool ends_all);

// ---- front_events.c ----

int front_events_start(struct front *front, struct error *err);
front_handler front_events_begin, front_events_read;

// ---- front_key.c ----

// Reads the certificate and its key. Returns 0, or -errno with a message.
int front_key_load(const struct front_options *options, struct front_key **key, struct error *err);
// NULL is allowed.
void front_key_free(struct front_key *key);
front_handler front_key_show, front_key_sign;
