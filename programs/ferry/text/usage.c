// ferry cluster usage: what the machines of the cluster have used in a month
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"

enum { FORMAT_CSV = OUTPUT_JSON + 1 };
static const char *const formats[] = {"text", "json", "csv", NULL};

struct usage_options {
    struct common_options common;
    const char *month, *tenant;
};

static const struct option_spec usage_options[] = {
    TEXT_OPTION("month", "YYYY-MM", struct usage_options, month,
                "Month to report, in UTC (default: month to date)"),
    TEXT_OPTION("tenant", "TENANT", struct usage_options, tenant,
                "Show only this tenant's machines"),
    CHOICE_OPTION("format", "text|json|csv", formats, struct usage_options, common.format,
                  "Output format (default: text)"),
    OPTIONS_CLUSTER,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const char *const amounts[] = {"machine_hours", "vcpu_hours", "memory_gib_hours",
                                      "disk_gib_hours"};
enum { AMOUNTS = sizeof(amounts) / sizeof(amounts[0]) };

static int usage_compare_machines(const void *a, const void *b)
{
    static const char *const keys[] = {"tenant", "name", "uuid"};
    const json_t *one = *(json_t *const *)a, *other = *(json_t *const *)b;
    int order = 0;
    for (int i = 0; i < 3 && !order; i++)
        order = strcmp(output_text_of(one, keys[i]), output_text_of(other, keys[i]));
    return order;
}

// Returns the machines by tenant and name.
static json_t *sort(json_t *machines)
{
    size_t count = json_array_size(machines), i;
    json_t **list = calloc(count + 1, sizeof(*list)), *one, *sorted = json_array();
    if (!list)
        return machines;
    json_array_foreach (machines, i, one)
        list[i] = one;
    qsort(list, count, sizeof(*list), usage_compare_machines);
    for (i = 0; i < count; i++)
        json_array_append(sorted, list[i]);
    free(list);
    json_decref(machines);
    return sorted;
}

static void print_csv(const char *month, const json_t *machines)
{
    const json_t *machine;
    size_t i;
    printf("month,tenant,machine,uuid");
    for (int k = 0; k < AMOUNTS; k++)
        printf(",%s", amounts[k]);
    json_array_foreach (machines, i, machine) {
        printf("\n%s,%s,%s,%s", month, output_text_of(machine, "tenant"),
               output_text_of(machine, "name"), output_text_of(machine, "uuid"));
        for (int k = 0; k < AMOUNTS; k++)
            printf(",%.4f", json_number_value(json_object_get(machine, amounts[k])));
    }
    printf("\n");
}

static void usage_print_table(const json_t *machines)
{
    static const struct table_column columns[] = {
        {.title = "MACHINE", .least = 12},
        {.title = "TENANT", .optional = true, .least = 8},
        {.title = "HOURS", .right = true},
        {.title = "VCPU HOURS", .right = true},
        {.title = "MEMORY GIB HOURS", .right = true},
        {.title = "DISK GIB HOURS", .right = true},
        {0},
    };
    struct table *table = table_create(columns, false);
    double sums[AMOUNTS] = {0};
    const json_t *machine;
    size_t i;
    json_array_foreach (machines, i, machine) {
        table_add(table, "%s", output_text_of(machine, "name"));
        table_add(table, "%s", output_text_of(machine, "tenant"));
        for (int k = 0; k < AMOUNTS; k++) {
            double amount = json_number_value(json_object_get(machine, amounts[k]));
            table_add(table, "%.2f", amount);
            sums[k] += amount;
        }
    }
    table_add(table, "(all)");
    table_add(table, "%s", "");
    for (int k = 0; k < AMOUNTS; k++)
        table_add(table, "%.2f", sums[k]);
    table_print(table);
}

static int usage(const struct subcommand *command, void *values, struct error *err)
{
    const struct usage_options *o = values;
    json_auto_t *result = daemon_read_pages(
        &o->common, "usage.show", json_pack("{s:s*, s:s*}", "month", o->month, "tenant", o->tenant),
        "machines", err);
    if (!result)
        return -err->code;
    json_t *machines = sort(json_incref(json_object_get(result, "machines")));
    if (o->common.format == FORMAT_CSV) {
        print_csv(output_text_of(result, "month"), machines);
        json_decref(machines);
    } else {
        output_answer(machines, o->common.format, usage_print_table);
    }
    return 0;
}

const struct subcommand command_usage = {
    .name = "cluster usage",
    .arguments = "",
    .summary = "Show the monthly resource usage of cluster machines",
    .details = "HOURS is a machine's running time, which the next two columns multiply by its vCPU "
               "count and memory size. DISK GIB HOURS is its total disk size multiplied by the "
               "time from first start to deletion. The report includes deleted machines.",
    .examples = "# Export a month's usage as CSV\n"
                "ferry cluster usage --month 2026-11 --format csv\n",
    .options = usage_options,
    OPTION_VALUES(struct usage_options),
    .act = usage,
};
