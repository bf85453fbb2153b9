// Reads the fields of JSON objects, and makes objects of many fields. json_pack() separates the
// types, names and values of the fields, so it only suits objects with a few of them.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

// For json_dumps(): numbers with a fraction as people write them. By default Jansson prints 0.1 as
// 0.10000000000000001.
#define JSON_SHORT_NUMBERS JSON_REAL_PRECISION(15)

struct json_field {
    const char *name;
    json_t *value;
};

// Creates an object of the fields before the first one without a name. Takes ownership of their
// values. Returns NULL if one of these is NULL, or without memory.
json_t *json_from_fields(const struct json_field *fields);
// Returns the string in a field, or "" if it is missing or something else. For text that is
// printed, see programs/ferry/text/output.h.
const char *json_field_text(const json_t *object, const char *name);
// Returns the whole number in a field, or 0 if it is missing, negative or something else.
uint64_t json_field_number(const json_t *object, const char *name);
// Returns true only if the field exists and is `true`.
bool json_field_flag(const json_t *object, const char *name);
// Sets a field to a whole number. Leaves the object unchanged if memory runs out.
void json_field_set_number(json_t *object, const char *name, uint64_t number);

// Splits `text` into a new list of strings, which the caller owns. The list is empty if `text` is
// NULL or empty. Returns NULL if memory runs out.
json_t *json_list_split(const char *text, char separator);
// Whether a list has this string. Other values in it don't count.
bool json_list_has(const json_t *list, const char *text);
// The same for a value of any type.
bool json_list_has_value(const json_t *list, const json_t *value);
// Returns the first object of a list whose field `name` is this string, or NULL.
json_t *json_list_find(const json_t *list, const char *name, const char *text);

// A set is an object of which only the keys count. Adds a member, or takes it out. Returns false
// without memory.
bool json_set_change(json_t *set, const char *member, bool add);
// The same for the set with this name in an object of sets, which has no empty ones.
bool json_sets_change(json_t *sets, const char *name, const char *member, bool add);
