// The output of `ferry set`: what changed, when it takes effect, and whether it was saved.
//
// A report is a JSON array with one object per change, exactly as --format json prints it.
#pragma once

#include "programs/ferry/options.h"
#include "vmm/config/device_edit.h"

enum set_effect { SET_AT_NEXT_START, SET_IN_PROGRESS, SET_NOW, SET_NOW_UNSAVED };

// The error for a change, %s, that an unnamed machine can't apply live.
#define SET_NEEDS_RESTART                                                                          \
    "this change (%s) requires a restart, but this machine can't be restarted because it was "     \
    "started without --name and has no saved configuration"

// Adds a change, and returns its object, which the report owns. `id` is the device's ID, or NULL.
__attribute__((format(printf, 4, 5))) json_t *
set_report_add(json_t *report, enum set_effect effect, const char *id, const char *format, ...);
void set_report_size(json_t *report, enum set_effect effect, const char *id, uint64_t bytes);
// Adds the limits, the link state and the open ports that `edit` changes.
void set_report_edit(json_t *report, enum set_effect effect, const struct device_edit *edit);
// Adds a disk of `next`, the saved configuration, that was just hot-plugged. `position` is the
// number of disks that the guest already had.
void set_report_plugged_disk(json_t *report, enum set_effect effect, const struct disk_config *disk,
                             const struct machine_config *next, unsigned position);
// Prints the changes, with notes on standard error.
void set_report_print(const json_t *report, const char *name, bool is_running,
                      enum output_format format);
