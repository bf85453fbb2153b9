// ferryd's side of the web port and of the port for metrics. It keeps a front process
// (cluster/api/web/) running for the port, and treats that process's requests as untrusted.
// docs/internals/front.md has the design.
//
// Threads: a supervisor, and one thread for each channel. Nothing runs in ferryd's main loop.
#pragma once

#include "base/error.h"
#include "cluster/api/metrics/metrics.h"

struct front;

struct front_options {
    const char *address; // HOST:PORT
    // Serves only GET /metrics, over plain HTTP and to everyone. Of the other options, this uses
    // `address` and `metrics`.
    bool only_metrics;
    const char *certificate, *key;     // PEM files, which are read again when they change
    const char *host_certificate, *ca; // PEM files; NULL if the cluster has no certificates
    struct api *api;
    struct metrics *metrics;
};

// Checks the options that don't depend on a cluster: the address, and the certificate and key if
// they are given.
int front_check(const struct front_options *options, struct error *err);
// Opens the port. The strings of `options` must outlive *front. Returns 0, or -errno with a
// message.
int front_start(struct front **front, const struct front_options *options, struct error *err);
// Terminates the process, waits for its requests, and frees everything. The requests need ferryd's
// loop, so another thread has to call this. NULL is allowed.
void front_stop(struct front *front);
