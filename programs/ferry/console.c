// ferry console: connects this terminal to the machine's console.
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/control/local_socket.h"
#include "base/process/terminal.h"
#include "programs/ferry/cluster/vm_follow.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/console.h"

#include "base/files/file_range.h"

static const struct option_spec options[] = {OPTIONS_RUNTIME_DIR, OPTIONS_CLUSTER, {0}};

struct console {
    int socket_fd;
    bool raw;
    bool in_menu;
    bool left; // the user chose to leave in the menu
};

static int console_say(const char *text)
{
    return file_stream_write(STDERR_FILENO, text, strlen(text));
}

// Handles the key after Ctrl-]. Returns false if the key is for the guest.
static bool menu_took(struct console *c, char key)
{
    c->in_menu = false;
    if (key == TERMINAL_ESCAPE)
        return false;
    c->left = key == 'q';
    console_say("\r\n");
    return true;
}

static int send_typed(struct console *c, const char *bytes, size_t length)
{
    int r = 0;
    for (size_t i = 0; i < length && !c->left && !r; i++) {
        bool was_in_menu = c->in_menu;
        if (was_in_menu && menu_took(c, bytes[i]))
            continue;
        if (c->raw && !was_in_menu && bytes[i] == TERMINAL_ESCAPE) {
            c->in_menu = true;
            console_say(
                "\r\n"
                "[ferry] q leaves the console, Ctrl-] sends Ctrl-], any other key goes back: ");
            continue;
        }
        r = file_stream_write(c->socket_fd, bytes + i, 1);
    }
    return r;
}

// Copies bytes in both directions until the machine ends or the user leaves.
static int converse(struct console *c, struct error *err)
{
    char bytes[4096];
    struct pollfd states[] = {{.fd = STDIN_FILENO, .events = POLLIN},
                              {.fd = c->socket_fd, .events = POLLIN}};
    if (isatty(STDIN_FILENO) && !terminal_is_ours(STDIN_FILENO))
        states[0].fd = -1;
    while (!c->left) {
        if (poll(states, 2, -1) < 0) {
            if (errno == EINTR)
                continue;
            return error_set_errno(err, errno, "waiting");
        }
        if (states[1].revents) {
            ssize_t n = read(c->socket_fd, bytes, sizeof(bytes));
            if (n <= 0)
                return 0; // the machine has ended
            if (file_stream_write(STDOUT_FILENO, bytes, (size_t)n) != 0)
                return 0; // standard output is closed
        }
        if (states[0].revents) {
            ssize_t n = read(STDIN_FILENO, bytes, sizeof(bytes));
            if (n > 0 && send_typed(c, bytes, (size_t)n) != 0)
                return 0;
            if (n == 0) {
                shutdown(c->socket_fd, SHUT_WR);
                states[0].fd = -1; // input has ended, but the guest's output is still wanted
            }
        }
    }
    return 0;
}

int console_on(int fd, struct error *err)
{
    struct console c = {.socket_fd = fd};
    if (terminal_is_ours(STDIN_FILENO) && isatty(STDOUT_FILENO)) {
        console_say("[ferry] Ctrl-] opens a menu for leaving the console\n");
        terminal_restore_on_end_signals();
        c.raw = terminal_make_raw(STDIN_FILENO) == 0;
    }
    int r = converse(&c, err);
    terminal_restore();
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
        return error_set(err, ENAMETOOLONG, "the path of '%s' is too long", name);
    return local_socket_connect(path, err);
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
    .summary = "connects this terminal to a machine's console",
    .details = "On a terminal Ctrl-] opens a menu. Otherwise standard input is sent to the guest, "
               "and the console\n"
               "output is printed until the machine ends.",
    .examples = "ferry console web\n",
    .options = options,
    .machines =
        &(const struct machine_command){.here = console_here, .in_cluster = console_in_cluster},
};
