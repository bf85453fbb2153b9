// Receives an image from the hosts that have it, or have pieces of it (image_wire.h).
//
// Several threads each ask one randomly chosen host, and switch to another if that host has nothing
// new. Each piece is verified before it is written, and then other hosts can get it from here. A
// host that sends wrong data isn't asked again, and is listed as dropped in this host's copy
// record.
#pragma once

#include "cluster/images/image_context.h"

struct image_fetch_request {
    const char *digest;
    const struct cluster_image_record *about; // the image's record; its `list` must be set
    // The caller can download the image instead, so the fetch gives up as soon as all peers have
    // failed.
    bool has_other_source;
    const struct image_pull_options *options;
};

// Adds the image to the store, and resumes an earlier partial transfer. No thread runs afterwards.
// Returns 0, -EHOSTUNREACH if no host sends the rest, or another -errno; with a message.
int image_fetch(struct image_context *context, const struct image_fetch_request *request,
                struct image *image, struct error *err);
