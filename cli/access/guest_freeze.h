// Freezes a guest's file systems through QEMU's agent or else ferry-guest, so that its disks are
// consistent.
#pragma once

#include "cli/access/agent_access.h"
#include "cli/guest/guest_access.h"

enum freeze_choice { FREEZE_AUTO, FREEZE_ON, FREEZE_OFF };
extern const char *const freeze_choice_names[]; // by value; ends with NULL

struct guest_freeze {
    const struct common_options *common;
    const char *machine;
    enum freeze_choice choice;
    struct agent_link agent;   // initially zero; connected while the file systems are frozen
    struct guest_access guest; // the same, instead of `agent`
    struct guest_channel *session;
};

// Fails only with FREEZE_ON. The machine thaws the file systems even if this process is killed.
int guest_freeze_begin(struct guest_freeze *freeze, struct error *err);
// Thaws the file systems if they are frozen. Prints a warning if the guest doesn't confirm that.
void guest_freeze_end(struct guest_freeze *freeze);
