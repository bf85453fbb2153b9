// Freezes a guest's file systems, so that its disks are consistent: through QEMU's guest agent,
// which also runs the guest's hooks for databases, or else through ferry-guest.
#pragma once

#include "host/guest/guest_client.h"
#include "vmm/control/agent_client.h"

enum freeze_choice { FREEZE_AUTO, FREEZE_ON, FREEZE_OFF };
extern const char *const freeze_choice_names[]; // by value; ends with NULL

struct machine_freeze;

// How to reach a machine. The functions that connect return 0 or -errno with a message.
struct freeze_route {
    // Sets freeze->agent. `thaw` is as for agent_client_connect().
    int (*connect_agent)(struct machine_freeze *freeze, bool thaw, struct error *err);
    // Sets freeze->guest.
    int (*connect_program)(struct machine_freeze *freeze, struct error *err);
    // Whether the machine runs, and ferry-guest in it.
    bool (*program_can_answer)(const struct machine_freeze *freeze);
    // Closes the connections that are open.
    void (*disconnect)(struct machine_freeze *freeze);
};

struct machine_freeze {
    enum freeze_choice choice;
    const char *runtime_dir; // the command's option; may be NULL
    const char *machine;
    const struct freeze_route *route; // NULL for a machine of this host
    // Initially zero. One client is connected while the file systems are frozen.
    struct agent_client *agent;
    struct guest_client *guest;
    struct guest_channel *session;
};

// Returns 0, or with FREEZE_ON also -errno with a message. The guest thaws even if this process is
// killed. Does nothing if `freeze` is NULL.
int machine_freeze_begin(struct machine_freeze *freeze, struct error *err);
// Thaws the file systems, and prints a warning if the guest doesn't confirm that. Does nothing if
// they aren't frozen, or if `freeze` is NULL.
void machine_freeze_end(struct machine_freeze *freeze);
