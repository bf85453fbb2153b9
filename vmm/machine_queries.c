// The functions of machine.h that only read a machine.
#include "vmm/machine_internal.h"

enum machine_state machine_state(const struct machine *m)
{
    return m->state;
}

enum machine_stop_reason machine_stop_reason(const struct machine *m)
{
    return m->stop_reason;
}

int machine_exit_code(const struct machine *m)
{
    return m->exit_code;
}

const char *machine_state_name(enum machine_state state)
{
    static const char *const names[] = {"created", "running", "paused", "stopped", "lease-lost"};
    return names[state];
}

const char *machine_stop_reason_name(enum machine_stop_reason reason)
{
    static const char *const names[] = {"none",   "power-off", "reboot",   "exit",      "crash",
                                        "killed", "failed",    "migrated", "lease-lost"};
    return names[reason];
}

unsigned machine_panic(const struct machine *m)
{
    return m->panic;
}

const char *machine_crash_report(const struct machine *m)
{
    return m->crash_report;
}

const struct machine_config *machine_config(const struct machine *m)
{
    return &m->config;
}

struct guest_memory *machine_memory(struct machine *m)
{
    return &m->ram.memory;
}

struct console_hub *machine_console(const struct machine *m)
{
    return m->hub;
}
