// A change to an existing disk or NIC, as in `ferry set --disk disk1,size=+5G,bps=50M`.
//
// Functions that return an int return 0, or -errno with a message.
#pragma once

#include "vmm/config/machine_config.h"

enum disk_resize { RESIZE_NONE, RESIZE_TO, RESIZE_BY, RESIZE_REREAD };

// Initialize with only `id`.
struct device_edit {
    char id[DEVICE_ID_SIZE];
    // A running machine can apply these.
    enum disk_resize resize;
    uint64_t size;  // in bytes, for RESIZE_TO and RESIZE_BY
    json_t *limits; // only those that change (machine_limits.h), or NULL; owned
    bool sets_link, link_down;
    bool sets_ports;
    struct nic_rules ports; // only its open ports are used
    // The options that wait for the next start, separated by commas.
    char deferred[1024];
};

// Adds the comma-separated options that follow the device's ID.
int device_edit_parse(struct device_edit *edit, const char *options, struct error *err);
// Applies everything but the size to the device `id` of `config`, which must exist.
int device_edit_apply(const struct device_edit *edit, struct machine_config *config, const char *id,
                      struct error *err);
// Returns the new parameters of the method "device.set" for the limits and the link.
json_t *device_edit_to_json(const struct device_edit *edit);
// Applies such parameters to the device `id` of `config`, if it exists.
int device_edit_apply_json(const json_t *params, struct machine_config *config, const char *id,
                           struct error *err);

// Translates an ID as `ferry info` shows it into that device's ID in the saved configuration.
// `running` is NULL for a stopped machine. `saved_id` is set to "" for a live-only device. Fails
// with -ENOENT if there is no such device.
int device_id_find_saved(const struct machine_config *saved, const struct machine_config *running,
                         const char *id, char saved_id[DEVICE_ID_SIZE], struct error *err);
