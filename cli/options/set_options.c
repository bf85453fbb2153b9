#include "cli/options/set_options.h"

#include <stdarg.h>
#include <stdio.h>

#include "base/units.h"
#include "cli/text/output.h"

bool set_options_change_devices(const struct set_options *o)
{
    return o->removal_count || o->added.disk_count || o->added.net_count;
}

bool set_options_are_empty(const struct set_options *o)
{
    return !o->memory && !o->cpus && !o->cpu_model && !o->screen && !o->no_screen && !o->cpu_time &&
           !set_options_change_devices(o);
}

bool set_options_rule(const struct set_options *o)
{
    return o->placement.host || o->placement.constraints || o->any_host || o->no_rules;
}

int set_options_edit(const struct set_options *o, struct machine_config *config, struct error *err)
{
    int r = 0;
    if (o->memory)
        config->memory = o->memory;
    if (o->cpus)
        config->cpus = o->cpus;
    if (o->cpu_model)
        r = machine_option_set_cpu(config, o->cpu_model, err);
    if (o->screen || o->no_screen)
        config->screen = o->screen;
    for (unsigned i = 0; i < o->removal_count && !r; i++)
        r = machine_config_remove_device(config, o->removals[i], err);
    return r ? r : machine_options_add_devices(config, &o->added, err);
}

void set_options_report(const struct set_options *o, json_t *list, const char *name, bool now,
                        const char *format, ...)
{
    char what[64];
    va_list values;
    va_start(values, format);
    vsnprintf(what, sizeof(what), format, values);
    va_end(values);
    if (o->common.format == OUTPUT_JSON)
        json_array_append_new(
            list, json_pack("{s:s, s:s}", "change", what, "when", now ? "now" : "next-start"));
    else
        printf("%s: %s: %s\n", name, what, now ? "now" : "at the next start");
}

void set_options_report_memory(const struct set_options *o, json_t *list, const char *name,
                               bool now)
{
    char size[32];
    set_options_report(o, list, name, now, "memory %s",
                       units_format_size(o->memory, size, sizeof(size)));
}

void set_options_report_hardware(const struct set_options *o, json_t *list, const char *name)
{
    if (o->cpus)
        set_options_report(o, list, name, false, "%u CPU%s", o->cpus, o->cpus == 1 ? "" : "s");
    if (o->cpu_model)
        set_options_report(o, list, name, false, "the CPU model");
    if (o->screen || o->no_screen)
        set_options_report(o, list, name, false, o->screen ? "a screen" : "no screen");
}
