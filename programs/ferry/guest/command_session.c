#include "programs/ferry/guest/command_session.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <sys/signalfd.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/files/named_file.h"
#include "base/process/terminal.h"
#include "programs/ferry/guest/kernel_events.h"
#include "programs/ferry/guest/stop_signals.h"
#include "programs/ferry/text/guest_text.h"

#define GRACE_NS (3 * NSEC_PER_SEC) // from a signal until the command is killed

// What the guest holds of each stream of a measured command. The end of standard error explains a
// failure, so it is never dropped.
enum { HELD_OUTPUT_BYTES = 64 << 20, HELD_ERRORS_BYTES = 64 << 10 };

#define BYTE_ORDER_MARK "\xef\xbb\xbf"

struct command_session {
    struct guest_channel *channel;
    const struct command_options *options;
    struct kernel_events kernel;
    bool has_input, awaits_taken, is_stopping;
    struct session_output {
        int fd; // -1: none
        bool is_filtered;
        struct guest_text text;
    } outputs[2];
};

int command_option_add_variable(void *options, const char *text, struct error *err)
{
    const char **list = ((struct command_options *)options)->environment;
    const size_t length = strcspn(text, "=");
    size_t count = 0;
    while (list[count])
        count++;
    if (!length)
        return error_set(err, EINVAL, "invalid variable '%s': expected NAME=VALUE", text);
    if (count == COMMAND_VARIABLES_LIMIT)
        return error_set(err, EINVAL, "too many variables (maximum: %d)", COMMAND_VARIABLES_LIMIT);
    list[count] = text[length] ? text : NULL;
    for (char **own = environ; *own && !list[count]; own++)
        if (strncmp(*own, text, length) == 0 && (*own)[length] == '=')
            list[count] = *own;
    return 0;
}

static int command_option_add_file_variable(struct command_options *o, const char *line,
                                            struct error *err)
{
    const char **place = o->environment + o->variables_from_files;
    size_t later = 0;
    while (place[later])
        later++;
    o->variable_file_asks[o->variable_file_count - 1] |= !strchr(line, '=');
    int r = command_option_add_variable(o, line, err);
    const char *variable = place[later];
    if (r || !variable)
        return r;
    memmove(place + 1, place, later * sizeof(*place));
    *place = variable;
    o->variables_from_files++;
    return 0;
}

// The format is docker's: values are taken literally, and # starts a line of comment.
int command_option_add_variables(void *options, const char *path, struct error *err)
{
    struct command_options *o = options;
    auto_close int fd = named_file_open(path, err);
    struct stat st = {0};
    auto_free char *contents = NULL;
    if (fd < 0)
        return fd;
    if (o->variable_file_count == COMMAND_FILES_LIMIT)
        return error_set(err, EINVAL, "too many files (maximum: %d)", COMMAND_FILES_LIMIT);
    int r = fstat(fd, &st) != 0 ? -errno : bounded_read(fd, GUEST_MESSAGE_LIMIT, &contents, NULL);
    char *text = r ? NULL : options_keep(contents, "", ""); // `environment` will point into it
    if (!text)
        return error_set_errno(err, r ? -r : ENOMEM, "cannot read '%s'", path);
    o->variable_paths[o->variable_file_count] = path;
    o->variable_inodes[o->variable_file_count++] = st.st_ino;
    if (strncmp(text, BYTE_ORDER_MARK, strlen(BYTE_ORDER_MARK)) == 0)
        text += strlen(BYTE_ORDER_MARK);
    for (char *rest = text, *line; !r && (line = strsep(&rest, "\n"));) {
        line += strspn(line, " \t");
        line[strcspn(line, "\r")] = 0;
        if (*line && *line != '#')
            r = command_option_add_file_variable(o, line, err);
    }
    return r;
}

// A terminal would cut long lines, and act on control characters. /dev/null has neither.
int command_options_check(const struct command_options *options, struct error *err)
{
    struct stat input;
    if (!options->terminal || !options->interactive || options->is_in_background)
        return 0;
    if (fstat(STDIN_FILENO, &input) != 0 || S_ISCHR(input.st_mode))
        return 0;
    return error_set(err, EINVAL,
                     "standard input is not a terminal. Omit -t when piping or redirecting input");
}

// ---- waiting ----

// Passes a request to stop on to the command. A second request ends the wait for the command.
static int session_stop(struct command_session *s, struct error *err)
{
    const int status = stop_signals_status();
    const bool is_timeout = status == STATUS_TIMEOUT;
    const uint8_t body[] = {is_timeout ? SIGTERM : (uint8_t)(status - STATUS_SIGNAL), is_timeout};
    if (s->is_stopping)
        return error_set(err, EINTR, "interrupted");
    stop_signals_acknowledge();
    s->is_stopping = true;
    s->channel->deadline_ns = clock_monotonic_ns() + GRACE_NS;
    guest_message_send(s->channel, GUEST_MESSAGE_SIGNAL, body, sizeof(body), NULL);
    return 0;
}

// Fills in fds[0] itself. May return 0 although no other descriptor is ready.
static int session_poll(struct command_session *s, struct pollfd *fds, nfds_t count,
                        struct error *err)
{
    const uint64_t now = clock_monotonic_ns(), end = s->channel->deadline_ns;
    if (now >= end)
        return error_set(err, EINTR, "the command didn't exit in time");
    fds[0] = (struct pollfd){.fd = stop_signals_fd(), .events = POLLIN};
    poll(fds, count, clock_poll_ms(end - now));
    return fds[0].revents ? session_stop(s, err) : 0;
}

// ---- output ----

// A pipe that poll() calls writable takes PIPE_BUF bytes at a time. So a reader that has stalled
// can't delay a signal or the timeout.
static int session_write(struct command_session *s, int fd, const void *bytes, size_t length,
                         struct error *err)
{
    for (size_t done = 0; done < length;) {
        struct pollfd fds[] = {{0}, {.fd = fd, .events = POLLOUT}};
        int r = session_poll(s, fds, 2, err);
        if (r)
            return r;
        const size_t part = MIN(length - done, PIPE_BUF);
        ssize_t n = fds[1].revents ? write(fd, (const char *)bytes + done, part) : 0;
        if (n < 0 && errno != EAGAIN)
            return error_set_errno(err, errno, "cannot write the command's output");
        done += n > 0 ? (size_t)n : 0;
    }
    return 0;
}

static int session_print(struct command_session *s, struct session_output *output,
                         struct error *err)
{
    const struct byte_reader *body = &s->channel->body;
    char text[GUEST_CHUNK_SIZE + GUEST_TEXT_SPARE];
    if (body->length > GUEST_CHUNK_SIZE)
        return guest_message_refuse(err);
    command_record_add_output(s->options->record, body->data, body->length);
    if (output->fd < 0)
        return 0;
    if (!output->is_filtered)
        return session_write(s, output->fd, body->data, body->length, err);
    const size_t length = guest_text_filter(&output->text, body->data, body->length, text);
    return session_write(s, output->fd, text, length, err);
}

static void session_note_start(struct command_session *s)
{
    if (s->options->is_in_background)
        s->outputs[0].fd = s->outputs[1].fd = -1;
    if (s->options->started)
        s->options->started(s->options->opaque);
}

// Returns 1 when the command has exited.
static int session_take_message(struct command_session *s, struct guest_exit *end,
                                struct error *err)
{
    int r = guest_message_receive(s->channel, err);
    if (r)
        return r == -EINTR || r == -ETIMEDOUT ? 0 : r; // session_poll() handles both
    switch (s->channel->type) {
    case GUEST_MESSAGE_OUTPUT:
    case GUEST_MESSAGE_ERROR_OUTPUT:
        return session_print(s, &s->outputs[s->channel->type == GUEST_MESSAGE_ERROR_OUTPUT], err);
    case GUEST_MESSAGE_INPUT_TAKEN:
        s->awaits_taken = false;
        return 0;
    case GUEST_MESSAGE_STARTED:
        session_note_start(s);
        return 0;
    case GUEST_MESSAGE_KERNEL_LOG:
        kernel_events_read(&s->kernel, s->channel->body.data, s->channel->body.length);
        return 0;
    case GUEST_MESSAGE_EXIT:
        return guest_exit_read(s->channel, end, err) ?: 1;
    default:
        return guest_message_refuse(err);
    }
}

// ---- input ----
// Sending fails if the command has just exited. The next received message tells.

static int session_send_input(struct command_session *s, struct error *err)
{
    uint8_t chunk[GUEST_CHUNK_SIZE];
    ssize_t n = read(STDIN_FILENO, chunk, sizeof(chunk));
    if (n < 0 && errno != EBADF) // nohup leaves a descriptor that can't be read
        return errno == EAGAIN ? 0 : error_set_errno(err, errno, "cannot read standard input");
    s->has_input = s->awaits_taken = n > 0;
    guest_message_send(s->channel, GUEST_MESSAGE_INPUT, chunk, n > 0 ? (size_t)n : 0, NULL);
    return 0;
}

static struct winsize session_terminal_size(void)
{
    struct winsize size;
    for (int fd = 0; fd < 3; fd++)
        if (ioctl(fd, TIOCGWINSZ, &size) == 0 && size.ws_col)
            return size;
    return (struct winsize){.ws_row = 24, .ws_col = 80};
}

static int session_watch_size(void)
{
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGWINCH);
    pthread_sigmask(SIG_BLOCK, &set, NULL);
    return signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
}

static void session_send_size(struct command_session *s)
{
    const struct winsize size = session_terminal_size();
    uint8_t body[4];
    bytes_put_u16(body, size.ws_row);
    bytes_put_u16(body + 2, size.ws_col);
    guest_message_send(s->channel, GUEST_MESSAGE_RESIZE, body, sizeof(body), NULL);
}

// ---- the whole command ----

static int session_exchange(struct command_session *s, int resized, struct guest_exit *end,
                            struct error *err)
{
    int r = 0;
    while (!r) {
        struct signalfd_siginfo info;
        struct pollfd fds[] = {
            {0},
            {.fd = s->has_input && !s->awaits_taken ? STDIN_FILENO : -1, .events = POLLIN},
            {.fd = resized, .events = POLLIN},
            {.fd = s->channel->fd, .events = POLLIN}};
        r = session_poll(s, fds, 4, err);
        if (!r && fds[2].revents && read(resized, &info, sizeof(info)) > 0)
            session_send_size(s);
        if (!r && fds[1].revents)
            r = session_send_input(s, err);
        if (!r && fds[3].revents)
            r = session_take_message(s, end, err);
    }
    return MIN(r, 0);
}

static struct session_output session_choose_output(const struct command_options *options, int fd)
{
    // A command in the background only prints why it can't start, if a user waits for that.
    if (options->is_in_background && !options->is_detached && !options->started)
        return (struct session_output){.fd = -1};
    if (options->is_aside || options->is_in_background)
        fd = STDERR_FILENO;
    // Only with --tty does the user entrust the terminal to the guest.
    return (struct session_output){
        .fd = fd, .is_filtered = !options->terminal && isatty(fd), .text.colours = true};
}

int command_session_run(struct guest_client *client, const struct command_options *options,
                        char *const *arguments, struct guest_exit *end, struct error *err)
{
    auto_close int resized = options->terminal ? session_watch_size() : -1;
    const struct winsize size = session_terminal_size();
    const bool reads = options->interactive && !options->is_in_background;
    const bool has_keyboard = reads && terminal_is_ours(STDIN_FILENO);
    struct command_session s = {.channel = options->resumed,
                                .options = options,
                                .has_input = has_keyboard || (reads && !isatty(STDIN_FILENO)),
                                .outputs = {session_choose_output(options, STDOUT_FILENO),
                                            session_choose_output(options, STDERR_FILENO)}};
    // In the background, -i keeps the input open, so that a shell waits.
    const bool keeps_input = options->interactive && options->is_in_background;
    const bool holds_all = options->measure == MEASURE_WITH_OUTPUT;
    const struct guest_command command = {
        .arguments = (const char *const *)arguments,
        .environment = options->environment,
        .purpose = options->is_of_run ? GUEST_FOR_RUN : GUEST_FOR_EXEC,
        .user = options->user,
        .directory = options->directory,
        .has_input = s.has_input || keeps_input,
        .is_detached = options->is_detached,
        // In a shutdown, systemd sends a session SIGHUP right after SIGTERM. That would cut a
        // server's own shutdown short. A shell at a terminal needs the signal.
        .ignores_hangup = options->is_in_background && !options->terminal,
        .has_terminal = options->terminal,
        .rows = size.ws_row,
        .columns = size.ws_col,
        .is_measured = options->measure != MEASURE_OFF,
        .held_bytes = {holds_all ? HELD_OUTPUT_BYTES : 0,
                       holds_all ? HELD_OUTPUT_BYTES : HELD_ERRORS_BYTES}};
    if (options->terminal && has_keyboard)
        terminal_make_raw(STDIN_FILENO);
    if (!s.channel && options->moves)
        guest_client_allow_move(client);
    int r = s.channel ? 0 : guest_command_start(client, &command, &s.channel, err);
    if (!r)
        r = session_exchange(&s, resized, end, err);
    terminal_restore();
    guest_text_end(&s.outputs[0].text, options->is_aside ? stderr : stdout);
    guest_text_end(&s.outputs[1].text, stderr);
    kernel_events_print(&s.kernel);
    json_array_extend(options->kernel_events, s.kernel.list);
    json_decref(s.kernel.list);
    return guest_client_explain(client, r, err);
}

void command_session_continue(struct guest_client *client)
{
    const int stop = stop_signals_status();
    if (!stop)
        return;
    const uint64_t seconds =
        stop == STATUS_TIMEOUT ? COMMAND_AFTER_TIMEOUT_S : COMMAND_AFTER_SIGNAL_S;
    stop_signals_acknowledge();
    guest_client_limit(client, stop_signals_fd(), clock_monotonic_ns() + seconds * NSEC_PER_SEC);
}

bool command_session_has_crashed(struct guest_client *client, const struct error *err)
{
    const struct guest_state state = client ? guest_client_state(client) : (struct guest_state){0};
    return state.has_crashed || err->code == EOWNERDEAD ||
           (state.was_reset && err->code == ECONNRESET);
}

int command_session_fail(const struct subcommand *command, struct guest_client *client,
                         const struct error *err)
{
    if (stop_signals_status() == STATUS_TIMEOUT)
        fprintf(stderr, "ferry %s: timed out\n", command->name);
    if (stop_signals_status())
        return stop_signals_status();
    if (err->code == EPIPE && client) // as in `ferry exec web yes | head`
        return STATUS_SIGNAL + SIGPIPE;
    command_fail(command, err);
    return command_session_has_crashed(client, err) ? STATUS_GUEST_CRASHED : STATUS_FERRY_FAILED;
}
