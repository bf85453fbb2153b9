#include "base/json_fields.h"

#include <string.h>

json_t *json_from_fields(const struct json_field *fields)
{
    json_t *object = json_object();
    bool complete = object != NULL;
    for (; fields->name; fields++)
        complete = json_object_set_new(object, fields->name, fields->value) == 0 && complete;
    if (complete)
        return object;
    json_decref(object);
    return NULL;
}

const char *json_field_text(const json_t *object, const char *name)
{
    const char *text = json_string_value(json_object_get(object, name));
    return text ? text : "";
}

uint64_t json_field_number(const json_t *object, const char *name)
{
    json_int_t number = json_integer_value(json_object_get(object, name));
    return number > 0 ? (uint64_t)number : 0;
}

bool json_field_flag(const json_t *object, const char *name)
{
    return json_is_true(json_object_get(object, name));
}

void json_field_set_number(json_t *object, const char *name, uint64_t number)
{
    json_object_set_new(object, name, json_integer((json_int_t)number));
}

json_t *json_list_split(const char *text, char separator)
{
    json_t *list = json_array();
    while (text && *text) {
        const char *end = strchrnul(text, separator);
        json_array_append_new(list, json_stringn(text, (size_t)(end - text)));
        text = *end ? end + 1 : end;
    }
    return list;
}

static bool json_is_text(const json_t *value, const char *text)
{
    return json_is_string(value) && strcmp(json_string_value(value), text) == 0;
}

bool json_list_has(const json_t *list, const char *text)
{
    for (size_t i = 0; i < json_array_size(list); i++)
        if (json_is_text(json_array_get(list, i), text))
            return true;
    return false;
}

bool json_list_has_value(const json_t *list, const json_t *value)
{
    for (size_t i = 0; i < json_array_size(list); i++)
        if (json_equal(json_array_get(list, i), value))
            return true;
    return false;
}

json_t *json_list_find(const json_t *list, const char *name, const char *text)
{
    for (size_t i = 0; i < json_array_size(list); i++)
        if (json_is_text(json_object_get(json_array_get(list, i), name), text))
            return json_array_get(list, i);
    return NULL;
}

bool json_set_change(json_t *set, const char *member, bool add)
{
    if (add)
        return json_object_set_new_nocheck(set, member, json_true()) == 0;
    json_object_del(set, member);
    return true;
}

bool json_sets_change(json_t *sets, const char *name, const char *member, bool add)
{
    json_t *set = json_object_get(sets, name);
    if (!set && add) {
        set = json_object();
        if (json_object_set_new_nocheck(sets, name, set))
            return false;
    }
    bool done = json_set_change(set, member, add);
    if (!json_object_size(set))
        json_object_del(sets, name);
    return done;
}
