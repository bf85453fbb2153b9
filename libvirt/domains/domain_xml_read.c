// The reader of `ferry image import`, with further rules for a machine that runs in place: it keeps
// its identity, its files and its networks.
#include <ctype.h>
#include <errno.h>

#include "base/cleanup.h"
#include "base/text/hex.h"
#include "host/images/import/appliance_rules.h"
#include "libvirt/domains/domain_xml.h"
#include "vmm/config/card_changes.h"

enum { TEXT_LIMIT = 1 << 20 };

#define NETWORK_DISK "*://*|rbd:*"

struct reading {
    struct appliance appliance; // first, because the rules only get this member
    struct domain_xml *xml;
    uint64_t addresses[MACHINE_DISKS_LIMIT];
};

static struct domain_xml *reading_result(struct appliance *a)
{
    return ((struct reading *)a)->xml;
}

static const char *reading_optional(const struct xml_node *node, const char *path)
{
    return *xml_text(node, path) ? xml_text(node, path) : NULL;
}

static int reading_skip(struct appliance *a, const struct xml_node *node, struct error *err)
{
    return RULE_SKIP_CHILDREN;
}

// The server's working directory means nothing to a client.
static int reading_check_path(struct appliance *a, const struct xml_node *node, struct error *err)
{
    return !*node->text || *node->text == '/'
               ? 0
               : error_set(err, EINVAL, "the path '%.200s' must be absolute", node->text);
}

// ---- devices ----

static uint64_t reading_boot_order(const struct xml_node *disk)
{
    const struct xml_node *os = xml_find(disk->parent->parent, "os");
    const char *kind = xml_is(disk, "@device", "cdrom") ? "cdrom" : "hd";
    uint64_t order = 0, position = 0;
    bool has_cdrom = false;
    if (appliance_parse_number(xml_text(disk, "boot/@order"), 1, &order))
        return order;
    for (const struct xml_node *boot = os ? os->children : NULL; boot; boot = boot->next) {
        position++;
        has_cdrom |= xml_is(boot, "@dev", "cdrom");
        if (!order && xml_is(boot, "@dev", kind))
            order = position;
    }
    return has_cdrom ? order : 0;
}

// Appends the disk to the description.
static int reading_add_disk(struct domain_xml *xml, const struct xml_node *node, struct error *err)
{
    struct machine_config *config = &xml->described.config;
    const unsigned number = config->disk_count;
    struct disk_source *source = &xml->sources[number];
    const char *path = reading_optional(node, "source/@file") ?: xml_text(node, "source/@dev");
    if (!*path && xml_is(node, "source/@name", NETWORK_DISK))
        path = xml_text(node, "source/@name");
    xml->is_cdrom[number] = xml_is(node, "@device", "cdrom");
    xml->boot_orders[number] = reading_boot_order(node);
    source->is_untyped = !*xml_text(node, "driver/@type");
    strcpy(xml->described.targets[number], xml_text(node, "target/@dev"));
    struct disk_config disk = {.path = (char *)path,
                               .read_only = xml->is_cdrom[number] || xml_find(node, "readonly"),
                               .is_qcow2 = xml_is(node, "driver/@type", "qcow2"),
                               .sector_size =
                                   xml_is(node, "blockio/@logical_block_size", "4096") ? 4096 : 0};
    if (xml_is(node, "driver/@cache", "none|directsync"))
        disk.cache = BLOCK_CACHE_NONE;
    else if (xml_is(node, "driver/@cache", "unsafe"))
        disk.cache = BLOCK_CACHE_UNSAFE;
    int r = machine_config_append_disk(config, &disk, number, err);
    if (!r && xml_is(node, "@type", "volume"))
        r = machine_config_set_text(&source->pool, xml_text(node, "source/@pool"), err)
                ?: machine_config_set_text(&source->volume, xml_text(node, "source/@volume"), err);
    for (node = xml_find(node, "backingStore");
         !r && disk.is_qcow2 && node && xml_find(node, "source");
         node = xml_find(node, "backingStore"))
        r = disk_config_allow_backing(
            &config->disks[number],
            reading_optional(node, "source/@file") ?: xml_text(node, "source/@dev"), err);
    return r;
}

static int reading_take_disk(struct appliance *a, const struct xml_node *node, struct error *err)
{
    uint64_t *addresses = ((struct reading *)a)->addresses;
    struct domain_config *described = &reading_result(a)->described;
    struct disk_config *disks = described->config.disks;
    const char *target = xml_text(node, "target/@dev");
    size_t at = described->config.disk_count;
    if (xml_is(node, "@device", "cdrom|floppy") && !reading_optional(node, "source/@file") &&
        !reading_optional(node, "source/@dev") && !reading_optional(node, "source/@volume") &&
        !xml_is(node, "@type", "network")) {
        appliance_report(a, "<disk device='%s'> without a medium", xml_text(node, "@device"));
        return RULE_SKIP_CHILDREN;
    }
    if (!*target || strlen(target) >= DOMAIN_TARGET_SIZE || domain_find_target(described, target))
        return error_set(err, EINVAL, "each disk needs a <target dev> of its own, such as vda");
    if (at == MACHINE_DISKS_LIMIT)
        return error_set(err, ENOTSUP, "a machine has at most %d disks", MACHINE_DISKS_LIMIT);
    if (!xml_is(node, "target/@bus", "|virtio"))
        appliance_report(a, "<target bus='%.20s'> of %s, which becomes a virtio disk",
                         xml_text(node, "target/@bus"), target);
    const uint64_t address =
        xml_is(node, "@device", "cdrom") ? UINT64_MAX : libvirt_address_of(node);
    int r = reading_add_disk(reading_result(a), node, err);
    if (r)
        return r;
    const struct disk_config added = disks[at];
    for (; at && addresses[at - 1] > address; at--) {
        addresses[at] = addresses[at - 1];
        disks[at] = disks[at - 1];
    }
    addresses[at] = address;
    disks[at] = added;
    return 0;
}

static int reading_take_card(struct appliance *a, const struct xml_node *node, struct error *err)
{
    static const struct {
        const char *type;
        enum net_kind kind;
        const char *source;
    } kinds[] = {
        {"network", NET_NAMED, "source/@network"},
        {"bridge", NET_NAMED, "source/@bridge"},
        {"ethernet", NET_TAP, "target/@dev"},
        {"client", NET_SOCKET, "source/@path"},
        {"user", NET_USER, NULL},
    };
    struct domain_xml *xml = reading_result(a);
    struct machine_config *config = &xml->described.config;
    const char *mac = xml_text(node, "mac/@address");
    size_t i = 0;
    if (config->net_count == MACHINE_NETS_LIMIT)
        return error_set(err, ENOTSUP, "a machine has at most %d network cards",
                         MACHINE_NETS_LIMIT);
    while (kinds[i].source && !xml_is(node, "@type", kinds[i].type))
        i++;
    struct net_config card = {.kind = kinds[i].kind,
                              .interface =
                                  kinds[i].source ? (char *)xml_text(node, kinds[i].source) : NULL};
    xml->is_bridge[config->net_count] = xml_is(node, "@type", "bridge");
    if (*mac && net_config_parse_mac(mac, card.mac, err) != 0)
        return -EINVAL;
    return machine_config_append_net(config, &card, config->net_count, err);
}

static int reading_take_share(struct appliance *a, const struct xml_node *node, struct error *err)
{
    const struct share_config share = {.path = (char *)xml_text(node, "source/@dir"),
                                       .tag = (char *)xml_text(node, "target/@dir"),
                                       .read_only = xml_find(node, "readonly")};
    return machine_config_append_share(&reading_result(a)->described.config, &share, err);
}

static int reading_check_boot(struct appliance *a, const struct xml_node *node, struct error *err)
{
    return node == xml_find(node->parent, "boot") && !xml_is(node, "@dev", "hd|cdrom")
               ? error_set(err, ENOTSUP,
                           "<boot dev='%.20s'>: ferry only boots from disks and ISO images",
                           xml_text(node, "@dev"))
               : RULE_SKIP_CHILDREN;
}

static const struct appliance_rule in_place_rules[] = {
    // reading_add_settings() and reading_labels() take these.
    {RULE_MAPPED, "domain/@type|@id|name|uuid|title|description|metadata", .take = reading_skip},
    {RULE_MAPPED, "domain/on_reboot", .when = {"", "restart|destroy"}},
    {RULE_MAPPED, "domain/on_crash", .when = {"", "restart|destroy|preserve"}},
    {RULE_MAPPED, "devices/rng|memballoon|panic", .take = reading_skip},
    {RULE_MAPPED, "cpu/model", .when = {"", "x86-64-v*|host,*"}, .take = reading_skip},
    {RULE_MAPPED, "os/boot", .take = reading_check_boot},
    {RULE_MAPPED, "os/kernel|initrd|nvram", .take = reading_check_path},
    {RULE_MAPPED, "disk|backingStore|filesystem/source/@file|@dev|@dir",
     .take = reading_check_path},

    // Tuning, and what clients add by default
    {RULE_DROPPED,
     .path = "domain/genid|sysinfo|maxMemory|memoryBacking|*tune|on_crash|on_lockfailure|pm"},
    {RULE_DROPPED, .path = "domain/cpu|features|clock/[!@]*"},
    {RULE_DROPPED, .path = "os/smbios"},
    {RULE_DROPPED, .path = "devices/sound|audio"},
    {RULE_DROPPED, "devices/redirdev|channel", .when = {"@type", "spice*|qemu-vdagent"}},
    {RULE_DROPPED, "devices/watchdog", .when = {"@model", "itco"}},
    {RULE_DROPPED, .path = "video/*"},
    {RULE_DROPPED, "devices/serial|console", .when = {"@type", "file"}},
    {RULE_DROPPED, .path = "serial|console/log"},

    {RULE_REFUSED, "devices/hostdev", .text = "ferry can't pass devices of the host to a guest"},
    {RULE_REFUSED, "devices/tpm", .text = "ferry has no TPM"},
    {RULE_REFUSED, "os/nvram/@format", .when = {"", "qcow2"},
     .text = "the UEFI variables must be in a raw file"},

    {RULE_MAPPED, "domain/devices/disk", .when = {"@type", "|file|block|volume"},
     .take = reading_take_disk},
    {RULE_MAPPED, "domain/devices/disk", .when = {"source/@name", NETWORK_DISK},
     .take = reading_take_disk},
    {RULE_REFUSED, "devices/disk",
     .text = "use a file, a block device or a volume, or add the disk with `ferry set`"},
    {RULE_MAPPED, "disk/@device", .when = {"", "disk|cdrom"}},
    {RULE_REFUSED, "disk/@device", .text = "ferry has neither floppy drives nor SCSI passthrough"},
    {RULE_MAPPED, .path = "disk/source|driver/@pool|@volume|@name|@protocol|@cache"},
    {RULE_MAPPED, "disk/driver/@type", .when = {"", "raw|qcow2"}},
    {RULE_REFUSED, "disk/driver/@type",
     .text = "convert this disk to raw or qcow2 first (qemu-img convert)"},
    {RULE_MAPPED, .path = "disk|backingStore/backingStore"},
    {RULE_MAPPED, .path = "backingStore/@type|@index|source"},
    {RULE_MAPPED, "backingStore/format", .take = reading_skip},

    {RULE_MAPPED, "devices/interface", .when = {"@type", "network|bridge|ethernet|user"},
     .take = reading_take_card},
    {RULE_MAPPED, "devices/interface", .when = {"@type", "client"}, .take = reading_take_card},
    {RULE_REFUSED, "devices/interface", .text = "use the type network, bridge, ethernet or user"},
    {RULE_MAPPED, "interface/source|target", .take = reading_skip},
    {RULE_MAPPED, "interface/model", .when = {"@type", "virtio*"}},
    {RULE_DROPPED, .path = "interface/model|mtu"},

    {RULE_MAPPED, "devices/filesystem", .when = {"driver/@type", "virtiofs"},
     .take = reading_take_share},
    {RULE_REFUSED, "devices/filesystem", .text = "shared folders need <driver type='virtiofs'/>"},
    {RULE_MAPPED, .path = "filesystem/source"},
    {RULE_MAPPED, "filesystem/@type|driver|target|readonly|binary", .take = reading_skip},
    {0},
};

// ---- the domain ----

static int reading_set_path(char **member, const char *text, struct error *err)
{
    return machine_config_set_text(member, *text ? text : NULL, err);
}

static enum on_panic reading_on_panic(const struct xml_node *root)
{
    if (!xml_find(root, "devices/panic"))
        return ON_PANIC_IGNORE;
    if (xml_is(root, "on_crash", "*restart"))
        return ON_PANIC_RESET;
    return xml_is(root, "on_crash", "preserve") ? ON_PANIC_PAUSE : ON_PANIC_CRASH;
}

static int reading_add_settings(const struct reading *reading, const struct xml_node *root,
                                struct error *err)
{
    const struct appliance *a = &reading->appliance;
    struct machine_config *config = &reading->xml->described.config;
    const char *model =
        xml_is(root, "cpu/model", "x86-64-v*|host,*") ? xml_text(root, "cpu/model") : "host";
    config->firmware = *a->files[APPLIANCE_KERNEL] ? FIRMWARE_NONE : a->firmware;
    config->cpus = a->cpus ?: 1;
    config->memory = a->memory;
    config->screen = a->screen;
    config->guest_agent = a->guest_agent;
    config->rng = xml_find(root, "devices/rng");
    config->balloon = !xml_is(root, "devices/memballoon/@model", "none");
    config->on_reboot = xml_is(root, "on_reboot", "destroy") ? ON_REBOOT_EXIT : ON_REBOOT_RESTART;
    config->on_panic = reading_on_panic(root);
    const char *variables = config->firmware == FIRMWARE_UEFI ? xml_text(root, "os/nvram") : "";
    if (machine_config_set_text(&config->cpu_model, model, err) ||
        machine_config_set_text(&config->append, a->append, err) ||
        reading_set_path(&config->kernel, a->files[APPLIANCE_KERNEL], err) ||
        reading_set_path(&config->initrd, a->files[APPLIANCE_INITRD], err) ||
        reading_set_path(&config->firmware_vars, variables, err))
        return -ENOMEM;
    return 0;
}

// libvirt's UUIDs needn't have hyphens.
static int reading_add_uuid(struct domain_xml *xml, const char *given, struct error *err)
{
    struct uuid *uuid = &xml->described.config.uuid;
    xml->has_uuid = *given;
    if (*given && uuid_parse(given, uuid) != 0 &&
        !(strlen(given) == 2 * sizeof(*uuid) && hex_parse(given, uuid->bytes, sizeof(*uuid))))
        return error_set(err, EINVAL, "'%.60s' is not a UUID", given);
    return 0;
}

// Returns <metadata> as the client has written it, plus the namespaces that <domain> declares.
static json_t *reading_metadata(const char *text, const struct xml_node *root)
{
    const struct xml_node *node = xml_find(root, "metadata");
    if (!node)
        return json_string("");
    const char *element = text + node->begin, *root_end = strchr(text + root->begin, '>');
    const size_t head = strcspn(element, " \t\r\n/>");
    struct byte_writer out = {0};
    byte_writer_bytes(&out, element, head);
    for (const char *at = text + root->begin; (at = strstr(at + 1, "xmlns:")) && at < root_end;) {
        const char *quote = strpbrk(at, "'\""), *end = quote ? strchr(quote + 1, *quote) : NULL;
        if (end && isspace((unsigned char)at[-1]) &&
            !memmem(element, strcspn(element, ">"), at, (size_t)(quote - at)))
            byte_writer_bytes(&out, at - 1, (size_t)(end - at) + 2);
        at = end ?: root_end;
    }
    byte_writer_bytes(&out, element + head, node->end - node->begin - head);
    struct xml_node *checked = NULL;
    if (!out.failed && xml_tree_parse((const char *)out.data, out.length, &checked, NULL))
        out.failed = true;
    xml_tree_free(checked);
    json_t *metadata = out.failed ? NULL : json_stringn((const char *)out.data, out.length);
    byte_writer_free(&out);
    return metadata;
}

static json_t *reading_labels(const char *text, const struct xml_node *root)
{
    return json_from_fields(
        (struct json_field[]){{"name", json_string(xml_text(root, "name"))},
                              {"title", json_string(xml_text(root, "title"))},
                              {"description", json_string(xml_text(root, "description"))},
                              {"metadata", reading_metadata(text, root)},
                              {0}});
}

static int reading_convert(const char *text, const struct xml_node *root, struct domain_xml *xml,
                           struct error *err)
{
    if (!xml_is_at(root, "domain") || memmem(text, root->begin, "<!DOCTYPE", 9))
        return error_set(err, EINVAL, "the document must be a <domain>, without a DTD");
    xml->labels = reading_labels(text, root);
    xml->dropped = malloc(2 * APPLIANCE_LIST_SIZE);
    if (!xml->labels)
        return error_set(err, EINVAL,
                         "<metadata> is not well-formed by itself: declare its namespaces there");
    auto_free struct reading *reading = calloc(1, sizeof(*reading));
    if (!reading || machine_config_init(&xml->described.config) != 0 || !xml->dropped)
        return error_set(err, ENOMEM, "out of memory");
    reading->xml = xml;
    int r = libvirt_domain_read(&reading->appliance, in_place_rules, root, err);
    snprintf(xml->dropped, 2 * APPLIANCE_LIST_SIZE, "%s%s", reading->appliance.reported,
             reading->appliance.dropped);
    if (!r)
        r = reading_add_uuid(xml, xml_text(root, "uuid"), err);
    return r ? r : reading_add_settings(reading, root, err);
}

int domain_xml_read(struct libvirt_call *call, const char *text, struct domain_xml *xml)
{
    struct xml_node *root = NULL;
    text += strspn(text, " \t\r\n");
    int r = strlen(text) > TEXT_LIMIT
                ? error_set(call->err, EINVAL, "the document is longer than 1 MiB")
                : xml_tree_parse(text, strlen(text), &root, call->err);
    if (!r)
        r = reading_convert(text, root, xml, call->err);
    xml_tree_free(root);
    if (r)
        call->code = r == -ENOTSUP ? LIBVIRT_UNSUPPORTED_XML : LIBVIRT_INVALID_XML;
    return r;
}

int domain_xml_read_device(struct libvirt_call *call, const char *text, struct domain_xml *xml)
{
    const char *declaration_end = strncmp(text, "<?xml", 5) == 0 ? strstr(text, "?>") : NULL;
    json_auto_t *whole = json_sprintf("<domain><devices>%s</devices></domain>",
                                      declaration_end ? declaration_end + 2 : text);
    int r = domain_xml_read(call, json_string_value(whole) ?: "", xml);
    if (!r && xml->described.config.disk_count + xml->described.config.net_count != 1)
        return libvirt_fail(call, LIBVIRT_UNSUPPORTED_XML,
                            "give one <disk> with a source, or one <interface>. For other devices, "
                            "edit the domain");
    return r;
}

void domain_xml_free(struct domain_xml *xml)
{
    domain_config_free(&xml->described);
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++) {
        free(xml->sources[i].pool);
        free(xml->sources[i].volume);
    }
    json_decref(xml->labels);
    free(xml->dropped);
}
