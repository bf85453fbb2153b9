#include "cli/access/ssh_target.h"

#include <fcntl.h>
#include <jansson.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/files/json_file.h"
#include "base/net/tcp.h"
#include "base/process/run_program.h"
#include "base/text/printable.h"
#include "migrate/channel.h"
#include "store/net/certificates.h"

enum { CERTIFICATE_DAYS = 7, ANSWER_LIMIT = 4096, PROBE_SECONDS = 3, ERRORS_LIMIT = 64 << 10 };
enum { STATUS_NO_LOGIN = 255, STATUS_NO_PROGRAM = 127 }; // of ssh, and of the shell there

bool ssh_target_is_meant(const char *to)
{
    return !strstr(to, "://") || strncmp(to, "ssh://", 6) == 0;
}

// ---- certificates ----

static int ssh_target_make_certificate(const struct certificate_pair *ca, const char *name,
                                       struct certificate_pair *out, struct error *err)
{
    const struct certificate_subject subject = {
        .name = name, .id = name, .seconds = CERTIFICATE_DAYS * 24 * 3600};
    int r = certificate_make_request(name, out, err);
    if (r)
        return r;
    char *request = out->certificate;
    out->certificate = NULL;
    r = certificate_sign(ca, request, &subject, &out->certificate, err);
    free(request);
    return r;
}

static int ssh_target_keep(struct ssh_target *t, unsigned index, const char *text,
                           struct error *err)
{
    t->fds[index] = memfd_create("tls", MFD_CLOEXEC);
    if (t->fds[index] < 0 || write(t->fds[index], text, strlen(text)) != (ssize_t)strlen(text))
        return error_set_errno(err, errno, "preparing TLS");
    snprintf(t->paths[index], sizeof(t->paths[index]), "/proc/self/fd/%d", t->fds[index]);
    return 0;
}

// A CA for this one migration signs a certificate for each side. Nobody keeps its key.
static json_t *ssh_target_make_request(struct ssh_target *t, struct error *err)
{
    struct certificate_pair ca, source = {0}, target = {0};
    json_t *request = NULL;
    int r = certificate_make_ca("migration", &ca, err);
    if (r)
        return NULL;
    r = ssh_target_make_certificate(&ca, "source", &source, err);
    if (!r)
        r = ssh_target_make_certificate(&ca, "target", &target, err);
    if (!r)
        r = ssh_target_keep(t, 0, source.certificate, err);
    if (!r)
        r = ssh_target_keep(t, 1, source.key, err);
    if (!r)
        r = ssh_target_keep(t, 2, ca.certificate, err);
    if (!r)
        request = json_pack("{s:s, s:s, s:s}", "ca", ca.certificate, "certificate",
                            target.certificate, "key", target.key);
    if (!r && !request)
        error_set(err, ENOMEM, "out of memory");
    certificate_pair_free(&ca);
    certificate_pair_free(&source);
    certificate_pair_free(&target);
    return request;
}

struct tls_files ssh_target_files(const struct ssh_target *t)
{
    return (struct tls_files){tls_source(t->paths[0]), tls_source(t->paths[1]),
                              tls_source(t->paths[2])};
}

// ---- ssh ----

// A hostile host prints as much as it likes, also when `ferry migrate` has ended. So the file for
// it can't grow. ssh discards the rest. Returns 0 or -errno.
static int ssh_target_collect_errors(struct ssh_target *t)
{
    t->errors = memfd_create("errors", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    bool is_limited = t->errors >= 0 && ftruncate(t->errors, ERRORS_LIMIT) == 0 &&
                      fcntl(t->errors, F_ADD_SEALS, F_SEAL_GROW) == 0;
    return is_limited ? 0 : -errno;
}

// The shell makes ssh ignore Ctrl-C, which cancels the migration. The answer to that may still have
// to pass through ssh. The target may use its images, because the user can read them by SSH anyway.
static int ssh_target_start(struct ssh_target *t, struct error *err)
{
    char control[sizeof(t->directory) + 16];
    int input[2] = {-1, -1}, output[2] = {-1, -1};
    snprintf(control, sizeof(control), "%s/control", t->directory);
    const char *arguments[] = {"sh",
                               "-c",
                               "trap '' INT HUP; exec ssh \"$@\"",
                               "ssh",
                               "-T",
                               "-M",
                               "-S",
                               control,
                               "-oControlPersist=no",
                               "-oRemoteCommand=none",
                               "--",
                               t->host,
                               t->offline ? "ferry receive --stdio --allow-images --offline"
                                          : "ferry receive --stdio --allow-images",
                               NULL};
    int r = ssh_target_collect_errors(t);
    if (!r && (pipe2(input, O_CLOEXEC) < 0 || pipe2(output, O_CLOEXEC) < 0))
        r = -errno;
    if (!r)
        r = program_start(arguments, input[0], output[1], t->errors, &t->ssh);
    if (input[0] >= 0)
        close(input[0]);
    if (output[1] >= 0)
        close(output[1]);
    t->input = input[1];
    t->output = output[0];
    return r ? error_set_errno(err, -r, "starting ssh") : 0;
}

// Explains why ssh has ended without an answer of the target.
static int ssh_target_explain(struct ssh_target *t, struct error *err)
{
    char reason[300] = "";
    int status = 0;
    close(t->input);
    t->input = -1;
    program_wait(t->ssh, &status);
    t->ssh = 0;
    // It shares the file's position with ssh: that is the end of what ssh has printed.
    if (ftruncate(t->errors, lseek(t->errors, 0, SEEK_CUR)) == 0)
        program_read_reason(t->errors, reason, sizeof(reason));
    printable_make(reason, strlen(reason), false);
    status = WIFEXITED(status) ? WEXITSTATUS(status) : -1;
    if (status == STATUS_NO_PROGRAM)
        return error_set(
            err, ENOENT,
            "'%s' has no ferry, or a command over SSH doesn't find it: install it there "
            "(ssh %s ferry version)",
            t->host, t->host);
    if (status == STATUS_NO_LOGIN)
        return error_set(err, ECONNREFUSED,
                         "logging in to '%s' by SSH: %s. Check it with `ssh %s true`. Without a "
                         "terminal, that must need no password",
                         t->host, reason, t->host);
    return error_set(err, EPROTO, "ferry on '%s' can't receive the machine: %s", t->host,
                     reason[0] ? reason : "it gave no reason");
}

// Reads lines until one is the target's. The files of a login shell may print others.
static int ssh_target_read_answer(struct ssh_target *t, json_t **answer, struct error *err)
{
    char line[ANSWER_LIMIT];
    for (size_t length = 0;;) {
        ssize_t n = read(t->output, line + length, 1);
        if (n < 0 && errno == EINTR)
            return error_set(err, ECANCELED, "cancelled");
        if (n <= 0)
            return ssh_target_explain(t, err);
        if (line[length] != '\n') {
            length += length + 1 < sizeof(line);
            continue;
        }
        *answer = json_loadb(line, length, 0, NULL);
        if (json_is_string(json_object_get(*answer, "to")))
            return 0;
        json_decref(*answer);
        length = 0;
    }
}

// ---- the way to the target ----

static int ssh_target_forward(struct ssh_target *t, struct error *err)
{
    char control[sizeof(t->directory) + 16], forward[sizeof(t->socket) + sizeof(t->address)];
    snprintf(t->socket, sizeof(t->socket), "%s/target", t->directory);
    snprintf(control, sizeof(control), "%s/control", t->directory);
    snprintf(forward, sizeof(forward), "%s:%s", t->socket, strstr(t->address, "://") + 3);
    const char *arguments[] = {"ssh",     "-F", "none",  "-S", control, "-O",
                               "forward", "-L", forward, "--", t->host, NULL};
    int r = run_program(arguments, "openssh-client", err);
    return r ? error_prefix(err, "'%s' doesn't answer at %s, and not through SSH", t->host,
                            t->address)
             : 0;
}

static int ssh_target_find_way(struct ssh_target *t, const json_t *answer, struct error *err)
{
    struct channel_address address;
    if (channel_address_parse_numeric(json_string_value(json_object_get(answer, "to")), &address,
                                      NULL) != 0 ||
        !address.tls)
        return error_set(err, EPROTO, "ferry on '%s' answers with no address: update it there",
                         t->host);
    channel_address_format(&address, t->address, sizeof(t->address));
    int probe = -1;
    if (json_is_true(json_object_get(answer, "direct")))
        probe = tcp_connect((struct sockaddr *)&address.address, address.length,
                            clock_monotonic_ns() + PROBE_SECONDS * NSEC_PER_SEC);
    if (probe < 0)
        return ssh_target_forward(t, err);
    close(probe);
    return 0;
}

int ssh_target_open(struct ssh_target *t, const char *host, json_t *details, bool offline,
                    struct error *err)
{
    *t = (struct ssh_target){.host = host,
                             .offline = offline,
                             .input = -1,
                             .output = -1,
                             .errors = -1,
                             .fds = {-1, -1, -1}};
    json_t *answer = NULL, *request = NULL;
    int r = host[0] == '-' || !host[0] ? error_set(err, EINVAL, "'%s' is no host for ssh", host)
                                       : program_check_installed("ssh", "openssh-client", err);
    if (!r && !mkdtemp(strcpy(t->directory, "/tmp/ferry-ssh.XXXXXX"))) {
        t->directory[0] = 0;
        r = error_set_errno(err, errno, "making a directory in /tmp");
    }
    signal(SIGPIPE, SIG_IGN); // ssh may end at any time
    if (!r) {
        request = ssh_target_make_request(t, err);
        r = request ? ssh_target_start(t, err) : -err->code;
    }
    if (!r)
        json_object_update(request, details);
    if (!r && (json_file_write(t->input, request) != 0 || write(t->input, "\n", 1) != 1))
        r = ssh_target_explain(t, err);
    if (!r)
        r = ssh_target_read_answer(t, &answer, err);
    if (!r)
        r = ssh_target_find_way(t, answer, err);
    json_decref(answer);
    json_decref(request);
    json_decref(details);
    return r;
}

void ssh_target_await_end(struct ssh_target *t)
{
    close(t->input);
    t->input = -1;
    waitpid(t->ssh, NULL, 0); // Ctrl-C ends this
}

void ssh_target_close(struct ssh_target *t)
{
    char path[sizeof(t->directory) + 16];
    int *const fds[] = {&t->input, &t->output, &t->errors, &t->fds[0], &t->fds[1], &t->fds[2]};
    for (size_t i = 0; i < sizeof(fds) / sizeof(fds[0]); i++)
        if (*fds[i] >= 0)
            close(*fds[i]);
    if (t->ssh > 0 && !t->address[0]) // it may still ask for a password
        kill(t->ssh, SIGTERM);
    if (!t->directory[0])
        return;
    snprintf(path, sizeof(path), "%s/target", t->directory);
    unlink(path);
    snprintf(path, sizeof(path), "%s/control", t->directory);
    unlink(path);
    rmdir(t->directory);
}
