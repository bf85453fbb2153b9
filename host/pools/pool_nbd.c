// Pools that are directories of another host, which serves them with `ferry serve-disks`. The
// server keeps the volumes as pool_dir.c does, and lets only the current owner of each write to it
// (devices/block/disk_right.h).
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "devices/block/disk_right.h"
#include "host/pools/pools.h"

#define PREFIX       "ferry://"
#define CERTIFICATES "?tls-certificates="

enum { ANSWER_LIMIT_S = 60 };

// Parses PREFIX HOST[:PORT][?tls-certificates=/DIRECTORY].
static bool pool_nbd_parse(const char *path, struct host_port *address, const char **certificates)
{
    const char *location = path + strlen(PREFIX);
    size_t length = strcspn(location, "?");
    *certificates = DISK_RIGHT_CERTIFICATES;
    if (location[length]) {
        if (strncmp(location + length, CERTIFICATES "/", strlen(CERTIFICATES) + 1) != 0)
            return false;
        *certificates = location + length + strlen(CERTIFICATES);
    }
    if (memchr(location, '/', length) || !host_port_parse_part(location, length, true, address))
        return false;
    if (!*address->port)
        strcpy(address->port, DISK_RIGHT_PORT);
    return true;
}

static int pool_nbd_find(const char *where, char path[PATH_MAX], struct error *err)
{
    struct host_port address;
    const char *certificates;
    if (snprintf(path, PATH_MAX, PREFIX "%s", where) >= PATH_MAX ||
        !pool_nbd_parse(path, &address, &certificates))
        return error_set(err, EINVAL,
                         "'%s' is not the address of a disk server: give HOST[:PORT][" CERTIFICATES
                         "/DIRECTORY]",
                         where);
    return 0;
}

static int pool_nbd_ask(const struct pool *pool, const char *volume,
                        struct disk_right_request *request,
                        struct disk_right_connection *connection, struct error *err)
{
    struct host_port address;
    struct disk_right_server server = {.address = &address};
    if (!pool_nbd_parse(pool->path, &address, &server.certificates))
        return error_set(err, EINVAL, "'%s' is not the address of a disk server", pool->path);
    int r = disk_right_ask(connection, &server, volume, request,
                           clock_monotonic_ns() + ANSWER_LIMIT_S * NSEC_PER_SEC, err);
    return r ? error_prefix(err, "the disks of %s", address.host) : 0;
}

static int pool_nbd_create(const struct pool *pool, const char *volume, uint64_t size,
                           const struct uuid *machine, struct error *err)
{
    struct disk_right_request request = {.action = DISK_RIGHT_CREATE, .most = size};
    struct disk_right_connection connection;
    if (strlen(volume) >= DISK_RIGHT_NAME)
        return error_set(err, ENAMETOOLONG, "'%s': the name has more than %d characters", volume,
                         DISK_RIGHT_NAME - 1);
    if (machine)
        request.uuid = *machine;
    int r = pool_nbd_ask(pool, volume, &request, &connection, err);
    if (!r)
        disk_right_close(&connection);
    return r;
}

// The server does its own check before a removal, so removal->check() isn't called.
static int pool_nbd_remove_marked(const struct pool *pool, const struct pool_removal *removal,
                                  struct error *err)
{
    const char *keys = removal->keys;
    int result = 0;
    do {
        struct disk_right_request request = {.action = DISK_RIGHT_REMOVE, .uuid = removal->machine};
        struct disk_right_connection connection;
        char key[DISK_RIGHT_NAME];
        size_t length = strcspn(keys, " ");
        snprintf(key, sizeof(key), "%.*s", (int)length, keys);
        keys += length + strspn(keys + length, " ");
        int r = pool_nbd_ask(pool, key, &request, &connection, err);
        if (!r)
            disk_right_close(&connection);
        result = r ? r : result;
    } while (*keys && result != -ETIMEDOUT);
    return result;
}

static int pool_nbd_list(const struct pool *pool, const struct pool_visitor *visitor,
                         struct error *err)
{
    const uint64_t deadline = clock_monotonic_ns() + ANSWER_LIMIT_S * NSEC_PER_SEC;
    struct disk_right_request request = {.action = DISK_RIGHT_LIST};
    struct disk_right_connection connection;
    int r = pool_nbd_ask(pool, "", &request, &connection, err);
    if (r)
        return r == -EINVAL ? error_prefix(err, "upgrade `ferry serve-disks`") : r;
    while (!r && connection.text[0]) {
        char name[DISK_RIGHT_NAME], machine[UUID_TEXT_SIZE];
        struct pool_volume volume = {.name = name};
        if (sscanf(connection.text, "%36s %" SCNu64 " %63s", machine, &volume.size, name) == 3 &&
            uuid_parse(machine, &volume.machine) == 0 && pool_visitor_wants(visitor, name))
            visitor->visit(visitor->opaque, &volume);
        r = disk_right_read_answer(&connection, deadline, err);
    }
    disk_right_close(&connection);
    return r;
}

static int pool_nbd_space(const struct pool *pool, struct pool_space *out, struct error *err)
{
    struct disk_right_request request = {.action = DISK_RIGHT_SPACE};
    struct disk_right_connection connection;
    unsigned long long size, available;
    int r = pool_nbd_ask(pool, "", &request, &connection, err);
    if (r)
        return r;
    bool valid = sscanf(connection.text, "%llu %llu", &size, &available) == 2;
    disk_right_close(&connection);
    if (!valid)
        return error_set(err, EPROTO, "the disks of '%s': no valid answer", pool->path);
    *out = (struct pool_space){.size = size, .free = available};
    return 0;
}

const struct pool_type pool_type_nbd = {
    .name = "nbd",
    .syntax = "nbd:HOST",
    .find = pool_nbd_find,
    .create = pool_nbd_create,
    .remove = pool_nbd_remove_marked,
    .list = pool_nbd_list,
    .space = pool_nbd_space,
};
