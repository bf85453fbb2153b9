// ferry console: connects this terminal to the machine's console.
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/control/local_socket.h"
#include "base/files/file_range.h"
#include "base/process/terminal.h"
#include "base/process/typed_input.h"
#include "programs/ferry/cluster/vm_follow.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/console.h"

static const struct option_spec options[] = {OPTIONS_RUNTIME_DIR, OPTIONS_CLUSTER, {0}};

struct console {
    int socket_fd;
    struct typed_input typed;
    bool has_input; // standard input hasn't closed, and may be read
    bool left;      // the user chose to leave in the menu
};

static int console_say(const char *text)
{
    return file_stream_write(STDERR_FILENO, text, strlen(text));
}

static void console_open_menu(void *opaque)
{
    console_say("\r\n"
                "[ferry] Press q to detach, Ctrl-] to send Ctrl-], or any other key to continue: ");
}

static void console_choose(void *opaque, uint8_t key)
{
    struct console *c = opaque;
    c->left |= key == 'q';
    console_say("\r\n");
}

static void console_read_input(struct console *c)
{
    uint8_t bytes[4096];
    const ssize_t n = read(STDIN_FILENO, bytes, sizeof(bytes));
    if (n < 0 && (errno == EINTR || errno == EAGAIN))
        return;
    if (n > 0) {
        // The keys after the one that leaves the console aren't for the guest.
        for (ssize_t i = 0; i < n && !c->left; i++)
            typed_input_add(&c->typed, bytes + i, 1);
        return;
    }
    c->has_input = false; // the guest's output is still wanted
    shutdown(c->socket_fd, SHUT_WR);
}

// Returns false if the machine has stopped.
static bool console_send_input(struct console *c)
{
    const uint8_t *bytes;
    const size_t length = typed_input_peek(&c->typed, &bytes);
    const ssize_t n = length ? send(c->socket_fd, bytes, length, MSG_DONTWAIT | MSG_NOSIGNAL) : 0;
    if (n < 0)
        return errno == EAGAIN || errno == EINTR;
    typed_input_advance(&c->typed, (size_t)n);
    return true;
}

// Returns false if the machine has stopped, or standard output is closed.
static bool console_print_output(struct console *c)
{
    char bytes[4096];
    const ssize_t n = read(c->socket_fd, bytes, sizeof(bytes));
    return n > 0 && file_stream_write(STDOUT_FILENO, bytes, (size_t)n) == 0;
}

// Copies bytes in both directions until the machine stops or the user leaves.
static int converse(struct console *c, struct error *err)
{
    while (!c->left) {
        const uint8_t *waiting;
        const bool reads = c->has_input && typed_input_wants_more(&c->typed);
        struct pollfd states[] = {
            {.fd = reads ? STDIN_FILENO : -1, .events = POLLIN},
            {.fd = c->socket_fd,
             .events = typed_input_peek(&c->typed, &waiting) ? POLLIN | POLLOUT : POLLIN}};
        if (poll(states, 2, -1) < 0 && errno != EINTR)
            return error_set_errno(err, errno, "cannot wait for console I/O");
        if (states[1].revents & ~POLLOUT && !console_print_output(c))
            return 0;
        if (states[0].revents)
            console_read_input(c);
        if (!console_send_input(c))
            return 0;
    }
    return 0;
}

int console_on(int fd, struct error *err)
{
    struct console c = {
        .socket_fd = fd,
        .typed = {.open_menu = console_open_menu, .choose = console_choose, .opaque = &c},
        .has_input = !isatty(STDIN_FILENO) || terminal_is_ours(STDIN_FILENO)};
    if (terminal_is_ours(STDIN_FILENO) && isatty(STDOUT_FILENO)) {
        console_say("[ferry] To detach from the console, press Ctrl-] then q\n");
        terminal_restore_on_end_signals();
        c.typed.has_menu = terminal_make_raw(STDIN_FILENO) == 0;
    }
    int r = converse(&c, err);
    terminal_restore();
    typed_input_free(&c.typed);
    close(c.socket_fd);
    return r;
}

int console_connect(const struct runtime_dir *dir, const char *name, struct error *err)
{
    char path[PATH_MAX];
    json_auto_t *summary = NULL;
    // This call explains why a machine can't be reached. An error of connect() wouldn't.
    int r = machine_client_call(dir, name, "query", &summary, err);
    if (r)
        return r;
    if (json_object_get(summary, "touches"))
        machine_client_call(dir, name, "touch", NULL, &(struct error){0});
    if (runtime_dir_path(dir, name, "console.sock", path) != 0)
        return error_set(err, ENAMETOOLONG, "the console socket path for '%s' is too long", name);
    return local_socket_connect(path, ACCESS_TIMEOUT_MS, err);
}

static int console_one(const struct runtime_dir *dir, const char *name, void *opaque,
                       struct error *err)
{
    int fd = console_connect(dir, name, err);
    return fd < 0 ? fd : console_on(fd, err);
}

static int console_here(const struct runtime_dir *dir, const char *name, void *opaque,
                        struct error *err)
{
    struct error note;
    int r = console_one(dir, name, opaque, err);
    if (!r && machine_client_has_migrated(dir, name, &note))
        fprintf(stderr, "\nferry: console: note: %s\n", note.message);
    return r;
}

static int console_elsewhere(int fd, void *opaque, struct error *err)
{
    return console_on(fd, err);
}

static int console_in_cluster(const char *name, void *opaque, struct error *err)
{
    return vm_follow(opaque, name, json_pack("{s:s}", "what", "console"), console_one,
                     console_elsewhere, NULL, err);
}

const struct subcommand command_console = {
    .name = "console",
    .arguments = "NAME",
    .summary = "Attach to a machine's serial console",
    .details = "In a terminal, press Ctrl-] to open the menu. Without a terminal, ferry sends "
               "standard input to the guest and prints the console output until the machine stops.",
    .examples = "# Attach to web's console\nferry console web\n",
    .options = options,
    .machines = &(const struct machine_command){.need = NEED_GUEST,
                                                .here = console_here,
                                                .in_cluster = console_in_cluster},
};
