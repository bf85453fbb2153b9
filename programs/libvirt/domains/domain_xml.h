// Converts between a domain's XML and ferry's configuration.
#pragma once

#include "programs/libvirt/domains/domain.h"
#include "programs/libvirt/rpc/xml_writer.h"
#include "programs/libvirt/storage/volume.h"
#include "programs/libvirt/xml_take.h"

// The members of a configuration that XML always has.
#define DOMAIN_XML_MEMBERS                                                                         \
    (CONFIG_CPUS | CONFIG_MEMORY | CONFIG_CPU_MODEL | CONFIG_KERNEL | CONFIG_INITRD |              \
     CONFIG_APPEND | CONFIG_FIRMWARE | CONFIG_FIRMWARE_VARS | CONFIG_SCREEN | CONFIG_GUEST_AGENT | \
     CONFIG_RNG | CONFIG_BALLOON | CONFIG_ON_REBOOT | CONFIG_ON_PANIC | CONFIG_DEVICES |           \
     CONFIG_SHARES)

// The format of a disk that only has the changes to its base. QEMU can't read such a file.
#define DOMAIN_OVERLAY_FORMAT "ferry-overlay"

// Initialize with {0}.
struct domain_xml {
    // Its devices have preliminary numbers, by which the arrays below are indexed. Its named
    // networks have the names that clients use. definition_merge() replaces both.
    struct domain_config described;
    bool has_uuid;
    struct disk_source sources[MACHINE_DISKS_LIMIT];
    bool is_cdrom[MACHINE_DISKS_LIMIT];
    uint64_t boot_orders[MACHINE_DISKS_LIMIT]; // 0: none
    bool is_bridge[MACHINE_NETS_LIMIT];        // the NIC names a bridge instead of a network
    bool has_filter[MACHINE_NETS_LIMIT];       // the NIC has a <filterref>
    bool leaves_secure_boot_open;              // libvirt would choose the firmware automatically
    bool disables_secure_boot;                 // explicitly, so enrolled keys don't matter
    bool expects_keys;                         // libvirt would enroll keys in a new variable store
    char vars_template[PATH_MAX]; // what libvirt would copy to create that store, or ""
    json_t *labels;               // those that come from XML (docs/internals/libvirt.md)
    // Arrays of sentences: what doesn't matter to a guest, and why the domain is refused. The label
    // "messages" has what the guest or its user may notice.
    json_t *dropped, *refused;
};

void domain_xml_free(struct domain_xml *xml);
#define auto_domain_xml __attribute__((cleanup(domain_xml_free)))

// Reads a domain, and touches no file. Returns 0, or -errno with a message and a code.
int domain_xml_read(struct libvirt_call *call, const char *text, struct domain_xml *xml);
// The same for one disk, CD-ROM drive or NIC, which becomes the only device of the configuration.
int domain_xml_read_device(struct libvirt_call *call, const char *text, struct domain_xml *xml);
// Adds a sentence to the label "messages".
#define domain_xml_add_message(xml, ...)                                                           \
    xml_note(json_object_get((xml)->labels, "messages"), __VA_ARGS__)
// Writes one of the domain's configurations, or that of a snapshot.
void domain_xml_write(struct xml_writer *xml, const struct domain *domain,
                      const struct domain_config *described);
