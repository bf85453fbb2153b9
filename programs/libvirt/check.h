// Finds out whether ferry can take libvirt's domains and networks over. Changes nothing.
#pragma once

#include "programs/libvirt/rpc/call.h"

// `paths` ends with NULL, and has XML files, or directories with them. Without any, libvirtd's
// definitions are read. Returns a new array, or NULL with a message. An element has "file", "kind"
// ("domain" or "network"), "name", and three arrays of sentences: "refused", "changed" (what the
// guest or its user may notice) and "dropped" (what is harmless).
json_t *libvirt_check(const char *runtime_dir, char *const *paths, struct error *err);
// Extends the error of a call that rejected the domain `text` to all obstacles. Returns -EINVAL.
int libvirt_reject_domain(struct libvirt_call *call, const char *text);
