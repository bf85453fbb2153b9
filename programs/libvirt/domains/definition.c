#include "programs/libvirt/domains/definition.h"

#include <errno.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "devices/net/net_mac.h"
#include "host/machines/device_calls.h"
#include "host/machines/host_path.h"
#include "host/machines/removal_proof.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "host/snapshots/snapshots.h"
#include "programs/libvirt/domains/transient.h"
#include "programs/libvirt/domains/variables.h"
#include "programs/libvirt/networks/networks.h"
#include "programs/libvirt/storage/volume.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/machine_slots.h"
#include "vmm/cpu/cpu_model.h"

// ---- networks and volumes ----

// Replaces the names of volumes, networks and bridges.
static int definition_resolve(struct libvirt_call *call, struct domain_xml *xml)
{
    struct machine_config *config = &xml->described.config;
    char name[NETWORK_NAME_LIMIT + 1];
    int r = 0;
    for (struct net_config *nic = config->nets; nic < config->nets + config->net_count && !r;
         nic++) {
        if (nic->interface && !*nic->interface)
            r = libvirt_fail(
                call, LIBVIRT_INVALID_XML,
                "an <interface> is missing its network, bridge, host interface, tap or socket");
        else if (xml->is_bridge[nic->number])
            r = virtual_network_of_bridge(nic->interface, name, call->err)
                    ?: machine_config_set_text(&nic->interface, name, call->err);
        else if (nic->kind == NET_NAMED)
            r = machine_config_set_text(&nic->interface,
                                        network_xml_derive_name(nic->interface, name), call->err);
    }
    return r ? r
             : storage_resolve_disks(call, config, xml->sources,
                                     json_object_get(xml->labels, "messages"));
}

int definition_provide_network(struct libvirt_call *call, const struct net_config *nic)
{
    return nic->kind == NET_NAMED && strcmp(nic->interface, "default") == 0
               ? virtual_network_provide_default(call->err)
               : 0;
}

int definition_provide_networks(struct libvirt_call *call, const struct machine_config *config)
{
    int r = 0;
    for (unsigned i = 0; i < config->net_count && !r; i++)
        r = definition_provide_network(call, &config->nets[i]);
    return r;
}

// ---- from XML to a configuration ----

// The devices of `xml` on their way into `result`, which has them in the same order.
struct merging {
    struct libvirt_call *call;
    const struct domain *domain;
    const struct domain_xml *xml;
    struct domain_config *result;
    unsigned known_backing; // one bit for each disk that has kept its backing files
};

// Whether `before` allows all backing files of `disk`.
static bool definition_has_backing(const struct disk_config *before, const struct disk_config *disk)
{
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && disk->backing[i]; i++) {
        bool is_allowed = false;
        for (unsigned k = 0; k < DISK_BACKING_LIMIT && before->backing[k]; k++)
            is_allowed |= strcmp(disk->backing[i], before->backing[k]) == 0;
        if (!is_allowed)
            return false;
    }
    return true;
}

static int definition_inherit_disk(struct disk_config *disk, const struct disk_config *before,
                                   struct error *err)
{
    disk->number = before->number;
    disk->slot = before->slot;
    disk->identity = before->identity;
    disk->size = before->size;
    disk->no_links = before->no_links;
    disk->no_backup = before->no_backup;
    if (!disk->sector_size && before->sector_size == 512) // `dumpxml` only shows 4096
        disk->sector_size = 512;
    disk->limits = before->limits;
    disk->reconnect_delay = before->reconnect_delay;
    if (before->base && (!disk->base || strcmp(disk->base, before->base) == 0))
        disk->is_raw = before->is_raw;
    const bool keeps_backing = disk->is_qcow2 && definition_has_backing(before, disk);
    if (keeps_backing)
        disk_config_clear_backing(disk);
    int r = disk->base ? 0 : machine_config_set_text(&disk->base, before->base, err);
    for (unsigned i = 0; keeps_backing && i < DISK_BACKING_LIMIT && before->backing[i] && !r; i++)
        r = disk_config_allow_backing(disk, before->backing[i], err);
    return r;
}

// Gives each disk the further settings of the saved disk with the same path.
static int definition_inherit_disks(struct merging *m, const struct machine_config *old)
{
    struct machine_config *config = &m->result->config;
    unsigned used = 0; // a read-only file can be attached twice
    for (unsigned i = 0; i < config->disk_count; i++) {
        unsigned k = 0;
        while (k < old->disk_count &&
               (used >> k & 1 || strcmp(old->disks[k].path, config->disks[i].path) != 0))
            k++;
        if (k == old->disk_count)
            continue;
        used |= 1u << k;
        m->known_backing |= (unsigned)old->disks[k].is_qcow2 << i;
        if (definition_inherit_disk(&config->disks[i], &old->disks[k], m->call->err) != 0)
            return -ENOMEM;
    }
    return 0;
}

// Gives a NIC the further settings of the saved NIC with the same MAC address and kind.
static int definition_inherit_nic(const struct merging *m, struct net_config *nic)
{
    const struct net_config *before = domain_find_nic(m->domain->saved, nic->mac);
    if (!before || before->kind != nic->kind)
        return 0;
    nic->number = before->number;
    nic->slot = before->slot;
    nic->queues = before->queues;
    nic->listens = before->listens;
    nic->limits = before->limits;
    nic->link_down = before->link_down;
    const uint32_t address = nic->rules.address;
    nic->rules = before->rules;
    if (nic->kind == NET_NAMED && strcmp(nic->interface, before->interface) != 0) {
        nic->rules.address = 0;
        nic->rules.is_router = false;
    }
    nic->rules.address = address ?: nic->rules.address;
    return machine_config_set_text(&nic->forwards, before->forwards, m->call->err)
               ?: machine_config_set_text(&nic->allow, before->allow, m->call->err);
}

static int definition_inherit(struct merging *m)
{
    const struct machine_config *old = &m->domain->saved->config;
    struct machine_config *config = &m->result->config;
    int r = definition_inherit_disks(m, old);
    for (unsigned i = 0; i < config->net_count && !r; i++)
        r = definition_inherit_nic(m, &config->nets[i]);
    for (unsigned i = 0; i < config->share_count; i++)
        for (unsigned k = 0; k < old->share_count && !r; k++)
            if (strcmp(config->shares[i].tag, old->shares[k].tag) == 0) {
                config->shares[i].slot = old->shares[k].slot;
                r = machine_config_set_text(&config->shares[i].mount, old->shares[k].mount,
                                            m->call->err);
            }
    return r;
}

// As with libvirt, a NIC in one of libvirt's networks has no filter without <filterref>. But a
// filter that ferry's commands have given to a NIC stays, unless a client has seen the <filterref>
// and has removed it. The label "filters" has the MAC addresses of the NICs with that element.
static void definition_choose_filter(const struct merging *m, struct net_config *nic,
                                     bool has_filter)
{
    char mac[NET_MAC_TEXT_SIZE];
    const struct net_config *before = domain_find_nic(m->domain->saved, nic->mac);
    if (nic->kind != NET_NAMED)
        return;
    net_mac_format(nic->mac, mac);
    const bool has_ferrys_filter =
        before && before->kind == NET_NAMED && !before->rules.is_router &&
        !json_object_get(json_object_get(m->domain->labels, "filters"), mac);
    if (has_filter) {
        nic->rules.is_router = false;
        json_object_set(json_object_get(m->xml->labels, "filters"), mac, json_true());
    } else if (!has_ferrys_filter && virtual_network_is_libvirts(nic->interface)) {
        nic->rules.is_router = true;
    }
}

enum taken { TAKEN_DISK_NUMBER, TAKEN_NIC_NUMBER, TAKEN_DISK_SLOT };

// Whether a device has this number or slot in one of the domain's configurations.
static bool definition_is_taken(const struct merging *m, enum taken what, unsigned value)
{
    const struct domain_config *const all[] = {m->result, m->domain->running, m->domain->saved};
    for (size_t k = 0; k < sizeof(all) / sizeof(all[0]); k++) {
        const struct machine_config *config = all[k] ? &all[k]->config : NULL;
        if ((what == TAKEN_DISK_NUMBER && machine_config_find_disk(config, value)) ||
            (what == TAKEN_NIC_NUMBER && machine_config_find_net(config, value)))
            return true;
        for (unsigned i = 0; what == TAKEN_DISK_SLOT && config && i < config->disk_count; i++)
            if (config->disks[i].slot == value)
                return true;
    }
    return false;
}

static unsigned definition_free_number(const struct merging *m, enum taken what)
{
    unsigned number = 0;
    while (definition_is_taken(m, what, number))
        number++;
    return number;
}

// Numbers the new devices, and gives the disks their targets.
static void definition_number(const struct merging *m)
{
    struct machine_config *config = &m->result->config;
    memset(m->result->targets, 0, sizeof(m->result->targets));
    for (struct disk_config *disk = config->disks; disk < config->disks + config->disk_count;
         disk++) {
        if (disk->number != DEVICE_NUMBER_ANY)
            continue;
        const int former =
            saved_machine_find_former_disk(m->call->runtime_dir, m->domain->machine, disk->path);
        if (former >= 0 && !definition_is_taken(m, TAKEN_DISK_NUMBER, (unsigned)former))
            disk->number = (unsigned)former;
    }
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_config *disk = &config->disks[i];
        const unsigned in_xml = m->xml->described.config.disks[i].number;
        if (disk->number == DEVICE_NUMBER_ANY)
            disk->number = definition_free_number(m, TAKEN_DISK_NUMBER);
        memcpy(m->result->targets[disk->number], m->xml->described.targets[in_xml],
               DOMAIN_TARGET_SIZE);
        for (unsigned slot = LAST_SLOT; m->xml->is_cdrom[in_xml] && slot && !disk->slot; slot--)
            if (!definition_is_taken(m, TAKEN_DISK_SLOT, slot))
                disk->slot = slot;
    }
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].number == DEVICE_NUMBER_ANY)
            config->nets[i].number = definition_free_number(m, TAKEN_NIC_NUMBER);
}

static void definition_order_boot(const struct merging *m)
{
    struct machine_config *config = &m->result->config;
    uint64_t orders[MACHINE_DISKS_LIMIT];
    config->boot_count = 0;
    for (unsigned i = 0; i < config->disk_count && !config->kernel; i++) {
        const uint64_t order = m->xml->boot_orders[m->xml->described.config.disks[i].number];
        if (!order)
            continue;
        unsigned at = config->boot_count++;
        for (; at && orders[at - 1] > order; at--) {
            orders[at] = orders[at - 1];
            config->boot[at] = config->boot[at - 1];
        }
        orders[at] = order;
        config->boot[at] = config->disks[i].number;
    }
}

// Replaces `config`, which may be zeroed, by a machine without devices that passes all checks.
static int definition_begin_devices(const struct domain *domain, struct machine_config *config,
                                    struct error *err)
{
    int r = machine_config_reset(config, CONFIG_ALL, err);
    memcpy(config->name, domain->machine, sizeof(config->name));
    config->firmware = FIRMWARE_BIOS;
    return r;
}

// Gives the new disks their identities, bases and former slots, and the new NICs their addresses.
static int definition_identify(const struct merging *m)
{
    struct machine_config *config = &m->result->config;
    const struct machine_config *running = m->domain->running ? &m->domain->running->config : NULL;
    auto_config struct machine_config devices = {0};
    struct error *err = m->call->err;
    char root[PATH_MAX];
    if (machine_config_add_macs(config, err) ||
        definition_begin_devices(m->domain, &devices, err) ||
        machine_config_take(&devices, config, CONFIG_DEVICES, err) ||
        machine_config_check(&devices, err) ||
        saved_machine_root(m->call->runtime_dir, root, err) ||
        inventory_admit(root, &devices, ADMIT_LATER, err))
        return -err->code;
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_config *disk = &config->disks[i];
        const struct disk_config *plugged = machine_config_find_path(running, disk->path);
        if (!disk_identity_is_set(&disk->identity))
            disk->identity = plugged && disk_identity_is_set(&plugged->identity)
                                 ? plugged->identity
                                 : devices.disks[i].identity;
        disk->slot = disk->slot ?: devices.disks[i].slot;
        if (machine_config_set_text(&disk->base, devices.disks[i].base, err))
            return -ENOMEM;
    }
    return 0;
}

// Gives `result` these members of the XML, with complete devices.
static int definition_complete(struct libvirt_call *call, const struct domain *domain,
                               struct domain_xml *xml, config_members members,
                               struct domain_config *result)
{
    struct merging m = {.call = call, .domain = domain, .xml = xml, .result = result};
    struct machine_config *config = &result->config;
    if (definition_resolve(call, xml) ||
        machine_config_take(config, &xml->described.config, members, call->err))
        return -EINVAL;
    for (unsigned i = 0; i < config->disk_count; i++)
        config->disks[i].number = DEVICE_NUMBER_ANY;
    for (unsigned i = 0; i < config->net_count; i++)
        config->nets[i].number = DEVICE_NUMBER_ANY;
    if (members == DOMAIN_XML_MEMBERS && domain->saved && definition_inherit(&m))
        return -ENOMEM;
    // Clients expect to get their paths back as they have sent them.
    if (host_path_record_machine(config, domain->saved ? &domain->saved->config : NULL, call->err))
        return -call->err->code;
    json_decref(result->drives);
    result->drives = json_copy(xml->described.drives);
    definition_number(&m);
    definition_order_boot(&m);
    int r = storage_complete_disks(call, config, m.known_backing) ?: definition_identify(&m);
    for (unsigned i = 0; i < config->net_count && !r; i++)
        definition_choose_filter(&m, &config->nets[i], xml->has_filter[i]);
    return r;
}

static void definition_log(const struct domain *domain, const struct domain_xml *xml)
{
    const json_t *line;
    size_t i;
    json_array_foreach (xml->dropped, i, line)
        log_info("%s: dropped: %s", domain->machine, json_string_value(line));
    json_array_foreach (json_object_get(xml->labels, "messages"), i, line)
        log_warning("%s: %s", domain->machine, json_string_value(line));
}

int definition_complete_device(struct libvirt_call *call, const struct domain *domain,
                               struct domain_xml *xml, struct domain_config *added)
{
    definition_log(domain, xml);
    return definition_begin_devices(domain, &added->config, call->err)
               ?: definition_complete(call, domain, xml, CONFIG_DEVICES, added);
}

// A disk with another file at the same target takes the former file's slot.
static void definition_keep_slots(const struct domain *domain, struct domain_config *merged)
{
    const struct domain_config *saved = domain->saved;
    for (unsigned i = 0; saved && i < merged->config.disk_count; i++) {
        struct disk_config *disk = &merged->config.disks[i];
        for (unsigned k = 0; !disk->slot && k < saved->config.disk_count; k++) {
            const struct disk_config *old = &saved->config.disks[k];
            if (strcmp(saved->targets[old->number], merged->targets[disk->number]) == 0 &&
                old->slot <= LAST_SLOT - MEDIA_SLOTS &&
                !(machine_slots_used(&merged->config) >> old->slot & 1))
                disk->slot = old->slot;
        }
    }
}

int definition_merge(struct libvirt_call *call, const struct domain *domain, struct domain_xml *xml,
                     struct domain_config *merged)
{
    struct machine_config *config = &merged->config;
    struct cpu_model model;
    if (domain->saved ? domain_config_copy(merged, domain->saved, call->err)
                      : definition_begin_devices(domain, config, call->err))
        return -ENOMEM;
    config->uuid = domain->uuid;
    if (!domain->saved)
        config->on_triple_fault = ON_TRIPLE_FAULT_RESET;
    if (cpu_model_parse(xml->described.config.cpu_model, &model, call->err) ||
        definition_complete(call, domain, xml, DOMAIN_XML_MEMBERS, merged) ||
        variables_choose(call, domain, xml, config))
        return -EINVAL;
    // A maximum that's implied anyway isn't stored, so redefining a domain keeps its hardware.
    const unsigned max_cpus = xml->described.config.max_cpus;
    if (config->max_cpus != max_cpus)
        config->max_cpus = 0;
    if (machine_size_max_cpus(config) != max_cpus)
        config->max_cpus = max_cpus;
    // The disks are in the order that the XML asks for. ISO images are last, and keep their slots.
    unsigned count = 0;
    while (count < config->disk_count &&
           !xml->is_cdrom[xml->described.config.disks[count].number] &&
           config->disks[count].slot <= LAST_SLOT - MEDIA_SLOTS)
        count++;
    definition_keep_slots(domain, merged);
    machine_slots_assign(config);
    machine_slots_follow_order(config, count);
    definition_log(domain, xml);
    return machine_config_check(config, call->err);
}

// ---- saving ----

struct definition_edit {
    struct libvirt_call *call;
    const struct domain *domain;
    const struct domain_config *described;
    struct machine_config added; // the new disks
};

static int definition_replace(struct machine_config *config, void *opaque, struct error *err)
{
    const struct definition_edit *edit = opaque;
    auto_domain_config struct domain_config current = {0};
    if (domain_describe(&current, config, edit->domain->labels, err) != 0)
        return -ENOMEM;
    if (machine_config_differences(&current.config, &edit->domain->saved->config))
        return error_set(err, EBUSY, "'%s' was just modified by another command. Try again",
                         config->name);
    int r = machine_config_copy(config, &edit->described->config, err);
    if (!r)
        r = domain_save_labels(edit->call, edit->domain, edit->described);
    return r ? r : device_record_disks(edit->call->runtime_dir, &edit->added, err);
}

static int definition_save_existing(struct libvirt_call *call, const struct domain *domain,
                                    const struct domain_config *described)
{
    const struct snapshot_home *home = SNAPSHOTS_OF(call->runtime_dir, domain->machine);
    struct definition_edit edit = {.call = call, .domain = domain, .described = described};
    auto_config struct machine_config config = {0};
    struct error why = {0};
    if (machine_location_require(call->runtime_dir, domain->machine, NEED_CHANGE, &why) != 0)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "%s", why.message);
    int r = definition_begin_devices(domain, &edit.added, call->err);
    for (unsigned i = 0; i < described->config.disk_count && !r; i++) {
        const struct disk_config *disk = &described->config.disks[i];
        if (!machine_config_find_path(&domain->saved->config, disk->path))
            r = machine_config_append_disk(&edit.added, disk, disk->number, call->err);
    }
    if (!r) // completing an interrupted restore later would undo this change
        r = snapshot_restore_recover(home, call->err);
    if (!r && edit.added.disk_count)
        r = snapshot_identify_removed_disks(home, call->err);
    if (!r)
        r = saved_machine_edit(call->runtime_dir, domain->machine, &config, definition_replace,
                               &edit, call->err);
    machine_config_free(&edit.added);
    return r;
}

static int definition_save_new(struct libvirt_call *call, const struct domain *domain,
                               const struct domain_config *described)
{
    if (saved_machine_exists(call->runtime_dir, domain->machine) &&
        saved_migration_read(call->runtime_dir, domain->machine) == SAVED_MIGRATED)
        return error_set(
            call->err, EEXIST,
            "'%s' was migrated to another host, so its disks here are out of date (see `ferry disk "
            "ls`). Migrate it back, or clear the record with: ferry rm %s",
            domain->name, domain->machine);
    if (saved_machine_has_directory(call->runtime_dir, domain->machine) ||
        runtime_dir_may_run(call->dir, domain->machine))
        return error_set(
            call->err, EEXIST,
            "machine '%s' already exists but has no saved configuration (see `ferry ps -a`)",
            domain->machine);
    const int record = saved_migration_open(call->runtime_dir, domain->machine, true, call->err);
    if (record < 0)
        return record;
    const bool is_ours = !saved_machine_exists(call->runtime_dir, domain->machine);
    int r = is_ours ? 0
                    : error_set(call->err, EEXIST, "'%s' was just created by another command",
                                domain->machine);
    if (!r)
        r = domain_save_labels(call, domain, described)
                ?: saved_machine_write(call->runtime_dir, &described->config, call->err);
    close(record);
    if (!r) // an earlier removal of this UUID no longer proves that the machine no longer exists
        removal_proof_void(call->runtime_dir, &domain->uuid, domain->machine);
    if (r && is_ours)
        saved_machine_remove(call->runtime_dir, domain->machine, &(struct error){0});
    return r;
}

int definition_save(struct libvirt_call *call, const struct domain *domain,
                    const struct domain_config *described)
{
    int r = machine_config_check(&described->config, call->err);
    if (r)
        return r;
    return domain->saved ? definition_save_existing(call, domain, described)
                         : definition_save_new(call, domain, described);
}

int definition_change(struct libvirt_call *call, const struct domain *domain,
                      const struct machine_config *changes, config_members members)
{
    auto_domain_config struct domain_config next = {0};
    if (!domain->saved || !domain->is_persistent)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "the domain is transient: define it first");
    if (domain_config_copy(&next, domain->saved, call->err) ||
        machine_config_take(&next.config, changes, members, call->err))
        return -ENOMEM;
    return definition_save(call, domain, &next);
}

// ---- removal ----

static bool definition_has_sent_snapshots(const struct libvirt_call *call, const char *machine)
{
    json_auto_t *end = runtime_dir_read_exit(call->dir, machine);
    return json_is_true(json_object_get(json_object_get(end, "migration"), "snapshots_sent"));
}

static int definition_check_removal(struct libvirt_call *call, const struct domain *domain,
                                    unsigned allowed)
{
    const bool has_just_migrated = allowed & REMOVE_MIGRATED;
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_inventory(call->runtime_dir, domain->machine, INVENTORY_EVERYTHING,
                                    &inventory, call->err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, domain->machine);
    if (r || !machine)
        return r;
    if (!migration_record_is_here(machine->migration) && machine->migration != SAVED_MIGRATED)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "'%s' has an unfinished migration. Check which host has the machine, "
                            "then use `ferry rm`",
                            domain->name);
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        if (disk->made_by_ferry && !disk->is_missing && !disk->is_forgotten &&
            !(has_just_migrated && disk->state == DISK_STATE_OLD))
            return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                                "refusing to remove the domain because disk '%s', which ferry "
                                "created, would be deleted too. To delete both, run: ferry rm %s",
                                disk->path, domain->machine);
    }
    if (!(allowed & REMOVE_MEMORY) && saved_memory_find(call->runtime_dir, domain->machine))
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "refusing to remove the domain because its saved memory would be lost. "
                            "Start the domain first, or pass --managed-save to discard it");
    // A running domain only becomes transient, and this check is repeated at its end.
    if (json_array_size(machine->snapshots) && !domain->running &&
        !(has_just_migrated && definition_has_sent_snapshots(call, domain->machine)))
        return libvirt_fail(
            call, LIBVIRT_WRONG_STATE,
            "refusing to remove the domain because its snapshots would be lost. If you no longer "
            "need them, delete them first with `virsh snapshot-delete`");
    return inventory_check_removal(&inventory, machine, false, call->err);
}

static int definition_make_transient(struct libvirt_call *call, const struct domain *domain)
{
    transient_set(domain, true);
    int r = definition_change(call, domain, &(struct machine_config){.restart = RESTART_NO},
                              CONFIG_RESTART);
    if (!r)
        transient_await_end(call, domain->machine);
    return r;
}

// A domain has migrated, and has left a file of the user behind. ferry must remember that: the file
// gets the disk's contents when the domain returns, and nothing may run from it meanwhile. So the
// domain is only hidden from libvirt's clients. Returns 1 in that case, else 0 or -errno.
static int definition_hide(struct libvirt_call *call, const struct domain *domain)
{
    auto_inventory struct inventory inventory = {0};
    bool is_awaited = false;
    int r = saved_machine_inventory(call->runtime_dir, domain->machine,
                                    INVENTORY_LOCK | INVENTORY_EVERYTHING, &inventory, call->err);
    struct inventory_machine *machine = inventory_find_machine(&inventory, domain->machine);
    if (r || !machine || machine->migration != SAVED_MIGRATED)
        return r;
    for (const struct inventory_disk *disk = machine->disks;
         disk < machine->disks + machine->disk_count; disk++)
        is_awaited |= !disk->made_by_ferry && !disk->read_only && !disk->is_missing &&
                      !disk->is_forgotten && disk->state != DISK_STATE_SHARED &&
                      disk->state != DISK_STATE_DETACHED;
    for (size_t i = 0; i < machine->disk_count && is_awaited && !r; i++)
        if (machine->disks[i].made_by_ferry && !machine->disks[i].is_forgotten)
            r = saved_machine_delete_disk(call->runtime_dir, &inventory, machine,
                                          &machine->disks[i], true, call->err);
    if (r || !is_awaited)
        return r;
    json_object_set(domain->labels, DOMAIN_HIDDEN, json_true());
    return domain_save_labels(call, domain, NULL) ?: 1;
}

int definition_remove(struct libvirt_call *call, const struct domain *domain, unsigned allowed)
{
    int r = definition_check_removal(call, domain, allowed);
    if (r || domain->running)
        return r ?: definition_make_transient(call, domain);
    r = definition_hide(call, domain);
    if (r)
        return r < 0 ? r : 0;
    // The user's files stay, so an interrupted restore must not leave them half done.
    r = snapshot_restore_recover(SNAPSHOTS_OF(call->runtime_dir, domain->machine), call->err);
    if (!r && json_is_true(json_object_get(domain->labels, DOMAIN_KEEPS_VARIABLES)) &&
        saved_migration_read(call->runtime_dir, domain->machine) != SAVED_MIGRATED)
        r = variables_keep(call, &domain->saved->config);
    return r ? r
             : saved_machine_remove_whole(call->dir, call->runtime_dir, domain->machine, call->err);
}
