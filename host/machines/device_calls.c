#include "host/machines/device_calls.h"

#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/files/confined_path.h"
#include "base/json_fields.h"
#include "devices/block/block_image.h"
#include "devices/block/rbd_address.h"
#include "devices/pci.h"
#include "host/disks/lock_helper.h"
#include "host/machines/host_path.h"
#include "host/machines/image_check.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_files.h"
#include "host/machines/run_record.h"
#include "host/machines/running_disks.h"
#include "host/machines/saved_machine.h"
#include "host/networks/network.h"
#include "vmm/config/machine_slots.h"
#include "vmm/config/nic_changes.h"
#include "vmm/disks/change_file.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/machine.h"
#include "vmm/qcow2/qcow2_chain.h"

// Returns the set of the running machine's PCI slots. Without an answer, all count as used.
static uint32_t device_list_slots(struct control_client *client)
{
    json_auto_t *answer = NULL;
    uint32_t used = 0;
    if (control_client_call(client, "device.list", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &answer,
                            &(struct error){0}) != 0)
        return UINT32_MAX;
    const json_t *devices = json_object_get(answer, "devices");
    for (size_t i = 0; i < json_array_size(devices); i++)
        used |= UINT32_C(1) << json_field_number(json_array_get(devices, i), "slot") % PCI_SLOTS;
    return used;
}

void device_choose_slots(struct control_client *client, struct machine_config *config,
                         const struct machine_config *before)
{
    machine_slots_update(config, before, device_list_slots(client));
}

// Lets the machine choose the device's slot if `slot` is in use.
static void forget_slot(struct control_client *client, json_t *object, unsigned slot)
{
    if (slot && device_list_slots(client) >> slot & 1)
        json_object_del(object, "slot");
}

// Fails if a machine writes to one of a qcow2 disk's backing files.
static int device_check_backing(const struct disk_config *disk, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    int r = qcow2_chain_open(&chain, disk, false, err);
    for (unsigned i = 1; i < chain.count && !r; i++)
        r = qcow2_chain_lock_for_reading(chain.layers[i].fd, chain.layers[i].path, err);
    return r;
}

static int device_check_disks_open(const struct machine_config *config, struct error *err)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct block_files files;
        if (config->disks[i].is_qcow2 && device_check_backing(&config->disks[i], err))
            return -err->code;
        if (disk_config_is_served(&config->disks[i]))
            continue;
        int r = machine_files_open_disk(&config->disks[i], false, &files, err);
        if (r)
            return r;
        block_files_close(&files);
    }
    return 0;
}

// The shared folders of a process that has failed to write its run record are unknown.
int device_resolve_paths(struct control_client *client, struct machine_config *added,
                         bool keeps_text, struct error *err)
{
    auto_config struct machine_config running = {0};
    json_auto_t *record = run_record_read(client);
    int r = record ? run_record_describe(record, &running, err) : 0;
    if (!r)
        r = keeps_text ? host_path_record_machine(added, &running, err)
                       : host_path_resolve_machine(added, &running, err);
    struct machine_config both = *added; // shares the strings
    memcpy(both.shares, running.shares, sizeof(both.shares));
    both.share_count = running.share_count;
    return r ? r : host_path_admit_shares(&both, err);
}

int device_create_disks(const char *runtime_dir, struct machine_config *config, struct error *err)
{
    char root[PATH_MAX];
    if (!config->disk_count)
        return 0;
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only && disk_epoch_exists(config->disks[i].path))
            return error_set(
                err, EPERM,
                "disk image '%s' belongs to a cluster machine (it has an '.epoch' file)",
                config->disks[i].path);
    int r = machine_config_check_texts(config, err) ?: saved_machine_root(runtime_dir, root, err)
                ?: inventory_admit(root, config, 0, err) ?: image_check_disks(config, err);
    image_check_sizes(config);
    int created = r ? r : machine_files_create_disks(config, UINT32_MAX, true, err);
    r = created < 0 ? 0 : device_check_disks_open(config, err);
    if (r)
        machine_files_undo_disks(config, (unsigned)created);
    return r ? r : created;
}

int device_record_disks(const char *runtime_dir, const struct machine_config *config,
                        struct error *err)
{
    char root[PATH_MAX];
    if (!config->disk_count)
        return 0;
    int r = saved_machine_root(runtime_dir, root, err);
    return r ? r : inventory_attach(root, config->name, config, err);
}

// Appends O_PATH descriptors of the disk's backing files to `fds`, by which the machine notices
// their deletion. Returns the parameter "backing_files". The caller closes the descriptors.
static json_t *device_open_backing(const struct disk_config *disk, int *fds, unsigned *count)
{
    json_t *list = json_array();
    for (unsigned layer = 0; layer < DISK_BACKING_LIMIT && disk->backing[layer]; layer++) {
        const int fd = path_open(disk->backing[layer], O_PATH | O_CLOEXEC, 0);
        if (fd < 0)
            continue; // a configuration may allow files that don't exist
        json_array_append_new(list, json_pack("{s:i}", "fd", (int)*count));
        fds[(*count)++] = fd;
    }
    return list;
}

int device_call_add_disk(struct control_client *client, const struct machine_config *config,
                         unsigned index, bool managed, struct error *err)
{
    static const char *const keys[BLOCK_FILE_ROLES] = {
        [BLOCK_IN_IMAGE] = "file", [BLOCK_IN_BASE] = "base_file", [BLOCK_IN_MAP] = "map_file"};
    const struct disk_config *disk = &config->disks[index];
    struct block_files files = {{-1, -1, -1}};
    int fds[BLOCK_FILE_ROLES + 1 + DISK_BACKING_LIMIT], epoch_fd = -1;
    unsigned count = 0;
    json_auto_t *result = NULL;
    if (managed && disk->is_qcow2)
        return disk_config_refuse_qcow2(disk->path, "a cluster", err);
    // The machine locks image files itself, because it may already hold their locks. Only a Ceph
    // image or a qcow2 file is locked here, for its helper process.
    bool lock = !managed && (rbd_address_is(disk->path) || disk->is_qcow2);
    int r = machine_files_open_disk(disk, lock, &files, err);
    if (r == 0 && managed && !disk->read_only) {
        epoch_fd = lock_helper_open(disk, files.fds[BLOCK_IN_IMAGE], true, true, err);
        r = epoch_fd < 0 ? epoch_fd : 0;
    }
    if (r) {
        block_files_close(&files);
        return r;
    }
    json_t *object = disk_config_to_json(disk);
    forget_slot(client, object, disk->slot);
    for (unsigned i = 0; i < BLOCK_FILE_ROLES; i++) {
        if (files.fds[i] < 0)
            continue;
        json_object_set_new(object, keys[i], json_pack("{s:i}", "fd", (int)count));
        fds[count++] = files.fds[i];
    }
    if (epoch_fd >= 0) {
        json_object_set_new(object, "epoch_file", json_pack("{s:i}", "fd", (int)count));
        fds[count++] = epoch_fd;
    }
    // The sandbox hides the backing files from the machine's process.
    json_t *params = json_pack("{s:o, s:I}", "disk", object, "backing_sum",
                               (json_int_t)change_stamp_sum_backing(disk));
    const unsigned first_backing = count;
    if (disk->is_qcow2)
        json_object_set_new(params, "backing_files", device_open_backing(disk, fds, &count));
    r = run_record_call(client, "device.add", params, fds, count, ACCESS_TIMEOUT_MS, &result, err);
    for (unsigned i = first_backing; i < count; i++)
        close(fds[i]);
    if (epoch_fd >= 0)
        close(epoch_fd);
    block_files_close(&files);
    return r;
}

int device_call_add_net(struct control_client *client, const struct machine_config *config,
                        unsigned index, struct error *err)
{
    const struct net_config *net = &config->nets[index];
    int fds[MACHINE_NET_QUEUES_LIMIT];
    struct net_facts facts;
    char path[LOCAL_SOCKET_PATH_LIMIT];
    if (net->kind == NET_NONE)
        return error_set(err, EINVAL, "'none' is not a valid network for a new NIC");
    int r = machine_files_check_nic(config, index, err);
    if (r == 0)
        r = machine_files_open_net(net, run_record_machine_path(client, path), true, fds, err);
    if (r < 0)
        return r;
    json_auto_t *object = net_config_to_json(net), *result = NULL;
    json_t *files = json_array();
    forget_slot(client, object, net->slot);
    for (unsigned i = 0; i < net->queues; i++)
        json_array_append_new(files, json_pack("{s:i}", "fd", (int)i));
    json_object_set_new(object, "files", files);
    // NOLINTNEXTLINE(clang-analyzer-core.CallAndMessage): `r` is never positive
    r = machine_files_attach_net(config, index, fds[0], &facts, err);
    if (facts.mtu)
        json_object_set_new(object, "mtu", json_integer(facts.mtu));
    if (r == 0)
        r = run_record_call(client, "device.add",
                            json_pack("{s:O, s:o}", "net", object, "addressing",
                                      nic_addressing_to_json(&facts.addressing)),
                            fds, net->queues, ACCESS_TIMEOUT_MS, &result, err);
    for (unsigned i = 0; i < net->queues; i++)
        close(fds[i]);
    return r;
}

int device_call_resize(struct control_client *client, const struct disk_config *disk, uint64_t size,
                       uint64_t *new_size, struct error *err)
{
    json_auto_t *result = NULL;
    json_t *params = json_pack("{s:s, s:o*}", "id", DISK_ID(disk->number), "size",
                               size ? json_integer((json_int_t)size) : NULL);
    const int r = control_client_call(client, "device.resize", params, NULL, 0, ACCESS_TIMEOUT_MS,
                                      &result, err);
    *new_size = json_field_number(result, "size_bytes");
    return r;
}

// Waits for the event that reports the device's removal. Returns 0, or -ETIMEDOUT with a message.
static int await_removal(struct control_client *client, const char *id, uint64_t timeout_ns,
                         struct error *err)
{
    uint64_t limit = clock_monotonic_ns() + timeout_ns;
    for (;;) {
        uint64_t now = clock_monotonic_ns();
        json_auto_t *event = NULL;
        int r = now >= limit
                    ? -ETIMEDOUT
                    : control_client_next_event(client, clock_poll_ms(limit - now), &event, err);
        if (r == -ETIMEDOUT)
            return error_set(err, ETIMEDOUT,
                             "the guest hasn't released '%s'. Check that the guest is responsive "
                             "and supports PCI hotplug, or pass --force to unplug the device now",
                             id);
        const char *name = json_string_value(json_object_get(event, "event"));
        const json_t *data = json_object_get(event, "data");
        const char *which = json_string_value(json_object_get(data, "id"));
        bool found = r == 0 && name && which && strcmp(name, "device-removed") == 0 &&
                     strcmp(which, id) == 0;
        if (r || found)
            return r;
    }
}

int device_call_remove(struct control_client *client, const char *id, bool force,
                       uint64_t timeout_ns, struct error *err)
{
    json_auto_t *result = NULL;
    if (!force && running_disks_check_not_deleted(client, id, err) != 0)
        return error_append(err, "To discard it, pass --force");
    int r = control_client_call(client, "events.subscribe", NULL, NULL, 0, ACCESS_TIMEOUT_MS, NULL,
                                err);
    if (r == 0)
        r = control_client_call(client, "device.remove",
                                json_pack("{s:s, s:b}", "id", id, "force", force), NULL, 0,
                                ACCESS_TIMEOUT_MS, &result, err);
    if (r == 0 && !json_is_true(json_object_get(result, "removed")))
        r = await_removal(client, id, timeout_ns, err);
    return r ? r : run_record_remove_device(client, id, err);
}

int device_call_edit(struct control_client *client, const struct machine_config *running,
                     const struct device_edit *edit, struct error *err)
{
    const struct net_config *net = machine_config_find_net_id(running, edit->id);
    json_auto_t *result = NULL;
    int r = 0;
    if (edit->limits || edit->sets_link)
        r = run_record_call(client, "device.set", device_edit_to_json(edit), NULL, 0,
                            ACCESS_TIMEOUT_MS, &result, err);
    if (r || !edit->sets_ports)
        return r;
    if (net->kind != NET_NAMED)
        return error_set(err, EINVAL, "%s isn't connected to a named network yet", edit->id);
    struct network_nic nic = machine_files_describe_nic(running, (unsigned)(net - running->nets));
    nic_rules_take_ports(&nic.rules, &edit->ports);
    r = network_set_open_ports(net->interface, &nic, err);
    return r ? r : run_record_set_ports(client, edit->id, &edit->ports, err);
}

int device_call_measure(struct control_client *client, const char *id, uint64_t *size,
                        struct error *err)
{
    json_auto_t *list = NULL;
    const int r =
        control_client_call(client, "device.list", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &list, err);
    const json_t *disk = json_list_find(json_object_get(list, "devices"), "id", id);
    *size = json_field_number(disk, "size_bytes");
    return r || disk ? r : error_set(err, ENODEV, "the running machine has no disk '%s'", id);
}
