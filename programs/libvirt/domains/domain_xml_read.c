// The reader of `ferry image import`, with further rules for a machine that runs in place: it keeps
// its identity, its files and its networks.
#include <ctype.h>
#include <errno.h>
#include <stdarg.h>

#include "base/cleanup.h"
#include "base/text/hex.h"
#include "base/units.h"
#include "host/images/import/appliance_rules.h"
#include "host/networks/subnet.h"
#include "programs/libvirt/domains/domain_xml.h"
#include "programs/libvirt/domains/vnc_port.h"
#include "vmm/config/card_changes.h"

enum { TEXT_LIMIT = 1 << 20 };

#define NETWORK_DISK "*://*|rbd:*"
#define VEPA_CHANGE                                                                                \
    "the macvtap has the mode bridge, so guests on one card reach each other directly"

struct reading {
    struct appliance appliance; // first, because the rules only get this member
    struct domain_xml *xml;
    uint64_t addresses[MACHINE_DISKS_LIMIT];     // from the targets, in the order of the disks
    uint64_t pci_addresses[MACHINE_DISKS_LIMIT]; // by the numbers of the disks; 0: none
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

// Returns a number by which Linux sorts the device, or 0 if it has no address.
static uint64_t reading_pci_address(const struct xml_node *device)
{
    static const char *const parts[] = {"address/@bus", "address/@slot", "address/@function"};
    uint64_t address = 0;
    if (!xml_is(device, "address/@type", "pci"))
        return 0;
    for (size_t i = 0; i < sizeof(parts) / sizeof(parts[0]); i++)
        address = address << 8 | (strtoul(xml_text(device, parts[i]), NULL, 0) & UINT8_MAX);
    return address;
}

static const char *reading_file_of(const struct xml_node *node)
{
    return reading_optional(node, "source/@file") ?: xml_text(node, "source/@dev");
}

// Appends the disk to the description.
static int reading_add_disk(struct domain_xml *xml, const struct xml_node *node, struct error *err)
{
    struct machine_config *config = &xml->described.config;
    const unsigned number = config->disk_count;
    struct disk_source *source = &xml->sources[number];
    const char *path = reading_file_of(node);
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
    // `virsh detach-disk` leaves the base out. The inventory knows it, as for a disk called raw.
    const char *base = reading_file_of(xml_find(node, "backingStore"));
    if (xml_is(node, "driver/@type", DOMAIN_OVERLAY_FORMAT) && *base) {
        disk.base = (char *)base;
        disk.is_raw = xml_is(node, "backingStore/format/@type", "raw");
    }
    int r = disk_config_set_serial(&disk, xml_text(node, "serial"), err)
                ?: machine_config_append_disk(config, &disk, number, err);
    if (!r && *disk.serial)
        r = machine_config_refuse_equal_serials(config, config->disk_count - 1, err);
    if (!r && xml_is(node, "@type", "volume"))
        r = machine_config_set_text(&source->pool, xml_text(node, "source/@pool"), err)
                ?: machine_config_set_text(&source->volume, xml_text(node, "source/@volume"), err);
    for (node = xml_find(node, "backingStore");
         !r && disk.is_qcow2 && node && xml_find(node, "source");
         node = xml_find(node, "backingStore"))
        r = disk_config_allow_backing(&config->disks[number], reading_file_of(node), err);
    return r;
}

static int reading_take_disk(struct appliance *a, const struct xml_node *node, struct error *err)
{
    uint64_t *addresses = ((struct reading *)a)->addresses;
    struct domain_config *described = &reading_result(a)->described;
    struct disk_config *disks = described->config.disks;
    const char *target = xml_text(node, "target/@dev");
    size_t at = described->config.disk_count;
    json_t *drives = json_object_get(reading_result(a)->labels, "drives");
    const bool is_empty = !*reading_file_of(node) && !reading_optional(node, "source/@volume") &&
                          !xml_is(node, "@type", "network");
    if (is_empty && xml_is(node, "@device", "floppy")) {
        appliance_report(a, "the empty floppy drive is left out");
        return RULE_SKIP_CHILDREN;
    }
    if (!*target || strlen(target) >= DOMAIN_TARGET_SIZE || domain_find_target(described, target) ||
        json_object_get(drives, target))
        return error_set(err, EINVAL, "each disk needs a <target dev> of its own, such as vda");
    if (xml_is(node, "@device", "cdrom")) {
        json_object_set(drives, target, json_boolean(reading_boot_order(node) == 1));
        if (is_empty)
            return RULE_SKIP_CHILDREN;
    }
    if (at == MACHINE_DISKS_LIMIT)
        return error_set(err, ENOTSUP, "a machine has at most %d disks", MACHINE_DISKS_LIMIT);
    if (!xml_is(node, "target/@bus", "|virtio"))
        appliance_report(a, "%s (bus %.20s) becomes a %svirtio disk, which needs that driver",
                         target, xml_text(node, "target/@bus"),
                         xml_is(node, "@device", "cdrom") ? "read-only " : "");
    const uint64_t address =
        xml_is(node, "@device", "cdrom") ? UINT64_MAX : libvirt_address_of(node);
    int r = reading_add_disk(reading_result(a), node, err);
    if (r)
        return r;
    const struct disk_config added = disks[at];
    if (address != UINT64_MAX)
        ((struct reading *)a)->pci_addresses[added.number] = reading_pci_address(node);
    for (; at && addresses[at - 1] > address; at--) {
        addresses[at] = addresses[at - 1];
        disks[at] = disks[at - 1];
    }
    addresses[at] = address;
    disks[at] = added;
    return 0;
}

// As with QEMU, PCI addresses decide the guest's order of disks, and targets only where there are
// none.
static void reading_order_disks(const struct reading *reading)
{
    struct machine_config *config = &reading->xml->described.config;
    const uint64_t *addresses = reading->pci_addresses;
    struct disk_config *const end = config->disks + config->disk_count;
    for (struct disk_config *first = config->disks; first < end; first++)
        for (struct disk_config *second = first + 1; second < end; second++)
            if (addresses[second->number] && addresses[second->number] < addresses[first->number]) {
                const struct disk_config earlier = *second;
                *second = *first;
                *first = earlier;
            }
}

// A revert would overwrite a disk that its user has excluded from snapshots.
static int reading_check_snapshot(struct appliance *a, const struct xml_node *node,
                                  struct error *err)
{
    const struct xml_node *disk = node->parent;
    if (xml_find(disk, "readonly") || xml_is(disk, "@device", "cdrom") ||
        xml_is(node, "", "default|internal"))
        return 0;
    return error_set(
        err, ENOTSUP,
        "<disk snapshot='%.20s'> of %.20s: ferry's snapshots are internal, and a revert "
        "restores all writable disks: remove the attribute if that may include this "
        "disk",
        node->text, xml_text(disk, "target/@dev"));
}

static int reading_take_card(struct appliance *a, const struct xml_node *node, struct error *err)
{
    static const struct {
        const char *type;
        enum net_kind kind;
        const char *source;
    } kinds[] = {
        {"network", NET_NAMED, "source/@network"}, {"bridge", NET_NAMED, "source/@bridge"},
        {"ethernet", NET_TAP, "target/@dev"},      {"direct", NET_MACVTAP, "source/@dev"},
        {"client", NET_SOCKET, "source/@path"},    {"user", NET_USER, NULL},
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
    if (card.kind == NET_MACVTAP && !xml_find(node, "source/@mode")) // libvirt's default is vepa
        appliance_report(a, VEPA_CHANGE);
    xml->has_filter[config->net_count] = xml_find(node, "filterref") != NULL;
    if (*mac && net_config_parse_mac(mac, card.mac, err) != 0)
        return -EINVAL;
    return machine_config_append_net(config, &card, config->net_count, err);
}

// These two belong to the last card.
static int reading_take_filter(struct appliance *a, const struct xml_node *node, struct error *err)
{
    if (!xml_is(node->parent, "@type", "network|bridge") ||
        !xml_is(node, "@filter", "clean-traffic|no-mac-spoofing|no-ip-spoofing|no-arp-spoofing"))
        return error_set(err, ENOTSUP,
                         "<filterref filter='%.40s'>: ferry only has clean-traffic, for cards in a "
                         "network or on a bridge",
                         xml_text(node, "@filter"));
    return 0;
}

static int reading_take_address(struct appliance *a, const struct xml_node *node, struct error *err)
{
    struct machine_config *config = &reading_result(a)->described.config;
    struct card_rules *rules = &config->nets[config->net_count - 1].rules;
    if (rules->address)
        return error_set(err, ENOTSUP, "<filterref>: a card with a filter has one IP address");
    return card_rules_set_option(rules, "ip", xml_text(node, "@value"), err) ?: RULE_SKIP_CHILDREN;
}

// Returns the VNC port that a <graphics> asks for: 0 for any, or -1 for none.
static int reading_port_of(struct appliance *a, const struct xml_node *node)
{
    const char *address = reading_optional(node, "listen/@address") ?: xml_text(node, "@listen");
    uint64_t port = 0;
    if (xml_find(node, "@socket") || xml_is(node, "listen/@type", "socket"))
        appliance_report(a, "the screen has no socket: `ferry screen --socket` makes one");
    if (xml_find(node, "@socket") || xml_is(node, "listen/@type", "socket|none") ||
        (xml_find(node, "@passwd") && !*xml_text(node, "@passwd"))) // which admits no user
        return -1;
    if (xml_is(node, "listen/@type", "network") ||
        (*address && strcmp(address, "localhost") != 0 && strcmp(address, "127.0.0.1") != 0))
        appliance_report(a, "the screen's port is only open at 127.0.0.1: use an SSH tunnel");
    if (!xml_is(node, "@autoport", "yes"))
        units_parse_number(xml_text(node, "@port"), UINT16_MAX, &port);
    return port || !xml_is(node, "@autoport", "no") ? (int)port : -1;
}

static int reading_take_graphics(struct appliance *a, const struct xml_node *node,
                                 struct error *err)
{
    json_t *labels = reading_result(a)->labels;
    const char *password = xml_text(node, "@passwd");
    const bool is_vnc = xml_is(node, "@type", "|vnc");
    a->screen = true;
    if (!is_vnc)
        appliance_report(a, "viewers reach the screen by VNC instead of %.20s",
                         xml_text(node, "@type"));
    if (!is_vnc &&
        (!xml_is(node, "@type", "spice") || json_is_object(json_object_get(labels, "vnc"))))
        return RULE_SKIP_CHILDREN;
    const int port = reading_port_of(a, node);
    if (port > 0 && port < VNC_FIRST_PORT)
        return error_set(err, ENOTSUP, "<graphics port>: VNC's ports begin at %d", VNC_FIRST_PORT);
    if (port >= 0 && strlen(password) > VNC_PASSWORD_LENGTH)
        return error_set(err, ENOTSUP, "<graphics passwd>: a password for VNC has up to %d bytes",
                         VNC_PASSWORD_LENGTH);
    if (port >= 0)
        json_object_set_new(labels, "vnc",
                            json_pack("{s:i, s:s}", "port", port, "password", password));
    return 0;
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

    // What the guest or its user may notice
    {RULE_REPORTED, "domain/sysinfo", .text = "the guest gets ferry's SMBIOS data instead"},
    {RULE_MAPPED, "clock/@offset", .when = {"", "utc"}},
    {RULE_REPORTED, "clock/@offset", .text = "the guest's clock starts in UTC"},
    {RULE_REPORTED, "devices/serial|console", .when = {"@type", "file"},
     .text = "the guest's output is in `ferry logs` instead"},
    {RULE_REPORTED, "serial|console/log", .text = "the guest's output is in `ferry logs` instead"},
    {RULE_REPORTED, "interface/mtu", .text = "the card has the MTU of its network"},
    {RULE_REPORTED, "disk/driver/@cache", .when = {"", "writethrough|directsync"},
     .text = "the disk has a write cache, so only what the guest flushes outlasts a host's crash"},
    {RULE_REPORTED, "filterref/@filter", .when = {"", "no-*-spoofing"},
     .text = "the card gets clean-traffic, which checks both its MAC and its IP address"},
    {RULE_REPORTED, "disk/driver/@error_policy|@rerror_policy",
     .text = "the guest waits while the host has no space, and gets all other errors"},

    // What is harmless: tuning, and what clients add by default
    {RULE_DROPPED, .path = "domain/genid|maxMemory|memoryBacking|*tune|on_crash|on_lockfailure|pm"},
    {RULE_DROPPED, .path = "domain/cpu|features|clock/[!@]*"},
    {RULE_DROPPED, .path = "domain/vcpu|cpu/@cpuset|@deprecated_features"},
    {RULE_DROPPED, .path = "clock/@adjustment|@basis|@timezone"},
    {RULE_DROPPED, .path = "os/smbios"},
    {RULE_DROPPED, "os/type/@machine", .when = {"", "rhel*|ubuntu*|microvm|isapc"}},
    {RULE_DROPPED, .path = "os/nvram|loader/@template|@templateFormat|@stateless"},
    {RULE_DROPPED, "os/nvram/@format", .when = {"", "raw"}},
    {RULE_DROPPED, .path = "devices/sound|audio"},
    {RULE_DROPPED, "devices/redirdev|channel", .when = {"@type", "spice*|qemu-vdagent"}},
    {RULE_DROPPED, "devices/watchdog", .when = {"@model", "itco"}},
    {RULE_DROPPED, .path = "video/*"},
    {RULE_DROPPED, .path = "serial|console/target/@port"},
    {RULE_DROPPED, .path = "disk/@model"},
    {RULE_DROPPED, .path = "disk/target/@tray|@removable|@rotation_rate"},
    {RULE_DROPPED, .path = "disk/source/@mode"},
    {RULE_DROPPED,
     .path = "disk/driver/@iommu|@ats|@packed|@page_per_vq|@discard_no_unref|iothreads"},
    {RULE_DROPPED, .path = "blockio/@physical_block_size|@discard_granularity"},
    {RULE_DROPPED, .path = "interface/@trustGuestRxFilters"},
    {RULE_DROPPED, .path = "interface/mac|source/@check|@portid"},
    {RULE_DROPPED, "filterref/parameter", .when = {"@name", "CTRL_IP_LEARNING"}},
    {RULE_DROPPED, "filesystem/@accessmode", .when = {"", "passthrough"}},
    {RULE_DROPPED, .path = "graphics/@keymap|@sharePolicy|@websocket|@connected|@powerControl|"
                           "@tlsPort|image|jpeg|zlib|playback|streaming|mouse|gl|audio"},
    {RULE_DROPPED, "graphics/@defaultMode", .when = {"", "any|insecure"}},
    {RULE_DROPPED, "graphics/clipboard", .when = {"@copypaste", "yes"}},
    {RULE_DROPPED, .path = "graphics/filetransfer"},

    {RULE_MAPPED, "devices/graphics", .take = reading_take_graphics},
    {RULE_MAPPED, "graphics/@type|@port|@autoport|@listen|@socket|@passwd|listen",
     .take = reading_skip},
    {RULE_REFUSED, "graphics/*", .text = "ferry's screen only has a port and a password"},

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
    {RULE_MAPPED, "disk/@snapshot", .take = reading_check_snapshot},
    {RULE_MAPPED, "disk/serial|address", .take = reading_skip},
    {RULE_MAPPED, .path = "disk/source|driver/@pool|@volume|@name|@protocol|@cache"},
    {RULE_MAPPED, "disk/driver/@type", .when = {"", "raw|qcow2|" DOMAIN_OVERLAY_FORMAT}},
    {RULE_REFUSED, "disk/driver/@type",
     .text = "convert this disk to raw or qcow2 first (qemu-img convert)"},
    {RULE_MAPPED, .path = "disk|backingStore/backingStore"},
    {RULE_MAPPED, .path = "backingStore/@type|@index|source"},
    {RULE_MAPPED, "backingStore/format", .take = reading_skip},

    {RULE_MAPPED, "devices/interface", .when = {"@type", "network|bridge|ethernet|user"},
     .take = reading_take_card},
    {RULE_MAPPED, "devices/interface", .when = {"@type", "direct|client"},
     .take = reading_take_card},
    {RULE_REFUSED, "devices/interface",
     .text = "use the type network, bridge, direct, ethernet or user"},
    {RULE_MAPPED, .path = "interface/source|target|mac"},
    {RULE_MAPPED, .path = "interface/source|target/@network|@bridge|@path|@dev|@managed"},
    {RULE_MAPPED, "interface/source/@mode", .when = {"", "bridge"}},
    {RULE_REPORTED, "interface/source/@mode", .when = {"", "vepa"}, .text = VEPA_CHANGE},
    {RULE_REFUSED, "interface/source/@mode", .text = "ferry's macvtaps have the mode bridge"},
    {RULE_MAPPED, "interface/model", .when = {"@type", "virtio*"}},
    {RULE_REPORTED, "interface/model", .text = "the card becomes a virtio card"},
    {RULE_MAPPED, "domain/devices/interface/filterref", .take = reading_take_filter},
    {RULE_MAPPED, .path = "filterref/@filter"},
    {RULE_MAPPED, "interface/filterref/parameter", .when = {"@name", "IP"},
     .take = reading_take_address},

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
    reading->xml->leaves_secure_boot_open =
        xml_is(root, "os/@firmware", "efi") && !xml_find(root, "os/firmware/feature");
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
                              {"drives", json_object()},
                              {"filters", json_object()},
                              {"vnc", json_null()},
                              {0}});
}

static json_t *reading_split_lines(const char *text)
{
    json_t *lines = json_array();
    for (const char *end; (end = strchr(text, '\n')); text = end + 1) {
        json_t *line = json_stringn(text, (size_t)(end - text));
        json_array_append_new(lines, line ?: json_string("(a text that isn't UTF-8)"));
    }
    return lines;
}

void domain_xml_add_message(struct domain_xml *xml, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    json_array_append_new(json_object_get(xml->labels, "messages"),
                          json_vsprintf(format, arguments));
    va_end(arguments);
}

static int reading_convert(const char *text, const struct xml_node *root, struct domain_xml *xml,
                           struct error *err)
{
    if (!xml_is_at(root, "domain") || memmem(text, root->begin, "<!DOCTYPE", 9))
        return error_set(err, EINVAL, "the document must be a <domain>, without a DTD");
    xml->labels = reading_labels(text, root);
    if (!xml->labels)
        return error_set(err, EINVAL,
                         "<metadata> is not well-formed by itself: declare its namespaces there");
    auto_free struct reading *reading = calloc(1, sizeof(*reading));
    if (!reading || machine_config_init(&xml->described.config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    reading->xml = xml;
    int r = libvirt_domain_read(&reading->appliance, in_place_rules, root, err);
    const char *refused = reading->appliance.refused;
    xml->dropped = reading_split_lines(reading->appliance.dropped);
    xml->refused = reading_split_lines(refused);
    json_object_set_new(xml->labels, "messages", reading_split_lines(reading->appliance.reported));
    if (*refused)
        return error_set(err, ENOTSUP, "%.*s%s", (int)strcspn(refused, "\n"), refused,
                         json_array_size(xml->refused) > 1
                             ? " (`ferry libvirt check FILE` lists the other obstacles)"
                             : "");
    reading_order_disks(reading);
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
    const struct machine_config *config = &xml->described.config;
    const size_t drives = json_object_size(json_object_get(xml->labels, "drives"));
    const size_t disks = config->disk_count - xml->is_cdrom[0];
    if (!r && drives + disks + config->net_count != 1)
        return libvirt_fail(
            call, LIBVIRT_UNSUPPORTED_XML,
            "give one <disk> or one <interface>. For other devices, edit the domain");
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
    json_decref(xml->dropped);
    json_decref(xml->refused);
}
