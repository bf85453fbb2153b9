#include "programs/ferry-machine/snapshot_receiver.h"

#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "cluster/worker/cluster_snapshots.h"
#include "host/disks/disk_evidence.h"
#include "host/snapshots/snapshot_transfer.h"

struct receiver_arguments {
    uint64_t limit;
    bool is_managed;
    char removed_in_cluster[REMOVED_SNAPSHOTS_SIZE];
    char runtime_dir[PATH_MAX]; // empty for the default
    char document[];            // {"description", "removed"}
};

static int snapshot_receiver_run(void *arguments, struct error *err)
{
    const struct receiver_arguments *a = arguments;
    json_auto_t *document = json_loads(a->document, 0, NULL);
    struct machine_config config = {0};
    // The socket carries the transfer's own messages, so a failure here only closes it.
    struct error unsent;
    if (machine_config_read(&config, json_object_get(document, "description"), ORIGIN_HOST,
                            &unsent) != 0)
        return -EINVAL;
    if (a->is_managed)
        cluster_snapshots_receive(HELPER_SOCKET, &config, a->limit, a->removed_in_cluster);
    else
        snapshot_receive_serve(HELPER_SOCKET,
                               SNAPSHOTS_OF(*a->runtime_dir ? a->runtime_dir : NULL, config.name),
                               &config, a->limit, json_object_get(document, "removed"));
    return 0;
}

HELPER_KIND(receiver_helper, .name = "ferry-snap-recv", SNAPSHOT_HELPER_RIGHTS,
            .run = snapshot_receiver_run);

int snapshot_receiver_start(const struct start_request *start, const struct machine_config *config,
                            uint64_t limit, int *socket, struct error *err)
{
    json_auto_t *document =
        json_pack("{s:o, s:O*}", "description", machine_config_to_request(config, err), "removed",
                  start->incoming_files.removed_snapshots);
    const size_t length = json_dumpb(document, NULL, 0, JSON_COMPACT);
    const size_t size = sizeof(struct receiver_arguments) + length + 1;
    auto_free struct receiver_arguments *a = length ? calloc(1, size) : NULL;
    if (!a)
        return error_set(err, ENOMEM, "out of memory");
    a->limit = limit;
    a->is_managed = start->lease != NULL;
    if (a->is_managed)
        memcpy(a->removed_in_cluster, start->expected->removed_snapshots, REMOVED_SNAPSHOTS_SIZE);
    snprintf(a->runtime_dir, sizeof(a->runtime_dir), "%s",
             start->runtime_dir ? start->runtime_dir : "");
    json_dumpb(document, a->document, length, JSON_COMPACT);
    const struct helper_request request = {.kind = &receiver_helper, .arguments = a, .size = size};
    return helper_start(&request, socket, err);
}
