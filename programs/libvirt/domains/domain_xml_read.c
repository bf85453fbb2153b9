// Reads a domain's XML. xml_take.h explains why nodes are taken.
#include <ctype.h>
#include <errno.h>
#include <fnmatch.h>

#include "base/text/hex.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "host/images/import/appliance_rules.h"
#include "programs/libvirt/domains/domain_xml.h"
#include "programs/libvirt/domains/vnc_port.h"
#include "programs/libvirt/xml_rest.h"
#include "vmm/config/nic_changes.h"
#include "vmm/cpu/cpu_model.h"

enum { TEXT_LIMIT = 1 << 20, MIB = 1 << 20 };

#define AGENT_CHANNEL "org.qemu.guest_agent.0"
#define NETWORK_DISK  "*://*|rbd:*"

struct reading {
    struct domain_xml *xml;
    struct machine_config *config; // that of xml->described
    struct error *err;
    bool has_vnc;
    uint64_t addresses[MACHINE_DISKS_LIMIT];     // from the targets, in the order of the disks
    uint64_t pci_addresses[MACHINE_DISKS_LIMIT]; // by the numbers of the disks; 0: none
};

static const char *reading_optional(const struct xml_node *node, const char *path)
{
    return *xml_take_text(node, path) ? xml_text(node, path) : NULL;
}

// Returns `path`, and notes an obstacle if it's relative to the server's working directory.
static const char *reading_path(struct domain_xml *xml, const char *path)
{
    if (path && *path && *path != '/')
        xml_note(xml->refused, "path '%.200s' must be absolute", path);
    return path;
}

// ---- disks ----

static uint64_t reading_boot_order(const struct xml_node *disk)
{
    const struct xml_node *os = xml_find(disk->parent->parent, "os");
    const char *kind = xml_is(disk, "@device", "cdrom") ? "cdrom" : "hd";
    uint64_t order = 0, position = 0;
    bool has_cdrom = false;
    if (appliance_parse_number(xml_take_text(disk, "boot/@order"), 1, &order))
        return order;
    for (const struct xml_node *boot = os ? os->children : NULL; boot; boot = boot->next) {
        position += strcmp(boot->name, "boot") == 0;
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

static const char *reading_file_of(struct domain_xml *xml, const struct xml_node *node)
{
    return reading_path(xml, reading_optional(node, "source/@file")
                                 ?: xml_take_text(node, "source/@dev"));
}

// Reads the chain of <backingStore> below a qcow2 disk. The headers of the files have the formats.
static int reading_backing_files(struct domain_xml *xml, struct disk_config *disk,
                                 const struct xml_node *node, struct error *err)
{
    int r = 0;
    while (!r && (node = xml_find(node, "backingStore")) && xml_find(node, "source")) {
        xml_take_if(node, "@type", "file|block");
        xml_take_if(node, "format/@type", "raw|qcow2");
        r = disk_config_allow_backing(disk, reading_file_of(xml, node), err);
    }
    return r;
}

// `virsh detach-disk` leaves an overlay's base out. The inventory knows it, as for a disk called
// raw.
static void reading_base(struct domain_xml *xml, struct disk_config *disk,
                         const struct xml_node *node)
{
    const char *base = reading_file_of(xml, node);
    if (!*base)
        return;
    disk->base = (char *)base;
    disk->is_raw = xml_take_if(node, "format/@type", "raw");
    xml_take_if(node, "format/@type", "qcow2"); // the check of the base's contents refuses that
    xml_take_if(node, "@type", "file|block");
}

// Appends the disk to the configuration.
static int reading_add_disk(struct domain_xml *xml, const struct xml_node *node, struct error *err)
{
    struct machine_config *config = &xml->described.config;
    const unsigned number = config->disk_count;
    struct disk_source *source = &xml->sources[number];
    const char *path = reading_file_of(xml, node);
    if (!*path && xml_take_if(node, "source/@name", NETWORK_DISK)) {
        path = xml_text(node, "source/@name");
        xml_take(node, "source/@protocol"); // the name repeats it
    }
    xml->is_cdrom[number] = xml_take_if(node, "@device", "cdrom");
    xml->boot_orders[number] = reading_boot_order(node);
    source->is_untyped = !*xml_text(node, "driver/@type");
    xml_take_if(node, "driver/@type", "raw");
    strcpy(xml->described.targets[number], xml_text(node, "target/@dev"));
    struct disk_config disk = {
        .path = (char *)path,
        .read_only = xml_take(node, "readonly") || xml->is_cdrom[number],
        .is_qcow2 = xml_take_if(node, "driver/@type", "qcow2"),
    };
    if (xml_take_if(node, "blockio/@logical_block_size", "512|4096"))
        disk.sector_size = xml_is(node, "blockio/@logical_block_size", "512") ? 512 : 4096;
    if (disk.read_only) { // these settings only concern writes
        xml_take(node, "@snapshot");
        xml_take(node, "shareable");
    }
    if (xml_is(node, "driver/@cache", "directsync"))
        domain_xml_add_message(xml, "cache='directsync' is treated as 'writethrough'");
    if (xml_take_if(node, "driver/@cache", "writethrough|directsync") && !disk.read_only)
        disk.cache = BLOCK_CACHE_WRITETHROUGH;
    else if (xml_take_if(node, "driver/@cache", "none"))
        disk.cache = BLOCK_CACHE_NONE;
    else if (xml_take_if(node, "driver/@cache", "unsafe"))
        disk.cache = BLOCK_CACHE_UNSAFE;
    if (xml_take_if(node, "driver/@type", DOMAIN_OVERLAY_FORMAT))
        reading_base(xml, &disk, xml_find(node, "backingStore"));
    int r = disk_config_set_serial(&disk, xml_take_text(node, "serial"), err)
                ?: machine_config_append_disk(config, &disk, number, err);
    if (!r && *disk.serial)
        r = machine_config_refuse_equal_serials(config, config->disk_count - 1, err);
    if (!r && xml_is(node, "@type", "volume"))
        r = machine_config_set_text(&source->pool, xml_take_text(node, "source/@pool"), err)
                ?: machine_config_set_text(&source->volume, xml_take_text(node, "source/@volume"),
                                           err);
    return !r && disk.is_qcow2 ? reading_backing_files(xml, &config->disks[number], node, err) : r;
}

// Moves the last disk to its place in the order of the targets.
static void reading_place_disk(struct reading *reading, const struct xml_node *node)
{
    struct disk_config *disks = reading->config->disks;
    size_t at = reading->config->disk_count - 1;
    const struct disk_config added = disks[at];
    const bool is_cdrom = reading->xml->is_cdrom[added.number];
    const uint64_t address = is_cdrom ? UINT64_MAX : libvirt_address_of(node);
    if (!is_cdrom)
        reading->pci_addresses[added.number] = reading_pci_address(node);
    for (; at && reading->addresses[at - 1] > address; at--) {
        reading->addresses[at] = reading->addresses[at - 1];
        disks[at] = disks[at - 1];
    }
    reading->addresses[at] = address;
    disks[at] = added;
}

static int reading_disk(struct reading *reading, const struct xml_node *node)
{
    struct domain_xml *xml = reading->xml;
    if (!xml_is(node, "@type", "|file|block|volume") && !xml_is(node, "source/@name", NETWORK_DISK))
        return 0;
    xml_take(node, "@type");
    const char *target = xml_take_text(node, "target/@dev");
    json_t *drives = xml->described.drives;
    const bool is_cdrom = xml_is(node, "@device", "cdrom");
    const bool is_empty = !*reading_file_of(xml, node) && !*xml_text(node, "source/@volume") &&
                          !xml_is(node, "@type", "network");
    if (is_empty && xml_is(node, "@device", "floppy")) {
        domain_xml_add_message(xml, "the empty floppy drive is ignored");
        xml_take_whole(node);
        return 0;
    }
    if (!*target || strlen(target) >= DOMAIN_TARGET_SIZE ||
        domain_find_target(&xml->described, target) || json_object_get(drives, target))
        return error_set(reading->err, EINVAL, "<target dev='%.20s'>: invalid or duplicate name",
                         target);
    if (is_cdrom)
        json_object_set(drives, target, json_boolean(reading_boot_order(node) == 1));
    if (is_cdrom && is_empty) {
        xml_take_whole(node); // the guest has no device until a medium brings its own settings
        return 0;
    }
    if (reading->config->disk_count == MACHINE_DISKS_LIMIT)
        return error_set(reading->err, ENOTSUP, "too many disks (maximum: %d)",
                         MACHINE_DISKS_LIMIT);
    if (!xml_take_if(node, "target/@bus", "|virtio"))
        domain_xml_add_message(
            xml,
            "%s (bus %.20s) is attached as a %svirtio disk, so the guest needs a virtio driver",
            target, xml_take_text(node, "target/@bus"), is_cdrom ? "read-only " : "");
    const int r = reading_add_disk(xml, node, reading->err);
    if (!r)
        reading_place_disk(reading, node);
    return r;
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

// ---- NICs ----

static int reading_filter(struct reading *reading, const struct xml_node *filter,
                          struct net_config *nic)
{
    if (!xml_take_if(filter, "@filter",
                     "clean-traffic|no-mac-spoofing|no-ip-spoofing|no-arp-spoofing"))
        return 0;
    reading->xml->has_filter[nic->number] = true;
    if (!xml_is(filter, "@filter", "clean-traffic"))
        domain_xml_add_message(reading->xml,
                               "<filterref filter='%s'>: replaced with clean-traffic, which checks "
                               "both MAC and IP addresses",
                               xml_text(filter, "@filter"));
    int r = 0;
    for (const struct xml_node *node = filter->children; node && !r; node = node->next) {
        if (!xml_is_at(node, "parameter") || !xml_take_if(node, "@name", "IP"))
            continue;
        if (nic->rules.address)
            return error_set(reading->err, ENOTSUP,
                             "<filterref>: only one IP address per NIC is supported");
        r = nic_rules_set_option(&nic->rules, "ip", xml_take_text(node, "@value"), reading->err);
    }
    return r;
}

static int reading_nic(struct reading *reading, const struct xml_node *node)
{
    static const struct nic_kind {
        const char *type;
        enum net_kind kind;
        const char *source;
    } kinds[] = {
        {"network", NET_NAMED, "source/@network"},
        {"bridge", NET_NAMED, "source/@bridge"},
        {"ethernet", NET_TAP, "target/@dev"},
        {"direct", NET_MACVTAP, "source/@dev"},
        {"client", NET_SOCKET, "source/@path"},
        {"user", NET_USER, NULL},
        {0},
    };
    struct machine_config *config = reading->config;
    const struct nic_kind *kind = kinds;
    while (kind->type && !xml_take_if(node, "@type", kind->type))
        kind++;
    if (!kind->type)
        return 0;
    const unsigned number = config->net_count;
    struct net_config nic = {.kind = kind->kind};
    if (kind->source)
        nic.interface = (char *)xml_take_text(node, kind->source);
    reading->xml->is_bridge[number] = xml_is(node, "@type", "bridge");
    xml_take_if(node, "source/@mode", "bridge");
    if (nic.kind == NET_MACVTAP && xml_take_if(node, "source/@mode", "|vepa"))
        domain_xml_add_message(reading->xml, "macvtap uses bridge mode, so guests on the same host "
                                             "interface can communicate directly");
    const char *mac = xml_take_text(node, "mac/@address");
    if (*mac && net_config_parse_mac(mac, nic.mac, reading->err) != 0)
        return -EINVAL;
    const int r = machine_config_append_net(config, &nic, number, reading->err);
    if (r || nic.kind != NET_NAMED)
        return r;
    return reading_filter(reading, xml_find(node, "filterref"), &config->nets[number]);
}

// As with QEMU, PCI addresses decide the guest's order of NICs, and so which one is eth0.
static void reading_order_nics(const struct xml_node **nics, size_t count)
{
    for (size_t first = 0; first < count; first++)
        for (size_t second = first + 1; second < count; second++) {
            const struct xml_node *nic = nics[second];
            const uint64_t address = reading_pci_address(nic);
            if (address && address < reading_pci_address(nics[first])) {
                nics[second] = nics[first];
                nics[first] = nic;
            }
        }
}

// Reads "-netdev user,hostfwd=... -device virtio-net-pci,..." at `arg`. Before libvirt 9.0, these
// QEMU arguments were the only way to forward a port. Other arguments are left for xml_rest.c.
static int reading_qemu_nic(struct reading *reading, const struct xml_node *arg)
{
    const char *id = strstr(xml_text(arg, "@value"), ",id=");
    char net[NET_FORWARDS_SIZE] = "user", address[16], host[6], guest[6], pattern[128];
    if (!xml_is(arg, "@value", "user,*") || !id)
        return 0;
    id += strlen(",id=");
    snprintf(pattern, sizeof(pattern), "@(virtio-net|e1000|rtl8139)*,netdev=%.*s?(,*)",
             (int)strcspn(id, ",()*"), id);
    const struct xml_node *device = arg->parent->children;
    while (device && fnmatch(pattern, xml_text(device, "@value"), FNM_EXTMATCH) != 0)
        device = device->next;
    if (!device)
        return 0;
    const char *options = xml_take_text(device, "@value"), *mac = strstr(options, ",mac=");
    if (mac)
        text_list_add(net, sizeof(net), ",", "%.*s", (int)strcspn(mac + 1, ","), mac + 1);
    for (const char *at = xml_take_text(arg, "@value"); (at = strchr(at + 1, ','));) {
        const char *protocol = strncmp(at, ",hostfwd=udp", 12) == 0 ? "udp" : "tcp";
        if (sscanf(at, ",hostfwd%*[=tcpud]:%15[0-9.]:%5[0-9]-:%5[0-9]", address, host, guest) == 3)
            text_list_add(net, sizeof(net), ",", "%s=%s/%s:%s", protocol, address, host, guest);
        else if (sscanf(at, ",hostfwd%*[=tcpud:]%5[0-9]-:%5[0-9]", host, guest) == 2)
            text_list_add(net, sizeof(net), ",", "%s=%s:%s", protocol, host, guest);
        else if (strncmp(at, ",id=", 4) != 0)
            xml_note(reading->xml->refused, "-netdev option '%.*s' isn't supported: remove it",
                     (int)strcspn(at + 1, ","), at + 1);
    }
    domain_xml_add_message(reading->xml,
                           "QEMU option -device %.80s is converted to a virtio NIC (--net %s)",
                           options, net);
    return machine_config_add_net(reading->config, net, reading->err);
}

// ---- other devices ----

// Returns the VNC port that a <graphics> asks for: 0 for any, or -1 for none.
static int reading_port_of(struct domain_xml *xml, const struct xml_node *node)
{
    const struct xml_node *listen = xml_find(node, "listen");
    const char *attribute = xml_take_text(node, "@listen"), *fixed = xml_take_text(node, "@port");
    const char *address = reading_optional(listen, "@address") ?: attribute;
    const bool has_socket = xml_take(node, "@socket") || xml_is(listen, "@type", "socket");
    uint64_t port = 0;
    xml_take_whole(listen); // each address but loopback gets a message
    if (!xml_take_if(node, "@autoport", "yes"))
        units_parse_number(fixed, UINT16_MAX, &port);
    const bool has_port = !xml_take_if(node, "@autoport", "no") || port;
    if (has_socket)
        domain_xml_add_message(
            xml, "the graphics socket is ignored. To create one, use `ferry screen --socket`");
    if (has_socket || xml_is(listen, "@type", "none") ||
        (xml_find(node, "@passwd") && !*xml_text(node, "@passwd"))) // which admits no user
        return -1;
    if (xml_is(listen, "@type", "network") ||
        (*address && strcmp(address, "localhost") != 0 && strcmp(address, "127.0.0.1") != 0))
        domain_xml_add_message(
            xml, "VNC only listens on 127.0.0.1. Use an SSH tunnel for remote access");
    return has_port ? (int)port : -1;
}

static int reading_graphics(struct reading *reading, const struct xml_node *node)
{
    json_t *labels = reading->xml->labels;
    const char *password = xml_take_text(node, "@passwd"), *type = xml_take_text(node, "@type");
    const bool is_vnc = xml_is(node, "@type", "|vnc");
    xml_take(node, "");
    reading->config->screen = true;
    if (!is_vnc)
        domain_xml_add_message(reading->xml, "the display uses VNC instead of %.20s", type);
    if (!is_vnc &&
        (!xml_is(node, "@type", "spice") || json_is_object(json_object_get(labels, "vnc")))) {
        xml_take_whole(node);
        return 0;
    }
    if (is_vnc && reading->has_vnc) // or one password would replace the other
        return error_set(reading->err, ENOTSUP,
                         "only one <graphics type='vnc'> element is supported");
    reading->has_vnc |= is_vnc;
    const int port = reading_port_of(reading->xml, node);
    if (port > 0 && port < VNC_FIRST_PORT)
        xml_note(reading->xml->refused, "<graphics port>: use port %d or higher", VNC_FIRST_PORT);
    if (port >= 0 && strlen(password) > VNC_PASSWORD_LENGTH)
        xml_note(reading->xml->refused, "<graphics passwd>: VNC passwords are limited to %d bytes",
                 VNC_PASSWORD_LENGTH);
    if (port >= 0)
        json_object_set_new(labels, "vnc",
                            json_pack("{s:i, s:s}", "port", port, "password", password));
    return 0;
}

static int reading_share(struct reading *reading, const struct xml_node *node)
{
    if (!xml_is(node, "@type", "|mount"))
        return 0;
    const struct share_config share = {.path = (char *)xml_take_text(node, "source/@dir"),
                                       .tag = (char *)xml_take_text(node, "target/@dir"),
                                       .read_only = xml_take(node, "readonly")};
    if (!xml_take_if(node, "driver/@type", "virtiofs"))
        domain_xml_add_message(reading->xml, "the guest must mount '%s' as virtiofs instead of 9p",
                               share.tag);
    reading_path(reading->xml, share.path);
    return machine_config_append_share(reading->config, &share, reading->err);
}

// Reads the devices of which a machine has one at most.
static void reading_single_devices(struct machine_config *config, const struct xml_node *devices)
{
    config->rng = xml_take(devices, "rng");
    config->balloon = !xml_take_if(xml_take(devices, "memballoon"), "@model", "none");
    if (!xml_is(devices, "video/model/@type", "none") && xml_take(devices, "video"))
        config->screen = true;
    if (xml_take_if(devices, "serial/@type", "|pty|stdio|vc|null"))
        xml_take(devices, "serial");
}

// If `result` is an error, records it as an obstacle so that reading can continue after `node`.
static void reading_note(struct reading *reading, const struct xml_node *node, int result)
{
    if (!result)
        return;
    xml_note(reading->xml->refused, "%s", reading->err->message);
    xml_take_whole(node);
}

static void reading_devices(struct reading *reading, const struct xml_node *devices)
{
    const struct xml_node *nics[MACHINE_NETS_LIMIT], *node = devices ? devices->children : NULL;
    size_t nic_count = 0;
    for (; node; node = node->next) {
        int r = 0;
        if (xml_is_at(node, "channel"))
            reading->config->guest_agent |= xml_take_if(node, "target/@name", AGENT_CHANNEL);
        else if (xml_is_at(node, "disk"))
            r = reading_disk(reading, node);
        else if (xml_is_at(node, "graphics"))
            r = reading_graphics(reading, node);
        else if (xml_is_at(node, "filesystem"))
            r = reading_share(reading, node);
        else if (xml_is_at(node, "interface") && nic_count < MACHINE_NETS_LIMIT)
            nics[nic_count++] = node;
        else if (xml_is_at(node, "interface"))
            r = error_set(reading->err, ENOTSUP, "too many NICs (maximum: %d)", MACHINE_NETS_LIMIT);
        reading_note(reading, node, r);
    }
    reading_order_nics(nics, nic_count);
    for (size_t i = 0; i < nic_count; i++)
        reading_note(reading, nics[i], reading_nic(reading, nics[i]));
    reading_single_devices(reading->config, devices);
    reading_order_disks(reading);
}

// ---- the domain ----

// Returns the size in bytes, or 0 if the element is missing.
static uint64_t reading_size(struct domain_xml *xml, const struct xml_node *node)
{
    uint64_t bytes = 0;
    xml_take(node, "@unit");
    if (node && !appliance_parse_number(xml_take_text(node, ""), libvirt_unit_of(node), &bytes))
        xml_note(xml->refused,
                 "invalid <%s> value '%.40s': expected an integer with a unit such as 'MiB'",
                 node->name, node->text);
    return bytes;
}

static void reading_memory(struct reading *reading, const struct xml_node *root)
{
    const uint64_t all = reading_size(reading->xml, xml_find(root, "memory"));
    const uint64_t current = reading_size(reading->xml, xml_find(root, "currentMemory"));
    if (current && current + MIB <= all)
        domain_xml_add_message(reading->xml,
                               "ignoring <currentMemory> (%llu MiB): the guest will start with all "
                               "of its memory. Use `ferry balloon` to reclaim some",
                               (unsigned long long)current / MIB);
    reading->config->memory = ((all ?: current) + MIB - 1) / MIB * MIB;
}

// Unlike with QEMU, host-passthrough doesn't imply nesting: a <feature> has to require it.
static int reading_nested(struct reading *reading, const struct xml_node *root)
{
    bool is_required = false, is_disabled = false;
    for (const struct xml_node *node = xml_next(root, "domain/cpu/feature"); node;
         node = xml_next(node, "domain/cpu/feature")) {
        if (!xml_is(node, "@name", "vmx|svm") || !xml_is(node, "@policy", "|require|force|disable"))
            continue;
        is_disabled |= xml_is(node, "@policy", "disable");
        is_required |= !xml_is(node, "@policy", "disable");
        xml_take_whole(node);
    }
    return is_required || is_disabled
               ? cpu_model_set_nested(&reading->config->cpu_model, is_required, reading->err)
               : 0;
}

static int reading_cpus(struct reading *reading, const struct xml_node *root)
{
    const char *all = reading_optional(root, "vcpu") ?: "1";
    const char *current = reading_optional(root, "vcpu/@current") ?: all;
    uint64_t count = 0;
    if (!appliance_parse_number(current, 1, &count) || !count || count > MACHINE_CPUS_LIMIT)
        xml_note(reading->xml->refused, "invalid <vcpu> value '%.40s': expected 1 to %d", current,
                 MACHINE_CPUS_LIMIT);
    else
        reading->config->cpus = (unsigned)count;
    if (!appliance_parse_number(all, 1, &count) || count < reading->config->cpus)
        xml_note(reading->xml->refused,
                 "invalid <vcpu> value '%.40s': expected at least the current count", all);
    else if (count > MACHINE_CPUS_LIMIT)
        domain_xml_add_message(reading->xml, "<vcpu>: the maximum is reduced to %d",
                               MACHINE_CPUS_LIMIT);
    reading->config->max_cpus = count < MACHINE_CPUS_LIMIT ? (unsigned)count : MACHINE_CPUS_LIMIT;
    const bool is_own = xml_take_if(root, "cpu/model", "x86-64-v*|host,*");
    const int r = machine_config_set_text(
        &reading->config->cpu_model, is_own ? xml_text(root, "cpu/model") : "host", reading->err);
    return r ? r : reading_nested(reading, root);
}

static int reading_set_path(struct reading *reading, char **member, const struct xml_node *node)
{
    const char *path = reading_path(reading->xml, reading_optional(node, ""));
    return machine_config_set_text(member, path, reading->err);
}

// Secure Boot only verifies anything once keys are enrolled, which variables_choose() checks.
static void reading_secure_boot(struct domain_xml *xml, const struct xml_node *os)
{
    bool is_capable = xml_is(os, "loader/@secure", "yes") || xml_is(os, "loader", "*secboot*");
    bool chooses_keys = xml_find(os, "nvram/@template");
    for (const struct xml_node *node = xml_find(os, "firmware/feature"); node; node = node->next) {
        chooses_keys |= xml_is(node, "@name", "enrolled-keys");
        if (xml_take_if(node, "@name", "secure-boot")) {
            is_capable |= xml_take_if(node, "@enabled", "yes");
            xml->disables_secure_boot = xml_take_if(node, "@enabled", "no");
        }
    }
    if (is_capable)
        domain_xml_add_message(xml, SECURE_BOOT_IS_OFF);
    snprintf(xml->vars_template, PATH_MAX, "%s", xml_text(os, "nvram/@template"));
    xml->expects_keys = (is_capable && !chooses_keys) || xml_is(os, "loader", "*[.-]ms[.-]*") ||
                        xml_is(os, "nvram/@template", "*[.-]ms[.-]*|*secboot*|*snakeoil*|*suse-*");
    xml->leaves_secure_boot_open = xml_is(os, "@firmware", "efi") && !xml->expects_keys &&
                                   !xml_find(os, "firmware/feature") && !xml_find(os, "nvram");
}

static int reading_os(struct reading *reading, const struct xml_node *os)
{
    struct machine_config *config = reading->config;
    xml_take_if(os, "loader", "|*ovmf*|*edk2*|*seabios*");
    const bool wants_uefi = xml_take_if(os, "@firmware", "efi") ||
                            xml_is(os, "loader/@type", "pflash") ||
                            xml_is(os, "loader", "*ovmf*|*edk2*");
    int r = reading_set_path(reading, &config->kernel, xml_find(os, "kernel"))
                ?: reading_set_path(reading, &config->initrd, xml_find(os, "initrd"))
                ?: machine_config_set_text(&config->append, xml_take_text(os, "cmdline"), reading->err);
    if (!config->kernel && (config->initrd || *xml_text(os, "cmdline")))
        xml_note(reading->xml->refused, "<initrd> and <cmdline> require <kernel>");
    if (config->kernel && wants_uefi) {
        domain_xml_add_message(reading->xml, "<kernel> is booted directly, without UEFI firmware");
        xml_take_whole(xml_find(os, "nvram"));
    }
    if (config->kernel)
        config->firmware = FIRMWARE_NONE;
    else
        config->firmware = wants_uefi ? FIRMWARE_UEFI : FIRMWARE_BIOS;
    if (!r && config->firmware == FIRMWARE_UEFI)
        r = reading_set_path(reading, &config->firmware_vars, xml_find(os, "nvram"));
    reading_secure_boot(reading->xml, os);
    // reading_boot_order() gives the disks their order.
    for (const struct xml_node *node = os ? os->children : NULL; node; node = node->next)
        if (xml_is_at(node, "boot") && !xml_take_if(node, "@dev", "hd|cdrom") &&
            node == xml_find(os, "boot"))
            xml_note(
                reading->xml->refused,
                "<boot dev='%.20s'>: ferry can only boot from disks. List 'hd' or 'cdrom' first",
                xml_take_text(node, "@dev"));
    return r;
}

static void reading_actions(struct machine_config *config, const struct xml_node *root)
{
    xml_take_if(root, "on_reboot", "restart|destroy");
    xml_take_if(root, "on_crash", "restart|destroy|preserve");
    config->on_reboot = xml_is(root, "on_reboot", "destroy") ? ON_REBOOT_EXIT : ON_REBOOT_RESTART;
    if (!xml_take(root, "devices/panic"))
        config->on_panic = ON_PANIC_IGNORE;
    else if (xml_is(root, "on_crash", "*restart"))
        config->on_panic = ON_PANIC_RESET;
    else
        config->on_panic = xml_is(root, "on_crash", "preserve") ? ON_PANIC_PAUSE : ON_PANIC_CRASH;
}

// libvirt's UUIDs needn't have hyphens.
static void reading_add_uuid(struct domain_xml *xml, const char *given)
{
    struct uuid *uuid = &xml->described.config.uuid;
    xml->has_uuid = *given;
    if (*given && uuid_parse(given, uuid) != 0 &&
        !(strlen(given) == 2 * sizeof(*uuid) && hex_parse(given, uuid->bytes, sizeof(*uuid))))
        xml_note(xml->refused, "invalid UUID '%.60s'. Omit <uuid> to generate one", given);
}

// Returns <metadata> as the client has written it, plus the namespaces that <domain> declares.
static json_t *reading_metadata(const char *text, const struct xml_node *root)
{
    const struct xml_node *node = xml_find(root, "metadata");
    if (!node)
        return json_string("");
    xml_take_whole(node);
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
        (struct json_field[]){{"name", json_string(xml_take_text(root, "name"))},
                              {"title", json_string(xml_take_text(root, "title"))},
                              {"description", json_string(xml_take_text(root, "description"))},
                              {"metadata", reading_metadata(text, root)},
                              {"filters", json_object()},
                              {"vnc", json_null()},
                              {"messages", json_array()},
                              {0}});
}

static int reading_convert(struct libvirt_call *call, const char *text, const struct xml_node *root,
                           struct domain_xml *xml)
{
    struct error *err = call->err;
    struct reading reading = {.xml = xml, .config = &xml->described.config, .err = err};
    if (!xml_is_at(root, "domain") || memmem(text, root->begin, "<!DOCTYPE", 9))
        return error_set(err, EINVAL, "expected a <domain> document without a DTD");
    xml->labels = reading_labels(text, root);
    if (!xml->labels)
        return error_set(
            err, EINVAL,
            "<metadata> must be well-formed on its own. Declare its namespaces within the element");
    xml->described.drives = json_object();
    xml->dropped = json_array();
    xml->refused = json_array();
    if (!xml->refused || machine_config_init(reading.config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    const struct xml_notes notes = {.dropped = xml->dropped,
                                    .changed = json_object_get(xml->labels, "messages"),
                                    .refused = xml->refused};
    reading_actions(reading.config, root);
    reading_add_uuid(xml, xml_take_text(root, "uuid"));
    reading_memory(&reading, root);
    reading_devices(&reading, xml_find(root, "devices"));
    for (const struct xml_node *arg = xml_find(root, "commandline/arg"); arg; arg = arg->next)
        reading_note(&reading, arg, reading_qemu_nic(&reading, arg));
    return reading_cpus(&reading, root) ?: reading_os(&reading, xml_find(root, "os")) ?: xml_check_rest(call, root, &notes);
}

int domain_xml_read(struct libvirt_call *call, const char *text, struct domain_xml *xml)
{
    struct xml_node *root = NULL;
    text += strspn(text, " \t\r\n");
    int r = strlen(text) > TEXT_LIMIT
                ? error_set(call->err, EINVAL, "the XML document exceeds 1 MiB")
                : xml_tree_parse(text, strlen(text), &root, call->err);
    if (!r)
        r = reading_convert(call, text, root, xml);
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
    const size_t drives = json_object_size(xml->described.drives);
    const size_t disks = config->disk_count - xml->is_cdrom[0];
    if (!r && drives + disks + config->net_count != 1)
        return libvirt_fail(
            call, LIBVIRT_UNSUPPORTED_XML,
            "expected a single <disk> or <interface>. For other devices, edit the domain XML");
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
