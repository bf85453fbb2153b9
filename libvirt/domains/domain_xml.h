// Converts between a domain's XML and ferry's description.
#pragma once

#include "host/images/import/xml_tree.h"
#include "libvirt/domains/domain.h"
#include "libvirt/rpc/xml_writer.h"

// Initialise with {0}.
struct domain_xml {
    // What the XML says of a description (domain.h). Instead of its "path", a disk may have a
    // "pool" and a "volume", and a card a "bridge" instead of its "network". Disks may have "cdrom"
    // and "boot_order". definition_merge() replaces all these.
    json_t *description;
    json_t *labels; // "name", "title", "description" and "metadata"
    char *dropped;  // one line for each element or attribute
};

void domain_xml_free(struct domain_xml *xml);
#define auto_domain_xml __attribute__((cleanup(domain_xml_free)))

// Reads a domain, and touches no file. Returns 0, or -errno with a message and a code.
int domain_xml_read(struct libvirt_call *call, const char *text, struct domain_xml *xml);
// The same for one disk or card, which becomes the only device of the description.
int domain_xml_read_device(struct libvirt_call *call, const char *text, struct domain_xml *xml);
// Writes one of the domain's descriptions, or that of a snapshot.
void domain_xml_write(struct xml_writer *xml, const struct domain *domain,
                      const json_t *description);
