#include "base/tls/tls.h"

#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/text/hex.h"
#include "base/text/utc.h"
#include "base/tls/tls_signer.h"

enum {
    PEM_LIMIT = 1 << 20, // larger than any chain of certificates
    CHAIN_LIMIT = 16,
};

struct tls_credentials {
    gnutls_certificate_credentials_t certificates;
    gnutls_priority_t priority;
    // For a key in another process: the socket to its signer (-1 after it was closed), and the type
    // of the key.
    bool is_signed;
    int signer;
    int key_algorithm;
    unsigned key_bits;
};

// Reads the whole file into new memory. Returns 0 or -errno with a message.
static int read_source(const struct tls_source *source, const char *what, gnutls_datum_t *out,
                       struct error *err)
{
    int fd = source->fd >= 0 ? source->fd : open(source->name, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open TLS %s '%s'", what, source->name);
    lseek(fd, 0, SEEK_SET); // fails for a pipe, which is read from its current position
    uint8_t *bytes = malloc(PEM_LIMIT);
    size_t length = 0;
    ssize_t n = bytes ? 1 : -1;
    while (n > 0 && length < PEM_LIMIT) {
        n = read(fd, bytes + length, PEM_LIMIT - length);
        if (n > 0)
            length += (size_t)n;
    }
    int r = 0;
    if (!bytes || n < 0)
        r = error_set_errno(err, bytes ? errno : ENOMEM, "cannot read TLS %s '%s'", what,
                            source->name);
    else if (length == PEM_LIMIT)
        r = error_set(err, EINVAL, "TLS %s '%s' is too large", what, source->name);
    if (fd != source->fd)
        close(fd);
    if (r < 0) {
        free(bytes);
        return r;
    }
    *out = (gnutls_datum_t){bytes, (unsigned)length};
    return 0;
}

static void tls_forget(gnutls_datum_t *datum)
{
    if (datum->data)
        explicit_bzero(datum->data, datum->size); // one of the files is a key
    free(datum->data);
}

static int use_ca(struct tls_credentials *c, const struct tls_source *ca, struct error *err)
{
    gnutls_datum_t pem = {0};
    int r = read_source(ca, "CA file", &pem, err);
    if (r < 0)
        return r;
    int code = gnutls_certificate_set_x509_trust_mem(c->certificates, &pem, GNUTLS_X509_FMT_PEM);
    tls_forget(&pem);
    if (code > 0)
        return 0;
    return error_set(err, EINVAL, "cannot load TLS CA file '%s': %s", ca->name,
                     code ? gnutls_strerror(code) : "no certificates found");
}

static int use_key(struct tls_credentials *c, const struct tls_source *certificate,
                   const struct tls_source *key, struct error *err)
{
    gnutls_datum_t pem = {0}, key_pem = {0};
    int code = 0, r = read_source(certificate, "certificate", &pem, err);
    if (r == 0)
        r = read_source(key, "key", &key_pem, err);
    if (r == 0)
        code = gnutls_certificate_set_x509_key_mem(c->certificates, &pem, &key_pem,
                                                   GNUTLS_X509_FMT_PEM);
    tls_forget(&pem);
    tls_forget(&key_pem);
    return code < 0 ? error_set(err, EINVAL, "cannot load TLS certificate '%s' with key '%s': %s",
                                certificate->name, key->name, gnutls_strerror(code))
                    : r;
}

// ---- keys in another process ----

static int sign_hash_there(gnutls_privkey_t key, gnutls_sign_algorithm_t algorithm, void *opaque,
                           unsigned flags, const gnutls_datum_t *hash, gnutls_datum_t *signature)
{
    const struct tls_credentials *c = opaque;
    return tls_signer_sign(c->signer, true, algorithm, hash, signature);
}

// For algorithms that sign the data instead of a hash (Ed25519).
static int sign_data_there(gnutls_privkey_t key, gnutls_sign_algorithm_t algorithm, void *opaque,
                           unsigned flags, const gnutls_datum_t *data, gnutls_datum_t *signature)
{
    const struct tls_credentials *c = opaque;
    return tls_signer_sign(c->signer, false, algorithm, data, signature);
}

int tls_describe_key(int algorithm, unsigned bits, unsigned flags)
{
    if (flags & GNUTLS_PRIVKEY_INFO_PK_ALGO)
        return algorithm;
    if (flags & GNUTLS_PRIVKEY_INFO_PK_ALGO_BITS)
        return (int)bits;
    if (flags & GNUTLS_PRIVKEY_INFO_HAVE_SIGN_ALGO)
        return gnutls_sign_supports_pk_algorithm(GNUTLS_FLAGS_TO_SIGN_ALGO(flags),
                                                 (gnutls_pk_algorithm_t)algorithm) != 0;
    return flags & GNUTLS_PRIVKEY_INFO_SIGN_ALGO ? 0 : -1;
}

static int describe_key(gnutls_privkey_t key, unsigned flags, void *opaque)
{
    const struct tls_credentials *c = opaque;
    return tls_describe_key(c->key_algorithm, c->key_bits, flags);
}

static int use_signer(struct tls_credentials *c, const struct tls_source *certificate,
                      struct error *err)
{
    gnutls_datum_t pem = {0};
    gnutls_pcert_st chain[CHAIN_LIMIT];
    unsigned count = CHAIN_LIMIT;
    gnutls_privkey_t key = NULL;
    int r = read_source(certificate, "certificate", &pem, err);
    if (r < 0)
        return r;
    int code = gnutls_pcert_list_import_x509_raw(chain, &count, &pem, GNUTLS_X509_FMT_PEM, 0);
    tls_forget(&pem);
    if (code < 0)
        count = 0;
    if (code >= 0)
        code = c->key_algorithm = gnutls_pubkey_get_pk_algorithm(chain[0].pubkey, &c->key_bits);
    if (code >= 0)
        code = gnutls_privkey_init(&key);
    if (code >= 0)
        code = gnutls_privkey_import_ext4(key, c, sign_data_there, sign_hash_there, NULL, NULL,
                                          describe_key, 0);
    if (code >= 0) {
        // The signer has already checked that the key matches the certificate.
        gnutls_certificate_set_flags(c->certificates, GNUTLS_CERTIFICATE_SKIP_KEY_CERT_MATCH);
        code = gnutls_certificate_set_key(c->certificates, NULL, 0, chain, (int)count, key);
    }
    if (code >= 0)
        return 0; // the credentials now own the chain and the key
    for (unsigned i = 0; i < count; i++)
        gnutls_pcert_deinit(&chain[i]);
    if (key)
        gnutls_privkey_deinit(key);
    return error_set(err, EINVAL, "cannot load TLS certificate '%s': %s", certificate->name,
                     gnutls_strerror(code));
}

int tls_credentials_sign(const struct tls_credentials *c, bool is_hash,
                         gnutls_sign_algorithm_t algorithm, const gnutls_datum_t *data,
                         gnutls_datum_t *signature)
{
    gnutls_x509_privkey_t key = NULL;
    gnutls_privkey_t signing = NULL;
    int code = gnutls_certificate_get_x509_key(c->certificates, 0, &key);
    if (code >= 0)
        code = gnutls_privkey_init(&signing);
    if (code >= 0)
        code = gnutls_privkey_import_x509(signing, key, 0);
    if (code >= 0)
        code = is_hash ? gnutls_privkey_sign_hash2(signing, algorithm, 0, data, signature)
                       : gnutls_privkey_sign_data2(signing, algorithm, 0, data, signature);
    if (signing)
        gnutls_privkey_deinit(signing);
    if (key)
        gnutls_x509_privkey_deinit(key);
    return code < 0 ? code : 0;
}

void tls_credentials_end_signing_soon(struct tls_credentials *c, unsigned seconds)
{
    if (c->is_signed && c->signer >= 0)
        tls_signer_end_soon(c->signer, seconds);
}

void tls_credentials_end_signing(struct tls_credentials *c)
{
    if (c->is_signed && c->signer >= 0)
        close(c->signer);
    c->signer = -1;
}

int tls_credentials_none(struct tls_credentials **out, struct error *err)
{
    int r = gnutls_library_load(err);
    if (r < 0)
        return r;
    struct tls_credentials *c = calloc(1, sizeof(*c));
    if (!c || gnutls_certificate_allocate_credentials(&c->certificates) < 0) {
        free(c);
        return error_set(err, ENOMEM, "out of memory");
    }
    // 128 bits of security. That admits the usual keys: P-256, and RSA from 2048 bits.
    if (gnutls_priority_init(&c->priority, "SECURE128:-VERS-ALL:+VERS-TLS1.3:%PROFILE_MEDIUM",
                             NULL) < 0) {
        tls_credentials_free(c);
        return error_set(err, ENOSYS, "the installed GnuTLS doesn't support TLS 1.3");
    }
    *out = c;
    return 0;
}

int tls_credentials_load(struct tls_credentials **out, struct tls_source certificate,
                         struct tls_source key, struct tls_source ca, struct error *err)
{
    struct tls_credentials *c;
    int r = tls_credentials_none(&c, err);
    if (r < 0)
        return r;
    r = ca.name ? use_ca(c, &ca, err) : 0;
    if (r == 0)
        r = use_key(c, &certificate, &key, err);
    if (r < 0)
        tls_credentials_free(c);
    else
        *out = c;
    return r;
}

int tls_credentials_load_signed(struct tls_credentials **out, struct tls_source certificate,
                                int signer, struct tls_source ca, struct error *err)
{
    struct tls_credentials *c;
    int r = tls_credentials_none(&c, err);
    if (r < 0)
        return r;
    r = use_ca(c, &ca, err);
    if (r == 0)
        r = use_signer(c, &certificate, err);
    if (r < 0) {
        tls_credentials_free(c);
        return r;
    }
    c->is_signed = true;
    c->signer = signer;
    *out = c;
    return 0;
}

// The purpose that a certificate must have. A certificate without a list of purposes is valid for
// all.
static gnutls_typed_vdata_st of_host[] = {
    {.type = GNUTLS_DT_KEY_PURPOSE_OID, .data = (unsigned char *)GNUTLS_KP_TLS_WWW_SERVER}};
static gnutls_typed_vdata_st of_client[] = {
    {.type = GNUTLS_DT_KEY_PURPOSE_OID, .data = (unsigned char *)GNUTLS_KP_TLS_WWW_CLIENT}};

int tls_ca_fingerprint(struct tls_source ca, uint8_t fingerprint[TLS_FINGERPRINT_BYTES],
                       struct error *err)
{
    gnutls_datum_t pem = {0}, der = {0};
    size_t size = 0, digest = TLS_FINGERPRINT_BYTES;
    int r = gnutls_library_load(err);
    if (r == 0)
        r = read_source(&ca, "CA file", &pem, err);
    if (r < 0)
        return r;
    // The binary form is never longer than the text.
    size = pem.size;
    der.data = malloc(size ? size : 1);
    int code = der.data ? gnutls_pem_base64_decode("CERTIFICATE", &pem, der.data, &size)
                        : GNUTLS_E_MEMORY_ERROR;
    der.size = (unsigned)size;
    if (code >= 0)
        code = gnutls_fingerprint(GNUTLS_DIG_SHA256, &der, fingerprint, &digest);
    free(der.data);
    tls_forget(&pem);
    return code < 0 ? error_set(err, EINVAL, "cannot load TLS CA file '%s': %s", ca.name,
                                gnutls_strerror(code))
                    : 0;
}

void tls_credentials_free(struct tls_credentials *c)
{
    if (!c)
        return;
    tls_credentials_end_signing(c);
    if (c->priority)
        gnutls_priority_deinit(c->priority);
    gnutls_certificate_free_credentials(c->certificates);
    free(c);
}

int tls_session_open(gnutls_session_t *session, const struct tls_credentials *c, bool server,
                     unsigned flags, const char *peer_name)
{
    if (gnutls_init(session, (server ? GNUTLS_SERVER : GNUTLS_CLIENT) | flags) < 0) {
        *session = NULL;
        return -ENOMEM;
    }
    if (gnutls_priority_set(*session, c->priority) < 0 ||
        gnutls_credentials_set(*session, GNUTLS_CRD_CERTIFICATE, c->certificates) < 0 ||
        (!server && gnutls_server_name_set(*session, GNUTLS_NAME_DNS, TLS_OWN_CLIENT,
                                           strlen(TLS_OWN_CLIENT)) < 0)) {
        gnutls_deinit(*session);
        *session = NULL;
        return -EINVAL;
    }
    if (server)
        gnutls_certificate_server_set_request(*session, GNUTLS_CERT_REQUIRE);
    // The name check also covers the purpose, because certificates for clients only contain
    // no host name that would match.
    if (peer_name)
        gnutls_session_set_verify_cert(*session, peer_name, 0);
    else
        gnutls_session_set_verify_cert2(*session, of_host, 1, 0);
    return 0;
}

// ---- owners of certificates ----

void tls_session_admit_clients(gnutls_session_t session)
{
    gnutls_session_set_verify_cert2(session, of_client, 1, 0);
}

static void tls_take_name(gnutls_x509_crt_t certificate, const char *oid, char text[TLS_NAME_SIZE])
{
    size_t size = TLS_NAME_SIZE;
    if (gnutls_x509_crt_get_dn_by_oid(certificate, oid, 0, 0, text, &size) < 0)
        text[0] = 0;
    text[TLS_NAME_SIZE - 1] = 0;
}

// Whether the certificate is valid for a server, by the same rule as in GnuTLS: it has no list of
// purposes, or the list contains this purpose or "any".
static bool may_serve(gnutls_x509_crt_t certificate)
{
    char oid[64];
    for (unsigned i = 0;; i++) {
        size_t size = sizeof(oid);
        int code = gnutls_x509_crt_get_key_purpose_oid(certificate, i, oid, &size, NULL);
        if (code == GNUTLS_E_REQUESTED_DATA_NOT_AVAILABLE)
            return i == 0;
        if (code == GNUTLS_E_SHORT_MEMORY_BUFFER)
            continue;
        if (code < 0)
            return false;
        if (strcmp(oid, GNUTLS_KP_TLS_WWW_SERVER) == 0 || strcmp(oid, GNUTLS_KP_ANY) == 0)
            return true;
    }
}

static bool take_digest(gnutls_x509_crt_t certificate, char text[TLS_NAME_SIZE])
{
    uint8_t digest[TLS_FINGERPRINT_BYTES];
    size_t size = sizeof(digest);
    if (gnutls_x509_crt_get_fingerprint(certificate, GNUTLS_DIG_SHA256, digest, &size) < 0)
        return false;
    hex_format(digest, sizeof(digest), text);
    return true;
}

static bool take_subject(const gnutls_datum_t *bytes, gnutls_x509_crt_fmt_t format,
                         struct tls_subject *subject)
{
    gnutls_x509_crt_t certificate;
    *subject = (struct tls_subject){.client = true};
    if (gnutls_x509_crt_init(&certificate) < 0)
        return false;
    bool good = gnutls_x509_crt_import(certificate, bytes, format) >= 0;
    if (good) {
        subject->client = !may_serve(certificate);
        tls_take_name(certificate, GNUTLS_OID_X520_COMMON_NAME, subject->name);
        tls_take_name(certificate, "2.5.4.5", subject->id); // serialNumber (RFC 4519)
        tls_take_name(certificate, GNUTLS_OID_X520_ORGANIZATIONAL_UNIT_NAME, subject->unit);
        subject->begins = gnutls_x509_crt_get_activation_time(certificate);
        subject->ends = gnutls_x509_crt_get_expiration_time(certificate);
        good = take_digest(certificate, subject->digest);
    }
    gnutls_x509_crt_deinit(certificate);
    return good;
}

bool tls_session_subject(gnutls_session_t session, struct tls_subject *subject)
{
    unsigned count = 0;
    const gnutls_datum_t *list = gnutls_certificate_get_peers(session, &count);
    *subject = (struct tls_subject){.client = true};
    return list && count && take_subject(&list[0], GNUTLS_X509_FMT_DER, subject);
}

// ---- reasons of failures ----

// Names the certificate's dates and the current time. Either clock may be wrong: this one, or the
// one of the host that made the certificate.
static void describe_times(gnutls_session_t session, char text[TLS_FAILURE_SIZE])
{
    enum { DATE_SIZE = 32 };
    unsigned count = 0;
    const gnutls_datum_t *list = gnutls_certificate_get_peers(session, &count);
    time_t now = time(NULL);
    struct tls_subject subject;
    for (unsigned i = 0; list && i < count; i++) { // the expired one may be the CA's certificate
        if (!take_subject(&list[i], GNUTLS_X509_FMT_DER, &subject) ||
            (now >= subject.begins && now <= subject.ends))
            continue;
        const time_t times[3] = {(time_t)subject.begins, (time_t)subject.ends, now};
        char dates[3][DATE_SIZE];
        for (int k = 0; k < 3; k++)
            utc_format((uint64_t)times[k], k < 2 ? "%Y-%m-%d" : "%Y-%m-%d %H:%M", dates[k],
                       DATE_SIZE);
        snprintf(text, TLS_FAILURE_SIZE,
                 "is valid from %s to %s, but the current time is %s UTC. Check the clocks on "
                 "both hosts",
                 dates[0], dates[1], dates[2]);
        return;
    }
}

static const char *certificate_fault(gnutls_session_t session, unsigned status,
                                     char times[TLS_FAILURE_SIZE])
{
    if (status & GNUTLS_CERT_UNEXPECTED_OWNER)
        return "doesn't match --tls-name";
    if (status & GNUTLS_CERT_SIGNER_NOT_FOUND)
        return "was signed by an untrusted CA";
    if (status & (GNUTLS_CERT_EXPIRED | GNUTLS_CERT_NOT_ACTIVATED)) {
        snprintf(times, TLS_FAILURE_SIZE, "has expired or isn't valid yet");
        describe_times(session, times);
        return times;
    }
    if (status & GNUTLS_CERT_INSECURE_ALGORITHM)
        return "has a key or signature that is too weak";
    if (status & GNUTLS_CERT_PURPOSE_MISMATCH) // last: also set if clients are admitted
        return "is a client certificate, but a host certificate was expected";
    return "failed verification";
}

void tls_describe_failure(gnutls_session_t session, int code, char text[TLS_FAILURE_SIZE])
{
    char times[TLS_FAILURE_SIZE];
    unsigned status;
    if (code == GNUTLS_E_CERTIFICATE_VERIFICATION_ERROR) {
        status = gnutls_session_get_verify_cert_status(session);
        if (status == (unsigned)-1) // a verify function of this file has checked the certificate
            gnutls_certificate_verify_peers(session, of_host, 1, &status);
        snprintf(text, TLS_FAILURE_SIZE, "the remote TLS certificate %.170s",
                 certificate_fault(session, status, times));
    } else if (code == GNUTLS_E_PREMATURE_TERMINATION)
        snprintf(text, TLS_FAILURE_SIZE, "the peer closed the TLS connection unexpectedly");
    else if (code == GNUTLS_E_FATAL_ALERT_RECEIVED)
        snprintf(text, TLS_FAILURE_SIZE, "the remote host rejected the TLS connection (alert: %s)",
                 gnutls_alert_get_name(gnutls_alert_get(session)));
    else
        snprintf(text, TLS_FAILURE_SIZE, "TLS error (%s)", gnutls_strerror(code));
}

int tls_handshake_continue(gnutls_session_t session, int *code)
{
    do
        *code = gnutls_handshake(session);
    while (*code == GNUTLS_E_WARNING_ALERT_RECEIVED || *code == GNUTLS_E_INTERRUPTED);
    if (*code == GNUTLS_E_SUCCESS)
        return 0;
    if (*code == GNUTLS_E_AGAIN)
        return -EAGAIN;
    // Without an alert, the other side wouldn't learn why it was refused.
    gnutls_alert_send_appropriate(session, *code);
    return -EPROTO;
}

bool tls_subject_text_is_valid(const char *text)
{
    if (strncmp(text, "id:", 3) == 0)
        return text[3] && strlen(text + 3) < TLS_NAME_SIZE;
    return strncmp(text, "sha256:", 7) == 0 && strlen(text + 7) == 2 * TLS_FINGERPRINT_BYTES &&
           strspn(text + 7, HEX_DIGITS) == 2 * TLS_FINGERPRINT_BYTES;
}

bool tls_subject_is(const struct tls_subject *subject, const char *text)
{
    if (!tls_subject_text_is_valid(text))
        return false;
    return text[0] == 'i' ? strcmp(subject->id, text + 3) == 0
                          : strcmp(subject->digest, text + 7) == 0;
}

void tls_subject_describe(const struct tls_subject *subject, bool by_id, char *text, size_t size)
{
    const char *value = by_id ? subject->id : subject->digest;
    const char *prefix = by_id ? "id:" : "sha256:";
    snprintf(text, size, "%s%s", value[0] ? prefix : "", value);
}

int tls_file_subject(struct tls_source certificate, struct tls_subject *subject, struct error *err)
{
    gnutls_datum_t pem = {0};
    int r = gnutls_library_load(err);
    if (r == 0)
        r = read_source(&certificate, "certificate", &pem, err);
    if (r < 0)
        return r;
    bool good = take_subject(&pem, GNUTLS_X509_FMT_PEM, subject);
    tls_forget(&pem);
    return good ? 0 : error_set(err, EINVAL, "cannot read TLS certificate '%s'", certificate.name);
}

// ---- the protocol inside TLS ----

int tls_session_offer(gnutls_session_t session, const char *const *names, unsigned count)
{
    enum { MOST = 4 };
    gnutls_datum_t list[MOST];
    if (count > MOST)
        return -EINVAL;
    for (unsigned i = 0; i < count; i++)
        list[i] =
            (gnutls_datum_t){(unsigned char *)(uintptr_t)names[i], (unsigned)strlen(names[i])};
    return gnutls_alpn_set_protocols(session, list, count, 0) < 0 ? -ENOMEM : 0;
}

bool tls_session_speaks(gnutls_session_t session, const char *name)
{
    gnutls_datum_t selected = {0};
    return gnutls_alpn_get_selected_protocol(session, &selected) >= 0 &&
           selected.size == strlen(name) && memcmp(selected.data, name, selected.size) == 0;
}

// ---- peers without a certificate ----

static int verify_peer(gnutls_session_t session, gnutls_typed_vdata_st *purpose)
{
    unsigned status = 0;
    int code = gnutls_certificate_verify_peers(session, purpose, 1, &status);
    return code < 0 || status ? GNUTLS_E_CERTIFICATE_VERIFICATION_ERROR : 0;
}

// Finds the pinned CA certificate and adds it to the session's credentials. After that, the usual
// verification applies.
static int verify_pinned(gnutls_session_t session)
{
    const uint8_t *pinned = gnutls_session_get_ptr(session);
    gnutls_certificate_credentials_t certificates;
    unsigned count = 0;
    const gnutls_datum_t *list = gnutls_certificate_get_peers(session, &count);
    for (unsigned i = 0; list && i < count; i++) {
        uint8_t digest[TLS_FINGERPRINT_BYTES];
        size_t size = sizeof(digest);
        if (gnutls_fingerprint(GNUTLS_DIG_SHA256, &list[i], digest, &size) < 0 ||
            memcmp(digest, pinned, sizeof(digest)) != 0)
            continue;
        if (gnutls_credentials_get(session, GNUTLS_CRD_CERTIFICATE, (void **)&certificates) < 0 ||
            gnutls_certificate_set_x509_trust_mem(certificates, &list[i], GNUTLS_X509_FMT_DER) < 0)
            break;
        return verify_peer(session, of_host);
    }
    return GNUTLS_E_CERTIFICATE_VERIFICATION_ERROR;
}

void tls_session_pin(gnutls_session_t session, const uint8_t fingerprint[TLS_FINGERPRINT_BYTES])
{
    gnutls_session_set_ptr(session, (void *)(uintptr_t)fingerprint);
    gnutls_session_set_verify_function(session, verify_pinned);
}

bool tls_session_is_unauthenticated(gnutls_session_t session)
{
    unsigned count = 0;
    return !gnutls_certificate_get_peers(session, &count) || count == 0;
}

static int verify_certificate_if_any(gnutls_session_t session)
{
    return tls_session_is_unauthenticated(session) ? 0 : verify_peer(session, of_client);
}

void tls_session_admit_unauthenticated(gnutls_session_t session)
{
    gnutls_certificate_server_set_request(session, GNUTLS_CERT_REQUEST);
    gnutls_session_set_verify_function(session, verify_certificate_if_any);
}
