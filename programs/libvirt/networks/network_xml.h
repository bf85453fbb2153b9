// Translates between libvirt's <network> and ferry's named networks. Functions that return an int
// return 0, or -errno with a message in call->err.
#pragma once

#include "host/networks/network.h"
#include "programs/libvirt/objects.h"

// Derives ferry's name for a network, which is much shorter than libvirt allows. Returns `out`.
const char *network_xml_derive_name(const char *name, char out[NETWORK_NAME_LIMIT + 1]);
// Fills `network`, and appends the reserved addresses to the array `reserved`. `notes` is for
// xml_check_rest().
int network_xml_read(struct libvirt_call *call, const struct xml_node *root,
                     struct network *network, json_t *reserved, const struct xml_notes *notes);
// Returns the DHCP range of a document that network_xml_read() has accepted, as a new object with
// "start" and "end", or NULL if the document has none.
json_t *network_xml_get_range(const struct xml_node *root);
// Returns a new reference to `range`, or ferry's own range for the subnet if `range` is NULL.
json_t *network_xml_complete_range(json_t *range, const struct subnet *subnet);
// Appends the address of a DHCP server's <host> to `reserved`. The caller checks the rest.
int network_xml_read_host(struct libvirt_call *call, const struct xml_node *host,
                          const struct network *network, json_t *reserved);
// Adds the document to the reply. `object` has "name", "uuid", "reserved" and perhaps "range".
int network_xml_reply(struct libvirt_call *call, const json_t *object,
                      const struct network *network);
