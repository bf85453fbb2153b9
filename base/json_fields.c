#include "base/json_fields.h"

#include <stdbool.h>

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
