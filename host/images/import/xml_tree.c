#include "host/images/import/xml_tree.h"

#include <ctype.h>
#include <expat.h>
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/library.h"
#include "base/text/text_list.h"

// Entities let a small document expand to many nodes and much text.
enum { DEPTH_LIMIT = 64, NODES_LIMIT = 500000, BYTES_LIMIT = 64 << 20 };

// Expat 2.9 deprecates XML_GetCurrentLineNumber(), but older versions don't have its successor.
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"
#define EXPAT_FUNCTIONS(X)                                                                         \
    X(XML_ErrorString)                                                                             \
    X(XML_GetCurrentByteCount)                                                                     \
    X(XML_GetCurrentByteIndex)                                                                     \
    X(XML_GetCurrentLineNumber)                                                                    \
    X(XML_GetErrorCode)                                                                            \
    X(XML_Parse)                                                                                   \
    X(XML_ParserCreate)                                                                            \
    X(XML_ParserFree)                                                                              \
    X(XML_SetCharacterDataHandler)                                                                 \
    X(XML_SetElementHandler)                                                                       \
    X(XML_SetUserData)

struct expat {
    EXPAT_FUNCTIONS(LIBRARY_MEMBER)
};

static int xml_load_expat(struct expat *expat, struct error *err)
{
    return library_load(LIBRARY_EXPAT, EXPAT_FUNCTIONS(LIBRARY_NAME), expat, err);
}
#pragma GCC diagnostic pop

int xml_tree_load_library(struct error *err)
{
    struct expat expat = {0};
    return xml_load_expat(&expat, err);
}

// ---- building the tree ----

struct xml_builder {
    const struct expat *expat;
    XML_Parser parser;
    struct xml_node *root, *open;
    size_t depth, nodes, bytes;
    bool is_full; // a limit is reached, or memory is exhausted
};

static void xml_add_text(void *opaque, const char *text, int length)
{
    struct xml_builder *builder = opaque;
    struct xml_node *node = builder->open;
    if (builder->is_full)
        return;
    for (; length && !node->length && isspace((unsigned char)*text); length--)
        text++;
    builder->bytes += (size_t)length;
    char *longer = builder->bytes > BYTES_LIMIT
                       ? NULL
                       : realloc(node->text, node->length + (size_t)length + 1);
    builder->is_full = !longer;
    if (!longer)
        return;
    memcpy(longer + node->length, text, (size_t)length);
    node->text = longer;
    node->length += (size_t)length;
}

static void xml_open_node(struct xml_builder *builder, const char *prefix, const char *qualified)
{
    const char *colon = strrchr(qualified, ':'), *name = colon ? colon + 1 : qualified;
    const size_t size = strlen(prefix) + strlen(name) + 1;
    builder->is_full |= ++builder->depth > DEPTH_LIMIT || ++builder->nodes > NODES_LIMIT;
    struct xml_node *parent = builder->open;
    struct xml_node *node = builder->is_full ? NULL : calloc(1, sizeof(*node) + size);
    builder->is_full = !node;
    if (!node)
        return;
    snprintf(node->name, size, "%s%s", prefix, name);
    node->begin = (size_t)builder->expat->XML_GetCurrentByteIndex(builder->parser);
    node->parent = parent;
    if (parent) {
        *(parent->last_child ? &parent->last_child->next : &parent->children) = node;
        parent->last_child = node;
    } else {
        builder->root = node;
    }
    builder->open = node;
    builder->bytes += size;
    xml_add_text(builder, "", 0);
}

static void xml_close_node(void *opaque, const char *name)
{
    struct xml_builder *builder = opaque;
    struct xml_node *node = builder->open;
    if (builder->is_full)
        return;
    while (node->length && isspace((unsigned char)node->text[node->length - 1]))
        node->length--;
    node->text[node->length] = 0;
    node->end = (size_t)(builder->expat->XML_GetCurrentByteIndex(builder->parser) +
                         builder->expat->XML_GetCurrentByteCount(builder->parser));
    builder->open = node->parent;
    builder->depth--;
}

static void xml_open_element(void *builder, const char *name, const char **attributes)
{
    xml_open_node(builder, "", name);
    for (; *attributes; attributes += 2) {
        if (strncmp(attributes[0], "xmlns", 5) == 0)
            continue;
        xml_open_node(builder, "@", attributes[0]);
        xml_add_text(builder, attributes[1], (int)strlen(attributes[1]));
        xml_close_node(builder, attributes[0]);
    }
}

int xml_tree_parse(const char *text, size_t length, struct xml_node **root, struct error *err)
{
    struct expat expat = {0};
    *root = NULL;
    int r = xml_load_expat(&expat, err);
    if (r)
        return r;
    XML_Parser parser = length > BYTES_LIMIT ? NULL : expat.XML_ParserCreate(NULL);
    if (!parser)
        return error_set(err, ENOMEM, "out of memory");
    struct xml_builder builder = {.expat = &expat, .parser = parser};
    expat.XML_SetUserData(parser, &builder);
    expat.XML_SetElementHandler(parser, xml_open_element, xml_close_node);
    expat.XML_SetCharacterDataHandler(parser, xml_add_text);
    if (expat.XML_Parse(parser, text, (int)length, 1) != XML_STATUS_OK)
        r = error_set(err, EINVAL, "invalid XML on line %lu: %s",
                      (unsigned long)expat.XML_GetCurrentLineNumber(parser),
                      expat.XML_ErrorString(expat.XML_GetErrorCode(parser)));
    else if (builder.is_full)
        r = error_set(err, EINVAL, "the XML has too many elements or is nested too deeply");
    expat.XML_ParserFree(parser);
    *root = builder.root;
    return r;
}

void xml_tree_free(struct xml_node *root)
{
    for (struct xml_node *next; root; root = next) {
        next = root->next;
        xml_tree_free(root->children);
        free(root->text);
        free(root);
    }
}

// ---- queries ----

const struct xml_node *xml_find(const struct xml_node *node, const char *path)
{
    while (node && *path) {
        const size_t length = strcspn(path, "/");
        node = node->children;
        while (node && (strncasecmp(node->name, path, length) != 0 || node->name[length]))
            node = node->next;
        path += length + (path[length] == '/');
    }
    return node;
}

const char *xml_text(const struct xml_node *node, const char *path)
{
    node = xml_find(node, path);
    return node ? node->text : "";
}

static bool xml_matches(const char *text, const char *patterns, const char *end)
{
    char pattern[80];
    for (size_t length; patterns <= end; patterns += length + 1) {
        for (length = 0; patterns + length < end && patterns[length] != '|'; length++)
            continue;
        if (length >= sizeof(pattern))
            continue;
        memcpy(pattern, patterns, length);
        pattern[length] = 0;
        if (fnmatch(pattern, text, FNM_CASEFOLD) == 0)
            return true;
    }
    return false;
}

bool xml_is(const struct xml_node *node, const char *path, const char *patterns)
{
    return xml_matches(xml_text(node, path), patterns, strchr(patterns, 0));
}

bool xml_is_at(const struct xml_node *node, const char *patterns)
{
    for (const char *end = strchr(patterns, 0); node; node = node->parent) {
        const char *slash = memrchr(patterns, '/', (size_t)(end - patterns));
        if (!xml_matches(node->name, slash ? slash + 1 : patterns, end))
            return false;
        if (!slash)
            return true;
        end = slash;
    }
    return false;
}

const struct xml_node *xml_next(const struct xml_node *node, const char *patterns)
{
    do {
        const struct xml_node *child = node->children;
        while (!child && node->parent && !node->next)
            node = node->parent;
        node = child ? child : node->next;
    } while (node && !xml_is_at(node, patterns));
    return node;
}

void xml_quote(const struct xml_node *node, char out[XML_QUOTE_SIZE])
{
    const struct xml_node *element = *node->name == '@' ? node->parent : node;
    unsigned shown = 0;
    snprintf(out, XML_QUOTE_SIZE, "<%.40s", element->name);
    for (const struct xml_node *at = element->children; at && *at->name == '@'; at = at->next)
        if (at == node || (element == node && !xml_is_at(at, "@required") && shown++ < 2))
            text_list_add(out, XML_QUOTE_SIZE, " ", "%.30s='%.50s'", at->name + 1,
                          xml_is_at(at, "@passwd") ? "..." : at->text);
    text_list_add(out, XML_QUOTE_SIZE, "", ">%.50s", element == node ? node->text : "");
    if (element->parent && element->parent->parent)
        text_list_add(out, XML_QUOTE_SIZE, " ", "in <%.40s>", element->parent->name);
}
