#include "host/images/image_store.h"

#include <dirent.h>
#include <fcntl.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/data_dir.h"
#include "base/json_fields.h"
#include "base/text/hex.h"
#include "host/images/catalogue.h"
#include "host/images/store_internal.h"

// ---- the directory ----

int image_store_default_path(char *out, struct error *err)
{
    const char *environment = getenv("FERRY_IMAGE_DIR");
    if (!environment || !*environment)
        return data_dir_path("images", out, err);
    return snprintf(out, PATH_MAX, "%s", environment) < PATH_MAX ? 0 : -ENAMETOOLONG;
}

static int image_store_check_owner(int fd, const char *path, struct error *err)
{
    struct stat st;
    if (fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "cannot access image directory '%s'", path);
    if (st.st_uid == geteuid() && !(st.st_mode & 022))
        return 0;
    return error_set(err, EPERM,
                     "refusing to use image directory '%s' because it is owned or writable by "
                     "another user. Choose a different one with --image-dir or FERRY_IMAGE_DIR",
                     path);
}

int image_store_open(struct image_store *store, const char *path, struct error *err)
{
    static const char *const parts[] = {"images", "names", "work"};
    char wanted[PATH_MAX];
    int n = path ? snprintf(wanted, sizeof(wanted), "%s", path) : 0;
    if (n < 0 || n >= PATH_MAX || (!path && image_store_default_path(wanted, err) != 0) || !*wanted)
        return error_set(
            err, EINVAL,
            "no usable image directory. Specify one with --image-dir or FERRY_IMAGE_DIR");
    int r = data_dir_create(wanted);
    if (r)
        return error_set_errno(err, -r, "cannot create image directory '%s'", wanted);
    int fd = open(wanted, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open image directory '%s'", wanted);
    r = image_store_check_owner(fd, wanted, err);
    for (size_t i = 0; i < sizeof(parts) / sizeof(parts[0]) && !r; i++)
        if (mkdirat(fd, parts[i], 0700) != 0 && errno != EEXIST)
            r = error_set_errno(err, errno, "cannot create '%s/%s'", wanted, parts[i]);
    if (!r && !realpath(wanted, store->path))
        r = error_set_errno(err, errno, "cannot access image directory '%s'", wanted);
    if (r) {
        close(fd);
        return r;
    }
    store->fd = fd;
    store->check_unneeded = NULL;
    store->added = NULL;
    return 0;
}

void image_store_close(struct image_store *store)
{
    descriptor_close(&store->fd);
}

int image_store_lock(const struct image_store *store, struct error *err)
{
    int fd = openat(store->fd, "lock", O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open '%s/lock'", store->path);
    if (TEMP_FAILURE_RETRY(flock(fd, LOCK_EX)) != 0) {
        int code = errno;
        close(fd);
        return error_set_errno(err, code, "cannot lock '%s/lock'", store->path);
    }
    return fd;
}

// ---- machines that use an image ----

#define FILE_USER "FILE" // used instead of a machine's name

struct user_count {
    int users; // the directory "users"
    unsigned count;
    char *first;
};

// A link whose target no longer exists belongs to a machine that was removed. The target is itself
// a link, to the image's disk. The disk may be missing while the image is damaged.
static int count_user(const char *entry, void *opaque)
{
    struct user_count *found = opaque;
    char target[PATH_MAX];
    struct stat st;
    ssize_t n = readlinkat(found->users, entry, target, sizeof(target) - 1);
    target[n > 0 ? n : 0] = 0;
    if (n > 0 && lstat(target, &st) != 0 && (errno == ENOENT || errno == ENOTDIR)) {
        unlinkat(found->users, entry, 0);
        return 0;
    }
    if (found->count++ || n <= 0)
        return 0;
    if (strncmp(entry, FILE_USER, strlen(FILE_USER)) == 0) {
        snprintf(found->first, NAME_MAX + 1, "%.*s", NAME_MAX, target);
        return 0;
    }
    char *end = strrchr(target, '/');
    if (end)
        *end = 0;
    snprintf(found->first, NAME_MAX + 1, "%.*s", NAME_MAX, basename(target));
    return 0;
}

unsigned image_store_count_users(const struct image_store *store, const char *digest, char *first)
{
    char path[IMAGE_DIGEST_SIZE + 16];
    snprintf(path, sizeof(path), "images/%s/users", digest);
    struct user_count found = {
        .users = openat(store->fd, path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC),
        .first = first};
    if (found.users < 0)
        return 0;
    image_store_each(found.users, ".", count_user, &found);
    close(found.users);
    return found.count;
}

// ---- reading images ----

const char *const image_origin_names[] = {"unknown", "import", "download", "implicit", NULL};

static void image_store_copy_text(const json_t *object, const char *key, char *out, size_t size)
{
    snprintf(out, size, "%s", json_field_text(object, key));
}

static void image_store_read_record(const json_t *record, struct image *image)
{
    image_store_copy_text(record, "distribution", image->distribution, sizeof(image->distribution));
    image_store_copy_text(record, "user", image->user, sizeof(image->user));
    image->size = (uint64_t)json_integer_value(json_object_get(record, "size"));
    image->added = (uint64_t)json_integer_value(json_object_get(record, "added"));
    image->firmware = firmware_find(json_string_value(json_object_get(record, "firmware")));
    for (unsigned i = 0; image_origin_names[i]; i++)
        if (strcmp(json_field_text(record, "origin"), image_origin_names[i]) == 0)
            image->origin = i;
}

// Opens the image with this digest. `record` receives image.json, unless it is NULL. The caller
// holds the store's lock.
int image_store_open_image(const struct image_store *store, const char *digest, struct image *image,
                           json_t **record, struct error *err)
{
    char path[IMAGE_DIGEST_SIZE + 8];
    char user[NAME_MAX + 1];
    struct stat st;
    snprintf(path, sizeof(path), "images/%s", digest);
    int dir = openat(store->fd, path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (dir < 0)
        return error_set_errno(err, errno, "cannot open image '%.12s'", digest);
    *image = (struct image){.lock = dir};
    json_t *json = image_store_read_json(dir, "image.json");
    if (!json || fstatat(dir, "disk", &st, AT_SYMLINK_NOFOLLOW) != 0) {
        json_decref(json);
        image_release(image);
        return error_set(
            err, EIO, "image '%.12s' in '%s' is corrupt. To remove it, run: ferry image rm %.12s",
            digest, store->path, digest);
    }
    // A shared lock. image_store_remove() needs the exclusive lock.
    TEMP_FAILURE_RETRY(flock(image->lock, LOCK_SH));
    image_store_read_record(json, image);
    snprintf(image->digest, sizeof(image->digest), "%s", digest);
    image->stored = (uint64_t)st.st_blocks * 512;
    if (fstatat(dir, "boot-files", &st, AT_SYMLINK_NOFOLLOW) == 0)
        image->stored += (uint64_t)st.st_blocks * 512;
    image->users = image_store_count_users(store, digest, user);
    image_store_find_name(store, digest, image->name);
    if (record)
        *record = json;
    else
        json_decref(json);
    if (snprintf(image->path, PATH_MAX, "%s/images/%s/disk", store->path, digest) < PATH_MAX)
        return 0;
    image_release(image);
    return error_set(err, ENAMETOOLONG, "the image directory path is too long");
}

void image_release(struct image *image)
{
    descriptor_close(&image->lock);
}

struct digest_search {
    const char *beginning;
    unsigned found;
    char digest[IMAGE_DIGEST_SIZE];
};

static int check_digest(const char *entry, void *opaque)
{
    struct digest_search *search = opaque;
    if (!image_digest_is_valid(entry) ||
        strncmp(entry, search->beginning, strlen(search->beginning)) != 0)
        return 0;
    memcpy(search->digest, entry, IMAGE_DIGEST_SIZE);
    search->found++;
    return 0;
}

int image_store_resolve(const struct image_store *store, const char *reference, char *digest,
                        char *name, struct error *err)
{
    struct digest_search search = {.beginning = reference};
    struct error unreadable = {0}; // the catalog, which digests don't need
    if (image_name_is_valid(reference)) {
        snprintf(name, IMAGE_NAME_SIZE, "%s", reference);
        if (image_store_read_name(store, reference, digest) ||
            (catalogue_find_name(reference, name, &unreadable) > 0 &&
             image_store_read_name(store, name, digest)))
            return 0;
    }
    *name = 0;
    size_t length = strlen(reference);
    if (length >= IMAGE_SHORTEST_DIGEST && strspn(reference, HEX_DIGITS) == length)
        image_store_each(store->fd, "images", check_digest, &search);
    if (search.found > 1)
        return error_set(err, EINVAL, "image ID '%s' is ambiguous. Use a longer prefix", reference);
    if (!search.found && unreadable.code)
        return error_set(err, EINVAL, "cannot look up image '%s': %s", reference,
                         unreadable.message);
    if (!search.found)
        return error_refuse(err, "invalid-params", ENOENT,
                            "image '%s' not found locally (see `ferry image ls`)", reference);
    memcpy(digest, search.digest, IMAGE_DIGEST_SIZE);
    return 0;
}

int image_store_find(const struct image_store *store, const char *reference, struct image *image,
                     struct error *err)
{
    char digest[IMAGE_DIGEST_SIZE], name[IMAGE_NAME_SIZE];
    json_auto_t *record = NULL;
    image->lock = -1;
    auto_close int lock = image_store_lock(store, err);
    if (lock < 0)
        return lock;
    int r = image_store_resolve(store, reference, digest, name, err);
    if (!r)
        r = image_store_open_image(store, digest, image, &record, err);
    // An old import without a name has its hardware in image.json.
    if (!r && !*image->name)
        image_set_machine(image, json_object_get(record, "machine"));
    if (!r && *name)
        r = image_store_upgrade_machine(store, image, err);
    if (!r && *name)
        r = image_store_apply_name(store, name, image, err);
    if (r)
        image_release(image);
    return r;
}

int image_store_find_path(const struct image_store *store, const char *path, struct image *image,
                          struct error *err)
{
    char digest[IMAGE_DIGEST_SIZE] = "";
    const size_t digits = sizeof(digest) - 1;
    const char *end = strrchr(path, '/');
    if (end && (size_t)(end - path) > digits)
        memcpy(digest, end - digits, digits);
    return image_digest_is_valid(digest)
               ? image_store_find(store, digest, image, err)
               : error_set(err, ENOENT, "'%s' isn't in an image store", path);
}

// ---- lists ----

struct listing {
    const struct image_store *store;
    int (*visit)(const struct image *image, void *opaque);
    void *opaque;
    bool named;
};

static int visit_image(const char *entry, void *opaque)
{
    const struct listing *listing = opaque;
    struct image image = {.lock = -1};
    if (!image_digest_is_valid(entry))
        return 0;
    int lock = image_store_lock(listing->store, NULL);
    int r = image_store_open_image(listing->store, entry, &image, NULL, NULL);
    cleanup_close(&lock);
    if (r) // it was removed in the meantime, or is damaged
        return 0;
    r = listing->named == (image.name[0] != 0) ? listing->visit(&image, listing->opaque) : 0;
    image_release(&image);
    return r;
}

int image_store_list(const struct image_store *store,
                     int (*visit)(const struct image *image, void *opaque), void *opaque,
                     struct error *err)
{
    int r = 0;
    for (int named = 1; named >= 0 && !r; named--) {
        struct listing listing = {store, visit, opaque, named};
        r = image_store_each(store->fd, "images", visit_image, &listing);
    }
    return r < 0 ? error_set_errno(err, -r, "cannot read '%s'", store->path) : r;
}

// ---- use ----

// Records a user of the image as a link to `mark`. The record is valid as long as that file exists.
// For a machine, `mark` is the image's link in the machine's directory, so a new machine with the
// same directory and another image does not count as a user of this image.
static int image_store_add_user(const struct image_store *store, const struct image *image,
                                const char *name, const char *user, const char *mark,
                                struct error *err)
{
    char record[PATH_MAX], there[PATH_MAX + 32];
    snprintf(record, sizeof(record), "images/%s/users", image->digest);
    if (mkdirat(store->fd, record, 0700) != 0 && errno != EEXIST)
        return error_set_errno(err, errno, "cannot create '%s/%s'", store->path, record);
    uint32_t sum = crc32c(0, user, strlen(user));
    for (;; sum++) {
        snprintf(record, sizeof(record), "images/%s/users/%.100s-%08x", image->digest, name, sum);
        if (symlinkat(mark, store->fd, record) == 0)
            return 0;
        if (errno != EEXIST)
            return error_set_errno(err, errno, "cannot create '%s/%s'", store->path, record);
        ssize_t n = readlinkat(store->fd, record, there, sizeof(there) - 1);
        there[n > 0 ? n : 0] = 0;
        if (strcmp(there, mark) == 0)
            return 0;
    }
}

int image_store_use(const struct image_store *store, const struct image *image,
                    const char *data_directory, struct error *err)
{
    char directory[PATH_MAX], mark[PATH_MAX + 32];
    if (!realpath(data_directory, directory))
        return error_set_errno(err, errno, "cannot access data directory '%s'", data_directory);
    snprintf(mark, sizeof(mark), "%s/image-%.12s", directory, image->digest);
    if (symlink(image->path, mark) != 0 && errno != EEXIST)
        return error_set_errno(err, errno, "cannot create '%s'", mark);
    return image_store_add_user(store, image, strrchr(directory, '/') + 1, directory, mark, err);
}

int image_store_use_for_file(const struct image_store *store, const struct image *image,
                             const char *path, struct error *err)
{
    return image_store_add_user(store, image, FILE_USER, path, path, err);
}
