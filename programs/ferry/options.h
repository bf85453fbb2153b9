// The options that many subcommands of ferry share. base/options.h has the parser.
#pragma once

#include "base/options.h"

// The value of an option that the table of methods describes
// (programs/ferry/options/method_options.h).
union option_value {
    bool flag;
    int choice;
    const char *text;
    uint64_t number;
};
enum { PARAM_OPTIONS_LIMIT = 16 };

// The first member of a subcommand's values.
struct common_options {
    const char *runtime_dir; // NULL: the default
    int format;              // enum output_format
    bool wide;               // all columns, and lines that are wider than the terminal
    // The address of a remote cluster, or NULL to use the ferryd of this host; and the directory
    // with the certificates for it.
    const char *cluster, *certificates;
    bool in_cluster;           // the machine is one of the cluster (machine_access_find())
    char **arguments;          // the positional arguments; ends with NULL
    bool given[OPTIONS_LIMIT]; // options_parse_given()
    // For a command that calls a method: the values of its options, and the parameters built from
    // them.
    union option_value values[PARAM_OPTIONS_LIMIT];
    struct json_t *params;
};
enum output_format { OUTPUT_TEXT, OUTPUT_JSON };
extern const char *const output_format_names[];

#define OPTIONS_RUNTIME_DIR                                                                        \
    TEXT_OPTION("runtime-dir", "DIR", struct common_options, runtime_dir,                          \
                "Directory for the state of running machines (env: FERRY_RUNTIME_DIR)")
// For commands that also work with a remote cluster (programs/ferry/cluster/cluster_access.h).
#define OPTIONS_CLUSTER                                                                            \
    TEXT_OPTION("cluster", "DIR|tls://A,B|none", struct common_options, cluster,                   \
                "Remote cluster to use, or none for local machines only (env: FERRY_CLUSTER)",     \
                .environment = "FERRY_CLUSTER", .scope = OPTION_CHOOSES_CLUSTER),                  \
        TEXT_OPTION(                                                                               \
            "certificates", "DIR", struct common_options, certificates,                            \
            "Directory with cert.pem, key.pem and ca.pem for tls:// (env: FERRY_CERTIFICATES)",    \
            .environment = "FERRY_CERTIFICATES", .scope = OPTION_CHOOSES_CLUSTER,                  \
            .needs = "cluster")
#define OPTIONS_COMMON OPTIONS_FORMAT, OPTIONS_RUNTIME_DIR, OPTIONS_CLUSTER
#define OPTIONS_WIDE                                                                               \
    FLAG_OPTION("wide", struct common_options, wide,                                               \
                "Show more columns, and don't truncate them to fit the terminal")
#define OPTIONS_FORMAT                                                                             \
    CHOICE_OPTION("format", "text|json", output_format_names, struct common_options, format,       \
                  "Output format (default: text)")
// For commands without options of their own; `options_here` only reach this host.
extern const struct option_spec options_common[], options_here[];

// Prints "ferry COMMAND: message" and returns STATUS_FAILED.
int command_fail(const struct subcommand *command, const struct error *err);
