// CPU models choose the processor that a guest sees (docs/reference/processors.md).
//
//   BASE[,+FEATURE|,-FEATURE|,PROPERTY=VALUE]...
//
// The base `host` has all features of vmm/cpu/features/cpu_features.h that this host supports. A
// model whose base is a level of the x86-64 psABI is the same on all hosts of a vendor that support
// it. A cluster replaces the base `common` by the best such model of its hosts.
#pragma once

#include "base/error.h"
#include "vmm/cpu/features/cpu_profile.h"

#define CPU_MODEL_COMMON "common"

enum {
    CPU_MODEL_COMMON_LEVEL = 254,
    CPU_MODEL_HOST_LEVEL = 255,
    CPU_MODEL_TEXT_SIZE = 4096, // enough for a model that names every feature
};

struct cpu_model {
    uint8_t level; // 2, 3, 4, CPU_MODEL_COMMON_LEVEL or CPU_MODEL_HOST_LEVEL
    struct cpu_feature_set added, removed;
    // Properties. Each is empty or 0 if the model leaves it open.
    char vendor[CPU_VENDOR_SIZE]; // that a host must have, as in CPUID: "GenuineIntel"
    uint32_t signature;           // family, model and stepping, as in EAX of CPUID's leaf 1
    uint32_t address_bits;        // width of physical addresses
    uint32_t tsc_khz;             // applies on hosts that can scale their TSC
};

// Parses a model. Later changes override earlier ones. Returns 0, or -EINVAL with a message that
// names the unknown part.
int cpu_model_parse(const char *text, struct cpu_model *model, struct error *err);
// Returns -EINVAL with a message if the base is `common`, which only a cluster can resolve.
int cpu_model_check_resolved(const struct cpu_model *model, struct error *err);
// Writes the text that cpu_model_parse() reads. Returns `text`.
char *cpu_model_format(const struct cpu_model *model, char text[CPU_MODEL_TEXT_SIZE]);
// Whether `text` is a valid model that enables nested virtualization. `text` may be NULL.
bool cpu_model_is_nested(const char *text);
// Turns nested virtualization on or off in an allocated model text, which it may replace. Returns
// 0, or -errno with a message.
int cpu_model_set_nested(char **text, bool on, struct error *err);
// The feature that stands for VMX or SVM.
const struct cpu_feature *cpu_model_nested_feature(void);
// Whether a host must have the feature to run this model.
bool cpu_model_requires(const struct cpu_model *model, const struct cpu_feature *feature);
// What a host needs to run this model, for cpu_profile_compare(). For a host's best model, that is
// also what the host offers.
struct cpu_profile cpu_model_profile(const struct cpu_model *model);
// The width of physical addresses that a model has at least; 0 if it has its host's.
uint32_t cpu_model_address_bits(const struct cpu_model *model);
// Makes the model a level with changes that has these features, as far as they suit migrations.
// Keeps the model's properties.
void cpu_model_set_features(struct cpu_model *model, const struct cpu_feature_set *features);
// Finds the best model that `count` > 0 hosts have in common, given the best one of each
// (cpu_host_examine()). Their order doesn't matter. Returns -ENOTSUP if their vendors differ.
int cpu_model_common(const struct cpu_model *hosts, size_t count, struct cpu_model *common,
                     struct error *err);
// Returns -ENOTSUP if the TSC's frequency prevents live migrations between two of these hosts.
// Machines with their common model can still start on all of them.
int cpu_model_check_frequencies(const struct cpu_model *hosts, size_t count, struct error *err);
