#include "programs/libvirt/xml_take.h"

#include <errno.h>
#include <stdarg.h>
#include <string.h>

#include "base/json_fields.h"
#include "base/text/printable.h"
#include "programs/libvirt/xml_rest.h"

enum { NOTE_SIZE = 600, NOTES_LIMIT = 200 };

// ---- taking ----

// The flag is no part of the document, so readers can keep their nodes constant.
const struct xml_node *xml_take(const struct xml_node *node, const char *path)
{
    node = xml_find(node, path);
    for (struct xml_node *outer = (struct xml_node *)node; outer; outer = outer->parent)
        outer->is_taken = true;
    return node;
}

const char *xml_take_text(const struct xml_node *node, const char *path)
{
    return xml_text(xml_take(node, path), "");
}

bool xml_take_if(const struct xml_node *node, const char *path, const char *patterns)
{
    const bool matches = xml_is(node, path, patterns);
    if (matches)
        xml_take(node, path);
    return matches;
}

void xml_take_whole(const struct xml_node *node)
{
    if (!xml_take(node, ""))
        return;
    for (const struct xml_node *child = node->children; child; child = child->next)
        xml_take_whole(child);
}

// ---- the rest ----

void xml_note(json_t *notes, const char *format, ...)
{
    char line[NOTE_SIZE];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    printable_make(line, strlen(line), false);
    json_auto_t *note = json_string(line) ?: json_string("(invalid UTF-8)");
    if (!json_list_has_value(notes, note) && json_array_size(notes) < NOTES_LIMIT)
        json_array_append(notes, note);
}

static bool xml_rest_matches(const struct xml_rest_rule *rule, const struct xml_node *node)
{
    if (!xml_is_at(node, rule->path))
        return false;
    if (rule->when[0] && !xml_is(node, rule->when[0], rule->when[1]))
        return false;
    return !rule->also[0] || xml_is(node, rule->also[0], rule->also[1]);
}

// Returns whether the node's attributes and children are still to be checked.
static bool xml_rest_classify(const struct xml_node *node, const struct xml_notes *notes)
{
    const struct xml_rest_rule *rule = xml_rest_rules;
    char quote[XML_QUOTE_SIZE];
    while (rule->path && !xml_rest_matches(rule, node))
        rule++;
    if (rule->class == XML_IMPLIED)
        return true;
    xml_quote(node, quote);
    if (rule->class == XML_DROPPED)
        xml_note(notes->dropped, "%s", quote);
    else if (rule->class == XML_REFUSED && !strstr(rule->text, ": "))
        xml_note(notes->refused, "%s: %s. Remove the %s if the guest doesn't need it", quote,
                 rule->text, *node->name == '@' ? "attribute" : "element");
    else
        xml_note(rule->class == XML_CHANGED ? notes->changed : notes->refused, "%s: %s", quote,
                 rule->text);
    return false;
}

static void xml_rest_walk(const struct xml_node *parent, const struct xml_notes *notes)
{
    for (const struct xml_node *node = parent->children; node; node = node->next)
        if (node->is_taken || xml_rest_classify(node, notes))
            xml_rest_walk(node, notes);
}

int xml_check_rest(struct libvirt_call *call, const struct xml_node *root,
                   const struct xml_notes *notes)
{
    struct xml_notes all = notes ? *notes : (struct xml_notes){0};
    json_auto_t *refused = json_incref(all.refused) ?: json_array();
    if (!refused)
        return error_set(call->err, ENOMEM, "out of memory");
    all.refused = refused;
    xml_rest_walk(root, &all);
    if (!json_array_size(refused))
        return 0;
    call->code = LIBVIRT_UNSUPPORTED_XML;
    if (json_array_append(call->values, refused) == 0)
        call->obstacles = refused;
    return error_set(call->err, ENOTSUP, "%s", json_string_value(json_array_get(refused, 0)));
}
