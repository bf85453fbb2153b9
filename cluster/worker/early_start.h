// Lets a machine of a cluster start before its image has arrived (docs/internals/images.md).
//
// A child process gets the image. The parent watches the image store. As soon as other hosts send a
// large image, the parent creates an incomplete disk, and fills it (cluster/worker/disk_filler.h).
#pragma once

#include "host/images/image_store.h"

// Each line of the output begins with this once the machine can start.
#define EARLY_START_LINE "its disk is incomplete"

struct early_start {
    const char *path; // the disk's path; an incomplete disk may exist there already
    const struct image_store *store;
    const struct image_version *version;
    const struct image_pull_options *options; // for the progress before the machine can start
    void *opaque;
    // Gets the image into the store. The child calls it.
    int (*obtain)(void *opaque, const struct image_pull_options *options, struct image *image,
                  struct error *err);
    // Makes all other files of the machine, and chooses the size of its disk.
    int (*prepare)(void *opaque, const struct image *image, uint64_t *size, struct error *err);
};

// Returns 0 when the disk is complete. Returns 1 with `image` if the whole image arrived before the
// disk was created: then the caller copies the image. Else -errno with a message. No other thread
// may run.
int early_start_run(const struct early_start *start, struct image *image, struct error *err);
