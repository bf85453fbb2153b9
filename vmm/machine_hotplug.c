#include "vmm/machine_hotplug.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/retry.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "devices/block/block_image.h"
#include "devices/block/block_map.h"
#include "devices/block/block_nbd.h"
#include "devices/block/overlay_mark.h"
#include "devices/net/net_mac.h"
#include "devices/virtio/virtio_blk.h"
#include "devices/virtio/virtio_fs.h"
#include "devices/virtio/virtio_net.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/machine_slots.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"
#include "vmm/machine_resize.h"

static void hotplug_tell(struct machine *m, const char *event, const char *id)
{
    log_info("%s: %s", event, id);
    if (m->listener.device_event)
        m->listener.device_event(m->listener.opaque, event, id, NULL);
}

int machine_may_change(const struct machine *m, struct error *err)
{
    if (machine_is_held(m))
        return error_set(err, EBUSY, "a migration or snapshot is in progress");
    if (machine_is_in_doubt(m))
        return error_set(err, EBUSY, "the machine may be running on the migration destination");
    if (m->state != MACHINE_RUNNING && m->state != MACHINE_PAUSED)
        return error_set(err, EBUSY, "the machine is %s", machine_state_name(m->state));
    return 0;
}

int machine_devices_may_change(const struct machine *m, struct error *err)
{
    return machine_may_change(m, err) ? error_prefix(err, "cannot change devices") : 0;
}

// Returns the index of the disk or network with this ID, or -1 if there is none.
static int hotplug_find_disk(const struct machine *m, const char *id)
{
    const struct disk_config *disk = machine_config_find_disk_id(&m->config, id);
    return disk ? (int)(disk - m->config.disks) : -1;
}

static int find_net(const struct machine *m, const char *id)
{
    const struct net_config *net = machine_config_find_net_id(&m->config, id);
    return net ? (int)(net - m->config.nets) : -1;
}

// Finds a device that can be added and removed at run time. Returns NULL with a message if there is
// none.
static struct device *find_removable(struct machine *m, const char *id, struct error *err)
{
    struct device *d = machine_devices_find(m, id);
    if (!d)
        error_set(err, ENODEV, "device '%s' not found. Use `ferry info` to list devices", id);
    else if (hotplug_find_disk(m, id) < 0 && find_net(m, id) < 0)
        error_set(err, ENOTSUP,
                  "device '%s' isn't hot-pluggable: only disks and NICs can be added or removed",
                  id);
    else
        return d;
    return NULL;
}

// ---- adding ----

static int finish_add(struct machine *m, const char *id, struct error *err)
{
    struct device *d = machine_devices_find(m, id);
    // With firmware, the guest places all BARs. pci_bus_assign() would move those that are in use.
    int rc = m->config.firmware ? 0 : pci_bus_assign(&m->pci, err);
    if (rc < 0) {
        machine_devices_remove(m, d);
        return rc;
    }
    pci_hotplug_insert(m->hotplug, virtio_device_slot(d));
    hotplug_tell(m, "device-added", id);
    return 0;
}

// Claims a locked disk for the epoch of a managed machine. Nothing has used it here before, so its
// epoch file may be new.
static int claim_disk(struct machine *m, unsigned index, int epoch_fd, struct error *err)
{
    if (epoch_fd < 0)
        return 0;
    if (!machine_lease_holds(m))
        return error_set(err, ETIMEDOUT, "the machine lost its lease");
    uint64_t epoch = machine_lease_epoch(m);
    return disk_epoch_claim(epoch_fd, m->config.disks[index].path, &m->config.uuid, epoch, epoch,
                            true, err);
}

// Creates the device of the disk at `index`, which the configuration already has.
static int add_disk_device(struct machine *m, unsigned index, const struct block_files *files,
                           struct block_backend *connected, int epoch_fd, const char *id,
                           struct error *err)
{
    const struct disk_config *disk = &m->config.disks[index];
    struct block_files *own = &m->files.disks[index];
    if ((disk->base != NULL) != (files->fds[BLOCK_IN_BASE] >= 0 && files->fds[BLOCK_IN_MAP] >= 0))
        return error_set(
            err, EINVAL,
            "disk '%s': \"base\", \"base_file\" and \"map_file\" must be used together",
            disk->path);
    int rc = disk_config_is_served(disk)
                 ? 0
                 : block_image_lock(files->fds[BLOCK_IN_IMAGE], disk->path, disk->read_only, err);
    if (rc == 0)
        rc = claim_disk(m, index, epoch_fd, err);
    if (rc < 0)
        return rc;
    rc = block_files_duplicate(files, own);
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot access disk '%s'", disk->path);
    rc = machine_devices_add_disk(m, index, connected, err);
    if (rc == 0)
        rc = finish_add(m, id, err);
    block_files_close(own); // what the backend hasn't taken
    return rc;
}

int machine_add_disk(struct machine *m, json_t *disk, struct block_files *files,
                     struct block_backend *connected, int epoch_fd, char id[MACHINE_ID_SIZE],
                     struct error *err)
{
    unsigned index = m->config.disk_count;
    int rc = machine_devices_may_change(m, err);
    if (rc == 0)
        rc = machine_config_add_disk_json(&m->config, disk, ORIGIN_HOST, err);
    if (rc < 0)
        return rc;
    struct disk_config *added = &m->config.disks[index];
    added->size = 0; // whoever opened the image has seen to that
    // Without the epoch file, the second barrier against two writers would be missing.
    if (machine_is_managed(m) && !added->read_only && epoch_fd < 0) {
        machine_config_remove_disk(&m->config, index);
        return error_set(
            err, EPERM,
            "this machine is managed by a cluster. To add a writable disk, use `ferry vm set`");
    }
    snprintf(id, MACHINE_ID_SIZE, "disk%u", added->number);
    if (!added->slot)
        machine_slots_assign(&m->config);
    rc = machine_config_check(&m->config, err);
    if (rc == 0)
        rc = machine_config_refuse_equal_serials(&m->config, index, err);
    if (rc == 0)
        rc = add_disk_device(m, index, files, connected, epoch_fd, id, err);
    if (rc < 0) {
        machine_config_remove_disk(&m->config, index);
        return rc;
    }
    m->files.epoch_fds[index] = epoch_fd;
    block_files_close(files);
    return 0;
}

static int add_net_files(struct machine *m, unsigned index, const int *fds, unsigned fd_count,
                         struct error *err)
{
    const struct net_config *net = &m->config.nets[index];
    if (fd_count != net->queues)
        return error_set(err, EINVAL, "expected %u file descriptors (one per queue pair), got %u",
                         net->queues, fd_count);
    for (unsigned i = 0; i < fd_count; i++) {
        m->files.net_fds[index][i] = dup(fds[i]);
        if (m->files.net_fds[index][i] < 0)
            return error_set_errno(err, errno, "cannot set up net%u", net->number);
    }
    return 0;
}

int machine_add_net(struct machine *m, json_t *net, const int *fds, unsigned fd_count,
                    const struct net_facts *facts, char id[MACHINE_ID_SIZE], struct error *err)
{
    int rc = machine_devices_may_change(m, err);
    if (rc < 0)
        return rc;
    if (m->config.net_count == 1 && m->config.nets[0].kind == NET_NONE)
        machine_config_remove_net(&m->config, 0);
    unsigned index = m->config.net_count;
    rc = machine_config_add_net_json(&m->config, net, ORIGIN_HOST, err);
    if (rc < 0)
        return rc;
    snprintf(id, MACHINE_ID_SIZE, "net%u", m->config.nets[index].number);
    if (!m->config.nets[index].slot)
        machine_slots_assign(&m->config);
    if (m->config.nets[index].kind == NET_NONE)
        rc = error_set(err, EINVAL, "'none' is not a valid network for a new NIC");
    else
        rc = machine_config_check(&m->config, err);
    if (rc == 0)
        rc = add_net_files(m, index, fds, fd_count, err);
    m->files.net_facts[index] = *facts;
    if (rc == 0)
        rc = machine_devices_add_net(m, index, err);
    if (rc == 0)
        rc = finish_add(m, id, err);
    for (unsigned i = 0; i < MACHINE_NET_QUEUES_LIMIT; i++)
        descriptor_close(&m->files.net_fds[index][i]);
    if (rc < 0) {
        machine_config_remove_net(&m->config, index);
        return rc;
    }
    for (unsigned i = 0; i < fd_count; i++)
        close(fds[i]);
    return 0;
}

// ---- removing ----

// Removes a disk's descriptor. The descriptors after it move up by one.
static void forget_descriptor(int fds[MACHINE_DISKS_LIMIT], unsigned disk)
{
    memmove(&fds[disk], &fds[disk + 1], (MACHINE_DISKS_LIMIT - 1 - disk) * sizeof(fds[0]));
    fds[MACHINE_DISKS_LIMIT - 1] = -1;
}

// Removes a device. The vCPUs are parked.
static void remove_device(struct machine *m, struct device *d)
{
    char id[MACHINE_ID_SIZE];
    snprintf(id, sizeof(id), "%s", d->id);
    int disk = hotplug_find_disk(m, id), net = find_net(m, id);
    pci_hotplug_forget(m->hotplug, virtio_device_slot(d));
    machine_devices_remove(m, d);
    if (disk >= 0) {
        machine_disk_close(m, (unsigned)disk);
        machine_changes_remove(m, (unsigned)disk);
        cleanup_close(&m->files.epoch_fds[disk]);
        machine_config_remove_disk(&m->config, (unsigned)disk);
        forget_descriptor(m->lock_fds, (unsigned)disk);
        forget_descriptor(m->map_fds, (unsigned)disk);
        forget_descriptor(m->base_fds, (unsigned)disk);
        forget_descriptor(m->files.epoch_fds, (unsigned)disk);
        for (unsigned layer = 0; layer < DISK_BACKING_LIMIT; layer++) {
            cleanup_close(&m->files.backing_fds[layer][disk]);
            forget_descriptor(m->files.backing_fds[layer], (unsigned)disk);
        }
        memmove(&m->disks[disk], &m->disks[disk + 1],
                (size_t)(MACHINE_DISKS_LIMIT - 1 - disk) * sizeof(m->disks[0]));
        m->disks[MACHINE_DISKS_LIMIT - 1] = NULL;
        memmove(&m->claimed_epochs[disk], &m->claimed_epochs[disk + 1],
                (size_t)(MACHINE_DISKS_LIMIT - 1 - disk) * sizeof(m->claimed_epochs[0]));
        m->claimed_epochs[MACHINE_DISKS_LIMIT - 1] = 0;
    } else if (net >= 0) {
        machine_config_remove_net(&m->config, (unsigned)net);
    }
    hotplug_tell(m, "device-removed", id);
}

void machine_hotplug_serve(struct machine *m)
{
    struct error ignored = {0};
    if (!m->hotplug || m->state == MACHINE_STOPPED)
        return;
    bool running = m->state == MACHINE_RUNNING, closed = atomic_exchange(&m->eject_waits, false);
    // During a migration or snapshot, the eject request stays pending. It cannot be refused,
    // because there is no way to report a failed eject to a guest.
    // In a cluster, the record says which devices a machine has, and backups rely on that.
    uint32_t slots =
        machine_is_held(m) ? 0 : pci_hotplug_take_ejected(m->hotplug, machine_is_managed(m));
    if (slots && running)
        vcpus_park(&m->vcpus);
    for (struct device *d = m->devices, *next; slots && d; d = next) {
        next = d->next;
        if (virtio_device_is(d) && (slots >> virtio_device_slot(d) & 1) &&
            find_removable(m, d->id, &ignored))
            remove_device(m, d);
    }
    if (closed || (slots && running))
        machine_unpark_vcpus(m);
    machine_resize_serve(m);
}

int machine_remove_device(struct machine *m, const char *id, bool force, bool *gone,
                          struct error *err)
{
    *gone = false;
    int rc = machine_devices_may_change(m, err);
    if (rc < 0)
        return rc;
    struct device *d = find_removable(m, id, err);
    if (!d)
        return -err->code;
    if (!force) {
        pci_hotplug_request_removal(m->hotplug, virtio_device_slot(d));
        return 0;
    }
    unsigned slot = virtio_device_slot(d);
    if (m->state == MACHINE_RUNNING)
        vcpus_park(&m->vcpus);
    remove_device(m, d);
    pci_hotplug_insert(m->hotplug, slot); // the guest scans the slot and finds it empty
    machine_unpark_vcpus(m);
    *gone = true;
    return 0;
}

// ---- resizing ----

// The guest must never see a size that a power failure takes back. A synchronous write to the new
// end makes the size durable. fdatasync() would also wait for all that the guest has written, so it
// only serves where that write is impossible. Returns 0 or -errno.
static int hotplug_grow_file(int fd, uint64_t from, uint64_t to)
{
    _Alignas(4096) uint8_t zeros[4096] = {0}; // aligned for O_DIRECT
    const struct iovec end = {zeros, to - from < sizeof(zeros) ? to - from : sizeof(zeros)};
    const off_t offset = (off_t)(to - end.iov_len);
    if (ftruncate(fd, (off_t)to) < 0)
        return -errno;
    const ssize_t written = pwritev2(fd, &end, 1, offset, RWF_DSYNC);
    if (written < 0 && errno == EIO) // the kernel reports a failed sync only once
        return -EIO;
    if (written <= 0 || (size_t)written < end.iov_len)
        return fdatasync(fd) < 0 ? -errno : 0;
    return 0;
}

int machine_ping_disk(struct machine *m, const char *id, uint64_t *answers, struct error *err)
{
    const int index = hotplug_find_disk(m, id);
    if (index < 0 || !m->disks[index] || !block_nbd_is_address(m->config.disks[index].path))
        return error_set(err, ENODEV, "NBD disk '%s' not found", id);
    *answers = block_nbd_ping(m->disks[index]);
    return 0;
}

void machine_watch_backing(struct machine *m, unsigned index, const int fds[DISK_BACKING_LIMIT])
{
    for (unsigned layer = 0; layer < DISK_BACKING_LIMIT; layer++)
        m->files.backing_fds[layer][index] = fds[layer];
}

int machine_check_disk_growth(const struct disk_config *disk, bool is_file, uint64_t current,
                              uint64_t size, struct error *err)
{
    const unsigned sector = disk->sector_size ? disk->sector_size : 512;
    char text[32];
    if (!is_file || disk->read_only)
        return error_set(
            err, ENOTSUP,
            "disk '%s' is %s. Grow it outside ferry, then use size=auto if the machine is running",
            disk->path, disk->read_only ? "read-only" : "not a regular file");
    if (size < current)
        return error_set(err, EINVAL, "cannot shrink '%s' (current size: %s)", disk->path,
                         units_format_size(current, text, sizeof(text)));
    if (size != current && size % sector)
        return error_set(err, EINVAL, "the disk size must be a multiple of %u bytes", sector);
    return 0;
}

int machine_resize_disk(struct machine *m, const char *id, uint64_t *size, struct error *err)
{
    struct stat st;
    int rc = machine_devices_may_change(m, err);
    if (rc < 0)
        return rc;
    int index = hotplug_find_disk(m, id);
    if (index < 0)
        return error_set(err, ENODEV, "disk '%s' not found", id);
    const struct disk_config *disk = &m->config.disks[index];
    int fd = m->lock_fds[index];
    if (fstat(fd, &st) < 0)
        return error_set_errno(err, errno, "cannot access disk '%s'", disk->path);
    if (disk->is_qcow2)
        st.st_size = (off_t)m->disks[index]->size;
    struct block_map_header map = {0};
    if (m->map_fds[index] >= 0 && block_map_read_header(m->map_fds[index], disk->path, &map, err))
        return -err->code;
    if (map.has_mark) {
        st.st_size = (off_t)overlay_disk_size((uint64_t)st.st_size);
        // If another program has grown the image, its mark is no longer at the end.
        if (!*size && !disk->read_only)
            *size = (uint64_t)st.st_size;
    }
    if (*size) {
        // A new mark would hide the fact that data is missing.
        if ((uint64_t)st.st_size < m->disks[index]->size && map.has_mark)
            return error_set(err, ESTALE, "overlay '%s' was truncated by another program",
                             disk->path);
        rc = machine_check_disk_growth(disk, S_ISREG(st.st_mode), (uint64_t)st.st_size, *size, err);
        if (!rc)
            rc = block_map_check_size(&map, disk->path, *size, err);
        if (rc)
            return rc;
        if (disk->is_qcow2)
            rc = block_nbd_command(m->disks[index], BLOCK_NBD_GROW, *size, err);
        else if (map.has_mark)
            rc = overlay_mark_write(fd, *size, &map.id);
        else
            rc = hotplug_grow_file(fd, (uint64_t)st.st_size, *size);
        if (rc < 0)
            return disk->is_qcow2 ? rc
                                  : error_set_errno(err, -rc, "cannot grow disk '%s'", disk->path);
    }
    machine_changes_void(m, (unsigned)index, CHANGES_RESIZED);
    rc = virtio_blk_refresh_size(machine_devices_find(m, id), err);
    if (rc < 0)
        return rc;
    *size = virtio_blk_size(machine_devices_find(m, id));
    hotplug_tell(m, "device-resized", id);
    return 0;
}

json_t *machine_disk_sizes(const struct machine *m)
{
    uint64_t sizes[MACHINE_DISKS_LIMIT] = {0};
    json_t *list = json_array();
    for (const struct device *d = m->devices; d; d = d->next) {
        int disk = virtio_device_is(d) ? hotplug_find_disk(m, d->id) : -1;
        if (disk >= 0 && !m->config.disks[disk].read_only)
            sizes[disk] = virtio_blk_size(d);
    }
    for (unsigned i = 0; i < m->config.disk_count; i++)
        json_array_append_new(list, json_integer((json_int_t)sizes[i]));
    return list;
}

// ---- limits ----

int machine_set_limits(struct machine *m, const char *id, const json_t *limits, json_t **now,
                       struct error *err)
{
    int rc = machine_devices_may_change(m, err);
    if (rc < 0)
        return rc;
    int disk = hotplug_find_disk(m, id), net = find_net(m, id);
    if (disk < 0 && net < 0)
        return error_set(err, ENODEV, "disk or NIC '%s' not found", id);
    struct rate_limits *have =
        disk >= 0 ? &m->config.disks[disk].limits : &m->config.nets[net].limits;
    struct rate_limits wanted = *have;
    struct device *d = machine_devices_find(m, id);
    rc = machine_limits_from_json(&wanted, limits, err);
    if (rc < 0)
        return rc;
    rc = disk >= 0 ? virtio_blk_set_limits(d, &wanted) : virtio_net_set_limits(d, &wanted);
    if (rc < 0)
        return error_set_errno(err, -rc, "cannot set limits on '%s'", id);
    *have = wanted;
    *now = machine_limits_to_json(have);
    hotplug_tell(m, "device-changed", id);
    return 0;
}

int machine_set_link(struct machine *m, const char *id, bool up, struct error *err)
{
    int rc = machine_devices_may_change(m, err);
    if (rc < 0)
        return rc;
    if (find_net(m, id) < 0)
        return error_set(err, ENODEV, "NIC '%s' not found", id);
    struct device *d = machine_devices_find(m, id);
    const bool was_up = virtio_net_link_is_up(d);
    virtio_net_set_link(d, up); // a link that is down for a renewal then stays down
    m->config.nets[find_net(m, id)].link_down = !up;
    if (was_up != up)
        hotplug_tell(m, "device-changed", id);
    return 0;
}

// ---- connections ----

static bool is_share(const struct device *d)
{
    return strncmp(d->id, "share", 5) == 0;
}

static struct connection_state *find_connection(struct machine *m, struct device *d)
{
    if (is_share(d))
        return virtio_fs_connection(d);
    int disk = hotplug_find_disk(m, d->id);
    if (disk >= 0)
        return m->disks[disk]->connection;
    return find_net(m, d->id) >= 0 ? virtio_net_connection(d) : NULL;
}

void machine_connection_changed(void *opaque)
{
    struct machine *m = opaque;
    atomic_store(&m->connections_changed, true);
    machine_wake(m);
}

void machine_report_connections(struct machine *m)
{
    bool connected;
    char reason[CONNECTION_REASON];
    for (struct device *d = m->devices; d; d = d->next) {
        struct connection_state *state = find_connection(m, d);
        if (!state || !connection_state_take(state, &connected, reason))
            continue;
        // A new relay can't reach the guest before it has seen the guest's MAC address, and a
        // restored guest has no reason to send anything. But a switch behind a socket must not hear
        // from the target of a migration while the guest still runs on the source.
        const int net = connected ? find_net(m, d->id) : -1;
        if (net >= 0 && (m->config.nets[net].kind == NET_USER || m->state == MACHINE_RUNNING))
            virtio_net_announce_for_guest(d);
        if (!m->listener.device_event)
            continue;
        m->listener.device_event(m->listener.opaque,
                                 connected ? "device-connected" : "device-disconnected", d->id,
                                 connected ? NULL : reason);
    }
}

void machine_add_connection(struct machine *m, struct device *device, json_t *object)
{
    struct connection_state *state = find_connection(m, device);
    bool connected;
    char reason[CONNECTION_REASON];
    if (!state || !connection_state_get(state, &connected, reason))
        return;
    json_object_set_new(object, "connected", json_boolean(connected));
    if (!connected)
        json_object_set_new(object, "reason", json_string(reason));
}

// ---- queries ----

json_t *machine_list_devices(struct machine *m)
{
    json_t *array = json_array();
    for (struct device *d = m->devices; d; d = d->next) {
        if (!virtio_device_is(d))
            continue;
        int disk = hotplug_find_disk(m, d->id), net = find_net(m, d->id);
        json_t *object = json_object();
        json_object_set_new(object, "id", json_string(d->id));
        json_object_set_new(object, "kind", json_string(d->ops->kind));
        json_object_set_new(object, "slot", json_integer(virtio_device_slot(d)));
        json_object_set_new(object, "removable", json_boolean(disk >= 0 || net >= 0));
        if (m->hotplug && pci_hotplug_unanswered(m->hotplug) >> virtio_device_slot(d) & 1)
            json_object_set_new(object, "removing", json_true());
        if (disk >= 0) {
            json_object_set_new(object, "disk", disk_config_to_json(&m->config.disks[disk]));
            json_object_set_new(object, "size_bytes", json_integer((json_int_t)virtio_blk_size(d)));
        }
        if (net >= 0) {
            uint8_t mac[6];
            char text[NET_MAC_TEXT_SIZE];
            machine_config_net_mac(&m->config, (unsigned)net, mac);
            json_object_set_new(object, "mac", json_string(net_mac_format(mac, text)));
            json_object_set_new(object, "net", net_config_to_json(&m->config.nets[net]));
            json_object_set_new(object, "link",
                                json_string(virtio_net_link_is_up(d) ? "up" : "down"));
            json_object_set_new(object, "needs_tap", json_boolean(virtio_net_needs_tap(d)));
        }
        machine_add_connection(m, d, object);
        json_array_append_new(array, object);
    }
    return array;
}

json_t *machine_list_lost(struct machine *m)
{
    bool connected;
    char reason[CONNECTION_REASON];
    json_t *ids = json_array();
    for (struct device *d = m->devices; d; d = d->next) {
        struct connection_state *state = find_net(m, d->id) < 0 ? find_connection(m, d) : NULL;
        if (state && connection_state_get(state, &connected, reason) && !connected)
            json_array_append_new(ids, json_string(d->id));
    }
    return ids;
}

#define DISK_PATIENCE_NS (10 * NSEC_PER_SEC)

// Returns for how long the device's storage has made no progress.
static uint64_t device_stalled_ns(const struct machine *m, const struct device *d)
{
    // Requests that ferry held back during a pause weren't waiting for the storage.
    const uint64_t stalled = virtio_device_stalled_since(d), since = MAX(stalled, m->resumed_ns);
    const uint64_t now = clock_monotonic_ns();
    return m->state == MACHINE_RUNNING && since < now ? now - since : 0;
}

static int machine_refuse_stall(struct machine *m, uint64_t patience_ns, struct error *err)
{
    // A halt only waits a limited time for a disk that has a server.
    for (struct device *d = m->devices; d; d = d->next)
        if (device_stalled_ns(m, d) >= patience_ns && !find_connection(m, d))
            return error_set(err, EBUSY,
                             "the storage for %s isn't responding. Try again once it recovers",
                             d->id);
    return 0;
}

int machine_check_storage(struct machine *m, struct error *err)
{
    return machine_refuse_stall(m, 3 * DISK_PATIENCE_NS, err);
}

int machine_await_storage(struct machine *m, struct error *err)
{
    for (struct device *d = m->devices; d; d = d->next) {
        const uint64_t since = virtio_device_stalled_since(d);
        struct retry retry = retry_begin(RETRY_FOREVER, 1);
        // If a request is this recent, polling would only delay the halt.
        if (device_stalled_ns(m, d) < 100 * NSEC_PER_MSEC || find_connection(m, d))
            continue;
        while (virtio_device_stalled_since(d) == since &&
               device_stalled_ns(m, d) < DISK_PATIENCE_NS)
            retry_pause(&retry);
    }
    return machine_refuse_stall(m, DISK_PATIENCE_NS, err);
}

void machine_set_dumping(struct machine *m, bool is_dumping)
{
    if (m->is_dumping && !is_dumping)
        machine_wake(m);
    m->is_dumping = is_dumping;
}

void machine_describe_disk_problems(struct machine *m, char *text, size_t size)
{
    text[0] = 0;
    for (struct device *d = m->devices; d; d = d->next) {
        if (strcmp(d->ops->kind, "virtio-blk") != 0)
            continue;
        const int error = virtio_blk_lasting_error(d, clock_monotonic_ns(), DISK_PATIENCE_NS);
        if (error)
            text_list_add(text, size, "; ", "%s is failing: %s", d->id, strerror(error));
        else if (device_stalled_ns(m, d) >= DISK_PATIENCE_NS)
            text_list_add(text, size, "; ", "%s is hanging: its storage is not responding", d->id);
    }
}

json_t *machine_describe(struct machine *m)
{
    json_t *config_json = machine_config_to_json(&m->config);
    for (struct device *d = m->devices; d; d = d->next)
        if (is_share(d))
            machine_add_connection(
                m, d,
                machine_config_share_in(config_json, (unsigned)atoi(d->id + strlen("share"))));
    return config_json;
}
