#include "vmm/config/machine_offer.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/net/net_reach.h"
#include "base/text/text_list.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_limits.h"
#include "vmm/helpers/port_forward.h"

// The label of a kernel or initrd that has come with the machine. No file can have such a path.
#define RECEIVED "/dev/null/received-"

// Returns false without memory.
static bool claim_set(struct claim *claim, const char *text)
{
    free(claim->unchecked);
    claim->unchecked = text ? strdup(text) : NULL;
    return !text || claim->unchecked;
}

// `config` has the offer's devices, in the same order.
static int machine_offer_take_claims(struct machine_offer *offer,
                                     const struct machine_config *config, struct error *err)
{
    bool is_complete = claim_set(&offer->name, config->name) &&
                       claim_set(&offer->kernel, config->kernel) &&
                       claim_set(&offer->initrd, config->initrd) &&
                       claim_set(&offer->firmware_vars, config->firmware_vars) &&
                       claim_set(&offer->vsock, config->vsock.socket);
    for (unsigned i = 0; i < offer->hardware.disk_count && is_complete; i++) {
        offer->disks[i].is_qcow2 = config->disks[i].is_qcow2;
        is_complete = claim_set(&offer->disks[i].path, config->disks[i].path) &&
                      claim_set(&offer->disks[i].base, config->disks[i].base);
    }
    for (unsigned i = 0; i < offer->hardware.nic_count && is_complete; i++) {
        const struct net_config *net = &config->nets[i];
        struct offered_nic *nic = &offer->nics[i];
        nic->kind = net->kind;
        nic->listens = net->listens;
        nic->claimed_rules = net->rules;
        nic->limits = net->limits;
        is_complete = claim_set(&nic->interface, net->interface) &&
                      claim_set(&nic->forwards, net->forwards) &&
                      claim_set(&nic->allow, net->allow);
    }
    return is_complete ? 0 : error_set(err, ENOMEM, "out of memory");
}

int machine_offer_read(struct machine_offer *offer, const json_t *config_json,
                       enum config_origin origin, struct error *err)
{
    const config_members placed = CONFIG_GUEST_SETTINGS | CONFIG_DEVICES | CONFIG_NAME |
                                  CONFIG_UUID | CONFIG_LINEAGE | CONFIG_KERNEL | CONFIG_INITRD |
                                  CONFIG_FIRMWARE_VARS;
    const bool is_whole = origin == ORIGIN_STREAM || origin == ORIGIN_PROCESS;
    auto_config struct machine_config claimed = {0}, defaults = {0};
    json_auto_t *members = json_copy((json_t *)config_json);
    char dropped[MACHINE_OFFER_DROPPED_SIZE];
    *offer = (struct machine_offer){0};
    if (machine_config_init(&claimed) != 0 || machine_config_init(&defaults) != 0)
        return error_set(err, ENOMEM, "out of memory");
    if (!is_whole)
        json_object_del(members, "image");
    int r = config_read_members(&claimed, members, err);
    if (!r && is_whole)
        r = machine_config_check(&claimed, err);
    if (!r)
        r = guest_hardware_read(&offer->hardware, config_json, origin, err);
    if (r)
        return r;
    offer->uuid = claimed.uuid;
    offer->lineage = claimed.lineage;
    offer->has_shares = claimed.share_count;
    offer->has_host_settings = machine_offer_list_dropped(&claimed, dropped);
    offer->dropped = machine_config_differences(&claimed, &defaults) & ~placed;
    for (unsigned i = 0; i < claimed.disk_count; i++) {
        const struct disk_config *disk = &claimed.disks[i];
        offer->disks[i] = (struct offered_disk){.identity = disk->identity,
                                                .size = disk->size,
                                                .cache = disk->cache,
                                                .limits = disk->limits};
    }
    return machine_offer_take_claims(offer, &claimed, err);
}

void machine_offer_free(struct machine_offer *offer)
{
    free(offer->name.unchecked);
    free(offer->kernel.unchecked);
    free(offer->initrd.unchecked);
    free(offer->firmware_vars.unchecked);
    free(offer->vsock.unchecked);
    for (unsigned i = 0; i < offer->hardware.disk_count; i++) {
        free(offer->disks[i].path.unchecked);
        free(offer->disks[i].base.unchecked);
    }
    for (unsigned i = 0; i < offer->hardware.nic_count; i++) {
        free(offer->nics[i].interface.unchecked);
        free(offer->nics[i].forwards.unchecked);
        free(offer->nics[i].allow.unchecked);
    }
    guest_hardware_free(&offer->hardware);
    *offer = (struct machine_offer){0};
}

int machine_offer_describe(const struct machine_offer *offer, struct machine_config *config,
                           struct error *err)
{
    const struct guest_hardware *hardware = &offer->hardware;
    int r = guest_hardware_apply(hardware, CONFIG_GUEST_SETTINGS, config, err);
    if (!r)
        r = machine_config_set_text(&config->kernel,
                                    hardware->has_kernel ? RECEIVED "kernel" : NULL, err);
    if (!r)
        r = machine_config_set_text(&config->initrd,
                                    hardware->has_initrd ? RECEIVED "initrd" : NULL, err);
    config->uuid = offer->uuid;
    config->lineage = offer->lineage;
    config->vsock.cid = hardware->vsock_cid;
    for (unsigned i = 0; i < hardware->disk_count && !r; i++) {
        const struct guest_disk *seen = &hardware->disks[i];
        struct disk_config disk = {
            .identity = offer->disks[i].identity, .is_raw = true, .path = strdup("")};
        guest_disk_apply(seen, &disk);
        if (offer->disks[i].cache == BLOCK_CACHE_WRITETHROUGH) // the guest may rely on it
            disk.cache = BLOCK_CACHE_WRITETHROUGH;
        r = config_add_disk(config, &disk, err);
    }
    for (unsigned i = 0; i < hardware->nic_count && !r; i++) {
        const struct guest_nic *seen = &hardware->nics[i];
        struct net_config net = {.number = seen->number,
                                 .slot = seen->slot,
                                 .queues = seen->queues,
                                 .link_down = seen->link_down,
                                 .kind = NET_TAP,
                                 .interface = strdup("")};
        memcpy(net.mac, seen->mac, sizeof(net.mac));
        r = config_add_net(config, &net, err);
    }
    return r || !hardware->has_net_none ? r : machine_config_add_net(config, "none", err);
}

// ---- the claims of NICs ----

// Returns the NIC with all that it claims, and with borrowed strings.
static struct net_config machine_offer_claimed_nic(const struct machine_offer *offer,
                                                   unsigned index)
{
    const struct offered_nic *nic = &offer->nics[index];
    struct net_config net = {.kind = nic->kind,
                             .listens = nic->listens,
                             .interface = nic->interface.unchecked,
                             .forwards = nic->forwards.unchecked,
                             .allow = nic->allow.unchecked,
                             .rules = nic->claimed_rules,
                             .limits = nic->limits};
    guest_nic_apply(&offer->hardware.nics[index], &net);
    return net;
}

bool machine_offer_plain_nic(const struct machine_offer *offer, unsigned index,
                             struct net_config *net)
{
    const struct net_config claimed = machine_offer_claimed_nic(offer, index);
    if (claimed.kind != NET_NAMED &&
        !(claimed.kind == NET_USER && net_reach_is_usual(claimed.allow)))
        return false;
    *net = claimed;
    net->forwards = NULL;
    net->rules.is_router = false;
    return true;
}

bool machine_offer_nic_is_plain(const struct machine_offer *offer, unsigned index)
{
    struct net_config plain;
    return machine_offer_plain_nic(offer, index, &plain) &&
           machine_offer_nic_is(offer, index, &plain);
}

bool machine_offer_nic_is(const struct machine_offer *offer, unsigned index,
                          const struct net_config *net)
{
    const struct net_config claimed = machine_offer_claimed_nic(offer, index);
    return net && net->kind == claimed.kind && net->listens == claimed.listens &&
           strcmp(net->interface ?: "", claimed.interface ?: "") == 0 &&
           (net->rules.is_router || !claimed.rules.is_router) &&
           port_forwards_cover(net->forwards, claimed.forwards) &&
           port_forwards_cover(net->allow, claimed.allow);
}

const char *machine_offer_format_nic(const struct machine_offer *offer, unsigned index, char *out,
                                     size_t size)
{
    const struct net_config claimed = machine_offer_claimed_nic(offer, index);
    net_config_format(&claimed, out, size);
    config_mask_special_characters(out);
    return out;
}

// ---- a trusted record ----

static bool machine_offer_has_disks_of(const struct machine_offer *offer,
                                       const struct machine_config *record)
{
    bool fits = offer->hardware.disk_count == record->disk_count;
    for (unsigned i = 0; fits && i < record->disk_count; i++) {
        const struct disk_config *disk = &record->disks[i];
        const struct guest_disk *seen = &offer->hardware.disks[i];
        const struct disk_identity *identity = &offer->disks[i].identity;
        // A disk may have no identity yet.
        fits = seen->number == disk->number && seen->read_only == disk->read_only &&
               (!disk_identity_is_set(identity) || !disk_identity_is_set(&disk->identity) ||
                disk_identity_same_disk(identity, &disk->identity));
    }
    return fits;
}

static bool machine_offer_has_nics_of(const struct machine_offer *offer,
                                      const struct machine_config *record)
{
    const unsigned count = machine_config_nic_count(record);
    bool fits = offer->hardware.nic_count == count;
    for (unsigned i = 0; fits && i < count; i++) {
        const struct guest_nic *seen = &offer->hardware.nics[i];
        uint8_t mac[6];
        machine_config_net_mac(record, i, mac);
        fits = seen->number == record->nets[i].number && seen->queues == record->nets[i].queues &&
               memcmp(seen->mac, mac, sizeof(mac)) == 0;
    }
    return fits;
}

int machine_offer_confirm(struct machine_offer *offer, const struct machine_config *record,
                          struct error *err)
{
    const struct guest_hardware *hardware = &offer->hardware;
    const char *other = NULL;
    if (!uuid_equal(&offer->uuid, &record->uuid))
        other = "UUID";
    else if (hardware->cpus != record->cpus || hardware->memory != record->memory)
        other = "vCPU or memory";
    else if (!machine_offer_has_disks_of(offer, record))
        other = "disk";
    else if (!machine_offer_has_nics_of(offer, record))
        other = "NIC";
    else if (hardware->vsock_cid != record->vsock.cid)
        other = "vsock";
    if (other)
        return error_set(
            err, EPERM,
            "the running configuration of '%s' differs from its saved configuration (%s "
            "mismatch). Try again, or restart the machine",
            record->name, other);
    return machine_offer_take_claims(offer, record, err);
}

bool machine_offer_list_dropped(const struct machine_config *config,
                                char out[MACHINE_OFFER_DROPPED_SIZE])
{
    bool has_limits = false, has_disk_options = false, has_nic_rules = false;
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        has_limits |= !machine_limits_are_none(&disk->limits);
        has_disk_options |= disk->cache == BLOCK_CACHE_NONE || disk->cache == BLOCK_CACHE_UNSAFE ||
                            disk->reconnect_delay.limited;
    }
    for (unsigned i = 0; i < config->net_count; i++) {
        has_limits |= !machine_limits_are_none(&config->nets[i].limits);
        has_nic_rules |= !nic_rules_are_default(&config->nets[i].rules);
    }
    const struct {
        bool is_set;
        const char *name;
    } settings[] = {
        {config->restart != RESTART_NO, "restart policy"},
        {config->temporary, "--rm"},
        {!cpu_settings_are_default(&config->cpu_time), "CPU time"},
        {host_tuning_is_set(&config->tuning), "tuning"},
        {has_limits, "I/O limits"},
        {has_disk_options, "disk cache and reconnect-delay"},
        {has_nic_rules, "NIC ip/open/router options"},
    };
    out[0] = 0;
    for (size_t i = 0; i < sizeof(settings) / sizeof(settings[0]); i++)
        if (settings[i].is_set)
            text_list_add(out, MACHINE_OFFER_DROPPED_SIZE, ", ", "%s", settings[i].name);
    return out[0];
}

bool machine_offer_has_file(const struct machine_offer *offer, const struct disk_config *disk)
{
    for (unsigned i = 0; i < offer->hardware.disk_count; i++) {
        const struct offered_disk *offered = &offer->disks[i];
        if (offer->hardware.disks[i].number == disk->number)
            return strcmp((disk->base ? offered->base : offered->path).unchecked ?: "",
                          disk->base ?: disk->path) == 0;
    }
    return false;
}
