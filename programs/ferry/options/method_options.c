#include "programs/ferry/options/method_options.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "cluster/api/methods.h"
#include "programs/ferry/command.h"

// ---- from parameters to options ----

// Splits "viewer|operator|admin".
static void param_option_set_choices(struct param_option *option, struct option_spec *row,
                                     const char *values)
{
    const size_t most = sizeof(option->choices) / sizeof(option->choices[0]) - 1;
    char *rest = option->words;
    snprintf(option->words, sizeof(option->words), "%s", values);
    for (size_t i = 0; rest && i < most; i++)
        option->choices[i] = strsep(&rest, "|");
    row->kind = OPTION_CHOICE;
    row->argument = values;
    row->choices = option->choices;
}

// Fills in the row of a parameter. Returns false if no option can have its type.
static bool param_option_describe(struct param_option *option, struct option_spec *row)
{
    const struct api_field *param = option->param;
    size_t length = strnlen(param->name, sizeof(option->name) - 1);
    bool is_time = api_field_is_time(param);
    for (size_t i = 0; i < length - (is_time ? 3 : 0); i++) {
        option->name[i] = (char)(param->name[i] == '_' ? '-' : param->name[i]);
        option->argument[i] = (char)toupper((unsigned char)option->name[i]);
    }
    snprintf(option->help, sizeof(option->help), "%s", param->help);
    option->help[0] = (char)toupper((unsigned char)option->help[0]);
    *row = (struct option_spec){.name = option->name, .help = option->help};
    if (param->type == API_BOOLEAN && param->optional && !param->is_setting) {
        row->kind = OPTION_FLAG;
    } else if (param->type == API_BOOLEAN) {
        param_option_set_choices(option, row, "on|off");
    } else if (param->type == API_STRING && param->values) {
        param_option_set_choices(option, row, param->values);
    } else if (param->type == API_STRING) {
        row->kind = OPTION_TEXT;
        row->argument = option->argument;
    } else if (param->type == API_INTEGER) {
        row->kind = is_time ? OPTION_DURATION : OPTION_NUMBER;
        row->argument = is_time ? "TIME" : "N";
        row->min = (uint64_t)param->min;
        row->max = param->max ? (uint64_t)param->max : INT64_MAX;
    } else {
        return false;
    }
    return true;
}

const struct subcommand *method_options_add(struct method_options *made,
                                            const struct subcommand *command)
{
    if (!command->calls)
        return command;
    const struct api_method_entry *method = api_find_method(command->calls->method);
    unsigned least, arguments, count = 0;
    *made = (struct method_options){.command = *command};
    options_count_arguments(command, &least, &arguments);
    for (unsigned i = arguments;
         method->params && method->params[i].name && count < PARAM_OPTIONS_LIMIT; i++) {
        made->params[count] = (struct param_option){.param = &method->params[i]};
        if (!param_option_describe(&made->params[count], &made->rows[count]))
            continue;
        made->rows[count].offset =
            offsetof(struct common_options, values) + count * sizeof(union option_value);
        count++;
    }
    made->param_count = count;
    const struct option_spec *own = command->options;
    if (!own)
        own = method->role == API_LOCAL ? options_here : options_common;
    while (own->name && count < OPTIONS_LIMIT)
        made->rows[count++] = *own++;
    made->command.options = made->rows;
    return &made->command;
}

// ---- from options to parameters ----

// Returns NULL if a text isn't UTF-8.
static json_t *param_option_value(const struct api_field *param, const struct option_spec *row,
                                  union option_value value)
{
    if (row->kind == OPTION_FLAG)
        return json_true();
    if (param->type == API_BOOLEAN)
        return json_boolean(strcmp(row->choices[value.choice], "on") == 0);
    if (param->type == API_STRING)
        return json_string(row->choices ? row->choices[value.choice] : value.text);
    return json_integer((json_int_t)value.number);
}

int method_options_read(const struct method_options *made, struct common_options *common)
{
    const struct subcommand *command = &made->command;
    const struct api_field *param = api_find_method(command->calls->method)->params;
    for (char **argument = common->arguments; *argument; argument++, param++)
        if (json_object_set_new(common->params, param->name, json_string(*argument)))
            return options_usage_error(command, "an argument isn't valid UTF-8");
    for (unsigned i = 0; i < made->param_count; i++) {
        const struct option_spec *row = &made->rows[i];
        param = made->params[i].param;
        if (!common->given[i] && !param->optional)
            return options_usage_error(command, "--%s %s is required", row->name, row->argument);
        if (common->given[i] &&
            json_object_set_new(common->params, param->name,
                                param_option_value(param, row, common->values[i])))
            return options_usage_error(command, "--%s isn't valid UTF-8", row->name);
    }
    return OPTIONS_GO;
}
