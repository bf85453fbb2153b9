// ferry receive: waits for a machine that another host sends, and becomes it.
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/ids.h"
#include "base/units.h"
#include "cli/access/ssh_receiver.h"
#include "cli/commands.h"
#include "cli/options/grant_options.h"
#include "cli/options/lease_option.h"
#include "host/process/machine_process.h"
#include "host/process/receiver.h"
#include "migrate/acceptor.h"

struct receive_options {
    struct grant_options granted; // must be the first member
    struct receiver receiver;
    struct machine_lease_params lease;
    bool detach, keep, stdio, offline;
    int sandbox;
};

static int receive_set_new_disks(void *values, const char *text, struct error *err)
{
    struct receiver *receiver = &((struct receive_options *)values)->receiver;
    const char *comma = strrchr(text, ',');
    receiver->new_disks = text;
    receiver->new_disks_size = 0;
    if (!comma)
        return 0;
    if (strncmp(comma, ",size=", 6) != 0 ||
        units_parse_size(comma + 6, &receiver->new_disks_size) || !receiver->new_disks_size ||
        comma == text)
        return error_set(err, EINVAL, "'%s' is not DIR,size=SIZE, such as /srv/machines,size=100G",
                         text);
    receiver->new_disks = strndup(text, (size_t)(comma - text)); // needed until the process ends
    return receiver->new_disks ? 0 : error_set(err, ENOMEM, "out of memory");
}

static const struct option_spec options[] = {
    TEXT_OPTION("listen", "tcp://ADDRESS:PORT|tls://...", struct receive_options, receiver.listen,
                "the address to listen at; port 0 or a range such as 7100-7163 chooses a free port "
                "and prints it",
                .letter = 'l'),
    TEXT_OPTION("tls-cert", "FILE", struct receive_options, receiver.tls_certificate,
                "for tls://: this host's certificate (PEM)"),
    TEXT_OPTION("tls-key", "FILE", struct receive_options, receiver.tls_key, "its key"),
    TEXT_OPTION("tls-ca", "FILE", struct receive_options, receiver.tls_ca,
                "the CA that must have signed the source's certificate"),
    TEXT_OPTION("tls-peer", "sha256:DIGEST|id:ID", struct receive_options, receiver.tls_peer,
                "for tls://: accept only this certificate, or this host of a cluster"),
    TEXT_OPTION(
        "token", "TEXT|auto", struct receive_options, receiver.token,
        "a secret that the source must give; it admits one machine. auto makes one and prints it"),
    FLAG_OPTION("insecure", struct receive_options, receiver.insecure,
                "listen without token or TLS: everyone who reaches the address can send a machine"),
    CALL_OPTION(
        "new-disks", "DIR[,size=SIZE]|off", receive_set_new_disks,
        "where to make the disks that only the source has, and how large all of a machine's may be "
        "together (the machine's data directory, no limit; off with --insecure)"),
    FLAG_OPTION("allow-images", struct receive_options, receiver.allow_images,
                "make new disks from this host's images and from old copies of the machine's "
                "disks, so that less is sent. The source can then read both"),
    FLAG_OPTION("keep", struct receive_options, keep,
                "receive any number of machines; each runs in the background"),
    FLAG_OPTION("detach", struct receive_options, detach,
                "run in the background: return once it listens"),
    FLAG_OPTION("stdio", struct receive_options, stdio,
                "for `ferry migrate NAME HOST`, which starts this by SSH: read certificates from "
                "standard input, and print the address"),
    FLAG_OPTION("offline", struct receive_options, offline,
                "with --stdio, for `ferry migrate --offline`: the machine doesn't run here"),
    OPTION_LEASE(struct receive_options, lease),
    OPTIONS_GRANTS,
    OPTION_SANDBOX(struct receive_options, sandbox),
    OPTIONS_RUNTIME_DIR,
    {0},
};

static int receive_report(int status, const struct error *err)
{
    if (err->code)
        fprintf(stderr, "ferry: receive: %s\n", err->message);
    return status;
}

static void print_place(const struct migration_target_params *params)
{
    char place[sizeof(params->listen.text)];
    channel_address_format(&params->listen, place, sizeof(place));
    printf("listening at %s\n", place);
    if (params->token[0])
        printf("token %s\n", params->token);
    fflush(stdout);
}

// ---- --keep: a process for each machine ----

// The number of machines that can arrive at the same time. Each has a process, and without
// certificates anyone can start a migration.
enum { INCOMING_LIMIT = 16 };

// The processes whose machines haven't arrived yet hold the other ends of these pipes. Waits until
// there are fewer than INCOMING_LIMIT.
static void await_place(int incoming[INCOMING_LIMIT], unsigned *count)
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
    int *place = opaque;
    (void)name;
    close(*place);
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
        await_place(incoming, &count);
        bool begins = hello.role == MIGRATE_ROLE_CONTROL;
        pid_t child = begins && pipe2(ends, O_CLOEXEC) == 0 ? fork() : -1;
        if (child == 0) {
            struct error err = {0};
            acceptor_free(acceptor);
            close(receiver->listen_fd);
            receiver->request.started = on_arrival;
            receiver->request.opaque = &ends[1];
            _exit(receive_report(receiver_take(receiver, &control, &hello, &err), &err));
        }
        if (begins && child < 0)
            fprintf(stderr, "ferry: receive: starting a process: %s\n", strerror(errno));
        if (child > 0) {
            close(ends[1]);
            incoming[count++] = ends[0];
        }
        channel_close(&control);
    }
    fprintf(stderr, "ferry: receive: out of memory\n");
    return STATUS_FAILED;
}

static int cli_receive(const struct subcommand *command, int argc, char **argv)
{
    struct receive_options o = {0};
    struct receiver *receiver = &o.receiver;
    struct error err = {0};
    char **arguments;
    if (grants_init(&o.granted.grants) < 0) {
        fprintf(stderr, "ferry: receive: out of memory\n");
        return STATUS_FAILED;
    }
    int status = options_parse(command, argc, argv, &o, &arguments);
    if (status != OPTIONS_GO)
        return status;
    const char *name = arguments[0];
    receiver->request = (struct start_request){.runtime_dir = o.granted.common.runtime_dir,
                                               .foreground = !o.detach && !o.keep && !o.stdio,
                                               .name = name,
                                               .grants = &o.granted.grants,
                                               .lease = lease_option_params(&o.lease),
                                               .offline = o.offline,
                                               .sandbox_off = o.sandbox == SANDBOX_OFF};
    status = STATUS_USAGE;
    if (name && !name_is_valid(name))
        error_set(&err, EINVAL, "'%s' is not a name for a machine", name);
    else if (o.lease.epoch && o.keep)
        error_set(&err, EINVAL, "--keep is for many machines, a lease is of one");
    else if (o.offline && !o.stdio)
        error_set(&err, EINVAL, "--offline is only for `ferry migrate --offline`");
    else if (name && o.keep)
        error_set(&err, EINVAL, "--keep is for many machines, each with its own name");
    else if (receiver->token && o.keep)
        error_set(
            &err, EINVAL,
            "a token is good for one machine; with --keep listen at tls://, or say --insecure");
    else if (o.stdio)
        return receive_report(receive_by_ssh(receiver, &err), &err);
    else
        status = receiver_open(receiver, &err);
    if (status != STATUS_OK)
        return receive_report(status, &err);
    print_place(&receiver->params);
    pid_t child = o.detach ? receiver_fork() : 0;
    if (child != 0)
        return child < 0 ? STATUS_FAILED : STATUS_OK;
    return o.keep ? receive_many(receiver) : receive_report(receiver_run(receiver, &err), &err);
}

const struct subcommand command_receive = {
    .name = "receive",
    .arguments = "[NAME]",
    .summary = "receives a machine from `ferry migrate` on another host, and runs it",
    .details = "The machine keeps its name, or gets NAME. It can use only the files and networks "
               "of this host that\n"
               "an option names or allows. If some are missing, the error message lists the "
               "options to add. Without\n"
               "--detach, the terminal becomes the machine's console.",
    .options = options,
    .run = cli_receive,
};
