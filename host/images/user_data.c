#include "host/images/user_data.h"

#include <ctype.h>
#include <jansson.h>
#include <stdio.h>
#include <string.h>

#define BLANKS " \t\r"
#define QUOTES "\"'"

// Returns the next line, or the end of the text.
static const char *user_data_next_line(const char *at)
{
    at = strchrnul(at, '\n');
    return *at ? at + 1 : at;
}

static bool user_data_is_line_end(const char *at)
{
    at += strspn(at, BLANKS);
    return !*at || *at == '\n' || *at == '#';
}

// Returns the value if the text starts with this key of a mapping, or else NULL.
static const char *user_data_match_key(const char *at, const char *key)
{
    at += strspn(at, QUOTES);
    if (strncmp(at, key, strlen(key)) != 0)
        return NULL;
    at += strlen(key);
    at += strspn(at, QUOTES BLANKS);
    return *at == ':' ? at + 1 + strspn(at + 1, BLANKS) : NULL;
}

// Aliases, tags and the placeholders of templates are no names.
static bool user_data_read_name(const char *value, char *name, size_t size)
{
    value += strspn(value, QUOTES);
    if (!isalnum((unsigned char)*value) && *value != '_')
        return false;
    snprintf(name, size, "%.*s", (int)strcspn(value, QUOTES BLANKS "\n,}"), value);
    return strcmp(name, "null") != 0;
}

// For {KEY: VALUE, ...}.
static const char *user_data_find_in_braces(const char *at, const char *key)
{
    while (*at && *at != '}') {
        at += 1 + strspn(at + 1, BLANKS "\n");
        const char *value = user_data_match_key(at, key);
        if (value)
            return value;
        at += strcspn(at, ",}");
    }
    return NULL;
}

// For the indented lines below a key. Lines that are indented further belong to other keys.
static const char *user_data_find_in_block(const char *line, const char *key)
{
    for (size_t depth = 0; *line; line = user_data_next_line(line)) {
        const size_t indent = strspn(line, " ");
        if (user_data_is_line_end(line))
            continue;
        if (!indent || indent < depth)
            break;
        depth = depth ? depth : indent;
        const char *value = indent == depth ? user_data_match_key(line + indent, key) : NULL;
        if (value)
            return value;
    }
    return NULL;
}

// Returns NULL if `mapping` is NULL, isn't a mapping, or doesn't have the key.
static const char *user_data_find_member(const char *mapping, const char *key)
{
    if (mapping && user_data_is_line_end(mapping))
        return user_data_find_in_block(user_data_next_line(mapping), key);
    return mapping && *mapping == '{' ? user_data_find_in_braces(mapping, key) : NULL;
}

static const char *user_data_find_in_yaml(const char *line)
{
    const char *user = NULL, *system = NULL;
    for (; *line; line = user_data_next_line(line)) {
        user = user_data_match_key(line, "user") ?: user;
        system = user_data_match_key(line, "system_info") ?: system;
    }
    if (!user)
        user = user_data_find_member(system, "default_user");
    return user_data_find_member(user, "name") ?: user;
}

bool user_data_find_user(const char *text, char *name, size_t size)
{
    static const char mark[] = "#cloud-config", template[] = "## template: jinja";
    text += strspn(text, BLANKS "\n");
    if (strncasecmp(text, template, strlen(template)) == 0)
        text = user_data_next_line(text);
    if (strncasecmp(text, mark, strlen(mark)) != 0 || !isspace((unsigned char)text[strlen(mark)]))
        return false;
    text = user_data_next_line(text);
    json_auto_t *object = json_loads(text, 0, NULL);
    const json_t *user = json_object_get(object, "user");
    if (!user)
        user = json_object_get(json_object_get(object, "system_info"), "default_user");
    const char *value =
        object ? json_string_value(json_is_object(user) ? json_object_get(user, "name") : user)
               : user_data_find_in_yaml(text);
    return value && user_data_read_name(value, name, size);
}
