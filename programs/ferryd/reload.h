// Reading ferryd's configuration file again while it runs.
#pragma once

#include "programs/ferryd/command_line.h"

struct reload {
    int argc;
    char **argv;
    const struct command_line *started; // what ferryd has started with
    struct command_line *last;          // what was read last; NULL: `started`
};

// Reads the command line and the file again. Applies what can change in a running ferryd, and logs
// what needs a restart. After an error everything stays as it was. `host` may be NULL.
void reload_options(struct reload *reload, struct host_daemon *host);
void reload_free(struct reload *reload);
