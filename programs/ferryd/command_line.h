// The options of ferryd: from the command line, and from its configuration file.
#pragma once

#include <stdbool.h>

#include "base/options_file.h"
#include "cluster/member/member.h"
#include "programs/ferryd/daemon.h"

struct command_line {
    const char *memory_margin; // NULL: the default
    struct member_options member;
    struct host_daemon_options host; // the caller owns `facts`
    bool store_only, insecure, version, check;
    int log_level; // enum log_level
    const char *config;
    struct options_file file;  // must exist as long as `member` and `host`
    bool given[OPTIONS_LIMIT]; // which options were on the command line
};

// Sets the defaults, and parses the options and the configuration file. Returns OPTIONS_GO, or the
// exit status after --help, --version or an error. `line` is initialized in any case. `faults` is
// where errors of the file go.
int command_line_parse(struct command_line *line, int argc, char **argv, FILE *faults);
void command_line_free(struct command_line *line);
// The table of options, for completion and for comparing files.
extern const struct option_spec command_line_options[];
