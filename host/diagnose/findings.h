// Shared by the parts of why_analyse(). Each part looks at one subject and adds its findings.
#pragma once

#include <jansson.h>
#include <stdbool.h>

struct why {
    const char *name;
    const json_t *before, *after;    // measurements of the host
    const json_t *old_stats, *stats; // the machine's statistics
    double seconds;                  // between the two measurements
    json_t *findings;
};

void why_add(struct why *why, const char *kind, double weight, const char *action,
             const char *format, ...) __attribute__((format(printf, 5, 6)));

// Returns a member of an object, or 0 if it is missing.
double why_number(const json_t *object, const char *key);
// Returns by how much a counter has grown: 0 if it was reset.
double why_growth(const json_t *before, const json_t *after, const char *key);

void why_check_cpu(struct why *why);
void why_check_devices(struct why *why);
void why_check_memory(struct why *why);
// Adds the fallback finding that nothing slows the machine down, with its CPU usage.
void why_add_nothing(struct why *why);
