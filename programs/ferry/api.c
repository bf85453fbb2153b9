// ferry cluster api: calls any method of a cluster by its name
#include <stdio.h>
#include <string.h>

#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

#define API_CLIENT
#include "cluster/api/method_table.h"

static void list_methods(int format)
{
    json_auto_t *list = json_array();
    for (const struct api_method_entry *method = api_methods; method->name; method++) {
        if (api_method_is_served(method) && format == OUTPUT_JSON)
            json_array_append_new(
                list, json_pack("{s:s, s:s}", "name", method->name, "summary", method->summary));
        else if (api_method_is_served(method))
            printf("%-28s %s\n", method->name, method->summary);
    }
    if (format == OUTPUT_JSON)
        output_json(list);
}

// Adds parameters of the form NAME=VALUE, or NAME@FILE as in curl's --data-urlencode.
static int api_read_params(const struct api_method_entry *method, char **words, json_t *params,
                           struct error *err)
{
    int r = 0;
    for (; *words && !r; words++) {
        char *separator = strpbrk(*words, "=@");
        if (!separator)
            return error_set(err, EINVAL,
                             "invalid parameter '%s': expected NAME=VALUE or NAME@FILE", *words);
        const char *value = separator + 1;
        if (*separator == '@' && options_read_secret(&value, value, err) != 0)
            return -err->code;
        *separator = 0;
        r = api_add_text(method, *words, value, params, err);
    }
    return r ? r : api_check_params(method, params, err);
}

static int api(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    char **words = common->arguments;
    if (!*words) {
        if (options_check_form(command, common->given, "without METHOD", "format") != OPTIONS_GO)
            return STATUS_USAGE;
        list_methods(common->format);
        return STATUS_OK;
    }
    const struct api_method_entry *method = api_find_method(*words);
    if (!method || !api_method_is_served(method))
        return options_usage_error(
            command, "unknown method '%s'. To list methods, run: ferry cluster api", *words);
    json_auto_t *params = json_object();
    json_t *result = NULL;
    if (api_read_params(method, words + 1, params, err))
        return options_usage_error(command, "%s", err->message);
    int r = daemon_call(common, method->name, json_incref(params), &result, err);
    if (!r)
        output_answer(result, common->format, NULL);
    return r;
}

const struct subcommand command_api = {
    .name = "cluster api",
    .arguments = "[METHOD [PARAMETER=VALUE]...]",
    .first_secret = 2, // some methods take tokens or passwords
    .summary = "Call a cluster API method, or list the methods",
    .details = "The methods are documented in docs/reference/methods.md. Pass objects and lists of "
               "objects as JSON, and lists of strings by repeating the parameter. To read a secret "
               "from a file, use PARAMETER@FILE.",
    .examples = "# List the methods\n"
                "ferry cluster api\n"
                "# Show the end of a machine's log\n"
                "ferry cluster api vm.log name=web tail=20\n",
    .options = options_common,
    .act = api,
};
