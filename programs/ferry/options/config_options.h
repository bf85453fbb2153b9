// The options that describe a machine: one table for `ferry run` and `ferry set`.
#pragma once

#include "host/machines/machine_options.h"
#include "host/provision/new_machine.h"
#include "programs/ferry/options/cpu_options.h"

#define OPTION_ON_PANIC(type, config)                                                              \
    CHOICE_OPTION("on-panic", "crash|reset|pause|ignore", machine_on_panic_names, type,            \
                  config.on_panic,                                                                 \
                  "Action on a guest kernel panic; requires a pvpanic driver (default: crash)")

// `type` is the struct with the command's values. `config`, `options` and `cpu_time` are its
// members of the types struct machine_config, struct new_machine_options and json_t *. add_disk()
// and add_net() receive `config` and the value of --disk or --net.
#define OPTIONS_CONFIG(type, config, options, cpu_time, add_disk, add_net)                         \
    OPTIONS_MACHINE_WITH(type, config, add_disk, add_net), OPTIONS_LASTING(type, config, options), \
        CPU_OPTIONS(type, cpu_time),                                                               \
        MEMBER_CALL_OPTION("io-affinity", "CPUS", host_tuning_set_io_affinity, type,               \
                           config.tuning, "Host CPUs for device I/O threads, such as 2-3"),        \
        MEMBER_CALL_OPTION(                                                                        \
            "numa-node", "N", host_tuning_set_numa_node, type, config.tuning,                      \
            "Bind memory to this NUMA node, along with the vCPUs unless a --cpu-* option is set"), \
        FLAG_OPTION("prealloc", type, config.tuning.prealloc,                                      \
                    "Allocate all RAM at startup and never release it"),                           \
        FLAG_OPTION("hugepages", type, config.tuning.hugepages,                                    \
                    "Back RAM with the host's reserved 2 MiB huge pages", .implies = "prealloc"),  \
        FLAG_OPTION("balloon", type, config.balloon,                                               \
                    "Add a balloon device, which returns free pages to the host and enables "      \
                    "`ferry balloon` (always on for images, except with --prealloc)"),             \
        FLAG_OPTION("no-screen", type, options.no_screen,                                          \
                    "Don't add a screen, even for an ISO image", .excludes = "screen"),            \
        MEMBER_CALL_OPTION("vsock", "cid=N,socket=PATH", machine_config_set_vsock, type, config,   \
                           "Add a vsock device. Host clients connect to PATH and send \"CONNECT "  \
                           "PORT\"; guest connections to port P go to the socket PATH_P"),         \
        MEMBER_CALL_OPTION("share", "DIR[:/PATH][,ro]", machine_config_add_share, type, config,    \
                           "Mount a host directory in the guest at PATH (default: /mnt/share0); "  \
                           "add ro for read-only access (repeatable)"),                            \
        CHOICE_OPTION("on-reboot", "restart|exit", machine_on_reboot_names, type,                  \
                      config.on_reboot, "Action when the guest reboots (default: restart)"),       \
        CHOICE_OPTION("on-triple-fault", "crash|reset", machine_on_triple_fault_names, type,       \
                      config.on_triple_fault, "Action on a triple fault (default: crash)"),        \
        OPTION_ON_PANIC(type, config)
