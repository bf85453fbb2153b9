// The UEFI variables of domains whose XML names no <nvram>. They have the guest's boot entries.
//
// Functions that return an int return 0, or -errno with a message.
#pragma once

#include "programs/libvirt/domains/domain_xml.h"

// Whether the variables are in the machine's data directory, and are deleted with the machine.
bool variables_are_own(const struct machine_config *config);
// Gives `config` the domain's variables: those that it has now, those that it had before it was
// undefined, those that libvirtd keeps for it, or else new ones. Rejects Secure Boot keys.
int variables_choose(struct libvirt_call *call, const struct domain *domain, struct domain_xml *xml,
                     struct machine_config *config);
// Copies the machine's own variables to where variables_choose() finds them by the UUID, and makes
// `config` use the copy.
int variables_keep(struct libvirt_call *call, struct machine_config *config);
// Deletes that copy.
void variables_forget(const struct libvirt_call *call, const struct uuid *uuid);
