// Reads the Open Virtualization Format (DMTF DSP0243), with the extensions of VMware, VirtualBox
// and `ferry snapshot export`.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "host/images/import/appliance_rules.h"

#define ITEM "Item|StorageItem|EthernetPortItem"
// The identifiers of operating systems for other processors.
#define OTHER_PROCESSORS "arm[-_]*|*_arm*|*arm64*|*aarch64*|*ppc64*|*s390*"

// ---- references ----

// Returns the first node of the whole document that is at `patterns`.
static const struct xml_node *ovf_first(const struct xml_node *node, const char *patterns)
{
    while (node->parent)
        node = node->parent;
    return xml_next(node, patterns);
}

// Like ovf_first(), for a node that has the text `id` at the path `key`.
static const struct xml_node *ovf_find(const struct xml_node *node, const char *patterns,
                                       const char *key, const char *id)
{
    node = *id ? ovf_first(node, patterns) : NULL;
    while (node && strcmp(xml_text(node, key), id) != 0)
        node = xml_next(node, patterns);
    return node;
}

// Whether the node applies to the appliance's default configuration. OVF can offer several, such as
// "small" and "large".
static bool ovf_is_chosen(const struct xml_node *node)
{
    const char *word = xml_text(node, "@configuration");
    if (!xml_is(node, "@bound", "|normal"))
        return false;
    if (!*word)
        return true;
    const struct xml_node *first = ovf_first(node, "Configuration"), *chosen = first;
    while (chosen && !xml_is(chosen, "@default", "true|1"))
        chosen = xml_next(chosen, "Configuration");
    const char *id = xml_text(chosen ? chosen : first, "@id");
    for (size_t length; *word; word += length + strspn(word + length, " ")) {
        length = strcspn(word, " ");
        if (length == strlen(id) && strncmp(word, id, length) == 0)
            return true;
    }
    return false;
}

// An item with the attribute "configuration" overrides fields of the general item with the same
// InstanceID. Returns the other item of such a pair, or NULL.
static const struct xml_node *ovf_partner_of(const struct xml_node *item)
{
    const char *id = xml_text(item, "InstanceID");
    for (const struct xml_node *other = item->parent->children; other && *id; other = other->next)
        if (strcmp(xml_text(other, "InstanceID"), id) == 0 &&
            !xml_find(other, "@configuration") != !xml_find(item, "@configuration") &&
            ovf_is_chosen(other))
            return other;
    return NULL;
}

static const char *ovf_field(const struct xml_node *item, const char *name)
{
    return xml_text(!item || xml_find(item, name) ? item : ovf_partner_of(item), name);
}

// Takes "byte * 2^20", "byte * 10^6", "MegaBytes" and "MB". Returns 0 for an unknown unit.
static uint64_t ovf_unit(const char *text, uint64_t usual)
{
    static const char *const names[][3] = {{"byte", "bytes", "B"},
                                           {"KiloBytes", "KB", "KiB"},
                                           {"MegaBytes", "MB", "MiB"},
                                           {"GigaBytes", "GB", "GiB"},
                                           {"TeraBytes", "TB", "TiB"}};
    unsigned base, power = 1;
    uint64_t bytes = 1;
    int end = 0;
    for (unsigned i = 0; i < sizeof(names) / sizeof(names[0][0]); i++)
        if (strcasecmp(text, names[i / 3][i % 3]) == 0)
            return UINT64_C(1) << 10 * (i / 3);
    if (sscanf(text, "%*[Bbytes] * %9u%n ^ %2u%n", &base, &end, &power, &end) < 1 || text[end])
        return *text ? 0 : usual;
    for (unsigned i = 0; i < power; i++)
        if (i == 64 || __builtin_mul_overflow(bytes, base, &bytes))
            return 0;
    return bytes;
}

// ---- disks ----

// The capacity may be "${name}", the value of a property. Returns 0 if the capacity is unknown.
static uint64_t ovf_capacity_of(const struct xml_node *disk)
{
    const char *text = xml_text(disk, "@capacity");
    char key[100];
    uint64_t bytes;
    if (sscanf(text, "${%99[^}]", key) == 1)
        text = xml_text(ovf_find(disk, "Property", "@key", key), "@value");
    appliance_parse_number(text, ovf_unit(xml_text(disk, "@capacityAllocationUnits"), 1), &bytes);
    return bytes;
}

static int ovf_copy_path(const struct xml_node *file, char *path, struct error *err)
{
    const char *href = xml_text(file, "@href");
    if (!*href)
        return error_set(err, EINVAL,
                         "the descriptor uses a file that isn't listed in <References>");
    if (xml_find(file, "@chunkSize"))
        return error_set(err, ENOTSUP,
                         "'%.100s' is split into chunks. Join them with cat and remove chunkSize "
                         "from the descriptor",
                         href);
    if (xml_is(file, "@href", "http://*|https://*|ftp://*"))
        return error_set(
            err, ENOTSUP,
            "'%.200s' is a remote file. Download it and point the descriptor to the local copy",
            href);
    return appliance_copy_text(path, APPLIANCE_PATH_SIZE,
                               href + (xml_is(file, "@href", "file://*") ? 7 : 0), err);
}

// Disks are sorted by the type of their controller, by that controller, and by their port.
enum { ADDRESS_TYPE_SHIFT = 48 };
static uint64_t ovf_address_of(const struct xml_node *item, const struct xml_node *controller)
{
    const char *const parts[] = {
        ovf_field(controller, "ResourceType"),
        ovf_field(controller, xml_find(controller, "BusNumber") ? "BusNumber" : "Address"),
        ovf_field(controller, "InstanceID"), ovf_field(item, "AddressOnParent")};
    uint64_t address = 0;
    for (unsigned i = 0; i < 4; i++)
        address = address << 16 | (uint16_t)strtoul(parts[i], NULL, 10);
    return address;
}

static uint64_t ovf_boot_order_of(const struct xml_node *item, const struct xml_node *disk)
{
    uint64_t order = 1;
    for (const struct xml_node *entry = ovf_first(item, "BootOrderSection"); entry;
         entry = xml_next(entry, "BootOrderSection"), order++)
        if (strcmp(xml_text(entry, "@instanceId"), xml_text(item, "InstanceID")) == 0)
            return order;
    return xml_is(disk, "@boot", "true") ? order : 0;
}

static const char *ovf_controller_name(const struct xml_node *controller)
{
    return xml_is(controller, "ResourceType", "5")                  ? "IDE"
           : xml_is(controller, "ResourceType", "6")                ? "SCSI"
           : xml_is(controller, "ResourceSubType", "*ahci*|*sata*") ? "SATA"
           : xml_is(controller, "ResourceSubType", "*nvme*")        ? "NVMe"
                                                                    : "machine's";
}

static int ovf_take_disk(struct appliance *a, const struct xml_node *item, struct error *err)
{
    // "ovf:/disk/vmdisk1" names a disk, and "ovf:/file/file1" a file.
    const char *resource = ovf_field(item, "HostResource"), *id = basename(resource);
    const bool is_file = strstr(resource, "/file/") != NULL;
    const struct xml_node *entry = is_file ? NULL : ovf_find(item, "Disk", "@diskId", id);
    const char *file_id = is_file ? id : xml_text(entry, "@fileRef");
    const struct xml_node *file = ovf_find(item, "File", "@id", file_id);
    const struct xml_node *parent = ovf_find(item, ITEM, "InstanceID", ovf_field(item, "Parent"));
    struct appliance_disk disk = {.capacity = ovf_capacity_of(entry),
                                  .file_size = strtoull(xml_text(file, "@size"), NULL, 10),
                                  .address = ovf_address_of(item, parent),
                                  .boot_order = ovf_boot_order_of(item, entry)};
    if (!*file_id && !disk.capacity)
        return error_set(err, EINVAL, "disk '%.80s' has no file or valid size in the descriptor",
                         resource);
    if (*xml_text(entry, "@parentRef"))
        return error_set(err, ENOTSUP,
                         "disk '%.80s' depends on a parent disk (parentRef). Export the machine "
                         "without snapshots or linked clones",
                         id);
    int r = *file_id ? ovf_copy_path(file, disk.path, err) : 0;
    return r ? r
             : appliance_add_disk(a, &disk, *a->settings ? NULL : ovf_controller_name(parent), err);
}

static int ovf_check_disk_is_used(struct appliance *a, const struct xml_node *disk,
                                  struct error *err)
{
    const struct xml_node *user = ovf_first(disk, "HostResource");
    while (user && strcmp(basename(user->text), xml_text(disk, "@diskId")) != 0)
        user = xml_next(user, "HostResource");
    if (!user)
        appliance_report(a, "not imported: disk '%.80s', which isn't attached to a controller",
                         xml_text(disk, "@diskId"));
    return 0;
}

// ---- other items ----

static int ovf_take_cpus(struct appliance *a, const struct xml_node *item, struct error *err)
{
    const char *count = ovf_field(item, "VirtualQuantity");
    if (xml_find(item, "@configuration"))
        a->cpus = 0;
    return appliance_add_cpus(a, *count ? count : "1", err);
}

static int ovf_take_memory(struct appliance *a, const struct xml_node *item, struct error *err)
{
    const char *unit = ovf_field(item, "VirtualQuantityUnits");
    return appliance_set_memory(
        a, ovf_field(item, "VirtualQuantity"),
        ovf_unit(*unit ? unit : ovf_field(item, "AllocationUnits"), 1 << 20), err);
}

// VirtualBox has the MAC addresses in its own section, in the order of the NICs.
static const char *ovf_virtualbox_mac(const struct xml_node *item, unsigned nic)
{
    const struct xml_node *adapter = ovf_first(item, "Network/Adapter");
    while (adapter && (!xml_is(adapter, "@enabled", "true") || nic-- > 0))
        adapter = xml_next(adapter, "Network/Adapter");
    return xml_text(adapter, "@MACAddress");
}

static int ovf_take_nic(struct appliance *a, const struct xml_node *item, struct error *err)
{
    const char *mac = ovf_field(item, "Address"), *network = ovf_field(item, "Connection");
    if (*a->settings) // the settings of a ferry export already list the NICs
        return 0;
    if (*network && strcasecmp(network, "NAT") != 0)
        appliance_report(a, "net%u will use --net user instead of network '%.80s'", a->nic_count,
                         network);
    if (xml_is(item, "AutomaticAllocation", "false|0"))
        appliance_report(a, "net%u was disconnected but will now be connected", a->nic_count);
    appliance_add_nic(a, ovf_field(item, "ResourceSubType"),
                      *mac ? mac : ovf_virtualbox_mac(item, a->nic_count));
    return 0;
}

static int ovf_take_drive(struct appliance *a, const struct xml_node *item, struct error *err)
{
    const char *resource = ovf_field(item, "HostResource");
    const struct xml_node *file = ovf_find(item, "File", "@id", basename(resource));
    if (*resource)
        appliance_report(a, "not imported: CD or floppy '%.200s' (attach it with --disk FILE,ro)",
                         file ? xml_text(file, "@href") : resource);
    return RULE_SKIP_CHILDREN;
}

static int ovf_take_screen(struct appliance *a, const struct xml_node *item, struct error *err)
{
    a->screen = true;
    return 0;
}

// Handlers by the resource type of CIM_ResourceAllocationSettingData. Controllers need none,
// because all disks become virtio disks.
static const struct {
    unsigned type;
    int (*take)(struct appliance *a, const struct xml_node *item, struct error *err);
} ovf_items[] = {
    {3, ovf_take_cpus},    // processor
    {4, ovf_take_memory},  // memory
    {5, NULL},             // IDE controller
    {6, NULL},             // SCSI controller
    {10, ovf_take_nic},    // Ethernet adapter
    {14, ovf_take_drive},  // floppy drive
    {15, ovf_take_drive},  // CD drive
    {16, ovf_take_drive},  // DVD drive
    {17, ovf_take_disk},   // disk drive
    {20, NULL},            // SATA or NVMe controller
    {24, ovf_take_screen}, // graphics controller
    {31, ovf_take_disk},   // logical disk
};

static int ovf_take_item(struct appliance *a, const struct xml_node *item, struct error *err)
{
    const unsigned long type = strtoul(ovf_field(item, "ResourceType"), NULL, 10);
    if (item->parent != ovf_first(item, ITEM)->parent) {
        appliance_report(a, "not imported: additional <VirtualHardwareSection> elements");
        return RULE_SKIP_CHILDREN;
    }
    if (!ovf_is_chosen(item))
        return RULE_SKIP_CHILDREN;
    if (!xml_find(item, "@configuration") && ovf_partner_of(item))
        return 0;
    for (size_t i = 0; i < sizeof(ovf_items) / sizeof(ovf_items[0]); i++)
        if (ovf_items[i].type == type)
            return ovf_items[i].take ? ovf_items[i].take(a, item, err) : 0;
    const char *name = ovf_field(item, "ElementName"), *kind = ovf_field(item, "ResourceSubType");
    appliance_report(a, "not imported: device '%.80s' (resource type %lu%s%.40s)",
                     *name ? name : ovf_field(item, "Caption"), type, *kind ? ", " : "", kind);
    return RULE_SKIP_CHILDREN;
}

// ---- the rest ----

static int ovf_take_system(struct appliance *a, const struct xml_node *node, struct error *err)
{
    return xml_next(node, "VirtualSystem|Content")
               ? error_set(err, ENOTSUP,
                           "the descriptor contains multiple machines. Export each one separately")
               : 0;
}

static int ovf_take_firmware(struct appliance *a, const struct xml_node *node, struct error *err)
{
    if (xml_is(node, "@value", "efi") || xml_is(node, "@type", "EFI*"))
        a->firmware = FIRMWARE_UEFI;
    return RULE_SKIP_CHILDREN;
}

static int ovf_take_property(struct appliance *a, const struct xml_node *node, struct error *err)
{
    appliance_report(a, "not imported: guest settings (OVF properties)");
    return RULE_SKIP_CHILDREN;
}

static int ovf_take_boot_file(struct appliance *a, const struct xml_node *node, struct error *err)
{
    for (unsigned i = 0; i < APPLIANCE_FILES; i++)
        if (xml_is(node, "", appliance_file_names[i]))
            return ovf_copy_path(ovf_find(node, "File", "@id", node->text), a->files[i], err);
    return error_set(err, ENOTSUP, "'%.80s' requires a newer version of ferry", node->text);
}

static int ovf_take_omitted(struct appliance *a, const struct xml_node *node, struct error *err)
{
    appliance_report(a, "not exported: %s", node->text);
    return 0;
}

static const struct appliance_rule ovf_rules[] = {
    {RULE_MAPPED, .path = "Envelope|References|DiskSection|DeploymentOptionSection|ProductSection|"
                          "VirtualHardwareSection|VirtualSystemCollection|Section"},
    {RULE_MAPPED, "VirtualSystem|Content", .take = ovf_take_system},
    {RULE_REFUSED, "@osType|OSType", .when = {"", OTHER_PROCESSORS},
     .text = "only x86 guests are supported"},
    {RULE_REFUSED, "Platform", .when = {"@architecture", "ARM*"},
     .text = "only x86 guests are supported"},
    {RULE_REFUSED, "Encrypt*", .text = "encrypted appliances aren't supported"},
    {RULE_MAPPED, .path = "OperatingSystemSection"},
    // Text for people, and what identifies a node.
    {RULE_DROPPED, .path = "Info|Name|Description|Caption|ElementName|Label|Strings|Annotation*|"
                           "System|OSType|@osType|@id|@required|@version"},
    {RULE_DROPPED, .path = "Envelope|ProductSection|Section|Content/@*"},
    {RULE_DROPPED, .path = "ProductSection|Section/Product|Vendor|*Version|*Url|Icon|Category"},
    {RULE_REPORTED, "EulaSection", .text = "a license agreement, which you should read"},
    {RULE_MAPPED, "Property", .take = ovf_take_property},
    {RULE_DROPPED, .path = "@transport|IpAssignmentSection"}, // only matter for properties
    {RULE_DROPPED, .path = "NetworkSection"},                 // each NIC names its network
    {RULE_DROPPED, .path = "Section/Network"},
    {RULE_MAPPED, .path = "Configuration|@default|File"},
    {RULE_MAPPED, .path = "File/@href|@size|@compression"},
    {RULE_MAPPED, "Disk", .take = ovf_check_disk_is_used},
    {RULE_MAPPED, .path = "Disk/@diskId|@fileRef|@parentRef|@capacity*|@boot"},
    {RULE_DROPPED, .path = "Disk/@format|@populatedSize"},
    {RULE_REPORTED, "Disk/@uuid", .text = "the serial number used in /dev/disk/by-id"},

    {RULE_MAPPED, ITEM, .take = ovf_take_item},
    {RULE_MAPPED, .path = ITEM "/@configuration|@bound|InstanceID|Resource*Type|Parent|Address|"
                               "AddressOnParent|BusNumber|HostResource|Connection"},
    {RULE_MAPPED, .path = ITEM "/VirtualQuantity*|AllocationUnits|AutomaticAllocation"},
    {RULE_DROPPED, ITEM "/InstructionSet", .when = {"", "*x86*"}},
    {RULE_REFUSED, ITEM "/InstructionSet", .text = "only x86 guests are supported"},
    {RULE_DROPPED, ITEM "/Reservation|Limit|Weight", .when = {"", "0|-1"}},

    // VMware
    {RULE_DROPPED, "CoresPerSocket", .when = {"", "1"}},
    {RULE_MAPPED, "BootOrderSection", .when = {"@type", "disk"}},
    {RULE_MAPPED, .path = "BootOrderSection/@type|@instanceId"},
    {RULE_MAPPED, "*Config", .when = {"@key", "firmware"}, .take = ovf_take_firmware},
    {RULE_DROPPED, "*Config", .when = {"@value", "false"}},
    {RULE_REPORTED, "*Config", .when = {"@key", "*SecureBoot*"}, .text = "Secure Boot"},
    {RULE_REPORTED, "*Config", .when = {"@key", "nvram"}, .text = "firmware variables"},
    {RULE_DROPPED, "*Config",
     .when = {"@key", "tools.*|powerOpInfo.*|slotInfo.*|*.pciSlotNumber|pciBridge*|connectable.*|"
                      "wakeOnLanEnabled|uptCompatibilityEnabled|*SizeInKB|use3dRenderer|svga.*"}},

    // VirtualBox repeats the items in a section of its own.
    {RULE_MAPPED, .path = "Machine|Hardware|Platform|x86|BIOS|CPU|UART|LPT"},
    {RULE_REPORTED, "Machine/@uuid", .text = "the machine's identity"},
    {RULE_DROPPED, .path = "Machine|Platform/@*"},
    {RULE_REFUSED, "Firmware", .when = {"@type", "EFI32"}, .text = "32-bit UEFI isn't supported"},
    {RULE_MAPPED, "Firmware", .take = ovf_take_firmware},
    {RULE_DROPPED, "*", .when = {"@enabled", "false"}},
    {RULE_DROPPED, "CPU|Display/@*", .when = {"", "false|1"}},
    {RULE_DROPPED, "BIOS/TimeOffset", .when = {"@value", "0"}},
    {RULE_DROPPED, .path = "Hardware|IO/DragAndDrop|IoCache"},
    {RULE_MAPPED, .path = "IO|BandwidthGroups|HostPci|Devices|EmulatedUSB"},
    {RULE_DROPPED, .path = "CPU/@count|PAE|LongMode|X2APIC|HardwareVirt*"},
    {RULE_DROPPED, .path = "BIOS/ACPI|IOAPIC|Logo|BootMenu|SmbiosUuidLittleEndian"},
    {RULE_DROPPED, "RTC", .when = {"@localOrUTC", "UTC"}},
    {RULE_MAPPED, .path = "Machine|Hardware/ExtraData|Network|SharedFolders"},
    {RULE_DROPPED, "ExtraDataItem", .when = {"@name", "GUI*"}},
    {RULE_MAPPED, "Network/Adapter", .when = {"@enabled", "true"}},
    {RULE_MAPPED, .path = "Adapter/NAT"},
    {RULE_DROPPED, .path = "Network|Adapter/*"},
    {RULE_DROPPED, .path = "NAT/@localhost-reachable|DNS|Alias"},
    {RULE_MAPPED, "Hardware/Display", .take = ovf_take_screen},
    {RULE_DROPPED, .path = "Display/@controller|@VRAMSize"},
    {RULE_DROPPED,
     .path = "Machine|Hardware|Platform/Memory|Boot|HID|Chipset|Paravirt|USB*|AudioAdapter|"
             "StorageControllers|MediaRegistry|Guest*|Groups|Clipboard|VideoCapture|Recording"},

    // ferry
    {RULE_MAPPED, .path = "FerrySection"},
    {RULE_MAPPED, .path = "FerrySection/Settings"},
    {RULE_MAPPED, "FerrySection/BootFile", .take = ovf_take_boot_file},
    {RULE_MAPPED, "FerrySection/Omitted", .take = ovf_take_omitted},
    {0},
};

// Warns if the disks are on controllers of different types and there is no boot order. The old
// firmware chose the boot disk then, and ferry may choose another.
static void ovf_report_unclear_boot(struct appliance *a)
{
    bool differ = false;
    for (unsigned i = 0; i < a->disk_count; i++) {
        if (a->disks[i].boot_order)
            return;
        differ |= (a->disks[i].address ^ a->disks[0].address) >> ADDRESS_TYPE_SHIFT != 0;
    }
    if (differ)
        appliance_report(a,
                         "the descriptor specifies no controller boot order, so the machine will "
                         "boot from '%.100s'. Use --boot to override",
                         a->disks[0].path);
}

int ovf_read(struct appliance *a, const struct xml_node *root, struct error *err)
{
    const struct xml_node *own = xml_next(root, "FerrySection");
    if (own && !xml_is(own, "@version", "1"))
        return error_set(err, ENOTSUP, "export format %.20s requires a newer version of ferry",
                         xml_text(own, "@version"));
    a->firmware = FIRMWARE_BIOS;
    int r = appliance_copy_text(a->settings, sizeof(a->settings), xml_text(own, "Settings"), err);
    if (!r)
        r = appliance_apply_rules(a, ovf_rules, root, err);
    ovf_report_unclear_boot(a);
    return r;
}
