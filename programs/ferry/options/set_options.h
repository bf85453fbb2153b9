// What `ferry set` changes in a configuration, also in that of a machine of a cluster.
#pragma once

#include <jansson.h>

#include "programs/ferry/cluster/placement_options.h"
#include "programs/ferry/options.h"
#include "programs/ferry/options/config_options.h"
#include "vmm/config/device_edit.h"

enum { SET_REMOVALS_LIMIT = MACHINE_DISKS_LIMIT + MACHINE_NETS_LIMIT };

struct set_options {
    struct common_options common;
    const struct subcommand *command;
    struct machine_config added;        // the values of the options: new devices, and settings
    struct new_machine_options options; // new ports, --agent and --no-screen
    struct machine_config nics;         // NICs whose connection changes, by their numbers
    json_t *cpu_time;                   // NULL: unchanged
    const char *closed_ports[PORT_FORWARDS_LIMIT];
    unsigned closed_count;
    const char *cleared[SET_REMOVALS_LIMIT]; // what --remove names besides disks and NICs
    unsigned cleared_count;
    const char *removals[SET_REMOVALS_LIMIT];
    unsigned removal_count;
    bool forces_removal;
    uint64_t timeout_ns;                          // for the guest to release each of `removals`
    struct device_edit edits[SET_REMOVALS_LIMIT]; // at most one for each ID
    unsigned edit_count;
    const char *restart; // as the user has given it; NULL: unchanged
    // The machine's placement rules in a cluster.
    struct placement_options placement;
    bool any_host, no_rules, use_spare_capacity;
};

// Whether the command line has this option.
bool set_options_have(const struct set_options *o, const char *name);
// Option callbacks. Those of --disk and --net receive the member `added`.
int set_options_add_disk(void *added, const char *text, struct error *err);
int set_options_grow_root(void *values, const char *text, struct error *err);
int set_options_add_net(void *added, const char *text, struct error *err);
int set_options_add_removal(void *values, const char *text, struct error *err);
int set_options_close_port(void *values, const char *text, struct error *err);
// Whether the configuration stays as it is, apart from the restart policy.
bool set_options_are_empty(const struct set_options *o);
// Whether the options change placement rules.
bool set_options_rule(const struct set_options *o);
// Whether the options change the replica or its maximum loss.
bool set_options_replicate(const struct set_options *o);
// Whether the command removes the device with this ID.
bool set_options_remove(const struct set_options *o, const char *id);
// Applies the options to a saved configuration, except for CPU time, disk sizes and the restart
// policy. New devices are appended. Device IDs refer to `running`, unless that is NULL. Returns 0
// or -errno with a message.
int set_options_edit(const struct set_options *o, const struct machine_config *running,
                     struct machine_config *config, struct error *err);
// The same for a single removal. Does nothing for a live-only device.
int set_options_remove_device(const char *given_id, const struct machine_config *running,
                              struct machine_config *config, struct error *err);
// Adds the changes that always wait for the next start to a report (report/set_report.h).
void set_options_report_deferred(const struct set_options *o, json_t *report);
// Prints a note if the options add a NIC to an image-based machine.
void set_options_note_nics(const struct set_options *o, const struct machine_config *config);
// Warns about each shared folder that `config` has gained and that the guest won't mount at boot.
void set_options_warn_of_shares(const struct machine_config *before,
                                const struct machine_config *config);
// Warns if the options remove a NIC from `config` that has published ports or the SSH login.
void set_options_warn_of_removals(const struct set_options *o, const struct machine_config *config);
