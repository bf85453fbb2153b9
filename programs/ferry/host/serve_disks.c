// ferry serve-disks: serves the disk images of a directory to machines of other hosts.
#include <signal.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/run_program.h"
#include "base/tls/tls.h"
#include "devices/block/disk_right.h"
#include "migrate/channel.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/host/disk_server.h"

enum { CONNECTIONS_LIMIT = 512 }; // each connection is a process

struct serve_options {
    const char *listen, *tls_certificate, *tls_key, *tls_ca;
};

static const struct option_spec options[] = {
    TEXT_OPTION("listen", "tls://ADDRESS:PORT", struct serve_options, listen,
                "the address to listen at (tls://*:10810); port 0 chooses a free port",
                .letter = 'l'),
    TEXT_OPTION("tls-cert", "FILE", struct serve_options, tls_certificate,
                "this host's certificate (PEM; its cluster certificate by default)"),
    TEXT_OPTION("tls-key", "FILE", struct serve_options, tls_key, "the certificate's private key"),
    TEXT_OPTION("tls-ca", "FILE", struct serve_options, tls_ca,
                "the CA of the hosts that may use the disks (the cluster's)"),
    {0},
};

static int open_server(const struct serve_options *o, const char *directory,
                       struct tls_credentials **credentials, struct error *err)
{
    struct channel_address address;
    char text[96];
    int r = program_check_installed("nbdkit", "nbdkit", err);
    if (r == 0)
        r = channel_address_parse(o->listen, true, &address, err);
    if (r == 0 && !address.tls)
        r = error_set(err, EINVAL, "'%s': disks are served only over TLS (tls://)", o->listen);
    if (r == 0)
        r = tls_credentials_load(credentials, tls_source(o->tls_certificate),
                                 tls_source(o->tls_key), tls_source(o->tls_ca), err);
    if (r == 0 && chdir(directory) < 0)
        r = error_set_errno(err, errno, "'%s'", directory);
    if (r < 0)
        return r;
    int fd = channel_listen(&address, err);
    if (fd < 0)
        return fd;
    channel_address_format(&address, text, sizeof(text));
    printf("serving the disks of %s at %s\n", directory, text);
    fflush(stdout);
    return fd;
}

static void accept_clients(int listen_fd, const struct tls_credentials *credentials)
{
    unsigned count = 0;
    for (;;) {
        int fd = accept4(listen_fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
        while (count > 0 && waitpid(-1, NULL, WNOHANG) > 0)
            count--;
        if (fd < 0 && errno != EINTR && errno != ECONNABORTED)
            sleep(1); // no descriptors or memory at the moment
        pid_t child = fd < 0 || count == CONNECTIONS_LIMIT ? -1 : fork();
        if (child == 0) {
            close(listen_fd);
            disk_server_connection(fd, credentials);
            _exit(0);
        }
        if (child > 0)
            count++;
        if (fd >= 0)
            close(fd);
    }
}

static int serve_disks(const struct subcommand *command, int argc, char **argv)
{
    struct serve_options o = {.listen = "tls://*:" DISK_RIGHT_PORT,
                              .tls_certificate = DISK_RIGHT_CERTIFICATES "/host.pem",
                              .tls_key = DISK_RIGHT_CERTIFICATES "/host.key",
                              .tls_ca = DISK_RIGHT_CERTIFICATES "/ca.pem"};
    struct tls_credentials *credentials = NULL;
    struct error err = {0};
    char **arguments;
    int status = options_parse(command, argc, argv, &o, &arguments);
    if (status != OPTIONS_GO)
        return status;
    signal(SIGPIPE, SIG_IGN);
    int fd = open_server(&o, arguments[0], &credentials, &err);
    if (fd < 0) {
        fprintf(stderr, "ferry: serve-disks: %s\n", err.message);
        return err.code == EINVAL ? STATUS_USAGE : STATUS_FAILED;
    }
    accept_clients(fd, credentials);
    return STATUS_OK;
}

const struct subcommand command_serve_disks = {
    .name = "serve-disks",
    .arguments = "DIRECTORY",
    .summary = "Serve a directory of disks to other cluster hosts",
    .details = "A machine uses DIRECTORY/NAME as ferry://HOST/NAME. `ferryd --host-pool "
               "far=nbd:HOST` makes the\n"
               "directory a pool, in which `ferry vm create --disk far:20G` creates disks. Only a "
               "disk's current owner\n"
               "can write to it, even if a former owner hasn't noticed the change yet.",
    .options = options,
    .run = serve_disks,
};
