// The console, the logs or the control socket of a machine on another host. This host's ferryd
// connects to that host, or the command connects directly with a client certificate.
#pragma once

#include <jansson.h>
#include <pthread.h>

#include "programs/ferry/cluster/cluster_access.h"

struct vm_stream {
    int fd; // output and input of the machine; the caller closes it before vm_stream_close()
    struct cluster_access access;
    struct tls_stream *tls; // NULL if ferryd has the connection
    int inner;              // the thread copies bytes between this and `tls`
    pthread_t thread;
};

// `machine` is the result of "vm.show". `question` has "what" and its options, as
// docs/reference/cluster-api.md describes them. Takes ownership of `question`.
int vm_stream_open(struct vm_stream *stream, const struct common_options *common,
                   const json_t *machine, json_t *question, struct error *err);
void vm_stream_close(struct vm_stream *stream);
