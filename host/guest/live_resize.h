// Resizes a running machine, for `ferry set`, libvirt and the cluster (docs/guide/resizing.md).
//
// The steps are separate because a cluster has to reserve capacity before the request, which is the
// only step that must run on the machine's host. None of them changes the saved configuration, and
// the replies of the machine and its guest are untrusted. The calls block, and return 0 or -errno
// with a message.
#pragma once

#include "base/control/control_client.h"
#include "base/retry.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// A change to the number of vCPUs, or to the memory size in bytes.
struct size_change {
    // Set by the caller; 0 means unchanged. The plan may round memory up. Save the rounded size,
    // because a machine that restarts with less memory can't restore its own snapshots.
    uint64_t wanted;
    uint64_t boot;      // the size that the machine started with
    uint64_t previous;  // the actual size before the change
    uint64_t ballooned; // how much of that was in the balloon
    uint64_t requested; // differs from `previous` if an earlier request hasn't finished
    // The size to request, or 0 if there's nothing to plug or unplug. Memory is rounded up to the
    // boot size plus whole blocks, and the balloon covers anything below the boot size.
    uint64_t target;
    // If its code is set, why `wanted` has to wait for the next start. EAGAIN means that the
    // machine is paused or unreachable.
    struct error deferred;
};

struct live_resize {
    // Set by the caller:
    const char *name;              // the machine's name
    uint64_t timeout_ns;           // how long to wait for the guest
    const struct runtime_dir *dir; // where the machine is registered, or NULL in a cluster
    // In a cluster, opens another connection to the machine's control proxy. Returns 0 or -errno.
    int (*connect)(void *opaque, struct control_client **proxy);
    void *opaque;

    struct size_change cpus, memory;
    struct retry retry; // each wait uses a copy, so that they all share one deadline
    bool has_agent; // cleared if the guest agent doesn't respond, so that it's only awaited once
    bool is_unsent; // a cluster's agent hasn't sent the request yet
    bool is_paused, has_balloon;
    bool needs_balloon; // memory.wanted is below the boot size
};

// Decides what can be applied live, without changing anything. Zero `resize` and set the caller's
// members, including the wanted sizes, first. This also works for fixed-size machines, including
// those that 0.4.0 started.
int live_resize_plan(struct live_resize *resize, struct control_client *machine, struct error *err);

// If the change was deferred, cancels an unfinished request whose target isn't between the current
// and wanted sizes. Growth is only cut back to the wanted size. Calling it again has no effect.
void live_resize_withdraw(struct size_change *change);

// Starts the timeout. If the plan adds memory, also has the guest agent decide how to bring it
// online. Call this before the request, or a nearly full guest would have to kill processes.
void live_resize_begin(struct live_resize *resize);

// Requests a plan's targets (0: unchanged) without waiting for the guest. `timeout_ms` applies to
// each control call. Returns -ENOMEM, with nothing changed, if this host can't spare the memory.
int live_resize_request(struct control_client *machine, uint64_t cpus, uint64_t memory,
                        int timeout_ms, struct error *err);

// Adjusts the balloon, and waits for the guest to reach the targets and bring them online. A guest
// that falls short isn't an error, and the request stays in effect. Fails with -ECANCELED if
// another request replaces this one. The caller owns *outcome:
//
//   {"cpus"?: CHANGE, "memory"?: CHANGE}
//   CHANGE = {"wanted": N, "previous": N, "actual": N, "reached": BOOL, "deferred"?: REASON,
//             "unconfirmed"?: true, "ballooned"?: true}
//
// Growth is "unconfirmed" if no guest agent reported how much of it is online, even if the request
// only repeats an earlier one. Memory is "ballooned" if the wanted size is below the boot size.
int live_resize_finish(struct live_resize *resize, struct control_client *machine, json_t **outcome,
                       struct error *err);

// Returns -ECANCELED, with the message for a request that another one has replaced.
int live_resize_fail_replaced(const struct live_resize *resize, struct error *err);

// Returns how many bytes of memory the guest has online, according to its balloon driver, or 0 if
// it doesn't report that within a few seconds.
uint64_t live_resize_read_guest_memory(struct control_client *machine);

// A shell command that brings all memory online in a Linux guest, now and in the future.
#define LIVE_RESIZE_ONLINE_MEMORY                                                                  \
    "echo online > /sys/devices/system/memory/auto_online_blocks; "                                \
    "echo 1 | tee /sys/devices/system/memory/memory*/online"

// Postpones a change until the next start. In a cluster, tenants see `why`, so it must not reveal
// anything about the host.
void live_resize_defer(struct size_change *change, const char *why);
