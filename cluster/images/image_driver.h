// The part of ferryd that takes care of this host's images: it starts a worker when the image store
// has changed, or when the host has an image job (image_tasks.h). Otherwise its thread sleeps.
#pragma once

#include <jansson.h>

#include "cluster/records/shared_view.h"

struct image_driver;

// `cluster` comes from image_context_describe(). Returns 0 or -errno with a message.
int image_driver_start(struct image_driver **driver, const json_t *cluster,
                       const struct record_client *records, struct shared_view *shared,
                       struct error *err);
// Stops the thread and its workers. NULL is allowed.
void image_driver_stop(struct image_driver *driver);

// The `migrates` callback for image_server_create(). Its context is the shared view.
bool image_driver_host_migrates(void *shared, const char *host);
