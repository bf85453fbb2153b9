// The placement options of `ferry vm create` and `ferry set`.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"

struct placement_options {
    const char *host;    // NULL: not given
    json_t *constraints; // an object, as `vm.create` has it; NULL: none given
};

// The callbacks of the table below. `values` is a struct placement_options.
int placement_add_word(void *values, const char *list, const char *text, struct error *err);
int placement_add_rule(void *values, const char *direction, const char *text, struct error *err);
int placement_set_priority(void *values, const char *key, const char *text, struct error *err);
int placement_set_balance(void *values, const char *key, const char *text, struct error *err);

#define OPTIONS_PLACEMENT(type, member)                                                            \
    KEYED_OPTION("label", "LABEL", placement_add_word, "labels", type, member,                     \
                 "a label of the machine, for --with and --away; can be repeated",                 \
                 .scope = OPTION_IN_CLUSTER),                                                      \
        KEYED_OPTION("host-label", "LABEL", placement_add_word, "host_labels", type, member,       \
                     "only on hosts with this label", .scope = OPTION_IN_CLUSTER),                 \
        KEYED_OPTION(                                                                              \
            "need-pool", "POOL", placement_add_word, "pools", type, member,                        \
            "only on hosts with this pool (the pools of the machine's files are implied)",         \
            .scope = OPTION_IN_CLUSTER),                                                           \
        KEYED_OPTION("need-net", "NET", placement_add_word, "nets", type, member,                  \
                     "only on hosts with this network", .scope = OPTION_IN_CLUSTER),               \
        KEYED_OPTION("with", "WHOM[,soft[=WEIGHT]]", placement_add_rule, "with", type, member,     \
                     "on the host of machine:NAME, label:LABEL, host:NAME or host-label:LABEL",    \
                     .scope = OPTION_IN_CLUSTER),                                                  \
        KEYED_OPTION("away", "WHOM[,soft[=WEIGHT]]", placement_add_rule, "away", type, member,     \
                     "the opposite of --with: never on that host, or with soft, preferably not",   \
                     .scope = OPTION_IN_CLUSTER),                                                  \
        KEYED_OPTION(                                                                              \
            "priority", "N", placement_set_priority, "priority", type, member,                     \
            "after a failure, machines with a higher priority get a host first: -1000 to "         \
            "1000 (0)",                                                                            \
            .scope = OPTION_IN_CLUSTER),                                                           \
        KEYED_OPTION("balance", "on|off", placement_set_balance, "balance", type, member,          \
                     "whether `ferry cluster balance` may migrate the machine (on)",               \
                     .scope = OPTION_IN_CLUSTER),                                                  \
        TEXT_OPTION("host", "HOST", type, member.host,                                             \
                    "the only host that the machine may run on", .scope = OPTION_IN_CLUSTER)
