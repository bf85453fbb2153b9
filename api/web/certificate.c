// The certificate that the web server shows. The files are read again when they change, because the
// cluster renews its certificates, and so do programs such as certbot.
#include <gnutls/abstract.h>
#include <gnutls/gnutls.h>
#include <stdlib.h>
#include <string.h>

#include "api/web/web_internal.h"
#include "base/log.h"

enum { CHAIN_MAX = 16 };

struct web_certificate {
    // The one before. Handshakes may still use it, so it stays until the end. There are few.
    struct web_certificate *previous;
    gnutls_pcert_st chain[CHAIN_MAX];
    unsigned count;
    gnutls_privkey_t key;
};

static const char *certificate_path_of(const struct web_options *options, int which)
{
    return which == 0 ? options->certificate : options->key;
}

static int read_chain(struct web_certificate *certificate, const char *path)
{
    gnutls_datum_t pem = {0};
    certificate->count = CHAIN_MAX;
    int code = gnutls_load_file(path, &pem);
    if (code >= 0)
        code = gnutls_pcert_list_import_x509_raw(certificate->chain, &certificate->count, &pem,
                                                 GNUTLS_X509_FMT_PEM, 0);
    if (code < 0)
        certificate->count = 0;
    gnutls_free(pem.data);
    return code;
}

static int certificate_read_key(struct web_certificate *certificate, const char *path)
{
    gnutls_datum_t pem = {0};
    int code = gnutls_privkey_init(&certificate->key);
    if (code >= 0)
        code = gnutls_load_file(path, &pem);
    if (code >= 0)
        code = gnutls_privkey_import_x509_raw(certificate->key, &pem, GNUTLS_X509_FMT_PEM, NULL, 0);
    if (pem.data)
        explicit_bzero(pem.data, pem.size);
    gnutls_free(pem.data);
    return code;
}

// The files may be replaced one after the other.
static bool certificate_belong_together(const struct web_certificate *certificate)
{
    gnutls_pubkey_t public = NULL;
    uint8_t ids[2][64];
    size_t sizes[2] = {sizeof(ids[0]), sizeof(ids[1])};
    bool good = gnutls_pubkey_init(&public) >= 0 &&
                gnutls_pubkey_import_privkey(public, certificate->key, 0, 0) >= 0 &&
                gnutls_pubkey_get_key_id(public, GNUTLS_KEYID_USE_SHA256, ids[0], &sizes[0]) >= 0 &&
                gnutls_pubkey_get_key_id(certificate->chain[0].pubkey, GNUTLS_KEYID_USE_SHA256,
                                         ids[1], &sizes[1]) >= 0 &&
                sizes[0] == sizes[1] && memcmp(ids[0], ids[1], sizes[0]) == 0;
    if (public)
        gnutls_pubkey_deinit(public);
    return good;
}

void web_certificate_free(struct web_certificate *certificate)
{
    while (certificate) {
        struct web_certificate *previous = certificate->previous;
        for (unsigned i = 0; i < certificate->count; i++)
            gnutls_pcert_deinit(&certificate->chain[i]);
        if (certificate->key)
            gnutls_privkey_deinit(certificate->key);
        free(certificate);
        certificate = previous;
    }
}

static int certificate_load(const struct web_options *options, struct web_certificate **out,
                            struct error *err)
{
    int r = gnutls_library_load(err);
    if (r)
        return r;
    struct web_certificate *certificate = calloc(1, sizeof(*certificate));
    if (!certificate)
        return error_set(err, ENOMEM, "out of memory");
    int which = 0, code = read_chain(certificate, certificate_path_of(options, 0));
    if (code >= 0) {
        which = 1;
        code = certificate_read_key(certificate, certificate_path_of(options, 1));
    }
    if (code >= 0 && certificate_belong_together(certificate)) {
        *out = certificate;
        return 0;
    }
    web_certificate_free(certificate);
    if (code >= 0)
        return error_set(err, EINVAL, "the key '%s' doesn't belong to the certificate '%s'",
                         certificate_path_of(options, 1), certificate_path_of(options, 0));
    return error_set(err, EINVAL, "the web server's %s '%s': %s", which ? "key" : "certificate",
                     certificate_path_of(options, which), gnutls_strerror(code));
}

int web_certificate_check(const struct web_options *options, struct error *err)
{
    struct web_certificate *certificate = NULL;
    int r = certificate_load(options, &certificate, err);
    web_certificate_free(certificate);
    return r;
}

static int load_trust(struct web *web, struct error *err)
{
    gnutls_datum_t pem = {0};
    int code = gnutls_load_file(web->options.ca, &pem);
    if (code < 0)
        return error_set(err, EINVAL, "the CA's certificate '%s': %s", web->options.ca,
                         gnutls_strerror(code));
    web->trust = strndup((const char *)pem.data, pem.size);
    gnutls_free(pem.data);
    return web->trust ? 0 : error_set(err, ENOMEM, "out of memory");
}

int web_certificate_load(struct web *web, struct error *err)
{
    struct web_certificate *first = NULL;
    web->files = (struct file_watch){
        .paths = {certificate_path_of(&web->options, 0), certificate_path_of(&web->options, 1)}};
    file_watch_changed(&web->files);
    int r = certificate_load(&web->options, &first, err);
    web->certificate = first;
    if (!r && web->options.ca)
        r = load_trust(web, err);
    return r;
}

void web_certificate_refresh(struct web *web)
{
    struct web_certificate *fresh;
    struct error err = {0};
    if (!file_watch_changed(&web->files))
        return;
    if (certificate_load(&web->options, &fresh, &err)) { // perhaps only one of the files is new yet
        log_warning("the web server keeps its certificate: %s", err.message);
        return;
    }
    fresh->previous = web->certificate;
    web->certificate = fresh;
    log_info("the web server shows the new certificate in '%s'",
             certificate_path_of(&web->options, 0));
}

int web_certificate_choose(gnutls_session_t session, const gnutls_datum_t *names, int name_count,
                           const gnutls_pk_algorithm_t *algorithms, int algorithm_count,
                           gnutls_pcert_st **chain, unsigned *chain_length, gnutls_privkey_t *key)
{
    const struct web *web = gnutls_session_get_ptr(session);
    struct web_certificate *certificate = web->certificate;
    *chain = certificate->chain;
    *chain_length = certificate->count;
    *key = certificate->key;
    return 0;
}
