// TLS for all connections of ferry: version 1.3, with certificates on both sides, each signed by
// the CA that the other side trusts. This module has the credentials, the sessions, the steps of
// the handshake and the texts of failures.
//
// Three transports carry the data. They differ in who waits for the socket:
//   base/tls/tls_stream.c   the calling thread. Use this one wherever a thread may block.
//   cluster/store/net/tls.c         ferryd's event loop, which must not block: GnuTLS works in
//   memory. migrate/channel_tls.c   a migration's threads. It collects records, because
//   tls_stream.c makes
//                           a system call for each 16 KiB, and a migration sends gigabytes.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/tls/gnutls_library.h"

struct tls_credentials; // a certificate with its key, and the CA to trust

// A file for the credentials. If `fd` is >= 0, it is read from its start, and still belongs to the
// caller. Otherwise the file `name` is opened. Messages contain `name`.
struct tls_source {
    const char *name;
    int fd;
};
static inline struct tls_source tls_source(const char *path)
{
    return (struct tls_source){.name = path, .fd = -1};
}

// Loads PEM files. The certificate may be followed by its chain. The key must not be encrypted.
// With a CA that has no name, no peer's certificate is trusted.
// Returns 0, -ENOSYS if the host has no GnuTLS, or another -errno; with a message that names the
// file.
int tls_credentials_load(struct tls_credentials **out, struct tls_source certificate,
                         struct tls_source key, struct tls_source ca, struct error *err);
// The same without the key: `signer` signs the handshakes (base/tls/tls_signer.h). On success the
// credentials own it.
int tls_credentials_load_signed(struct tls_credentials **out, struct tls_source certificate,
                                int signer, struct tls_source ca, struct error *err);
// Closes the socket to the signer. No new session can be opened afterwards. Open sessions continue.
void tls_credentials_end_signing(struct tls_credentials *credentials);
// Ends signing after that many seconds, whatever this process does in the meantime.
void tls_credentials_end_signing_soon(struct tls_credentials *credentials, unsigned seconds);
// Signs with the key of credentials that have one. Returns 0 or an error code of GnuTLS.
int tls_credentials_sign(const struct tls_credentials *credentials, bool is_hash,
                         gnutls_sign_algorithm_t algorithm, const gnutls_datum_t *data,
                         gnutls_datum_t *signature);
// Answers GnuTLS's question `flags` (gnutls_privkey_info_func) about a key in another process.
int tls_describe_key(int algorithm, unsigned bits, unsigned flags);
// Describes why a handshake or a record failed. `code` is an error code of GnuTLS.
enum { TLS_FAILURE_SIZE = 224 };
void tls_describe_failure(gnutls_session_t session, int code, char text[TLS_FAILURE_SIZE]);
// Computes the SHA-256 of the first certificate (in DER form) in a CA file, by which users can
// identify a CA.
enum { TLS_FINGERPRINT_BYTES = 32 };
int tls_ca_fingerprint(struct tls_source ca, uint8_t fingerprint[TLS_FINGERPRINT_BYTES],
                       struct error *err);
// Frees the credentials. All of their sessions must be closed. NULL is allowed.
void tls_credentials_free(struct tls_credentials *credentials);

// Each client's session sends this as the server's name (SNI). ferryd signs no handshake with this
// name for its web server, which therefore can't pose as the host (docs/internals/front.md).
#define TLS_OWN_CLIENT "cluster.ferry.invalid"

// Creates a session that is ready for a transport and a handshake. The caller ends it with
// gnutls_deinit(). `flags` are GnuTLS's, in addition to server or client. The handshake fails if
// the peer has no certificate of the CA. It also fails if the peer's extended key usage contains
// client authentication, but not server authentication, because such a certificate does not
// identify a host. With `peer_name`, the certificate must also be for that DNS name or address; the
// string must outlive the session. Returns 0, or -errno and sets *session to NULL.
int tls_session_open(gnutls_session_t *session, const struct tls_credentials *credentials,
                     bool server, unsigned flags, const char *peer_name);

// Continues the handshake. Returns 0 when it is complete, or -EAGAIN if a transport that doesn't
// block must become ready first. Otherwise returns -EPROTO, with GnuTLS's reason in *code, after it
// has sent an alert to the other side. The caller transmits the alert if the transport has a
// buffer.
int tls_handshake_continue(gnutls_session_t session, int *code);

// ---- owners of certificates ----

// For a server's session: also accepts certificates that are for clients only.
void tls_session_admit_clients(gnutls_session_t session);

enum { TLS_NAME_SIZE = 65 };
// What a certificate says about its owner.
struct tls_subject {
    bool client;              // valid only for clients
    char name[TLS_NAME_SIZE]; // its common name
    char id[TLS_NAME_SIZE];   // serialNumber of the subject, not of the certificate; "" if missing
    char unit[TLS_NAME_SIZE]; // organizational unit; "" if missing
    int64_t begins, ends;     // seconds since 1970
    char digest[TLS_NAME_SIZE]; // SHA-256 of the whole certificate, 64 hexadecimal digits
};
// Reads the peer's certificate after the handshake. Returns false if the peer sent none.
bool tls_session_subject(gnutls_session_t session, struct tls_subject *subject);
// Identifies one certificate by "sha256:" and its digest, or all certificates of a host by "id:"
// and its ID.
bool tls_subject_is(const struct tls_subject *subject, const char *text);
// Writes such a text, or "" if the certificate has no ID.
void tls_subject_describe(const struct tls_subject *subject, bool by_id, char *text, size_t size);
bool tls_subject_text_is_valid(const char *text);
// Reads the first certificate of a file. Returns 0 or -errno with a message.
int tls_file_subject(struct tls_source certificate, struct tls_subject *subject, struct error *err);

// ---- the protocol inside TLS ----

// Sets the protocol names (ALPN) before the handshake, in the order of preference. A client offers
// them. A server selects one of its own names, or none if the client offered none of them. Returns
// 0 or -errno.
int tls_session_offer(gnutls_session_t session, const char *const *names, unsigned count);
// Whether the handshake has selected this protocol.
bool tls_session_speaks(gnutls_session_t session, const char *name);

// ---- peers without a certificate ----

// Creates credentials for a client that has no certificate yet. They trust no CA except the one
// that tls_session_pin() sets.
int tls_credentials_none(struct tls_credentials **out, struct error *err);
// For a client's session with such credentials: the peer must send a CA certificate with this
// SHA-256, and its own certificate must be signed by that CA. `fingerprint` must outlive the
// session.
void tls_session_pin(gnutls_session_t session, const uint8_t fingerprint[TLS_FINGERPRINT_BYTES]);
// For a server's session: also accepts clients without a certificate, and clients whose certificate
// is for clients only. Certificates of another CA are still refused.
void tls_session_admit_unauthenticated(gnutls_session_t session);
// Whether the peer sent no certificate. Call it after the handshake.
bool tls_session_is_unauthenticated(gnutls_session_t session);
