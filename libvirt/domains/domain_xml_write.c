// Writes what a machine really has as a domain's XML. domain_xml_read() reads it back.
#include <inttypes.h>

#include "devices/net/net_mac.h"
#include "libvirt/domains/definition.h"
#include "libvirt/networks/networks.h"

static void dump_optional(struct xml_writer *xml, const char *element, const char *text)
{
    if (text && *text)
        xml_line(xml, "<%s>%s</%s>", element, text, element);
}

static void dump_disk(struct xml_writer *xml, const struct domain_config *described,
                      const struct disk_config *disk, bool is_live)
{
    const char *path = disk->path;
    const bool is_device = strncmp(path, "/dev/", 5) == 0 && strncmp(path, "/dev/shm/", 9) != 0;
    const char *format = disk->is_qcow2 ? "qcow2" : "raw";
    xml_line(xml, "<disk type='%s' device='disk'>",
             *path != '/' ? "network"
             : is_device  ? "block"
                          : "file");
    if (disk->cache != BLOCK_CACHE_WRITEBACK)
        xml_line(xml, "<driver name='qemu' type='%s' cache='%s'/>", format,
                 disk->cache == BLOCK_CACHE_NONE ? "none" : "unsafe");
    else
        xml_line(xml, "<driver name='qemu' type='%s'/>", format);
    if (*path == '/')
        xml_line(xml, "<source %s='%s'/>", is_device ? "dev" : "file", path);
    else
        xml_line(xml, "<source protocol='%s' name='%s'/>", *path == 'r' ? "rbd" : "nbd", path);
    if (disk->sector_size == 4096)
        xml_line(xml, "<blockio logical_block_size='4096'/>");
    xml_line(xml, "<target dev='%s' bus='virtio'/>", described->targets[disk->number]);
    if (disk->read_only)
        xml_line(xml, "<readonly/>");
    for (unsigned i = 0; i < described->config.boot_count; i++)
        if (described->config.boot[i] == disk->number)
            xml_line(xml, "<boot order='%u'/>", i + 1);
    if (is_live)
        xml_line(xml, "<alias name='%s'/>", DISK_ID(disk->number));
    xml_line(xml, "</disk>");
}

static void dump_card(struct xml_writer *xml, const struct net_config *card, bool is_live)
{
    char mac[NET_MAC_TEXT_SIZE], id[DEVICE_ID_SIZE];
    const bool is_named = card->kind == NET_NAMED, is_tap = card->kind == NET_TAP,
               is_socket = card->kind == NET_SOCKET;
    xml_line(xml, "<interface type='%s'>",
             is_named    ? "network"
             : is_tap    ? "ethernet"
             : is_socket ? "client"
                         : "user");
    xml_line(xml, "<mac address='%s'/>", net_mac_format(card->mac, mac));
    json_auto_t *network = is_named ? virtual_network_name(card->interface) : NULL;
    if (network)
        xml_line(xml, "<source network='%s'/>", json_string_value(network));
    if (is_socket)
        xml_line(xml, "<source path='%s'/>", card->interface);
    if (is_tap)
        xml_line(xml, "<target dev='%s' managed='no'/>", domain_card_target(card, id));
    else if (is_live)
        xml_line(xml, "<target dev='%s'/>", domain_card_target(card, id));
    xml_line(xml, "<model type='virtio'/>");
    if (is_live)
        xml_line(xml, "<alias name='%s'/>", NET_ID(card->number));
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

static void dump_devices(struct xml_writer *xml, const struct domain_config *described,
                         bool is_live)
{
    const struct machine_config *config = &described->config;
    for (unsigned i = 0; i < config->disk_count; i++)
        dump_disk(xml, described, &config->disks[i], is_live);
    for (unsigned i = 0; i < config->share_count; i++)
        dump_share(xml, &config->shares[i]);
    for (unsigned i = 0; i < config->net_count; i++)
        dump_card(xml, &config->nets[i], is_live);
    xml_line(xml, "<serial type='pty'>\n<target type='isa-serial' port='0'/>\n</serial>");
    xml_line(xml, "<console type='pty'>\n<target type='serial' port='0'/>\n</console>");
    if (config->guest_agent)
        xml_line(xml, "<channel type='unix'>\n"
                      "<target type='virtio' name='org.qemu.guest_agent.0'/>\n</channel>");
    if (config->screen) {
        xml_line(xml, "<input type='tablet' bus='virtio'/>");
        // Nothing listens. virt-manager takes qemu+unix:// for a remote connection, and then
        // doesn't ask for the screen's descriptor if the XML says <listen type='none'/> or
        // 127.0.0.1.
        xml_line(xml, "<graphics type='vnc' port='-1' autoport='yes' listen='localhost'/>");
        xml_line(xml, "<video>\n<model type='virtio' heads='1' primary='yes'/>\n</video>");
    }
    xml_line(xml, "<memballoon model='%s'/>", config->balloon ? "virtio" : "none");
    if (config->rng)
        xml_line(xml,
                 "<rng model='virtio'>\n<backend model='random'>/dev/urandom</backend>\n</rng>");
    if (config->on_panic != ON_PANIC_IGNORE)
        xml_line(xml, "<panic model='isa'/>");
}

static void dump_boot(struct xml_writer *xml, const struct machine_config *config)
{
    xml_line(xml, config->firmware == FIRMWARE_UEFI ? "<os firmware='efi'>" : "<os>");
    xml_line(xml, "<type arch='x86_64' machine='q35'>hvm</type>");
    // A copy of this XML must not share a file that is deleted with this machine.
    if (!definition_has_own_variables(config))
        dump_optional(xml, "nvram", config->firmware_vars);
    dump_optional(xml, "kernel", config->kernel);
    dump_optional(xml, "initrd", config->initrd);
    dump_optional(xml, "cmdline", config->append);
    if (!config->boot_count)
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
    xml_line(xml, "<vcpu placement='static'>%u</vcpu>", config->cpus);
    dump_boot(xml, config);
    xml_line(xml, "<features>\n<acpi/>\n<apic/>\n</features>");
    if (strcmp(config->cpu_model, "host") == 0)
        xml_line(xml, "<cpu mode='host-passthrough'/>");
    else
        xml_line(xml, "<cpu mode='custom'>\n<model>%s</model>\n</cpu>", config->cpu_model);
    xml_line(xml, "<clock offset='utc'/>\n<on_poweroff>destroy</on_poweroff>");
    xml_line(xml, "<on_reboot>%s</on_reboot>",
             config->on_reboot == ON_REBOOT_EXIT ? "destroy" : "restart");
    xml_line(xml, "<on_crash>%s</on_crash>", crash_actions[config->on_panic]);
    xml_line(xml, "<devices>");
    dump_devices(xml, described, is_live);
    xml_line(xml, "</devices>\n</domain>");
}
