// The web server's certificate and key. The key stays in ferryd, which signs the handshakes of the
// front process. The files are read again when they change, because the cluster renews its
// certificates, and so do programs such as certbot.
#include <stdlib.h>

#include "base/log.h"
#include "base/tls/certificates.h"
#include "cluster/api/front/front_internal.h"

enum { KEY_ID_BYTES = 64, DIGEST_MAX = 48, PADDING_BYTES = 64 };

struct front_key {
    gnutls_pcert_st chain[FRONT_CHAIN_MAX];
    unsigned count;
    gnutls_privkey_t key;
    bool is_of_host; // this key also authenticates a host in the cluster
};

// ---- the files ----

// Whether the chain leads to a CA in this file, ignoring expiry. Returns true if in doubt.
static bool front_key_is_certified(const gnutls_datum_t *pem, const char *ca)
{
    gnutls_x509_crt_t chain[FRONT_CHAIN_MAX];
    gnutls_x509_trust_list_t trusted;
    unsigned size = FRONT_CHAIN_MAX, status = 0;
    if (gnutls_x509_trust_list_init(&trusted, 0) < 0)
        return true;
    int count = gnutls_x509_crt_list_import(chain, &size, pem, GNUTLS_X509_FMT_PEM, 0);
    if (count > 0 &&
        gnutls_x509_trust_list_add_trust_file(trusted, ca, NULL, GNUTLS_X509_FMT_PEM, 0, 0) > 0)
        gnutls_x509_trust_list_verify_crt(trusted, chain, (unsigned)count,
                                          GNUTLS_VERIFY_DISABLE_TIME_CHECKS, &status, NULL);
    for (int i = 0; i < count; i++)
        gnutls_x509_crt_deinit(chain[i]);
    gnutls_x509_trust_list_deinit(trusted, 1);
    return !(status & GNUTLS_CERT_SIGNER_NOT_FOUND);
}

static int front_key_read_chain(struct front_key *key, const struct front_options *options)
{
    gnutls_datum_t pem = {0};
    unsigned count = FRONT_CHAIN_MAX;
    int code = gnutls_load_file(options->certificate, &pem);
    if (code < 0)
        return code;
    code = gnutls_pcert_list_import_x509_raw(key->chain, &count, &pem, GNUTLS_X509_FMT_PEM, 0);
    key->count = code < 0 ? 0 : count;
    key->is_of_host = options->ca && front_key_is_certified(&pem, options->ca);
    gnutls_free(pem.data);
    return code;
}

static int front_key_read_key(struct front_key *key, const struct front_options *options)
{
    const char *host = options->host_certificate;
    gnutls_datum_t pem = {0};
    int code = gnutls_load_file(options->key, &pem);
    if (code < 0)
        return code;
    code = gnutls_privkey_init(&key->key);
    if (code >= 0)
        code = gnutls_privkey_import_x509_raw(key->key, &pem, GNUTLS_X509_FMT_PEM, NULL, 0);
    key->is_of_host |= host && (strcmp(host, options->certificate) == 0 ||
                                certificate_key_is_of(host, (const char *)pem.data));
    explicit_bzero(pem.data, pem.size);
    gnutls_free(pem.data);
    return code;
}

// Whether the key matches the certificate. It may not while the two files are being replaced.
static bool front_key_fits_chain(const struct front_key *key)
{
    gnutls_pubkey_t public = NULL;
    uint8_t ids[2][KEY_ID_BYTES];
    size_t sizes[2] = {sizeof(ids[0]), sizeof(ids[1])};
    bool good = gnutls_pubkey_init(&public) >= 0 &&
                gnutls_pubkey_import_privkey(public, key->key, 0, 0) >= 0 &&
                gnutls_pubkey_get_key_id(public, GNUTLS_KEYID_USE_SHA256, ids[0], &sizes[0]) >= 0 &&
                gnutls_pubkey_get_key_id(key->chain[0].pubkey, GNUTLS_KEYID_USE_SHA256, ids[1],
                                         &sizes[1]) >= 0 &&
                sizes[0] == sizes[1] && memcmp(ids[0], ids[1], sizes[0]) == 0;
    if (public)
        gnutls_pubkey_deinit(public);
    return good;
}

void front_key_free(struct front_key *key)
{
    if (!key)
        return;
    for (unsigned i = 0; i < key->count; i++)
        gnutls_pcert_deinit(&key->chain[i]);
    if (key->key)
        gnutls_privkey_deinit(key->key);
    free(key);
}

static int front_key_read(struct front_key *key, const struct front_options *options,
                          struct error *err)
{
    int code = front_key_read_chain(key, options);
    if (code < 0)
        return error_set(err, EINVAL, "cannot load web server certificate '%s': %s",
                         options->certificate, gnutls_strerror(code));
    code = front_key_read_key(key, options);
    if (code < 0)
        return error_set(err, EINVAL, "cannot load web server key '%s': %s", options->key,
                         gnutls_strerror(code));
    if (!front_key_fits_chain(key))
        return error_set(err, EINVAL, "key '%s' doesn't match certificate '%s'", options->key,
                         options->certificate);
    return 0;
}

int front_key_load(const struct front_options *options, struct front_key **out, struct error *err)
{
    int r = gnutls_library_load(err);
    if (r)
        return r;
    struct front_key *key = calloc(1, sizeof(*key));
    r = key ? front_key_read(key, options, err) : error_set(err, ENOMEM, "out of memory");
    if (r)
        front_key_free(key);
    else
        *out = key;
    return r;
}

// The caller holds key_lock.
static void front_key_refresh(struct front *front)
{
    struct front_key *fresh = NULL;
    struct error err = {0};
    if (!file_watch_changed(&front->key_files))
        return;
    // Perhaps only one file has been replaced so far.
    if (front_key_load(&front->options, &fresh, &err)) {
        log_warning("keeping the previous web server certificate: %s", err.message);
        return;
    }
    front_key_free(front->key);
    front->key = fresh;
    front->key_version++;
    log_info("reloaded the web server certificate from '%s'", front->options.certificate);
}

// Sends the parsed certificates, because their file may contain the key, too.
int front_key_show(struct front_request *request)
{
    struct front *front = request->front;
    pthread_mutex_lock(&front->key_lock);
    front_key_refresh(front);
    const struct front_key *key = front->key;
    byte_writer_u32(&request->answer, front->key_version);
    byte_writer_u8(&request->answer, key->is_of_host);
    for (unsigned i = 0; i < key->count; i++)
        byte_writer_blob(&request->answer, key->chain[i].cert.data, key->chain[i].cert.size);
    pthread_mutex_unlock(&front->key_lock);
    return 0;
}

// ---- signatures ----

struct front_signing {
    enum front_signed what;
    gnutls_sign_algorithm_t algorithm;
    gnutls_digest_algorithm_t digest; // the hash function for a transcript
    gnutls_datum_t bytes;
};

// Signs a TLS 1.3 handshake as its server (RFC 8446, 4.4.3), unless ferry itself is the client. So
// a compromised front process can't use the signature to impersonate this host in the cluster, as a
// server or as a client. The transcript isn't parsed.
static int front_key_sign_transcript(const struct front_key *key,
                                     const struct front_signing *signing, gnutls_datum_t *signature)
{
    static const char context[] = "TLS 1.3, server CertificateVerify";
    const gnutls_datum_t *transcript = &signing->bytes;
    const unsigned prefix = PADDING_BYTES + sizeof(context);
    uint8_t content[PADDING_BYTES + sizeof(context) + DIGEST_MAX];
    if ((signing->digest != GNUTLS_DIG_SHA256 && signing->digest != GNUTLS_DIG_SHA384) ||
        memmem(transcript->data, transcript->size, TLS_OWN_CLIENT, strlen(TLS_OWN_CLIENT)))
        return GNUTLS_E_CONSTRAINT_ERROR;
    memset(content, ' ', PADDING_BYTES);
    memcpy(content + PADDING_BYTES, context, sizeof(context));
    int code =
        gnutls_hash_fast(signing->digest, transcript->data, transcript->size, content + prefix);
    const gnutls_datum_t data = {content, prefix + gnutls_hash_get_len(signing->digest)};
    return code < 0 ? code
                    : gnutls_privkey_sign_data2(key->key, signing->algorithm, 0, &data, signature);
}

// Returns 0 or an error code of GnuTLS.
static int front_key_make_signature(const struct front_key *key,
                                    const struct front_signing *signing, gnutls_datum_t *signature)
{
    if (signing->what == FRONT_SIGNED_TRANSCRIPT)
        return front_key_sign_transcript(key, signing, signature);
    if (key->is_of_host) // these bytes could belong to any handshake
        return GNUTLS_E_CONSTRAINT_ERROR;
    return signing->what == FRONT_SIGNED_HASH
               ? gnutls_privkey_sign_hash2(key->key, signing->algorithm, 0, &signing->bytes,
                                           signature)
               : gnutls_privkey_sign_data2(key->key, signing->algorithm, 0, &signing->bytes,
                                           signature);
}

int front_key_sign(struct front_request *request)
{
    struct front *front = request->front;
    struct front_signing signing;
    gnutls_datum_t signature = {0};
    size_t length = 0;
    signing.what = byte_reader_u8(&request->fields);
    signing.algorithm = byte_reader_u32(&request->fields);
    signing.digest = byte_reader_u32(&request->fields);
    signing.bytes.data =
        (uint8_t *)(uintptr_t)byte_reader_blob(&request->fields, SIZE_MAX, &length);
    signing.bytes.size = (unsigned)length;
    if (front_request_check_fields(request))
        return -request->err.code;
    pthread_mutex_lock(&front->key_lock);
    int code = front_key_make_signature(front->key, &signing, &signature);
    pthread_mutex_unlock(&front->key_lock);
    if (code < 0)
        return error_set(&request->err, EPERM, "cannot sign the TLS handshake: %s",
                         gnutls_strerror(code));
    byte_writer_blob(&request->answer, signature.data, signature.size);
    gnutls_free(signature.data);
    return 0;
}
