#include "devices/block/rbd_address.h"

#include <errno.h>
#include <string.h>

bool rbd_address_is(const char *path)
{
    return strncmp(path, "rbd:", 4) == 0;
}

// Copies a name of `length` bytes. Ceph allows neither '/' in it nor '@', which starts a snapshot.
static bool rbd_address_copy(char to[RBD_NAME_SIZE], const char *name, size_t length)
{
    if (length == 0 || length >= RBD_NAME_SIZE || memchr(name, '/', length) ||
        memchr(name, '@', length))
        return false;
    memcpy(to, name, length);
    to[length] = 0;
    return true;
}

int rbd_address_parse(const char *path, struct rbd_address *address, struct error *err)
{
    const char *pool = path + 4, *image = strrchr(pool, '/'), *at = strchr(pool, '@');
    size_t length = strcspn(pool, "/");
    bool good = image != NULL;
    *address = (struct rbd_address){.user = "admin"};
    if (at && at < pool + length) {
        good = good && rbd_address_copy(address->user, pool, (size_t)(at - pool));
        length -= (size_t)(at + 1 - pool);
        pool = at + 1;
    }
    good = good && rbd_address_copy(address->pool, pool, length) &&
           rbd_address_copy(address->image, image + 1, strlen(image + 1));
    if (good && image > pool + length)
        good = rbd_address_copy(address->space, pool + length + 1,
                                (size_t)(image - pool) - length - 1);
    return good ? 0
                : error_set(
                      err, EINVAL,
                      "invalid Ceph image name '%s': expected rbd:[USER@]POOL[/NAMESPACE]/IMAGE",
                      path);
}
