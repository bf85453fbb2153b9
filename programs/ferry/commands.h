// The subcommands. To add one, write its file and list it in main.c.
#pragma once

#include "programs/ferry/options.h"

extern const struct subcommand command_run, command_start, command_ps, command_inspect,
    command_stats, command_console, command_logs, command_events, command_wait, command_rm,
    command_stop, command_kill, command_pause, command_resume, command_reset, command_doctor,
    command_version, command_store, command_cpu_model, command_top, command_migrate,
    command_receive, command_snapshot, command_dump, command_restore, command_backup,
    command_balloon, command_cluster, command_vm, command_image, command_disk, command_restart,
    command_set, command_why, command_ssh, command_cp, command_ssh_config, command_exec,
    command_net, command_usage, command_api, command_screen, command_screenshot, command_type;
extern const struct subcommand command_clone, command_commit, command_prune, command_bench;
extern const struct subcommand command_libvirt;
extern const struct subcommand command_create, command_rename;
extern const struct subcommand command_info, command_port;
