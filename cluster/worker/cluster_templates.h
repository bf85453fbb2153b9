// The templates from which a cluster's clones are copied. They are beside the machine's snapshots:
//
//   DISK.ferry-UUID/template-ID/   as in host/clones/template_files.h
//                              /complete   written last
//
// A clone needs its template only until its first start.
#pragma once

#include "cluster/worker/snapshot_op.h"

// Does the "template_action" of op->request, for its "template" (a UUID):
//
//   make    prunes, and starts the template of the machine or of its "snapshot"; then as `show`
//   show    the result is {} while the template is being written. Then it has the "directory",
//           relative to that of the first disk, and the sizes of its "files" by their names
//   prune   deletes this template and old ones, except those in "needed"
//
// The result of `make` is {"busy": true} if the caller should try again later. Returns 0, or -errno
// with a message.
int cluster_templates_ask(struct snapshot_op *op, json_t **result, struct error *err);
