// What `ferry set` changes in a description, also in that of a machine of a cluster.
#pragma once

#include <jansson.h>

#include "programs/ferry/cluster/placement_options.h"
#include "programs/ferry/options.h"
#include "programs/ferry/options/description_options.h"
#include "vmm/config/machine_config.h"

enum { SET_REMOVALS_LIMIT = MACHINE_DISKS_LIMIT + MACHINE_NETS_LIMIT };

struct set_options {
    struct common_options common;
    const struct subcommand *command;
    struct machine_config added;        // the values of the options: new devices, and settings
    struct new_machine_options options; // new ports, --agent and --no-screen
    struct machine_config cards;        // cards whose connection changes, by their numbers
    json_t *cpu_time;                   // NULL: unchanged
    const char *closed_ports[PORT_FORWARDS_LIMIT];
    unsigned closed_count;
    const char *cleared[SET_REMOVALS_LIMIT]; // what --remove names besides disks and cards
    unsigned cleared_count;
    const char *removals[SET_REMOVALS_LIMIT];
    unsigned removal_count;
    const char *restart; // as the user has given it; NULL: unchanged
    // The machine's placement rules in a cluster.
    struct placement_options placement;
    bool any_host, no_rules, use_room;
};

// Whether the command line has this option.
bool set_options_have(const struct set_options *o, const char *name);
// The callbacks of --net, whose value is `added`, and of --remove and --unpublish.
int set_options_add_net(void *added, const char *text, struct error *err);
int set_options_add_removal(void *values, const char *text, struct error *err);
int set_options_close_port(void *values, const char *text, struct error *err);
// Whether the description stays as it is, apart from the restart policy.
bool set_options_are_empty(const struct set_options *o);
// Whether the options change placement rules.
bool set_options_rule(const struct set_options *o);
// Changes a description, except for its CPU time and its restart policy. New devices are appended.
int set_options_edit(const struct set_options *o, struct machine_config *config, struct error *err);
// Says what has changed and when that takes effect: prints it, or with --format json adds it to
// `list`.
__attribute__((format(printf, 5, 6))) void set_options_report(const struct set_options *o,
                                                              json_t *list, const char *name,
                                                              bool now, const char *format, ...);
void set_options_report_memory(const struct set_options *o, json_t *list, const char *name,
                               bool now);
// Reports all that always waits for the next start.
void set_options_report_hardware(const struct set_options *o, json_t *list, const char *name);
