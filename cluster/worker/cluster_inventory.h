// The disks that one host of a cluster can access: the files in machines' configurations, and those
// that ferry has left in the host's pools. The list is made anew each time, from the records and
// the epoch files.
#pragma once

#include <jansson.h>
#include <stdint.h>

#include "base/error.h"

// The result of disk.probe. Hosts exchange these numbers. A claimed file has a machine's epoch,
// and a stale one is an old, incomplete or replicated copy of such a file.
enum file_state { FILE_UNKNOWN, FILE_MISSING, FILE_PRESENT, FILE_CLAIMED, FILE_QCOW2, FILE_STALE };

// The worker's task "disks". `request` has:
//
//   action     list, probe, remove, outdate or prune, with that method's parameters and result.
//              "measure" returns the bytes of the old copies that may be deleted, by pool.
//              "reclaim" is a prune that stops when each pool has the bytes in "wanted", and a
//              reserve
//   pools      this host's pools, as listed in its facts
//   machines   by UUID: "name", "epoch", "expected" (host/disks/disk_evidence.h), and the flags
//              "home" (this host is its home), "alive" (its holder is alive) and "busy" (it is in
//              use here, or migrates), "deleted" and "returns" (its receiver is about to start).
//              "unresolved" has the key ":FILE" for each POOL:FILE whose pool is missing here,
//              and "attached" lists the UUIDs of the disks that it ran with and still has
//   uses       each file that a machine names: "machine", "path" as in the configuration, "file" on
//              this host, "local", and "pinned" if it's in no pool. Its current disks also have
//              "number", "writes", "new" and "base". "base_file" is an overlay's base on this host
//   runtime_dir   that of ferryd, for finding the host's own machines; optional
//
// Returns 0, or -errno with a message.
int cluster_inventory_ask(json_t *request, json_t **result, struct error *err);
