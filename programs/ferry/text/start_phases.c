#include "programs/ferry/text/start_phases.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "base/wait_ready.h"
#include "host/machines/machine_client.h"
#include "host/machines/ssh_server.h"
#include "programs/ferry/text/status_line.h"

const char *const start_phase_names[] = {
    [START_FIRMWARE] = "firmware", [START_BOOT_LOADER] = "boot loader",
    [START_KERNEL] = "kernel",     [START_CLOUD_INIT] = "cloud-init",
    [START_LOGIN] = "login",       NULL};

// ---- the console's output ----

static const struct {
    const char *text;
    enum start_phase phase;
} marks[] = {
    {"GNU GRUB", START_BOOT_LOADER},
    {"Welcome to GRUB", START_BOOT_LOADER},
    {"systemd-boot", START_BOOT_LOADER},
    {"ISOLINUX", START_BOOT_LOADER},
    {"EFI stub:", START_KERNEL},
    {"Linux version ", START_KERNEL},
    {"Loading initial ramdisk", START_KERNEL},
    {"systemd[1]:", START_KERNEL},
    {"cloud-init[", START_CLOUD_INIT},
    {"Cloud-init v.", START_CLOUD_INIT},
    {"Secure Shell server", START_LOGIN},
    {" login: ", START_LOGIN},
};

// What systemd, dracut and initramfs-tools print before they wait for a person.
static const char *const repair_marks[] = {"You are in emergency mode", "Entering emergency mode",
                                           "(initramfs) "};

static void check_line(struct start_phases *p)
{
    const char *line = p->lines[p->line % START_LINES];
    for (size_t i = 0; i < sizeof(marks) / sizeof(marks[0]); i++)
        if (marks[i].phase >= p->phase && strstr(line, marks[i].text))
            p->phase = marks[i].phase;
    if (strstr(line, "] Linux version ")) // the log may have earlier boots
        p->prompted = p->panicked = p->repair = false;
    p->panicked |= strstr(line, "Kernel panic - not syncing") != NULL;
    p->has_cloud_init |= p->phase == START_CLOUD_INIT;
    p->prompted |= strstr(line, " login: ") != NULL;
    for (size_t i = 0; i < sizeof(repair_marks) / sizeof(repair_marks[0]); i++)
        p->repair |= strstr(line, repair_marks[i]) != NULL;
}

static void start_phases_begin_line(struct start_phases *p)
{
    if (!p->length)
        return;
    check_line(p);
    p->line++;
    p->length = 0;
    p->lines[p->line % START_LINES][0] = 0;
}

static void add_character(struct start_phases *p, char c)
{
    if (c == '\n' || c == '\r' || p->length == START_LINE_SIZE - 1)
        start_phases_begin_line(p);
    if ((uint8_t)c < ' ')
        return;
    char *line = p->lines[p->line % START_LINES];
    line[p->length++] = c;
    line[p->length] = 0;
}

void start_phases_read(struct start_phases *p, const void *bytes, size_t length)
{
    enum { PIECE = 1024 };
    char text[PIECE + GUEST_TEXT_SPARE];
    for (const char *at = bytes; length;) {
        size_t piece = length < PIECE ? length : PIECE;
        size_t used = guest_text_filter(&p->text, at, piece, text);
        for (size_t i = 0; i < used; i++)
            add_character(p, text[i]);
        at += piece;
        length -= piece;
    }
    check_line(p);
}

enum { FEW_LINES = 12 };

static void print_last_lines(const struct start_phases *p, unsigned count)
{
    unsigned first = p->line < count ? 0 : p->line - count + 1;
    for (unsigned i = first; i <= p->line; i++)
        if (p->lines[i % START_LINES][0])
            fprintf(stderr, "  | %s\n", p->lines[i % START_LINES]);
}

// ---- a running machine ----

struct view {
    const struct runtime_dir *dir;
    const char *name;
    struct start_phases phases;
    int console;               // console.log; -1 for none
    off_t at;                  // read so far
    start_phases_finder *find; // NULL: no SSH server is expected
    start_phases_step *step;   // may be NULL
    void *opaque;
    int ssh;            // a connection whose greeting hasn't come; -1 for none
    bool greeted;       // our greeting was sent
    uint64_t ssh_begin; // when the connection was made
    uint64_t begin;     // ns, monotonic
    uint64_t machine_begin;
    uint64_t heard;        // when the console printed something last
    bool terminal, shown;  // standard error is a terminal; something was shown
    enum start_phase last; // shown last
    struct status_line line;
};

enum { STEP_MS = 200, GREETING_LIMIT_S = 60, SILENCE_LIMIT_S = 600, SSH_LIMIT_S = 120 };

// OpenSSH since 9.8 refuses clients that often connect without logging in, with a penalty of one
// second per connection. Therefore consecutive commands must not all probe the server.
enum { ANSWER_IS_VALID_S = 2 };

static void read_console(struct view *v)
{
    char block[4096];
    struct stat st;
    ssize_t n;
    // The log drops its older half when it is full.
    if (fstat(v->console, &st) == 0 && st.st_size < v->at)
        v->at = st.st_size;
    while ((n = pread(v->console, block, sizeof(block), v->at)) > 0) {
        v->at += n;
        v->heard = clock_monotonic_ns();
        start_phases_read(&v->phases, block, (size_t)n);
    }
}

int start_phases_open_console(const struct runtime_dir *dir, const char *name)
{
    char path[PATH_MAX];
    return dir && runtime_dir_path(dir, name, "console.log", path) == 0
               ? regular_file_open(AT_FDCWD, path)
               : -1;
}

void start_phases_print_crash(int console)
{
    struct view v = {.console = console};
    read_console(&v);
    print_last_lines(&v.phases, START_LINES);
}

// Returns where the current boot starts in the console log, so that a login prompt or panic from
// before a reboot isn't mistaken for its outcome.
static off_t start_phases_find_boot(const struct runtime_dir *dir, const char *name)
{
    json_auto_t *summary = NULL;
    if (dir)
        machine_client_call(dir, name, "query", &summary, &(struct error){0});
    return (off_t)json_field_number(summary, "console_boot_offset");
}

// How long a connection waits for its greeting. A connection that is made before the guest has a
// network waits for seconds until it is repeated. A slow guest needs a long time for a
// greeting, and each connection that is given up makes it slower. So the limit grows with the time
// that the machine has run.
static uint64_t greeting_limit(const struct view *v)
{
    uint64_t limit = STEP_MS * NSEC_PER_MSEC + (v->ssh_begin - v->machine_begin) / 8;
    return limit < GREETING_LIMIT_S * NSEC_PER_SEC ? limit : GREETING_LIMIT_S * NSEC_PER_SEC;
}

// The time since a file of the machine was changed; the maximum value if there is no such file.
static uint64_t age_of(const struct view *v, const char *file)
{
    char path[PATH_MAX];
    struct stat st;
    struct timespec now;
    if (runtime_dir_path(v->dir, v->name, file, path) != 0 || lstat(path, &st) != 0)
        return UINT64_MAX;
    clock_gettime(CLOCK_REALTIME, &now);
    int64_t ns =
        (now.tv_sec - st.st_mtim.tv_sec) * (int64_t)NSEC_PER_SEC + now.tv_nsec - st.st_mtim.tv_nsec;
    return ns > 0 ? (uint64_t)ns : 0;
}

static void remember_answer(const struct view *v)
{
    char path[PATH_MAX];
    if (runtime_dir_path(v->dir, v->name, "ssh-answer", path) != 0)
        return;
    auto_close int fd = open(path, O_WRONLY | O_CREAT | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0600);
    if (fd < 0)
        return; // the next command asks again
    futimens(fd, NULL);
}

static void connect_ssh(struct view *v)
{
    struct sockaddr_in address;
    if (!v->find(v->opaque, &address))
        return;
    v->ssh = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    // Closing resets the connection. After a normal close, the guest would still get it.
    setsockopt(v->ssh, SOL_SOCKET, SO_LINGER, &(struct linger){.l_onoff = 1},
               sizeof(struct linger));
    v->ssh_begin = clock_monotonic_ns();
    v->greeted = false;
    if (v->ssh >= 0 && connect(v->ssh, (struct sockaddr *)&address, sizeof(address)) != 0 &&
        errno != EINPROGRESS)
        descriptor_close(&v->ssh);
}

// Both sides may send their greeting first.
static void greet_server(struct view *v)
{
    if (v->ssh >= 0 && !v->greeted)
        v->greeted = send(v->ssh, SSH_GREETING, strlen(SSH_GREETING), MSG_NOSIGNAL) > 0;
}

// Waits for a moment. Returns whether the SSH server has sent its greeting (RFC 4253, 4.2). A
// published port accepts connections before the guest has a server, and closes them again.
static bool await_greeting(struct view *v)
{
    char greeting[4];
    uint64_t now = clock_monotonic_ns(), end = now + STEP_MS * NSEC_PER_MSEC;
    if (v->find && v->ssh < 0)
        connect_ssh(v);
    greet_server(v);
    if (v->ssh < 0 || wait_ready(v->ssh, POLLIN, end) != 0) {
        if (v->ssh < 0)
            clock_sleep_ns(STEP_MS * NSEC_PER_MSEC);
        else if (now < v->ssh_begin + greeting_limit(v))
            return false;
    } else if (recv(v->ssh, greeting, sizeof(greeting), MSG_WAITALL) == sizeof(greeting) &&
               memcmp(greeting, "SSH-", sizeof(greeting)) == 0) {
        return true;
    } else {
        clock_sleep_ns(STEP_MS * NSEC_PER_MSEC);
    }
    descriptor_close(&v->ssh);
    return false;
}

static void text_start_phases_show(struct view *v)
{
    const char *phase = start_phase_names[v->phases.phase];
    unsigned seconds = (unsigned)((clock_monotonic_ns() - v->begin) / NSEC_PER_SEC);
    if (v->terminal)
        status_line_show(&v->line, "%s: %s (%u s)", v->name, phase, seconds);
    else if (!v->shown || v->phases.phase != v->last)
        fprintf(stderr, "%s: %s\n", v->name, phase);
    v->shown = true;
    v->last = v->phases.phase;
}

static int start_phases_fail(struct view *v, int code, const char *what, struct error *err)
{
    status_line_keep(&v->line);
    print_last_lines(&v->phases, FEW_LINES);
    return error_set(err, code, "'%s' %s (last boot phase: %s)", v->name, what,
                     start_phase_names[v->phases.phase]);
}

// Whether users can log in at the console, and no SSH server is to be expected. Slow guests print
// more messages before the server starts.
static bool has_only_console(const struct view *v)
{
    return v->phases.prompted &&
           (!v->find || clock_monotonic_ns() - v->heard > SSH_LIMIT_S * NSEC_PER_SEC);
}

static bool start_phases_is_paused(const struct view *v)
{
    json_auto_t *summary = NULL;
    return v->dir &&
           machine_client_call(v->dir, v->name, "query", &summary, &(struct error){0}) == 0 &&
           strcmp(json_field_text(summary, "state"), "paused") == 0;
}

static int start_phases_check_stuck(struct view *v, struct error *err)
{
    if (v->phases.panicked && start_phases_is_paused(v))
        return start_phases_fail(v, EOWNERDEAD, "is paused because its kernel panicked", err);
    // A paused guest can't print.
    if (clock_monotonic_ns() - v->heard > SILENCE_LIMIT_S / 2 * NSEC_PER_SEC &&
        start_phases_is_paused(v))
        v->heard = clock_monotonic_ns();
    if (v->phases.repair)
        return start_phases_fail(
            v, EIO, "failed to boot and dropped to an emergency shell on the console", err);
    if (clock_monotonic_ns() - v->heard > SILENCE_LIMIT_S * NSEC_PER_SEC)
        return start_phases_fail(
            v, ETIMEDOUT, "is running, but has produced no console output for 10 minutes", err);
    return 0;
}

static int start_phases_follow(struct view *v, struct error *err)
{
    for (;;) {
        bool ready = await_greeting(v);
        if (v->console >= 0)
            read_console(v);
        if (ready)
            remember_answer(v);
        if (ready || has_only_console(v))
            return 0;
        if (!runtime_dir_may_run(v->dir, v->name))
            return start_phases_fail(v, ECANCELED, "stopped before it was ready for login", err);
        int r = start_phases_check_stuck(v, err);
        if (!r && v->step)
            r = v->step(v->opaque, &v->phases, err);
        if (r)
            return r < 0 ? r : 0;
        text_start_phases_show(v);
    }
}

int start_phases_show(const struct runtime_dir *dir, const char *name, enum start_phase first,
                      start_phases_finder *find, start_phases_step *step, void *opaque,
                      struct error *err)
{
    struct view v = {.dir = dir,
                     .name = name,
                     .phases.phase = first,
                     .console = -1,
                     .find = find,
                     .step = step,
                     .opaque = opaque,
                     .ssh = -1,
                     .begin = clock_monotonic_ns(),
                     .heard = clock_monotonic_ns(),
                     .terminal = isatty(STDERR_FILENO)};
    if (find && age_of(&v, "ssh-answer") < ANSWER_IS_VALID_S * NSEC_PER_SEC)
        return 0;
    uint64_t age = age_of(&v, "control.sock");
    v.machine_begin = age < v.begin ? v.begin - age : v.begin;
    v.console = start_phases_open_console(dir, name);
    v.at = start_phases_find_boot(dir, name);
    int r = start_phases_follow(&v, err);
    if (!r || r == -ECONNREFUSED || r == -ENOPKG)
        status_line_erase(&v.line);
    cleanup_close(&v.ssh);
    cleanup_close(&v.console);
    return r;
}

int start_phases_await(const struct runtime_dir *dir, const char *name, enum start_phase first,
                       start_phases_step *step, void *opaque, struct error *err)
{
    auto_close int console = start_phases_open_console(dir, name);
    struct view v = {.dir = dir,
                     .name = name,
                     .phases.phase = first,
                     .console = console,
                     .at = start_phases_find_boot(dir, name),
                     .begin = clock_monotonic_ns(),
                     .heard = clock_monotonic_ns(),
                     .terminal = isatty(STDERR_FILENO)};
    int r;
    do {
        r = step(opaque, &v.phases, err);
        if (r <= 0 && console >= 0)
            read_console(&v);
        if (!r && start_phases_check_stuck(&v, err) != 0)
            return error_prefix(err,
                                "gave up waiting for cloud-init (make sure the image includes it)");
        if (!r && v.terminal)
            text_start_phases_show(&v);
    } while (!r);
    status_line_erase(&v.line);
    if (r < 0 && r != -EINTR)
        print_last_lines(&v.phases, r == -EOWNERDEAD || r == -ECONNRESET ? START_LINES : FEW_LINES);
    return r < 0 ? r : 0;
}
