// TLS handshakes without the key. ferryd supplies the certificate, and signs each handshake
// (cluster/api/front/front_key.c). Everything here runs on libmicrohttpd's thread.
#include <stdlib.h>

#include "base/clock.h"
#include "cluster/api/web/web_internal.h"

enum { DIGEST_MAX = 64, MESSAGE_HASH = 254, TRANSCRIPT_MAX = 64 * 1024 };

struct web_certificate {
    // The previous certificate, kept because handshakes may still use it. Renewals are rare.
    struct web_certificate *previous;
    uint32_t version;
    bool is_of_host; // a host's key: ferryd only signs complete TLS 1.3 transcripts
    gnutls_pcert_st chain[FRONT_CHAIN_MAX];
    unsigned count;
};

// Returns the current certificate, or NULL.
static struct web_certificate *web_certificate_fetch(struct web *web)
{
    auto_backend_call call = backend_call_begin(FRONT_CERTIFICATE, "", "");
    if (backend_call_run(&web->backend, &call, NULL))
        return NULL;
    const uint32_t version = byte_reader_u32(&call.answer);
    if (web->certificate && web->certificate->version == version)
        return web->certificate;
    struct web_certificate *fresh = calloc(1, sizeof(*fresh));
    if (!fresh)
        return NULL;
    fresh->previous = web->certificate;
    web->certificate = fresh;
    fresh->is_of_host = byte_reader_u8(&call.answer);
    while (byte_reader_left(&call.answer) && fresh->count < FRONT_CHAIN_MAX) {
        size_t length = 0;
        const uint8_t *bytes = byte_reader_blob(&call.answer, SIZE_MAX, &length);
        const gnutls_datum_t der = {(uint8_t *)(uintptr_t)bytes, (unsigned)length};
        if (gnutls_pcert_import_x509_raw(&fresh->chain[fresh->count++], &der, GNUTLS_X509_FMT_DER,
                                         0) < 0)
            return NULL;
    }
    fresh->version = version;
    return fresh;
}

// ---- the transcript (RFC 8446, 4.4.1) ----

static void web_transcript_add(struct byte_writer *transcript, unsigned type, const void *body,
                               unsigned length)
{
    const uint32_t head = htonl(type << 24 | length);
    byte_writer_bytes(transcript, &head, sizeof(head));
    byte_writer_bytes(transcript, body, length);
}

// After a HelloRetryRequest, the first ClientHello counts only by its hash.
static void web_transcript_restart(struct byte_writer *transcript, gnutls_digest_algorithm_t kind)
{
    uint8_t digest[DIGEST_MAX] = {0};
    gnutls_hash_fast(kind, transcript->data, transcript->length, digest);
    byte_writer_reset(transcript);
    web_transcript_add(transcript, MESSAGE_HASH, digest, gnutls_hash_get_len(kind));
}

// GnuTLS passes only a hash to the signing callback, so the handshake messages are collected here.
static int web_transcript_follow(gnutls_session_t session, unsigned type, unsigned when,
                                 unsigned incoming, const gnutls_datum_t *body)
{
    struct web_handshake *handshake = gnutls_session_get_ptr(session);
    struct byte_writer *transcript = &handshake->transcript;
    if (handshake->is_signed || type == GNUTLS_HANDSHAKE_CHANGE_CIPHER_SPEC)
        return 0;
    if (transcript->length + body->size > TRANSCRIPT_MAX)
        return GNUTLS_E_HANDSHAKE_TOO_LARGE;
    if (type == GNUTLS_HANDSHAKE_HELLO_RETRY_REQUEST) {
        web_transcript_restart(transcript, gnutls_prf_hash_get(session));
        type = GNUTLS_HANDSHAKE_SERVER_HELLO;
    }
    web_transcript_add(transcript, type, body->data, body->size);
    return transcript->failed ? GNUTLS_E_MEMORY_ERROR : 0;
}

// ---- the key in ferryd ----

static int web_key_sign(struct web_handshake *handshake, enum front_signed what,
                        gnutls_sign_algorithm_t algorithm, gnutls_datum_t bytes,
                        gnutls_datum_t *signature)
{
    auto_backend_call call = backend_call_begin(FRONT_SIGN, "", "");
    if (handshake->certificate->is_of_host) {
        what = FRONT_SIGNED_TRANSCRIPT;
        bytes =
            (gnutls_datum_t){handshake->transcript.data, (unsigned)handshake->transcript.length};
    }
    byte_writer_u8(&call.request, (uint8_t)what);
    byte_writer_u32(&call.request, algorithm);
    byte_writer_u32(&call.request, gnutls_prf_hash_get(handshake->session));
    byte_writer_blob(&call.request, bytes.data, bytes.size);
    byte_writer_free(&handshake->transcript);
    handshake->is_signed = true;
    if (backend_call_run(&handshake->web->backend, &call, NULL))
        return GNUTLS_E_PK_SIGN_FAILED;
    signature->size = byte_reader_u32(&call.answer);
    signature->data = gnutls_malloc(signature->size);
    if (!signature->data)
        return GNUTLS_E_MEMORY_ERROR;
    byte_reader_bytes(&call.answer, signature->data, signature->size);
    return 0;
}

static int web_key_sign_hash(gnutls_privkey_t key, gnutls_sign_algorithm_t algorithm, void *opaque,
                             unsigned flags, const gnutls_datum_t *hash, gnutls_datum_t *signature)
{
    return web_key_sign(opaque, FRONT_SIGNED_HASH, algorithm, *hash, signature);
}

// For algorithms that sign the data instead of a hash (Ed25519).
static int web_key_sign_data(gnutls_privkey_t key, gnutls_sign_algorithm_t algorithm, void *opaque,
                             unsigned flags, const gnutls_datum_t *data, gnutls_datum_t *signature)
{
    return web_key_sign(opaque, FRONT_SIGNED_DATA, algorithm, *data, signature);
}

static int web_key_describe(gnutls_privkey_t key, unsigned flags, void *opaque)
{
    const struct web_handshake *handshake = opaque;
    unsigned bits = 0;
    int algorithm = gnutls_pubkey_get_pk_algorithm(handshake->certificate->chain[0].pubkey, &bits);
    return tls_describe_key(algorithm, bits, flags);
}

// ---- a connection ----

void web_handshake_begin(struct web_handshake *handshake, struct web *web, gnutls_session_t session)
{
    *handshake = (struct web_handshake){.web = web, .session = session};
    gnutls_session_set_ptr(session, handshake);
    gnutls_handshake_set_hook_function(session, GNUTLS_HANDSHAKE_ANY, GNUTLS_HOOK_PRE,
                                       web_transcript_follow);
}

void web_handshake_free(struct web_handshake *handshake)
{
    byte_writer_free(&handshake->transcript);
    if (handshake->key)
        gnutls_privkey_deinit(handshake->key);
}

// Returns 0 or an error code of GnuTLS.
static int web_handshake_make_key(struct web_handshake *handshake)
{
    struct web *web = handshake->web;
    bool last;
    handshake->certificate = web_certificate_fetch(web);
    if (!handshake->certificate)
        return GNUTLS_E_MEMORY_ERROR;
    if (handshake->certificate->is_of_host &&
        gnutls_protocol_get_version(handshake->session) != GNUTLS_TLS1_3) {
        if (log_limit_allows(&web->old_tls_log, clock_monotonic_ns(), &last))
            log_warning("rejected a client because cluster certificates require TLS 1.3. Enable it "
                        "on the client (nginx: proxy_ssl_protocols TLSv1.3) or start ferryd with "
                        "--web-certificate%s",
                        LOG_LIMIT_NOTE(last));
        return GNUTLS_E_UNSUPPORTED_VERSION_PACKET;
    }
    int code = gnutls_privkey_init(&handshake->key);
    return code < 0
               ? code
               : gnutls_privkey_import_ext4(handshake->key, handshake, web_key_sign_data,
                                            web_key_sign_hash, NULL, NULL, web_key_describe, 0);
}

int web_certificate_choose(gnutls_session_t session, const gnutls_datum_t *names, int name_count,
                           const gnutls_pk_algorithm_t *algorithms, int algorithm_count,
                           gnutls_pcert_st **chain, unsigned *chain_length, gnutls_privkey_t *key)
{
    struct web_handshake *handshake = gnutls_session_get_ptr(session);
    // GnuTLS asks again for each cipher suite that it tries.
    if (handshake && !handshake->key && !handshake->has_failed)
        handshake->has_failed = web_handshake_make_key(handshake) < 0;
    if (!handshake || handshake->has_failed)
        return -1;
    *chain = handshake->certificate->chain;
    *chain_length = handshake->certificate->count;
    *key = handshake->key;
    return 0;
}
