// Ensures that no part of a client's XML is ignored by accident.
//
// A reader takes each element and attribute whose meaning it carries out. xml_check_rest() then
// refuses all other nodes by name, unless the list in xml_rest.c has them. xml_find(), xml_text()
// and xml_is() take nothing.
//
// Taking a node also takes the elements around it, but neither its attributes nor its children.
// Paths and patterns are those of xml_tree.h, and `node` may be NULL.
#pragma once

#include <jansson.h>

#include "host/images/import/xml_tree.h"
#include "programs/libvirt/rpc/call.h"

// Takes the first node at `path`, and returns it, or NULL.
const struct xml_node *xml_take(const struct xml_node *node, const char *path);
// The same, but returns the node's text, or "".
const char *xml_take_text(const struct xml_node *node, const char *path);
// Like xml_is(). The node is only taken if its text matches.
bool xml_take_if(const struct xml_node *node, const char *path, const char *patterns);
// Takes a node with all that is inside it.
void xml_take_whole(const struct xml_node *node);

// Arrays of sentences about a document. Each array may be NULL.
struct xml_notes {
    json_t *dropped; // settings that change nothing for the guest
    json_t *changed; // settings for which the guest gets ferry's nearest counterpart
    json_t *refused;
};
// Appends a sentence to such an array, unless the array has it already or is very long.
void xml_note(json_t *notes, const char *format, ...) __attribute__((format(printf, 2, 3)));

// Adds the nodes that no reader has taken to `notes`, which may be NULL. If notes->refused isn't
// empty then, sets call->obstacles and returns -ENOTSUP with the first one. Otherwise returns 0.
int xml_check_rest(struct libvirt_call *call, const struct xml_node *root,
                   const struct xml_notes *notes);
