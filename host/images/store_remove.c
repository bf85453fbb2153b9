#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "host/images/prune_list.h"
#include "host/images/store_internal.h"

// Removes an image that image_store_open_image() has opened, and releases it. Its directory leaves
// images/ by one rename, so that no partial image remains there. The caller holds the store's lock.
static int remove_image(const struct image_store *store, struct image *image, struct error *err)
{
    char from[IMAGE_DIGEST_SIZE + 8], to[IMAGE_DIGEST_SIZE + 24];
    snprintf(from, sizeof(from), "images/%s", image->digest);
    snprintf(to, sizeof(to), "work/removed-%s", image->digest);
    // An exclusive lock is possible only if no other process has the image open.
    if (flock(image->lock, LOCK_EX | LOCK_NB) != 0) {
        image_release(image);
        return error_set(err, EBUSY, "image '%s' is in use by another command",
                         *image->name ? image->name : image->digest);
    }
    image_store_remove_names(store, image->digest);
    int r = image_remove_tree(store->fd, to); // left by an interrupted removal
    if (!r && renameat(store->fd, from, store->fd, to) != 0)
        r = -errno;
    if (!r)
        r = image_store_sync(store, "images");
    if (!r)
        r = image_remove_tree(store->fd, to);
    image_release(image);
    return r ? error_set_errno(err, -r, "cannot remove '%s/%s'", store->path, from) : 0;
}

static int refuse_used(const struct image_store *store, const struct image *image,
                       struct error *err)
{
    char user[NAME_MAX + 1] = "", path[PATH_MAX + IMAGE_DIGEST_SIZE + 16];
    unsigned users = image_store_count_users(store, image->digest, user);
    snprintf(path, sizeof(path), "%s/images/%s/disk", store->path, image->digest);
    if (!users && image_store_is_part(store, image->digest, user))
        return error_set(err, EBUSY,
                         "image '%.12s' is part of imported machine '%s'. Remove the imported "
                         "machine first: ferry image rm %s",
                         image->digest, user, user);
    if (!users)
        return store->check_unneeded ? store->check_unneeded(store->opaque, path, err) : 0;
    if (user[0] == '/')
        return error_set(err, EBUSY, "image '%s' is in use by disk '%s'. Delete that file first",
                         *image->name ? image->name : image->digest, user);
    return error_set(
        err, EBUSY,
        "image '%s' is in use by machine '%s'%s. Stop that machine, then run: ferry rm %s",
        *image->name ? image->name : image->digest, user, users == 1 ? "" : ", among others", user);
}

int image_store_remove(const struct image_store *store, const char *reference, struct error *err)
{
    char digest[IMAGE_DIGEST_SIZE], name[IMAGE_NAME_SIZE], path[IMAGE_DIGEST_SIZE + 8];
    struct image image = {.lock = -1};
    auto_close int lock = image_store_lock(store, err);
    if (lock < 0)
        return lock;
    int r = image_store_resolve(store, reference, digest, name, err);
    if (!r && image_store_remove_alias(store, name))
        return 0;
    if (!r && image_store_open_image(store, digest, &image, NULL, err) != 0) {
        // A damaged image has no lock to take. But its disk may be intact, and machines need it.
        snprintf(path, sizeof(path), "images/%s", digest);
        snprintf(image.digest, sizeof(image.digest), "%s", digest);
        r = refuse_used(store, &image, err);
        if (!r) {
            image_store_remove_names(store, digest);
            r = image_remove_tree(store->fd, path);
        }
    } else if (!r) {
        r = refuse_used(store, &image, err);
        if (!r)
            r = remove_image(store, &image, err);
        image_release(&image);
    }
    return r;
}

// Opens an image and locks it exclusively, unless a machine or another command uses it.
static bool open_unused(const struct image_store *store, const char *digest, struct image *image)
{
    if (!image_digest_is_valid(digest) ||
        image_store_open_image(store, digest, image, NULL, NULL) != 0)
        return false;
    if (flock(image->lock, LOCK_EX | LOCK_NB) == 0 && refuse_used(store, image, NULL) == 0)
        return true;
    image_release(image);
    return false;
}

void image_store_remove_added(const struct image_store *store)
{
    auto_close int lock = json_array_size(store->added) ? image_store_lock(store, NULL) : -1;
    for (size_t i = 0; lock >= 0 && i < json_array_size(store->added); i++) {
        const char *digest = json_string_value(json_array_get(store->added, i));
        struct image image;
        image_store_find_name(store, digest, image.name);
        if (!*image.name && open_unused(store, digest, &image))
            remove_image(store, &image, NULL);
    }
}

struct pruning {
    const struct image_store *store;
    struct prune_list *list;
};

static int prune_image(const char *entry, void *opaque)
{
    const struct pruning *pruning = opaque;
    struct image image;
    struct error why = {0};
    if (!open_unused(pruning->store, entry, &image))
        return 0;
    if (!*image.name)
        snprintf(image.name, sizeof(image.name), "%.12s", entry);
    if ((image.origin == IMAGE_ORIGIN_DOWNLOAD || image.origin == IMAGE_ORIGIN_IMPLICIT) &&
        prune_offer(pruning->list, "image", image.name, image.path, image.stored))
        prune_record(pruning->list, image.path, remove_image(pruning->store, &image, &why), &why);
    image_release(&image);
    return 0;
}

static int prune_work(const char *entry, void *opaque)
{
    const struct pruning *pruning = opaque;
    char path[NAME_MAX + 16], lock[NAME_MAX + 16];
    snprintf(path, sizeof(path), "work/%s", entry);
    snprintf(lock, sizeof(lock), "work/%s/lock", entry);
    prune_temporary(pruning->list, pruning->store->path, path, lock);
    return 0;
}

int image_store_prune(const struct image_store *store, struct prune_list *list, struct error *err)
{
    struct pruning pruning = {store, list};
    auto_close int lock = image_store_lock(store, err);
    if (lock < 0)
        return lock;
    int r = image_store_each(store->fd, "work", prune_work, &pruning);
    if (!r)
        r = image_store_each(store->fd, "images", prune_image, &pruning);
    return r ? error_set_errno(err, -r, "cannot read '%s'", store->path) : 0;
}
