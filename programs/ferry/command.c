#include "programs/ferry/command.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/command_group.h"
#include "programs/ferry/options/method_options.h"
#include "programs/ferry/text/output.h"

int command_run_on_machines(const struct subcommand *command, struct common_options *options)
{
    const struct machine_command *machines = command->machines;
    char **names = options->arguments, *first[] = {names[0], NULL};
    if (strncmp(command->arguments, "NAME...", 7) != 0)
        names = first; // the other arguments aren't machine names
    return machines->on_link ? machine_link_each(command, options, names, machines->need,
                                                 machines->on_link, options)
                             : machine_access_each(command, options, names, machines->need,
                                                   machines->here, machines->in_cluster, options);
}

// ---- methods ----

static int command_call_method(const struct subcommand *command, struct common_options *options,
                               struct error *err)
{
    const struct method_command *calls = command->calls;
    json_auto_t *result = NULL;
    // A command that does nothing else has `calls`.
    // NOLINTNEXTLINE(clang-analyzer-core.NullDereference)
    int r = daemon_call(options, calls->method, json_incref(options->params), &result, err);
    if (r)
        return r;
    const json_t *list = calls->list ? json_object_get(result, calls->list) : NULL;
    if (calls->done)
        output_name(options->arguments[0], calls->done, options->format);
    else if (!list)
        output_answer(json_incref(result), options->format, calls->print);
    else if (options->format == OUTPUT_JSON && options->arguments[0])
        output_json(json_array_get(list, 0));
    else
        output_list(list, options, calls->columns, calls->add_row);
    return 0;
}

// ---- all ----

const struct option_spec options_common[] = {OPTIONS_COMMON, {0}};
const struct option_spec options_here[] = {OPTIONS_FORMAT, OPTIONS_RUNTIME_DIR, {0}};

int command_fail(const struct subcommand *command, const struct error *err)
{
    fprintf(stderr, "ferry %s: %s\n", command->name, err->message);
    return STATUS_FAILED;
}

int command_execute(const struct subcommand *command, int argc, char **argv)
{
    if (command->run)
        return command->run(command, argc, argv);
    if (command->group && (!command->act || (argc > 1 && argv[1][0] != '-')))
        return command_group_run(command, argc, argv);
    struct error err = {0};
    struct method_options made;
    command = method_options_add(&made, command);
    const size_t size = command->values ? command->size : sizeof(struct common_options);
    struct common_options *options = calloc(1, size);
    if (!options) {
        error_set(&err, ENOMEM, "out of memory");
        return command_fail(command, &err);
    }
    if (command->values)
        memcpy(options, command->values, size);
    options->params = json_object();
    int status =
        options_parse_given(command, argc, argv, options, &options->arguments, options->given);
    if (status == OPTIONS_GO && command->calls)
        status = method_options_read(&made, options);
    if (status == OPTIONS_GO) {
        if (command->act)
            status = command->act(command, options, &err);
        else if (command->machines)
            status = command_run_on_machines(command, options);
        else
            status = command_call_method(command, options, &err);
    }
    json_decref(options->params);
    free(options);
    if (status >= 0)
        return status;
    return err.code ? command_fail(command, &err) : STATUS_FAILED;
}
