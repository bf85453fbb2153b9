// Makes, changes and removes the saved descriptions of domains, which the caller has locked.
// Functions that return an int return 0, or -errno with a message.
#pragma once

#include "libvirt/domains/domain_xml.h"

// Applies the XML to the domain's saved description, if it has one. What XML can't express stays as
// it is, such as limits and the bases of overlays. Returns a new object, or NULL with a message.
json_t *definition_merge(struct libvirt_call *call, const struct domain *domain,
                         const struct domain_xml *xml);
// Prepares the one device of domain_xml_read_device() for the domain's descriptions.
int definition_complete_device(struct libvirt_call *call, const struct domain *domain,
                               json_t *description);
// Makes the networks that libvirt's clients expect to exist, if the description has cards in them.
int definition_provide_networks(struct libvirt_call *call, const json_t *description);
// Fills `config`, which may be zeroed, with the machine's name and only these devices. Each list
// may be NULL.
int definition_parse_devices(const struct domain *domain, const json_t *disks, const json_t *cards,
                             struct machine_config *config, struct error *err);

// Saves the description and the labels of a new or an existing domain.
int definition_save(struct libvirt_call *call, const struct domain *domain,
                    const json_t *description);
// Changes members of the saved description. Takes ownership of `changes`.
int definition_change(struct libvirt_call *call, const struct domain *domain, json_t *changes);
// Removes a stopped domain, or makes a running one transient. Fails if a disk or a snapshot would
// be deleted. `has_just_migrated`: those that the target has received may be deleted.
int definition_remove(struct libvirt_call *call, const struct domain *domain,
                      bool has_just_migrated);
// Whether the UEFI variables are in the machine's data directory.
bool definition_has_own_variables(const json_t *description);
