// ferry cluster tenant: ls, show, set, remove
#include <stdio.h>
#include <string.h>

#include "base/units.h"
#include "programs/ferry/cluster/cluster.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"

// ---- ls, show ----

static bool is_size(const char *limit)
{
    return strcmp(limit, "memory") == 0 || strcmp(limit, "disk") == 0;
}

static void add_amount(struct table *table, const char *limit, const json_t *value)
{
    if (!value)
        table_add(table, "no limit");
    else if (is_size(limit))
        table_add_size(table, (uint64_t)json_integer_value(value));
    else
        table_add(table, "%" JSON_INTEGER_FORMAT, json_integer_value(value));
}

// Prints one line for each limit of a tenant, with what its machines use.
static void add_tenant(struct table *table, const json_t *tenant)
{
    const json_t *use = json_object_get(tenant, "use"), *limits = json_object_get(tenant, "limits");
    const char *key;
    json_t *value;
    json_object_foreach ((json_t *)(uintptr_t)use, key, value) {
        if (json_is_object(value))
            continue;
        table_add(table, "%s", output_text_of(tenant, "name"));
        table_add(table, "%s", key);
        add_amount(table, key, value);
        add_amount(table, key, json_object_get(limits, key));
    }
    json_object_foreach ((json_t *)(uintptr_t)limits, key, value) {
        if (!json_is_string(value)) // the other entries are rules, not amounts
            continue;
        table_add(table, "%s", output_text_of(tenant, "name"));
        table_add(table, "%s", key);
        table_add(table, "%s", "");
        table_add(table, "%s", json_string_value(value));
    }
    json_object_foreach (json_object_get(use, "labels"), key, value) {
        table_add(table, "%s", output_text_of(tenant, "name"));
        table_add(table, "%s", key);
        add_amount(table, "", value);
        add_amount(table, "", json_object_get(json_object_get(limits, "labels"), key));
    }
}

static const struct table_column columns[] = {{.title = "TENANT", .least = 8},
                                              {.title = "RESOURCE", .least = 8},
                                              {.title = "USED", .right = true},
                                              {.title = "LIMIT", .right = true},
                                              {0}};
static const struct method_command list_tenants = {
    .method = "cluster.tenants", .list = "tenants", .columns = columns, .add_row = add_tenant};

static const struct subcommand tenant_ls = {
    .name = "cluster tenant ls",
    .arguments = "",
    .summary = "List tenants with their resource usage and limits",
    .examples = "# List all tenants\n"
                "ferry cluster tenant ls\n",
    .calls = &list_tenants,
};

static const struct subcommand tenant_show = {
    .name = "cluster tenant show",
    .arguments = "TENANT",
    .summary = "Show a tenant's resource usage and limits",
    .examples = "# Show a tenant's usage and limits\n"
                "ferry cluster tenant show acme\n",
    .calls = &list_tenants,
};

// ---- set, remove ----

// Returns a member that is an object, and adds it if it is missing.
static json_t *tenant_object_in(json_t *parent, const char *key)
{
    if (!json_object_get(parent, key))
        json_object_set_new(parent, key, json_object());
    return json_object_get(parent, key);
}

// The options collect the method's parameter `limits`.
static json_t *tenant_limits(json_t **params)
{
    return tenant_object_in(*params, "limits");
}

// "none" removes the limit.
static int take_limit(json_t *limits, const char *key, bool size, const char *text,
                      struct error *err)
{
    uint64_t number = 0;
    bool none = strcmp(text, "none") == 0;
    if (!none && (size ? units_parse_size(text, &number)
                       : units_parse_number(text, INT64_MAX, &number)) != 0)
        return error_set(err, EINVAL, "invalid limit '%s': expected a %s or \"none\"", text,
                         size ? "size" : "number");
    if (number > INT64_MAX)
        return error_set(err, ERANGE, "limit '%s' is too large", text);
    json_object_set_new(limits, key, none ? json_null() : json_integer((json_int_t)number));
    return 0;
}

static int tenant_set_amount(void *params, const char *key, const char *text, struct error *err)
{
    return take_limit(tenant_limits(params), key, is_size(key), text, err);
}

// The label can contain '=' itself, so split at the last '='.
static int set_label(void *params, const char *text, struct error *err)
{
    const char *equals = strrchr(text, '=');
    char label[128];
    if (!equals || equals == text || (size_t)(equals - text) >= sizeof(label))
        return error_set(err, EINVAL, "invalid label limit '%s': expected LABEL=NUMBER", text);
    snprintf(label, sizeof(label), "%.*s", (int)(equals - text), text);
    return take_limit(tenant_object_in(tenant_limits(params), "labels"), label, false, equals + 1,
                      err);
}

static int tenant_set_rule(void *params, const char *key, const char *text, struct error *err)
{
    bool removes = strcmp(text, strcmp(key, "networks") == 0 ? "default" : "none") == 0;
    return json_object_set_new(tenant_limits(params), key,
                               removes ? json_null() : json_string(text))
               ? error_set(err, EINVAL, "invalid UTF-8")
               : 0;
}

static const struct option_spec set_options[] = {
    KEYED_OPTION("machines", "NUMBER", tenant_set_amount, "machines", struct common_options, params,
                 "Maximum number of machines"),
    KEYED_OPTION("cpus", "NUMBER", tenant_set_amount, "cpus", struct common_options, params,
                 "Maximum vCPUs across running machines"),
    KEYED_OPTION("memory", "SIZE", tenant_set_amount, "memory", struct common_options, params,
                 "Maximum memory across running machines"),
    KEYED_OPTION("disk", "SIZE", tenant_set_amount, "disk", struct common_options, params,
                 "Maximum total disk size across all machines"),
    MEMBER_CALL_OPTION(
        "label", "LABEL=NUMBER", set_label, struct common_options, params,
        "Maximum number of running machines with a label, such as license:sql=4 (repeatable)"),
    KEYED_OPTION("networks", "NET[,NET]...", tenant_set_rule, "networks", struct common_options,
                 params,
                 "Networks that machines can reach after their next start, as in `--net "
                 "user,allow=...`, or 'default' to reset (default: internet,private)",
                 .separator = ","),
    KEYED_OPTION("nested", "allow|none", tenant_set_rule, "nested", struct common_options, params,
                 "Allow nested virtualization, which exposes more of the host kernel to the "
                 "tenant's guests (default: none)"),
    KEYED_OPTION("accept-from", "CLIENT", tenant_set_rule, "accept_from", struct common_options,
                 params,
                 "Accept migrations from another cluster that authenticates with this tenant's "
                 "CLIENT certificate, or 'none' to disable"),
    KEYED_OPTION("accept-pool", "POOL", tenant_set_rule, "accept_pool", struct common_options,
                 params, "Directory pool for disks migrated from another cluster"),
    KEYED_OPTION("accept-kernels", "DIR", tenant_set_rule, "accept_kernels", struct common_options,
                 params,
                 "Directory where hosts look up kernels by file name for incoming machines that "
                 "boot without firmware (default: none)"),
    OPTIONS_COMMON,
    {0},
};
static const struct subcommand tenant_set = {
    .name = "cluster tenant set",
    .arguments = "TENANT",
    .summary = "Create a tenant or change its limits",
    .details = "Only the limits you specify are changed, and existing machines are never stopped. "
               "To remove a limit, set it to 'none'.",
    .examples = "# Create a tenant with limits\n"
                "ferry cluster tenant set acme --machines 10 --cpus 40 --memory 64G\n",
    .options = set_options,
    .calls = &(const struct method_command){.method = "cluster.tenant_set", .done = "set"},
};

static const struct subcommand tenant_remove = {
    .name = "cluster tenant remove",
    .arguments = "TENANT",
    .summary = "Remove a tenant that has no machines, tokens or certificates",
    .examples = "# Remove an unused tenant\n"
                "ferry cluster tenant remove acme\n",
    .calls = &(const struct method_command){.method = "cluster.tenant_remove", .done = "removed"},
};

// ---- the group ----

static const struct subcommand *const commands[] = {&tenant_ls, &tenant_show, &tenant_set,
                                                    &tenant_remove, NULL};

const struct subcommand cluster_tenant = {
    .name = "cluster tenant",
    .arguments = "COMMAND ...",
    .summary = "Manage tenants and their resource limits",
    .group = commands,
};
