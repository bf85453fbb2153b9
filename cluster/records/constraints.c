#include "cluster/records/constraints.h"

#include <errno.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/pools/pools.h"
#include "vmm/config/machine_config.h"

static const struct {
    const char *prefix;
    enum placement_scope scope;
} scopes[] = {
    {"machine:", PLACEMENT_MACHINE},
    {"label:", PLACEMENT_LABEL},
    {"host:", PLACEMENT_HOST},
    {"host-label:", PLACEMENT_HOST_LABEL},
};

// ---- rules ----

static int read_rule(const json_t *object, struct placement_rule *rule, struct error *err)
{
    const char *with = json_string_value(json_object_get(object, "with"));
    const char *away = json_string_value(json_object_get(object, "away"));
    const char *whom = with ? with : away;
    const json_t *strict = json_object_get(object, "strict");
    const json_t *weight = json_object_get(object, "weight");
    if (!whom || (with && away))
        return error_set(err, EINVAL,
                         "each placement rule must specify either \"with\" or \"away\"");
    if ((strict && !json_is_boolean(strict)) ||
        (weight && (!json_is_integer(weight) || json_integer_value(weight) < 1 ||
                    json_integer_value(weight) > 1000)))
        return error_set(err, EINVAL,
                         "invalid rule: \"strict\" must be true or false, and \"weight\" must be "
                         "between 1 and 1000");
    *rule = (struct placement_rule){
        .away = !with,
        .strict = !json_is_false(strict),
        .weight = (uint32_t)json_integer_value(weight),
    };
    for (size_t i = 0; i < sizeof(scopes) / sizeof(scopes[0]); i++) {
        size_t length = strlen(scopes[i].prefix);
        if (strncmp(whom, scopes[i].prefix, length) != 0 || !word_is_valid(whom + length))
            continue;
        rule->scope = scopes[i].scope;
        rule->value = whom + length;
        return 0;
    }
    return error_set(
        err, EINVAL,
        "invalid rule: expected machine:NAME, label:LABEL, host:NAME or host-label:LABEL");
}

// ---- checking what a client has sent ----

static bool constraints_is_priority(const json_t *value)
{
    return json_is_integer(value) && json_integer_value(value) >= -PRIORITY_LIMIT &&
           json_integer_value(value) <= PRIORITY_LIMIT;
}

static int constraints_check_keys(const json_t *placement, struct error *err)
{
    static const char *const known[] = {"labels", "host_labels", "pools", "nets", "rules"};
    const char *key;
    json_t *value;
    json_object_foreach ((json_t *)placement, key, value) {
        const bool is_priority = strcmp(key, "priority") == 0;
        const bool is_balance = strcmp(key, "balance") == 0;
        if (is_priority && !constraints_is_priority(value))
            return error_set(err, EINVAL, "\"priority\" must be an integer from %d to %d",
                             -PRIORITY_LIMIT, PRIORITY_LIMIT);
        if (is_balance && !json_is_boolean(value))
            return error_set(err, EINVAL, "\"balance\" must be true or false");
        if (is_priority || is_balance)
            continue;
        bool found = false;
        for (size_t i = 0; i < sizeof(known) / sizeof(known[0]); i++)
            found = found || strcmp(key, known[i]) == 0;
        if (!found)
            return error_set(err, EINVAL, "unknown key \"%.40s\" in \"placement\"", key);
        int r = strcmp(key, "rules") ? word_list_check(value, key, err) : 0;
        if (r)
            return r;
    }
    return 0;
}

static int check_path(const char *path, struct error *err)
{
    char out[PATH_MAX];
    size_t length = path ? pool_name_length(path) : 0;
    if (!length)
        return 0;
    json_auto_t *pool = json_pack("{s:[{s:s%, s:s}]}", "pools", "name", path, length, "path", "/");
    return facts_resolve(pool, path, out, err);
}

// Checks the CPU model as `ferry run` does. A machine with an invalid one would never find a host.
static int constraints_check_machine(const struct machine_config *config, struct error *err)
{
    struct cpu_model model;
    if (cpu_model_parse(config->cpu_model, &model, err) || check_path(config->kernel, err) ||
        check_path(config->initrd, err) || check_path(config->firmware_vars, err))
        return -err->code;
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (disk->is_qcow2)
            return disk_config_refuse_qcow2(disk->path, "a cluster", err);
        if (check_path(disk->path, err) || check_path(disk->base, err))
            return -err->code;
    }
    return 0;
}

int constraints_check(const json_t *placement, const struct machine_config *config,
                      struct error *err)
{
    const json_t *rules = json_object_get(placement, "rules"), *one;
    struct placement_rule rule;
    size_t i;
    if (placement && !json_is_object(placement))
        return error_set(err, EINVAL, "\"placement\" must be an object");
    int r = placement ? constraints_check_keys(placement, err) : 0;
    if (r)
        return r;
    if (rules && (!json_is_array(rules) || json_array_size(rules) > PLACEMENT_RULES_LIMIT))
        return error_set(err, EINVAL, "\"rules\" must be a list of at most %d rules",
                         PLACEMENT_RULES_LIMIT);
    json_array_foreach (rules, i, one) {
        if (read_rule(one, &rule, err))
            return -err->code;
    }
    return config ? constraints_check_machine(config, err) : 0;
}

bool constraints_need_operator(const json_t *placement)
{
    return json_integer_value(json_object_get(placement, "priority")) > 0 ||
           json_is_false(json_object_get(placement, "balance"));
}

// ---- reading ----

int32_t constraints_priority(const char *placement)
{
    json_auto_t *object =
        placement && strstr(placement, "\"priority\"") ? json_loads(placement, 0, NULL) : NULL;
    const json_t *priority = json_object_get(object, "priority");
    return constraints_is_priority(priority) ? (int32_t)json_integer_value(priority) : 0;
}

// A model that is missing or invalid counts as "host".
static struct cpu_model constraints_read_model(const char *text)
{
    struct cpu_model model;
    if (!text || cpu_model_parse(text, &model, NULL))
        model = (struct cpu_model){.level = CPU_MODEL_HOST_LEVEL};
    return model;
}

struct cpu_model constraints_host_model(const json_t *facts)
{
    return constraints_read_model(json_field_text(facts, "cpu_model"));
}

// A host's model leaves out the features that don't suit migrations. Its list has all of them.
struct placement_processor constraints_host_processor(const json_t *facts)
{
    const struct cpu_model model = constraints_host_model(facts);
    struct placement_processor processor = {.profile = cpu_model_profile(&model)};
    const char *reported = json_string_value(json_object_get(facts, "cpu_model"));
    processor.lacks_kvm = reported && !*reported;
    const json_t *name;
    size_t i;
    json_array_foreach (json_object_get(facts, "cpu_features"), i, name) {
        const struct cpu_feature *feature =
            json_is_string(name)
                ? cpu_feature_find(json_string_value(name), json_string_length(name))
                : NULL;
        if (feature)
            cpu_feature_put(feature, &processor.profile.features, true);
    }
    return processor;
}

// Returns the word qualified with the tenant's name, or NULL if out of memory.
static const char *make_own(struct constraints *constraints, const char *tenant, const char *word)
{
    json_t *text = json_sprintf("%s/%s", tenant, word);
    return json_array_append_new(constraints->own_words, text) ? NULL : json_string_value(text);
}

static int make_all_own(struct constraints *constraints, const char *tenant)
{
    bool complete = true;
    for (const char **label = constraints->labels.list; label && *label && complete; label++) {
        *label = make_own(constraints, tenant, *label);
        complete = *label;
    }
    for (unsigned i = 0; i < constraints->rule_count && complete; i++) {
        struct placement_rule *rule = &constraints->rules[i];
        if (rule->scope == PLACEMENT_LABEL)
            rule->value = make_own(constraints, tenant, rule->value);
        complete = rule->value;
    }
    return complete ? 0 : -ENOMEM;
}

int constraints_read(struct constraints *constraints, const char *tenant, const char *placement,
                     const char *cpu_model)
{
    const json_t *one;
    struct error err;
    size_t i;
    *constraints = (struct constraints){
        .placement = placement ? json_loads(placement, 0, NULL) : NULL,
        .own_words = json_array(),
    };
    const struct cpu_model model = constraints_read_model(cpu_model);
    constraints->host_cpu = model.level > CPU_V4;
    constraints->processor.profile = cpu_model_profile(&model);
    const json_t *words = constraints->placement;
    if (word_list_take(&constraints->labels, json_object_get(words, "labels")) ||
        word_list_take(&constraints->host_labels, json_object_get(words, "host_labels"))) {
        constraints_free(constraints);
        return -ENOMEM;
    }
    json_array_foreach (json_object_get(constraints->placement, "rules"), i, one) {
        if (constraints->rule_count < PLACEMENT_RULES_LIMIT &&
            read_rule(one, &constraints->rules[constraints->rule_count], &err) == 0)
            constraints->rule_count++;
    }
    int r = tenant[0] ? make_all_own(constraints, tenant) : 0;
    if (r)
        constraints_free(constraints);
    return r;
}

void constraints_free(struct constraints *constraints)
{
    word_list_free(&constraints->labels);
    word_list_free(&constraints->host_labels);
    json_decref(constraints->placement);
    json_decref(constraints->own_words);
    *constraints = (struct constraints){0};
}
