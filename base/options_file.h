// The configuration file of a program. It has a line "name = value" for each option that the
// program also takes as --name (base/options.h). Options on the command line win.
//
//   # A comment. Blank lines mean nothing.
//   name = host1          # a comment after a value starts with a blank
//   insecure = yes        an option without a value is "yes" or "no"
#pragma once

#include <stdio.h>

#include "base/options.h"

struct options_line {
    const struct option_spec *option;
    const char *value;
    unsigned number;
};

struct options_file {
    const struct subcommand *command;
    char *path, *text;          // the values point into the text
    struct options_line *lines; // only those with an option
    unsigned count;
};

// Reads the file for the options of `command`. Prints each wrong line with its number and the cure
// to `faults`. Returns 0, or -errno if the file can't be read or has wrong lines.
int options_file_read(struct options_file *file, const struct subcommand *command, const char *path,
                      FILE *faults);
// Sets the values of all options that aren't in `given`, as options_parse_given() has filled it.
// The file must exist as long as `values`. Prints wrong values to `faults`, and returns -EINVAL if
// there are any.
int options_file_apply(const struct options_file *file, const bool given[OPTIONS_LIMIT],
                       void *values, FILE *faults);
// Whether an option has other values in `b` than in `a`.
bool options_file_differs(const struct options_file *a, const struct options_file *b,
                          const struct option_spec *option);
void options_file_free(struct options_file *file);
