// Reads an XML document into a tree, with expat.
//
// Names lose the prefix of their namespace. An attribute is a child whose name starts with "@".
#pragma once

#include <stdbool.h>
#include <stddef.h>

#include "base/error.h"

struct xml_node {
    struct xml_node *parent, *children, *last_child, *next;
    char *text; // without white space around it; never NULL
    size_t length;
    size_t begin, end; // of an element with its tags: offsets into a document without a DTD
    bool is_taken;     // a reader has carried out what the node says
    char name[];
};

// Loads expat, which a process must do before it enters a sandbox. Returns 0, or -ENOSYS with a
// message.
int xml_tree_load_library(struct error *err);
// Parses an untrusted document. Returns 0, or -errno with a message. The caller frees *root with
// xml_tree_free(), even after a failure.
int xml_tree_parse(const char *text, size_t length, struct xml_node **root, struct error *err);
void xml_tree_free(struct xml_node *root);

// Returns the first node at a path such as "target/@bus", or NULL. The empty path is `node` itself,
// which may be NULL.
const struct xml_node *xml_find(const struct xml_node *node, const char *path);
// Returns the text of the node at `path`, or "" if there is no such node.
const char *xml_text(const struct xml_node *node, const char *path);
// Whether the text at `path` matches one of the shell patterns in a list such as "pc|pc-*",
// ignoring case.
bool xml_is(const struct xml_node *node, const char *path, const char *patterns);
// Whether the node's path ends with `patterns`, which has such a list for each level:
// "disk|interface/alias".
bool xml_is_at(const struct xml_node *node, const char *patterns);
// Returns the next node of the document after `node` for which xml_is_at() holds, or NULL.
const struct xml_node *xml_next(const struct xml_node *node, const char *patterns);

enum { XML_QUOTE_SIZE = 400 };
// Writes a node so that users find it in their file: "<driver queues='4'> in <disk>".
void xml_quote(const struct xml_node *node, char out[XML_QUOTE_SIZE]);
