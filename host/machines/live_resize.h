// Resizes a running machine, for `ferry set`, libvirt and the cluster (docs/guide/resizing.md).
//
// There are three steps, because a cluster has to reserve capacity between the first two. Only the
// second must run on the machine's host. None of them changes the saved configuration, and the
// machine's replies are untrusted. The calls block, and return 0 or -errno with a message.
#pragma once

#include "base/control/control_client.h"
#include "vmm/config/machine_config.h"

// A change to the number of vCPUs, or to the memory size in bytes.
struct size_change {
    // Set by the caller; 0 means unchanged. The plan may round memory up. Save the rounded size,
    // because a machine that restarts with less memory can't restore its own snapshots.
    uint64_t wanted;
    uint64_t previous; // the actual size before the change
    // The size to request, or 0 if there's nothing to plug or unplug. Memory is rounded up to the
    // boot size plus whole blocks, and the balloon covers anything below the boot size.
    uint64_t target;
    // If its code is set, why `wanted` has to wait for the next start. EAGAIN means that the
    // machine is paused or unreachable.
    struct error deferred;
};

struct live_resize {
    const char *name; // the machine's name, for messages; set by the caller
    struct size_change cpus, memory;
    bool has_balloon;
    bool needs_balloon; // memory.wanted is below the boot size
};

// Decides what can be applied live, without changing anything. Zero `resize` and set the name and
// the wanted sizes first. This also works for fixed-size machines, including those that 0.4.0
// started.
int live_resize_plan(struct live_resize *resize, struct control_client *machine, struct error *err);

// Requests a plan's targets (0: unchanged) without waiting for the guest. `timeout_ms` applies to
// each control call. Returns -ENOMEM, with nothing changed, if this host can't spare the memory.
int live_resize_request(struct control_client *machine, uint64_t cpus, uint64_t memory,
                        int timeout_ms, struct error *err);

// Adjusts the balloon, and waits up to `timeout_ns` for the guest to reach the targets. A guest
// that falls short isn't an error, and the request stays in effect. The caller owns *outcome:
//
//   {"cpus"?: CHANGE, "memory"?: CHANGE}
//   CHANGE = {"wanted": N, "previous": N, "actual": N, "reached": BOOL, "deferred"?: REASON}
int live_resize_finish(const struct live_resize *resize, struct control_client *machine,
                       uint64_t timeout_ns, json_t **outcome, struct error *err);

// Postpones a change until the next start. In a cluster, tenants see `why`, so it must not reveal
// anything about the host.
void live_resize_defer(struct size_change *change, const char *why);
