#include "programs/libvirt/domains/metadata.h"

#include <ctype.h>
#include <string.h>

#include "programs/libvirt/objects.h"

// A part of a document.
struct span {
    const char *begin, *end;
};

static size_t span_length(struct span span)
{
    return (size_t)(span.end - span.begin);
}

static bool span_equals(struct span span, const char *text, size_t length)
{
    return span_length(span) == length && memcmp(span.begin, text, length) == 0;
}

static void span_put(struct byte_writer *out, const char *begin, const char *end)
{
    byte_writer_bytes(out, begin, (size_t)(end - begin));
}

static void metadata_put(struct byte_writer *out, const char *text)
{
    span_put(out, text, strchr(text, 0));
}

// ---- tags of well-formed documents ----

static struct span metadata_name_at(const char *name)
{
    return (struct span){name, name + strcspn(name, " \t\r\n/>=")};
}

// The prefix is empty if the name has none.
static struct span metadata_prefix_at(const char *name)
{
    const char *colon = memchr(name, ':', span_length(metadata_name_at(name)));
    return (struct span){name, colon ?: name};
}

// Finds the attribute of a start tag that declares the prefix, with the white space before it.
static bool metadata_find_declaration(const char *tag, struct span prefix, struct span *attribute,
                                      struct span *uri)
{
    static const char xmlns[] = "xmlns";
    for (const char *at = metadata_name_at(tag + 1).end;; at = attribute->end) {
        const struct span name = metadata_name_at(at + strspn(at, " \t\r\n"));
        if (!span_length(name))
            return false;
        const char *quote = strpbrk(name.end, "'\"");
        *uri = (struct span){quote + 1, strchr(quote + 1, *quote)};
        *attribute = (struct span){at, uri->end + 1};
        if (strncmp(name.begin, xmlns, strlen(xmlns)) != 0)
            continue;
        const char *rest = name.begin + strlen(xmlns);
        const struct span declared = {rest + (*rest == ':'), name.end};
        if (span_equals(declared, prefix.begin, span_length(prefix)))
            return true;
    }
}

// Returns the child of `root` that is in the namespace, or NULL.
static const struct xml_node *metadata_find(const char *text, const struct xml_node *root,
                                            const char *uri)
{
    for (const struct xml_node *node = root->children; node; node = node->next) {
        struct span attribute, declared;
        if (*node->name == '@')
            continue;
        const struct span prefix = metadata_prefix_at(text + node->begin + 1);
        if ((metadata_find_declaration(text + node->begin, prefix, &attribute, &declared) ||
             metadata_find_declaration(text + root->begin, prefix, &attribute, &declared)) &&
            span_equals(declared, uri, strlen(uri)))
            return node;
    }
    return NULL;
}

// Copies an element, whose tags get the prefix `to` instead of `from`. Either may be empty.
struct metadata_copy {
    struct byte_writer *out;
    const char *text;
    struct span from;
    const char *to;
};

// Returns the end of the name in the document.
static const char *metadata_copy_name(const struct metadata_copy *copy, const char *name)
{
    const struct span prefix = metadata_prefix_at(name);
    const char *begin = name, *end = metadata_name_at(name).end;
    if (span_equals(prefix, copy->from.begin, span_length(copy->from))) {
        begin = prefix.end + (*prefix.end == ':');
        metadata_put(copy->out, copy->to);
        metadata_put(copy->out, *copy->to ? ":" : "");
    }
    span_put(copy->out, begin, end);
    return end;
}

// `declaration` is added to the start tag, and replaces one of `from`.
static void metadata_copy_element(const struct metadata_copy *copy, const struct xml_node *node,
                                  const char *declaration)
{
    const char *tag = copy->text + node->begin, *end = copy->text + node->end;
    struct span attribute, uri;
    metadata_put(copy->out, "<");
    const char *at = metadata_copy_name(copy, tag + 1);
    metadata_put(copy->out, declaration);
    if (metadata_find_declaration(tag, copy->from, &attribute, &uri)) {
        span_put(copy->out, at, attribute.begin);
        at = attribute.end;
    }
    for (const struct xml_node *child = node->children; child; child = child->next) {
        if (*child->name == '@')
            continue;
        span_put(copy->out, at, copy->text + child->begin);
        metadata_copy_element(copy, child, "");
        at = copy->text + child->end;
    }
    if (end[-2] != '/') {
        const char *name = (const char *)memrchr(at, '<', (size_t)(end - at)) + 2;
        span_put(copy->out, at, name);
        at = metadata_copy_name(copy, name);
    }
    span_put(copy->out, at, end);
}

// A DTD would make the offsets of nodes meaningless.
static int metadata_parse(const char *text, struct xml_node **root, struct error *err)
{
    return strstr(text, "<!DOCTYPE") ? error_set(err, EINVAL, "metadata must not contain a DTD")
                                     : xml_tree_parse(text, strlen(text), root, err);
}

// Ends the writer.
static json_t *metadata_finish(struct byte_writer *out)
{
    json_t *text = out->failed ? NULL : json_stringn((const char *)out->data, out->length);
    byte_writer_free(out);
    return text;
}

json_t *metadata_get(const char *metadata, const char *uri)
{
    auto_object_xml struct xml_node *root = NULL;
    struct byte_writer out = {0};
    const struct xml_node *node =
        metadata_parse(metadata, &root, NULL) ? NULL : metadata_find(metadata, root, uri);
    if (!node)
        return NULL;
    const struct metadata_copy copy = {&out, metadata,
                                       metadata_prefix_at(metadata + node->begin + 1), ""};
    metadata_copy_element(&copy, node, "");
    return metadata_finish(&out);
}

static int metadata_check_namespace(const char *prefix, const char *uri, bool needs_prefix,
                                    struct error *err)
{
    bool is_name = isalpha((unsigned char)*prefix) || *prefix == '_';
    for (const char *c = prefix; *c; c++)
        is_name &= isalnum((unsigned char)*c) || strchr("_-.", *c);
    if (!*uri || strpbrk(uri, "<&\""))
        return error_set(err, EINVAL,
                         "the metadata URI must not be empty or contain <, & or double quotes");
    return is_name || !needs_prefix
               ? 0
               : error_set(err, EINVAL, "the metadata key must be a valid XML name");
}

json_t *metadata_set(const char *metadata, const char *element, const char *prefix, const char *uri,
                     struct error *err)
{
    auto_object_xml struct xml_node *root = NULL, *added = NULL;
    struct byte_writer out = {0};
    if (!*metadata)
        metadata = "<metadata/>";
    if (metadata_check_namespace(prefix, uri, *element, err) ||
        metadata_parse(metadata, &root, err) || (*element && metadata_parse(element, &added, err)))
        return NULL;
    const struct xml_node *old = metadata_find(metadata, root, uri);
    const char *end = metadata + root->end;
    const bool is_empty = end[-2] == '/';
    const char *last = is_empty ? end - 2 : memrchr(metadata, '<', root->end);
    span_put(&out, metadata, old ? metadata + old->begin : last);
    metadata_put(&out, is_empty ? ">" : "");
    if (added) {
        json_auto_t *declaration = json_sprintf(" xmlns:%s=\"%s\"", prefix, uri);
        const struct metadata_copy copy = {&out, element, {element, element}, prefix};
        metadata_copy_element(&copy, added, json_string_value(declaration) ?: "");
    }
    if (is_empty)
        metadata_put(&out, "</metadata>");
    else
        span_put(&out, old ? metadata + old->end : last, end);
    json_auto_t *result = metadata_finish(&out);
    auto_object_xml struct xml_node *checked = NULL;
    if (metadata_parse(json_string_value(result) ?: "", &checked, err))
        return NULL;
    return checked->children ? json_incref(result) : json_string("");
}
