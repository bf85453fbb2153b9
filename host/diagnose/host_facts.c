#include "host/diagnose/host_facts.h"

#include <string.h>

#include "base/files/bounded_read.h"

static const struct {
    const char *key, *title, *path, *label; // the value follows the label in the file
} host_facts[] = {
    {"distribution", "distribution", "/etc/os-release", "PRETTY_NAME"},
    {"kernel", "kernel", "/proc/sys/kernel/osrelease", ""},
    {"processor", "processor", "/proc/cpuinfo", "model name"},
    {"microcode", "microcode", "/proc/cpuinfo", "microcode"},
    {"online_cpus", "online CPUs", "/sys/devices/system/cpu/online", ""},
    {"memory", "memory", "/proc/meminfo", "MemTotal"},
    {"clock_source", "clock source",
     "/sys/devices/system/clocksource/clocksource0/current_clocksource", ""},
};

void host_facts_list(void (*visit)(void *opaque, const char *key, const char *title,
                                   const char *value),
                     void *opaque)
{
    for (size_t i = 0; i < sizeof(host_facts) / sizeof(host_facts[0]); i++) {
        char text[4096];
        char *value = bounded_read_file(text, sizeof(text), "%s", host_facts[i].path) > 0
                          ? strstr(text, host_facts[i].label)
                          : NULL;
        if (!value)
            continue;
        value += strlen(host_facts[i].label);
        value += strspn(value, " \t:=\"");
        value[strcspn(value, "\"\n")] = 0;
        visit(opaque, host_facts[i].key, host_facts[i].title, value);
    }
}
