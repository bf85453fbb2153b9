// Makes the files that a machine of a cluster begins with (host/make/cluster_machine.h), and
// removes them after its deletion. ferryd does that in a process of its own
// (host/make/worker_program.h).
//
// Several hosts may do this at the same time, for example if one is lost meanwhile and continues
// after another one has the machine. So each host writes to a file of its own, and only the first
// complete one gets the name. A file that exists is never changed.
#pragma once

#include <jansson.h>

#include "base/error.h"

// `description` is the machine's, with "volumes" to make in pools. Changes it. Writes a line to
// standard output for each step. Returns 0 or -errno with a message.
int cluster_disk_make(json_t *description, struct error *err);
// `made` has the machine's "uuid", and what to remove: its "directory", its volumes in "pools", its
// right to "disks", and the copies that were "given_up" before an "epoch". Returns 0 or -errno with
// a message.
int cluster_disk_remove(json_t *made, struct error *err);
