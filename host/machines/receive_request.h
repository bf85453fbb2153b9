// How ferry-machine is to wait for a machine from another host (ferry-machine/receiver.h).
#pragma once

#include "host/machines/start_request.h"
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
    // As in struct arrival.
    const json_t *removed_snapshots;
    bool has_migrate_options; // the grants come from the options of `ferry migrate`
    struct start_request request;
    // Set by receiver_open(). `params` has the token, and the address with the port that was
    // chosen.
    struct migration_target_params params;
    int listen_fd;
};
