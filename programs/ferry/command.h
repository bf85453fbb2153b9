// How subcommands run. The entry of a subcommand (struct subcommand) has its options and their
// struct, and one of these:
//
//   .machines  what it does with each machine that its arguments name
//   .calls     the method of the cluster's API that it calls, and how to print the answer
//   .act       anything else: a function that gets the parsed options
//
// command_execute() parses the options and prints the errors. With .calls, the options come from
// the table of methods (options/method_options.h). With .act as well, that function makes the call:
// it finds the parameters in common_options.params.
#pragma once

#include <jansson.h>

#include "programs/ferry/access/machine_link.h"
#include "programs/ferry/options.h"
#include "programs/ferry/text/table.h"

// `opaque` is the command's struct of options. The functions return 0, or -errno with a message.
struct machine_command {
    enum machine_need need;
    machine_act_here *here;
    machine_act_in_cluster *in_cluster;
    // Or one function for both kinds of machine, if it only needs the control socket:
    int (*on_link)(struct machine_link *link, void *opaque, struct error *err);
};

struct method_command {
    const char *method;
    // The state that --format json reports for the argument afterwards, such as "removed". NULL:
    // the method's result is printed.
    const char *done;
    void (*print)(const json_t *result); // as text; NULL: one value per line
    // For a result with a list: the list's key, and how to print it as a table.
    const char *list;
    const struct table_column *columns;
    void (*add_row)(struct table *table, const json_t *row);
};

// Runs a subcommand with the arguments that follow it. Returns the exit status.
int command_execute(const struct subcommand *command, int argc, char **argv);
// Acts on machines as `command` says. Without `names`, on all that the arguments name.
int command_run_on_machines(const struct subcommand *command, struct common_options *options);
