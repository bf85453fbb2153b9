// Quotas: what the machines of a tenant may use together. The tenant's record has the limits, a
// JSON object. A missing field means no limit:
//
//   {"machines": 10, "cpus": 40, "memory": BYTES, "disk": BYTES, "labels": {"license:sql": 4},
//    "networks": "internet,10.1.0.0/16"}
//
// "networks" is what its machines reach by --net user (base/net/net_reach.h). It isn't an amount,
// and holds from a machine's next start on.
//
// "nested": "allow" permits nested virtualization, which is forbidden if the field is missing.
//
// Machines and their disks count as long as they exist. CPUs, memory and labels count while a
// machine runs or should run. So a stopped machine needs no license.
//
// What is in use isn't stored anywhere. It is always added up from the machines' records, so it
// can't become wrong. For this to be safe, every change that uses more also rewrites the tenant's
// record, and compares that it hasn't changed since the records were read. So of two
// simultaneous requests for the last free CPU, one is refused by the store, and its caller then
// finds the CPU in use.
#pragma once

#include <jansson.h>

#include "cluster/records/view.h"

#define QUOTA_NETWORKS "networks"
// Keys for accepting migrations from another cluster: that cluster's client name, the pool for the
// disks of its machines, and the directory for their kernels.
#define QUOTA_ACCEPT_FROM    "accept_from"
#define QUOTA_ACCEPT_POOL    "accept_pool"
#define QUOTA_ACCEPT_KERNELS "accept_kernels"

// Returns a limit that is a text, in newly allocated memory, or NULL.
char *quota_text(const struct record_view *view, const char *tenant, const char *key);

// Returns the list of networks that the tenant's machines may reach, in newly allocated memory.
// NULL without a limit, for machines without a tenant, and if out of memory.
char *quota_networks(const struct record_view *view, const char *tenant);
// Returns how many bytes of the tenant's limit for disks are free, as far as the view has its
// machines. UINT64_MAX without that limit.
uint64_t quota_free_disk(const struct record_view *view, const char *tenant);
// Checks limits that a client has sent. A null value removes a limit.
int quota_check_limits(const json_t *limits, struct error *err);
// Returns what a tenant uses, in the form of limits, with all four numbers and the labels in
// `limits` (may be NULL). Leaves out the machine `except` (a UUID; NULL: none). NULL if out of
// memory.
json_t *quota_use(const struct record_view *view, const char *tenant, const json_t *limits,
                  const char *except);
// Whether the machine has nested virtualization now, or will have it after its next start.
bool quota_has_nesting(const struct machine_record *machine);
// Adds the quota check to a change that sets the record of machine `uuid` to `after`. Fails with
// -EDQUOT if the tenant's machines would use more than they may. The view must have all machines of
// the tenant, and be the one that the change was made from. Changes that only use less needn't call
// this. Fails with -EPERM if `after` has nested virtualization without the tenant's permission.
int quota_reserve(const struct record_view *view, const char *uuid,
                  const struct machine_record *after, struct change *change, struct error *err);
// Fails with -EDQUOT if the machine, once stopped, couldn't start again, as after a limit was
// lowered. The view must have all machines of the tenant.
int quota_check_restart(const struct record_view *view, const struct machine_entry *entry,
                        struct error *err);
