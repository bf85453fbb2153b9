#include <errno.h>
#include <fcntl.h>
#include <jansson.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "devices/block/block_base.h"
#include "host/images/store_internal.h"
#include "vmm/boot/boot_disk.h"

int image_store_sync(const struct image_store *store, const char *path)
{
    auto_close int fd = openat(store->fd, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd < 0 || fsync(fd) != 0 ? -errno : 0;
}

static int store_add_write_record(int dir, const struct image_record *record)
{
    const struct image *image = &record->image;
    json_auto_t *json = json_pack("{s:s, s:s, s:s, s:s, s:I, s:I}", "digest", image->digest,
                                  "distribution", image->distribution, "user", image->user,
                                  "firmware", firmware_names[image->firmware], "size",
                                  (json_int_t)image->size, "added", (json_int_t)image->added);
    json_object_set_new(json, "origin", json_string(image_origin_names[image->origin]));
    if (record->checksum)
        json_object_set_new(json, "checksum", json_string(record->checksum));
    if (record->torrent)
        json_object_set_new(json, "torrent", json_string(record->torrent));
    if (record->source)
        json_object_set_new(json, "source", json_string(record->source));
    return image_store_write_json(dir, "image.json", json);
}

// Overlays whose map has no digest identify their base by its size and modification time. Derive
// the time from the digest, so that they still accept the base after a damaged or lost image is
// pulled again.
static int store_add_set_time(int disk, const char *digest)
{
    unsigned seconds = 0, nanoseconds = 0;
    sscanf(digest, "%7x%7x", &seconds, &nanoseconds);
    const struct timespec time = {.tv_sec = seconds, .tv_nsec = nanoseconds};
    return futimens(disk, (const struct timespec[]){time, time}) == 0 ? 0 : -errno;
}

// Collects the files of the image in work/KEY/image.
static int store_add_prepare(struct image_work *work, struct image_record *record)
{
    if (mkdirat(work->fd, "image", 0700) != 0 && errno != EEXIST)
        return -errno;
    auto_close int dir = openat(work->fd, "image", O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    auto_close int disk = openat(work->fd, "disk", O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    int r = dir < 0 || disk < 0 ? -errno : 0;
    if (!r)
        r = store_add_set_time(disk, record->image.digest);
    if (!r && (fchmod(disk, 0400) != 0 || fsync(disk) != 0 ||
               renameat(work->fd, "disk", dir, "disk") != 0))
        r = -errno;
    // UEFI can also boot a file system without partitions.
    if (!r)
        record->image.firmware = boot_disk_choose_firmware(
            disk, record->image.firmware ? record->image.firmware : FIRMWARE_UEFI);
    if (!r)
        r = store_add_write_record(dir, record);
    if (!r && fsync(dir) != 0)
        r = -errno;
    return r;
}

// Moves the directories "users" and "machines" of a damaged image to its replacement.
static void keep_users(const struct image_store *store, const struct image_work *work,
                       const char *damaged)
{
    char path[IMAGE_DIGEST_SIZE + 24];
    snprintf(path, sizeof(path), "%s/users", damaged);
    renameat(store->fd, path, work->fd, "image/users");
    snprintf(path, sizeof(path), "%s/machines", damaged);
    renameat(store->fd, path, work->fd, "image/machines");
}

// Moves the new image into place. If the store has an image with this digest, the existing image is
// kept, unless it is damaged. The caller holds the store's lock.
static int store_add_place(const struct image_store *store, const struct image_work *work,
                           const char *digest)
{
    char path[IMAGE_DIGEST_SIZE + 8];
    struct image present;
    snprintf(path, sizeof(path), "images/%s", digest);
    if (renameat(work->fd, "image", store->fd, path) == 0) {
        json_array_append_new(store->added, json_string(digest));
        return 0;
    }
    if (errno != EEXIST && errno != ENOTEMPTY)
        return -errno;
    if (image_store_open_image(store, digest, &present, NULL, NULL) == 0) {
        image_release(&present);
        return 0;
    }
    keep_users(store, work, path);
    int r = image_remove_tree(store->fd, path);
    return !r && renameat(work->fd, "image", store->fd, path) != 0 ? -errno : r;
}

// Once the user has imported an image's contents, it counts as an import however else it arrives.
static int store_add_note_import(const struct image_record *record, struct image *image)
{
    if (record->image.origin != IMAGE_ORIGIN_IMPORT || image->origin == IMAGE_ORIGIN_IMPORT)
        return 0;
    image->origin = IMAGE_ORIGIN_IMPORT;
    json_auto_t *json = image_store_read_json(image->lock, "image.json");
    if (json_object_set_new(json, "origin", json_string(image_origin_names[image->origin])) != 0)
        return -EIO;
    return image_store_write_json(image->lock, "image.json", json);
}

// Assigns the name (unless it is empty) and the record's origin and hardware to the open image.
static int store_add_name(const struct image_store *store, const struct image_record *record,
                          const char *name, struct image *image, struct error *err)
{
    int r = store_add_note_import(record, image);
    if (!r && *name)
        r = image_store_set_name(store, name, image->digest, record->machine);
    if (r)
        return error_set_errno(err, -r, "cannot set image name '%s'", name);
    if (*name)
        snprintf(image->name, sizeof(image->name), "%s", name);
    image_set_machine(image, record->machine);
    return 0;
}

int image_store_add(const struct image_store *store, struct image_work *work,
                    struct image_record *record, const char *name, struct image *image,
                    struct error *err)
{
    image->lock = -1;
    int r = store_add_prepare(work, record);
    if (r)
        return error_set_errno(err, -r, "cannot store the image in '%s'", store->path);
    auto_close int lock = image_store_lock(store, err);
    if (lock < 0)
        return lock;
    r = store_add_place(store, work, record->image.digest);
    if (!r)
        r = image_store_sync(store, "images");
    if (r)
        error_set_errno(err, -r, "cannot store the image in '%s'", store->path);
    else
        r = image_store_open_image(store, record->image.digest, image, NULL, err);
    if (!r)
        r = store_add_name(store, record, name, image, err);
    if (r)
        image_release(image);
    flock(lock, LOCK_UN); // reading the image takes a while
    if (!r)
        block_base_prepare(image->path);
    return r;
}

struct record_search {
    const struct image_store *store;
    const struct image_record *record;
    struct image *image;
};

static int check_image(const char *entry, void *opaque)
{
    struct record_search *search = opaque;
    json_auto_t *json = NULL;
    if (!image_digest_is_valid(entry) ||
        image_store_open_image(search->store, entry, search->image, &json, NULL) != 0)
        return 0;
    const char *checksum = json_string_value(json_object_get(json, "checksum"));
    const char *torrent = search->record->torrent;
    bool found =
        (torrent && strcmp(torrent, json_field_text(json, "torrent")) == 0) ||
        strcmp(entry, search->record->image.digest) == 0 ||
        (checksum && search->record->checksum && strcmp(checksum, search->record->checksum) == 0);
    if (!found)
        image_release(search->image);
    return found;
}

static int store_add_check_source(const char *entry, void *opaque)
{
    struct record_search *search = opaque;
    json_auto_t *json = NULL;
    if (!image_digest_is_valid(entry) ||
        image_store_open_image(search->store, entry, search->image, &json, NULL) != 0)
        return 0;
    const char *source = json_string_value(json_object_get(json, "source"));
    bool found = source && strcmp(source, search->record->source) == 0;
    image_release(search->image);
    return found;
}

bool image_store_has_source(const struct image_store *store, const char *source)
{
    struct image image;
    struct record_search search = {store, &(struct image_record){.source = source}, &image};
    auto_close int lock = source ? image_store_lock(store, NULL) : -1;
    return lock >= 0 && image_store_each(store->fd, "images", store_add_check_source, &search) == 1;
}

// Completes the description of an image that was imported as an unknown file.
static int store_add_describe(const struct image_record *record, struct image *image)
{
    struct image_record complete = *record;
    if (*image->distribution || !*record->image.distribution)
        return 0;
    memcpy(complete.image.digest, image->digest, sizeof(image->digest));
    complete.image.origin = image->origin;
    complete.image.size = image->size;
    complete.image.added = image->added;
    if (!complete.image.firmware)
        complete.image.firmware = image->firmware;
    int r = store_add_write_record(image->lock, &complete);
    memcpy(image->distribution, complete.image.distribution, sizeof(image->distribution));
    memcpy(image->user, complete.image.user, sizeof(image->user));
    image->firmware = complete.image.firmware;
    return r;
}

int image_store_adopt(const struct image_store *store, const struct image_record *record,
                      const char *name, struct image *image, struct error *err)
{
    struct record_search search = {store, record, image};
    image->lock = -1;
    auto_close int lock = image_store_lock(store, err);
    if (lock < 0)
        return lock;
    if (image_store_each(store->fd, "images", check_image, &search) != 1)
        return -ENOENT;
    int r = image_store_upgrade_machine(store, image, err);
    if (!r) {
        r = store_add_describe(record, image);
        if (r)
            error_set_errno(err, -r, "cannot write metadata for image '%.12s'", image->digest);
    }
    if (!r)
        r = store_add_name(store, record, name, image, err);
    if (r)
        image_release(image);
    return r;
}
