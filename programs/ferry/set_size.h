// The part of `ferry set` that applies and reports --cpus and --memory.
#pragma once

#include "host/machines/live_resize.h"
#include "programs/ferry/options/set_options.h"
#include "programs/ferry/report/set_report.h"

// The guest of the machine that is being resized.
struct set_guest {
    const char *name;
    enum {
        SET_AGENT_ASK,
        SET_AGENT_ABSENT,  // it didn't respond, so don't wait for it again
        SET_AGENT_ASSUMED, // the machine has an agent, but the user isn't allowed to connect to it
    } agent;
};

// Plans the options for a running machine, without changing it. With `must_be_live`, a change that
// would be deferred is an error. Returns 0 or -errno with a message.
int set_size_plan(const struct set_options *o, struct control_client *machine, bool must_be_live,
                  struct live_resize *resize, struct error *err);
// Makes the guest bring new memory online automatically. Call it before adding memory, because
// Linux stops accepting blocks while too many of them are offline.
void set_size_prepare_guest(const struct set_options *o, struct set_guest *guest);
// Carries out a plan on this host. Returns like live_resize_finish().
int set_size_apply(const struct set_options *o, struct set_guest *guest,
                   struct control_client *machine, struct live_resize *resize, json_t **outcome,
                   struct error *err);
// Confirms an outcome of live_resize_finish() with the guest agent, and adds it to `report`. Live
// changes are reported with `effect`. If `outcome` is NULL, both options apply at the next start.
// Returns 0, or -ETIMEDOUT with the requested and actual sizes if the guest fell short.
int set_size_report(const struct set_options *o, struct set_guest *guest, json_t *outcome,
                    enum set_effect effect, json_t *report, struct error *err);
