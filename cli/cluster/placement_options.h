// The options of `ferry vm create` and `ferry set` about a machine's host.
#pragma once

#include <jansson.h>

#include "cli/options.h"

struct placement_options {
    const char *host;    // NULL: not given
    json_t *constraints; // an object, as `vm.create` has it; NULL: none given
};

// The callbacks of the table below. `values` is a struct placement_options.
int placement_add_label(void *values, const char *text, struct error *err);
int placement_add_host_label(void *values, const char *text, struct error *err);
int placement_add_pool(void *values, const char *text, struct error *err);
int placement_add_net(void *values, const char *text, struct error *err);
int placement_add_with(void *values, const char *text, struct error *err);
int placement_add_away(void *values, const char *text, struct error *err);

#define PLACEMENT_OPTION(type, member, option, whom, function, text)                               \
    {                                                                                              \
        .name = (option), .kind = OPTION_CALL, .scope = OPTION_IN_CLUSTER,                         \
        .offset = offsetof(type, member), .argument = (whom), .call = (function), .help = (text)   \
    }

#define OPTIONS_PLACEMENT(type, member)                                                            \
    PLACEMENT_OPTION(type, member, "label", "LABEL", placement_add_label,                          \
                     "a label of the machine, for --with and --away; can be repeated"),            \
        PLACEMENT_OPTION(type, member, "host-label", "LABEL", placement_add_host_label,            \
                         "only on hosts with this label"),                                         \
        PLACEMENT_OPTION(type, member, "need-pool", "POOL", placement_add_pool,                    \
                         "only on hosts with this pool (those of its files are known)"),           \
        PLACEMENT_OPTION(type, member, "need-net", "NET", placement_add_net,                       \
                         "only on hosts with this net"),                                           \
        PLACEMENT_OPTION(                                                                          \
            type, member, "with", "WHOM[,soft[=WEIGHT]]", placement_add_with,                      \
            "on the host of machine:NAME, label:LABEL, host:NAME or host-label:LABEL"),            \
        PLACEMENT_OPTION(type, member, "away", "WHOM[,soft[=WEIGHT]]", placement_add_away,         \
                         "never on the host of these; with soft: rather not"),                     \
    {                                                                                              \
        .name = "host", .kind = OPTION_TEXT, .scope = OPTION_IN_CLUSTER,                           \
        .offset = offsetof(type, member.host), .argument = "HOST",                                 \
        .help = "the only host it may run on"                                                      \
    }
