// The worker that examines the markers of this host's storage (cluster/agent/host_storage.h).
#pragma once

#include <jansson.h>

#include "base/error.h"

// `request` has an object for each storage directory, by its key:
//
//   directory       its path on this host
//   create          if it has no marker, make one: a list of {disk, is_new, path_rules}. One of
//                   these disks must be in the directory, and must exist unless it is new
//   create_mounted  or make one if the directory is a mount point
//   adopt           or make one in any case
//   hold            {marker, stamp, proof}: set this proof's lock, if the marker is unchanged
//   seek            proofs whose locks to look for
//
// Prints a line {key, marker, stamp} for each directory as soon as it is known; "marker" is "" if
// there is none, and "error" says why the directory can't be read. A further line has the "proof"
// whose lock was seen. Ends after STORAGE_ROUND_SECONDS, unless storage hangs.
int cluster_storage_examine(json_t *request, struct error *err);

enum { STORAGE_ROUND_SECONDS = 15 };
