#include "vmm/config/guest_hardware.h"

#include <errno.h>
#include <string.h>

#include "base/json_fields.h"
#include "devices/net/net_mac.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_slots.h"

// The allow lists of devices. That of the settings is CONFIG_GUEST_SETTINGS.
static const char *const guest_disk_members[] = {"id",          "slot",   "read_only",
                                                 "sector_size", "serial", NULL};
static const char *const guest_nic_members[] = {"id", "slot", "mac", "queues", "link", NULL};

// The values are checked by the code that checks a user's configuration. For that, they go into a
// trial configuration, in which placeholders stand for the host's part.

static int guest_hardware_try_disk(struct machine_config *trial, const json_t *disk,
                                   struct error *err)
{
    json_auto_t *picked = config_pick_keys(disk, guest_disk_members);
    json_object_set_new(picked, "path", json_sprintf("%u", trial->disk_count));
    return machine_config_add_disk_json(trial, picked, ORIGIN_HOST, err);
}

static int guest_hardware_try_nic(struct machine_config *trial, const json_t *nic,
                                  struct error *err)
{
    const char *kind = json_field_text(nic, "kind");
    bool has_offloads =
        strcmp(kind, "tap") == 0 || strcmp(kind, "named") == 0 || strcmp(kind, "macvtap") == 0;
    if (strcmp(kind, "none") == 0)
        return machine_config_add_net(trial, "none", err);
    json_auto_t *picked = config_pick_keys(nic, guest_nic_members);
    json_object_set_new(picked, "kind", json_string(has_offloads ? "tap" : "user"));
    if (has_offloads)
        json_object_set_new(picked, "interface", json_sprintf("%u", trial->net_count));
    return machine_config_add_net_json(trial, picked, ORIGIN_HOST, err);
}

static int
guest_hardware_try_list(struct machine_config *trial, const json_t *config_json, const char *key,
                        int (*try_device)(struct machine_config *, const json_t *, struct error *),
                        struct error *err)
{
    const json_t *list = json_object_get(config_json, key), *device;
    size_t i;
    if (list && !json_is_array(list))
        return error_set(err, EINVAL, "%s: must be an array", key);
    json_array_foreach (list, i, device) {
        if (json_is_object(device) ? try_device(trial, device, err)
                                   : error_set(err, EINVAL, "must be an object"))
            return error_prefix(err, "%s: item %zu", key, i);
    }
    return 0;
}

static int guest_hardware_try(struct machine_config *trial, json_t *settings,
                              const json_t *config_json, struct error *err)
{
    const json_t *vsock = json_object_get(config_json, "vsock");
    json_auto_t *members = json_pack("{s:s, s:s}", "name", "trial", "kernel", "trial");
    if (json_object_update(members, settings) != 0 ||
        (vsock && !json_is_null(vsock) &&
         json_object_set_new(members, "vsock",
                             json_pack("{s:O?, s:s}", "cid", json_object_get(vsock, "cid"),
                                       "socket", "trial")) != 0))
        return error_set(err, ENOMEM, "out of memory");
    int r = config_read_members(trial, members, err);
    if (!r)
        r = guest_hardware_try_list(trial, config_json, "disks", guest_hardware_try_disk, err);
    return r ? r : guest_hardware_try_list(trial, config_json, "nets", guest_hardware_try_nic, err);
}

static void guest_hardware_take(struct guest_hardware *hardware, const struct machine_config *trial)
{
    hardware->cpus = trial->cpus;
    hardware->memory = trial->memory;
    hardware->boot_size = trial->boot_size;
    hardware->firmware = trial->firmware;
    hardware->balloon = trial->balloon;
    hardware->guest_agent = trial->guest_agent;
    hardware->vsock_cid = trial->vsock.cid;
    for (unsigned i = 0; i < trial->disk_count; i++) {
        const struct disk_config *disk = &trial->disks[i];
        struct guest_disk *seen = &hardware->disks[hardware->disk_count++];
        *seen = (struct guest_disk){.number = disk->number,
                                    .slot = disk->slot,
                                    .read_only = disk->read_only,
                                    .sector_size = disk->sector_size};
        memcpy(seen->serial, disk->serial, sizeof(seen->serial));
    }
    hardware->has_net_none = trial->net_count && trial->nets[0].kind == NET_NONE;
    for (unsigned i = 0; i < trial->net_count && !hardware->has_net_none; i++) {
        const struct net_config *net = &trial->nets[i];
        struct guest_nic *nic = &hardware->nics[hardware->nic_count++];
        *nic = (struct guest_nic){.number = net->number,
                                  .slot = net->slot,
                                  .has_offloads = net_has_tap(net),
                                  .link_down = net->link_down,
                                  .queues = net->queues};
        memcpy(nic->mac, net->mac, sizeof(nic->mac));
    }
}

int guest_hardware_read(struct guest_hardware *hardware, const json_t *config_json,
                        enum config_origin origin, struct error *err)
{
    auto_config struct machine_config trial = {0};
    json_auto_t *settings = config_members_pick(config_json, CONFIG_GUEST_SETTINGS);
    *hardware = (struct guest_hardware){.settings = json_deep_copy(settings),
                                        .given = config_members_in(settings),
                                        .has_kernel = *json_field_text(config_json, "kernel"),
                                        .has_initrd = *json_field_text(config_json, "initrd")};
    if (!json_is_object(config_json))
        return error_set(err, EINVAL, "the configuration from %s must be an object",
                         config_origin_name(origin));
    if (machine_config_init(&trial) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = guest_hardware_try(&trial, hardware->settings, config_json, err);
    if (r)
        return r;
    machine_slots_assign(&trial); // before a host leaves out a device, such as the vsock
    guest_hardware_take(hardware, &trial);
    // Whether the machine can boot depends on the host's part, too.
    trial.firmware = FIRMWARE_NONE;
    trial.boot_count = 0;
    return machine_config_check(&trial, err);
}

int guest_hardware_of(struct guest_hardware *hardware, const struct machine_config *config,
                      struct error *err)
{
    json_auto_t *config_json = machine_config_to_json(config);
    return guest_hardware_read(hardware, config_json, ORIGIN_HOST, err);
}

void guest_hardware_free(struct guest_hardware *hardware)
{
    json_decref(hardware->settings);
    hardware->settings = NULL;
}

static json_t *guest_disk_to_json(const struct guest_disk *disk)
{
    return json_pack("{s:o, s:o*, s:b, s:o*, s:s*}", "id", json_sprintf("disk%u", disk->number),
                     "slot", disk->slot ? json_integer(disk->slot) : NULL, "read_only",
                     disk->read_only, "sector_size",
                     disk->sector_size ? json_integer(disk->sector_size) : NULL, "serial",
                     *disk->serial ? disk->serial : NULL);
}

static json_t *guest_nic_to_json(const struct guest_nic *nic)
{
    static const uint8_t derived[6];
    char mac[NET_MAC_TEXT_SIZE];
    return json_pack("{s:o, s:o*, s:s*, s:o*, s:s*}", "id", json_sprintf("net%u", nic->number),
                     "slot", nic->slot ? json_integer(nic->slot) : NULL, "mac",
                     memcmp(nic->mac, derived, sizeof(derived)) != 0 ? net_mac_format(nic->mac, mac)
                                                                     : NULL,
                     "queues", nic->has_offloads ? json_integer(nic->queues) : NULL, "link",
                     nic->link_down ? "down" : NULL);
}

int guest_hardware_apply(const struct guest_hardware *hardware, config_members members,
                         struct machine_config *config, struct error *err)
{
    json_auto_t *settings = config_members_pick(hardware->settings, members);
    int r = machine_config_reset(config, members & CONFIG_GUEST_SETTINGS, err);
    return r ? r : config_read_members(config, settings, err);
}

void guest_disk_apply(const struct guest_disk *seen, struct disk_config *disk)
{
    disk->number = seen->number;
    disk->slot = seen->slot;
    disk->read_only = seen->read_only;
    disk->sector_size = seen->sector_size;
    memcpy(disk->serial, seen->serial, sizeof(disk->serial));
}

void guest_nic_apply(const struct guest_nic *seen, struct net_config *net)
{
    net->number = seen->number;
    net->slot = seen->slot;
    net->link_down = seen->link_down;
    net->queues = net_has_tap(net) ? seen->queues : 1;
    memcpy(net->mac, seen->mac, sizeof(net->mac));
}

json_t *guest_hardware_to_json(const struct guest_hardware *hardware)
{
    json_auto_t *object = hardware->settings ? json_copy(hardware->settings) : json_object(),
                *disks = json_array();
    json_auto_t *nets =
        hardware->has_net_none ? json_pack("[{s:s}]", "kind", "none") : json_array();
    int r = json_object_set(object, "disks", disks) | json_object_set(object, "nets", nets);
    for (unsigned i = 0; i < hardware->disk_count; i++)
        r |= json_array_append_new(disks, guest_disk_to_json(&hardware->disks[i]));
    for (unsigned i = 0; i < hardware->nic_count; i++) {
        struct guest_nic nic = hardware->nics[i];
        nic.has_offloads = false;
        r |= json_array_append_new(nets, guest_nic_to_json(&nic));
    }
    return r ? NULL : json_incref(object);
}
