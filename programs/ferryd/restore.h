// Creates a new cluster from a backup, with one member in an empty directory. The new cluster has
// another id, so members of the old one can't connect. It has the next generation, so its epochs
// are larger than all earlier ones. It has no hosts, and its machines have no owners. It is on
// hold: no machine starts until an operator confirms with `ferry cluster release` that nothing of
// the old cluster is still running.
#pragma once

#include "cluster/member/member.h"

// Returns 0, or a negative errno and the message in `err`. After an error the directory is
// unchanged, except that it may contain certificates.
int restore_cluster(const struct member_options *options, const char *path, struct error *err);
