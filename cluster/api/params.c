// Looks methods up in the table, checks their parameters, and extracts parameters from HTTP
// requests.
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text/text_list.h"
#include "base/units.h"
#include "cluster/api/methods.h"

const struct api_method_entry *api_find_method(const char *name)
{
    const struct api_method_entry *entry = api_methods;
    while (entry->name && strcmp(entry->name, name) != 0)
        entry++;
    return entry->name ? entry : NULL;
}

const struct api_method_entry *api_find_machine_method(const char *name)
{
    const struct api_method_entry *entry = api_methods;
    while (entry->name && !(entry->machine && strcmp(entry->machine, name) == 0))
        entry++;
    return entry->name ? entry : NULL;
}

// ---- checking ----

static const char *const type_names[] = {
    [API_STRING] = "a string",
    [API_INTEGER] = "an integer",
    [API_BOOLEAN] = "true or false",
    [API_OBJECT] = "an object",
    [API_STRINGS] = "a list of strings",
    [API_OBJECTS] = "a list of objects",
    [API_INTEGERS] = "a list of integers",
    [API_NUMBER] = "a number",
};

static bool is_list_of(const json_t *list, json_type type)
{
    const json_t *value;
    size_t i;
    json_array_foreach (list, i, value) {
        if (json_typeof(value) != type)
            return false;
    }
    return json_is_array(list);
}

static bool has_type(const json_t *value, enum api_type type)
{
    switch (type) {
    case API_STRING:
        return json_is_string(value);
    case API_INTEGER:
        return json_is_integer(value);
    case API_NUMBER:
        return json_is_number(value);
    case API_BOOLEAN:
        return json_is_boolean(value);
    case API_OBJECT:
        return json_is_object(value);
    case API_STRINGS:
        return is_list_of(value, JSON_STRING);
    case API_INTEGERS:
        return is_list_of(value, JSON_INTEGER);
    case API_OBJECTS:
        return is_list_of(value, JSON_OBJECT);
    }
    return false;
}

// Whether `values` ("always|never") has the text.
static bool has_value(const char *values, const char *text)
{
    size_t length = strlen(text);
    while (values) {
        if (strcspn(values, "|") == length && strncmp(values, text, length) == 0)
            return true;
        values = strchr(values, '|');
        if (values)
            values++;
    }
    return false;
}

bool api_field_is_time(const struct api_field *field)
{
    const char *last = strrchr(field->name, '_');
    return last && strcmp(last, "_ns") == 0;
}

static const char *params_format_limit(const struct api_field *field, int64_t limit, char out[32])
{
    if (limit && api_field_is_time(field))
        return units_format_duration((uint64_t)limit, out, 32);
    if (field->is_size)
        return units_format_size((uint64_t)limit, out, 32);
    snprintf(out, 32, "%" PRId64, limit);
    return out;
}

static int params_check_number(const struct api_field *field, int64_t number, struct error *err)
{
    char min[32], max[32];
    if (number >= field->min && (!field->max || number <= field->max))
        return 0;
    params_format_limit(field, field->min, min);
    if (!field->max)
        return error_set(err, EINVAL, "\"%s\" must be at least %s", field->name, min);
    return error_set(err, EINVAL, "\"%s\" must be between %s and %s", field->name, min,
                     params_format_limit(field, field->max, max));
}

static int check_string(const struct api_field *field, const json_t *value, struct error *err)
{
    int64_t length = (int64_t)json_string_length(value);
    if (field->values && !has_value(field->values, json_string_value(value)))
        return error_set(err, EINVAL, "\"%s\" must be one of %s", field->name, field->values);
    if (field->max && (length < field->min || length > field->max))
        return error_set(err, EINVAL,
                         "parameter \"%s\" must be %" PRId64 " to %" PRId64 " characters long",
                         field->name, field->min, field->max);
    return 0;
}

static int check_value(const struct api_field *field, const json_t *value, struct error *err)
{
    if (!has_type(value, field->type))
        return error_set(err, EINVAL, "\"%s\" must be %s", field->name, type_names[field->type]);
    if (field->type == API_INTEGER)
        return params_check_number(field, json_integer_value(value), err);
    return field->type == API_STRING ? check_string(field, value, err) : 0;
}

bool api_takes_request(const struct api_method_entry *method)
{
    return method->role == API_OPERATOR;
}

static const struct api_field *params_find_field(const struct api_field *field, const char *name)
{
    while (field && field->name && strcmp(field->name, name) != 0)
        field++;
    return field && field->name ? field : NULL;
}

static const struct api_field *find_param(const struct api_method_entry *method, const char *name)
{
    static const struct api_field request = {"request", API_STRING, "",
                                             true,      .min = 1,   .max = REQUEST_ID_LIMIT};
    if (api_takes_request(method) && strcmp(name, request.name) == 0)
        return &request;
    return params_find_field(method->params, name);
}

static int unknown_param(const struct api_method_entry *method, const char *name, struct error *err)
{
    char known[300] = "";
    for (const struct api_field *field = method->params; field && field->name; field++)
        text_list_add(known, sizeof(known), ", ", "%s", field->name);
    return error_set(err, EINVAL, "%s: unknown parameter \"%.64s\" (%s%s)", method->name, name,
                     known[0] ? "valid parameters: " : "this method takes no parameters", known);
}

int api_check_params(const struct api_method_entry *method, const json_t *params, struct error *err)
{
    const char *name;
    json_t *value;
    for (const struct api_field *field = method->params; field && field->name; field++)
        if (!field->optional && !json_object_get(params, field->name))
            return error_set(err, EINVAL, "missing required parameter \"%s\"", field->name);
    json_object_foreach ((json_t *)(uintptr_t)params, name, value) {
        const struct api_field *field = find_param(method, name);
        int r = field ? check_value(field, value, err) : unknown_param(method, name, err);
        if (r)
            return r;
    }
    return 0;
}

// ---- HTTP ----

bool api_match_path(const char *pattern, const char *path, const char **part, size_t *length)
{
    size_t same = strcspn(pattern, "{");
    *part = "";
    *length = 0;
    if (strncmp(pattern, path, same) != 0)
        return false;
    if (!pattern[same])
        return !path[same];
    *part = path + same;
    *length = strcspn(*part, "/");
    return *length && strcmp(strchr(pattern, '}') + 1, *part + *length) == 0;
}

// Adds the part of the path that is in braces to `params`. Returns false if it isn't UTF-8.
static bool params_add_part(const char *pattern, const char *part, size_t length, json_t *params)
{
    const char *name = strchr(pattern, '{');
    char key[64];
    if (!name)
        return true;
    snprintf(key, sizeof(key), "%.*s", (int)strcspn(name + 1, "}"), name + 1);
    return json_object_set_new(params, key, json_stringn(part, length)) == 0;
}

const struct api_method_entry *api_find_route(const char *verb, const char *path, json_t *params,
                                              char allowed[API_ALLOWED_SIZE])
{
    const char *part;
    size_t length;
    allowed[0] = 0;
    for (const struct api_method_entry *method = api_methods; method->name; method++) {
        if (!method->path || !api_match_path(method->path, path, &part, &length))
            continue;
        if (strcmp(method->verb, verb) == 0)
            return params_add_part(method->path, part, length, params) ? method : NULL;
        text_list_add(allowed, API_ALLOWED_SIZE, ", ", "%s", method->verb);
    }
    return NULL;
}

// Returns NULL if the text doesn't suit the type.
static json_t *value_of_text(enum api_type type, const char *text)
{
    char *end;
    if (type == API_STRING)
        return json_string(text);
    if (type == API_STRINGS)
        return json_pack("[s]", text);
    if (type == API_OBJECT || type == API_OBJECTS)
        return json_loads(text, JSON_REJECT_DUPLICATES, NULL);
    if (type == API_BOOLEAN && strcmp(text, "true") == 0)
        return json_true();
    if (type == API_BOOLEAN && strcmp(text, "false") == 0)
        return json_false();
    if (type != API_INTEGER || !*text || strspn(text, "-0123456789") != strlen(text))
        return NULL;
    errno = 0;
    long long number = strtoll(text, &end, 10);
    return errno || *end ? NULL : json_integer(number);
}

int api_add_text(const struct api_method_entry *method, const char *name, const char *text,
                 json_t *params, struct error *err)
{
    const struct api_field *field = find_param(method, name);
    if (!field)
        return unknown_param(method, name, err);
    // A list is passed by repeating the parameter.
    json_t *list = field->type == API_STRINGS ? json_object_get(params, name) : NULL;
    json_auto_t *value = value_of_text(field->type, text);
    if (!value)
        return error_set(err, EINVAL, "\"%s\" must be %s", name, type_names[field->type]);
    if (list)
        json_array_extend(list, value);
    else
        json_object_set(params, name, value);
    return 0;
}
