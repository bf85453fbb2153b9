// The options of `ferry receive` and `ferry restore` that say what a machine from another host may
// use on this host (vmm/grants.h).
#pragma once

#include "programs/ferry/options.h"
#include "vmm/grants.h"

// The values of both commands start with this struct.
struct grant_options {
    struct common_options common;
    struct grants grants;
};
#define OPTIONS_GRANTS                                                                             \
    MEMBER_CALL_OPTION(                                                                            \
        "disk", "ID=FILE", grants_add_disk, struct grant_options, grants,                          \
        "File or nbd:// URL to use for a disk, as in disk0=/srv/web.img (repeatable)"),            \
        MEMBER_CALL_OPTION("net", "ID=KIND[,...]", grants_add_net, struct grant_options, grants,   \
                           "Network to use for a NIC, as in net0=tap=tap3 or "                     \
                           "net0=user,tcp=8080:80; see `ferry run` (repeatable)",                  \
                           .letter = 'n'),                                                         \
        MEMBER_CALL_OPTION("vsock", "cid=N,socket=PATH", grants_set_vsock, struct grant_options,   \
                           grants, "Host socket for the machine's vsock device"),                  \
        MEMBER_CALL_OPTION("firmware-vars", "FILE", grants_set_firmware_vars,                      \
                           struct grant_options, grants,                                           \
                           "Host file for the machine's UEFI variables"),                          \
        MEMBER_CALL_OPTION(                                                                        \
            "config", "FILE", grants_read_config, struct grant_options, grants,                    \
            "Use the files, networks, kernel, limits and restart policy from saved `ferry "        \
            "inspect` output. CPUs and memory must match the machine's"),                          \
        MEMBER_CALL_OPTION("allow-dir", "DIR", grants_add_directory, struct grant_options, grants, \
                           "Allow the machine to use disk images and sockets under DIR, except "   \
                           "through symlinks (repeatable)"),                                       \
        MEMBER_CALL_OPTION(                                                                        \
            "allow-net", "PATTERN|tap=PATTERN|user", grants_add_net_pattern, struct grant_options, \
            grants,                                                                                \
            "Allow matching networks, or matching interfaces with tap= or macvtap=, as in "        \
            "tap=web*; 'user' allows user networking without published ports (repeatable)")
