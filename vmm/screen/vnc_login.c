#include "vmm/screen/vnc_login.h"

#include <fcntl.h>
#include <limits.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/named_file.h"
#include "base/ids.h"
#include "base/library.h"
#include "base/net/byte_pump.h"
#include "base/net/tcp.h"
#include "base/tls/tls_stream.h"

enum {
    GREETING_SECONDS = 10,
    LOGIN_SECONDS = 120, // a person checks the certificate, and types the password
    SILENCE_MS = 60000,
    CHALLENGE_SIZE = 16,
    SECURITY_NONE = 1,
    SECURITY_PASSWORD = 2,
    SECURITY_VENCRYPT = 19,
};

static const char version[] = "RFB 003.008\n";
enum { VERSION_LENGTH = sizeof(version) - 1 };

struct vnc_peer {
    struct tls_stream stream; // without a session: no TLS, or not yet
    uint64_t deadline_ns;
};

enum { VIEWER_FD = HELPER_FIRST_FD, ADMITTED_FD };

// The helper's arguments.
struct vnc_session {
    char certificate[PATH_MAX], key[PATH_MAX]; // empty: no TLS
    char password[VNC_PASSWORD_LENGTH + 1];
    struct tls_credentials *credentials; // only in the helper
};

// ---- bytes ----

static bool vnc_peer_read(struct vnc_peer *p, void *bytes, size_t length)
{
    return tls_stream_read_all(&p->stream, bytes, length, p->deadline_ns) == 0;
}

static bool vnc_peer_write(struct vnc_peer *p, const void *bytes, size_t length)
{
    return tls_stream_write(&p->stream, bytes, length, p->deadline_ns) == 0;
}

static bool vnc_peer_expect(struct vnc_peer *p, const void *wanted, size_t length)
{
    char got[VERSION_LENGTH];
    return vnc_peer_read(p, got, length) && memcmp(got, wanted, length) == 0;
}

// ---- what a login needs ----

typedef void vnc_encrypt(unsigned char challenge[CHALLENGE_SIZE], const char *password);

static vnc_encrypt *vnc_login_find_cipher(struct error *err)
{
    vnc_encrypt *function = NULL;
    library_load(LIBRARY_VNC, LIBRARY_NAME(rfbEncryptBytes), &function, err);
    return function;
}

// Viewers have no certificates, so there is no CA.
static int vnc_login_load(const struct vnc_login *login, struct tls_credentials **credentials,
                          struct error *err)
{
    return tls_credentials_load(credentials, tls_source(login->certificate), tls_source(login->key),
                                tls_source(NULL), err);
}

static int vnc_login_read_password(struct vnc_login *login, const char *path, struct error *err)
{
    char line[VNC_PASSWORD_LENGTH + 3] = "";
    auto_close int fd = named_file_open(path, err);
    if (fd < 0)
        return fd;
    if (read(fd, line, sizeof(line) - 1) < 0)
        return error_set_errno(err, errno, "cannot read '%s'", path);
    bool fits = strcspn(line, "\r\n") == VNC_PASSWORD_LENGTH;
    memcpy(login->password, line, VNC_PASSWORD_LENGTH);
    explicit_bzero(line, sizeof(line));
    return fits ? 0
                : error_set(err, EINVAL,
                            "the VNC password in '%s' must be exactly %d characters long", path,
                            VNC_PASSWORD_LENGTH);
}

static int vnc_login_make_password(struct vnc_login *login, struct error *err)
{
    static const char letters[] = "abcdefghijkmnopqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789";
    for (unsigned i = 0; i < VNC_PASSWORD_LENGTH; i++) {
        uint32_t number;
        int r = random_bytes(&number, sizeof(number));
        if (r < 0)
            return error_set_errno(err, -r, "cannot generate a password");
        login->password[i] = letters[number % (sizeof(letters) - 1)];
    }
    return 0;
}

int vnc_login_prepare(struct vnc_login *login, const char *password_file, struct error *err)
{
    struct tls_credentials *credentials = NULL;
    int r = password_file ? vnc_login_read_password(login, password_file, err)
                          : vnc_login_make_password(login, err);
    if (r == 0 && !vnc_login_find_cipher(err))
        r = -ENOSYS;
    if (r == 0 && login->certificate)
        r = vnc_login_load(login, &credentials, err);
    tls_credentials_free(credentials);
    return r;
}

// ---- the viewer ----

static int vnc_login_begin_tls(const struct vnc_session *login, struct vnc_peer *viewer,
                               struct error *err)
{
    // Negotiate VeNCrypt version 0.2, and offer only subtype 261 (X509Vnc).
    if (!vnc_peer_write(viewer, "\0\2", 2) || !vnc_peer_expect(viewer, "\0\2", 2) ||
        !vnc_peer_write(viewer, "\0\1\0\0\1\5", 6) || !vnc_peer_expect(viewer, "\0\0\1\5", 4) ||
        !vnc_peer_write(viewer, "\1", 1))
        return error_set(err, EPROTO, "the viewer doesn't support TLS with a password (X509Vnc)");
    int r = tls_stream_begin(&viewer->stream, login->credentials, true, NULL);
    if (r < 0)
        return error_set_errno(err, -r, "cannot set up TLS");
    gnutls_certificate_server_set_request(viewer->stream.session, GNUTLS_CERT_IGNORE);
    r = tls_stream_handshake(&viewer->stream, viewer->deadline_ns);
    return r < 0 ? error_set(err, -r, "%s",
                             r == -EPROTO ? tls_stream_fault(&viewer->stream)
                                          : "TLS handshake failed")
                 : 0;
}

// Negotiates the one supported security type. Viewers of version 3.3, such as that of macOS, get no
// choice.
static int vnc_login_greet(const struct vnc_session *login, struct vnc_peer *viewer,
                           struct error *err)
{
    const uint8_t kind = login->credentials ? SECURITY_VENCRYPT : SECURITY_PASSWORD;
    char answer[VERSION_LENGTH];
    viewer->deadline_ns = clock_monotonic_ns() + GREETING_SECONDS * NSEC_PER_SEC;
    if (!vnc_peer_write(viewer, version, VERSION_LENGTH) ||
        !vnc_peer_read(viewer, answer, sizeof(answer)) || memcmp(answer, version, 8) != 0)
        return error_set(err, EPROTO, "the client doesn't speak VNC");
    viewer->deadline_ns = clock_monotonic_ns() + LOGIN_SECONDS * NSEC_PER_SEC;
    bool agrees =
        memcmp(answer + 8, "007", 3) < 0
            ? vnc_peer_write(viewer, (uint8_t[]){0, 0, 0, kind}, 4)
            : vnc_peer_write(viewer, (uint8_t[]){1, kind}, 2) && vnc_peer_expect(viewer, &kind, 1);
    if (!agrees)
        return error_set(err, EPROTO, "the viewer doesn't support %s",
                         login->credentials ? "TLS (VeNCrypt)" : "password authentication");
    return login->credentials ? vnc_login_begin_tls(login, viewer, err) : 0;
}

// Each challenge is new, so the time of the comparison reveals nothing.
static int vnc_login_ask(const struct vnc_session *login, struct vnc_peer *viewer,
                         struct error *err)
{
    unsigned char challenge[CHALLENGE_SIZE], answer[CHALLENGE_SIZE];
    vnc_encrypt *cipher = vnc_login_find_cipher(err);
    if (!cipher)
        return -ENOSYS;
    if (random_bytes(challenge, sizeof(challenge)) < 0 ||
        !vnc_peer_write(viewer, challenge, sizeof(challenge)) ||
        !vnc_peer_read(viewer, answer, sizeof(answer)))
        return error_set(err, EPROTO, "the viewer didn't send a password");
    // If the cipher fails, the challenge stays as it is.
    bool is_echo = memcmp(challenge, answer, sizeof(answer)) == 0;
    cipher(challenge, login->password);
    if (!is_echo && memcmp(challenge, answer, sizeof(answer)) == 0)
        return 0;
    sleep(1); // with the connection limit, this slows down guessing
    return error_set(err, EACCES, "wrong password");
}

// ---- the server ----

// Returns a connection on which the viewer's next message is ClientInit.
static int vnc_login_connect(struct error *err)
{
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM, 0, ends) < 0)
        return error_set_errno(err, errno, "cannot create a socket for the machine's screen");
    int r = helper_send(ADMITTED_FD, "v", 1, ends[1]);
    close(ends[1]);
    struct vnc_peer server = {.stream.fd = ends[0],
                              .deadline_ns = clock_monotonic_ns() + LOGIN_SECONDS * NSEC_PER_SEC};
    if (r == 0 && vnc_peer_expect(&server, version, VERSION_LENGTH) &&
        vnc_peer_write(&server, version, VERSION_LENGTH) &&
        vnc_peer_expect(&server, (uint8_t[]){1, SECURITY_NONE}, 2) &&
        vnc_peer_write(&server, (uint8_t[]){SECURITY_NONE}, 1) &&
        vnc_peer_expect(&server, "\0\0\0\0", 4))
        return server.stream.fd;
    return error_set(err, ENOTCONN, "the machine's screen is currently unavailable");
}

// ---- the helper ----

static int vnc_login_confine(void *arguments, struct error *err)
{
    struct vnc_session *session = arguments;
    const struct vnc_login files = {.certificate = session->certificate, .key = session->key};
    int r = vnc_login_find_cipher(err) ? 0 : -ENOSYS;
    if (!r && *session->certificate)
        r = vnc_login_load(&files, &session->credentials, err);
    return r ? r : helper_enter_sandbox(NULL, err);
}

static int vnc_login_serve(void *arguments, struct error *err)
{
    const struct vnc_session *login = arguments;
    const int fd = VIEWER_FD;
    struct vnc_peer viewer = {.stream.fd = fd};
    fcntl(fd, F_SETFL, O_NONBLOCK);
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    tcp_limit_silence(fd, SILENCE_MS, true);
    int r = vnc_login_greet(login, &viewer, err);
    if (r < 0)
        return r;
    r = vnc_login_ask(login, &viewer, err);
    int server = r < 0 ? r : vnc_login_connect(err);
    if (server < 0) {
        const uint32_t result[2] = {htonl(1), htonl((uint32_t)strlen(err->message))};
        if (vnc_peer_write(&viewer, result, sizeof(result)))
            vnc_peer_write(&viewer, err->message, strlen(err->message));
        return server;
    }
    const struct byte_pump_end ends[2] = {{.in = fd,
                                           .out = fd,
                                           .session = viewer.stream.session,
                                           .first = "\0\0\0",
                                           .first_length = 4},
                                          {.in = server, .out = server}};
    byte_pump_run(ends, -1);
    return 0;
}

HELPER_KIND(login_helper, .name = "ferry-vnc-login", .prepare = vnc_login_confine,
            .run = vnc_login_serve);

int vnc_login_start(const struct vnc_login *login, int viewer, int admitted,
                    struct helper_child *child, struct error *err)
{
    struct vnc_session session = {0};
    const struct helper_request request = {.kind = &login_helper,
                                           .arguments = &session,
                                           .size = sizeof(session),
                                           .fds = {viewer, admitted},
                                           .fd_count = 2};
    memcpy(session.password, login->password, sizeof(session.password));
    if (login->certificate) {
        snprintf(session.certificate, sizeof(session.certificate), "%s", login->certificate);
        snprintf(session.key, sizeof(session.key), "%s", login->key);
    }
    return helper_child_start(&request, child, err);
}
