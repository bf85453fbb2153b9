// The certificates that a cluster creates for itself: its CA, the keys and requests of hosts, and
// the certificates that the CA signs. All texts are PEM in newly allocated memory; free them with
// free().
//
// Keys are P-256. A host's certificate is followed by the CA's. A host that joins with a token
// knows only the fingerprint of the CA, so it must see the CA's certificate in the handshake.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

enum {
    CERTIFICATE_CA_YEARS = 10,
    CERTIFICATE_TEXT_MAX = 16384,
    // Certificates become valid this many seconds before their creation. A certificate may be
    // created while a clock is ahead. It must still be valid when that clock is correct again, and
    // on hosts whose clocks were correct.
    CERTIFICATE_CLOCKS_OFF = 365 * 24 * 3600,
};

struct certificate_pair {
    char *certificate; // or a certificate request
    char *key;
};

// The owner of a certificate. A host's certificate is valid for both ends of a connection, a
// client's only for the end that connects.
struct certificate_subject {
    bool client;
    const char *name; // of a host, or any name for a client
    const char *id;   // the subject's serial number, by which the certificate can be revoked
    const char *unit; // NULL: none
    uint64_t seconds; // period of validity
};

// Creates a CA. `cluster` becomes part of its name, for users to read. Returns 0, or an error and
// its message.
int certificate_make_ca(const char *cluster, struct certificate_pair *ca, struct error *err);
// Creates a new key and the request for its certificate.
int certificate_make_request(const char *host, struct certificate_pair *request, struct error *err);
// Signs a certificate for `subject` with the key in the request. Ignores all other data in the
// request. Returns -EBADMSG if the request is invalid or not signed with its own key.
int certificate_sign(const struct certificate_pair *ca, const char *request,
                     const struct certificate_subject *subject, char **certificate,
                     struct error *err);
// Creates a certificate request for the key in this file. Returns 0, or an error and its message.
int certificate_request_for(const char *key_path, const char *name, char **request,
                            struct error *err);
// Returns whether `key` (PEM) belongs to the certificate in this file.
bool certificate_key_is_of(const char *certificate_path, const char *key);
// Returns whether a host's certificate should be renewed. `begins` and `ends` are its dates in
// seconds of the wall clock. It should be if a third or less of its period is left, or if it was
// created by a host whose clock was ahead.
bool certificate_is_due(int64_t begins, int64_t ends);
// Returns whether `certificate` (PEM) is signed by the CA in one file, and belongs to the key in
// the other.
bool certificate_is_for(const char *ca_path, const char *certificate, const char *key_path);
void certificate_pair_free(struct certificate_pair *pair);
