// ferry receive: waits for a machine that another host sends, and runs it.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/ids.h"
#include "base/units.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_spawn.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/options/grant_options.h"
#include "programs/ferry/options/lease_option.h"

struct receive_options {
    struct grant_options granted; // must be the first member
    struct receiver receiver;
    char new_disks[PATH_MAX];
    struct machine_lease_params lease;
    bool offline;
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
        comma == text || strncmp(text, "off,", 4) == 0)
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
    TEXT_OPTION("tls-key", "FILE", struct receive_options, receiver.tls_key,
                "the certificate's private key"),
    TEXT_OPTION("tls-ca", "FILE", struct receive_options, receiver.tls_ca,
                "the CA that must have signed the source's certificate"),
    TEXT_OPTION("tls-peer", "sha256:DIGEST|id:ID", struct receive_options, receiver.tls_peer,
                "for tls://: accept only this certificate, or this host of a cluster"),
    TEXT_OPTION("token", "TEXT|auto", struct receive_options, receiver.token,
                "a secret that the source must give; it admits one machine. auto generates a token "
                "and prints it",
                .excludes = "insecure", .is_secret = true),
    MEMBER_CALL_OPTION("token-file", "FILE", options_read_secret, struct receive_options,
                       receiver.token, "Read the token from this file", .excludes = "token"),
    FLAG_OPTION("insecure", struct receive_options, receiver.insecure,
                "listen without token or TLS: everyone who reaches the address can send a machine",
                .excludes = "tls-cert"),
    CALL_OPTION(
        "new-disks", "DIR[,size=SIZE]|off", receive_set_new_disks,
        "where to create the disks that are copied from the source, and their maximum total size "
        "per machine, which also limits its kernel and initrd (the machine's data directory, no "
        "limit; off with --insecure)",
        .excludes = "config"),
    FLAG_OPTION("allow-images", struct receive_options, receiver.allow_images,
                "build new disks from this host's images and from old copies of the machine's "
                "disks, so that less data is sent. The source can then read both",
                .excludes = "config"),
    FLAG_OPTION("keep", struct receive_options, receiver.keep,
                "receive any number of machines; each runs in the background"),
    FLAG_OPTION("detach", struct receive_options, receiver.detach,
                "run in the background: return once the receiver listens"),
    FLAG_OPTION("stdio", struct receive_options, receiver.stdio,
                "for `ferry migrate NAME HOST`, which starts this by SSH: read certificates from "
                "standard input, and print the address"),
    FLAG_OPTION("offline", struct receive_options, offline,
                "for `ferry migrate --offline`: the machine isn't started here", .needs = "stdio"),
    OPTION_LEASE(struct receive_options, lease),
    OPTIONS_GRANTS,
    OPTION_MEMORY_MARGIN(),
    OPTION_SANDBOX(struct receive_options, sandbox),
    OPTIONS_RUNTIME_DIR,
    {0},
};

static int receive_check_options(const struct subcommand *command, const struct receive_options *o)
{
    const struct receiver *receiver = &o->receiver;
    const bool takes_no_disks =
        receiver->new_disks ? strcmp(receiver->new_disks, "off") == 0 : receiver->insecure;
    if (receiver->stdio)
        return options_check_form(
            command, o->granted.common.given, "with --stdio",
            "stdio offline new-disks allow-images ram-margin sandbox runtime-dir");
    if (receiver->token && receiver->insecure)
        return options_usage_error(command, "--token-file has no effect with --insecure");
    if (receiver->allow_images && takes_no_disks)
        return options_usage_error(
            command, "--allow-images has no effect without new disks: add --new-disks DIR");
    return OPTIONS_GO;
}

static int receive_resolve_paths(struct receive_options *o, struct error *err)
{
    const char *directory = o->receiver.new_disks;
    // The plan reports a directory that is missing.
    if (directory && *directory && strcmp(directory, "off") != 0) {
        if (host_path_resolve(directory, NULL, o->new_disks, err) != 0)
            return -err->code;
        o->receiver.new_disks = o->new_disks;
    }
    return host_path_resolve_machine(&o->granted.grants.devices, NULL, err);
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
    int status = options_parse_given(command, argc, argv, &o, &arguments, o.granted.common.given);
    if (status == OPTIONS_GO)
        status = receive_check_options(command, &o);
    if (status != OPTIONS_GO)
        return status;
    const char *name = arguments[0];
    receiver->request = (struct start_request){.runtime_dir = o.granted.common.runtime_dir,
                                               .command = command->name,
                                               .foreground = !receiver->detach && !receiver->keep &&
                                                             !receiver->stdio,
                                               .name = name,
                                               .grants = &o.granted.grants,
                                               .lease = lease_option_params(&o.lease),
                                               .offline = o.offline,
                                               .sandbox_off = o.sandbox == SANDBOX_OFF};
    status = STATUS_USAGE;
    if (name && !name_is_valid(name))
        error_set(&err, EINVAL, "'%s' is not a name for a machine", name);
    else if (o.lease.epoch && receiver->keep)
        error_set(&err, EINVAL, "--keep receives many machines, but a lease applies to only one");
    else if (name && receiver->keep)
        error_set(&err, EINVAL, "--keep receives many machines, so it can't be used with a NAME");
    else if (receiver->token && receiver->keep)
        error_set(&err, EINVAL,
                  "a token is valid for only one machine; with --keep listen at tls://, or use "
                  "--insecure");
    else if (receive_resolve_paths(&o, &err) == 0)
        status = machine_spawn_receiver(receiver, &err);
    fprintf(stderr, "ferry: receive: %s\n", err.message);
    return status;
}

const struct subcommand command_receive = {
    .name = "receive",
    .arguments = "[NAME]",
    .summary = "Receive a machine that is migrating from another host",
    .details = "The machine keeps its name, or gets NAME. It can use only the files and networks "
               "of this host that\n"
               "an option names or allows. If some are missing, the error message lists the "
               "options to add. Without\n"
               "--detach, the terminal becomes the machine's console.",
    .options = options,
    .run = cli_receive,
};
