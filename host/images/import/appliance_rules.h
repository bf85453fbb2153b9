// Code shared by the readers of descriptions. A reader of XML is a table of rules. The first rule
// that matches an element or an attribute applies. Nodes that match no rule are reported to the
// user.
#pragma once

#include "host/images/import/appliance.h"
#include "host/images/import/xml_tree.h"

enum rule_class {
    RULE_MAPPED, // ferry has a counterpart. The node's attributes and children need rules, too.
    // The following classes also cover the node's attributes and children.
    RULE_DROPPED,  // ignored: guests don't need it
    RULE_REPORTED, // ignored with a note: the guest or its user may miss it
    RULE_REFUSED,  // the import fails: the machine can't work without it
};

enum { RULE_SKIP_CHILDREN = 1 };

struct appliance_rule {
    enum rule_class class;
    const char *path; // for xml_is_at(); NULL ends a table
    // Optional: the rule only matches if xml_is(node, when[0], when[1]) holds.
    const char *when[2];
    const char *text; // what is lost, or why the machine is refused
    // Optional. Returns 0, RULE_SKIP_CHILDREN, or -errno with a message.
    int (*take)(struct appliance *a, const struct xml_node *node, struct error *err);
};

// Functions with `err` return 0, or -errno with a message.

// Applies the rules to a node and to all that is inside it.
int appliance_apply_rules(struct appliance *a, const struct appliance_rule *rules,
                          const struct xml_node *node, struct error *err);
// Parses a decimal number, and multiplies it by `unit`. Returns false if the text is something
// else, if `unit` is 0, or if the product has more than 63 bits.
bool appliance_parse_number(const char *text, uint64_t unit, uint64_t *number);
// Fails if the text doesn't fit.
int appliance_copy_text(char *out, size_t size, const char *text, struct error *err);
// Adds to the machine's CPUs.
int appliance_add_cpus(struct appliance *a, const char *count, struct error *err);
// `unit` is in bytes; 0 for an unknown one.
int appliance_set_memory(struct appliance *a, const char *count, uint64_t unit, struct error *err);
// Inserts a disk according to its address. `controller` names its bus for users; NULL for virtio.
int appliance_add_disk(struct appliance *a, const struct appliance_disk *disk,
                       const char *controller, struct error *err);
// `model` and `mac` may be empty.
void appliance_add_nic(struct appliance *a, const char *model, const char *mac);

// Returns the bytes of an element's "unit": 1024 if it has none, and 0 if the unit is unknown.
uint64_t libvirt_unit_of(const struct xml_node *node);
// Returns the address of a <disk>, as in struct appliance_disk.
uint64_t libvirt_address_of(const struct xml_node *disk);
int libvirt_domain_read(struct appliance *a, const struct xml_node *root, struct error *err);
int ovf_read(struct appliance *a, const struct xml_node *root, struct error *err);
int vagrant_box_read(struct appliance *a, const char *text, size_t length, struct error *err);
