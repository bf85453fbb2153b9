// The disks that one host of a cluster can access: the files in machines' descriptions, and those
// that ferry has left in the host's pools. The list is made anew each time, from the records and
// the epoch files.
#pragma once

#include <jansson.h>

#include "base/error.h"

// The worker's task "disks". `request` has:
//
//   action     list, remove, outdate or prune, with that method's parameters and result
//   pools      this host's pools, as listed in its facts
//   machines   by UUID: "name", "epoch", "expected" (host/disks/disk_evidence.h), and the flags
//              "home" (this host is its home), "alive" (its holder is alive) and "busy" (it is in
//              use here, or migrates)
//   uses       each file that a machine names: "machine", "path" as in the description, "file" on
//              this host and "local". Its present disks also have "number", "writes", "new", "base"
//
// Returns 0, or -errno with a message.
int cluster_inventory_ask(json_t *request, json_t **result, struct error *err);
