// The name of the image that a machine was created from, for display only. It's kept in the
// machine's data directory, because the image store moves a name to each newer download.
#pragma once

#include "host/machines/saved_machine.h"

// Records the name unless it's empty. Returns 0, or -errno with a message.
int image_name_record(const char *runtime_dir, const char *machine, const char *image,
                      struct error *err);
// Returns `out`, which is empty unless the machine is image-based. Without a record, as for
// machines from 0.4.0, the result is the base image's current name or its abbreviated digest.
const char *image_name_find(const char *runtime_dir, const struct machine_config *config,
                            char out[IMAGE_NAME_SIZE]);
// Returns `out`, with the digest of the image behind disk0's base or template, or "" if unknown.
const char *image_name_find_digest(const char *runtime_dir, const struct machine_config *config,
                                   char out[IMAGE_DIGEST_SIZE]);
