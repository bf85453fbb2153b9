// What the workers of ferryd do with images in a cluster (struct worker_cluster). `cluster` comes
// from image_context_describe(). All return 0, or -errno with a message.
#pragma once

#include "cluster/worker/cluster_disk.h"

// Gets an image from the local image store, from other hosts, or from its URL, in this order. If
// another host is downloading it, this host waits. If the records are unavailable, other hosts
// aren't asked.
cluster_image_source image_task_obtain;
// Updates the records of which images this host has.
int image_task_report(json_t *cluster, struct error *err);
// Runs this host's image jobs. A failed job's record gets the reason, and the job isn't retried.
int image_task_run_jobs(json_t *cluster, struct error *err);
