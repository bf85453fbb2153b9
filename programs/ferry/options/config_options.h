// The options that describe a machine: one table for `ferry run` and `ferry set`.
#pragma once

#include "host/machines/machine_options.h"
#include "host/provision/new_machine.h"
#include "programs/ferry/options/cpu_options.h"

// `type` is the struct with the command's values. `config`, `options` and `cpu_time` are its
// members of the types struct machine_config, struct new_machine_options and json_t *. add_disk()
// and add_net() receive `config` and the value of --disk or --net.
#define OPTIONS_CONFIG(type, config, options, cpu_time, add_disk, add_net)                         \
    OPTIONS_MACHINE_WITH(type, config, add_disk, add_net), OPTIONS_LASTING(type, config, options), \
        CPU_OPTIONS(type, cpu_time),                                                               \
        MEMBER_CALL_OPTION("io-affinity", "CPUS", host_tuning_set_io_affinity, type,               \
                           config.tuning,                                                          \
                           "host CPUs for the I/O threads of the devices, such as 2-3"),           \
        MEMBER_CALL_OPTION(                                                                        \
            "numa-node", "N", host_tuning_set_numa_node, type, config.tuning,                      \
            "use only the memory of this NUMA node, and without --cpu-... options only its CPUs"), \
        FLAG_OPTION("prealloc", type, config.tuning.prealloc,                                      \
                    "allocate all RAM at the start, and keep it"),                                 \
        FLAG_OPTION("hugepages", type, config.tuning.hugepages,                                    \
                    "take the RAM from the host's reserved huge pages of 2 MiB",                   \
                    .implies = "prealloc"),                                                        \
        FLAG_OPTION(                                                                               \
            "balloon", type, config.balloon,                                                       \
            "add a balloon: `ferry balloon` can take memory back, and the host gets free pages "   \
            "(with an image: always, except with --prealloc)"),                                    \
        FLAG_OPTION("no-screen", type, options.no_screen,                                          \
                    "no screen, not even the one that a machine gets for an ISO image",            \
                    .excludes = "screen"),                                                         \
        MEMBER_CALL_OPTION(                                                                        \
            "vsock", "cid=N,socket=PATH", machine_config_set_vsock, type, config,                  \
            "connections between guest and host: clients on the host connect to PATH "             \
            "and send \"CONNECT PORT\"; port P of the host is the socket PATH_P"),                 \
        MEMBER_CALL_OPTION("share", "DIR[:/PATH][,ro]", machine_config_add_share, type, config,    \
                           "share a folder of this host with the guest, which mounts it at PATH "  \
                           "(/mnt/share0); ro: the guest can't write; can be repeated"),           \
        CHOICE_OPTION("on-reboot", "restart|exit", machine_on_reboot_names, type,                  \
                      config.on_reboot, "what happens when the guest reboots (restart)"),          \
        CHOICE_OPTION("on-triple-fault", "crash|reset", machine_on_triple_fault_names, type,       \
                      config.on_triple_fault, "what happens at a triple fault (crash)"),           \
        CHOICE_OPTION(                                                                             \
            "on-panic", "crash|reset|pause|ignore", machine_on_panic_names, type, config.on_panic, \
            "what happens when the guest's kernel panics, if it has a pvpanic driver (crash)")
