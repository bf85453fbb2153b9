#include "cluster/worker/cluster_storage.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "devices/block/block_image.h"
#include "devices/block/block_map.h"
#include "devices/block/block_overlay.h"
#include "host/disks/storage_marker.h"
#include "host/pools/pools.h"

enum { PROBE_INTERVAL_MS = 50, THREAD_STACK_BYTES = 256 << 10 };

struct examination {
    const char *key;
    const json_t *request;
    pthread_t thread;
    bool has_thread;
};

// Whether an overlay's base changed since the overlay was opened. Only a start compares the
// contents, because that can take minutes.
static bool cluster_storage_has_changed_base(const char *path, const char *base)
{
    struct block_map_header map;
    return base[0] && block_overlay_read_map(path, &map, NULL) == 0 &&
           map.kind == BLOCK_MAP_OVERLAY && map.base_digest.is_known &&
           map.base_digest.stamp.mtime_ns != file_stamp_read(base).mtime_ns;
}

// Returns a new object with the sets of requested files that are "outside" the pool's own storage,
// and that are "missing", each with the reason and a remedy.
static json_t *cluster_storage_examine_files(const json_t *request)
{
    json_t *outside = json_object(), *missing = json_object(), *file;
    const char *directory = json_field_text(request, "directory"), *id;
    json_object_foreach (json_object_get(request, "files"), id, file) {
        const char *path = json_field_text(file, "path");
        json_set_change(outside, id, !storage_marker_covers(directory, path));
        const char *why = NULL;
        if (access(path, F_OK) != 0 && errno == ENOENT)
            why = "no longer exists. Restore the file, or back up the machine and detach the file";
        else if (cluster_storage_has_changed_base(path, json_field_text(file, "base")))
            why = "has a backing file that may have changed. To check, run `ferry why`";
        json_object_set_new(missing, id, json_string(why));
    }
    return json_pack("{s:o, s:o}", "outside", outside, "missing", missing);
}

static bool cluster_storage_may_create(int directory, const json_t *request)
{
    const char *path = json_field_text(request, "directory"), *id;
    const bool is_first = json_is_false(json_object_get(request, "is_taken"));
    json_t *file;
    struct statx st;
    bool may = is_first && statx(directory, "", AT_EMPTY_PATH, 0, &st) == 0 &&
               (st.stx_attributes & STATX_ATTR_MOUNT_ROOT);
    json_object_foreach (json_object_get(request, "files"), id, file) {
        const char *disk = json_field_text(file, "path");
        const json_t *old = json_object_get(file, "beside"),
                     *is_new = json_object_get(file, "is_new");
        if (!is_new || !json_object_get(request, "is_taken") || !storage_marker_covers(path, disk))
            continue;
        if (old && storage_marker_check(disk, old, NULL) != 0)
            return false;
        may |= json_is_true(is_new) ? is_first : access(disk, F_OK) == 0;
    }
    may |= json_is_true(json_object_get(request, "adopt"));
    return may && pool_check_mounted(path, NULL) == 0;
}

static void cluster_storage_print(const char *key, const struct storage_marker *marker,
                                  const char *error, const char *proof, json_t *files)
{
    json_auto_t *line = json_pack("{s:s, s:s, s:s, s:s*, s:s*}", "key", key, "marker", marker->id,
                                  "stamp", marker->stamp, "error", error, "proof", proof);
    json_object_update(line, files);
    auto_free char *text = line ? json_dumps(line, JSON_COMPACT) : NULL;
    if (text)
        printf("%s\n", text);
    fflush(stdout);
}

// The last digits of a proof say where its lock is.
static uint64_t cluster_storage_probe_of(const char *proof)
{
    const size_t digits = 15, length = strlen(proof);
    return strtoull(proof + (length > digits ? length - digits : 0), NULL, 16);
}

// The locks are write locks, because an NFS client with a read delegation keeps read locks to
// itself. A lock that another host with the same proof holds is as good as this host's.
static void cluster_storage_compare_locks(const struct examination *e, int directory)
{
    const json_t *hold = json_object_get(e->request, "hold");
    const json_t *seek = json_object_get(e->request, "seek");
    struct retry retry = retry_begin(STORAGE_ROUND_SECONDS * UINT64_C(1000), PROBE_INTERVAL_MS);
    struct storage_marker marker;
    auto_close int fd = storage_marker_open(directory, O_RDWR, &marker);
    const bool holds = hold && strcmp(marker.id, json_field_text(hold, "marker")) == 0 &&
                       strcmp(marker.stamp, json_field_text(hold, "stamp")) == 0;
    if (fd < 0)
        return;
    do {
        if (holds)
            block_image_set_probe(fd, false,
                                  cluster_storage_probe_of(json_field_text(hold, "proof")));
        for (size_t i = 0; i < json_array_size(seek); i++) {
            const char *proof = json_string_value(json_array_get(seek, i));
            if (proof && block_image_has_probe(fd, false, cluster_storage_probe_of(proof))) {
                cluster_storage_print(e->key, &marker, NULL, proof, NULL);
                return;
            }
        }
    } while (retry_pause(&retry));
}

static void *cluster_storage_examine_one(void *opaque)
{
    const struct examination *e = opaque;
    struct storage_marker marker = {0};
    auto_close int directory =
        open(json_field_text(e->request, "directory"), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_close int fd = directory < 0 ? -errno : storage_marker_open(directory, O_RDONLY, &marker);
    if (fd == -ENOENT && directory >= 0 && cluster_storage_may_create(directory, e->request) &&
        storage_marker_create(directory) == 0)
        fd = storage_marker_open(directory, O_RDONLY, &marker);
    json_auto_t *files = directory < 0 ? NULL : cluster_storage_examine_files(e->request);
    cluster_storage_print(e->key, &marker, fd < 0 && fd != -ENOENT ? strerror(-fd) : NULL, NULL,
                          files);
    if (fd >= 0 && (json_object_get(e->request, "hold") || json_object_get(e->request, "seek")))
        cluster_storage_compare_locks(e, directory);
    return NULL;
}

// Each directory has a thread, so that storage which hangs doesn't delay the others.
int cluster_storage_examine(json_t *request, struct error *err)
{
    auto_free struct examination *all = calloc(json_object_size(request) + 1, sizeof(*all));
    if (!all)
        return error_set(err, ENOMEM, "out of memory");
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, THREAD_STACK_BYTES);
    size_t count = 0;
    const char *key;
    json_t *one;
    json_object_foreach (request, key, one) {
        struct examination *e = &all[count++];
        *e = (struct examination){.key = key, .request = one};
        e->has_thread =
            pthread_create(&e->thread, &attributes, cluster_storage_examine_one, e) == 0;
        if (!e->has_thread)
            cluster_storage_examine_one(e);
    }
    pthread_attr_destroy(&attributes);
    for (size_t i = 0; i < count; i++)
        if (all[i].has_thread)
            pthread_join(all[i].thread, NULL);
    return 0;
}
