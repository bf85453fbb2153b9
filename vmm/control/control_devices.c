#include "vmm/control/control_devices.h"

#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/control_server.h"
#include "base/json_fields.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/net/net_backend.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine_balloon.h"
#include "vmm/machine_hotplug.h"
#include "vmm/machine_resize.h"

enum { CONNECTING_LIMIT = 8 }; // each uses a thread

// An NBD disk that waits for its server. Until the thread sends `done`, it owns everything here
// except `cancelled`.
struct connecting {
    struct control_devices *owner;
    struct control_request *request;
    json_t *disk;
    struct block_files files;            // a duplicate of the control socket
    int epoch_fd;                        // for machine_add_disk()
    uint64_t backing_sum;                // for machine_changes_set_backing()
    int backing_fds[DISK_BACKING_LIMIT]; // for machine_watch_backing()
    struct machine_config one_disk;      // contains only this disk, for the thread
    pthread_t thread;
    uv_async_t done;
    atomic_bool cancelled;
    int socket; // another duplicate; on success it belongs to the backend
    struct block_backend *backend;
    int result;
    struct error err;
};

struct control_devices {
    struct control_service service;
    struct machine *machine;
    uv_loop_t *loop;
    struct connecting *connecting[CONNECTING_LIMIT]; // NULL if unused
};

// Requests have the form {"disk": {..., "file": {"fd": N}}} or {"net": {..., "files": [{"fd": N},
// ...]}}. The other fields describe the device.

static int take_files(struct control_request *request, const json_t *list, int *fds,
                      unsigned *count, struct error *err)
{
    size_t i;
    json_t *value;
    *count = 0;
    if (!json_is_array(list) || json_array_size(list) > MACHINE_NET_QUEUES_LIMIT)
        return error_set(err, EINVAL, "\"files\" must be an array of up to %d descriptors",
                         MACHINE_NET_QUEUES_LIMIT);
    json_array_foreach (list, i, value) {
        int fd = control_request_take_fd(request, value, err);
        if (fd < 0)
            return fd;
        fds[(*count)++] = fd;
    }
    return 0;
}

// ---- disks of NBD servers ----

static void *connect_main(void *opaque)
{
    struct connecting *c = opaque;
    const struct disk_config *disk = &c->one_disk.disks[0];
    const struct block_file_config file = {.cache = disk->cache,
                                           .read_only = disk->read_only,
                                           .sector_size = disk->sector_size,
                                           .reconnect_delay = disk->reconnect_delay};
    c->result = block_nbd_create(&c->backend, c->socket, disk->path, &file, &c->cancelled, &c->err);
    uv_async_send(&c->done);
    return NULL;
}

static void free_connecting(uv_handle_t *handle)
{
    struct connecting *c = handle->data;
    machine_config_free(&c->one_disk);
    json_decref(c->disk);
    free(c);
}

// Frees everything after the thread has exited, except what the machine has taken over.
static void end_connecting(struct connecting *c, bool taken)
{
    for (unsigned i = 0; i < CONNECTING_LIMIT; i++)
        if (c->owner->connecting[i] == c)
            c->owner->connecting[i] = NULL;
    if (c->result < 0)
        close(c->socket);
    else if (!taken)
        c->backend->ops->destroy(c->backend);
    if (!taken)
        block_files_close(&c->files);
    if (!taken && c->epoch_fd >= 0)
        close(c->epoch_fd);
    for (unsigned layer = 0; layer < DISK_BACKING_LIMIT && !taken; layer++)
        cleanup_close(&c->backing_fds[layer]);
    uv_close((uv_handle_t *)&c->done, free_connecting);
}

static void on_connected(uv_async_t *done)
{
    struct connecting *c = done->data;
    struct machine *machine = c->owner->machine;
    const unsigned index = machine_config(machine)->disk_count;
    char id[MACHINE_ID_SIZE];
    pthread_join(c->thread, NULL);
    int rc = c->result;
    if (rc == 0) // the machine may have changed in the meantime: check everything again
        rc = machine_add_disk(machine, c->disk, &c->files, c->backend, c->epoch_fd, id, &c->err);
    if (rc == 0) {
        machine_changes_set_backing(machine, index, c->backing_sum);
        machine_watch_backing(machine, index, c->backing_fds);
    }
    if (rc < 0)
        control_request_fail_error(c->request, &c->err);
    else
        control_request_reply(c->request, json_pack("{s:s}", "id", id));
    end_connecting(c, rc == 0);
}

// Starts a thread that connects to the disk's server. Takes ownership of `files` and `epoch_fd`
// on success.
static int begin_connecting(struct control_devices *d, struct control_request *request,
                            const json_t *params, const struct block_files *files, int epoch_fd,
                            struct error *err)
{
    json_t *disk = json_object_get(params, "disk");
    unsigned one_disk = 0;
    int rc = machine_devices_may_change(d->machine, err);
    if (rc < 0)
        return rc;
    while (one_disk < CONNECTING_LIMIT && d->connecting[one_disk])
        one_disk++;
    if (one_disk == CONNECTING_LIMIT)
        return error_set(err, EBUSY, "too many pending disk connections (maximum: %d)",
                         CONNECTING_LIMIT);
    struct connecting *c = calloc(1, sizeof(*c));
    if (!c || machine_config_init(&c->one_disk) < 0) {
        free(c);
        return error_set(err, ENOMEM, "out of memory");
    }
    c->owner = d;
    c->request = request;
    c->files = *files;
    c->epoch_fd = epoch_fd;
    c->backing_sum = json_field_number(params, "backing_sum");
    rc = machine_config_add_disk_json(&c->one_disk, disk, ORIGIN_HOST, err);
    const int fd = files->fds[disk_config_socket_role(&c->one_disk.disks[0])];
    c->socket = rc < 0 ? -1 : fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (rc == 0 && c->socket < 0)
        rc = error_set_errno(err, errno, "cannot attach disk '%s'", c->one_disk.disks[0].path);
    if (rc == 0) {
        rc = uv_async_init(d->loop, &c->done, on_connected);
        if (rc < 0)
            rc = error_set_errno(err, -rc, "cannot attach disk '%s'", c->one_disk.disks[0].path);
    }
    if (rc < 0) {
        cleanup_close(&c->socket);
        machine_config_free(&c->one_disk);
        free(c);
        return rc;
    }
    c->done.data = c;
    c->disk = json_incref(disk);
    rc = -pthread_create(&c->thread, NULL, connect_main, c);
    if (rc < 0) {
        close(c->socket);
        uv_close((uv_handle_t *)&c->done, free_connecting);
        return error_set_errno(err, -rc, "cannot start a disk thread");
    }
    const json_t *backing = json_object_get(params, "backing_files");
    for (unsigned layer = 0; layer < DISK_BACKING_LIMIT; layer++) {
        const json_t *file = json_array_get(backing, layer);
        const int taken = file ? control_request_take_fd(request, file, &(struct error){0}) : -1;
        c->backing_fds[layer] = taken < 0 ? -1 : taken;
    }
    d->connecting[one_disk] = c;
    return 0;
}

// Takes the disk's descriptors out of its description.
static int take_disk_files(struct control_request *request, json_t *disk, struct block_files *files,
                           struct error *err)
{
    static const char *const keys[BLOCK_FILE_ROLES] = {
        [BLOCK_IN_IMAGE] = "file", [BLOCK_IN_BASE] = "base_file", [BLOCK_IN_MAP] = "map_file"};
    *files = (struct block_files){{-1, -1, -1}};
    for (unsigned i = 0; i < BLOCK_FILE_ROLES; i++) {
        const json_t *value = json_object_get(disk, keys[i]);
        if (i != BLOCK_IN_IMAGE && !value)
            continue;
        int fd = control_request_take_fd(request, value, err);
        if (fd < 0) {
            block_files_close(files);
            return fd;
        }
        files->fds[i] = fd;
        json_object_del(disk, keys[i]);
    }
    return 0;
}

// Adds a disk. *comes returns true if the reply is sent later.
static int control_devices_add_disk(struct control_devices *d, struct control_request *request,
                                    const json_t *params, char id[MACHINE_ID_SIZE], bool *comes,
                                    struct error *err)
{
    json_t *disk = json_object_get(params, "disk");
    const char *path = json_string_value(json_object_get(disk, "path"));
    const json_t *epoch_file = json_object_get(disk, "epoch_file");
    struct block_files files;
    int rc = take_disk_files(request, disk, &files, err), epoch_fd = -1;
    if (rc < 0)
        return rc;
    *comes = path &&
             (block_nbd_is_address(path) || strcmp(json_field_text(disk, "format"), "qcow2") == 0);
    if (epoch_file)
        rc = epoch_fd = control_request_take_fd(request, epoch_file, err);
    json_object_del(disk, "epoch_file");
    if (rc >= 0)
        rc = *comes ? begin_connecting(d, request, params, &files, epoch_fd, err)
                    : machine_add_disk(d->machine, disk, &files, NULL, epoch_fd, id, err);
    if (rc < 0)
        block_files_close(&files);
    if (rc < 0 && epoch_fd >= 0)
        close(epoch_fd);
    return rc;
}

// ---- methods ----

static int control_devices_add_net(struct machine *machine, struct control_request *request,
                                   json_t *net, const json_t *addressing, char id[MACHINE_ID_SIZE],
                                   struct error *err)
{
    int fds[MACHINE_NET_QUEUES_LIMIT];
    unsigned count;
    int rc = take_files(request, json_object_get(net, "files"), fds, &count, err);
    json_object_del(net, "files");
    // The sandbox hides the network interface from this process, so the caller passes its MTU.
    const json_t *mtu = json_object_get(net, "mtu");
    json_int_t bytes = json_integer_value(mtu);
    if (rc == 0 && mtu && (!json_is_integer(mtu) || bytes < NET_MTU_LEAST || bytes > UINT16_MAX))
        rc = error_set(err, EINVAL, "\"mtu\" must be a number from %d to %d", NET_MTU_LEAST,
                       UINT16_MAX);
    const struct net_facts facts = {.mtu = (uint16_t)bytes,
                                    .addressing = nic_addressing_from_json(addressing)};
    json_object_del(net, "mtu");
    if (rc == 0)
        rc = machine_add_net(machine, net, fds, count, &facts, id, err);
    for (unsigned i = 0; rc < 0 && i < count; i++)
        close(fds[i]);
    return rc;
}

static struct machine *machine_of(void *opaque)
{
    return ((struct control_devices *)opaque)->machine;
}

static void device_add(void *opaque, struct control_request *request, json_t *params)
{
    struct error err = {0};
    bool comes = false;
    char id[MACHINE_ID_SIZE];
    json_t *disk = json_object_get(params, "disk"), *net = json_object_get(params, "net");
    int rc;
    if (json_is_object(disk) && !net)
        rc = control_devices_add_disk(opaque, request, params, id, &comes, &err);
    else if (json_is_object(net) && !disk)
        rc = control_devices_add_net(machine_of(opaque), request, net,
                                     json_object_get(params, "addressing"), id, &err);
    else
        rc = error_set(&err, EINVAL, "device.add requires a \"disk\" or \"net\" object");
    if (rc < 0)
        control_request_fail_error(request, &err);
    else if (!comes)
        control_request_reply(request, json_pack("{s:s}", "id", id));
}

static const char *control_devices_read_id(struct control_request *request, const json_t *params)
{
    const char *id = json_string_value(json_object_get(params, "id"));
    if (!id)
        control_request_fail(request, "invalid-params", "missing device \"id\"");
    return id;
}

static void device_remove(void *opaque, struct control_request *request, json_t *params)
{
    struct error err = {0};
    bool gone, force = json_is_true(json_object_get(params, "force"));
    const char *id = control_devices_read_id(request, params);
    if (!id)
        return;
    if (machine_remove_device(machine_of(opaque), id, force, &gone, &err) != 0)
        control_request_fail_error(request, &err);
    else
        control_request_reply(request, json_pack("{s:b}", "removed", gone));
}

static void device_resize(void *opaque, struct control_request *request, json_t *params)
{
    struct error err = {0};
    const json_t *wanted = json_object_get(params, "size");
    const char *id = control_devices_read_id(request, params);
    if (!id)
        return;
    if (wanted && (!json_is_integer(wanted) || json_integer_value(wanted) <= 0)) {
        control_request_fail(request, "invalid-params", "\"size\" must be a number of bytes");
        return;
    }
    uint64_t size = (uint64_t)json_integer_value(wanted);
    if (machine_resize_disk(machine_of(opaque), id, &size, &err) != 0)
        control_request_fail_error(request, &err);
    else
        control_request_reply(request, json_pack("{s:I}", "size_bytes", (json_int_t)size));
}

static void device_set(void *opaque, struct control_request *request, json_t *params)
{
    struct error err = {0};
    json_t *now = NULL, *link = json_object_get(params, "link");
    const json_t *limits = json_object_get(params, "limits");
    const char *id = control_devices_read_id(request, params), *text = json_string_value(link);
    bool up = text && strcmp(text, "up") == 0;
    if (!id)
        return;
    if (link && !up && (!text || strcmp(text, "down") != 0)) {
        control_request_fail(request, "invalid-params", "\"link\" must be up or down");
        return;
    }
    int rc = limits || !link ? machine_set_limits(machine_of(opaque), id, limits, &now, &err) : 0;
    if (rc == 0 && link)
        rc = machine_set_link(machine_of(opaque), id, up, &err);
    if (rc < 0) {
        json_decref(now);
        control_request_fail_error(request, &err);
        return;
    }
    json_t *reply = json_pack("{s:s}", "id", id);
    if (now)
        json_object_set_new(reply, "limits", now);
    if (link)
        json_object_set(reply, "link", link);
    control_request_reply(request, reply);
}

static void device_ping(void *opaque, struct control_request *request, json_t *params)
{
    struct error err = {0};
    uint64_t answers;
    const char *id = control_devices_read_id(request, params);
    if (!id)
        return;
    if (machine_ping_disk(machine_of(opaque), id, &answers, &err) != 0)
        control_request_fail_error(request, &err);
    else
        control_request_reply(request, json_pack("{s:I}", "answers", (json_int_t)answers));
}

static void device_list(void *opaque, struct control_request *request, json_t *params)
{
    struct machine *machine = machine_of(opaque);
    json_t *size = machine_config(machine)->boot_size.cpus ? machine_size_status(machine) : NULL;
    json_t *balloon = machine_has_balloon(machine) ? machine_balloon_status(machine) : NULL;
    control_request_reply(request,
                          json_pack("{s:o, s:o*, s:o*}", "devices", machine_list_devices(machine),
                                    "size", size, "balloon", balloon));
}

static const struct control_method methods[] = {
    {"device.add", device_add},
    {"device.remove", device_remove},
    {"device.resize", device_resize},
    {"device.set", device_set},
    {"device.list", device_list},
    {"device.ping", device_ping},
    {NULL, NULL},
};

static const char *const features[] = {"devices", "disk-identity", NULL};

int control_devices_create(struct control_devices **out, uv_loop_t *loop, struct control *control,
                           struct machine *machine, struct error *err)
{
    struct control_devices *d = calloc(1, sizeof(*d));
    if (!d)
        return error_set(err, ENOMEM, "control socket: out of memory");
    d->machine = machine;
    d->loop = loop;
    d->service = (struct control_service){.methods = methods, .features = features, .opaque = d};
    control_add_service(control, &d->service);
    *out = d;
    return 0;
}

void control_devices_destroy(struct control_devices *d)
{
    if (!d)
        return;
    for (unsigned i = 0; i < CONNECTING_LIMIT; i++) {
        struct connecting *c = d->connecting[i];
        if (!c)
            continue;
        atomic_store(&c->cancelled, true);
        pthread_join(c->thread, NULL);
        control_request_fail(c->request, "failed", "the machine stopped");
        end_connecting(c, false);
    }
    free(d);
}
