#include "programs/ferry/access/ssh_target.h"

#include <fcntl.h>
#include <inttypes.h>
#include <jansson.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/net/stream_tunnel.h"
#include "base/net/tcp.h"
#include "base/process/program_log.h"
#include "base/process/run_program.h"
#include "base/sandbox/helper_process.h"
#include "base/text/message.h"
#include "migrate/channel.h"

enum { ANSWER_LIMIT = 1 << 20, ERRORS_LIMIT = 64 << 10 };
// The time for a login is that of sshd, and includes typing a password.
enum { LOGIN_SECONDS = 120, PROBE_SECONDS = 3, CANCEL_POLL_MS = 250, END_MS = 30000 };
enum { NOTE_SECONDS = 5 }; // after which the user learns what the command waits for
enum { STATUS_NO_LOGIN = 255, STATUS_NO_PROGRAM = 127 }; // of ssh, and of the shell there

bool ssh_target_is_meant(const char *to)
{
    return !strstr(to, "://") || strncmp(to, "ssh://", 6) == 0;
}

// ---- ssh ----

// A hostile host can print without limit, even after `ferry migrate` has exited. So the file for
// its error output has a fixed size. ssh discards the rest. Returns 0 or -errno.
static int ssh_target_collect_errors(struct ssh_target *t)
{
    t->errors = program_log_create(ERRORS_LIMIT);
    return t->errors < 0 ? t->errors : 0;
}

// ssh ignores the signals that cancel a migration, because it may still have to carry the outcome.
// The target may use its images, which the user can read over SSH anyway.
static int ssh_target_start(struct ssh_target *t, struct error *err)
{
    const struct ssh_login *login = &t->login;
    json_auto_t *command =
        json_sprintf("%s receive --stdio --allow-images%s %s", login->program,
                     login->offline ? " --offline" : "", login->name ? login->name : "");
    const char *arguments[] = {"sh",
                               "-c",
                               "trap '' INT HUP TERM QUIT; exec ssh \"$@\"",
                               "ssh",
                               SSH_COMMAND_OPTIONS,
                               "-oServerAliveInterval=15",
                               "-oServerAliveCountMax=4",
                               "--",
                               login->host,
                               json_string_value(command),
                               NULL};
    int ends[2], r = command ? ssh_target_collect_errors(t) : -EILSEQ;
    if (r || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return error_set_errno(err, r ? -r : errno, "cannot run ssh");
    t->stream = ends[0];
    r = program_start(arguments, ends[1], ends[1], t->errors, &t->ssh);
    close(ends[1]);
    return r ? error_set_errno(err, -r, "cannot run ssh") : 0;
}

int ssh_target_log_out(struct ssh_target *t)
{
    int status = 0;
    descriptor_close(&t->stream);
    descriptor_close(&t->tunnel);
    int r = program_wait_within(t->ssh, END_MS, &status);
    t->ssh = 0;
    return !r && WIFEXITED(status) ? WEXITSTATUS(status) : -1;
}

// Explains why ssh exited without an answer of the target.
static int ssh_target_explain(struct ssh_target *t, struct error *err)
{
    static const char own[] = " receive: "; // follows "ferry", or "ferry:" in 0.4.0
    const char *host = t->login.host;
    char line[sizeof("ferry:") + sizeof(own) + sizeof(err->message) + 1] = "";
    int status = ssh_target_log_out(t);
    // This descriptor shares its file position with ssh, so the position is the end of ssh's
    // output.
    if (ftruncate(t->errors, lseek(t->errors, 0, SEEK_CUR)) == 0)
        program_read_reason(t->errors, line, sizeof(line));
    if (*line && line[strlen(line) - 1] == '.')
        line[strlen(line) - 1] = 0;
    const char *prefix = strstr(line, own);
    const char *reason = "unknown error";
    if (prefix)
        reason = prefix + strlen(own);
    else if (*line)
        reason = line + (strncmp(line, "ssh: ", strlen("ssh: ")) == 0 ? strlen("ssh: ") : 0);
    if (status == STATUS_NO_PROGRAM)
        return error_set(err, ENOENT,
                         "ferry not found on '%s'. Install it there, or specify its location with "
                         "--ferry-path. To check, run: ssh %s %s version",
                         host, host, t->login.program);
    if (status == STATUS_NO_LOGIN)
        return error_set(err, ECONNREFUSED,
                         "cannot log in to '%s' over SSH. The ssh client reported \"%s\". To check "
                         "that passwordless login works, run: ssh %s true",
                         host, reason, host);
    message_from_peer(line);
    return error_set(err, EPROTO, "host '%s' can't receive the machine: %s", host, reason);
}

// Removes the complete lines from `text`, and returns the answer if one of them ends with it. The
// start-up files of a shell may print anything before, also without a line feed.
static json_t *ssh_target_find_answer(char *text, size_t *length)
{
    static const char begin[] = "{\"to\": \"tls:";
    char *line = text;
    for (char *end; (end = memchr(line, '\n', *length - (size_t)(line - text))); line = end + 1) {
        const char *found = memmem(line, (size_t)(end - line), begin, strlen(begin));
        json_t *answer = found ? json_loadb(found, (size_t)(end - found), 0, NULL) : NULL;
        if (answer)
            return answer;
    }
    if (line == text && *length == ANSWER_LIMIT)
        line += ANSWER_LIMIT / 2;
    *length -= (size_t)(line - text);
    memmove(text, line, *length);
    return NULL;
}

static int ssh_target_report_timeout(const struct ssh_login *login, struct error *err)
{
    return error_set(err, ETIMEDOUT,
                     "timed out waiting for ferry to start on host '%s'. A shell startup file on "
                     "that host, such as .bashrc, may be blocking it. Check that this command "
                     "finishes without prompting: ssh %s %s version",
                     login->host, login->host, login->program);
}

// Sends and receives at the same time, because a login may print much before ferry reads.
static int ssh_target_exchange(struct ssh_target *t, const json_t *request, struct error *err)
{
    const uint64_t deadline = clock_monotonic_ns() + t->login.timeout_ns;
    uint64_t note_at = clock_monotonic_ns() + NOTE_SECONDS * NSEC_PER_SEC;
    auto_free char *line = json_dumps(request, JSON_COMPACT);
    auto_free char *text = malloc(ANSWER_LIMIT);
    if (!line || !text)
        return error_set(err, ENOMEM, "out of memory");
    size_t size = strlen(line) + 1, sent = 0, length = 0;
    line[size - 1] = '\n';
    while (!t->answer) {
        struct pollfd ready = {.fd = t->stream, .events = sent < size ? POLLIN | POLLOUT : POLLIN};
        if (*t->login.cancelled)
            return error_set(err, ECANCELED, "cancelled");
        if (clock_monotonic_ns() >= deadline)
            return ssh_target_report_timeout(&t->login, err);
        if (clock_monotonic_ns() >= note_at) { // a plain line, because ssh may ask for a password
            fprintf(stderr,
                    "waiting for SSH login to '%s' (timeout: %" PRIu64
                    " s). To see where it's stuck, run: ssh -v %s %s version\n",
                    t->login.host, t->login.timeout_ns / NSEC_PER_SEC, t->login.host,
                    t->login.program);
            note_at = UINT64_MAX;
        }
        poll(&ready, 1, CANCEL_POLL_MS);
        ssize_t n = send(t->stream, line + sent, size - sent, MSG_DONTWAIT | MSG_NOSIGNAL);
        if (n >= 0)
            sent += (size_t)n;
        else if (errno != EAGAIN)
            sent = size;
        n = recv(t->stream, text + length, ANSWER_LIMIT - length, MSG_DONTWAIT);
        if (n == 0 || (n < 0 && errno != EAGAIN))
            return ssh_target_explain(t, err);
        length += n > 0 ? (size_t)n : 0;
        t->answer = ssh_target_find_answer(text, &length);
    }
    return 0;
}

// ---- the way to the target ----

static int ssh_tunnel_run(void *arguments, struct error *err)
{
    signal(SIGPIPE, SIG_IGN);
    int r = stream_tunnel_accept(HELPER_FIRST_FD, HELPER_FIRST_FD + 1, HELPER_SOCKET);
    return r ? error_set_errno(err, -r, "the SSH tunnel failed") : 0;
}

// local_socket_accept() reads the map of user IDs.
HELPER_KIND(tunnel_helper, .name = "ferry-tunnel", .calls = CALLS_READ_FILES,
            .run = ssh_tunnel_run);

// The tunnel is a process, because its connections may outlast the command. An abstract socket
// leaves no file behind.
static int ssh_target_start_tunnel(struct ssh_target *t, struct error *err)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct uuid id;
    char text[UUID_TEXT_SIZE];
    if (uuid_generate_random(&id) != 0)
        return error_set(err, EIO, "getrandom() failed");
    snprintf(t->socket, sizeof(t->socket), "@ferry-tunnel-%s", uuid_format(&id, text));
    strcpy(address.sun_path + 1, t->socket + 1);
    auto_close int listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (listener < 0 || bind(listener, (struct sockaddr *)&address, sizeof(address)) < 0 ||
        listen(listener, LOCAL_SOCKET_BACKLOG) < 0)
        return error_set_errno(err, errno, "cannot create a socket for the SSH tunnel");
    const struct helper_request request = {
        .kind = &tunnel_helper, .fds = {t->stream, listener}, .fd_count = 2};
    int r = helper_start(&request, &t->tunnel, err);
    descriptor_close(&t->stream);
    return r;
}

static int ssh_target_find_way(struct ssh_target *t, struct error *err)
{
    struct channel_address address;
    if (channel_address_parse_numeric(json_field_text(t->answer, "to"), &address, NULL) != 0 ||
        !address.tls)
        return error_set(err, EPROTO,
                         "host '%s' didn't report an address. Upgrade ferry on that host",
                         t->login.host);
    channel_address_format(&address, t->address, sizeof(t->address));
    auto_close int probe = -1;
    if (json_is_true(json_object_get(t->answer, "direct")))
        probe = tcp_connect((struct sockaddr *)&address.address, address.length,
                            clock_monotonic_ns() + PROBE_SECONDS * NSEC_PER_SEC);
    t->is_direct = probe >= 0;
    return ssh_target_start_tunnel(t, err); // a firewall may still refuse later connections
}

int ssh_target_open(struct ssh_target *t, const struct ssh_login *login, json_t *details,
                    struct error *err)
{
    *t = (struct ssh_target){.login = *login, .stream = -1, .errors = -1, .tunnel = -1};
    if (!login->program)
        t->login.program = "ferry";
    if (!login->timeout_ns || login->timeout_ns > LOGIN_SECONDS * NSEC_PER_SEC)
        t->login.timeout_ns = LOGIN_SECONDS * NSEC_PER_SEC;
    if (login->host[0] == '-' || !login->host[0])
        return error_set(err, EINVAL, "invalid SSH host '%s'", login->host);
    int r = program_check_installed("ssh", "openssh-client", err);
    json_auto_t *request = r ? NULL : migration_keys_create(&t->keys, err);
    if (!request)
        return -err->code;
    r = json_object_update(request, details) ? error_set(err, ENOMEM, "out of memory")
                                             : ssh_target_start(t, err);
    if (!r)
        r = ssh_target_exchange(t, request, err);
    return r ? r : ssh_target_find_way(t, err);
}

void ssh_target_close(struct ssh_target *t)
{
    int *const fds[] = {&t->stream, &t->tunnel, &t->errors};
    if (!t->login.host)
        return;
    for (size_t i = 0; i < sizeof(fds) / sizeof(fds[0]); i++)
        descriptor_close(fds[i]);
    if (t->ssh > 0 && !t->answer) // ssh may still be asking for a password, and ignores SIGTERM
        kill(t->ssh, SIGALRM);
    migration_keys_close(&t->keys);
    json_decref(t->answer);
}
