#include "vmm/helpers/nbd_tls.h"

#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/net/byte_pump.h"
#include "base/tls/gnutls_library.h"
#include "base/tls/tls_stream.h"

enum {
    HANDSHAKE_LIMIT_S = 4, // less than the machine waits for its first connection

    // The NBD protocol, "newstyle" negotiation. Numbers are big-endian.
    GREETING = 18, // magic numbers and flags
    CLIENT_FLAGS = 4,
    KNOWN_FLAGS = 3, // fixed newstyle, no zeroes
    FIXED_NEWSTYLE = 1,
    OPTION = 16,
    STARTTLS = 5,
    REPLY = 20,
    REPLY_ACKNOWLEDGED = 1,
};

static const uint8_t first_magic[] = "NBDMAGIC", option_magic[] = "IHAVEOPT";
enum { MAGIC_LENGTH = sizeof(first_magic) - 1 };

struct nbd_tls {
    struct tls_stream server; // plain until the session starts
    int machine;              // socket
    gnutls_certificate_credentials_t certificates;
    gnutls_psk_client_credentials_t key;
    gnutls_session_t session;   // until the server speaks TLS
    uint8_t greeting[GREETING]; // of the server, for the machine
};

// ---- credentials ----

static int nbd_tls_fail(struct error *err, const char *what, int code)
{
    return error_set(err, EINVAL, "cannot load %s: %s", what, gnutls_strerror(code));
}

static int load_own_certificate(struct nbd_tls *t, const char *directory, struct error *err)
{
    char certificate[PATH_MAX + 32], key[PATH_MAX + 32];
    snprintf(certificate, sizeof(certificate), "%s/client-cert.pem", directory);
    snprintf(key, sizeof(key), "%s/client-key.pem", directory);
    if (access(certificate, F_OK) != 0 && errno == ENOENT)
        return 0; // the server may not ask for one
    int code = gnutls_certificate_set_x509_key_file(t->certificates, certificate, key,
                                                    GNUTLS_X509_FMT_PEM);
    return code < 0 ? nbd_tls_fail(err, certificate, code) : 0;
}

static int load_certificates(struct nbd_tls *t, const char *directory, struct error *err)
{
    char ca[PATH_MAX + 32];
    int code = gnutls_certificate_allocate_credentials(&t->certificates);
    if (code < 0)
        return nbd_tls_fail(err, "the TLS credentials", code);
    if (!*directory) {
        code = gnutls_certificate_set_x509_system_trust(t->certificates);
        return code < 0 ? nbd_tls_fail(err, "the system's CA certificates", code) : 0;
    }
    snprintf(ca, sizeof(ca), "%s/ca-cert.pem", directory);
    if (access(ca, R_OK) != 0)
        return error_set_errno(err, errno, "cannot read CA certificate '%s'", ca);
    code = gnutls_certificate_set_x509_trust_file(t->certificates, ca, GNUTLS_X509_FMT_PEM);
    return code < 0 ? nbd_tls_fail(err, ca, code) : load_own_certificate(t, directory, err);
}

// Finds the user's line in a file with lines USER:KEY. Without a user, takes the first one.
static int find_key(FILE *file, const char *user, char *line, size_t size)
{
    while (fgets(line, (int)size, file)) {
        char *colon = strchr(line, ':');
        line[strcspn(line, "\r\n")] = 0;
        if (*line == '#' || !colon)
            continue;
        *colon = 0;
        if (!*user || strcmp(line, user) == 0)
            return 0;
    }
    return -ENOENT;
}

static int load_key(struct nbd_tls *t, const struct block_nbd_endpoint *endpoint, struct error *err)
{
    char line[1024];
    FILE *file = fopen(endpoint->psk_file, "re");
    if (!file)
        return error_set_errno(err, errno, "cannot read key file '%s'", endpoint->psk_file);
    int r = find_key(file, endpoint->user, line, sizeof(line));
    fclose(file);
    if (r < 0)
        return error_set(err, ENOENT, "'%s' contains no key%s%s (expected USER:KEY lines)",
                         endpoint->psk_file, *endpoint->user ? " for user " : "", endpoint->user);
    char *key = line + strlen(line) + 1;
    const gnutls_datum_t datum = {(unsigned char *)key, (unsigned)strlen(key)};
    int code = gnutls_psk_allocate_client_credentials(&t->key);
    if (code >= 0)
        code = gnutls_psk_set_client_credentials(t->key, line, &datum, GNUTLS_PSK_KEY_HEX);
    explicit_bzero(line, sizeof(line));
    return code < 0 ? nbd_tls_fail(err, endpoint->psk_file, code) : 0;
}

// NBD servers aren't ferry: they may have TLS 1.2, shared keys or the CAs of this host. So
// tls_stream_begin() doesn't fit.
static int open_session(struct nbd_tls *t, const struct block_nbd_endpoint *endpoint,
                        struct error *err)
{
    bool has_key = *endpoint->psk_file;
    int r = gnutls_library_load(err);
    if (r == 0)
        r = has_key ? load_key(t, endpoint, err)
                    : load_certificates(t, endpoint->certificates, err);
    if (r < 0)
        return r;
    int code = gnutls_init(&t->session, GNUTLS_CLIENT | GNUTLS_NONBLOCK);
    if (code >= 0)
        code = gnutls_priority_set_direct(t->session,
                                          has_key ? "SECURE128:-VERS-ALL:+VERS-TLS1.3:+VERS-TLS1.2:"
                                                    "-KX-ALL:+ECDHE-PSK:+DHE-PSK"
                                                  : "SECURE128:-VERS-ALL:+VERS-TLS1.3:+VERS-TLS1.2:"
                                                    "%PROFILE_MEDIUM",
                                          NULL);
    if (code >= 0)
        code = has_key
                   ? gnutls_credentials_set(t->session, GNUTLS_CRD_PSK, t->key)
                   : gnutls_credentials_set(t->session, GNUTLS_CRD_CERTIFICATE, t->certificates);
    if (code < 0)
        return nbd_tls_fail(err, "the TLS session settings", code);
    if (!has_key)
        gnutls_session_set_verify_cert(t->session, endpoint->server.host, 0);
    gnutls_transport_set_int2(t->session, t->server.fd, t->server.fd);
    return 0;
}

// ---- STARTTLS ----

// Asks the server for TLS. Its greeting is kept for the machine.
static int nbd_tls_negotiate(struct nbd_tls *t, uint64_t deadline, struct error *err)
{
    uint8_t *greeting = t->greeting, request[CLIENT_FLAGS + OPTION] = {0}, reply[REPLY];
    int r = tls_stream_read_all(&t->server, greeting, GREETING, deadline);
    if (r < 0)
        return error_set(err, -r, "no greeting from the server. Check that it's an NBD server");
    if (memcmp(greeting, first_magic, MAGIC_LENGTH) != 0 ||
        memcmp(greeting + 8, option_magic, MAGIC_LENGTH) != 0 || !(greeting[17] & FIXED_NEWSTYLE))
        return error_set(err, EPROTO, "the server doesn't support NBD over TLS");
    greeting[16] = 0;
    greeting[17] &= KNOWN_FLAGS;
    bytes_put_u32(request, htobe32(greeting[17]));
    memcpy(request + CLIENT_FLAGS, option_magic, MAGIC_LENGTH);
    bytes_put_u32(request + CLIENT_FLAGS + 8, htobe32(STARTTLS));
    if (tls_stream_write(&t->server, request, sizeof(request), deadline) < 0)
        return error_set(err, EIO, "the server closed the connection");
    // Nothing after the reply is read here, so no plain text can be taken for data of the session.
    r = tls_stream_read_all(&t->server, reply, REPLY, deadline);
    if (r < 0)
        return error_set(err, -r, "the server isn't responding");
    static const uint8_t acknowledged[4] = {0, 0, 0, REPLY_ACKNOWLEDGED};
    return memcmp(reply + 12, acknowledged, 4) == 0
               ? 0
               : error_set(err, ENOTSUP, "the server doesn't support TLS. Use nbd:// instead");
}

// In TLS 1.3, a client learns only from the server's first data that its certificate was refused.
// So this asks for TLS once more, which the server answers with an error, and has no other effect.
static int nbd_tls_confirm(struct nbd_tls *t, uint64_t deadline)
{
    uint8_t request[OPTION] = {0}, reply[REPLY], text;
    memcpy(request, option_magic, MAGIC_LENGTH);
    bytes_put_u32(request + 8, htobe32(STARTTLS));
    int r = tls_stream_write(&t->server, request, sizeof(request), deadline);
    if (r == 0)
        r = tls_stream_read_all(&t->server, reply, REPLY, deadline);
    if (r < 0)
        return r;
    // NOLINTNEXTLINE(clang-analyzer-core.UndefinedBinaryOperatorResult): `r` is never positive
    uint32_t length = (uint32_t)reply[18] << 8 | reply[19]; // of the error's text
    while (r == 0 && length-- > 0)
        r = tls_stream_read_all(&t->server, &text, 1, deadline);
    return r;
}

static void nbd_tls_end(struct nbd_tls *t)
{
    tls_stream_end(&t->server);
    if (t->session)
        gnutls_deinit(t->session);
    if (t->certificates)
        gnutls_certificate_free_credentials(t->certificates);
    if (t->key)
        gnutls_psk_free_client_credentials(t->key);
    if (t->machine >= 0)
        close(t->machine);
    free(t);
}

static int nbd_tls_secure(struct nbd_tls *t, const struct block_nbd_endpoint *endpoint,
                          struct error *err)
{
    uint64_t deadline = clock_monotonic_ns() + HANDSHAKE_LIMIT_S * NSEC_PER_SEC;
    const char *fault = t->server.fault;
    int r = open_session(t, endpoint, err);
    if (r == 0)
        r = nbd_tls_negotiate(t, deadline, err);
    if (r < 0)
        return r;
    t->server.session = t->session;
    t->session = NULL;
    r = tls_stream_handshake(&t->server, deadline);
    if (r < 0)
        return error_set(err, -r, "%s%s",
                         *fault ? "" : "TLS handshake failed: ", *fault ? fault : strerror(-r));
    r = nbd_tls_confirm(t, deadline);
    return r < 0 ? error_set(err, -r,
                             "%s. The server may require a different TLS client certificate or key",
                             *fault ? fault : strerror(-r))
                 : 0;
}

int nbd_tls_start(struct nbd_tls **out, int fd, const struct block_nbd_endpoint *endpoint,
                  int *machine, struct error *err)
{
    struct nbd_tls *t = calloc(1, sizeof(*t));
    if (!t) {
        close(fd);
        return error_set(err, ENOMEM, "out of memory");
    }
    t->server.fd = fd;
    t->machine = -1;
    int r = nbd_tls_secure(t, endpoint, err);
    int ends[2] = {-1, -1};
    if (r == 0 && socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, ends) < 0)
        r = error_set_errno(err, errno, "cannot create a socket");
    t->machine = ends[0];
    *machine = ends[1];
    if (r < 0)
        nbd_tls_end(t);
    else
        *out = t;
    return r;
}

void nbd_tls_run(struct nbd_tls *t, int control)
{
    const struct byte_pump_end ends[2] = {
        {.in = t->server.fd, .out = t->server.fd, .session = t->server.session},
        {.in = t->machine,
         .out = t->machine,
         .first = t->greeting,
         .first_length = GREETING,
         .skip = CLIENT_FLAGS},
    };
    byte_pump_run(ends, control);
    nbd_tls_end(t);
}
