#include "host/diagnose/self_test_guest.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/file_symbol.h"
#include "base/files/file_range.h"
#include "base/process/run_program.h"
#include "base/text/printable.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_options.h"
#include "host/machines/machine_spawn.h"

#define KERNEL "guest.elf"
enum { GUEST_MEMORY = 64 << 20, END_MS = 1000 };

FILE_SYMBOL("self_test_kernel", "build/guest/testguest.elf");
extern const char self_test_kernel[], self_test_kernel_end[];

int self_test_guest_install(const struct self_test_host *host, struct error *err)
{
    size_t size = (uintptr_t)self_test_kernel_end - (uintptr_t)self_test_kernel;
    auto_close int fd = openat(host->dir.fd, KERNEL, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    int r = fd < 0 ? -errno : file_range_write(fd, self_test_kernel, size, 0);
    return r ? error_set_errno(err, -r, "cannot write the test guest to '%s'", host->dir.path) : 0;
}

static int self_test_guest_describe(const struct self_test_guest *guest,
                                    struct machine_config *config, struct error *err)
{
    if (machine_config_init(config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    if (uuid_generate_random(&config->uuid) != 0)
        return error_set(err, EIO, "cannot generate a random UUID");
    snprintf(config->name, sizeof(config->name), "%s", guest->name);
    config->memory = GUEST_MEMORY;
    config->cpus = guest->cpus;
    int r = machine_option_set_kernel(config, KERNEL, err);
    if (!r)
        r = machine_option_set_append(config, guest->append, err);
    if (!r && guest->disk)
        r = machine_option_add_disk(config, guest->disk, err);
    if (!r && guest->net)
        r = machine_option_add_net(config, guest->net, err);
    if (!r && guest->share)
        r = machine_config_add_share(config, guest->share, err);
    if (!r)
        r = host_path_resolve_machine(config, NULL, err);
    return r ? r : machine_config_check(config, err);
}

// Runs the machine in the calling process. Returns only after an error.
static void self_test_guest_become(const struct self_test_guest *guest, struct error *err)
{
    struct machine_config config;
    struct grants grants;
    struct start_request request = {
        .runtime_dir = guest->host->dir.path, .command = "doctor", .foreground = true};
    if (guest->append) {
        if (self_test_guest_describe(guest, &config, err) == 0)
            machine_spawn(&config, &request, err);
        return;
    }
    request.name = guest->name;
    request.grants = &grants;
    if (grants_init(&grants) != 0)
        error_set(err, ENOMEM, "out of memory");
    else if (guest->receives)
        machine_spawn_receiver(
            &(struct receiver){.listen = "tcp://127.0.0.1:0", .token = "auto", .request = request},
            err);
    else
        machine_spawn_snapshot(guest->snapshot, &request, err);
}

static _Noreturn void self_test_guest_child(const struct self_test_guest *guest, int output)
{
    struct error err = {0};
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    int input = open("/dev/null", O_RDONLY | O_CLOEXEC);
    if (input < 0 || dup2(input, STDIN_FILENO) < 0 || dup2(output, STDOUT_FILENO) < 0 ||
        dup2(output, STDERR_FILENO) < 0 || fchdir(guest->host->dir.fd) != 0 ||
        setenv("FERRY_DATA_DIR", guest->host->dir.path, 1) != 0)
        error_set_errno(&err, errno, "cannot set up the machine process");
    else
        self_test_guest_become(guest, &err);
    fprintf(stderr, "%s\n", err.message);
    _exit(STATUS_FAILED);
}

int self_test_guest_start(struct self_test_guest *guest, struct error *err)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0)
        return error_set_errno(err, errno, "cannot create a pipe");
    auto_close int output = ends[1];
    fflush(NULL);
    pid_t pid = fork();
    if (pid == 0)
        self_test_guest_child(guest, output);
    if (pid < 0) {
        int r = error_set_errno(err, errno, "cannot start a process");
        close(ends[0]);
        return r;
    }
    guest->pid = pid;
    guest->output = ends[0];
    return 0;
}

int self_test_remaining_ms(const struct self_test_host *host)
{
    uint64_t now = clock_monotonic_ns();
    return now < host->deadline_ns ? (int)((host->deadline_ns - now) / NSEC_PER_MSEC) : 0;
}

static int self_test_guest_read_line(struct self_test_guest *guest, struct error *err)
{
    char line[SELF_TEST_LINE_SIZE] = "", c = 0;
    size_t length = 0;
    while (c != '\n' || !length) {
        struct pollfd fds[] = {{guest->output, POLLIN, 0}, {guest->host->interrupt_fd, POLLIN, 0}};
        int ms = self_test_remaining_ms(guest->host);
        if (!ms || poll(fds, 2, ms) <= 0)
            return error_set(err, ETIMEDOUT, "timed out (last output: '%s')", guest->line);
        if (fds[1].revents)
            return error_set(err, EINTR, "interrupted");
        if (read(guest->output, &c, 1) != 1)
            return error_set(err, EIO, "the machine stopped: %s", guest->line);
        if (c != '\n' && c != '\r' && length < sizeof(line) - 1)
            line[length++] = c;
    }
    printable_make(line, length, false);
    memcpy(guest->line, line, sizeof(line));
    return 0;
}

int self_test_guest_await(struct self_test_guest *guest, const char *text, struct error *err)
{
    int r;
    do {
        r = self_test_guest_read_line(guest, err);
        if (!r && (strstr(guest->line, "result=fail") || strstr(guest->line, " error ")))
            r = error_set(err, EIO, "%s", guest->line);
    } while (!r && !strstr(guest->line, text));
    return r;
}

uint64_t self_test_guest_number(const struct self_test_guest *guest, const char *key)
{
    const char *found = strstr(guest->line, key);
    return found ? strtoull(found + strlen(key), NULL, 10) : 0;
}

void self_test_guest_end(struct self_test_guest *guest)
{
    int status;
    if (!guest->pid)
        return;
    kill(guest->pid, SIGHUP); // unlike SIGKILL, this lets the machine clean up
    program_wait_within(guest->pid, END_MS, &status);
    close(guest->output);
    guest->pid = 0;
}
