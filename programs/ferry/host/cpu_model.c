// ferry cpu-model: prints the best CPU model that this host and others have in common.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/process/run_program.h"
#include "programs/ferry/access/ssh_target.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "vmm/cpu/cpu_host.h"

enum { SSH_LIMIT_MS = 120000 };
#define MODEL_START "x86-64-v"

static int cpu_model_read_answer(const char *text, struct cpu_model *model, struct error *err)
{
    int r = cpu_model_parse(text, model, err);
    if (!r && (!*model->vendor || !model->signature || !model->address_bits))
        r = error_set(err, EINVAL, "invalid output from `ferry cpu-model`: '%.60s'", text);
    return r;
}

static int cpu_model_ask(const char *host, struct cpu_model *model, struct error *err)
{
    const char *arguments[] = {"ssh", SSH_COMMAND_OPTIONS, "--", host, "ferry cpu-model", NULL};
    auto_free char *output = NULL;
    int r = run_program_within(arguments, "openssh-client", SSH_LIMIT_MS, &output, err);
    char *text = r ? NULL : strstr(output, MODEL_START); // a login script may print something first
    if (text) {
        text[strcspn(text, "\r\n")] = 0;
        r = cpu_model_read_answer(text, model, err);
    } else if (!r) {
        r = error_set(err, EPROTO, "no model in the response");
    }
    return r ? error_prefix(err, "cannot get the CPU model from '%s'", host) : 0;
}

static int cpu_model_find(char **others, struct cpu_model *common, struct error *err)
{
    struct cpu_host here;
    size_t count = 0;
    while (others[count])
        count++;
    auto_free struct cpu_model *models = calloc(count + 1, sizeof(*models));
    if (!models)
        return error_set(err, ENOMEM, "out of memory");
    int r = cpu_host_examine(&here, err);
    for (size_t i = 0; i < count && !r; i++)
        r = strncmp(others[i], MODEL_START, strlen(MODEL_START)) == 0
                ? cpu_model_read_answer(others[i], &models[i], err)
                : cpu_model_ask(others[i], &models[i], err);
    if (r)
        return r;
    models[count] = here.model;
    r = cpu_model_common(models, count + 1, common, err);
    return r ? r : cpu_model_check_frequencies(models, count + 1, err);
}

static void cpu_model_print(const json_t *answer)
{
    printf("%s\n", output_text_of(answer, "model"));
}

static int cpu_model_act(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    struct cpu_model model;
    char text[CPU_MODEL_TEXT_SIZE];
    int r = cpu_model_find(common->arguments, &model, err);
    if (!r)
        output_answer(json_pack("{s:s}", "model", cpu_model_format(&model, text)), common->format,
                      cpu_model_print);
    return r;
}

static const struct option_spec options[] = {OPTIONS_FORMAT, {0}};

const struct subcommand command_cpu_model = {
    .name = "cpu-model",
    .arguments = "[HOST|MODEL]...",
    .summary = "Print the best CPU model that a set of hosts supports",
    .details =
        "Pass the result to --cpu so that a machine can migrate between the hosts. Each argument "
        "is either a host to query over SSH or this command's output from another host.",
    .examples = "# Find a CPU model for migration between hosts\n"
                "ferry cpu-model host2 host3\n",
    .options = options,
    .act = cpu_model_act,
};
