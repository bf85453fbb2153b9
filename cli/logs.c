// ferry logs
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <sys/inotify.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/regular_file.h"
#include "cli/cluster/vm_follow.h"
#include "cli/command.h"
#include "cli/commands.h"
#include "cli/text/guest_text.h"
#include "vmm/control/console_hub.h"

struct logs_options {
    struct common_options common;
    bool vmm, follow;
    uint64_t tail; // UINT64_MAX: all lines
    struct guest_text text;
};

static const struct option_spec options[] = {
    {.name = "vmm",
     .kind = OPTION_FLAG,
     .offset = offsetof(struct logs_options, vmm),
     .help = "print ferry's own log about the machine instead"},
    {.name = "follow",
     .letter = 'f',
     .kind = OPTION_FLAG,
     .offset = offsetof(struct logs_options, follow),
     .help = "go on printing until the machine ends"},
    {.name = "tail",
     .letter = 'n',
     .kind = OPTION_NUMBER,
     .offset = offsetof(struct logs_options, tail),
     .argument = "N",
     .help = "print only the last N lines, and then what --follow adds"},
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};

// Returns where the last `*lines` lines begin, and subtracts those that the file has. The newest
// one may still grow.
static off_t find_tail(int fd, uint64_t *lines)
{
    char block[16 * 1024];
    struct stat st;
    off_t end = fstat(fd, &st) == 0 ? st.st_size : 0, at = end;
    if (!*lines)
        return end;
    while (at > 0) {
        size_t size = at < (off_t)sizeof(block) ? (size_t)at : sizeof(block);
        ssize_t n = pread(fd, block, size, at - (off_t)size);
        if (n != (ssize_t)size)
            return 0; // the log became shorter: print what it has now
        for (size_t i = size; i-- > 0;) {
            off_t next = at - (off_t)size + (off_t)i + 1;
            if (block[i] == '\n' && next != end && --*lines == 0)
                return next;
        }
        at -= (off_t)size;
    }
    *lines -= end > 0; // the first line
    return 0;
}

// Prints what follows offset *at, and advances *at.
static int logs_print_rest(int fd, off_t *at, struct guest_text *text, struct error *err)
{
    char block[64 * 1024];
    struct stat st;
    if (fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "reading the log");
    // The file became shorter: the console's log drops its older half when it is full, and ferry's
    // own log starts again.
    if (*at > st.st_size)
        *at = *at - CONSOLE_LOG_LIMIT / 2 > 0 && *at - CONSOLE_LOG_LIMIT / 2 <= st.st_size
                  ? *at - CONSOLE_LOG_LIMIT / 2
                  : 0;
    ssize_t n;
    while ((n = pread(fd, block, sizeof(block), *at)) > 0) {
        *at += n;
        if (guest_text_print(text, block, (size_t)n, stdout) != 0)
            return error_set_errno(err, errno, "printing the log");
    }
    if (fflush(stdout) != 0)
        return error_set_errno(err, errno, "printing the log");
    return n < 0 ? error_set_errno(err, errno, "reading the log") : 0;
}

// Prints new output until the machine ends.
static int logs_follow(const struct runtime_dir *dir, const char *name, int fd, const char *path,
                       off_t *at, struct guest_text *text, struct error *err)
{
    enum { ALIVE_CHECK_MS = 300 };
    int watch_fd = inotify_init1(IN_CLOEXEC | IN_NONBLOCK), r = 0;
    if (watch_fd < 0 || inotify_add_watch(watch_fd, path, IN_MODIFY) < 0) {
        r = error_set_errno(err, errno, "watching '%s'", path);
        if (watch_fd >= 0)
            close(watch_fd);
        return r;
    }
    bool alive = true;
    while (alive && !r) {
        char events[4096];
        poll(&(struct pollfd){.fd = watch_fd, .events = POLLIN}, 1, ALIVE_CHECK_MS);
        while (read(watch_fd, events, sizeof(events)) > 0)
            ;
        // Check first whether the machine is alive, then read. In the other order, the last output
        // of a machine that ends in between would be lost.
        alive = runtime_dir_is_alive(dir, name) == 1;
        r = logs_print_rest(fd, at, text, err);
    }
    close(watch_fd);
    return r;
}

// Prints the end of what the console had shown before the machine came here, up to `lines` lines.
static int print_earlier(const struct runtime_dir *dir, const char *name, uint64_t lines,
                         struct guest_text *text, struct error *err)
{
    char path[PATH_MAX];
    int fd = runtime_dir_path(dir, name, "console.earlier", path) == 0
                 ? regular_file_open(AT_FDCWD, path)
                 : -ENOENT;
    if (fd < 0)
        return 0; // most machines have been here from their start
    off_t at = lines == UINT64_MAX ? 0 : find_tail(fd, &lines);
    int r = logs_print_rest(fd, &at, text, err);
    close(fd);
    return r;
}

static int logs_one(const struct runtime_dir *dir, const char *name, void *opaque,
                    struct error *err)
{
    struct logs_options *o = opaque;
    char path[PATH_MAX];
    if (!name_is_valid(name) || runtime_dir_is_alive(dir, name) < 0)
        return error_set(
            err, ENOENT,
            "there is no machine named '%s' (see `ferry ps -a`, and `ferry vm ls` in a cluster)",
            name);
    if (runtime_dir_path(dir, name, o->vmm ? "log" : "console.log", path) != 0)
        return error_set(err, ENAMETOOLONG, "the path of '%s' is too long", name);
    int fd = regular_file_open(AT_FDCWD, path);
    if (fd < 0)
        return error_set_errno(err, -fd, "opening '%s'", path);
    uint64_t lines = o->tail;
    off_t at = lines == UINT64_MAX ? 0 : find_tail(fd, &lines);
    int r = o->vmm || !lines ? 0 : print_earlier(dir, name, lines, &o->text, err);
    if (!r)
        r = logs_print_rest(fd, &at, &o->text, err);
    if (!r && o->follow)
        r = logs_follow(dir, name, fd, path, &at, &o->text, err);
    guest_text_end(&o->text, stdout);
    close(fd);
    return r;
}

// What another host sends.
static int print_log(int fd, void *opaque, struct error *err)
{
    struct logs_options *o = opaque;
    char bytes[65536];
    ssize_t n;
    int r = 0;
    while (!r && (n = read(fd, bytes, sizeof(bytes))) != 0) {
        if (n < 0 && errno != EINTR)
            r = error_set_errno(err, errno, "reading the log");
        else if (n > 0 && (guest_text_print(&o->text, bytes, (size_t)n, stdout) || fflush(stdout)))
            r = error_set_errno(err, errno, "printing the log");
    }
    guest_text_end(&o->text, stdout);
    close(fd);
    return r;
}

static int logs_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct logs_options *o = opaque;
    json_t *question =
        json_pack("{s:s, s:b}", "what", o->vmm ? "vmm-log" : "log", "follow", o->follow);
    if (o->tail != UINT64_MAX)
        json_object_set_new(question, "tail", json_integer((json_int_t)o->tail));
    return vm_follow(&o->common, name, question, logs_one, print_log, opaque, err);
}

const struct subcommand command_logs = {
    .name = "logs",
    .arguments = "NAME",
    .summary = "prints the console output of a machine (the newest 2 to 4 MiB)",
    .options = options,
    OPTION_VALUES(struct logs_options, .tail = UINT64_MAX),
    .machines = &(const struct machine_command){.here = logs_one, .in_cluster = logs_in_cluster},
};
