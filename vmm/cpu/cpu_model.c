#include "vmm/cpu/cpu_model.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/tsc.h"

static const struct {
    const char *name;
    uint8_t level;
} bases[] = {
    {"host", CPU_MODEL_HOST_LEVEL},
    {CPU_MODEL_COMMON, CPU_MODEL_COMMON_LEVEL},
    {"x86-64-v2", 2},
    {"x86-64-v3", 3},
    {"x86-64-v4", 4},
};
enum { BASES = sizeof(bases) / sizeof(bases[0]) };

// ---- text ----

// `text` is NAME=NUMBER, and ends after `length` characters.
static int cpu_model_parse_number(const char *text, size_t length, uint32_t least, uint32_t most,
                                  uint32_t *value, struct error *err)
{
    const char *digits = text + strcspn(text, "=") + 1;
    char *end;
    unsigned long number = strtoul(digits, &end, 0);
    if (!isdigit((unsigned char)*digits) || end != text + length || number < least || number > most)
        return error_set(err, EINVAL,
                         "invalid CPU model option '%.*s': expected a number from %u to %u",
                         (int)length, text, least, most);
    *value = (uint32_t)number;
    return 0;
}

static int cpu_model_parse_property(const char *text, size_t length, struct cpu_model *model,
                                    struct error *err)
{
    if (strncmp(text, "phys-bits=", 10) == 0)
        return cpu_model_parse_number(text, length, 36, 52, &model->address_bits, err);
    if (strncmp(text, "signature=", 10) == 0)
        return cpu_model_parse_number(text, length, 1, 0x0fffffff, &model->signature, err);
    if (strncmp(text, "tsc-khz=", 8) == 0)
        return cpu_model_parse_number(text, length, 10000, 10000000, &model->tsc_khz, err);
    if (strncmp(text, "vendor=", 7) != 0)
        return error_set(err, EINVAL,
                         "invalid CPU model option '%.*s': expected +FEATURE, -FEATURE, vendor=, "
                         "signature=, phys-bits= or tsc-khz=",
                         (int)length, text);
    bool valid = length == 7 + CPU_VENDOR_SIZE - 1;
    for (size_t i = 7; i < length; i++)
        valid = valid && (isalnum((unsigned char)text[i]) || text[i] == ' ');
    if (!valid)
        return error_set(err, EINVAL,
                         "invalid CPU model option '%.*s': expected a 12-letter vendor ID such as "
                         "GenuineIntel or AuthenticAMD",
                         (int)length, text);
    memcpy(model->vendor, text + 7, CPU_VENDOR_SIZE - 1);
    return 0;
}

static int cpu_model_parse_change(const char *text, size_t length, struct cpu_model *model,
                                  struct error *err)
{
    if (*text != '+' && *text != '-')
        return cpu_model_parse_property(text, length, model, err);
    const struct cpu_feature *feature = cpu_feature_find(text + 1, length - 1);
    if (!feature)
        return error_set(err, EINVAL,
                         "CPU feature '%.*s' is unknown or unavailable to guests. For feature "
                         "names, see /proc/cpuinfo or `ferry cpu-model`",
                         (int)length - 1, text + 1);
    cpu_feature_put(feature, &model->added, *text == '+');
    cpu_feature_put(feature, &model->removed, *text == '-');
    return 0;
}

int cpu_model_parse(const char *text, struct cpu_model *model, struct error *err)
{
    *model = (struct cpu_model){0};
    size_t length = strcspn(text, ",");
    for (size_t i = 0; i < BASES; i++)
        if (strlen(bases[i].name) == length && memcmp(bases[i].name, text, length) == 0)
            model->level = bases[i].level;
    if (!model->level)
        return error_set(
            err, EINVAL,
            "unknown CPU model '%.*s': expected host, common, x86-64-v2, x86-64-v3 or x86-64-v4",
            (int)length, text);
    int r = 0;
    for (text += length; *text == ',' && !r; text += length) {
        length = strcspn(++text, ",");
        r = cpu_model_parse_change(text, length, model, err);
    }
    return r;
}

int cpu_model_check_resolved(const struct cpu_model *model, struct error *err)
{
    if (model->level == CPU_MODEL_COMMON_LEVEL)
        return error_set(err, EINVAL,
                         "CPU model 'common' is only available in a cluster. Instead, use --cpu "
                         "\"$(ferry cpu-model OTHER-HOST...)\"");
    return 0;
}

char *cpu_model_format(const struct cpu_model *model, char text[CPU_MODEL_TEXT_SIZE])
{
    char *at = text, *end = text + CPU_MODEL_TEXT_SIZE;
    for (size_t i = 0; i < BASES; i++)
        if (bases[i].level == model->level)
            at += snprintf(at, (size_t)(end - at), "%s", bases[i].name);
    if (*model->vendor)
        at += snprintf(at, (size_t)(end - at), ",vendor=%s", model->vendor);
    if (model->signature)
        at += snprintf(at, (size_t)(end - at), ",signature=0x%x", model->signature);
    if (model->address_bits)
        at += snprintf(at, (size_t)(end - at), ",phys-bits=%u", model->address_bits);
    if (model->tsc_khz)
        at += snprintf(at, (size_t)(end - at), ",tsc-khz=%u", model->tsc_khz);
    for (const struct cpu_feature *f = cpu_features; *f->name && at < end; f++) {
        bool added = cpu_feature_is_in(f, &model->added);
        if (added || cpu_feature_is_in(f, &model->removed))
            at += snprintf(at, (size_t)(end - at), ",%c%s", added ? '+' : '-', f->name);
    }
    return text;
}

// ---- features ----

static bool cpu_level_has(unsigned level, const struct cpu_feature *feature)
{
    return level <= CPU_V4 && feature->kind >= CPU_V2 && feature->kind <= level;
}

bool cpu_model_requires(const struct cpu_model *model, const struct cpu_feature *feature)
{
    if (feature->kind == CPU_HINT || feature->kind == CPU_WEAKNESS ||
        cpu_feature_is_in(feature, &model->removed))
        return false;
    return cpu_level_has(model->level, feature) || cpu_feature_is_in(feature, &model->added);
}

uint32_t cpu_model_address_bits(const struct cpu_model *model)
{
    if (model->address_bits || model->level > CPU_V4)
        return model->address_bits;
    return model->level == CPU_V2 ? 36 : 39; // as the smallest processors of the level
}

struct cpu_profile cpu_model_profile(const struct cpu_model *model)
{
    struct cpu_profile profile = {.address_bits = cpu_model_address_bits(model),
                                  .tsc_khz = model->tsc_khz};
    memcpy(profile.vendor, model->vendor, sizeof(profile.vendor));
    for (const struct cpu_feature *f = cpu_features; *f->name; f++)
        cpu_feature_put(f, &profile.features, cpu_model_requires(model, f));
    return profile;
}

void cpu_model_set_features(struct cpu_model *model, const struct cpu_feature_set *features)
{
    model->level = CPU_V4;
    for (const struct cpu_feature *f = cpu_features; *f->name; f++)
        if (cpu_level_has(model->level, f) && !cpu_feature_is_in(f, features))
            model->level = f->kind == CPU_V4 ? CPU_V3 : CPU_V2;
    for (const struct cpu_feature *f = cpu_features; *f->name; f++) {
        bool named = f->kind != CPU_BASIC && f->kind != CPU_UNSTABLE && f->kind != CPU_HINT &&
                     f->kind != CPU_NESTED;
        bool has = named && cpu_feature_is_in(f, features);
        cpu_feature_put(f, &model->added, has && !cpu_level_has(model->level, f));
        // A machine would inherit a basic feature from another host, and couldn't migrate here.
        bool is_implied = f->kind == CPU_BASIC || cpu_level_has(model->level, f);
        cpu_feature_put(f, &model->removed, is_implied && !cpu_feature_is_in(f, features));
    }
}

// ---- nested virtualization ----

const struct cpu_feature *cpu_model_nested_feature(void)
{
    return cpu_feature_find(CPU_FEATURE_NESTED, strlen(CPU_FEATURE_NESTED));
}

bool cpu_model_is_nested(const char *text)
{
    struct cpu_model model;
    return text && cpu_model_parse(text, &model, NULL) == 0 &&
           cpu_model_requires(&model, cpu_model_nested_feature());
}

int cpu_model_set_nested(char **text, bool on, struct error *err)
{
    struct cpu_model model;
    char changed[CPU_MODEL_TEXT_SIZE];
    const int r = cpu_model_parse(*text, &model, err);
    if (r || cpu_model_is_nested(*text) == on)
        return r;
    cpu_feature_put(cpu_model_nested_feature(), &model.added, on);
    char *copy = strdup(cpu_model_format(&model, changed));
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    free(*text);
    *text = copy;
    return 0;
}

// ---- the common model ----

// For a host's best model, this says whether the host has the feature.
static bool cpu_model_has(const struct cpu_model *model, const struct cpu_feature *feature)
{
    if (feature->kind == CPU_BASIC)
        return !cpu_feature_is_in(feature, &model->removed);
    return cpu_model_requires(model, feature) || cpu_feature_is_in(feature, &model->added);
}

// A guest chooses some of its mitigations by family and model, so it must see those of the oldest
// processor. Model numbers have no order: the one with the fewest features counts as the oldest.
static uint32_t cpu_model_oldest_signature(const struct cpu_model *hosts, size_t count)
{
    uint64_t oldest = UINT64_MAX;
    for (size_t i = 0; i < count; i++) {
        uint64_t features = 0;
        for (const struct cpu_feature *f = cpu_features; *f->name; f++)
            features += cpu_model_requires(&hosts[i], f);
        oldest = MIN(oldest, features << 32 | hosts[i].signature);
    }
    return (uint32_t)oldest;
}

// Only hosts that cannot scale their TSC name a frequency. If they agree, the others adopt it.
static uint32_t cpu_model_common_tsc_khz(const struct cpu_model *hosts, size_t count)
{
    uint32_t lowest = UINT32_MAX, highest = 0;
    for (size_t i = 0; i < count; i++) {
        if (hosts[i].tsc_khz)
            lowest = MIN(lowest, hosts[i].tsc_khz);
        highest = MAX(highest, hosts[i].tsc_khz);
    }
    return tsc_frequencies_match(lowest, highest) ? lowest : 0;
}

int cpu_model_common(const struct cpu_model *hosts, size_t count, struct cpu_model *common,
                     struct error *err)
{
    *common = hosts[0];
    // Newer kernels lower a width of 52 to 48 on some processors, and a model outlives such
    // updates.
    common->address_bits = MIN(common->address_bits, 48);
    for (size_t i = 1; i < count; i++)
        common->address_bits = MIN(common->address_bits, cpu_model_address_bits(&hosts[i]));
    struct cpu_feature_set features = {0};
    for (const struct cpu_feature *f = cpu_features; *f->name; f++) {
        size_t having = 0;
        for (size_t i = 0; i < count; i++)
            having += cpu_model_has(&hosts[i], f);
        cpu_feature_put(f, &features, f->kind == CPU_WEAKNESS ? having > 0 : having == count);
    }
    cpu_model_set_features(common, &features);
    common->signature = cpu_model_oldest_signature(hosts, count);
    common->tsc_khz = cpu_model_common_tsc_khz(hosts, count);
    // The model has the least of everything else, so only a vendor can differ.
    const struct cpu_profile needed = cpu_model_profile(common);
    for (size_t i = 0; i < count; i++) {
        const struct cpu_profile offered = cpu_model_profile(&hosts[i]);
        if (cpu_profile_compare(&needed, &offered) != CPU_FITS)
            return error_set(
                err, ENOTSUP,
                "no common CPU model for %s and %s: migration between CPU vendors isn't supported",
                common->vendor, hosts[i].vendor);
    }
    return 0;
}

int cpu_model_check_frequencies(const struct cpu_model *hosts, size_t count, struct error *err)
{
    for (size_t i = 0; i < count; i++) {
        for (size_t j = 0; j < i; j++) {
            const uint32_t one = hosts[j].tsc_khz, other = hosts[i].tsc_khz;
            if (one && other && !tsc_frequencies_match(one, other))
                return error_set(
                    err, ENOTSUP,
                    "no CPU model allows live migration: two hosts have different TSC frequencies "
                    "(%u and %u kHz), and neither supports TSC scaling. Omit one of those hosts, "
                    "or stop the machine and use `ferry migrate --offline`",
                    one, other);
        }
    }
    return 0;
}
