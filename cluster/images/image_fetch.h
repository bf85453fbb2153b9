// Receives an image from the hosts that have it, or have pieces of it (image_wire.h).
//
// Several threads each ask one randomly chosen host, and switch to another if that host has nothing
// new. Each piece is verified before it is written, and then other hosts can get it from here. A
// host that sends something wrong isn't asked again, and this host's copy record names it.
#pragma once

#include "cluster/images/image_context.h"

struct image_fetch_request {
    const char *digest;
    const struct cluster_image_record *about; // including the list of pieces
    // The caller can download the image. So the fetch ends as soon as all holders have failed.
    bool has_other_source;
    const struct image_pull_options *options;
};

// Adds the image to the store, and resumes an earlier partial transfer. No thread runs afterwards.
// Returns 0, -EHOSTUNREACH if no host sends the rest, or another -errno; with a message.
int image_fetch(struct image_context *context, const struct image_fetch_request *request,
                struct image *image, struct error *err);
