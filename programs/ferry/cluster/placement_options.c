#include "programs/ferry/cluster/placement_options.h"

#include <string.h>

#include "base/units.h"
#include "cluster/records/constraints.h"

static int placement_add_constraint(void *values, const char *key, json_t *value, struct error *err)
{
    struct placement_options *o = values;
    if (!o->constraints)
        o->constraints = json_object();
    json_t *list = json_object_get(o->constraints, key);
    if (!list) {
        list = json_array();
        json_object_set_new(o->constraints, key, list);
    }
    return json_array_append_new(list, value)
               ? error_set(err, EINVAL, "placement: \"%s\" must be a list", key)
               : 0;
}

int placement_add_word(void *values, const char *list, const char *text, struct error *err)
{
    return placement_add_constraint(values, list, json_string(text), err);
}

// The syntax is WHOM[,soft[=WEIGHT]]. ferryd checks WHOM.
int placement_add_rule(void *values, const char *direction, const char *text, struct error *err)
{
    const char *comma = strchr(text, ',');
    uint64_t weight = 1;
    size_t length = comma ? (size_t)(comma - text) : strlen(text);
    if (comma && strcmp(comma, ",soft") != 0 &&
        (strncmp(comma, ",soft=", 6) != 0 || units_parse_number(comma + 6, 1000, &weight)))
        return error_set(err, EINVAL, "invalid rule '%s': expected KIND:NAME[,soft[=WEIGHT]]",
                         text);
    json_t *rule = json_pack("{s:s%, s:b}", direction, text, length, "strict", !comma);
    if (comma)
        json_object_set_new(rule, "weight", json_integer((json_int_t)weight));
    return placement_add_constraint(values, "rules", rule, err);
}

static int placement_set_value(void *values, const char *key, json_t *value, struct error *err)
{
    struct placement_options *o = values;
    if (!o->constraints)
        o->constraints = json_object();
    return json_object_set_new(o->constraints, key, value) ? error_set(err, ENOMEM, "out of memory")
                                                           : 0;
}

int placement_set_priority(void *values, const char *key, const char *text, struct error *err)
{
    const bool is_negative = text[0] == '-';
    uint64_t number;
    if (units_parse_number(text + is_negative, PRIORITY_LIMIT, &number))
        return error_set(err, EINVAL, "invalid priority '%s': expected an integer from %d to %d",
                         text, -PRIORITY_LIMIT, PRIORITY_LIMIT);
    return placement_set_value(values, key,
                               json_integer((json_int_t)number * (is_negative ? -1 : 1)), err);
}

int placement_set_balance(void *values, const char *key, const char *text, struct error *err)
{
    if (strcmp(text, "on") != 0 && strcmp(text, "off") != 0)
        return error_set(err, EINVAL, "invalid value '%s': expected on or off", text);
    return placement_set_value(values, key, json_boolean(strcmp(text, "on") == 0), err);
}

void placement_add_replica(const struct placement_options *o, json_t *params)
{
    if (o->replica)
        json_object_set_new(params, "replica", json_string(o->replica));
    if (o->max_loss_ns)
        json_object_set_new(params, "max_loss_ns", json_integer((json_int_t)o->max_loss_ns));
}
