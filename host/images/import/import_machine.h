// Imports a machine by its description. Each disk becomes an image. The boot disk's image gets the
// name, and the rest of the machine is recorded with that name (docs/internals/images.md).
#pragma once

#include "host/images/import/appliance.h"
#include "host/images/import/import_files.h"

// What an import makes.
struct import_target {
    const char *name; // "" for none
    struct image_record record;
    struct image *image; // returns the image, as image_store_find() does
};

// The functions take the paths of import_files.h, and return 0, or -errno with a message.

int import_read_description(struct import_files *files, const char *path, struct appliance *a,
                            struct error *err);
// Imports the machine that was read from `path`, and reports what the machine loses.
int import_machine(struct import_files *files, const char *path, struct appliance *a,
                   const struct import_target *target, struct error *err);
// Imports one disk in any format. `is_raw`: refuses all other formats.
int import_disk(struct import_files *files, const char *path, bool is_raw,
                const struct import_target *target, struct error *err);
