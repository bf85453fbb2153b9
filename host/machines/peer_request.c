#include "host/machines/peer_request.h"

#include <stdio.h>
#include <string.h>

#include "devices/block/block_nbd.h"
#include "host/machines/saved_machine.h"
#include "host/networks/network.h"
#include "vmm/grants.h"

static int peer_request_refuse(const char *device, const char *claim, struct error *err)
{
    return error_set(err, EPERM,
                     "%s requires %s, which isn't allowed with `virsh migrate`. Use `ferry "
                     "migrate` instead, which logs in to the destination",
                     device, claim);
}

bool peer_request_is_libvirts_network(const char *name)
{
    json_auto_t *notes = network_read_notes(name);
    return json_is_true(json_object_get(notes, NETWORK_NOTE_OF_LIBVIRT));
}

// Fills `nic` if the claimed NIC needs nothing that belongs to this host.
static bool peer_request_admit_nic(const struct machine_offer *offer, unsigned index,
                                   struct net_config *nic)
{
    if (!machine_offer_plain_nic(offer, index, nic))
        return false;
    if (nic->kind == NET_NAMED && !machine_offer_nic_is_plain(offer, index))
        nic->rules.is_router = peer_request_is_libvirts_network(nic->interface);
    return machine_offer_nic_is(offer, index, nic);
}

static int peer_request_grant_nics(const struct machine_offer *offer,
                                   const struct machine_config *known,
                                   struct machine_config *devices, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < offer->hardware.nic_count && !r; i++) {
        const struct guest_nic *seen = &offer->hardware.nics[i];
        const struct net_config *own = machine_config_find_net(known, seen->number);
        struct net_config nic;
        char claim[200];
        if (machine_offer_nic_is(offer, i, own))
            nic = *own;
        else if (!peer_request_admit_nic(offer, i, &nic))
            return peer_request_refuse(NET_ID(seen->number),
                                       machine_offer_format_nic(offer, i, claim, sizeof(claim)),
                                       err);
        guest_nic_apply(seen, &nic);
        r = machine_config_append_net(devices, &nic, nic.number, err);
    }
    return r;
}

// Files are recognized by their probe locks, or copied (incoming_files.h). A server can't be.
static int peer_request_grant_disks(const struct machine_offer *offer,
                                    const struct machine_config *known,
                                    struct machine_config *devices, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < offer->hardware.disk_count && !r; i++) {
        const unsigned number = offer->hardware.disks[i].number;
        const char *claimed = offer->disks[i].path.unchecked;
        const struct disk_config *own = machine_config_find_path(known, claimed);
        if (block_nbd_is_address(claimed))
            r = own ? machine_config_append_disk(devices, own, number, err)
                    : peer_request_refuse(DISK_ID(number), "a network disk", err);
    }
    return r;
}

static int peer_request_grant(struct peer_request *request, const struct machine_offer *offer,
                              const struct machine_config *known, struct machine_config *devices,
                              struct error *err)
{
    struct machine_config *requested = &request->requested;
    if (peer_request_grant_nics(offer, known, devices, err) ||
        peer_request_grant_disks(offer, known, devices, err))
        return -err->code;
    if (offer->hardware.vsock_cid && !known->vsock.socket)
        return peer_request_refuse("vsock", "a socket", err);
    // Limits only take something away.
    for (unsigned i = 0; i < requested->disk_count; i++)
        requested->disks[i].limits = offer->disks[i].limits;
    if (*known->name)
        grants_take_settings(known, requested);
    else
        config_members_format(offer->dropped, request->dropped, sizeof(request->dropped));
    requested->temporary = false;
    if (offer->hardware.vsock_cid && machine_config_take(devices, known, CONFIG_VSOCK, err))
        return -ENOMEM;
    return machine_config_take(
        requested, devices, offer->hardware.nic_count ? CONFIG_NETS | CONFIG_VSOCK : CONFIG_VSOCK,
        err);
}

int peer_request_admit(struct peer_request *request, const json_t *config_json,
                       const json_t *next_start, const char *runtime_dir, const char *name,
                       struct machine_config *devices, struct error *err)
{
    struct machine_config *requested = &request->requested;
    auto_offer struct machine_offer offer = {0};
    auto_hardware struct guest_hardware later = {0};
    auto_config struct machine_config known = {0};
    if (machine_config_reset(requested, CONFIG_ALL, err) ||
        machine_offer_read(&offer, config_json, ORIGIN_PEER, err) ||
        machine_offer_describe(&offer, requested, err) ||
        (next_start && guest_hardware_read(&later, next_start, ORIGIN_PEER, err)))
        return error_prefix(err, "invalid configuration from the source");
    snprintf(requested->name, sizeof(requested->name), "%s", name);
    saved_machine_read_same(runtime_dir, requested, &known); // without a name if there is none
    // MAC addresses may follow from the machine's name at the source.
    snprintf(requested->name, sizeof(requested->name), "%s", offer.name.unchecked);
    int r = peer_request_grant(request, &offer, &known, devices, err);
    if (r || !next_start)
        return r;
    r = machine_config_copy(&request->next_start, requested, err);
    return r ? r : guest_hardware_apply(&later, CONFIG_GUEST_SETTINGS, &request->next_start, err);
}

void peer_request_free(struct peer_request *request)
{
    machine_config_free(&request->requested);
    machine_config_free(&request->next_start);
}
