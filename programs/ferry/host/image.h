// Shared by the files of `ferry image`.
#pragma once

#include "host/images/image_store.h"
#include "programs/ferry/options.h"

enum { ALLOWED_FILES_LIMIT = 64 };

struct image_options {
    struct common_options common;
    const char *directory; // NULL: the default
    const char *name;
    const char *host; // with `in_cluster`: only this host
    bool http, quiet, in_cluster;
    uint64_t limit;
    const char *allowed_files[ALLOWED_FILES_LIMIT + 1];
    // What the command does. `argument` may be NULL. Returns 0, or -errno with a message.
    int (*each)(const struct image_options *o, struct image_store *store, const char *argument,
                struct error *err);
    bool download; // for `each`
};

#define IMAGE_OPTIONS_DIRECTORY                                                                    \
    TEXT_OPTION("image-dir", "DIR", struct image_options, directory,                               \
                "Local image directory (env: FERRY_IMAGE_DIR)")

// Opens the store, and calls o->each() for each argument, or once without any.
int image_run(const struct subcommand *command, void *values, struct error *err);
// Prints an image that a command has added or removed: its name or digest, or an object.
void image_print(const struct image *image, const char *state, int format);

extern const struct subcommand image_pull, image_import, image_trial;
