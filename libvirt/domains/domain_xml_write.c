// Writes what a machine really has as a domain's XML. domain_xml_read() reads it back.
#include <inttypes.h>

#include "libvirt/domains/definition.h"
#include "libvirt/networks/networks.h"

static bool dump_is(const json_t *object, const char *key, const char *text)
{
    return strcmp(json_field_text(object, key), text) == 0;
}

static bool dump_has(const json_t *object, const char *key)
{
    return json_is_true(json_object_get(object, key));
}

static void dump_optional(struct xml_writer *xml, const char *element, const json_t *object,
                          const char *key)
{
    if (*json_field_text(object, key))
        xml_line(xml, "<%s>%s</%s>", element, json_field_text(object, key), element);
}

static void dump_disk(struct xml_writer *xml, const json_t *disk, const json_t *boot, bool is_live)
{
    const char *path = json_field_text(disk, "path");
    const bool is_device = strncmp(path, "/dev/", 5) == 0 && strncmp(path, "/dev/shm/", 9) != 0;
    const char *format = dump_is(disk, "format", "qcow2") ? "qcow2" : "raw";
    xml_line(xml, "<disk type='%s' device='disk'>",
             *path != '/' ? "network"
             : is_device  ? "block"
                          : "file");
    if (dump_is(disk, "cache", "none") || dump_is(disk, "cache", "unsafe"))
        xml_line(xml, "<driver name='qemu' type='%s' cache='%s'/>", format,
                 json_field_text(disk, "cache"));
    else
        xml_line(xml, "<driver name='qemu' type='%s'/>", format);
    if (*path == '/')
        xml_line(xml, "<source %s='%s'/>", is_device ? "dev" : "file", path);
    else
        xml_line(xml, "<source protocol='%s' name='%s'/>", *path == 'r' ? "rbd" : "nbd", path);
    if (json_field_number(disk, "sector_size") == 4096)
        xml_line(xml, "<blockio logical_block_size='4096'/>");
    xml_line(xml, "<target dev='%s' bus='virtio'/>", json_field_text(disk, "target"));
    if (dump_has(disk, "read_only"))
        xml_line(xml, "<readonly/>");
    for (unsigned i = 0; i < json_array_size(boot); i++)
        if (json_equal(json_array_get(boot, i), json_object_get(disk, "id")))
            xml_line(xml, "<boot order='%u'/>", i + 1);
    if (is_live)
        xml_line(xml, "<alias name='%s'/>", json_field_text(disk, "id"));
    xml_line(xml, "</disk>");
}

static void dump_card(struct xml_writer *xml, const json_t *card, bool is_live)
{
    const bool is_named = dump_is(card, "kind", "named"), is_tap = dump_is(card, "kind", "tap"),
               is_socket = dump_is(card, "kind", "socket");
    xml_line(xml, "<interface type='%s'>",
             is_named    ? "network"
             : is_tap    ? "ethernet"
             : is_socket ? "client"
                         : "user");
    xml_line(xml, "<mac address='%s'/>", json_field_text(card, "mac"));
    json_auto_t *network = is_named ? virtual_network_name(json_field_text(card, "network")) : NULL;
    if (network)
        xml_line(xml, "<source network='%s'/>", json_string_value(network));
    if (is_socket)
        xml_line(xml, "<source path='%s'/>", json_field_text(card, "path"));
    if (is_tap)
        xml_line(xml, "<target dev='%s' managed='no'/>", domain_card_target(card));
    else if (is_live)
        xml_line(xml, "<target dev='%s'/>", domain_card_target(card));
    xml_line(xml, "<model type='virtio'/>");
    if (is_live)
        xml_line(xml, "<alias name='%s'/>", json_field_text(card, "id"));
    xml_line(xml, "</interface>");
}

static void dump_share(struct xml_writer *xml, const json_t *share)
{
    xml_line(xml, "<filesystem type='mount'>\n<driver type='virtiofs'/>");
    xml_line(xml, "<source dir='%s'/>\n<target dir='%s'/>", json_field_text(share, "path"),
             json_field_text(share, "tag"));
    if (dump_has(share, "read_only"))
        xml_line(xml, "<readonly/>");
    xml_line(xml, "</filesystem>");
}

static void dump_devices(struct xml_writer *xml, const json_t *description, bool is_live)
{
    const json_t *device;
    size_t i;
    json_array_foreach (json_object_get(description, "disks"), i, device)
        dump_disk(xml, device, json_object_get(description, "boot"), is_live);
    json_array_foreach (json_object_get(description, "shares"), i, device)
        dump_share(xml, device);
    json_array_foreach (json_object_get(description, "nets"), i, device)
        dump_card(xml, device, is_live);
    xml_line(xml, "<serial type='pty'>\n<target type='isa-serial' port='0'/>\n</serial>");
    xml_line(xml, "<console type='pty'>\n<target type='serial' port='0'/>\n</console>");
    if (dump_has(description, "guest_agent"))
        xml_line(xml, "<channel type='unix'>\n"
                      "<target type='virtio' name='org.qemu.guest_agent.0'/>\n</channel>");
    if (dump_has(description, "screen")) {
        xml_line(xml, "<input type='tablet' bus='virtio'/>");
        // Nothing listens. virt-manager takes qemu+unix:// for a remote connection, and then
        // doesn't ask for the screen's descriptor if the XML says <listen type='none'/> or
        // 127.0.0.1.
        xml_line(xml, "<graphics type='vnc' port='-1' autoport='yes' listen='localhost'/>");
        xml_line(xml, "<video>\n<model type='virtio' heads='1' primary='yes'/>\n</video>");
    }
    xml_line(xml, "<memballoon model='%s'/>", dump_has(description, "balloon") ? "virtio" : "none");
    if (dump_has(description, "rng"))
        xml_line(xml,
                 "<rng model='virtio'>\n<backend model='random'>/dev/urandom</backend>\n</rng>");
    if (!dump_is(description, "on_panic", "ignore"))
        xml_line(xml, "<panic model='isa'/>");
}

static void dump_boot(struct xml_writer *xml, const json_t *description)
{
    xml_line(xml, dump_is(description, "firmware", "uefi") ? "<os firmware='efi'>" : "<os>");
    xml_line(xml, "<type arch='x86_64' machine='q35'>hvm</type>");
    // A copy of this XML must not share a file that is deleted with this machine.
    if (!definition_has_own_variables(description))
        dump_optional(xml, "nvram", description, "firmware_vars");
    dump_optional(xml, "kernel", description, "kernel");
    dump_optional(xml, "initrd", description, "initrd");
    dump_optional(xml, "cmdline", description, "append");
    if (!json_array_size(json_object_get(description, "boot")))
        xml_line(xml, "<boot dev='hd'/>");
    xml_line(xml, "</os>");
}

void domain_xml_write(struct xml_writer *xml, const struct domain *domain,
                      const json_t *description)
{
    const char *metadata = json_field_text(domain->labels, "metadata");
    const uint64_t memory = json_field_number(description, "memory") >> 10;
    const bool is_live = description == domain->running;
    if (is_live)
        xml_line(xml, "<domain type='kvm' id='%d'>", domain->id);
    else
        xml_line(xml, "<domain type='kvm'>");
    xml_line(xml, "<name>%s</name>", domain->name);
    dump_optional(xml, "uuid", description, "uuid");
    dump_optional(xml, "title", domain->labels, "title");
    dump_optional(xml, "description", domain->labels, "description");
    if (*metadata)
        xml_verbatim(xml, metadata, strlen(metadata));
    xml_line(xml, "<memory unit='KiB'>%" PRIu64 "</memory>", memory);
    xml_line(xml, "<currentMemory unit='KiB'>%" PRIu64 "</currentMemory>",
             is_live ? domain_current_memory(domain) >> 10 : memory);
    xml_line(xml, "<vcpu placement='static'>%" PRIu64 "</vcpu>",
             json_field_number(description, "cpus"));
    dump_boot(xml, description);
    xml_line(xml, "<features>\n<acpi/>\n<apic/>\n</features>");
    if (dump_is(description, "cpu", "host"))
        xml_line(xml, "<cpu mode='host-passthrough'/>");
    else
        xml_line(xml, "<cpu mode='custom'>\n<model>%s</model>\n</cpu>",
                 json_field_text(description, "cpu"));
    xml_line(xml, "<clock offset='utc'/>\n<on_poweroff>destroy</on_poweroff>");
    xml_line(xml, "<on_reboot>%s</on_reboot>",
             dump_is(description, "on_reboot", "exit") ? "destroy" : "restart");
    xml_line(xml, "<on_crash>%s</on_crash>",
             dump_is(description, "on_panic", "reset")   ? "restart"
             : dump_is(description, "on_panic", "pause") ? "preserve"
                                                         : "destroy");
    xml_line(xml, "<devices>");
    dump_devices(xml, description, is_live);
    xml_line(xml, "</devices>\n</domain>");
}
