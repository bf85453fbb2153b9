// The options with which ferry-machine waits for a machine from another host
// (programs/ferry-machine/receiver.h).
#pragma once

#include "host/machines/start_request.h"
#include "migrate/protocol.h"

struct receiver {
    const char *listen; // tcp://ADDRESS:PORT or tls://ADDRESS:PORT
    const char *token;  // the token that the source must send; "auto": generate; NULL: none
    bool insecure;      // neither token nor TLS are needed
    const char *tls_certificate, *tls_key, *tls_ca; // files, with tls://
    // The directory for disks that only the source has; "off": no disks are accepted; NULL: the
    // default.
    const char *new_disks;
    uint64_t new_disks_size;  // maximum total size per machine; 0: no limit
    uint64_t snapshots_size;  // in a cluster: bytes that snapshots may store; 0: no limit
    bool allow_images;        // new disks may reuse this host's images and old copies
    uint32_t creatable_files; // one bit for each file (machine_image_fd()) to copy if it's missing
    uint32_t unshared_files;  // and for each one that isn't in a shared pool
    uint32_t guarded_files;   // and for each disk's file that is in no pool, or can't be created
    bool needs_variables;     // the UEFI variable store must be the source's very file
    const json_t *login;      // how ferry logs in to the machine (login_export()); NULL: unknown
    const char *image_name;   // as in struct incoming_files
    const char *tls_peer;     // the certificate that the source must have; NULL: any
    bool keep, detach, stdio; // the options of `ferry receive`
    bool is_for_peer;         // with `stdio`: the request comes from a host that has no login here
                              // As in struct incoming_files.
    const json_t *removed_snapshots;
    bool has_migrate_options; // the grants come from the options of `ferry migrate`
    struct start_request request;
    // Set by receiver_open(). `params` has the token, and the address with the port that was
    // chosen.
    struct migration_target_params params;
    int listen_fd;
};
