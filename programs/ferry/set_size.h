// The part of `ferry set` that applies and reports --cpus and --memory.
#pragma once

#include "host/guest/live_resize.h"
#include "programs/ferry/options/set_options.h"
#include "programs/ferry/report/set_report.h"

// Plans the options for a running machine, without changing it. With `must_be_live`, a change that
// would be deferred is an error. Returns 0 or -errno with a message.
int set_size_plan(const struct set_options *o, struct control_client *machine, bool must_be_live,
                  struct live_resize *resize, struct error *err);
// Carries out a plan on this host, once its sizes have been saved. Returns like
// live_resize_finish().
int set_size_apply(const struct set_options *o, struct control_client *machine,
                   struct live_resize *resize, json_t **outcome, struct error *err);
// Adds an outcome of live_resize_finish() for the machine `name` to `report`. Live changes are
// reported with `effect`. If `outcome` is NULL, both options apply at the next start.
// Returns 0, or -ETIMEDOUT with the requested and actual sizes if the guest fell short.
int set_size_report(const struct set_options *o, const char *name, json_t *outcome,
                    enum set_effect effect, json_t *report, struct error *err);
