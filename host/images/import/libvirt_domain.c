// Reads libvirt's domain XML (https://libvirt.org/formatdomain.html).
#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "host/images/import/appliance_rules.h"

// "k" and "KiB" are 1024 bytes, and "KB" is 1000. Returns 0 for an unknown unit.
uint64_t libvirt_unit_of(const struct xml_node *node)
{
    static const char prefixes[] = "kmgtpe";
    const char *unit = xml_text(node, "@unit");
    if (!*unit)
        return 1024;
    if (!xml_is(node, "@unit", "[kmgtpe]|[kmgtpe]b|[kmgtpe]ib"))
        return xml_is(node, "@unit", "b|byte|bytes");
    const uint64_t base = strlen(unit) == 2 ? 1000 : 1024;
    uint64_t bytes = base;
    for (const char *at = prefixes; *at && *at != tolower((unsigned char)*unit); at++)
        bytes *= base;
    return bytes;
}

static int libvirt_take_memory(struct appliance *a, const struct xml_node *node, struct error *err)
{
    return appliance_set_memory(a, node->text, libvirt_unit_of(node), err);
}

static int libvirt_take_current_memory(struct appliance *a, const struct xml_node *node,
                                       struct error *err)
{
    const struct xml_node *memory = xml_find(node->parent, "memory");
    uint64_t current, all;
    if (!memory)
        return libvirt_take_memory(a, node, err);
    if (appliance_parse_number(node->text, libvirt_unit_of(node), &current) &&
        appliance_parse_number(memory->text, libvirt_unit_of(memory), &all) &&
        current + (1 << 20) <= all)
        appliance_report(a,
                         "ignoring <currentMemory> (%llu MiB): the guest will start with all of "
                         "its memory. Use `ferry balloon` to reclaim some",
                         (unsigned long long)current >> 20);
    return 0;
}

static int libvirt_take_cpus(struct appliance *a, const struct xml_node *node, struct error *err)
{
    const char *current = xml_text(node, "@current");
    if (*current && strcmp(current, node->text) != 0)
        appliance_report(a, "not imported: spare vCPUs for hotplug (<vcpu current>)");
    return appliance_add_cpus(a, *current ? current : node->text, err);
}

static int libvirt_take_os(struct appliance *a, const struct xml_node *os, struct error *err)
{
    if (xml_is(os, "@firmware", "efi") || xml_is(os, "loader/@type", "pflash") ||
        xml_is(os, "loader", "*ovmf*|*edk2*"))
        a->firmware = FIRMWARE_UEFI;
    if (!*xml_text(os, "kernel"))
        return 0;
    if (a->firmware == FIRMWARE_UEFI)
        appliance_report(a, "<kernel> is booted directly, without UEFI firmware");
    int r = appliance_copy_text(a->append, sizeof(a->append), xml_text(os, "cmdline"), err);
    for (unsigned i = APPLIANCE_KERNEL; i <= APPLIANCE_INITRD && !r; i++)
        r = appliance_copy_text(a->files[i], APPLIANCE_PATH_SIZE,
                                xml_text(os, appliance_file_names[i]), err);
    return r;
}

// Returns the disk's bus. Without the attribute "bus", it follows from the device name.
static const char *libvirt_bus_of(const struct xml_node *disk)
{
    const char *bus = xml_text(disk, "target/@bus");
    return *bus                                  ? bus
           : xml_is(disk, "target/@dev", "vd*")  ? "virtio"
           : xml_is(disk, "target/@dev", "sd*")  ? "scsi"
           : xml_is(disk, "target/@dev", "xvd*") ? "xen"
                                                 : "ide";
}

// libvirt keeps the buses in the order of the text, and sorts the disks of a bus by their names:
// vda, ..., vdz, vdaa.
uint64_t libvirt_address_of(const struct xml_node *disk)
{
    uint64_t bus = 0;
    uint32_t index = 0;
    for (const struct xml_node *other = disk->parent->children;
         !xml_is_at(other, "disk") || strcmp(libvirt_bus_of(other), libvirt_bus_of(disk)) != 0 ||
         *xml_text(other, "target/@dev") != *xml_text(disk, "target/@dev");
         other = other->next)
        bus++;
    const char *letter = strchr(xml_text(disk, "target/@dev"), 'd');
    while (letter && islower((unsigned char)*++letter))
        index = index * 26 + (uint32_t)(*letter - 'a' + 1);
    return bus << 32 | index;
}

static int libvirt_take_disk(struct appliance *a, const struct xml_node *node, struct error *err)
{
    const char *file = xml_text(node, "source/@file"), *bus = libvirt_bus_of(node);
    struct appliance_disk disk = {
        .address = libvirt_address_of(node),
        .boot_order = strtoull(xml_text(node, "boot/@order"), NULL, 10),
        .sector_size = xml_is(node, "blockio/@logical_block_size", "4096") ? 4096 : 0,
        .is_raw = xml_is(node, "driver/@type", "raw"),
        .read_only = xml_find(node, "readonly") != NULL};
    if (!*file)
        file = xml_text(node, "source/@dev");
    if (!*file || !xml_is(node, "@type", "|file|block"))
        return error_set(err, ENOTSUP,
                         "disk '%.20s' (type '%.20s') isn't backed by a file. Copy it to a file "
                         "and specify the path in <source file>",
                         xml_text(node, "target/@dev"), xml_text(node, "@type"));
    int r = appliance_copy_text(disk.path, sizeof(disk.path), file, err);
    return r ? r : appliance_add_disk(a, &disk, strcmp(bus, "virtio") == 0 ? NULL : bus, err);
}

static int libvirt_take_drive(struct appliance *a, const struct xml_node *node, struct error *err)
{
    const struct xml_node *source = xml_find(node, "source");
    if (source && source->children)
        appliance_report(a,
                         "not imported: '%.200s' in the %s drive%s (attach it with --disk FILE,ro)",
                         source->children->text, xml_text(node, "@device"),
                         xml_find(node, "boot") ? ", which is in the boot order" : "");
    return RULE_SKIP_CHILDREN;
}

static int libvirt_take_nic(struct appliance *a, const struct xml_node *node, struct error *err)
{
    const struct xml_node *source = xml_find(node, "source");
    if (!xml_is(node, "@type", "user"))
        appliance_report(a, "net%u will use --net user instead of <interface type='%.20s'> %.60s",
                         a->nic_count, xml_text(node, "@type"),
                         source && source->children ? source->children->text : "");
    appliance_add_nic(a, xml_text(node, "model/@type"), xml_text(node, "mac/@address"));
    return 0;
}

// A machine has one serial port and one virtio console. Both lead to `ferry console`.
static int libvirt_take_port(struct appliance *a, const struct xml_node *node, struct error *err)
{
    if (node != xml_find(node->parent, node->name))
        appliance_report(a, "not imported: additional <%s> elements", node->name);
    return 0;
}

static int libvirt_take_screen(struct appliance *a, const struct xml_node *node, struct error *err)
{
    a->screen = true;
    return 0;
}

static int libvirt_take_agent(struct appliance *a, const struct xml_node *node, struct error *err)
{
    a->guest_agent = true;
    return RULE_SKIP_CHILDREN;
}

static const struct appliance_rule libvirt_rules[] = {
    {RULE_MAPPED, .path = "domain|devices"},
    {RULE_DROPPED, .path = "domain/@type|@id|name|title|description|metadata"},
    {RULE_REPORTED, "domain/uuid|genid|hwuuid", .text = "the machine's identity"},
    {RULE_REPORTED, "domain/sysinfo", .text = "SMBIOS data, such as serial numbers"},
    // How the old host ran the machine's process.
    {RULE_DROPPED, .path = "domain/resource|iothreads|iothreadids|defaultiothread|perf"},
    {RULE_DROPPED, .path = "seclabel|alias|emulator"},

    // Memory and CPUs
    {RULE_MAPPED, "domain/memory", .take = libvirt_take_memory},
    {RULE_MAPPED, "domain/currentMemory", .take = libvirt_take_current_memory},
    {RULE_MAPPED, .path = "memory|currentMemory/@unit"},
    {RULE_DROPPED, .path = "memory/@dumpCore"},
    {RULE_MAPPED, "domain/vcpu", .take = libvirt_take_cpus},
    {RULE_MAPPED, .path = "vcpu/@current"},
    {RULE_DROPPED, .path = "vcpu/@placement"},
    {RULE_MAPPED, .path = "domain/cpu"},
    {RULE_DROPPED, .path = "cpu/@mode|@match|@check|@migratable"},
    {RULE_REPORTED, "cpu/model", .text = "the CPU model, which you can set with --cpu"},

    // Booting
    {RULE_MAPPED, "domain/os", .take = libvirt_take_os},
    {RULE_MAPPED, "os/type", .when = {"", "hvm"}},
    {RULE_REFUSED, "os/type", .text = "containers and paravirtualized guests aren't supported"},
    {RULE_MAPPED, "type/@arch", .when = {"", "x86_64|i?86"}},
    {RULE_REFUSED, "type/@arch", .text = "only x86 guests are supported"},
    {RULE_DROPPED, "type/@machine", .when = {"", "pc|pc-*|q35"}},
    {RULE_REFUSED, "type/@machine", .when = {"", "virt|virt-*|pseries*|s390*"},
     .text = "only x86 guests are supported"},
    {RULE_MAPPED, .path = "os/@firmware|firmware|kernel|initrd|cmdline"},
    {RULE_REPORTED, "os/loader", .when = {"", "*secboot*|*.ms.*"}, .text = "Secure Boot"},
    {RULE_REPORTED, "os/loader", .when = {"@secure", "yes"}, .text = "Secure Boot"},
    {RULE_MAPPED, "os/loader", .when = {"", "|*ovmf*|*edk2*|*seabios*"}},
    {RULE_MAPPED, .path = "loader/@type|@readonly|@secure|@format"},
    {RULE_DROPPED, "firmware/feature", .when = {"@enabled", "no"}},
    {RULE_REPORTED, "firmware/feature", .text = "Secure Boot"},
    {RULE_REPORTED, "os/nvram", .text = "UEFI variables, which you can pass with --firmware-vars"},
    {RULE_DROPPED, "os/boot", .when = {"@dev", "hd"}},
    {RULE_DROPPED, .path = "os/bootmenu|bios"},

    // The platform
    {RULE_MAPPED, .path = "domain/features|clock|pm"},
    {RULE_DROPPED, .path = "features/acpi|apic|pae|hap|vmport|vmcoreinfo"},
    {RULE_MAPPED, "clock/@offset", .when = {"", "utc"}},
    {RULE_REPORTED, "clock/@offset", .text = "non-UTC clock"},
    {RULE_DROPPED, "clock/timer", .when = {"@frequency", ""}},
    {RULE_DROPPED, "pm/*", .when = {"@enabled", "no"}},
    {RULE_MAPPED, "domain/on_poweroff|on_crash", .when = {"", "destroy"}},
    {RULE_MAPPED, "domain/on_reboot", .when = {"", "restart"}},
    {RULE_DROPPED, .path = "devices/controller|hub|rng|memballoon|panic"},
    {RULE_DROPPED, .path = "devices/*/address"},

    // Disks
    {RULE_MAPPED, "devices/disk", .when = {"@device", "cdrom|floppy"}, .take = libvirt_take_drive},
    {RULE_MAPPED, "devices/disk", .take = libvirt_take_disk},
    {RULE_MAPPED, .path = "disk/@type|source|target|driver|boot|readonly|blockio"},
    {RULE_MAPPED, "disk/@device", .when = {"", "disk"}},
    {RULE_MAPPED, .path = "disk/source|target|boot/@file|@dev|@bus|@order"},
    {RULE_MAPPED, "disk/driver/@type", .when = {"", "raw|qcow2|vmdk|vdi|vpc|vhd|vhdx"}},
    {RULE_REFUSED, "disk/driver/@type",
     .text = "unsupported format. Convert the disk first with `qemu-img convert`"},
    {RULE_MAPPED, "blockio/@logical_block_size", .when = {"", "512|4096"}},
    {RULE_REFUSED, "blockio/@logical_block_size",
     .text = "the sector size must be 512 or 4096 bytes"},
    {RULE_REFUSED, "disk|source/encryption",
     .text = "the disk is encrypted. Decrypt it first with `qemu-img convert`"},
    {RULE_DROPPED, "disk/backingStore", .when = {"@type", ""}},
    {RULE_REFUSED, "disk|source/backingStore|dataStore|slices",
     .text = "the disk isn't a standalone file. Flatten it first with `qemu-img convert`"},
    {RULE_REPORTED, "disk/serial|wwn", .text = "the serial number used in /dev/disk/by-id"},
    {RULE_REPORTED, "disk/driver/@cache", .when = {"", "writethrough|directsync"},
     .text = "write-through caching, which you can enable with the cache=writethrough disk option"},
    {RULE_DROPPED, .path = "disk/source/@index|@startupPolicy"},
    {RULE_DROPPED, .path = "disk/driver/@name|@cache|@io|@discard|@detect_zeroes|@iothread|@queues|"
                           "@queue_size|@ioeventfd|@event_idx|@copy_on_read|metadata_cache"},

    // NICs
    {RULE_MAPPED, "devices/interface", .take = libvirt_take_nic},
    {RULE_MAPPED, .path = "interface/@type|mac|model"},
    {RULE_MAPPED, .path = "interface/mac|model/@address|@type"},
    {RULE_DROPPED, .path = "interface/source|target|driver|backend|rom"},
    {RULE_DROPPED, "interface/link", .when = {"@state", "up"}},

    // The console and the screen
    {RULE_MAPPED, "devices/serial|console", .when = {"@type", "|pty|stdio|vc|null"},
     .take = libvirt_take_port},
    {RULE_DROPPED, .path = "serial|console/@type|@tty|source"},
    {RULE_MAPPED, "serial|console/target", .when = {"@type", "|isa-serial|serial|virtio"}},
    {RULE_DROPPED, .path = "serial|console/target/@type|model"},
    {RULE_MAPPED, "serial|console/target/@port", .when = {"", "0"}},
    {RULE_MAPPED, "devices/channel", .when = {"target/@name", "org.qemu.guest_agent.0"},
     .take = libvirt_take_agent},
    {RULE_MAPPED, "devices/graphics", .take = libvirt_take_screen},
    {RULE_MAPPED, "graphics/@type", .when = {"", "vnc"}},
    {RULE_REPORTED, "graphics/@type", .text = "non-VNC display protocol"},
    {RULE_DROPPED, .path = "graphics/*"}, // `ferry screen` decides how viewers connect
    {RULE_DROPPED, "devices/video", .when = {"model/@type", "none"}},
    {RULE_MAPPED, "devices/video", .take = libvirt_take_screen},
    {RULE_MAPPED, "video/model", .when = {"@type", "vga|cirrus|bochs|ramfb|virtio"}},
    {RULE_DROPPED, .path = "video/model/@type|@vram|@primary"},
    {RULE_MAPPED, "video/model/@heads", .when = {"", "1"}},
    {RULE_DROPPED, "devices/input", .when = {"@type", "mouse|tablet|keyboard"}},
    {RULE_DROPPED, "devices/audio", .when = {"@type", "none"}},
    {0},
};

int libvirt_domain_read(struct appliance *a, const struct xml_node *root, struct error *err)
{
    a->firmware = FIRMWARE_BIOS;
    return appliance_apply_rules(a, libvirt_rules, root, err);
}
