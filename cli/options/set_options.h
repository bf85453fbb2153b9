// What `ferry set` changes in a description, also in that of a machine of a cluster.
#pragma once

#include <jansson.h>

#include "cli/cluster/placement_options.h"
#include "cli/options.h"
#include "host/machines/machine_options.h"
#include "vmm/config/machine_config.h"

enum { SET_REMOVALS_LIMIT = MACHINE_DISKS_LIMIT + MACHINE_NETS_LIMIT };

struct set_options {
    struct common_options common;
    struct machine_config added; // disks and networks
    uint64_t memory;             // 0: unchanged
    unsigned cpus;               // 0: unchanged
    const char *cpu_model;       // NULL: unchanged
    bool screen, no_screen;
    json_t *cpu_time; // NULL: unchanged
    const char *removals[SET_REMOVALS_LIMIT];
    unsigned removal_count;
    const char *restart; // as the user has given it; NULL: unchanged
    // The machine's placement rules in a cluster.
    struct placement_options placement;
    bool any_host, no_rules;
};

bool set_options_change_devices(const struct set_options *o);
// Whether the description stays as it is, apart from the restart policy.
bool set_options_are_empty(const struct set_options *o);
// Whether the options change placement rules.
bool set_options_rule(const struct set_options *o);
// Changes memory, CPUs, screen, disks and networks of a description. New devices are appended.
int set_options_edit(const struct set_options *o, struct machine_config *config, struct error *err);
// Says what has changed and when that takes effect: prints it, or with --format json adds it to
// `list`.
__attribute__((format(printf, 5, 6))) void set_options_report(const struct set_options *o,
                                                              json_t *list, const char *name,
                                                              bool now, const char *format, ...);
void set_options_report_memory(const struct set_options *o, json_t *list, const char *name,
                               bool now);
// Reports CPUs and the screen, if they change.
void set_options_report_hardware(const struct set_options *o, json_t *list, const char *name);
