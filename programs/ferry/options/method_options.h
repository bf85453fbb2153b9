// The arguments and options of a command that calls a method come from the table of methods
// (cluster/api/method_table.h):
//
//   - The arguments are the method's first parameters.
//   - Each further parameter is an option, with the table's text and limits: `read_only` is
//     --read-only, and `ttl_ns` is --ttl TIME. A boolean is a flag, or on|off if it is required
//     or a setting.
//     Objects and lists have no option.
//   - The command's own options follow. If it has none, it gets the common ones: with --cluster,
//     unless only users of a host may call the method.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"

struct api_field;

struct method_options {
    struct subcommand command; // with `rows` as its options
    struct option_spec rows[OPTIONS_LIMIT + 1];
    // What the first rows point to.
    struct param_option {
        const struct api_field *param;
        char name[40], argument[40], words[120], help[256];
        const char *choices[16];
    } params[PARAM_OPTIONS_LIMIT];
    unsigned param_count;
};

// Returns the command with all its options, which is part of `made`. A command that calls no method
// is returned unchanged.
const struct subcommand *method_options_add(struct method_options *made,
                                            const struct subcommand *command);
// Adds the parsed arguments and options to common->params. Returns OPTIONS_GO, or the exit status
// after it has printed an error.
int method_options_read(const struct method_options *made, struct common_options *common);
