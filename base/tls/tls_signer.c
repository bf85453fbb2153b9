#include "base/tls/tls_signer.h"

#include <fcntl.h>
#include <limits.h>
#include <linux/close_range.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"

enum {
    DATA_LIMIT = 256,       // a hash; or 64 spaces, a text and a hash (TLS 1.3)
    SIGNATURE_LIMIT = 2048, // RSA of 16384 bits
    ANSWER_MS = 10000,
    WAIT_MS = 3600 * 1000,
    KEPT_FD = 3,
    // For the control connection, 16 data connections, and queries for half a minute after a lost
    // connection.
    CLIENT_SIGNATURES = 200,
    CLIENT_SECONDS = 24 * 3600, // longer than any migration
};

// The messages on the socket, one in each direction. Both ends run the same program, so the structs
// need no fixed format.
enum { END_SOON = 0 }; // used as `algorithm`; `is_hash` then has the seconds
struct request {
    uint32_t algorithm; // number of GnuTLS's algorithm
    uint32_t is_hash;
    uint8_t data[DATA_LIMIT];
};
struct answer {
    int32_t code; // 0 or an error code of GnuTLS
    uint8_t signature[SIGNATURE_LIMIT];
};

// ---- the signer ----

static void answer_one(const struct tls_credentials *credentials, const struct request *request,
                       size_t length, struct answer *answer, size_t *answer_length)
{
    gnutls_datum_t data = {(unsigned char *)(uintptr_t)request->data, (unsigned)length};
    gnutls_datum_t signature = {0};
    answer->code =
        tls_credentials_sign(credentials, request->is_hash, request->algorithm, &data, &signature);
    if (answer->code == 0 && signature.size > SIGNATURE_LIMIT)
        answer->code = GNUTLS_E_SHORT_MEMORY_BUFFER;
    size_t signed_length = answer->code == 0 ? signature.size : 0;
    if (signed_length)
        memcpy(answer->signature, signature.data, signed_length);
    free(signature.data);
    *answer_length = offsetof(struct answer, signature) + signed_length;
}

// Waits for a request, or for the end of the socket. Returns false if `end` comes first.
static bool tls_signer_await_request(int socket, uint64_t end)
{
    for (;;) {
        uint64_t now = clock_boottime_ns(), left = now < end ? (end - now) / NSEC_PER_MSEC + 1 : 0;
        struct pollfd asked = {.fd = socket, .events = POLLIN};
        int n = poll(&asked, 1, left > WAIT_MS ? WAIT_MS : (int)left);
        if (n > 0 || left == 0)
            return n > 0;
    }
}

static void tls_signer_serve(const struct tls_credentials *credentials, int socket,
                             enum tls_signer_role role)
{
    struct request request;
    struct answer answer;
    size_t length, header = offsetof(struct request, data);
    uint64_t end = role == TLS_SIGNER_CLIENT ? clock_boottime_ns() + CLIENT_SECONDS * NSEC_PER_SEC
                                             : UINT64_MAX;
    unsigned left = role == TLS_SIGNER_CLIENT ? CLIENT_SIGNATURES : UINT_MAX;
    while (left > 0 && tls_signer_await_request(socket, end)) {
        ssize_t n = recv(socket, &request, sizeof(request), MSG_DONTWAIT);
        if (n < 0 && (errno == EINTR || errno == EAGAIN))
            continue;
        if (n < (ssize_t)header)
            return;
        if (request.algorithm == END_SOON) { // the end can only become earlier
            uint64_t wanted = clock_boottime_ns() + request.is_hash * NSEC_PER_SEC;
            end = wanted < end ? wanted : end;
            continue;
        }
        answer_one(credentials, &request, (size_t)n - header, &answer, &length);
        if (send(socket, &answer, length, MSG_NOSIGNAL) < 0)
            return;
        left -= role == TLS_SIGNER_CLIENT;
    }
}

static int make_sockets(int ends[2], struct error *err)
{
    return socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) == 0
               ? 0
               : error_set_errno(err, errno, "TLS: making a socket to the key");
}

static int tls_signer_load(struct tls_credentials **credentials, const struct tls_files *files,
                           struct error *err)
{
    return tls_credentials_load(credentials, files->certificate, files->key, files->ca, err);
}

// The signer's process. Of its parent's descriptors it keeps only its end of the socket. Its first
// message reports whether the files could be loaded.
static void be_signer(const struct tls_files *files, enum tls_signer_role role, int socket)
{
    struct tls_credentials *credentials;
    struct error err = {0};
    for (int number = 1; number < NSIG; number++)
        signal(number, SIG_DFL);
    // The machine ignores or reports these signals. If they ended the signer, the machine could not
    // finish its migration.
    signal(SIGHUP, SIG_IGN);
    signal(SIGUSR1, SIG_IGN);
    signal(SIGUSR2, SIG_IGN);
    setsid(); // Ctrl-C is for the parent, which decides when the signer ends
    prctl(PR_SET_NAME, "ferry-key");
    int r = tls_signer_load(&credentials, files, &err);
    if (send(socket, &err, sizeof(err), MSG_NOSIGNAL) < 0 || r < 0)
        _exit(1);
    // Prevents core files, and keeps other processes of this user from reading the key. This comes
    // after loading, because the key file may have a name like /dev/fd/63.
    prctl(PR_SET_DUMPABLE, 0);
    int nowhere = open("/dev/null", O_RDWR);
    for (int fd = 0; fd < KEPT_FD; fd++)
        dup2(nowhere, fd);
    dup2(socket, KEPT_FD);
    close_range(KEPT_FD + 1, ~0U, 0);
    tls_signer_serve(credentials, KEPT_FD, role);
    _exit(0);
}

int tls_signer_start_process(const struct tls_files *files, enum tls_signer_role role, int *out,
                             struct error *err)
{
    int ends[2];
    if (make_sockets(ends, err) < 0)
        return -err->code;
    // Uses _Fork() instead of fork(): after fork(), libuv's handler in the child would close
    // descriptors that it takes for its own.
    pid_t child = _Fork();
    if (child == 0) {
        // Forks a second time, so that init becomes the parent and reaps the process.
        close(ends[0]);
        if (_Fork() == 0)
            be_signer(files, role, ends[1]);
        _exit(0);
    }
    int r = child < 0 ? error_set_errno(err, errno, "TLS: starting a process for the key") : 0;
    close(ends[1]);
    while (child > 0 && waitpid(child, NULL, 0) < 0 && errno == EINTR)
        continue;
    struct error sent = {0};
    if (r == 0 && recv(ends[0], &sent, sizeof(sent), 0) != (ssize_t)sizeof(sent))
        r = error_set(err, EIO, "TLS: the process for the key ended at once");
    if (r == 0 && sent.code) {
        sent.message[sizeof(sent.message) - 1] = 0;
        r = error_set(err, sent.code, "%s", sent.message);
    }
    if (r < 0)
        close(ends[0]);
    else
        *out = ends[0];
    return r;
}

struct signer_thread {
    struct tls_credentials *credentials;
    int socket;
    enum tls_signer_role role;
};

static void *signer_main(void *opaque)
{
    struct signer_thread *signer = opaque;
    tls_signer_serve(signer->credentials, signer->socket, signer->role);
    close(signer->socket);
    tls_credentials_free(signer->credentials);
    free(signer);
    return NULL;
}

int tls_signer_start_thread(const struct tls_files *files, enum tls_signer_role role, int *out,
                            struct error *err)
{
    int ends[2];
    pthread_t thread;
    struct signer_thread *signer = malloc(sizeof(*signer));
    if (!signer)
        return error_set(err, ENOMEM, "out of memory");
    *signer = (struct signer_thread){.role = role};
    int r = tls_signer_load(&signer->credentials, files, err);
    if (r == 0 && (r = make_sockets(ends, err)) < 0)
        tls_credentials_free(signer->credentials);
    if (r < 0) {
        free(signer);
        return r;
    }
    // NOLINTNEXTLINE(clang-analyzer-core.uninitialized.Assign): `r` is never positive
    signer->socket = ends[1];
    int code = pthread_create(&thread, NULL, signer_main, signer);
    if (code) {
        close(ends[0]);
        close(ends[1]);
        tls_credentials_free(signer->credentials);
        free(signer);
        return error_set_errno(err, code, "TLS: starting a thread for the key");
    }
    pthread_detach(thread);
    *out = ends[0];
    return 0;
}

// ---- the signer's clients ----

void tls_signer_end_soon(int socket, unsigned seconds)
{
    const struct request request = {.algorithm = END_SOON, .is_hash = seconds};
    struct iovec part = {(void *)(uintptr_t)&request, offsetof(struct request, data)};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};
    if (sendmsg(socket, &message, MSG_NOSIGNAL) < 0)
        return; // the signer has already ended
}

int tls_signer_sign(int socket, bool is_hash, gnutls_sign_algorithm_t algorithm,
                    const gnutls_datum_t *data, gnutls_datum_t *signature)
{
    struct request request = {.algorithm = algorithm, .is_hash = is_hash};
    struct answer answer;
    if (data->size > sizeof(request.data))
        return GNUTLS_E_INVALID_REQUEST;
    memcpy(request.data, data->data, data->size);
    struct iovec part = {&request, offsetof(struct request, data) + data->size};
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1};
    if (sendmsg(socket, &message, MSG_NOSIGNAL) < 0)
        return GNUTLS_E_PK_SIGN_FAILED;
    struct pollfd answered = {.fd = socket, .events = POLLIN};
    while (poll(&answered, 1, ANSWER_MS) < 0 && errno == EINTR)
        continue;
    ssize_t n = recv(socket, &answer, sizeof(answer), MSG_DONTWAIT);
    size_t header = offsetof(struct answer, signature);
    if (n < (ssize_t)header)
        return GNUTLS_E_PK_SIGN_FAILED;
    if (answer.code)
        return answer.code;
    signature->size = (unsigned)((size_t)n - header);
    signature->data = malloc(signature->size ? signature->size : 1);
    if (!signature->data)
        return GNUTLS_E_MEMORY_ERROR;
    memcpy(signature->data, answer.signature, signature->size);
    return 0;
}
