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
        return error_set(err, EINVAL,
                         "invalid value '%s': expected DIR,size=SIZE with a nonzero size, such as "
                         "/srv/machines,size=100G",
                         text);
    receiver->new_disks = strndup(text, (size_t)(comma - text)); // needed until the process exits
    return receiver->new_disks ? 0 : error_set(err, ENOMEM, "out of memory");
}

static const struct option_spec options[] = {
    TEXT_OPTION("listen", "tcp://ADDRESS:PORT|tls://...", struct receive_options, receiver.listen,
                "Address to listen on; use port 0 or a range such as 7100-7163 to pick a free port "
                "and print it",
                .letter = 'l'),
    TEXT_OPTION("tls-cert", "FILE", struct receive_options, receiver.tls_certificate,
                "This host's certificate for tls:// (PEM)"),
    TEXT_OPTION("tls-key", "FILE", struct receive_options, receiver.tls_key,
                "Private key for --tls-cert"),
    TEXT_OPTION("tls-ca", "FILE", struct receive_options, receiver.tls_ca,
                "CA used to verify the source's certificate"),
    TEXT_OPTION("tls-peer", "sha256:DIGEST|id:ID", struct receive_options, receiver.tls_peer,
                "Accept only this certificate or cluster host over tls://"),
    TEXT_OPTION("token", "TEXT|auto", struct receive_options, receiver.token,
                "Secret the source must present, valid for one machine; use 'auto' to generate and "
                "print one",
                .excludes = "insecure", .is_secret = true),
    MEMBER_CALL_OPTION("token-file", "FILE", options_read_secret, struct receive_options,
                       receiver.token, "Read the token from this file", .excludes = "token"),
    FLAG_OPTION("insecure", struct receive_options, receiver.insecure,
                "Accept machines from anyone who can reach the address, without a token or TLS",
                .excludes = "tls-cert"),
    CALL_OPTION(
        "new-disks", "DIR[,size=SIZE]|off", receive_set_new_disks,
        "Directory for copied disks, and total size limit per machine, which also applies to its "
        "kernel and initrd (default: the machine's data directory, unlimited; off with --insecure)",
        .excludes = "config"),
    FLAG_OPTION("allow-images", struct receive_options, receiver.allow_images,
                "Transfer less data by reusing local images and old copies of the machine's disks. "
                "This allows the source to read them",
                .excludes = "config"),
    FLAG_OPTION("keep", struct receive_options, receiver.keep,
                "Keep accepting machines, and run each one in the background"),
    FLAG_OPTION("detach", struct receive_options, receiver.detach,
                "Run in the background once listening"),
    FLAG_OPTION("stdio", struct receive_options, receiver.stdio,
                "Read certificates from standard input and print the address (used by `ferry "
                "migrate` over SSH)"),
    FLAG_OPTION("offline", struct receive_options, offline,
                "Don't start the machine (used by `ferry migrate --offline`)", .needs = "stdio"),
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
        return options_usage_error(command, "--allow-images requires --new-disks DIR");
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
        fprintf(stderr, "ferry receive: out of memory\n");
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
        error_set(&err, EINVAL, "invalid machine name '%s'", name);
    else if (o.lease.epoch && receiver->keep)
        error_set(&err, EINVAL,
                  "--keep cannot be used with a lease, which covers a single machine");
    else if (name && receiver->keep)
        error_set(&err, EINVAL, "--keep and NAME cannot be used together");
    else if (receiver->token && receiver->keep)
        error_set(&err, EINVAL,
                  "--keep doesn't work with a single-use token. Listen on a tls:// address to use "
                  "certificates instead, or pass --insecure to skip authentication");
    else if (receive_resolve_paths(&o, &err) == 0)
        status = machine_spawn_receiver(receiver, &err);
    fprintf(stderr, "ferry receive: %s\n", err.message);
    return status;
}

const struct subcommand command_receive = {
    .name = "receive",
    .arguments = "[NAME]",
    .summary = "Receive a machine that is migrating from another host",
    .details = "The machine keeps its name unless you specify a new one. It can only use the host "
               "files and networks that you allow with the options above; if it needs others, the "
               "error message lists the options to add. Your terminal is attached to the machine's "
               "console unless you pass --detach.",
    .examples = "# Receive a machine, using a generated token\n"
                "ferry receive --listen tcp://10.0.0.2:7000 --token auto --detach\n",
    .options = options,
    .run = cli_receive,
};
