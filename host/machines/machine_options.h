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
int machine_option_set_max_cpus(void *config, const char *text, struct error *err);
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
        "Kernel to boot instead of the disk: bzImage, ELF with a PVH note, or multiboot",          \
        .letter = 'k'),                                                                            \
        MEMBER_CALL_OPTION("initrd", "FILE", machine_option_set_initrd, type, config,              \
                           "Initial RAM disk, or a multiboot kernel's module"),                    \
        MEMBER_CALL_OPTION("append", "TEXT", machine_option_set_append, type, config,              \
                           "Kernel command line (default: console=ttyS0 for Linux)",               \
                           .letter = 'a', .separator = " "),                                       \
        MEMBER_CALL_OPTION("cpus", "N", machine_option_set_cpus, type, config,                     \
                           "Number of vCPUs, 1 to 64 (default: 1)", .letter = 'c'),                \
        MEMORY_OPTION("memory", "SIZE", type, config.memory,                                       \
                      "Memory size; 1024 means 1024M (default: 1G for images, otherwise 512M)",    \
                      .letter = 'm'),                                                              \
        MEMBER_CALL_OPTION(                                                                        \
            "max-cpus", "N", machine_option_set_max_cpus, type, config,                            \
            "Limit for adding vCPUs while the machine runs (default: 16 for images)",              \
            .excludes = "fixed-size"),                                                             \
        MEMORY_OPTION("max-memory", "SIZE", type, config.max_memory,                               \
                      "Limit for adding memory while the machine runs (default: 64G more than "    \
                      "--memory for images)",                                                      \
                      .excludes = "fixed-size"),                                                   \
        MEMBER_CALL_OPTION("cpu", "MODEL", machine_option_set_cpu, type, config,                   \
                           "CPU model: host, common, x86-64-v2 to -v4, or the output of `ferry "   \
                           "cpu-model`. Append ,+FEATURE or ,-FEATURE to customize it (default: "  \
                           "host, or common in a cluster)"),                                       \
        MEMBER_CALL_OPTION("disk", "FILE[,OPTION]...", add_disk, type, config,                     \
                           "Attach a disk (repeatable); see Disks below"),                         \
        MEMBER_CALL_OPTION(                                                                        \
            "net", "KIND[,OPTION]...", add_net, type, config,                                      \
            "Add a NIC (repeatable); see NICs below (default: user for images, otherwise none)",   \
            .letter = 'n')

// The syntax of --disk and --net. Append it to the details of commands that have these options.
#define DEVICE_SYNTAX_HELP                                                                         \
    "\n\nDisks (--disk FILE[,OPTION]...):\n"                                                       \
    "FILE is a raw or qcow2 image, a block device, nbd://HOST[:PORT][/EXPORT] or\n"                \
    "rbd:POOL/IMAGE. Each OPTION is a limit (see below) or one of the following:\n"                \
    "  ro                    Attach the disk read-only\n"                                          \
    "  size=SIZE             Create or grow the image as needed\n"                                 \
    "  format=raw|qcow2      Image format (default for *.qcow2: qcow2)\n"                          \
    "  backing=FILE          Allow this qcow2 backing file\n"                                      \
    "  base=IMAGE            Raw base image for a new disk\n"                                      \
    "  cache=MODE            writeback, writethrough (every write is durable), none\n"             \
    "                        (bypass the host page cache) or unsafe (ignore flushes)\n"            \
    "  sector=512|4096       Guest sector size\n"                                                  \
    "  serial=TEXT           Serial number\n"                                                      \
    "  reconnect-delay=TIME  How long requests wait for an NBD server before\n"                    \
    "                        failing (default: forever)\n"                                         \
    "  backup=off            Exclude the disk from backups\n\n"                                    \
    "NICs (--net KIND[,OPTION]...):\n"                                                             \
    "  NAME[,queues=N]       A network from `ferry net create`\n"                                  \
    "  macvtap=IF            A host interface's LAN; the host can't reach the guest\n"             \
    "  tap=IF[,queues=N]     A TAP interface\n"                                                    \
    "  user[,tcp=HOST:GUEST][,udp=...][,allow=internet]\n"                                         \
    "                        Unprivileged NAT\n"                                                   \
    "  socket=PATH[,listen]  A link to another machine\n"                                          \
    "  none                  No network\n"                                                         \
    "All kinds accept mac=ADDRESS, link=down and limits.\n\n"                                      \
    "Limits for disks and NICs (applied per direction for NICs):\n"                                \
    "  bps=SIZE              Bytes per second\n"                                                   \
    "  iops=N                Requests or packets per second\n"                                     \
    "  burst=TIME            Unused allowance that can accumulate (default: 100ms)"

// For tests of ferry, and for hosts that can't run ordinary kernels.
#define OPTIONS_MACHINE_SPECIAL(type, config) OPTIONS_MACHINE_SPECIAL_WITH(type, config, "")
#define OPTIONS_MACHINE_SPECIAL_WITH(type, config, more_force_help)                                \
    FLAG_OPTION("debug-exit", type, config.debug_exit,                                             \
                "Add test devices that let the guest exit through port 0xf4"),                     \
        FLAG_OPTION("force", type, config.force,                                                   \
                    "Start a stock kernel even if the host's KVM emulates ring 0" more_force_help)
