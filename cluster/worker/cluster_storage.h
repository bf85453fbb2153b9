// The worker that examines the markers of this host's storage (cluster/agent/host_storage.h).
#pragma once

#include <jansson.h>

#include "base/error.h"

// `request` has an object for each pool, by its key:
//
//   directory       its path on this host
//   files           by storage_file_id(): {path, is_new, beside}. Only writable files have
//                   `is_new`. `beside` is a marker from 0.4.0, for storage_marker_check()
//   is_taken        present if a missing marker may be created: for a writable file that is in use,
//                   and, unless another host has a marker (true), for a new one or a mount point
//   adopt           create a missing marker in any case
//   hold            {marker, stamp, proof}: set this proof's lock, if the marker is unchanged
//   seek            proofs whose locks to look for
//
// Prints a line {key, marker, stamp, outside, missing} for each directory as soon as it is known;
// "marker" is "" if there is none, and "error" says why the directory can't be read. A further line
// has the "proof" whose lock was seen. Exits after STORAGE_ROUND_SECONDS, unless storage hangs.
int cluster_storage_examine(json_t *request, struct error *err);

enum { STORAGE_ROUND_SECONDS = 15 };
