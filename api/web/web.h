// The web server: the cluster's API over HTTPS, and the files of the web page.
// docs/reference/cluster-api.md has the rules for clients.
//
// Threads: one thread of libmicrohttpd transfers all data, so that thousands of clients can stay
// connected. Everyone can keep it busy, so it has a lower priority than the threads that keep
// leases. A few workers authenticate requests and run the methods, which may wait for the store. A
// guard enforces the limits of time. None of this runs in ferryd's main loop.
#pragma once

#include <uv.h>

#include "api/metrics/metrics.h"
#include "base/error.h"
#include "base/tls/tls.h"

struct web;

struct web_options {
    const char *address; // HOST:PORT
    // Serves only GET /metrics, over plain HTTP and to everyone. Of the other options, this uses
    // `address` and `metrics`.
    bool only_metrics;
    const char *certificate, *key; // PEM files, which are read again when they change
    const char *ca; // signs the certificates of clients; NULL: clients can only use tokens
    struct api *api;
    struct metrics *metrics;
    // Returns why a certificate isn't valid any more, or NULL if it is. Called in the loop.
    const char *(*fault)(void *context, const struct tls_subject *subject);
    void *context;
};

// Checks what needs no cluster: the address, and the files if they are given.
int web_check(const struct web_options *options, struct error *err);
// Starts the server. The strings of `options` must outlive it. Call it on the loop's thread.
int web_start(struct web **web, const struct web_options *options, uv_loop_t *loop,
              struct error *err);
// Ends all connections and threads, which takes a moment. The loop must run meanwhile, so another
// thread has to call this. NULL is allowed.
void web_stop(struct web *web);
// Frees the stopped server on the loop's thread. NULL is allowed.
void web_free(struct web *web);
