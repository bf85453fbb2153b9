// The commands of `ferry image` that are about a cluster.
#pragma once

#include "programs/ferry/options.h"

// `ferry image ls --cluster` and `rm --cluster`. `host` may be NULL. They return 0, or -errno with
// a message.
int cluster_image_list(const struct common_options *common, struct error *err);
int cluster_image_remove(const struct common_options *common, const char *name, const char *host,
                         struct error *err);

extern const struct subcommand image_spread, image_peers;
