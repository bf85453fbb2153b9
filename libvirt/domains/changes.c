// Changes a running domain, its saved description, or both.
#include <errno.h>

#include "host/machines/device_calls.h"
#include "libvirt/domains/definition.h"
#include "libvirt/procedures.h"

enum { BOTH = DOMAIN_LIVE | DOMAIN_CONFIG, MAXIMUM = 4, RESIZE_IN_BYTES = 1 };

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

struct change_device {
    const char *list, *key; // of a description, and what identifies the device there
    json_t *object;
};

static struct change_device change_get_device(const struct domain_xml *xml)
{
    json_t *disk = json_array_get(json_object_get(xml->description, "disks"), 0);
    json_t *card = json_array_get(json_object_get(xml->description, "nets"), 0);
    return disk ? (struct change_device){"disks", "target", disk}
                : (struct change_device){"nets", "mac", card};
}

static json_t *change_find(const json_t *description, const struct change_device *device)
{
    return json_list_find(json_object_get(description, device->list), device->key,
                          json_field_text(device->object, device->key));
}

// Returns a checked copy of the description with the device, or NULL with a message.
static json_t *change_add(struct libvirt_call *call, const json_t *description,
                          const struct change_device *device)
{
    auto_config struct machine_config config = {0};
    json_auto_t *next = json_deep_copy(description);
    json_array_append(json_object_get(next, device->list), device->object);
    int r = change_find(description, device)
                ? libvirt_fail(call, LIBVIRT_WRONG_STATE, "%s %s already exists", device->key,
                               json_field_text(device->object, device->key))
                : domain_parse_description(next, &config, call->err);
    return r ? NULL : json_incref(next);
}

static int change_plug(struct libvirt_call *call, const struct domain *domain, const json_t *added,
                       struct machine_config *config)
{
    json_auto_t *result = NULL;
    int r = definition_parse_devices(domain, json_object_get(added, "disks"),
                                     json_object_get(added, "nets"), config, call->err)
                ?: definition_provide_networks(call, added);
    if (r)
        return r;
    if (!config->disk_count)
        return device_call_add_net(domain->client, config, 0, true, &result, call->err);
    const struct disk_identity identity = config->disks[0].identity;
    r = device_create_disks(call->runtime_dir, config, call->err);
    config->disks[0].identity = identity;
    return r < 0 ? r
                 : device_call_add_disk(domain->client, config, 0, true, false, &result, call->err);
}

static int change_attach(struct libvirt_call *call, struct domain *domain)
{
    auto_domain_xml struct domain_xml xml = {0};
    auto_config struct machine_config added = {0};
    json_auto_t *running = NULL, *saved = NULL;
    if (change_choose(call, domain) ||
        domain_xml_read_device(call, call->arguments[1].text, &xml) ||
        definition_complete_device(call, domain, xml.description))
        return -EINVAL;
    const struct change_device device = change_get_device(&xml);
    if ((call->flags & DOMAIN_CONFIG && !(saved = change_add(call, domain->saved, &device))) ||
        (call->flags & DOMAIN_LIVE && !(running = change_add(call, domain->running, &device))))
        return -EINVAL;
    int r = running ? change_plug(call, domain, xml.description, &added) : 0;
    if (r || !domain->saved)
        return r;
    if (saved)
        r = definition_save(call, domain, saved);
    else
        r = domain_save_labels(call, domain, running)
                ?: device_record_disks(call->runtime_dir, &added, call->err);
    if (r && running)
        device_call_remove(domain->client, json_field_text(device.object, "id"), true,
                           DEVICE_REMOVE_NS, &(struct error){0});
    return r;
}

static void change_remove_from(json_t *list, const json_t *value)
{
    for (size_t i = json_array_size(list); i-- > 0;)
        if (json_equal(json_array_get(list, i), value))
            json_array_remove(list, i);
}

static int change_detach(struct libvirt_call *call, struct domain *domain)
{
    auto_domain_xml struct domain_xml xml = {0};
    int r =
        change_choose(call, domain) ?: domain_xml_read_device(call, call->arguments[1].text, &xml);
    if (r)
        return r;
    const struct change_device device = change_get_device(&xml);
    const json_t *plugged = change_find(domain->running, &device),
                 *saved = change_find(domain->saved, &device);
    if ((call->flags & DOMAIN_LIVE && !plugged) || (call->flags & DOMAIN_CONFIG && !saved))
        return libvirt_fail(call, LIBVIRT_NO_DEVICE, "no device has the %s '%s'", device.key,
                            json_field_text(device.object, device.key));
    if (call->flags & DOMAIN_LIVE)
        r = device_call_remove(domain->client, json_field_text(plugged, "id"), false,
                               DEVICE_REMOVE_NS, call->err);
    if (r)
        return error_prefix(call->err, "ferry device remove");
    if (!(call->flags & DOMAIN_CONFIG))
        return 0;
    json_auto_t *next = json_deep_copy(domain->saved);
    change_remove_from(json_object_get(next, device.list), saved);
    change_remove_from(json_object_get(next, "boot"), json_object_get(saved, "id"));
    r = definition_save(call, domain, next);
    return r && call->flags & DOMAIN_LIVE
               ? error_prefix(call->err,
                              "the device is unplugged, but will be back at the next start")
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
    const json_t *disk = domain_find_disk(call, domain->running, call->arguments[1].text);
    const json_int_t size =
        change_to_bytes(call->arguments[2].number, call->flags & RESIZE_IN_BYTES ? 0 : 10);
    return disk
               ? domain_call(
                     call, domain, "device.resize",
                     json_pack("{s:s, s:I}", "id", json_field_text(disk, "id"), "size", size), NULL)
               : -EINVAL;
}

static int change_memory(struct libvirt_call *call, struct domain *domain)
{
    const uint64_t kib = call->arguments[1].number;
    const json_int_t size = change_to_bytes(kib / 1024 + (kib % 1024 != 0), 20);
    int r = change_choose(call, domain);
    if (!r && call->flags & DOMAIN_LIVE)
        r = call->flags & MAXIMUM
                ? libvirt_fail(call, LIBVIRT_WRONG_STATE,
                               "the maximum memory only changes at the next start: use --config")
                : domain_call(call, domain, "balloon", json_pack("{s:I}", "size", size), NULL);
    return r || !(call->flags & DOMAIN_CONFIG)
               ? r
               : definition_change(call, domain, json_pack("{s:I}", "memory", size));
}

static int change_cpus(struct libvirt_call *call, struct domain *domain)
{
    const uint64_t count = call->arguments[1].number;
    int r = change_choose(call, domain);
    if (!r && call->flags & DOMAIN_LIVE && count != json_field_number(domain->running, "cpus"))
        return libvirt_fail(call, LIBVIRT_NOT_SUPPORTED,
                            "ferry has no hot plug of CPUs: use --config, and restart the domain");
    return r || !(call->flags & DOMAIN_CONFIG)
               ? r
               : definition_change(call, domain, json_pack("{s:I}", "cpus", (json_int_t)count));
}

// ---- the title and the description ----

static const char *change_find_label(struct libvirt_call *call)
{
    static const char *const keys[] = {"description", "title"};
    if (call->arguments[1].number < sizeof(keys) / sizeof(keys[0]))
        return keys[call->arguments[1].number];
    libvirt_fail(call, LIBVIRT_NOT_SUPPORTED,
                 "ferry keeps <metadata> as a whole: read and edit it in the domain's XML");
    return NULL;
}

static int change_get_label(struct libvirt_call *call, struct domain *domain)
{
    const char *key = change_find_label(call);
    if (!key)
        return -ENOTSUP;
    const char *text = json_field_text(domain->labels, key);
    return *text ? libvirt_reply_text(call, text)
                 : libvirt_fail(call, LIBVIRT_NO_METADATA, "the domain has no %s", key);
}

static int change_set_label(struct libvirt_call *call, struct domain *domain)
{
    const char *key = change_find_label(call);
    if (!key)
        return -ENOTSUP;
    json_object_set_new(domain->labels, key, json_string(call->arguments[2].text ?: ""));
    return change_choose(call, domain) ?: domain_save_labels(call, domain, NULL);
}

const struct libvirt_procedure libvirt_change_procedures[] = {
    {8, "DomainAttachDevice", "Ds", .on_domain = change_attach, DOMAIN_EDITS,
     .variant = DOMAIN_LIVE, .note = "disks and network cards"},
    {160, "DomainAttachDeviceFlags", "Dsf", .on_domain = change_attach, DOMAIN_EDITS,
     .flags = BOTH},
    {13, "DomainDetachDevice", "Ds", .on_domain = change_detach, DOMAIN_EDITS,
     .variant = DOMAIN_LIVE,
     .note = "fails unless the guest releases the device within 30 seconds"},
    {161, "DomainDetachDeviceFlags", "Dsf", .on_domain = change_detach, DOMAIN_EDITS,
     .flags = BOTH},
    {251, "DomainBlockResize", "Dshf", .on_domain = change_resize_disk, .changes = true,
     .live = true, .flags = RESIZE_IN_BYTES, .note = "disks only grow"},
    {31, "DomainSetMemory", "Dh", .on_domain = change_memory, DOMAIN_EDITS, .variant = DOMAIN_LIVE},
    {30, "DomainSetMaxMemory", "Dh", .on_domain = change_memory, DOMAIN_EDITS, .variant = MAXIMUM},
    {204, "DomainSetMemoryFlags", "Dhf", .on_domain = change_memory, DOMAIN_EDITS,
     .flags = BOTH | MAXIMUM,
     .note = "the saved description has one size, which is also the maximum"},
    {32, "DomainSetVcpus", "Du", .on_domain = change_cpus, DOMAIN_EDITS, .variant = DOMAIN_LIVE,
     .note = "no hot plug"},
    {199, "DomainSetVcpusFlags", "Duf", .on_domain = change_cpus, DOMAIN_EDITS,
     .flags = BOTH | MAXIMUM,
     .note = "the saved description has one number, which is also the maximum"},
    {265, "DomainGetMetadata", "Duof", .on_domain = change_get_label, .flags = BOTH,
     .note = "the title and the description"},
    {264, "DomainSetMetadata", "Duooof", .on_domain = change_set_label, DOMAIN_EDITS, .flags = BOTH,
     .note = "the running and the saved domain share them"},
    {0},
};
