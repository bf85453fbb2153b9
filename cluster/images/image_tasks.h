// What the workers of ferryd do with images in a cluster (struct worker_cluster). `cluster` is a
// description of image_site_describe(). All return 0, or -errno with a message.
#pragma once

#include "cluster/worker/cluster_disk.h"

// Gets an image from the store, from other hosts, or from its address, in this order. If another
// host is downloading it, this one waits. Without the records, it only downloads.
cluster_image_source image_task_obtain;
// Makes the records say which images this host has.
int image_task_report(json_t *cluster, struct error *err);
// Carries out the orders for this host. An order that fails gets the reason, and isn't tried again.
int image_task_follow_orders(json_t *cluster, struct error *err);
