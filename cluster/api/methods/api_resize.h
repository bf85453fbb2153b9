// The part of vm.set that resizes a running machine. It only reserves the size and observes the
// result, because the machine's agent applies the change (cluster/agent/resize_step.h).
#pragma once

#include "cluster/api/methods.h"
#include "host/guest/live_resize.h"

struct api_resize {
    struct control_client *machine; // the caller closes it
    uint64_t epoch;                 // of the process that the plan is for
    char name[RECORD_NAME_SIZE];    // for advice, because the request may only have the UUID
    struct live_resize plan;
};

// Asks the machine which sizes in the parameter `next` it can apply live, prepares its guest,
// and sets call->resize unless no host is running or starting the machine. Fails only if the
// machine's records can't be read.
int api_resize_plan(struct api_call *call, struct api_resize *resize);
// Stores the plan's targets in `after`, a copy of the machine's record. Growth is deferred instead
// if the machine's host doesn't have the capacity.
int api_resize_reserve(struct api_call *call, const struct machine_entry *entry,
                       struct machine_record *after, struct change *change);
// Waits for the guest once the change is committed, and adds the outcome to call->result.
int api_resize_await(struct api_call *call);
