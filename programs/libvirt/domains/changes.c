// Changes a running domain, its saved configuration, or both.
#include <errno.h>
#include <sys/param.h>

#include "base/retry.h"
#include "devices/net/net_mac.h"
#include "host/guest/live_resize.h"
#include "host/machines/device_calls.h"
#include "host/machines/machine_client.h"
#include "programs/libvirt/domains/definition.h"
#include "programs/libvirt/domains/metadata.h"
#include "programs/libvirt/procedures.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/machine_slots.h"
#include "vmm/layout.h"

enum { BOTH = DOMAIN_LIVE | DOMAIN_CONFIG, MAXIMUM = 4, FORCE = 4, RESIZE_IN_BYTES = 1 };
enum { HOTPLUGGABLE = 16 }; // has no effect, because all vCPUs but the first can be removed

// Completes call->flags with those that the procedure implies. Without any, the current state is
// meant.
static int change_choose(struct libvirt_call *call, const struct domain *domain)
{
    call->flags |= (uint32_t)call->procedure->variant;
    if (!(call->flags & BOTH))
        call->flags |= domain->running ? DOMAIN_LIVE : DOMAIN_CONFIG;
    if (call->flags & DOMAIN_CONFIG && !domain->is_persistent)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "the domain is transient: define it first");
    return call->flags & DOMAIN_LIVE ? domain_check_running(call, domain) : 0;
}

// ---- devices ----

// Clients know a disk by its target, and a NIC by its MAC address.
struct change_device {
    const struct disk_config *disk; // NULL for a NIC, and for an empty CD-ROM drive
    const struct net_config *nic;
    const char *key;
    char name[DOMAIN_TARGET_SIZE];
    uint64_t boot_order; // 0: none
    json_t *drives;      // has the drive, if the device is one
    bool replaces;       // it is a medium for a drive that the domain has
};

// `described` has the device of `xml`.
static struct change_device change_get_device(const struct libvirt_call *call,
                                              const struct domain *domain,
                                              const struct domain_xml *xml,
                                              const struct domain_config *described)
{
    struct change_device device = {
        .key = "target", .boot_order = xml->boot_orders[0], .drives = xml->described.drives};
    void *drive = json_object_iter(device.drives);
    if (described->config.disk_count) {
        device.disk = &described->config.disks[0];
        memcpy(device.name, described->targets[device.disk->number], sizeof(device.name));
    } else if (drive) {
        snprintf(device.name, sizeof(device.name), "%s", json_object_iter_key(drive));
    } else {
        device.key = "mac";
        device.nic = &described->config.nets[0];
        net_mac_format(device.nic->mac, device.name);
    }
    device.replaces =
        drive && json_object_get(domain_select_config(domain, !(call->flags & DOMAIN_LIVE))->drives,
                                 device.name);
    return device;
}

// Finds the ID that the device has in a configuration, which may be NULL.
static bool change_find(const struct domain_config *described, const struct change_device *device,
                        char id[DEVICE_ID_SIZE])
{
    const struct disk_config *disk =
        device->nic ? NULL : domain_find_target(described, device->name);
    const struct net_config *nic =
        device->nic ? domain_find_nic(described, device->nic->mac) : NULL;
    if (disk)
        device_id_format("disk", disk->number, id);
    if (nic)
        device_id_format("net", nic->number, id);
    return disk || nic;
}

// Moves the last disk before the first one with a later target. A former slot that contradicts this
// order is dropped. ISO images keep the last slots.
static void change_order_disk(struct domain_config *next)
{
    struct machine_config *config = &next->config;
    const unsigned last = config->disk_count - 1;
    struct disk_config disk = config->disks[last];
    unsigned at = 0;
    while (at < last && !domain_target_comes_before(next->targets[disk.number],
                                                    next->targets[config->disks[at].number]))
        at++;
    if (at == last || (disk.read_only && disk.slot > config->disks[last - 1].slot))
        return;
    if (disk.slot >= config->disks[at].slot || (at && disk.slot <= config->disks[at - 1].slot))
        disk.slot = 0;
    memmove(&config->disks[at + 1], &config->disks[at], (last - at) * sizeof(disk));
    config->disks[at] = disk;
}

// Chooses the slot of the device in `added`, and in `saved`, which is NULL if the device isn't
// saved. That is one slot for both configurations, unless the order of the targets forbids it.
static void change_choose_slot(const struct domain *domain, struct machine_config *saved,
                               struct machine_config *added)
{
    const uint32_t used = domain->running ? machine_slots_used(&domain->running->config) : 0;
    struct disk_config *disk = added->disk_count ? &added->disks[0] : NULL;
    unsigned *slot = disk ? &disk->slot : &added->nets[0].slot;
    // A disk after an ISO image would get another name in the guest when that image is removed.
    const uint32_t of_media = UINT32_MAX << (LAST_SLOT - MEDIA_SLOTS + 1);
    const uint32_t reserved = disk && disk->read_only && of_media >> *slot & 1 ? 0 : of_media;
    if (saved) {
        machine_slots_update(saved, &domain->saved->config, used | reserved);
        *slot = disk ? machine_config_find_disk(saved, disk->number)->slot
                     : machine_config_find_net(saved, added->nets[0].number)->slot;
    }
    if (!disk || !domain->running || (*slot && !((used | reserved) >> *slot & 1)))
        return;
    struct machine_config running = domain->running->config; // shares the strings
    if (running.disk_count == MACHINE_DISKS_LIMIT)
        return;
    *slot = 0;
    running.disks[running.disk_count++] = *disk;
    machine_slots_update(&running, &domain->running->config, reserved);
    *slot = running.disks[running.disk_count - 1].slot;
}

static void change_add_to_boot(struct machine_config *config, const struct change_device *device)
{
    if (!device->boot_order || config->kernel)
        return;
    const unsigned at = (unsigned)MIN(device->boot_order - 1, config->boot_count);
    memmove(&config->boot[at + 1], &config->boot[at],
            (config->boot_count++ - at) * sizeof(*config->boot));
    config->boot[at] = device->disk->number;
}

// Makes `next` a checked copy of the configuration with the device.
static int change_add(struct libvirt_call *call, const struct domain_config *described,
                      const struct change_device *device, struct domain_config *next)
{
    char id[DEVICE_ID_SIZE];
    const bool exists = change_find(described, device, id);
    if (exists && !(device->replaces && domain_find_target(described, device->name)->read_only))
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "%s %s already exists", device->key,
                            device->name);
    int r = domain_config_copy(next, described, call->err);
    json_object_update(next->drives, device->drives);
    if (!r && exists)
        r = machine_config_remove_device(&next->config, id, call->err);
    if (!r && device->disk) {
        memcpy(next->targets[device->disk->number], device->name, DOMAIN_TARGET_SIZE);
        r = machine_config_append_disk(&next->config, device->disk, device->disk->number,
                                       call->err);
        if (!r)
            r = machine_config_refuse_equal_serials(&next->config, next->config.disk_count - 1,
                                                    call->err);
        if (!r) {
            change_order_disk(next);
            change_add_to_boot(&next->config, device);
        }
    } else if (!r && device->nic) {
        r = machine_config_append_net(&next->config, device->nic, device->nic->number, call->err);
    }
    return r ? r : machine_config_check(&next->config, call->err);
}

// `config` has only the device. A drive's former medium is unplugged once the new one is checked.
static int change_plug(struct libvirt_call *call, const struct domain *domain,
                       const struct change_device *device, struct machine_config *config)
{
    char former[DEVICE_ID_SIZE];
    if (device_resolve_paths(domain->client, config, true, call->err) != 0)
        return -call->err->code;
    if (device->nic)
        return definition_provide_networks(call, config)
                   ?: device_call_add_net(domain->client, config, 0, call->err);
    if (device->disk && device_create_disks(call->runtime_dir, config, call->err) < 0)
        return -call->err->code;
    if (change_find(domain->running, device, former) &&
        device_call_remove(domain->client, former, call->flags & FORCE, DEVICE_REMOVE_NS,
                           call->err))
        return error_prefix(call->err, "cannot eject the media");
    return device->disk ? device_call_add_disk(domain->client, config, 0, false, call->err) : 0;
}

static int change_attach(struct libvirt_call *call, struct domain *domain, bool is_update)
{
    auto_domain_xml struct domain_xml xml = {0};
    auto_domain_config struct domain_config added = {0}, running = {0}, saved = {0};
    char id[DEVICE_ID_SIZE];
    if (change_choose(call, domain) || domain_xml_read_device(call, call->arguments[1].text, &xml))
        return -EINVAL;
    if (is_update && !change_get_device(call, domain, &xml, &xml.described).replaces)
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "only the media in an existing CD-ROM drive can be updated. To change "
                            "another device, detach and reattach it");
    if (definition_complete_device(call, domain, &xml, &added))
        return -EINVAL;
    const struct change_device device = change_get_device(call, domain, &xml, &added);
    const bool is_live = call->flags & DOMAIN_LIVE, is_saved = call->flags & DOMAIN_CONFIG;
    if ((is_saved && change_add(call, domain->saved, &device, &saved)) ||
        (is_live && change_add(call, domain->running, &device, &running)))
        return -EINVAL;
    if (device.disk || device.nic)
        change_choose_slot(domain, is_saved ? &saved.config : NULL, &added.config);
    int r = is_live ? change_plug(call, domain, &device, &added.config) : 0;
    if (r || !domain->saved)
        return r;
    json_auto_t *labels = json_pack("{s:O}", "filters", json_object_get(xml.labels, "filters"));
    json_object_update_recursive(domain->labels, labels);
    const json_t *messages = json_object_get(xml.labels, "messages");
    for (size_t i = 0; i < json_array_size(messages); i++)
        domain_add_message(domain, json_string_value(json_array_get(messages, i)));
    if (is_live)
        domain_name_run(domain, domain_names_of(&running));
    if (is_saved)
        r = definition_save(call, domain, &saved);
    else
        r = domain_save_labels(call, domain, NULL)
                ?: device_record_disks(call->runtime_dir, &added.config, call->err);
    if (r && is_live && change_find(&running, &device, id))
        device_call_remove(domain->client, id, true, DEVICE_REMOVE_NS, &(struct error){0});
    return r;
}

static int change_attach_device(struct libvirt_call *call, struct domain *domain)
{
    return change_attach(call, domain, false);
}

static int change_update_device(struct libvirt_call *call, struct domain *domain)
{
    return change_attach(call, domain, true);
}

static int change_detach(struct libvirt_call *call, struct domain *domain)
{
    auto_domain_xml struct domain_xml xml = {0};
    auto_domain_config struct domain_config next = {0};
    char plugged[DEVICE_ID_SIZE], saved[DEVICE_ID_SIZE];
    int r =
        change_choose(call, domain) ?: domain_xml_read_device(call, call->arguments[1].text, &xml);
    if (r)
        return r;
    const struct change_device device = change_get_device(call, domain, &xml, &xml.described);
    const bool is_live = call->flags & DOMAIN_LIVE, is_saved = call->flags & DOMAIN_CONFIG;
    const bool unplugs = is_live && change_find(domain->running, &device, plugged);
    const bool removes = is_saved && change_find(domain->saved, &device, saved);
    if (!device.replaces && (is_live != unplugs || is_saved != removes))
        return libvirt_fail(call, LIBVIRT_NO_DEVICE, "no device with matching %s '%s'", device.key,
                            device.name);
    // The other disks keep their targets, even if no client has chosen them.
    if (is_live)
        domain_name_run(domain, domain_names_of(domain->running));
    if (is_live && domain->saved && domain_save_labels(call, domain, domain->saved))
        return -EIO;
    if (unplugs && device_call_remove(domain->client, plugged, false, DEVICE_REMOVE_NS, call->err))
        return error_prefix(call->err, "cannot detach the device (see `ferry set --remove`)");
    if (!is_saved)
        return 0;
    if (is_live) {
        json_object_del(domain->running->drives, device.name);
        domain_name_run(domain, domain_names_of(domain->running));
    }
    r = domain_config_copy(&next, domain->saved, call->err);
    json_object_del(next.drives, device.name);
    if (!r && removes)
        r = machine_config_remove_device(&next.config, saved, call->err);
    if (!r)
        r = definition_save(call, domain, &next);
    return r && unplugs
               ? error_prefix(call->err,
                              "the device was detached, but will reappear at the next start")
               : r;
}

// ---- sizes ----

// Returns -1, which all readers refuse, for a size that is too large.
static json_int_t change_to_bytes(uint64_t size, unsigned shift)
{
    return size > (uint64_t)INT64_MAX >> shift ? -1 : (json_int_t)(size << shift);
}

static int change_resize_disk(struct libvirt_call *call, struct domain *domain)
{
    const struct disk_config *disk =
        domain_find_disk(call, domain->running, call->arguments[1].text);
    const json_int_t size =
        change_to_bytes(call->arguments[2].number, call->flags & RESIZE_IN_BYTES ? 0 : 10);
    return disk ? domain_call(call, domain, "device.resize",
                              json_pack("{s:s, s:I}", "id", DISK_ID(disk->number), "size", size),
                              NULL)
                : -EINVAL;
}

// libvirt's clients can't show a warning, so added memory that the guest leaves offline is an
// error. `expected` is what live_resize_read_guest_memory() returns once it's all online.
static int change_await_online(struct libvirt_call *call, struct domain *domain, uint64_t expected)
{
    struct retry retry = retry_begin(ACCESS_TIMEOUT_MS, 100);
    do {
        const uint64_t total = live_resize_read_guest_memory(domain->client);
        if (!total || total + MEMORY_BLOCK_SIZE / 2 > expected) // without statistics, we can't tell
            return 0;
    } while (retry_pause(&retry));
    return error_set(call->err, ETIMEDOUT,
                     "the memory was added, but the guest left it offline. Run this as root in the "
                     "guest, and then repeat the command: " LIVE_RESIZE_ONLINE_MEMORY);
}

// Applies a change to either the vCPUs or the memory of a running domain. Planning may round
// resize->memory.wanted up.
static int change_live_size(struct libvirt_call *call, struct domain *domain,
                            struct live_resize *resize)
{
    const bool is_cpus = resize->cpus.wanted;
    const struct size_change *change = is_cpus ? &resize->cpus : &resize->memory;
    json_auto_t *outcome = NULL;
    resize->name = domain->machine;
    resize->dir = call->dir;
    resize->timeout_ns = DEVICE_REMOVE_NS;
    // The first call fails cleanly if the machine is unresponsive.
    if (domain_call(call, domain, "query", NULL, NULL) ||
        live_resize_plan(resize, domain->client, call->err))
        return -call->err->code;
    if (change->deferred.code)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "cannot change the %s: %s",
                            is_cpus ? "vCPU count" : "memory size", change->deferred.message);
    live_resize_begin(resize);
    // Only new blocks can be measured, because earlier ones may already be in the total.
    const uint64_t earlier = MAX(change->previous, change->requested);
    const bool measures = !is_cpus && !resize->has_agent && change->target > earlier;
    const uint64_t before = measures ? live_resize_read_guest_memory(domain->client) : 0;
    if (live_resize_request(domain->client, resize->cpus.target, resize->memory.target,
                            ACCESS_TIMEOUT_MS, call->err) ||
        live_resize_finish(resize, domain->client, &outcome, call->err))
        return -call->err->code;
    const json_t *result = json_object_get(outcome, is_cpus ? "cpus" : "memory");
    const uint64_t actual = json_field_number(result, "actual");
    if (json_field_flag(result, "reached"))
        return before ? change_await_online(call, domain, before + change->target - earlier) : 0;
    return error_set(call->err, ETIMEDOUT,
                     "timed out waiting for the guest, which still has %llu %s. The request is "
                     "still in effect. To withdraw it, set the previous size again",
                     (unsigned long long)(is_cpus ? actual : actual >> 20),
                     is_cpus ? "vCPUs" : "MiB");
}

static int change_saved_memory(struct libvirt_call *call, struct domain *domain, uint64_t size)
{
    const struct machine_config *saved = &domain_select_config(domain, true)->config;
    const uint64_t maximum = MAX(saved->max_memory, saved->memory);
    struct machine_config changes = {.memory = size, .max_memory = saved->max_memory};
    if (call->flags & MAXIMUM) {
        changes.max_memory = saved->max_memory ? size : 0;
    } else if (size < maximum && !saved->resizable) {
        changes.max_memory = maximum; // otherwise the maximum would drop with the size
    }
    return definition_change(call, domain, &changes, CONFIG_MEMORY | CONFIG_MAX_MEMORY);
}

static int change_memory(struct libvirt_call *call, struct domain *domain)
{
    const uint64_t kib = call->arguments[1].number;
    if (kib > MACHINE_MEMORY_LIMIT >> 10)
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "the memory size is too large");
    if (kib < LAYOUT_RAM_MINIMUM >> 10) // the balloon would accept it, and starve the guest
        return libvirt_fail(
            call, LIBVIRT_INVALID_ARGUMENT,
            "the memory size must be at least 16 MiB. A size without a unit is in KiB");
    const uint64_t size = roundup(kib, 1024) << 10;
    struct live_resize resize = {.memory.wanted = size};
    int r = change_choose(call, domain);
    if (!r && call->flags & DOMAIN_LIVE) {
        if (call->flags & MAXIMUM)
            return libvirt_fail(
                call, LIBVIRT_WRONG_STATE,
                "cannot change the maximum memory of a running domain. Use --config "
                "and restart the domain, or add memory with `ferry set --memory`");
        // Added memory has to go first, because the balloon can't take any that is offline.
        const struct machine_config *now = &domain->running->config;
        r = MAX(size, now->memory) > machine_config_boot_size(now).memory ||
                    (size == now->memory && !now->balloon)
                ? change_live_size(call, domain, &resize)
                : domain_call(call, domain, "balloon", json_pack("{s:I}", "size", (json_int_t)size),
                              NULL);
    }
    return r || !(call->flags & DOMAIN_CONFIG)
               ? r
               : change_saved_memory(call, domain, resize.memory.wanted);
}

static int change_cpus(struct libvirt_call *call, struct domain *domain)
{
    const unsigned count = (unsigned)call->arguments[1].number;
    if (!count || count > MACHINE_CPUS_LIMIT)
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "the vCPU count must be from 1 to %d",
                            MACHINE_CPUS_LIMIT);
    int r = change_choose(call, domain);
    if (!r && call->flags & DOMAIN_LIVE) {
        if (call->flags & MAXIMUM)
            return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                                "cannot change the maximum vCPU count of a running domain. Use "
                                "--config and restart the domain");
        r = change_live_size(call, domain, &(struct live_resize){.cpus.wanted = count});
    }
    if (r || !(call->flags & DOMAIN_CONFIG))
        return r;
    const struct machine_config *saved = &domain_select_config(domain, true)->config;
    struct machine_config changes = {.cpus = count, .max_cpus = saved->max_cpus};
    if (call->flags & MAXIMUM) {
        changes.cpus = MIN(saved->cpus, count);
        changes.max_cpus = count;
    } else if (count < saved->cpus && machine_size_max_cpus(saved) == saved->cpus) {
        changes.max_cpus = saved->cpus; // otherwise the maximum would drop with the count
    }
    return definition_change(call, domain, &changes, CONFIG_CPUS | CONFIG_MAX_CPUS);
}

// ---- the title, the description and <metadata> ----

enum { LABEL_DESCRIPTION, LABEL_TITLE, LABEL_METADATA };

static const char *change_find_label(struct libvirt_call *call)
{
    static const char *const keys[] = {[LABEL_DESCRIPTION] = "description",
                                       [LABEL_TITLE] = "title",
                                       [LABEL_METADATA] = "metadata"};
    if (call->arguments[1].number <= LABEL_METADATA)
        return keys[call->arguments[1].number];
    libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "unknown metadata type");
    return NULL;
}

static int change_get_label(struct libvirt_call *call, struct domain *domain)
{
    const char *key = change_find_label(call);
    if (!key)
        return -EINVAL;
    const char *text = json_field_text(domain->labels, key);
    json_auto_t *value = call->arguments[1].number == LABEL_METADATA
                             ? metadata_get(text, call->arguments[2].text ?: "")
                             : json_string(text);
    return json_string_length(value)
               ? libvirt_reply_text(call, json_string_value(value))
               : libvirt_fail(call, LIBVIRT_NO_METADATA,
                              "the requested %s isn't set for this domain", key);
}

static int change_set_label(struct libvirt_call *call, struct domain *domain)
{
    const char *key = change_find_label(call), *text = call->arguments[2].text ?: "";
    if (!key)
        return -EINVAL;
    json_t *value =
        call->arguments[1].number == LABEL_METADATA
            ? metadata_set(json_field_text(domain->labels, key), text,
                           call->arguments[3].text ?: "", call->arguments[4].text ?: "", call->err)
            : json_string(text);
    if (json_object_set_new(domain->labels, key, value) != 0)
        return -EINVAL;
    return change_choose(call, domain) ?: domain_save_labels(call, domain, NULL);
}

const struct libvirt_procedure libvirt_change_procedures[] = {
    {8, "DomainAttachDevice", "Ds", .on_domain = change_attach_device, DOMAIN_EDITS,
     .variant = DOMAIN_LIVE, .note = "disks and NICs"},
    {160, "DomainAttachDeviceFlags", "Dsf", .on_domain = change_attach_device, DOMAIN_EDITS,
     .flags = BOTH},
    {174, "DomainUpdateDeviceFlags", "Dsf", .on_domain = change_update_device, DOMAIN_EDITS,
     .flags = BOTH | FORCE, .note = "changes CD-ROM media by replacing the read-only disk"},
    {13, "DomainDetachDevice", "Ds", .on_domain = change_detach, DOMAIN_EDITS,
     .variant = DOMAIN_LIVE,
     .note = "fails unless the guest releases the device within 30 seconds"},
    {161, "DomainDetachDeviceFlags", "Dsf", .on_domain = change_detach, DOMAIN_EDITS,
     .flags = BOTH},
    {251, "DomainBlockResize", "Dshf", .on_domain = change_resize_disk, .changes = true,
     .live = true, .flags = RESIZE_IN_BYTES, .note = "shrinking isn't supported"},
    {31, "DomainSetMemory", "Dh", .on_domain = change_memory, DOMAIN_EDITS, .variant = DOMAIN_LIVE},
    {30, "DomainSetMaxMemory", "Dh", .on_domain = change_memory, DOMAIN_EDITS, .variant = MAXIMUM},
    {204, "DomainSetMemoryFlags", "Dhf", .on_domain = change_memory, DOMAIN_EDITS,
     .flags = BOTH | MAXIMUM, .note = "setting the saved maximum also sets the saved size"},
    {32, "DomainSetVcpus", "Du", .on_domain = change_cpus, DOMAIN_EDITS, .variant = DOMAIN_LIVE,
     .note = "fails unless the guest releases the vCPUs within 30 seconds"},
    {199, "DomainSetVcpusFlags", "Duf", .on_domain = change_cpus, DOMAIN_EDITS,
     .flags = BOTH | MAXIMUM | HOTPLUGGABLE,
     .note = "a saved count above the maximum raises the maximum"},
    {265, "DomainGetMetadata", "Duof", .on_domain = change_get_label, .flags = BOTH},
    {264, "DomainSetMetadata", "Duooof", .on_domain = change_set_label, DOMAIN_EDITS, .flags = BOTH,
     .note = "shared by the live and saved configurations"},
    {0},
};
