#include "devices/block/rbd_image.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/retry.h"
#include "devices/block/rbd_library.h"

// Ceph reports this to a client on the blocklist.
#define BLOCKLISTED (-ESHUTDOWN)

enum {
    LOCK_TRANSFER_MS = 2000, // for the previous owner to give the lock up on its own
    PAUSE_MS = 20,
    OWNER_SIZE = 128,
    WATCHERS = 64,
    // How long a client stays on the blocklist: a year, which is longer than a process hangs and
    // then continues. An address with its nonce is not used again, so no other client is harmed.
    BLOCKLIST_SECONDS = 365 * 24 * 3600
};

static const char owner_key[] = "ferry.owner";
static const char lock_name[] = "rbd_lock"; // librbd's, on the image's header

// ---- the connection ----

static int configure(struct rbd_image *i, struct error *err)
{
    // Values for this client, whatever the cluster's file says.
    static const char *const values[][2] = {
        {"rbd_cache", "false"},
        {"rbd_blocklist_on_break_lock", "true"},
        {"client_mount_timeout", "15"}, // seconds, for connecting
    };
    const char *file = getenv("CEPH_CONF"); // librados uses it too
    int r = rbd_library.rados_conf_read_file(i->cluster, NULL);
    if (r < 0)
        return error_set(err, -r, "cannot read Ceph configuration '%s': %s",
                         file ? file : "/etc/ceph/ceph.conf", strerror(-r));
    rbd_library.rados_conf_parse_env(i->cluster, NULL);
    for (unsigned n = 0; n < sizeof(values) / sizeof(values[0]) && r == 0; n++)
        r = rbd_library.rados_conf_set(i->cluster, values[n][0], values[n][1]);
    return r < 0 ? error_set_errno(err, -r, "cannot configure the Ceph client") : 0;
}

static int rbd_image_open_pool(struct rbd_image *i, struct error *err)
{
    int r = rbd_library.rados_connect(i->cluster);
    if (r < 0)
        return error_set(err, -r, "cannot connect to Ceph as client.%s: %s", i->address.user,
                         r == -ENOENT ? "missing keyring or monitor address" : strerror(-r));
    r = rbd_library.rados_ioctx_create(i->cluster, i->address.pool, &i->pool);
    if (r < 0)
        return error_set(err, -r, "cannot open Ceph pool '%s': %s", i->address.pool, strerror(-r));
    if (i->address.space[0])
        rbd_library.rados_ioctx_set_namespace(i->pool, i->address.space);
    return 0;
}

static int rbd_image_open_image(struct rbd_image *i, struct error *err)
{
    uint64_t features = 0;
    char id[RBD_NAME_SIZE];
    int r = i->read_only
                ? rbd_library.rbd_open_read_only(i->pool, i->address.image, &i->image, NULL)
                : rbd_library.rbd_open(i->pool, i->address.image, &i->image, NULL);
    if (r < 0)
        return error_set(err, -r, "cannot open the image: %s", strerror(-r));
    r = rbd_library.rbd_get_id(i->image, id, sizeof(id));
    snprintf(i->header, sizeof(i->header), "rbd_header.%s", r == 0 ? id : "");
    if (r == 0)
        r = rbd_library.rbd_get_features(i->image, &features);
    if (r == 0 && !i->read_only && !(features & RBD_FEATURE_EXCLUSIVE_LOCK))
        return error_set(err, ENOTSUP,
                         "locking is required but is disabled for the image. To enable it, run: "
                         "rbd feature enable %s/%s exclusive-lock",
                         i->address.pool, i->address.image);
    return r < 0 ? error_set_errno(err, -r, "cannot read the image features") : 0;
}

int rbd_image_open(struct rbd_image *i, struct error *err)
{
    int r = rbd_library.rados_create(&i->cluster, i->address.user);
    if (r < 0) {
        i->cluster = NULL;
        return error_set_errno(err, -r, "cannot initialize the Ceph client");
    }
    r = configure(i, err);
    if (r == 0)
        r = rbd_image_open_pool(i, err);
    if (r == 0)
        r = rbd_image_open_image(i, err);
    if (r < 0)
        rbd_image_close(i);
    else
        snprintf(i->client, sizeof(i->client), "client.%" PRIu64,
                 rbd_library.rados_get_instance_id(i->cluster));
    return r;
}

void rbd_image_close(struct rbd_image *i)
{
    if (i->image)
        rbd_library.rbd_close(i->image);
    if (i->pool)
        rbd_library.rados_ioctx_destroy(i->pool);
    if (i->cluster)
        rbd_library.rados_shutdown(i->cluster);
    i->image = i->pool = i->cluster = NULL;
}

// ---- whose disk it is ----

struct owner {
    struct uuid uuid;
    uint64_t epoch;
    char client[32];
};

// Returns 1 if the image has an owner, 0 if it has none, or -errno with a message.
static int read_owner(struct rbd_image *i, struct owner *owner, struct error *err)
{
    char value[OWNER_SIZE] = "", uuid[UUID_TEXT_SIZE];
    size_t size = sizeof(value) - 1;
    int r = rbd_library.rbd_metadata_get(i->image, owner_key, value, &size);
    if (r == -ENOENT)
        return 0;
    if (r < 0 && r != -ERANGE)
        return error_set_errno(err, -r, "cannot read the image owner");
    if (r == 0 && sscanf(value, "%36s %" SCNu64 " %31s", uuid, &owner->epoch, owner->client) == 3 &&
        uuid_parse(uuid, &owner->uuid) == 0)
        return 1;
    return error_set(err, EPERM,
                     "cannot determine the image owner: metadata key '%s' is corrupt. Repair it "
                     "with `rbd image-meta`",
                     owner_key);
}

static int write_owner(struct rbd_image *i, const struct uuid *uuid, uint64_t epoch,
                       struct error *err)
{
    char value[OWNER_SIZE], text[UUID_TEXT_SIZE];
    snprintf(value, sizeof(value), "%s %" PRIu64 " %s", uuid_format(uuid, text), epoch, i->client);
    int r = rbd_library.rbd_metadata_set(i->image, owner_key, value);
    return r < 0 ? error_set_errno(err, -r, "cannot record the image owner") : 0;
}

static int rbd_image_check_owner(const struct owner *owner, const struct uuid *uuid, uint64_t epoch,
                                 uint64_t most, struct error *err)
{
    char text[UUID_TEXT_SIZE];
    if (!uuid_equal(&owner->uuid, uuid))
        return error_set(err, EPERM, "the image belongs to another machine (%s)",
                         uuid_format(&owner->uuid, text));
    if (owner->epoch > most)
        return error_set(err, ESTALE,
                         "the image was taken over by a newer owner (epoch %" PRIu64
                         ", local epoch %" PRIu64 ")",
                         owner->epoch, epoch);
    return 0;
}

// ---- the lock ----

struct holder {
    char client[64], cookie[128], address[128];
};

// Finds who has the lock. Returns 1, 0 if no client has it, or -errno. librbd's own answer can be
// out of date, so this asks the OSD.
static int rbd_image_find_holder(struct rbd_image *i, struct holder *holder, struct error *err)
{
    char tag[64];
    size_t tag_size = sizeof(tag), cookie_size = sizeof(holder->cookie);
    size_t client_size = sizeof(holder->client), address_size = sizeof(holder->address);
    int exclusive;
    ssize_t n = rbd_library.rados_list_lockers(
        i->pool, i->header, lock_name, &exclusive, tag, &tag_size, holder->client, &client_size,
        holder->cookie, &cookie_size, holder->address, &address_size);
    return n < 0 ? error_set_errno(err, (int)-n, "cannot query the image's lock holder") : n > 0;
}

// Whether the client still watches the image. Ceph ends the watch of a client that it has not heard
// of for 30 seconds. If it can't be known, the client counts as alive.
static bool rbd_image_is_alive(struct rbd_image *i, const struct holder *holder)
{
    rbd_image_watcher_t watchers[WATCHERS];
    size_t count = WATCHERS;
    char name[32];
    bool found = false;
    if (rbd_library.rbd_watchers_list(i->image, watchers, &count) < 0)
        return true;
    for (size_t n = 0; n < count; n++) {
        snprintf(name, sizeof(name), "client.%" PRIi64, watchers[n].id);
        found |= strcmp(name, holder->client) == 0;
    }
    rbd_library.rbd_watchers_list_cleanup(watchers, count);
    return found;
}

// Waits until the previous owner has given the lock up, because after a migration it does so
// automatically. Returns as rbd_image_find_holder().
static int await_lock_transfer(struct rbd_image *i, const struct owner *previous,
                               struct holder *holder, struct error *err)
{
    struct retry retry = retry_begin(LOCK_TRANSFER_MS, PAUSE_MS);
    int r = rbd_image_find_holder(i, holder, err);
    while (r > 0 && previous && strcmp(holder->client, previous->client) == 0 &&
           retry_pause(&retry))
        r = rbd_image_find_holder(i, holder, err);
    return r;
}

// Takes the lock from a client. The blocklist comes first: see the header. librbd's own call to
// break a lock would replace our entry with one that soon expires, and does without one where the
// image's settings say so.
static int take_from(struct rbd_image *i, const struct holder *holder, struct error *err)
{
    int r = rbd_library.rados_blocklist_add(i->cluster, (char *)holder->address, BLOCKLIST_SECONDS);
    if (r < 0)
        return error_set(err, -r,
                         "cannot add %s at %s to the Ceph blocklist: %s (client.%s needs the mon "
                         "capability 'profile rbd')",
                         holder->client, holder->address, strerror(-r), i->address.user);
    r = rbd_library.rados_break_lock(i->pool, i->header, lock_name, holder->client, holder->cookie);
    return r < 0 && r != -ENOENT
               ? error_set_errno(err, -r, "cannot break the lock held by %s", holder->client)
               : 0;
}

// Finds out from whom the lock may be taken: from `previous` (NULL for none), or from a client that
// is dead. Returns 1 with that client, 0 if no client has the lock, or -EAGAIN.
static int find_replaceable(struct rbd_image *i, const struct owner *previous,
                            struct holder *holder, struct error *err)
{
    int r = await_lock_transfer(i, previous, holder, err);
    if (r <= 0 || (previous && strcmp(holder->client, previous->client) == 0))
        return r;
    if (rbd_image_is_alive(i, holder))
        return error_set(err, EAGAIN,
                         "the image is locked by %s at %s (if that host is down, Ceph will detect "
                         "it within 30 seconds)",
                         holder->client, holder->address);
    // A client that exits properly gives the lock up before its watch.
    return rbd_image_find_holder(i, holder, err);
}

// Gets the lock. `previous` is the owner that the caller may replace, or NULL.
static int acquire(struct rbd_image *i, const struct owner *previous, struct error *err)
{
    struct holder holder;
    int r = find_replaceable(i, previous, &holder, err);
    if (r > 0)
        r = take_from(i, &holder, err);
    if (r < 0)
        return r;
    r = rbd_library.rbd_lock_acquire(i->image, RBD_LOCK_MODE_EXCLUSIVE);
    if (r == -EROFS || r == -EBUSY || r == -EAGAIN)
        return error_set(err, EAGAIN, "another client locked the image first");
    return r < 0 ? error_set_errno(err, -r, "cannot lock the image") : 0;
}

// Returns 1 if this client has the lock, 0 if not, or -errno.
static int has_lock(struct rbd_image *i)
{
    int is_owner = 0;
    int r = rbd_library.rbd_is_exclusive_lock_owner(i->image, &is_owner);
    return r < 0 ? r : is_owner;
}

int rbd_image_lock(struct rbd_image *i, struct error *err)
{
    struct owner owner;
    char text[UUID_TEXT_SIZE];
    int r = read_owner(i, &owner, err);
    if (r > 0)
        return error_set(err, EPERM,
                         "the image belongs to cluster machine %s. Start it through the cluster, "
                         "or release the image with: rbd image-meta remove %s/%s %s",
                         uuid_format(&owner.uuid, text), i->address.pool, i->address.image,
                         owner_key);
    return r < 0 ? r : acquire(i, NULL, err);
}

static int block_rbd_image_claim(struct rbd_image *i, const struct uuid *uuid, uint64_t epoch,
                                 uint64_t most, bool create, struct error *err)
{
    struct owner owner;
    int r = read_owner(i, &owner, err);
    if (r > 0)
        r = rbd_image_check_owner(&owner, uuid, epoch, most, err) < 0 ? -err->code : 1;
    if (r < 0)
        return r;
    bool has_owner = r > 0;
    r = has_lock(i);
    if (r == 0)
        r = acquire(i, has_owner ? &owner : NULL, err);
    if (r < 0)
        return err->code ? r : error_set_errno(err, -r, "cannot check the image lock");
    // Now no other client writes the record. It may have changed before.
    r = read_owner(i, &owner, err);
    if (r == 0 && !create)
        return error_set(err, EPERM,
                         "the image isn't assigned to a machine yet (missing metadata key '%s')",
                         owner_key);
    if (r > 0)
        r = rbd_image_check_owner(&owner, uuid, epoch, most, err);
    return r < 0 ? r : write_owner(i, uuid, epoch, err);
}

int rbd_image_claim(struct rbd_image *i, const struct uuid *uuid, uint64_t epoch, uint64_t most,
                    bool create, struct error *err)
{
    int r = i->image ? block_rbd_image_claim(i, uuid, epoch, most, create, err) : BLOCKLISTED;
    if (r != BLOCKLISTED)
        return r;
    // Another owner had the image in the meantime. This process can use it again by reconnecting as
    // a new client.
    *err = (struct error){0};
    rbd_image_close(i);
    r = rbd_image_open(i, err);
    return r < 0 ? r : block_rbd_image_claim(i, uuid, epoch, most, create, err);
}

void rbd_image_unlock(struct rbd_image *i)
{
    if (!i->image)
        return;
    rbd_library.rbd_flush(i->image);
    rbd_library.rbd_lock_release(i->image);
}
