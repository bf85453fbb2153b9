// The sending side of replication: a worker on the host that holds a machine's disks, which sends
// their changes to the replica every few seconds (docs/internals/replication.md).
#pragma once

#include <jansson.h>

#include "base/error.h"

// The worker for a machine's REPLICA_SENDER job (replica_job.h), which also has:
//
//   replica, address, port   the replica's host
//   interval_ns              between updates
//   lease                    {uuid, epoch, boot_id} of the running process; missing if it's stopped
//   pool                     the directory for the buffer of an update
//   storage                  for storage_markers_check(), if it's stopped
//
// and the TLS files for replica_link_secure(). It runs until the job is canceled, and reports:
//
//   confirmed_ns    the replica has every write from before this time (CLOCK_BOOTTIME); 0: unknown
//   time_ms         the time of the replica's state, for display (CLOCK_REALTIME); 0: it has none
//   percent         only while whole disks are being copied or compared
//   problem         why updates have been failing since `failing_ns`, or ""
//   opening_ns      since when the current update has been opening the disks, or 0
//   has_deleted_disk         a disk's file was deleted or replaced while the machine runs
//   missing_base    the name of a base image that is missing, modified or unreadable, or ""
//   sent_bytes, paused_ns    totals for this process, and the guest's longest pause
int replica_sender_run(json_t *request, struct error *err);
