#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/text/hex.h"
#include "host/images/store_internal.h"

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

// Reads which image has a name. Returns false if none has it.
bool image_store_read_name(const struct image_store *store, const char *name, char *digest)
{
    char path[IMAGE_NAME_SIZE + 8], target[PATH_MAX];
    snprintf(path, sizeof(path), "names/%s", name);
    ssize_t n = readlinkat(store->fd, path, target, sizeof(target) - 1);
    if (n <= 0)
        return false;
    target[n] = 0;
    const char *last = strrchr(target, '/');
    if (!last || !image_digest_is_valid(last + 1))
        return false;
    memcpy(digest, last + 1, IMAGE_DIGEST_SIZE);
    return true;
}

// Replaces the name in one step: it always belongs to an image.
int image_store_set_name(const struct image_store *store, const char *name, const char *digest)
{
    char path[IMAGE_NAME_SIZE + 8], target[IMAGE_DIGEST_SIZE + 16];
    snprintf(path, sizeof(path), "names/%s", name);
    snprintf(target, sizeof(target), "../images/%s", digest);
    unlinkat(store->fd, "names/.new", 0);
    if (symlinkat(target, store->fd, "names/.new") != 0 ||
        renameat(store->fd, "names/.new", store->fd, path) != 0)
        return -errno;
    return 0;
}

struct name_search {
    const struct image_store *store;
    const char *digest;
    char *name; // NULL: remove all names of the image
};

static int store_names_check_name(const char *entry, void *opaque)
{
    struct name_search *search = opaque;
    char digest[IMAGE_DIGEST_SIZE], path[NAME_MAX + 8];
    if (!image_name_is_valid(entry) || !image_store_read_name(search->store, entry, digest) ||
        strcmp(digest, search->digest) != 0)
        return 0;
    if (search->name) {
        snprintf(search->name, IMAGE_NAME_SIZE, "%s", entry);
        return 1;
    }
    snprintf(path, sizeof(path), "names/%s", entry);
    unlinkat(search->store->fd, path, 0);
    return 0;
}

void image_store_find_name(const struct image_store *store, const char *digest, char *name)
{
    struct name_search search = {store, digest, name};
    *name = 0;
    image_store_each(store->fd, "names", store_names_check_name, &search);
}

void image_store_remove_names(const struct image_store *store, const char *digest)
{
    struct name_search search = {store, digest, NULL};
    image_store_each(store->fd, "names", store_names_check_name, &search);
}
