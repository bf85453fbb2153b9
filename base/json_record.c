#include "base/json_record.h"

#include <stdint.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/replace_file.h"
#include "base/text/name_list.h"

// Returns JSON's null for a member that is left out, and NULL after a failure.
static json_t *record_value_of(const struct record_field *field, const void *member)
{
    switch (field->type) {
    case RECORD_BOOL:
        return json_boolean(*(const bool *)member);
    case RECORD_U32:
        return json_integer(*(const uint32_t *)member);
    case RECORD_U64:
        return json_integer((json_int_t)(*(const uint64_t *)member & INT64_MAX));
    case RECORD_TEXT:
        return *(char *const *)member ? json_string(*(char *const *)member) : json_null();
    case RECORD_CHOICE:
        return json_string(field->choices[*(const int *)member]);
    case RECORD_ARRAY:
    case RECORD_OBJECT:
        return *(json_t *const *)member ? json_incref(*(json_t *const *)member) : json_null();
    }
    return NULL;
}

int json_record_write(const struct record_field *fields, const void *from, json_t *object,
                      struct error *err)
{
    for (const struct record_field *field = fields; field->key; field++) {
        const void *member = (const char *)from + field->offset;
        json_auto_t *value = record_value_of(field, member);
        if (!value && field->type == RECORD_TEXT)
            return error_set(err, EINVAL, "'%s' isn't valid UTF-8", *(char *const *)member);
        if (!json_is_null(value) && json_object_set(object, field->key, value) != 0)
            return error_set(err, ENOMEM, "out of memory");
    }
    return 0;
}

static bool record_is_number(const json_t *value, json_int_t limit)
{
    return json_is_integer(value) && json_integer_value(value) >= 0 &&
           json_integer_value(value) <= limit;
}

static bool record_read_choice(const char *const *choices, const char *text, int *member)
{
    const int index = name_list_find(choices, text);
    if (index >= 0)
        *member = index;
    return index >= 0;
}

// Returns false if the value doesn't fit the field.
static bool record_read_value(const struct record_field *field, json_t *value, void *member)
{
    switch (field->type) {
    case RECORD_BOOL:
        *(bool *)member = json_is_true(value);
        return json_is_boolean(value);
    case RECORD_U32:
        *(uint32_t *)member = (uint32_t)json_integer_value(value);
        return record_is_number(value, UINT32_MAX);
    case RECORD_U64:
        *(uint64_t *)member = (uint64_t)json_integer_value(value);
        return record_is_number(value, INT64_MAX);
    case RECORD_TEXT:
        free(*(char **)member);
        *(char **)member = json_string_length(value) ? strdup(json_string_value(value)) : NULL;
        return *(char **)member != NULL;
    case RECORD_CHOICE:
        return record_read_choice(field->choices, json_string_value(value), member);
    case RECORD_ARRAY:
    case RECORD_OBJECT:
        json_decref(*(json_t **)member);
        *(json_t **)member = json_incref(value);
        return field->type == RECORD_ARRAY ? json_is_array(value) : json_is_object(value);
    }
    return false;
}

int json_record_read(const struct record_field *fields, const json_t *object, void *to,
                     struct error *err)
{
    if (!json_is_object(object))
        return error_set(err, EINVAL, "expected a JSON object");
    for (const struct record_field *field = fields; field->key; field++) {
        json_t *value = json_object_get(object, field->key);
        if (field->may_be_empty &&
            (json_is_null(value) || (json_is_string(value) && !json_string_length(value))))
            continue;
        if (!value && field->is_required)
            return error_set(err, EINVAL, "missing field '%s'", field->key);
        if (value && !record_read_value(field, value, (char *)to + field->offset))
            return error_set(err, EINVAL, "invalid value for field '%s'", field->key);
    }
    return 0;
}

void json_record_free(const struct record_field *fields, void *record)
{
    for (const struct record_field *field = fields; field->key; field++) {
        void *member = (char *)record + field->offset;
        if (field->type == RECORD_TEXT)
            free(*(char **)member);
        else if (field->type == RECORD_ARRAY || field->type == RECORD_OBJECT)
            json_decref(*(json_t **)member);
    }
}

int json_record_check_version(const json_t *document, unsigned version, struct error *err)
{
    const json_t *found = json_object_get(document, "version");
    if (!found || record_is_number(found, version))
        return 0;
    return error_set(err, EPROTONOSUPPORT, "unsupported format version %lld (expected %u)",
                     json_integer_value(found), version);
}

int json_record_save(int dir, const char *name, json_t *document, unsigned version)
{
    if (json_object_set_new(document, "version", json_integer(version)) != 0)
        return -ENOMEM;
    auto_free char *text = json_dumps(document, JSON_INDENT(2));
    return text ? replace_file(dir, name, text, 0600) : -ENOMEM;
}
