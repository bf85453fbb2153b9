// Replaces the CPU model "common" by the best one that the cluster's hosts have in common. The
// machine's configuration keeps the result, so that its guest sees the same processor at each
// start.
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "cluster/api/methods.h"
#include "vmm/config/machine_spec.h"
#include "vmm/cpu/cpu_model.h"

// Collects the hosts' different models as the keys of an object. A record without a model counts as
// an unknown model. A host without KVM reports an empty one.
static int api_cpu_model_collect(void *models, const struct record *record, struct error *err)
{
    const char *text = record->value.host.facts;
    json_auto_t *facts = text ? json_loads(text, 0, NULL) : NULL;
    const char *model = json_string_value(json_object_get(facts, "cpu_model"));
    if (model && !*model)
        return 0;
    return json_object_set_new(models, model ? model : "unknown", json_null())
               ? error_set(err, ENOMEM, "out of memory")
               : 0;
}

// If the hosts have no common model, the result is "host", with which every host can start the
// machine.
static int api_cpu_model_find(struct api_call *call, struct cpu_model *common)
{
    json_auto_t *texts = json_object();
    int r = record_client_visit(&call->records, RECORD_HOST, "", "", 0, api_cpu_model_collect,
                                texts, &call->err);
    if (r)
        return r;
    auto_free struct cpu_model *models = calloc(json_object_size(texts) + 1, sizeof(*models));
    if (!models)
        return error_set(&call->err, ENOMEM, "out of memory");
    size_t count = 0;
    for (void *at = json_object_iter(texts); at && !r; at = json_object_iter_next(texts, at))
        r = cpu_model_parse(json_object_iter_key(at), &models[count++], NULL);
    if (r || !count || cpu_model_common(models, count, common, NULL))
        *common = (struct cpu_model){.level = CPU_MODEL_HOST_LEVEL};
    return 0;
}

int api_cpu_model_resolve(struct api_call *call, struct machine_spec *spec)
{
    const char *name = spec->given & CONFIG_CPU_MODEL ? spec->config.cpu_model : CPU_MODEL_COMMON;
    struct cpu_model model;
    char text[CPU_MODEL_TEXT_SIZE];
    if (cpu_model_parse(name, &model, NULL) || model.level != CPU_MODEL_COMMON_LEVEL)
        return 0; // later checks report what is invalid
    int r = api_cpu_model_find(call, &model);
    if (r)
        return r;
    json_auto_t *resolved =
        json_sprintf("%s%s", cpu_model_format(&model, text), name + strlen(CPU_MODEL_COMMON));
    spec->given |= CONFIG_CPU_MODEL;
    return resolved ? machine_config_set_text(&spec->config.cpu_model, json_string_value(resolved),
                                              &call->err)
                    : error_set(&call->err, ENOMEM, "out of memory");
}
