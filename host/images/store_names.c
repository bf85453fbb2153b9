#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/directory_names.h"
#include "base/files/json_file.h"
#include "base/files/regular_file.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/text/hex.h"
#include "host/images/store_internal.h"
#include "vmm/boot/boot_disk.h"

// Calls visit() for the entries of a directory in alphabetical order, until it returns non-zero.
int image_store_each(int dir, const char *path, int (*visit)(const char *entry, void *opaque),
                     void *opaque)
{
    auto_free char **names = directory_names(dir, path);
    int r = names ? 0 : -errno;
    for (char **name = names; name && *name && !r; name++)
        if (**name != '.')
            r = visit(*name, opaque);
    return r;
}

bool image_name_is_valid(const char *reference)
{
    static const char letters[] = "abcdefghijklmnopqrstuvwxyz0123456789", others[] = "._-";
    size_t length = strlen(reference);
    unsigned colons = 0;
    if (!length || length >= IMAGE_NAME_SIZE)
        return false;
    for (size_t i = 0; i < length; i++) {
        bool first = i == 0 || reference[i - 1] == ':';
        colons += reference[i] == ':';
        if (!strchr(letters, reference[i]) &&
            (first || (reference[i] != ':' && !strchr(others, reference[i]))))
            return false;
    }
    return colons <= 1 && reference[length - 1] != ':';
}

bool image_digest_is_valid(const char *text)
{
    return strlen(text) == IMAGE_DIGEST_SIZE - 1 &&
           strspn(text, HEX_DIGITS) == IMAGE_DIGEST_SIZE - 1;
}

// ---- links ----

#define LINK_BEGIN "../images/"
enum { LINK_SIZE = IMAGE_DIGEST_SIZE + IMAGE_NAME_SIZE + 32 };

struct name_link {
    char path[IMAGE_NAME_SIZE + 8]; // in the store
    char digest[IMAGE_DIGEST_SIZE];
    bool has_machine;
};

static bool name_link_read(const struct image_store *store, const char *name,
                           struct name_link *link)
{
    char target[LINK_SIZE] = "";
    const char *digest = target + strlen(LINK_BEGIN);
    snprintf(link->path, sizeof(link->path), "names/%s", name);
    if (!image_name_is_valid(name) ||
        readlinkat(store->fd, link->path, target, sizeof(target) - 1) < 0)
        return false;
    snprintf(link->digest, sizeof(link->digest), "%.*s", IMAGE_DIGEST_SIZE - 1, digest);
    link->has_machine = digest[IMAGE_DIGEST_SIZE - 1] != 0;
    return image_digest_is_valid(link->digest);
}

bool image_store_read_name(const struct image_store *store, const char *name, char *digest)
{
    struct name_link link;
    if (!name_link_read(store, name, &link))
        return false;
    memcpy(digest, link.digest, IMAGE_DIGEST_SIZE);
    return true;
}

int image_store_write_json(int dir, const char *file, const json_t *json)
{
    auto_free char *text = json_dumps(json, JSON_INDENT(2));
    return text ? replace_file(dir, file, text, 0600) : -ENOMEM;
}

static int store_names_write_machine(const struct image_store *store, const char *name,
                                     const char *digest, const json_t *machine)
{
    char path[LINK_SIZE];
    snprintf(path, sizeof(path), "images/%s/machines", digest);
    if (mkdirat(store->fd, path, 0700) != 0 && errno != EEXIST)
        return -errno;
    auto_close int dir = openat(store->fd, path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (dir < 0)
        return -errno;
    snprintf(path, sizeof(path), "%s.json", name);
    return image_store_write_json(dir, path, machine);
}

// The name of an imported machine links to its hardware, and any other name to the image.
int image_store_set_name(const struct image_store *store, const char *name, const char *digest,
                         const json_t *machine)
{
    char path[IMAGE_NAME_SIZE + 8], target[LINK_SIZE];
    int r = machine ? store_names_write_machine(store, name, digest, machine) : 0;
    if (r)
        return r;
    snprintf(path, sizeof(path), "names/%s", name);
    if (machine)
        snprintf(target, sizeof(target), LINK_BEGIN "%s/machines/%s.json", digest, name);
    else
        snprintf(target, sizeof(target), LINK_BEGIN "%s", digest);
    unlinkat(store->fd, "names/.new", 0);
    if (symlinkat(target, store->fd, "names/.new") != 0 ||
        renameat(store->fd, "names/.new", store->fd, path) != 0)
        return -errno;
    return image_store_sync(store, "names");
}

// ---- the names of an image ----

char **image_store_list_names(const struct image_store *store, const char *digest)
{
    char **names = directory_names(store->fd, "names"), **kept = names;
    struct name_link link;
    if (!names)
        return NULL;
    for (char **name = names; *name; name++)
        if (name_link_read(store, *name, &link) && strcmp(link.digest, digest) == 0)
            *kept++ = *name;
    *kept = NULL;
    return names;
}

void image_store_find_name(const struct image_store *store, const char *digest, char *out)
{
    auto_free char **names = image_store_list_names(store, digest);
    const char *found = names && *names ? *names : "";
    struct name_link link;
    for (char **name = names; name && *name; name++) {
        if (name_link_read(store, *name, &link) && !link.has_machine) {
            found = *name;
            break;
        }
    }
    snprintf(out, IMAGE_NAME_SIZE, "%s", found);
}

void image_store_remove_names(const struct image_store *store, const char *digest)
{
    auto_free char **names = image_store_list_names(store, digest);
    struct name_link link;
    for (char **name = names; name && *name; name++)
        if (name_link_read(store, *name, &link))
            unlinkat(store->fd, link.path, 0);
}

bool image_store_remove_alias(const struct image_store *store, const char *name)
{
    struct name_link link;
    auto_free char **names =
        name_link_read(store, name, &link) ? image_store_list_names(store, link.digest) : NULL;
    char machine[IMAGE_NAME_SIZE];
    return names && names[0] && (names[1] || image_store_is_part(store, link.digest, machine)) &&
           unlinkat(store->fd, link.path, 0) == 0;
}

// ---- the hardware of imported machines ----

json_t *image_store_read_json(int dir, const char *file)
{
    auto_close int fd = regular_file_open(dir, file);
    return fd < 0 ? NULL : json_file_read(fd, 0, NULL);
}

void image_set_machine(struct image *image, const json_t *machine)
{
    memset(image->machine, 0, sizeof(image->machine));
    json_dumpb(machine, image->machine, sizeof(image->machine) - 1, JSON_COMPACT);
    if (json_is_true(json_object_get(machine, "uefi")))
        image->firmware = FIRMWARE_UEFI;
    // Descriptions default to BIOS, even if their author only forgot to ask for UEFI. So check that
    // the disk can boot with a BIOS.
    if (json_is_true(json_object_get(machine, "bios"))) {
        auto_close int disk = regular_file_open(image->lock, "disk");
        image->firmware = boot_disk_choose_firmware(disk, FIRMWARE_BIOS);
    }
}

json_t *image_read_machine(const struct image *image)
{
    return json_loads(image->machine, 0, NULL);
}

int image_store_apply_name(const struct image_store *store, const char *name, struct image *image,
                           struct error *err)
{
    char path[LINK_SIZE];
    struct name_link link;
    snprintf(image->name, sizeof(image->name), "%s", name);
    if (!name_link_read(store, name, &link) || !link.has_machine)
        return 0;
    snprintf(path, sizeof(path), "machines/%s.json", name);
    json_auto_t *machine = image_store_read_json(image->lock, path);
    if (!machine)
        return error_set(
            err, EIO,
            "cannot read the hardware settings for imported machine '%s'. Import it again", name);
    image_set_machine(image, machine);
    return 0;
}

// Returns a new array with the digests of the parts of the machine that has this name.
static json_t *store_names_list_parts(const struct image_store *store, const struct name_link *link)
{
    static const char *const files[] = {"kernel", "initrd", "uefi-variables"};
    char path[LINK_SIZE + 16];
    snprintf(path, sizeof(path), "images/%s/machines/%s.json", link->digest, basename(link->path));
    json_auto_t *machine = link->has_machine ? image_store_read_json(store->fd, path) : NULL;
    json_t *parts = json_array();
    json_array_extend(parts, json_object_get(machine, "disks"));
    for (size_t i = 0; i < sizeof(files) / sizeof(files[0]); i++)
        json_array_append(parts, json_object_get(machine, files[i]));
    return parts;
}

bool image_store_has_parts(const struct image_store *store, const char *name)
{
    struct name_link link;
    json_auto_t *parts =
        name_link_read(store, name, &link) ? store_names_list_parts(store, &link) : NULL;
    return json_array_size(parts) != 0;
}

bool image_store_is_part(const struct image_store *store, const char *digest, char *name)
{
    auto_free char **names = directory_names(store->fd, "names");
    struct name_link link;
    for (char **at = names; at && *at; at++) {
        if (!name_link_read(store, *at, &link) || strcmp(link.digest, digest) == 0)
            continue;
        json_auto_t *parts = store_names_list_parts(store, &link);
        if (json_list_has(parts, digest)) {
            snprintf(name, IMAGE_NAME_SIZE, "%s", *at);
            return true;
        }
    }
    return false;
}

// An import with its hardware in image.json didn't record its name, but made the link right after
// image.json. A name with a different timestamp may be a trusted name for the same disk, and so may
// either of two names with the same timestamp.
static const char *store_names_find_importer(const struct image_store *store,
                                             const struct image *image, char **names)
{
    const char *found = NULL;
    int64_t nearest = 2 * (int64_t)NSEC_PER_SEC;
    struct name_link link;
    struct stat record, st;
    if (fstatat(image->lock, "image.json", &record, 0) != 0)
        return NULL;
    for (; *names; names++) {
        if (!name_link_read(store, *names, &link) ||
            fstatat(store->fd, link.path, &st, AT_SYMLINK_NOFOLLOW) != 0)
            continue;
        int64_t delay = (st.st_mtim.tv_sec - record.st_mtim.tv_sec) * (int64_t)NSEC_PER_SEC +
                        st.st_mtim.tv_nsec - record.st_mtim.tv_nsec;
        if (delay >= 0 && delay <= nearest) {
            found = delay < nearest && !link.has_machine ? *names : NULL;
            nearest = delay;
        }
    }
    return found;
}

int image_store_upgrade_machine(const struct image_store *store, struct image *image,
                                struct error *err)
{
    json_auto_t *record = image_store_read_json(image->lock, "image.json");
    json_t *machine = json_object_get(record, "machine");
    if (!machine)
        return 0;
    auto_free char **names = image_store_list_names(store, image->digest);
    auto_close int disk = regular_file_open(image->lock, "disk");
    if (!names || disk < 0)
        return error_set(err, EIO, "cannot read image '%.12s'", image->digest);
    const char *name = store_names_find_importer(store, image, names);
    json_object_set_new(machine, "uefi", json_boolean(image->firmware == FIRMWARE_UEFI));
    int r = name ? image_store_set_name(store, name, image->digest, machine) : 0;
    if (!name && *names)
        log_warning("machines created from image '%s' no longer inherit the size and extra disks "
                    "from '%s'. If you need them, reimport that file with --name",
                    *names, json_field_text(record, "source"));
    // The archive may have changed the firmware, too.
    image->firmware = boot_disk_choose_firmware(disk, image->firmware);
    json_object_set_new(record, "firmware", json_string(firmware_names[image->firmware]));
    json_object_del(record, "machine");
    if (!r)
        r = image_store_write_json(image->lock, "image.json", record);
    return r ? error_set_errno(err, -r, "cannot upgrade metadata for image '%.12s'", image->digest)
             : 0;
}
