// The placement options of `ferry vm create` and `ferry set`.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"

struct placement_options {
    const char *host;     // NULL: not given
    json_t *constraints;  // an object, as `vm.create` has it; NULL: none given
    const char *replica;  // NULL: not given
    uint64_t max_loss_ns; // 0: not given
};

// Adds the options --replica and --max-loss to the parameters of a method.
void placement_add_replica(const struct placement_options *options, json_t *params);

// The callbacks of the table below. `values` is a struct placement_options.
int placement_add_word(void *values, const char *list, const char *text, struct error *err);
int placement_add_rule(void *values, const char *direction, const char *text, struct error *err);
int placement_set_priority(void *values, const char *key, const char *text, struct error *err);
int placement_set_balance(void *values, const char *key, const char *text, struct error *err);

#define OPTIONS_PLACEMENT(type, member)                                                            \
    KEYED_OPTION("label", "LABEL", placement_add_word, "labels", type, member,                     \
                 "Label the machine for use with --with and --away (repeatable)",                  \
                 .scope = OPTION_IN_CLUSTER),                                                      \
        KEYED_OPTION("host-label", "LABEL", placement_add_word, "host_labels", type, member,       \
                     "Require a host with this label", .scope = OPTION_IN_CLUSTER),                \
        KEYED_OPTION(                                                                              \
            "need-pool", "POOL", placement_add_word, "pools", type, member,                        \
            "Require a host with this pool, in addition to those the machine's files are in",      \
            .scope = OPTION_IN_CLUSTER),                                                           \
        KEYED_OPTION("need-net", "NET", placement_add_word, "nets", type, member,                  \
                     "Require a host with this network", .scope = OPTION_IN_CLUSTER),              \
        KEYED_OPTION("with", "WHOM[,soft[=WEIGHT]]", placement_add_rule, "with", type, member,     \
                     "Colocate with machine:NAME, label:LABEL, host:NAME or host-label:LABEL",     \
                     .scope = OPTION_IN_CLUSTER),                                                  \
        KEYED_OPTION("away", "WHOM[,soft[=WEIGHT]]", placement_add_rule, "away", type, member,     \
                     "Avoid the hosts that --with would select; 'soft' makes this a preference",   \
                     .scope = OPTION_IN_CLUSTER),                                                  \
        KEYED_OPTION(                                                                              \
            "priority", "N", placement_set_priority, "priority", type, member,                     \
            "Failover priority, -1000 to 1000; higher values are placed first (default: 0)",       \
            .scope = OPTION_IN_CLUSTER),                                                           \
        KEYED_OPTION("balance", "on|off", placement_set_balance, "balance", type, member,          \
                     "Allow `ferry cluster balance` to migrate the machine (default: on)",         \
                     .scope = OPTION_IN_CLUSTER),                                                  \
        TEXT_OPTION("replica", "auto|HOST|off", type, member.replica,                              \
                    "Replicate the local disks to another host. A failover loses the last few "    \
                    "seconds of writes, even if the guest flushed them",                           \
                    .scope = OPTION_IN_CLUSTER),                                                   \
        DURATION_OPTION("max-loss", "TIME", type, member.max_loss_ns,                              \
                        "Don't fail over automatically if the replica may be further behind than " \
                        "this (default: 30s)",                                                     \
                        .scope = OPTION_IN_CLUSTER),                                               \
        TEXT_OPTION("host", "HOST", type, member.host, "Pin the machine to this host",             \
                    .scope = OPTION_IN_CLUSTER)
