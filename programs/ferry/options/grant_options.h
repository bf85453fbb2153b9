// The options of `ferry receive` and `ferry restore` that say what a machine from another host may
// use on this host (vmm/grants.h).
#pragma once

#include "programs/ferry/options.h"
#include "vmm/grants.h"

// The values of both commands begin with this struct.
struct grant_options {
    struct common_options common;
    struct grants grants;
};
#define OPTIONS_GRANTS                                                                             \
    MEMBER_CALL_OPTION("disk", "ID=FILE", grants_add_disk, struct grant_options, grants,           \
                       "the file to use for a disk of the machine, such as disk0=/srv/web.img, "   \
                       "or nbd://...; can be repeated"),                                           \
        MEMBER_CALL_OPTION(                                                                        \
            "net", "ID=KIND[,...]", grants_add_net, struct grant_options, grants,                  \
            "what to connect a network card of the machine to, such as net0=tap=tap3 or "          \
            "net0=user,tcp=8080:80 (see ferry run); can be repeated",                              \
            .letter = 'n'),                                                                        \
        MEMBER_CALL_OPTION("vsock", "cid=N,socket=PATH", grants_set_vsock, struct grant_options,   \
                           grants, "the socket of this host for the machine's vsock device"),      \
        MEMBER_CALL_OPTION("firmware-vars", "FILE", grants_set_firmware_vars,                      \
                           struct grant_options, grants,                                           \
                           "the file of this host for the machine's UEFI variables"),              \
        MEMBER_CALL_OPTION("config", "FILE", grants_read_config, struct grant_options, grants,     \
                           "a description that `ferry inspect` printed: use its files, networks, " \
                           "kernel, limits and restart policy. Its CPUs and memory must be those " \
                           "of the machine"),                                                      \
        MEMBER_CALL_OPTION("allow-dir", "DIR", grants_add_directory, struct grant_options, grants, \
                           "allow the disk images and sockets below DIR that the machine names, "  \
                           "but none through a symbolic link; can be repeated"),                   \
        MEMBER_CALL_OPTION(                                                                        \
            "allow-net", "PATTERN|tap=PATTERN|user", grants_add_net_pattern, struct grant_options, \
            grants,                                                                                \
            "allow the machine's networks (with tap= or macvtap=, those cards) that match this "   \
            "pattern, such as tap=web*; user allows networks of kind user, "                       \
            "without published ports; can be repeated")
