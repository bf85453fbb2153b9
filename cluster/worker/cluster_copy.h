// The files of a cluster's clone or restored machine. They are made before its first start, like
// those of a machine from an image, and "image" in its configuration has this object as "copy":
//
//   directory    the new directory for the files
//   files        each has its "name" there, and its source: a "path", or a "file" of the backup.
//                A disk that returns to another pool has its own "directory", or else
//                its "volume" in an LVM pool, as POOL:NAME
//   new_seed     write a seed as "image" describes it
//   extra_size   for the quota: the bytes of the files that aren't writable disks
//   location, machine, id   the backup
//   template, host          the clone's template (cluster_templates.h), and the host that made it
//   state, preload          the template's memory, as the machine's record names it for the start
//   runtime_dir  added by the agent: where the worker asks ferryd for the backup's password
//
// Operators can write configurations. So the path access policy covers each "directory" and "path".
#pragma once

#include <jansson.h>

#include "base/error.h"
#include "base/json_fields.h"
#include "vmm/config/machine_spec.h"

#define CLUSTER_COPY_SEED      "seed.iso"
#define CLUSTER_COPY_VARIABLES "uefi-variables"

// Returns the directory for an element of "files", or for NULL. The JSON owns the string.
static inline const char *cluster_copy_directory_of(const json_t *copy, const json_t *file)
{
    return json_field_text(json_object_get(file, "directory") ? file : copy, "directory");
}

// Makes the files that don't exist yet, and writes lines about its progress to standard output.
// Returns 0, or -errno with a message. If a source can't be read, no file is left, and no
// incomplete volume. `volumes` lists the machine's new volumes, as for volumes_make().
int cluster_copy_make(const json_t *copy, const json_t *volumes,
                      const struct machine_config *config, struct error *err);
