// ferry relay: with this command, ferryd 0.1 serves callers on other hosts. Later versions do it
// themselves (api/streams/stream_program.h).
#include "api/streams/relay.h"

#include "cli/command.h"
#include "cli/commands.h"

struct relay_options {
    struct common_options common;
    struct relay_caller caller;
};

static int relay_here(const struct runtime_dir *dir, const char *name, void *opaque,
                      struct error *err)
{
    const struct relay_options *o = opaque;
    return relay_machine(dir, name, &o->caller, err);
}

static const struct option_spec options[] = {
    FLAG_OPTION("read-only", struct relay_options, caller.read_only,
                "refuse what changes the machine"),
    OPTIONS_RUNTIME_DIR,
    {0},
};
const struct subcommand command_relay = {
    .name = "relay",
    .arguments = "NAME",
    .summary = "lets a caller on another host control a machine (for ferryd 0.1)",
    .details = "Speaks the control protocol on standard input and output.",
    .options = options,
    OPTION_VALUES(struct relay_options),
    .machines = &(const struct machine_command){.here = relay_here, .in_cluster = NULL},
};
