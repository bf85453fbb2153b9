// Writes what a machine really has as a domain's XML. domain_xml_read() reads it back.
#include <inttypes.h>

#include "devices/net/net_mac.h"
#include "programs/libvirt/domains/variables.h"
#include "programs/libvirt/networks/networks.h"
#include "vmm/cpu/cpu_model.h"

static void dump_optional(struct xml_writer *xml, const char *element, const char *text)
{
    if (text && *text)
        xml_line(xml, "<%s>%s</%s>", element, text, element);
}

// ---- disks ----

static bool dump_is_device(const char *path)
{
    return strncmp(path, "/dev/", 5) == 0 && strncmp(path, "/dev/shm/", 9) != 0;
}

static const char *dump_type_of(const char *path)
{
    if (*path != '/')
        return "network";
    return dump_is_device(path) ? "block" : "file";
}

static void dump_source(struct xml_writer *xml, const char *path)
{
    if (*path == '/')
        xml_line(xml, "<source %s='%s'/>", dump_is_device(path) ? "dev" : "file", path);
    else
        xml_line(xml, "<source protocol='%s' name='%s'/>", *path == 'r' ? "rbd" : "nbd", path);
}

// `last_format` is that of the last file, or NULL if it is unknown.
static void dump_backing(struct xml_writer *xml, char *const *files, unsigned count,
                         const char *last_format)
{
    for (unsigned i = 0; i < count; i++) {
        xml_line(xml, "<backingStore type='%s'>", dump_type_of(files[i]));
        if (last_format)
            xml_line(xml, "<format type='%s'/>", i + 1 == count ? last_format : "qcow2");
        dump_source(xml, files[i]);
    }
    for (unsigned i = 0; i < count; i++)
        xml_line(xml, "</backingStore>");
}

static void dump_files(struct xml_writer *xml, const struct domain_config *described,
                       const struct disk_config *disk)
{
    const char *format = disk->is_qcow2 ? "qcow2" : "raw";
    unsigned count = 0;
    if (disk->base)
        format = DOMAIN_OVERLAY_FORMAT;
    if (disk->cache != BLOCK_CACHE_WRITEBACK)
        xml_line(xml, "<driver name='qemu' type='%s' cache='%s'/>", format,
                 config_disk_cache_names[disk->cache]);
    else
        xml_line(xml, "<driver name='qemu' type='%s'/>", format);
    dump_source(xml, disk->path);
    while (count < DISK_BACKING_LIMIT && disk->backing[count])
        count++;
    if (disk->base)
        dump_backing(xml, &disk->base, 1, "raw");
    else
        dump_backing(xml, disk->backing, count, described->last_formats[disk->number]);
}

// The guest sees a virtio disk, but libvirt's clients accept no CD-ROM on that bus.
static void dump_drive_target(struct xml_writer *xml, const char *target)
{
    xml_line(xml, "<target dev='%s' bus='%s'/>", target, *target == 'h' ? "ide" : "sata");
}

static bool dump_is_medium(const struct domain_config *described, const struct disk_config *disk)
{
    return disk->read_only && json_object_get(described->drives, described->targets[disk->number]);
}

// Returns the target of an empty drive whose medium would boot first, or NULL.
static const char *dump_find_boot_drive(const struct domain_config *described)
{
    const char *target;
    json_t *boots_first;
    json_object_foreach (described->drives, target, boots_first)
        if (json_is_true(boots_first) && !domain_find_target(described, target))
            return target;
    return NULL;
}

// Whether a reader finds the guest's order of disks by their targets alone. Hot plug can put vdb
// after vdc.
static bool dump_targets_tell_order(const struct domain_config *described)
{
    const struct machine_config *config = &described->config;
    const char *previous = "";
    bool has_bus[UINT8_MAX + 1] = {false}; // by the first letter of its targets
    for (const struct disk_config *disk = config->disks; disk < config->disks + config->disk_count;
         disk++) {
        const char *target = described->targets[disk->number];
        if (dump_is_medium(described, disk))
            continue;
        if (has_bus[(uint8_t)*target] && !domain_target_comes_before(previous, target))
            return false;
        has_bus[(uint8_t)*target] = true;
        previous = target;
    }
    return true;
}

static void dump_disk(struct xml_writer *xml, const struct domain *domain,
                      const struct domain_config *described, const struct disk_config *disk)
{
    const char *target = described->targets[disk->number];
    const bool is_medium = dump_is_medium(described, disk);
    const unsigned first_order = dump_find_boot_drive(described) ? 2 : 1;
    xml_line(xml, "<disk type='%s' device='%s'>", dump_type_of(disk->path),
             is_medium ? "cdrom" : "disk");
    dump_files(xml, described, disk);
    if (disk->sector_size == 4096)
        xml_line(xml, "<blockio logical_block_size='4096'/>");
    if (is_medium)
        dump_drive_target(xml, target);
    else
        xml_line(xml, "<target dev='%s' bus='virtio'/>", target);
    if (disk->read_only)
        xml_line(xml, "<readonly/>");
    dump_optional(xml, "serial", disk->serial);
    for (unsigned i = 0; i < described->config.boot_count; i++)
        if (described->config.boot[i] == disk->number)
            xml_line(xml, "<boot order='%u'/>", first_order + i);
    if (described == domain->running)
        xml_line(xml, "<alias name='%s'/>", DISK_ID(disk->number));
    if (!is_medium && !dump_targets_tell_order(described))
        xml_line(xml,
                 "<address type='pci' domain='0x0000' bus='0x00' slot='0x%02x' function='0x0'/>",
                 disk->slot);
    xml_line(xml, "</disk>");
}

static void dump_empty_drives(struct xml_writer *xml, const struct domain_config *described)
{
    const char *target;
    json_t *boots_first;
    json_object_foreach (described->drives, target, boots_first) {
        if (domain_find_target(described, target))
            continue;
        xml_line(xml, "<disk type='file' device='cdrom'>\n<driver name='qemu' type='raw'/>");
        dump_drive_target(xml, target);
        xml_line(xml, "<readonly/>");
        if (target == dump_find_boot_drive(described))
            xml_line(xml, "<boot order='1'/>");
        xml_line(xml, "</disk>");
    }
}

// ---- other devices ----

static void dump_filter(struct xml_writer *xml, const struct nic_rules *rules)
{
    char address[SUBNET_ADDRESS_SIZE];
    if (rules->is_router)
        return;
    if (!rules->address) {
        xml_line(xml, "<filterref filter='clean-traffic'/>");
        return;
    }
    xml_line(xml, "<filterref filter='clean-traffic'>\n<parameter name='IP' value='%s'/>",
             subnet_format_address(rules->address, address));
    xml_line(xml, "</filterref>");
}

static void dump_screen(struct xml_writer *xml, const struct domain *domain, bool is_live)
{
    const json_t *vnc =
        is_live ? domain_running_vnc(domain) : json_object_get(domain->labels, "vnc");
    const unsigned fixed = (unsigned)json_field_number(vnc, "port");
    const char *password = json_field_text(vnc, "password"), *chooses = fixed ? "no" : "yes";
    char port[16] = "-1";
    if (is_live || fixed)
        snprintf(port, sizeof(port), "%u", is_live ? domain->vnc_port : fixed);
    xml_line(xml, "<input type='tablet' bus='virtio'/>");
    // virt-manager takes qemu+unix:// for a remote connection, and then gives up if the address is
    // written as 127.0.0.1.
    if (!json_is_object(vnc) || (is_live && !domain->vnc_port))
        xml_line(xml, "<graphics type='vnc'>\n<listen type='none'/>\n</graphics>");
    else if (*password && domain->shows_password)
        xml_line(xml,
                 "<graphics type='vnc' port='%s' autoport='%s' listen='localhost' passwd='%s'/>",
                 port, chooses, password);
    else
        xml_line(xml, "<graphics type='vnc' port='%s' autoport='%s' listen='localhost'/>", port,
                 chooses);
    xml_line(xml, "<video>\n<model type='virtio' heads='1' primary='yes'/>\n</video>");
}

static void dump_nic(struct xml_writer *xml, const struct net_config *nic, bool is_live)
{
    static const char *const types[] = {
        [NET_TAP] = "ethernet",  [NET_NONE] = "user",     [NET_USER] = "user",
        [NET_SOCKET] = "client", [NET_NAMED] = "network", [NET_MACVTAP] = "direct"};
    char mac[NET_MAC_TEXT_SIZE], id[DEVICE_ID_SIZE];
    const bool is_named = nic->kind == NET_NAMED, is_tap = nic->kind == NET_TAP,
               is_socket = nic->kind == NET_SOCKET;
    xml_line(xml, "<interface type='%s'>", types[nic->kind]);
    xml_line(xml, "<mac address='%s'/>", net_mac_format(nic->mac, mac));
    json_auto_t *network = is_named ? virtual_network_name(nic->interface) : NULL;
    if (network)
        xml_line(xml, "<source network='%s'/>", json_string_value(network));
    if (nic->kind == NET_MACVTAP)
        xml_line(xml, "<source dev='%s' mode='bridge'/>", nic->interface);
    if (is_socket)
        xml_line(xml, "<source path='%s'/>", nic->interface);
    if (is_tap)
        xml_line(xml, "<target dev='%s' managed='no'/>", domain_nic_target(nic, id));
    else if (is_live)
        xml_line(xml, "<target dev='%s'/>", domain_nic_target(nic, id));
    xml_line(xml, "<model type='virtio'/>");
    if (is_named)
        dump_filter(xml, &nic->rules);
    if (is_live)
        xml_line(xml, "<alias name='%s'/>", NET_ID(nic->number));
    xml_line(xml, "</interface>");
}

static void dump_share(struct xml_writer *xml, const struct share_config *share)
{
    xml_line(xml, "<filesystem type='mount'>\n<driver type='virtiofs'/>");
    xml_line(xml, "<source dir='%s'/>\n<target dir='%s'/>", share->path, share->tag);
    if (share->read_only)
        xml_line(xml, "<readonly/>");
    xml_line(xml, "</filesystem>");
}

static void dump_devices(struct xml_writer *xml, const struct domain *domain,
                         const struct domain_config *described)
{
    const bool is_live = described == domain->running;
    const struct machine_config *config = &described->config;
    for (unsigned i = 0; i < config->disk_count; i++)
        dump_disk(xml, domain, described, &config->disks[i]);
    dump_empty_drives(xml, described);
    for (unsigned i = 0; i < config->share_count; i++)
        dump_share(xml, &config->shares[i]);
    for (unsigned i = 0; i < config->net_count; i++)
        dump_nic(xml, &config->nets[i], is_live);
    xml_line(xml, "<serial type='pty'>\n<target type='isa-serial' port='0'/>\n</serial>");
    xml_line(xml, "<console type='pty'>\n<target type='serial' port='0'/>\n</console>");
    if (config->guest_agent)
        xml_line(xml, "<channel type='unix'>\n"
                      "<target type='virtio' name='org.qemu.guest_agent.0'/>\n</channel>");
    if (config->screen)
        dump_screen(xml, domain, is_live);
    xml_line(xml, "<memballoon model='%s'/>", config->balloon ? "virtio" : "none");
    if (config->rng)
        xml_line(xml,
                 "<rng model='virtio'>\n<backend model='random'>/dev/urandom</backend>\n</rng>");
    if (config->on_panic != ON_PANIC_IGNORE)
        xml_line(xml, "<panic model='isa'/>");
}

// ---- the domain ----

static void dump_boot(struct xml_writer *xml, const struct machine_config *config,
                      bool has_boot_drive)
{
    xml_line(xml, config->firmware == FIRMWARE_UEFI ? "<os firmware='efi'>" : "<os>");
    xml_line(xml, "<type arch='x86_64' machine='q35'>hvm</type>");
    if (config->firmware == FIRMWARE_UEFI)
        xml_line(xml, "<firmware>\n<feature enabled='no' name='secure-boot'/>\n</firmware>");
    // A copy of this XML must not share a file that is deleted with this machine.
    if (!variables_are_own(config))
        dump_optional(xml, "nvram", config->firmware_vars);
    dump_optional(xml, "kernel", config->kernel);
    dump_optional(xml, "initrd", config->initrd);
    dump_optional(xml, "cmdline", config->append);
    if (!config->boot_count && !has_boot_drive)
        xml_line(xml, "<boot dev='hd'/>");
    xml_line(xml, "</os>");
}

void domain_xml_write(struct xml_writer *xml, const struct domain *domain,
                      const struct domain_config *described)
{
    const struct machine_config *config = &described->config;
    static const char *const crash_actions[] = {[ON_PANIC_CRASH] = "destroy",
                                                [ON_PANIC_RESET] = "restart",
                                                [ON_PANIC_PAUSE] = "preserve",
                                                [ON_PANIC_IGNORE] = "destroy"};
    char uuid[UUID_TEXT_SIZE];
    const char *metadata = json_field_text(domain->labels, "metadata");
    const uint64_t memory = config->memory >> 10;
    const bool is_live = described == domain->running;
    if (is_live)
        xml_line(xml, "<domain type='kvm' id='%d'>", domain->id);
    else
        xml_line(xml, "<domain type='kvm'>");
    xml_line(xml, "<name>%s</name>", domain->name);
    dump_optional(xml, "uuid", uuid_format(&config->uuid, uuid));
    dump_optional(xml, "title", json_field_text(domain->labels, "title"));
    dump_optional(xml, "description", json_field_text(domain->labels, "description"));
    if (*metadata)
        xml_verbatim(xml, metadata, strlen(metadata));
    xml_line(xml, "<memory unit='KiB'>%" PRIu64 "</memory>", memory);
    xml_line(xml, "<currentMemory unit='KiB'>%" PRIu64 "</currentMemory>",
             is_live ? domain_current_memory(domain) >> 10 : memory);
    const unsigned max_cpus = domain_max_cpus(domain, described);
    if (max_cpus > config->cpus)
        xml_line(xml, "<vcpu placement='static' current='%u'>%u</vcpu>", config->cpus, max_cpus);
    else
        xml_line(xml, "<vcpu placement='static'>%u</vcpu>", config->cpus);
    dump_boot(xml, config, dump_find_boot_drive(described) != NULL);
    xml_line(xml, "<features>\n<acpi/>\n<apic/>\n</features>");
    if (strcmp(config->cpu_model, "host") == 0)
        xml_line(xml, "<cpu mode='host-passthrough'/>");
    else if (strcmp(config->cpu_model, "host,+" CPU_FEATURE_NESTED) == 0)
        xml_line(xml,
                 "<cpu mode='host-passthrough'>\n<feature policy='require' name='%s'/>\n</cpu>",
                 __builtin_cpu_is("intel") ? "vmx" : "svm");
    else
        xml_line(xml, "<cpu mode='custom'>\n<model>%s</model>\n</cpu>", config->cpu_model);
    xml_line(xml, "<clock offset='utc'/>\n<on_poweroff>destroy</on_poweroff>");
    xml_line(xml, "<on_reboot>%s</on_reboot>",
             config->on_reboot == ON_REBOOT_EXIT ? "destroy" : "restart");
    xml_line(xml, "<on_crash>%s</on_crash>", crash_actions[config->on_panic]);
    xml_line(xml, "<devices>");
    dump_devices(xml, domain, described);
    xml_line(xml, "</devices>\n</domain>");
}
