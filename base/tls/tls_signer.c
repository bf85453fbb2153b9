#include "base/tls/tls_signer.h"

#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/sandbox/helper_process.h"

enum {
    DATA_LIMIT = 256,       // a hash; or 64 spaces, a text and a hash (TLS 1.3)
    SIGNATURE_LIMIT = 2048, // RSA of 16384 bits
    ANSWER_MS = 10000,
    WAIT_MS = 3600 * 1000,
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
               : error_set_errno(err, errno, "cannot create the TLS signer socket");
}

static int tls_signer_load(struct tls_credentials **credentials, const struct tls_files *files,
                           struct error *err)
{
    return tls_credentials_load(credentials, files->certificate, files->key, files->ca, err);
}

enum { SIGNER_FILES = 3 }; // as in struct tls_files

struct signer_process {
    enum tls_signer_role role;
    char names[SIGNER_FILES][256]; // for messages; empty if there is no such file
};

static int tls_signer_prepare(void *arguments, struct error *err)
{
    // Prevents core files, and keeps other processes of this user from reading the key.
    prctl(PR_SET_DUMPABLE, 0);
    return gnutls_library_load(err);
}

// Its first message reports whether the files could be loaded.
static int tls_signer_run(void *arguments, struct error *err)
{
    const struct signer_process *signer = arguments;
    const char *ca = signer->names[2];
    const struct tls_files files = {{signer->names[0], HELPER_FIRST_FD},
                                    {signer->names[1], HELPER_FIRST_FD + 1},
                                    *ca ? (struct tls_source){ca, HELPER_FIRST_FD + 2}
                                        : tls_source(NULL)};
    struct tls_credentials *credentials;
    int r = tls_signer_load(&credentials, &files, err);
    for (int i = 0; i < SIGNER_FILES; i++)
        close(HELPER_FIRST_FD + i);
    if (helper_send(HELPER_SOCKET, err, sizeof(*err), -1) == 0 && r == 0)
        tls_signer_serve(credentials, HELPER_SOCKET, signer->role);
    return 0;
}

HELPER_KIND(signer_helper, .name = "ferry-key", .prepare = tls_signer_prepare,
            .run = tls_signer_run);

static int tls_signer_await_start(int socket, struct error *err)
{
    union {
        struct error loaded;
        char text[sizeof(struct error) + 1]; // if the helper has failed before
    } sent = {.text = ""};
    fcntl(socket, F_SETFL, 0); // it blocks, as the socket to a thread does
    ssize_t n = TEMP_FAILURE_RETRY(recv(socket, &sent, sizeof(sent.loaded), 0));
    if (n <= 0)
        return error_set(err, EIO, "the TLS signer process exited on startup");
    if (n != (ssize_t)sizeof(sent.loaded))
        return error_set(err, ENOSYS, "%s", sent.text);
    return sent.loaded.code ? error_set(err, sent.loaded.code, "%s", sent.loaded.message) : 0;
}

// This process opens the files, because they may have names like /dev/fd/63.
int tls_signer_start_process(const struct tls_files *files, enum tls_signer_role role, int *out,
                             struct error *err)
{
    static const char *const what[] = {"certificate", "key", "CA file"};
    const struct tls_source sources[] = {files->certificate, files->key, files->ca};
    struct signer_process signer = {.role = role};
    struct helper_request request = {.kind = &signer_helper,
                                     .arguments = &signer,
                                     .size = sizeof(signer),
                                     .fds = {-1, -1, -1},
                                     .fd_count = SIGNER_FILES};
    int socket = -1, r = 0;
    for (int i = 0; i < SIGNER_FILES && sources[i].name && !r; i++) {
        snprintf(signer.names[i], sizeof(signer.names[i]), "%s", sources[i].name);
        request.fds[i] = sources[i].fd >= 0 ? fcntl(sources[i].fd, F_DUPFD_CLOEXEC, 0)
                                            : open(sources[i].name, O_RDONLY | O_CLOEXEC);
        if (request.fds[i] < 0)
            r = error_set_errno(err, errno, "cannot open TLS %s '%s'", what[i], sources[i].name);
    }
    if (!r)
        r = helper_start(&request, &socket, err);
    for (int i = 0; i < SIGNER_FILES; i++)
        cleanup_close(&request.fds[i]);
    if (!r)
        r = tls_signer_await_start(socket, err);
    if (r)
        cleanup_close(&socket);
    else
        *out = socket;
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
    if (r == 0) {
        r = make_sockets(ends, err);
        if (r < 0)
            tls_credentials_free(signer->credentials);
    }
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
        return error_set_errno(err, code, "cannot start the TLS signer thread");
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
        return; // the signer has already exited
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
    TEMP_FAILURE_RETRY(poll(&answered, 1, ANSWER_MS));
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
