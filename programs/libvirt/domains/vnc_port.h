// The VNC port that a domain's XML asks for, at 127.0.0.1. The label "vnc" has the "port", which is
// 0 for any, and the "password". A process, ferry-vnc-port, listens until the machine stops.
#pragma once

#include "programs/libvirt/domains/domain.h"
#include "vmm/screen/vnc_login.h"

enum { VNC_FIRST_PORT = 5900 };

// Opens the port before a domain starts. *listener becomes -1 if the labels ask for none. Returns
// 0, or -errno with a message.
int vnc_port_listen(struct libvirt_call *call, const json_t *labels, int *listener);
// Starts the process for a machine that runs. The caller closes `listener`, which may be -1.
void vnc_port_serve(struct libvirt_call *call, const char *machine, const json_t *labels,
                    int listener);
// Returns the open port of a running domain, or 0.
unsigned vnc_port_find(const struct libvirt_call *call, const struct domain *domain);
// The same for any domain. If it runs and asks for a port that isn't open, as after `ferry start`,
// the port is opened now, unless the client is read-only.
unsigned vnc_port_provide(struct libvirt_call *call, const struct domain *domain);
// The same for a machine that has just got a new process.
void vnc_port_renew(struct libvirt_call *call, const char *machine);
// For the labels from another host: replaces their port by "any", unless it is a free one of the
// range from which this host chooses ports.
void vnc_port_admit_labels(json_t *labels);
