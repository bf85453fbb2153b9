// Runs a command, and carries its input, output and signals.
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pty.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "programs/ferry-guest/children.h"
#include "programs/ferry-guest/login_session.h"
#include "programs/ferry-guest/measured_command.h"
#include "programs/ferry-guest/requests.h"
#include "programs/ferry-guest/users.h"

enum {
    PIPE_LIMIT = 1 << 20,       // the most that a pipe or a terminal holds
    KERNEL_RECORD_LIMIT = 8192, // a read of /dev/kmsg needs this much space
    // Enough to report an out-of-memory kill that takes the session down, but too few for a
    // verbose kernel to disturb a measurement.
    KERNEL_MEASURED_CHUNKS = 200,
};
#define STREAMS_WAIT_NS NSEC_PER_SEC // from a command's exit to the end of its streams

struct command {
    struct guest_channel *channel;
    struct guest_channel *session_link; // NULL without a login session
    char user[USER_TEXT_SIZE], directory[PATH_MAX];
    char **arguments, **environment;
    enum guest_purpose purpose;
    int kernel_log; // -1: none
    bool has_input, has_terminal, is_detached, ignores_hangup, was_signalled, has_timed_out;
    bool is_executed; // the child has become the program; only known if the client needs that
    struct winsize size;
    pid_t pid;
    int child_signal;
    int ours[3], theirs[3]; // the ends of the standard streams; -1 when closed
    // The client sends more input only after GUEST_MESSAGE_INPUT_TAKEN. So a command that doesn't
    // read still gets signals.
    uint8_t input[GUEST_CHUNK_SIZE];
    size_t input_start, input_end;
    uint64_t output_bytes;
    bool is_measured;
    struct held_output held[3]; // with `is_measured`, for the two output streams
};

// ---- the start ----

// The list lasts as long as this process.
static char **command_read_list(struct byte_reader *body)
{
    const size_t count = byte_reader_u32(body);
    char **list = count <= byte_reader_left(body) ? calloc(count + 1, sizeof(*list)) : NULL;
    for (size_t i = 0, length; list && i < count; i++) {
        const uint8_t *text = byte_reader_blob(body, GUEST_MESSAGE_LIMIT, &length);
        list[i] = text ? strndup((const char *)text, length) : NULL;
        body->failed |= !list[i];
    }
    return list;
}

static void command_read_size(struct command *c)
{
    c->size.ws_row = byte_reader_u16(&c->channel->body);
    c->size.ws_col = byte_reader_u16(&c->channel->body);
}

static int command_read_request(struct command *c, struct error *err)
{
    struct byte_reader *body = &c->channel->body;
    const bool has_user = byte_reader_string(body, c->user, sizeof(c->user));
    const bool has_directory = byte_reader_string(body, c->directory, sizeof(c->directory));
    c->has_input = byte_reader_u8(body);
    c->has_terminal = byte_reader_u8(body);
    command_read_size(c);
    c->arguments = command_read_list(body);
    c->environment = command_read_list(body);
    c->is_detached = byte_reader_left(body) && byte_reader_u8(body);
    c->is_measured = byte_reader_left(body) && byte_reader_u8(body);
    for (int i = STDOUT_FILENO; i <= STDERR_FILENO && c->is_measured; i++) {
        c->held[i].size = byte_reader_u32(body);
        c->held[i].ring = c->held[i].size ? malloc(c->held[i].size) : NULL;
        if (c->held[i].size && !c->held[i].ring)
            return error_set(err, ENOMEM, "cannot allocate the command's output buffer");
    }
    c->purpose = byte_reader_left(body) ? byte_reader_u8(body) : GUEST_FOR_FERRY;
    c->ignores_hangup = byte_reader_left(body) && byte_reader_u8(body);
    if (!has_user || !has_directory || body->failed)
        return guest_message_refuse(err);
    return c->arguments && *c->arguments && c->environment ? 0 : guest_message_refuse(err);
}

static int command_set_environment(const struct command *c, struct error *err)
{
    if (c->has_terminal)
        setenv("TERM", "xterm", 1);
    for (char **variable = c->environment; *variable; variable++)
        putenv(*variable);
    return chdir(c->directory)
               ? error_set_errno(err, errno, "cannot change directory to '%s'", c->directory)
               : 0;
}

static bool command_open_streams(struct command *c)
{
    int master = -1, terminal = -1;
    if (c->has_terminal && openpty(&master, &terminal, NULL, NULL, &c->size) != 0)
        return false;
    for (int i = 0; i < 3; i++) {
        int ends[2];
        if (i != STDIN_FILENO && c->is_measured && !c->held[i].size) {
            c->ours[i] = -1;
            c->theirs[i] = open("/dev/null", O_WRONLY | O_CLOEXEC);
            if (c->theirs[i] < 0)
                return false;
            continue;
        }
        if (!c->has_terminal && pipe2(ends, O_CLOEXEC) != 0)
            return false;
        c->ours[i] = c->has_terminal ? fcntl(master, F_DUPFD_CLOEXEC, 3) : ends[i == 0];
        c->theirs[i] = c->has_terminal ? fcntl(terminal, F_DUPFD_CLOEXEC, 3) : ends[i != 0];
        fcntl(c->ours[i], F_SETFL, O_NONBLOCK);
    }
    return !c->has_terminal || (close(master) == 0 && close(terminal) == 0);
}

static void command_close_stream(struct command *c, int stream)
{
    descriptor_close(&c->ours[stream]);
}

// Writes a byte to `failure` if the program can't be executed.
static void command_exec_child(const struct command *c, int failure)
{
    sigset_t none;
    setsid();
    request_protect_from_oom_killer(false);
    for (int number = 1; number < NSIG; number++)
        signal(number, number == SIGHUP && c->ignores_hangup ? SIG_IGN : SIG_DFL);
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    for (int i = 0; i < 3; i++)
        dup2(c->theirs[i], i);
    if (c->has_terminal)
        ioctl(STDIN_FILENO, TIOCSCTTY, 0);
    execvp(c->arguments[0], c->arguments);
    const int code = errno;
    (void)!write(failure, "", 1);
    fprintf(stderr, "ferry: cannot run '%s' in the guest: %s\n", c->arguments[0], strerror(code));
    _exit(code == ENOENT ? 127 : 126);
}

// A shutdown signals this process and the command together. This process must outlive the command,
// which would otherwise die of SIGPIPE at its next line. `how` is SIG_BLOCK or SIG_UNBLOCK.
static void command_mask_end_signals(int how)
{
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGTERM);
    sigaddset(&signals, SIGHUP);
    sigprocmask(how, &signals, NULL);
}

static int command_start_child(struct command *c, struct error *err)
{
    sigset_t child;
    int failure[2]; // the reading end stays open, so that the child gets no SIGPIPE
    sigemptyset(&child);
    sigaddset(&child, SIGCHLD);
    sigprocmask(SIG_BLOCK, &child, NULL);
    c->child_signal = signalfd(-1, &child, SFD_CLOEXEC | SFD_NONBLOCK);
    if (c->child_signal < 0 || !command_open_streams(c) || pipe2(failure, O_CLOEXEC) != 0)
        return error_set_errno(err, errno, "cannot start '%s'", c->arguments[0]);
    prctl(PR_SET_CHILD_SUBREAPER, 1); // so that a timeout finds all descendants
    command_mask_end_signals(SIG_BLOCK);
    c->pid = fork();
    if (c->pid < 0)
        return error_set_errno(err, errno, "cannot start '%s'", c->arguments[0]);
    if (c->pid == 0)
        command_exec_child(c, failure[1]);
    close(failure[1]);
    const bool start_counts = c->is_detached || c->purpose == GUEST_FOR_RUN;
    c->is_executed = start_counts && read(failure[0], &(char){0}, 1) == 0;
    // A terminal stays open here: closing its last descriptor would hang it up too early.
    for (int i = 0; i < 3 && !c->has_terminal; i++)
        close(c->theirs[i]);
    if (c->has_terminal)
        command_close_stream(c, STDERR_FILENO);
    if (!c->has_input)
        command_close_stream(c, STDIN_FILENO);
    if (c->is_executed && c->purpose == GUEST_FOR_RUN)
        return guest_message_send(c->channel, GUEST_MESSAGE_STARTED, NULL, 0, err);
    return 0;
}

// ---- while it runs ----

static void command_signal(struct command *c, int number)
{
    c->was_signalled = true;
    if (kill(-c->pid, number) != 0)
        kill(c->pid, number); // the child hasn't called setsid() yet
}

static int command_take_message(struct command *c, struct error *err)
{
    struct byte_reader *body = &c->channel->body;
    int r = guest_message_receive(c->channel, err);
    if (r)
        return r;
    if (c->channel->type == GUEST_MESSAGE_SIGNAL) {
        command_signal(c, byte_reader_u8(body));
        c->has_timed_out |= byte_reader_left(body) && byte_reader_u8(body);
    } else if (c->channel->type == GUEST_MESSAGE_RESIZE) {
        command_read_size(c);
        ioctl(c->ours[STDOUT_FILENO], TIOCSWINSZ, &c->size);
    } else if (c->channel->type != GUEST_MESSAGE_INPUT || c->input_end ||
               body->length > sizeof(c->input)) {
        return guest_message_refuse(err);
    } else if (body->length) {
        c->input_end = body->length;
        memcpy(c->input, body->data, body->length);
    } else if (c->has_terminal) {
        c->input_end = 2; // the first Ctrl-D may only end an unfinished line
        memset(c->input, CEOF, c->input_end);
    } else {
        command_close_stream(c, STDIN_FILENO);
    }
    return 0;
}

static int command_pass_input(struct command *c, struct error *err)
{
    ssize_t n = write(c->ours[0], c->input + c->input_start, c->input_end - c->input_start);
    if (n < 0 && errno != EAGAIN)
        command_close_stream(c, STDIN_FILENO);
    c->input_start += n > 0 ? (size_t)n : 0;
    if (c->input_start < c->input_end)
        return 0;
    c->input_start = c->input_end = 0;
    return guest_message_send(c->channel, GUEST_MESSAGE_INPUT_TAKEN, NULL, 0, err);
}

static uint8_t command_output_type(int stream)
{
    return stream == STDOUT_FILENO ? GUEST_MESSAGE_OUTPUT : GUEST_MESSAGE_ERROR_OUTPUT;
}

// Sends or holds what the stream has, until at least `enough` bytes are read.
static int command_pass_output(struct command *c, int stream, ssize_t enough, struct error *err)
{
    uint8_t chunk[GUEST_CHUNK_SIZE];
    int r = 0;
    for (ssize_t n = 1; !r && n > 0 && enough > 0 && c->ours[stream] >= 0; enough -= n) {
        n = c->is_measured ? held_output_read(&c->held[stream], c->ours[stream])
                           : read(c->ours[stream], chunk, sizeof(chunk));
        c->output_bytes += n > 0 ? (size_t)n : 0;
        if (n > 0 && !c->is_measured)
            r = guest_message_send(c->channel, command_output_type(stream), chunk, (size_t)n, err);
        else if (n == 0 || (n < 0 && errno != EAGAIN))
            command_close_stream(c, stream);
    }
    return r;
}

bool request_send_kernel_log(struct guest_channel *channel, int kernel_log, unsigned chunks)
{
    uint8_t chunk[GUEST_CHUNK_SIZE];
    for (bool has_more = kernel_log >= 0; has_more && chunks; chunks--) {
        size_t used = 0;
        while (has_more && used + KERNEL_RECORD_LIMIT <= sizeof(chunk)) {
            const ssize_t n = read(kernel_log, chunk + used, sizeof(chunk) - used);
            used += n > 0 ? (size_t)n : 0;
            has_more = n > 0 || (n < 0 && errno == EPIPE); // EPIPE: records were overwritten
            if (!has_more && (n == 0 || errno != EAGAIN))
                kernel_log = -1;
        }
        if (used)
            guest_message_send(channel, GUEST_MESSAGE_KERNEL_LOG, chunk, used, NULL);
    }
    return kernel_log >= 0;
}

// Returns whether the command has exited. Also collects its orphans.
static bool command_collect_children(const struct command *c, int *status, struct rusage *usage)
{
    pid_t child;
    while ((child = wait4(-1, status, WNOHANG, usage)) > 0)
        if (child == c->pid)
            return true;
    return false;
}

static int command_await_exit(struct command *c, int *status, struct rusage *usage,
                              struct error *err)
{
    int r = 0, log_budget = KERNEL_MEASURED_CHUNKS;
    while (!r) {
        struct signalfd_siginfo info;
        struct pollfd fds[] = {{.fd = c->input_end ? c->ours[0] : -1, .events = POLLOUT},
                               {.fd = c->ours[1], .events = POLLIN},
                               {.fd = c->ours[2], .events = POLLIN},
                               {.fd = c->channel->fd, .events = POLLIN},
                               {.fd = c->child_signal, .events = POLLIN},
                               {.fd = log_budget ? c->kernel_log : -1, .events = POLLIN}};
        poll(fds, sizeof(fds) / sizeof(fds[0]), -1);
        if (fds[4].revents && read(c->child_signal, &info, sizeof(info)) > 0 &&
            command_collect_children(c, status, usage))
            return 0;
        for (int i = 0; i < 3 && !r; i++)
            if (fds[i].revents)
                r = i ? command_pass_output(c, i, 1, err) : command_pass_input(c, err);
        if (fds[5].revents && !request_send_kernel_log(c->channel, c->kernel_log, 1))
            c->kernel_log = -1;
        if (fds[5].revents && c->is_measured)
            log_budget--;
        if (!r && fds[3].revents)
            r = command_take_message(c, err);
    }
    return r;
}

// ---- the end ----

static uint64_t command_ns_of(struct timeval time)
{
    return (uint64_t)time.tv_sec * NSEC_PER_SEC + (uint64_t)time.tv_usec * 1000;
}

static bool command_has_output(const struct command *c)
{
    return c->ours[STDOUT_FILENO] >= 0 || c->ours[STDERR_FILENO] >= 0;
}

static void command_release_terminal(struct command *c)
{
    for (int i = 0; i < 3 && c->has_terminal; i++)
        close(c->theirs[i]);
}

// A filter such as tee may still have the last lines. A server in the background never closes the
// streams, so both the wait and the bytes have a limit. A slow client doesn't use up the wait.
static int command_finish_output(struct command *c, struct error *err)
{
    uint64_t waited_ns = 0;
    int r = 0;
    for (int i = STDOUT_FILENO; i <= STDERR_FILENO && !r; i++)
        r = command_pass_output(c, i, PIPE_LIMIT, err);
    command_release_terminal(c);
    const uint64_t limit = c->output_bytes + PIPE_LIMIT;
    while (!r && command_has_output(c) && waited_ns < STREAMS_WAIT_NS && c->output_bytes < limit) {
        struct pollfd fds[] = {{.fd = c->ours[1], .events = POLLIN},
                               {.fd = c->ours[2], .events = POLLIN}};
        const uint64_t begin = clock_monotonic_ns();
        poll(fds, 2, clock_poll_ms(STREAMS_WAIT_NS - waited_ns));
        waited_ns += clock_monotonic_ns() - begin;
        for (int i = 0; i < 2 && !r; i++)
            if (fds[i].revents)
                r = command_pass_output(c, i + 1, 1, err);
    }
    return r;
}

// Background processes would die of SIGPIPE at their next line. So a process outlives the session,
// and drops their output until they have exited.
static void command_discard_output(struct command *c)
{
    if (!command_has_output(c) || fork() != 0)
        return;
    close(c->channel->fd);
    (void)!chdir("/");
    if (!c->is_detached)
        command_close_stream(c, STDIN_FILENO);
    while (command_has_output(c)) {
        struct pollfd fds[] = {{.fd = c->ours[1], .events = POLLIN},
                               {.fd = c->ours[2], .events = POLLIN}};
        poll(fds, 2, -1);
        for (int i = 0; i < 2; i++) {
            const ssize_t n = fds[i].revents ? read(fds[i].fd, c->input, sizeof(c->input)) : 1;
            if (n == 0 || (n < 0 && errno != EAGAIN))
                command_close_stream(c, i + 1);
        }
    }
    _exit(0);
}

// For a command that has got a signal. Only a timeout also terminates other process groups:
// programs such as tmux must outlast a terminal that was closed. The children of sudo can be killed
// only by root.
static void command_kill_rest(const struct command *c)
{
    kill(-c->pid, SIGKILL);
    if (!c->has_timed_out)
        return;
    if (c->session_link) {
        login_session_kill_descendants(c->session_link);
    } else {
        (void)!seteuid(0);
        kill_descendants(getpid());
    }
}

// The client has gone. In a shutdown, the command has got SIGTERM, and may finish shutting down.
static void command_abandon(struct command *c)
{
    sigset_t pending;
    sigpending(&pending);
    if (sigismember(&pending, SIGTERM) && !c->has_terminal) {
        command_discard_output(c);
    } else {
        command_signal(c, SIGKILL);
        command_kill_rest(c);
        waitpid(c->pid, NULL, 0);
    }
}

static int command_run_to_exit(struct command *c, struct error *err)
{
    struct byte_writer body = {0};
    struct rusage usage = {0};
    int status = 0, r = command_set_environment(c, err);
    if (c->is_measured) // keeps the boot's records out of the measurement
        request_send_kernel_log(c->channel, c->kernel_log, KERNEL_LAST_CHUNKS);
    const uint64_t begin = clock_monotonic_ns();
    if (!r)
        r = command_start_child(c, err);
    if (r)
        return r;
    const bool runs_on = c->is_detached && c->is_executed;
    if (!runs_on)
        r = command_await_exit(c, &status, &usage, err);
    if (r) {
        command_abandon(c);
        return r;
    }
    byte_writer_u8(&body, WIFSIGNALED(status) ? 128 + WTERMSIG(status) : WEXITSTATUS(status));
    byte_writer_u64(&body, clock_monotonic_ns() - begin);
    byte_writer_u64(&body, command_ns_of(usage.ru_utime));
    byte_writer_u64(&body, command_ns_of(usage.ru_stime));
    byte_writer_u64(&body, (uint64_t)usage.ru_maxrss * 1024);
    char left_running[GUEST_LEFT_RUNNING_SIZE] = "";
    if (c->is_measured)
        list_living_children(left_running);
    if (c->was_signalled)
        command_kill_rest(c);
    if (runs_on)
        command_release_terminal(c);
    else
        r = command_finish_output(c, err);
    for (int i = STDOUT_FILENO; i <= STDERR_FILENO && !r; i++)
        r = held_output_send(&c->held[i], c->channel, command_output_type(i), err);
    request_send_kernel_log(c->channel, c->kernel_log, KERNEL_LAST_CHUNKS);
    command_discard_output(c);
    // In a shutdown, this process exits here: `ferry run` would kill the machine after the status.
    command_mask_end_signals(SIG_UNBLOCK);
    byte_writer_u8(&body, WIFSIGNALED(status) ? WTERMSIG(status) : 0);
    for (int i = STDOUT_FILENO; i <= STDERR_FILENO; i++)
        byte_writer_u8(&body, c->held[i].total > c->held[i].size);
    byte_writer_string(&body, left_running);
    return r ? r : guest_message_send_writer(c->channel, GUEST_MESSAGE_EXIT, &body, err);
}

int request_run(struct guest_channel *channel, struct error *err)
{
    struct command c = {.channel = channel, .kernel_log = -1};
    struct user user;
    int r = command_read_request(&c, err);
    if (!r)
        r = user_find(c.user, &user, err);
    if (r)
        return r;
    if (c.purpose != GUEST_FOR_FERRY) {
        c.kernel_log = open("/dev/kmsg", O_RDONLY | O_NONBLOCK | O_CLOEXEC);
        const bool includes_boot = c.purpose == GUEST_FOR_RUN || c.is_measured;
        lseek(c.kernel_log, 0, includes_boot ? SEEK_SET : SEEK_END);
        login_session_take_over(channel, &user, c.kernel_log);
    }
    r = user_become(&user, true, err);
    return r ? r : command_run_to_exit(&c, err);
}

int request_run_in_session(struct guest_channel *channel, struct guest_channel *link,
                           int kernel_log, struct error *err)
{
    struct command c = {.channel = channel, .session_link = link, .kernel_log = kernel_log};
    int r = command_read_request(&c, err);
    return r ? r : command_run_to_exit(&c, err);
}
