// Waits for a machine that another host sends, and becomes it.
#pragma once

#include "host/process/start_request.h"
#include "migrate/protocol.h"

struct receiver {
    const char *listen; // tcp://ADDRESS:PORT or tls://ADDRESS:PORT
    const char *token;  // what the source must send; "auto" makes one; NULL: none
    bool insecure;      // neither token nor TLS are needed
    const char *tls_certificate, *tls_key, *tls_ca; // files, with tls://
    const char *new_disks; // the directory for disks that only the source has; "off": it may bring
                           // none; NULL: the default
    uint64_t new_disks_size;  // of all of a machine's, at most; 0: no limit
    bool allow_images;        // new disks may begin with what this host has
    const json_t *login;      // how ferry logs in to the machine (login_export()); NULL: unknown
    const char *tls_peer;     // the certificate that the source must have; NULL: any
    bool keep, detach, stdio; // the options of `ferry receive`
    struct start_request request;
    // Set by receiver_open(). `params` has the token, and the address with the port that was
    // chosen.
    struct migration_target_params params;
    int listen_fd;
};

// Listens. Returns STATUS_OK, or another exit status with a message.
int receiver_open(struct receiver *receiver, struct error *err);
// Waits for a source, and becomes its machine. Returns the exit status.
int receiver_run(struct receiver *receiver, struct error *err);
// Becomes the machine of a source that has connected already (migrate/acceptor.h). Call it in a
// process that a receiver has forked. Returns the exit status.
int receiver_take(struct receiver *receiver, const struct channel *control,
                  const struct migrate_hello *hello, struct error *err);
