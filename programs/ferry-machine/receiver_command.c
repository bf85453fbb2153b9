#include "programs/ferry-machine/receiver_command.h"

#include <dirent.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/run_program.h"
#include "host/machines/machine_scope.h"
#include "migrate/acceptor.h"
#include "programs/ferry-machine/ssh_receiver.h"
#include "vmm/cpu/cpu_host.h"

// Only a generated token is printed, because this output often ends up in a log.
static void receive_print_address(const struct receiver *receiver)
{
    const struct migration_target_params *params = &receiver->params;
    char endpoint[sizeof(params->listen.text)];
    channel_address_format(&params->listen, endpoint, sizeof(endpoint));
    // vocabulary: allow (scripts match this line)
    printf("listening at %s\n", endpoint);
    if (receiver->token)
        printf("token %s\n", strcmp(receiver->token, "auto") == 0 ? params->token : "(hidden)");
    fflush(stdout);
}

// ---- --keep: a process for each machine ----

// The number of machines that can arrive at the same time. Each has a process, and without
// certificates anyone can start a migration.
enum { INCOMING_LIMIT = 16 };

// Waits until fewer than INCOMING_LIMIT migrations are in progress. Each receiving process holds
// the other end of one of these pipes until its machine has arrived.
static void await_free_slot(int incoming[INCOMING_LIMIT], unsigned *count)
{
    struct pollfd ends[INCOMING_LIMIT];
    do {
        for (unsigned i = 0; i < *count; i++)
            ends[i] = (struct pollfd){.fd = incoming[i]}; // poll() always reports POLLHUP
        poll(ends, *count, *count == INCOMING_LIMIT ? -1 : 0);
        for (unsigned i = *count; i-- > 0;) {
            if (!ends[i].revents)
                continue;
            close(incoming[i]);
            incoming[i] = incoming[--*count];
        }
    } while (*count == INCOMING_LIMIT);
    while (waitpid(-1, NULL, WNOHANG) > 0)
        continue;
}

// Closes the pipe once the machine runs here.
static void on_arrival(void *opaque, const char *name)
{
    int *endpoint = opaque;
    close(*endpoint);
}

static int receive_many(struct receiver *receiver)
{
    int incoming[INCOMING_LIMIT], ends[2];
    unsigned count = 0;
    struct channel control;
    struct migrate_hello hello;
    struct acceptor *acceptor = acceptor_create(receiver->listen_fd, &receiver->params);
    signal(SIGPIPE, SIG_IGN);
    while (acceptor && acceptor_next(acceptor, 0, -1, &control, &hello)) {
        if (hello.role == MIGRATE_ROLE_QUERY)
            migration_answer_unauthenticated(&control);
        await_free_slot(incoming, &count);
        bool begins = hello.role == MIGRATE_ROLE_CONTROL;
        pid_t child = begins && pipe2(ends, O_CLOEXEC) == 0 ? fork() : -1;
        if (child == 0) {
            struct error err = {0};
            acceptor_free(acceptor);
            close(receiver->listen_fd);
            receiver->request.started = on_arrival;
            receiver->request.opaque = &ends[1];
            int status = receiver_take(receiver, &control, &hello, &err);
            if (err.code)
                fprintf(stderr, "ferry receive: %s\n", err.message);
            _exit(status);
        }
        if (begins && child < 0)
            fprintf(stderr, "ferry receive: cannot start a process: %s\n", strerror(errno));
        if (child > 0) {
            close(ends[1]);
            incoming[count++] = ends[0];
        }
        channel_close(&control);
    }
    fprintf(stderr, "ferry receive: out of memory\n");
    return STATUS_FAILED;
}

// The caller's descriptors may hold its locks, as under flock(1). Only they don't have FD_CLOEXEC.
static void receiver_command_close_inherited(void)
{
    DIR *list = opendir("/proc/self/fd");
    if (!list)
        return;
    for (const struct dirent *entry; (entry = readdir(list));) {
        const int fd = (int)strtol(entry->d_name, NULL, 10);
        if (fd > STDERR_FILENO && fcntl(fd, F_GETFD) == 0)
            close(fd);
    }
    closedir(list);
}

int receiver_command_run(struct receiver *receiver, struct error *err)
{
    if (receiver->stdio)
        return receive_by_ssh(receiver, err);
    // It must outlive the login, as a machine does, and so must the process with its key.
    const struct machine_config awaited = {.name = "incoming"};
    if (receiver->detach && machine_scope_enter(receiver->request.runtime_dir, &awaited, err))
        return STATUS_FAILED;
    int status = receiver_open(receiver, err);
    if (status != STATUS_OK)
        return status;
    // Otherwise the user would learn only from the source's error that no machine can run here.
    if (!receiver->request.offline && cpu_host_check_kvm(err))
        return STATUS_FAILED;
    receive_print_address(receiver);
    if (receiver->detach)
        receiver_command_close_inherited();
    pid_t child = receiver->detach ? program_fork_detached() : 0;
    if (child != 0)
        return child < 0 ? STATUS_FAILED : STATUS_OK;
    return receiver->keep ? receive_many(receiver) : receiver_run(receiver, err);
}
