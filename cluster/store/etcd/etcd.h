// A client of etcd (3.4 and later) through its JSON gateway. It runs on one libuv loop and never
// blocks it.
//
// It uses one endpoint at a time, and another one when that doesn't answer. The first one is chosen
// at random, so that many clients share the work among etcd's members.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <uv.h>

#include "base/error.h"

enum { ETCD_ENDPOINTS_MAX = 16, ETCD_URL_SIZE = 300 };

// A method outside the gateway. Its answer is a string in the Prometheus text format.
#define ETCD_METRICS "metrics"

struct etcd_options {
    unsigned endpoint_count;
    char endpoints[ETCD_ENDPOINTS_MAX][ETCD_URL_SIZE]; // "https://HOST:PORT"
    const char *user, *password;                       // NULL: without authentication
    const char *ca, *certificate, *key;                // paths; NULL: none
};

// gRPC's codes for errors, as far as callers need them.
enum etcd_code {
    ETCD_INVALID = 3,
    ETCD_NOT_FOUND = 5,
    ETCD_DENIED = 7,
    ETCD_EXHAUSTED = 8, // no space
    ETCD_OUT_OF_RANGE = 11,
    ETCD_UNAVAILABLE = 14,
    ETCD_UNAUTHENTICATED = 16,
    // The others are not gRPC's.
    ETCD_TOO_LONG = 100, // the answer is longer than this client takes
    ETCD_TOO_LARGE,      // the request has too many bytes or operations
    ETCD_THROTTLED,      // too many requests
    ETCD_NO_SPACE_ALARM, // this and the following ones: in the status of a member
    ETCD_CORRUPT_ALARM,
    ETCD_NO_LEADER,
};

// Returns the code for an error of etcd. `code` is gRPC's, or 0 for an error in the status of a
// member. `text` may be NULL.
int etcd_code_of(int code, const char *text);

enum etcd_outcome {
    ETCD_DONE,    // `answer` is set
    ETCD_REFUSED, // it had no effect, and never will have one
    ETCD_UNKNOWN, // it may have been carried out, or may still be
};

struct etcd_result {
    enum etcd_outcome outcome;
    int code;            // enum etcd_code; 0: unknown
    const char *message; // a sentence, unless it is done
    const json_t *answer;
};

struct etcd;
struct etcd_call;
typedef void etcd_done(void *context, const struct etcd_result *result);

// The options are copied.
int etcd_open(struct etcd **etcd, uv_loop_t *loop, const struct etcd_options *options,
              struct error *err);
// Drops all calls without their results. The loop must run until the handles are closed. Then call
// etcd_free().
void etcd_close(struct etcd *etcd);
void etcd_free(struct etcd *etcd);

// Sends a request to a method such as "kv/txn", and calls done() once. Takes ownership of
// `request`. Returns 0 or -ENOMEM; then done() isn't called.
int etcd_call(struct etcd *etcd, const char *method, json_t *request, uint64_t timeout_ns,
              etcd_done *done, void *context);
// The same at one endpoint, whatever the state of the others.
int etcd_call_at(struct etcd *etcd, unsigned endpoint, const char *method, json_t *request,
                 uint64_t timeout_ns, etcd_done *done, void *context);
// Sends a request whose answer is a stream of JSON objects. done() gets each of them as an answer,
// and at the end another outcome. Returns NULL without memory.
struct etcd_call *etcd_stream(struct etcd *etcd, const char *method, json_t *request,
                              etcd_done *done, void *context);
// Ends a stream without calling done() again.
void etcd_cancel(struct etcd_call *call);
// Uses the next endpoint for further calls, because this one seems to be cut off.
void etcd_leave_endpoint(struct etcd *etcd);

// Numbers are strings in etcd's JSON, and those with the value 0 are left out.
uint64_t etcd_number(const json_t *object, const char *name);
