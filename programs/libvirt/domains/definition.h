// Makes, changes and removes the saved configurations of domains, which the caller has locked.
// Functions that return an int return 0, or -errno with a message.
#pragma once

#include "programs/libvirt/domains/domain_xml.h"

// ISO images get the last PCI slots. So the NICs keep their slots, and their names in the guest,
// when the installer is removed.
enum { LAST_SLOT = 30, MEDIA_SLOTS = 4 };

// Applies the XML to the domain's saved configuration, if it has one, and replaces `merged` by the
// result. What XML can't express stays as it is, such as limits and the bases of overlays.
int definition_merge(struct libvirt_call *call, const struct domain *domain, struct domain_xml *xml,
                     struct domain_config *merged);
// Prepares the one device of domain_xml_read_device() for the domain's configurations. `added` gets
// the machine's name and only that device.
int definition_complete_device(struct libvirt_call *call, const struct domain *domain,
                               struct domain_xml *xml, struct domain_config *added);
// Makes the network that libvirt's clients expect to exist, if the NIC is in it.
int definition_provide_network(struct libvirt_call *call, const struct net_config *nic);
int definition_provide_networks(struct libvirt_call *call, const struct machine_config *config);

// Checks and saves the configuration and the labels of a new or an existing domain.
int definition_save(struct libvirt_call *call, const struct domain *domain,
                    const struct domain_config *described);
// Replaces these members of the saved configuration by those of `changes`.
int definition_change(struct libvirt_call *call, const struct domain *domain,
                      const struct machine_config *changes, config_members members);

// What a removal may delete with the domain.
enum {
    REMOVE_MIGRATED = 1, // the disks and snapshots that the target has just received
    REMOVE_MEMORY = 2,   // of `virsh managedsave`, and the record that `virsh restore` needs
};
// Removes a stopped domain, or makes a running one transient. Fails if a disk or a snapshot would
// be deleted, or something that `allowed` doesn't have.
int definition_remove(struct libvirt_call *call, const struct domain *domain, unsigned allowed);

// The label of an undefined domain whose UEFI variables outlive it.
#define DOMAIN_KEEPS_VARIABLES "keeps_variables"
// The label of an undefined domain that ferry keeps until it migrates back.
#define DOMAIN_HIDDEN "hidden"
