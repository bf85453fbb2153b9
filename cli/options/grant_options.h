// The options of `ferry receive` and `ferry restore` that say what a machine from another host may
// use on this one (vmm/grants.h).
#pragma once

#include "cli/options.h"
#include "vmm/grants.h"

// The values of both commands begin with this struct.
struct grant_options {
    struct common_options common;
    struct grants grants;
};
#define OPTIONS_GRANTS                                                                             \
    {.name = "disk",                                                                               \
     .kind = OPTION_CALL,                                                                          \
     .offset = offsetof(struct grant_options, grants),                                             \
     .argument = "ID=FILE",                                                                        \
     .call = grants_add_disk,                                                                      \
     .help = "the file to use for a disk of the machine, such as disk0=/srv/web.img, or "          \
             "nbd://...; can be "                                                                  \
             "repeated"},                                                                          \
        {.name = "net",                                                                            \
         .letter = 'n',                                                                            \
         .kind = OPTION_CALL,                                                                      \
         .offset = offsetof(struct grant_options, grants),                                         \
         .argument = "ID=KIND[,...]",                                                              \
         .call = grants_add_net,                                                                   \
         .help = "what to connect a network card of the machine to, such as net0=tap=tap3 or "     \
                 "net0=user,tcp=8080:80 (see ferry run); can be repeated"},                        \
        {.name = "vsock",                                                                          \
         .kind = OPTION_CALL,                                                                      \
         .offset = offsetof(struct grant_options, grants),                                         \
         .argument = "cid=N,socket=PATH",                                                          \
         .call = grants_set_vsock,                                                                 \
         .help = "the socket of this host for the machine's vsock device"},                        \
        {.name = "firmware-vars",                                                                  \
         .kind = OPTION_CALL,                                                                      \
         .offset = offsetof(struct grant_options, grants),                                         \
         .argument = "FILE",                                                                       \
         .call = grants_set_firmware_vars,                                                         \
         .help = "the file of this host for the machine's UEFI variables"},                        \
        {.name = "config",                                                                         \
         .kind = OPTION_CALL,                                                                      \
         .offset = offsetof(struct grant_options, grants),                                         \
         .argument = "FILE",                                                                       \
         .call = grants_read_config,                                                               \
         .help =                                                                                   \
             "a description that `ferry inspect` printed: use its files, networks and kernel. "    \
             "Its CPUs and memory must be those of the machine"},                                  \
        {.name = "allow-dir",                                                                      \
         .kind = OPTION_CALL,                                                                      \
         .offset = offsetof(struct grant_options, grants),                                         \
         .argument = "DIR",                                                                        \
         .call = grants_add_directory,                                                             \
         .help = "allow the disk images and sockets below DIR that the machine names, but "        \
                 "none through a symbolic link; can be repeated"},                                 \
    {                                                                                              \
        .name = "allow-net", .kind = OPTION_CALL,                                                  \
        .offset = offsetof(struct grant_options, grants), .argument = "PATTERN|tap=PATTERN|user",  \
        .call = grants_add_net_pattern,                                                            \
        .help = "allow the networks, or with tap= the taps, that the machine names and that "      \
                "match, such as tap=web*; or networks of kind user with their forwarded ports; "   \
                "can be repeated"                                                                  \
    }
