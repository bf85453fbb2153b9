// The options of `ferry run` and `ferry vm create` that describe the machine.
#pragma once

#include "base/options.h"
#include "vmm/config/machine_config.h"

// The callbacks of the tables below. `config` is a struct machine_config.
int machine_option_set_kernel(void *config, const char *text, struct error *err);
int machine_option_set_initrd(void *config, const char *text, struct error *err);
int machine_option_set_append(void *config, const char *text, struct error *err);
int machine_option_set_cpu(void *config, const char *text, struct error *err);
int machine_option_set_cpus(void *config, const char *text, struct error *err);
int machine_option_add_disk(void *config, const char *text, struct error *err);
int machine_option_add_net(void *config, const char *text, struct error *err);
// Without console=ttyS0, Linux prints nothing to ferry's console. Adds that argument if a Linux
// kernel has no command line, and otherwise prints a hint if there is no console.
int machine_option_complete_append(struct machine_config *config, struct error *err);
// For a Linux kernel that boots an image: makes the image's largest partition the root file system,
// unless the command line names one. Returns 0 or -errno with a message.
int machine_option_add_root(struct machine_config *config, const char *image, struct error *err);
// Adds a disk by its path, in which commas needn't be doubled. `options` is "" or ",ro,...". With
// `first`, the disk becomes the guest's first one, from which it boots.
int machine_option_add_disk_path(struct machine_config *config, const char *path,
                                 const char *options, bool first, struct error *err);
// Adds a cloud-init seed as a read-only disk. It takes the last ID and PCI slot, which leaves disk1
// and /dev/vdb to the user.
int machine_option_add_seed(struct machine_config *config, const char *path, struct error *err);
// Adds copies of the disks and networks of `added`. They get free IDs.
int machine_options_add_devices(struct machine_config *config, const struct machine_config *added,
                                struct error *err);

// `type` is the struct with the command's values, and `config` its member of struct machine_config.
#define OPTIONS_MACHINE(type, config)                                                              \
    OPTIONS_MACHINE_WITH(type, config, machine_option_add_disk, machine_option_add_net)
#define OPTIONS_MACHINE_WITH(type, config, add_disk, add_net)                                      \
    MEMBER_CALL_OPTION(                                                                            \
        "kernel", "FILE", machine_option_set_kernel, type, config,                                 \
        "boot this kernel instead of the disk: bzImage, or ELF with a PVH note, or multiboot",     \
        .letter = 'k'),                                                                            \
        MEMBER_CALL_OPTION("initrd", "FILE", machine_option_set_initrd, type, config,              \
                           "initial RAM disk (the module of a multiboot kernel)"),                 \
        MEMBER_CALL_OPTION("append", "TEXT", machine_option_set_append, type, config,              \
                           "the kernel's command line (console=ttyS0 for Linux)", .letter = 'a',   \
                           .separator = " "),                                                      \
        MEMBER_CALL_OPTION("cpus", "N", machine_option_set_cpus, type, config,                     \
                           "virtual CPUs, 1 to 64 (1)", .letter = 'c'),                            \
        MEMORY_OPTION("memory", "SIZE", type, config.memory,                                       \
                      "RAM; 1024 means 1024M (512M; with an image: 1G)", .letter = 'm'),           \
        MEMBER_CALL_OPTION(                                                                        \
            "cpu", "MODEL", machine_option_set_cpu, type, config,                                  \
            "CPU model: host, common (a cluster's default), what `ferry cpu-model` prints, or "    \
            "x86-64-v2 to -v4; add ,+FEATURE or ,-FEATURE to change it (host)"),                   \
        MEMBER_CALL_OPTION(                                                                        \
            "disk", "FILE[,OPTION]...", add_disk, type, config,                                    \
            "a raw or qcow2 disk image, a block device, nbd://HOST[:PORT][/EXPORT] or "            \
            "rbd:POOL/IMAGE. "                                                                     \
            "Options: ro; size=SIZE: creates a missing image, and enlarges a smaller one; "        \
            "format=raw or qcow2 (the default for NAME.qcow2); backing=FILE: allows a backing "    \
            "file of a qcow2 image; "                                                              \
            "base=IMAGE: the raw image that a new disk is based on; cache=writeback, "             \
            "writethrough (every write is durable), none "                                         \
            "(bypasses the host's page cache) or unsafe (flushes do nothing); sector=512 or "      \
            "4096, as the guest sees it; serial=TEXT; reconnect-delay=TIME: how long requests "    \
            "wait for an NBD server before they fail (until it is back); backup=off: backups "     \
            "leave the disk out; and LIMIT: bps=SIZE, iops=N (both per "                           \
            "second), burst=TIME (how much unused allowance may accumulate: 100ms). Can be "       \
            "repeated"),                                                                           \
        MEMBER_CALL_OPTION(                                                                        \
            "net", "KIND[,...][,LIMIT]...", add_net, type, config,                                 \
            "a network card: NAME[,queues=N], a network that `ferry net create` has made; "        \
            "macvtap=CARD, the LAN at a card of the host, which itself can't reach the guest; "    \
            "tap=IF[,queues=N]; user[,tcp=HOST:GUEST][,udp=...][,allow=internet] without rights, " \
            "without privileges; socket=PATH[,listen] to another machine; or none. Each may have " \
            "mac=ADDRESS, link=down, and LIMIT as for disks, for each direction; can be repeated " \
            "(none; "                                                                              \
            "with an image: user)",                                                                \
            .letter = 'n')

// For tests of ferry, and for hosts that can't run ordinary kernels.
#define OPTIONS_MACHINE_SPECIAL(type, config) OPTIONS_MACHINE_SPECIAL_WITH(type, config, "")
#define OPTIONS_MACHINE_SPECIAL_WITH(type, config, more_force_help)                                \
    FLAG_OPTION("debug-exit", type, config.debug_exit,                                             \
                "add test devices; the guest ends the run through port 0xf4"),                     \
        FLAG_OPTION("force", type, config.force,                                                   \
                    "Start a stock kernel even if the host's KVM emulates ring 0" more_force_help)
