#include "vmm/cpu/cpuid.h"

#include <assert.h>
#include <cpuid.h>
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/tsc.h"
#include "vmm/cpu/msr.h"

enum {
    LEAF_VENDOR = 0,
    LEAF_FEATURES = 1,
    LEAF_CACHE_DESCRIPTORS = 2,
    LEAF_CACHES = 4,
    LEAF_POWER = 6,
    LEAF_EXTENDED_FEATURES = 7,
    LEAF_TOPOLOGY = 0xb,
    LEAF_XSAVE = 0xd,
};
#define LEAF_KVM            UINT32_C(0x40000000)
#define LEAF_KVM_FEATURES   UINT32_C(0x40000001)
#define LEAF_AMD_VENDOR     UINT32_C(0x80000000)
#define LEAF_AMD_FEATURES   UINT32_C(0x80000001)
#define LEAF_BRAND          UINT32_C(0x80000002) // and the next two
#define LEAF_AMD_L1         UINT32_C(0x80000005)
#define LEAF_AMD_L2_L3      UINT32_C(0x80000006)
#define LEAF_AMD_POWER      UINT32_C(0x80000007)
#define LEAF_AMD_SIZES      UINT32_C(0x80000008)
#define LEAF_AMD_SVM        UINT32_C(0x8000000a)
#define LEAF_AMD_HUGE_TLB   UINT32_C(0x80000019)
#define LEAF_AMD_TUNING     UINT32_C(0x8000001a)
#define LEAF_AMD_CACHES     UINT32_C(0x8000001d)
#define LEAF_AMD_TOPOLOGY   UINT32_C(0x8000001e)
#define LEAF_AMD_FEATURES_2 UINT32_C(0x80000021)

#define BIT(n) (UINT32_C(1) << (n))

enum {
    // State components of XSAVE (SDM vol. 1, 13.1).
    XSTATE_LEGACY = 0x3,
    XSTATE_AVX = 0x4,
    XSTATE_AVX512 = 0xe0,
    XSTATE_PKRU = 0x200,
    XSAVE_LEGACY_SIZE = 576, // with the header (SDM vol. 1, 13.4)
    CACHES_LIMIT = 8,
    FEATURE_VMX = 1 << 5,               // in ECX of LEAF_FEATURES
    FEATURE_SVM = 1 << 2,               // in ECX of LEAF_AMD_FEATURES
    GENERIC_SIGNATURE = 0x00060fb1,     // family, model and stepping of an early 64-bit CPU
    AMD_REPEATED_FEATURES = 0x0183f3ff, // bits of leaf 1's EDX that LEAF_AMD_FEATURES has, too
};

enum cpuid_register { CPUID_EAX, CPUID_EBX, CPUID_ECX, CPUID_EDX };

static const struct {
    uint32_t leaf, subleaf;
    enum cpuid_register reg;
} feature_words[] = {
    [CPU_1_EDX] = {LEAF_FEATURES, 0, CPUID_EDX},
    [CPU_1_ECX] = {LEAF_FEATURES, 0, CPUID_ECX},
    [CPU_6_EAX] = {LEAF_POWER, 0, CPUID_EAX},
    [CPU_7_EBX] = {LEAF_EXTENDED_FEATURES, 0, CPUID_EBX},
    [CPU_7_ECX] = {LEAF_EXTENDED_FEATURES, 0, CPUID_ECX},
    [CPU_7_EDX] = {LEAF_EXTENDED_FEATURES, 0, CPUID_EDX},
    [CPU_7_1_EAX] = {LEAF_EXTENDED_FEATURES, 1, CPUID_EAX},
    [CPU_7_1_EDX] = {LEAF_EXTENDED_FEATURES, 1, CPUID_EDX},
    [CPU_7_2_EDX] = {LEAF_EXTENDED_FEATURES, 2, CPUID_EDX},
    [CPU_D_1_EAX] = {LEAF_XSAVE, 1, CPUID_EAX},
    [CPU_KVM_EAX] = {LEAF_KVM_FEATURES, 0, CPUID_EAX},
    [CPU_EXT_1_EDX] = {LEAF_AMD_FEATURES, 0, CPUID_EDX},
    [CPU_EXT_1_ECX] = {LEAF_AMD_FEATURES, 0, CPUID_ECX},
    [CPU_EXT_7_EDX] = {LEAF_AMD_POWER, 0, CPUID_EDX},
    [CPU_EXT_8_EBX] = {LEAF_AMD_SIZES, 0, CPUID_EBX},
    [CPU_EXT_21_EAX] = {LEAF_AMD_FEATURES_2, 0, CPUID_EAX},
    [CPU_EXT_21_ECX] = {LEAF_AMD_FEATURES_2, 0, CPUID_ECX},
    [CPU_EXT_A_EDX] = {LEAF_AMD_SVM, 0, CPUID_EDX},
};
enum { FEATURE_WORDS = sizeof(feature_words) / sizeof(feature_words[0]) };

// ---- tables ----

// Returns the position of an entry, or table->count if there is none.
static uint32_t cpuid_find(const struct cpuid_table *table, uint32_t leaf, uint32_t subleaf)
{
    for (uint32_t i = 0; i < table->count; i++) {
        const struct kvm_cpuid_entry2 *e = &table->entries[i];
        if (e->function == leaf &&
            (e->index == subleaf || !(e->flags & KVM_CPUID_FLAG_SIGNIFCANT_INDEX)))
            return i;
    }
    return table->count;
}

// A missing entry reads as zeroes, as it does for a guest.
static struct kvm_cpuid_entry2 cpuid_get(const struct cpuid_table *table, uint32_t leaf,
                                         uint32_t subleaf)
{
    uint32_t i = cpuid_find(table, leaf, subleaf);
    return i < table->count ? table->entries[i] : (struct kvm_cpuid_entry2){0};
}

// Returns an entry of a table that is being built, and adds it if it is missing. Such a table has
// only the few dozen entries that this file names.
static struct kvm_cpuid_entry2 *cpuid_entry(struct cpuid_table *table, uint32_t leaf,
                                            uint32_t subleaf)
{
    uint32_t i = cpuid_find(table, leaf, subleaf);
    bool indexed = leaf == LEAF_CACHES || leaf == LEAF_EXTENDED_FEATURES || leaf == LEAF_TOPOLOGY ||
                   leaf == LEAF_XSAVE || leaf == LEAF_AMD_CACHES;
    assert(i < CPUID_ENTRIES_LIMIT);
    if (i == table->count)
        table->entries[table->count++] =
            (struct kvm_cpuid_entry2){.function = leaf,
                                      .index = subleaf,
                                      .flags = indexed ? KVM_CPUID_FLAG_SIGNIFCANT_INDEX : 0};
    return &table->entries[i];
}

static void cpuid_put(struct cpuid_table *table, uint32_t leaf, uint32_t subleaf, uint32_t eax,
                      uint32_t ebx, uint32_t ecx, uint32_t edx)
{
    struct kvm_cpuid_entry2 *e = cpuid_entry(table, leaf, subleaf);
    e->eax = eax;
    e->ebx = ebx;
    e->ecx = ecx;
    e->edx = edx;
}

static void cpuid_copy(struct cpuid_table *table, const struct cpuid_table *from, uint32_t leaf,
                       uint32_t subleaf)
{
    struct kvm_cpuid_entry2 e = cpuid_get(from, leaf, subleaf);
    if (e.eax || e.ebx || e.ecx || e.edx)
        cpuid_put(table, leaf, subleaf, e.eax, e.ebx, e.ecx, e.edx);
}

static uint32_t *cpuid_register_of(struct kvm_cpuid_entry2 *e, enum cpuid_register reg)
{
    return reg == CPUID_EAX   ? &e->eax
           : reg == CPUID_EBX ? &e->ebx
           : reg == CPUID_ECX ? &e->ecx
                              : &e->edx;
}

static bool cpuid_has(const struct cpu_feature_set *features, const char *name)
{
    return cpu_feature_is_in(cpu_feature_find(name, strlen(name)), features);
}

// Checks every entry, because KVM and cpuid_find() may pick different ones among duplicates.
enum nesting cpuid_nesting(const struct cpuid_table *table)
{
    for (uint32_t i = 0; i < table->count; i++) {
        const struct kvm_cpuid_entry2 *e = &table->entries[i];
        if (e->function == LEAF_FEATURES && e->ecx & FEATURE_VMX)
            return NESTING_VMX;
        if (e->function == LEAF_AMD_FEATURES && e->ecx & FEATURE_SVM)
            return NESTING_SVM;
    }
    return NESTING_NONE;
}

static struct cpu_feature_set cpuid_features(const struct cpuid_table *table)
{
    struct cpu_feature_set features = {0};
    for (size_t i = 0; i < FEATURE_WORDS; i++) {
        struct kvm_cpuid_entry2 e =
            cpuid_get(table, feature_words[i].leaf, feature_words[i].subleaf);
        features.words[i] = *cpuid_register_of(&e, feature_words[i].reg);
    }
    if (cpuid_has(&features, "arch_capabilities"))
        features.words[CPU_ARCH_CAPABILITIES] = table->arch_capabilities;
    cpu_feature_put(cpu_model_nested_feature(), &features, cpuid_nesting(table) != NESTING_NONE);
    return features;
}

static char *cpuid_vendor(const struct cpuid_table *table, char vendor[CPU_VENDOR_SIZE])
{
    struct kvm_cpuid_entry2 e = cpuid_get(table, LEAF_VENDOR, 0);
    const uint32_t text[] = {e.ebx, e.edx, e.ecx, 0};
    return memcpy(vendor, text, CPU_VENDOR_SIZE);
}

static bool cpuid_is_amd(const struct cpuid_table *table)
{
    char vendor[CPU_VENDOR_SIZE];
    cpuid_vendor(table, vendor);
    return strcmp(vendor, "AuthenticAMD") == 0 || strcmp(vendor, "HygonGenuine") == 0;
}

// The width of physical addresses. Without the leaf, it is 36 (SDM vol. 3, 4.1.4).
static uint32_t cpuid_address_bits(const struct cpuid_table *table)
{
    uint32_t bits = cpuid_get(table, LEAF_AMD_SIZES, 0).eax & 0xff;
    return bits ? bits : 36;
}

uint32_t cpuid_mappable_bits(const struct cpuid_table *table)
{
    uint32_t bits = cpuid_get(table, LEAF_AMD_SIZES, 0).eax >> 16 & 0xff;
    return bits ? bits : cpuid_address_bits(table);
}

// ---- the host ----

// KVM leaves the processor's name empty, and older kernels also the sizes of its caches.
static void cpuid_complete(struct cpuid_table *table)
{
    for (uint32_t i = 0; i < table->count; i++) {
        struct kvm_cpuid_entry2 *e = &table->entries[i];
        if (e->function >= LEAF_BRAND && e->function <= LEAF_AMD_L2_L3 && !e->eax && !e->ecx)
            __cpuid(e->function, e->eax, e->ebx, e->ecx, e->edx);
    }
}

int cpuid_get_supported(int kvm_fd, struct cpuid_table *table, struct error *err)
{
    auto_free struct kvm_cpuid2 *raw = calloc(1, sizeof(*raw) + sizeof(table->entries));
    if (!raw)
        return error_set_errno(err, ENOMEM, "cannot get the supported CPUID from KVM");
    raw->nent = CPUID_ENTRIES_LIMIT;
    if (ioctl(kvm_fd, KVM_GET_SUPPORTED_CPUID, raw) < 0)
        return error_set_errno(err, errno, "cannot get the supported CPUID from KVM");
    table->count = raw->nent;
    memcpy(table->entries, raw->entries, raw->nent * sizeof(raw->entries[0]));
    cpuid_complete(table);
    // An inner guest that KVM can't save would crash its machine after a migration.
    if (cpuid_nesting(table) && ioctl(kvm_fd, KVM_CHECK_EXTENSION, KVM_CAP_NESTED_STATE) <= 0) {
        cpuid_entry(table, LEAF_FEATURES, 0)->ecx &= ~(uint32_t)FEATURE_VMX;
        cpuid_entry(table, LEAF_AMD_FEATURES, 0)->ecx &= ~(uint32_t)FEATURE_SVM;
    }
    table->tsc_khz = 0;
    table->knows_arch_capabilities =
        msr_read(kvm_fd, MSR_IA32_ARCH_CAPABILITIES, &table->arch_capabilities) == 0;
    return 0;
}

int cpuid_set(int vcpu_fd, const struct cpuid_table *table)
{
    size_t size = table->count * sizeof(table->entries[0]);
    auto_free struct kvm_cpuid2 *raw = calloc(1, sizeof(*raw) + size);
    if (!raw)
        return -ENOMEM;
    raw->nent = table->count;
    memcpy(raw->entries, table->entries, size);
    return ioctl(vcpu_fd, KVM_SET_CPUID2, raw) < 0 ? -errno : 0;
}

void cpuid_remove_hypercalls(struct cpuid_table *supported)
{
    uint32_t i = cpuid_find(supported, LEAF_KVM_FEATURES, 0);
    if (i < supported->count) // spinlocks, TLB flush, IPIs, yield
        supported->entries[i].eax &= ~(BIT(7) | BIT(9) | BIT(11) | BIT(13));
}

struct cpu_feature_set cpuid_offered_features(const struct cpuid_table *supported,
                                              bool tsc_deadline)
{
    struct cpu_feature_set features = cpuid_features(supported);
    // KVM emulates x2APIC and the deadline timer. OSXSAVE follows CR4. Bit 31 is "hypervisor".
    features.words[CPU_1_ECX] |= BIT(21) | (tsc_deadline ? BIT(24) : 0) | BIT(27) | BIT(31);
    features.words[CPU_1_EDX] |= BIT(28); // more than one CPU in the package
    return features;
}

void cpuid_best_model(const struct cpuid_table *supported, bool tsc_deadline,
                      struct cpu_model *model)
{
    struct cpu_feature_set features = cpuid_offered_features(supported, tsc_deadline);
    *model = (struct cpu_model){.signature = cpuid_get(supported, LEAF_FEATURES, 0).eax,
                                .address_bits = cpuid_mappable_bits(supported)};
    cpuid_vendor(supported, model->vendor);
    cpu_model_set_features(model, &features);
}

// ---- a machine's table ----

static unsigned cpuid_bits_for(uint64_t count)
{
    return count > 1 ? 64 - (unsigned)__builtin_clzll(count - 1) : 0;
}

void cpuid_widen_model(const struct cpuid_table *supported, uint64_t ram_end,
                       struct cpu_model *model)
{
    // Firmware puts 64-bit BARs above RAM, and Linux's mitigation of L1TF needs the upper half,
    // too.
    uint32_t bits = MIN(cpuid_bits_for(ram_end) + 1, cpuid_mappable_bits(supported));
    if (model->level <= CPU_V4 && !model->address_bits && bits > cpu_model_address_bits(model))
        model->address_bits = bits;
}

int cpuid_check_ram(const struct cpuid_table *table, uint64_t ram_end, struct error *err)
{
    if (cpuid_bits_for(ram_end) <= cpuid_mappable_bits(table))
        return 0;
    return error_set(err, ERANGE,
                     "this memory size requires %u physical address bits, but the CPU model has "
                     "%u. Use less memory, or increase phys-bits in the CPU model",
                     cpuid_bits_for(ram_end), cpuid_mappable_bits(table));
}

// A guest that boots takes any frequency of the TSC, so the host's profile names none.
static int cpuid_check_model(const struct cpuid_table *supported,
                             const struct cpu_feature_set *offered, const struct cpu_model *model,
                             struct error *err)
{
    if (cpu_model_check_resolved(model, err))
        return -EINVAL;
    const struct cpu_profile guest = cpu_model_profile(model);
    struct cpu_profile host = {.address_bits = cpuid_mappable_bits(supported),
                               .features = *offered};
    cpuid_vendor(supported, host.vendor);
    if (cpuid_has(&guest.features, CPU_FEATURE_NESTED) && !cpuid_nesting(supported))
        return error_set(err, ENOTSUP,
                         "the host's KVM doesn't allow nested virtualization. To learn how to "
                         "enable it, run `ferry doctor` on that host");
    switch (cpu_profile_compare(&guest, &host)) {
    case CPU_OTHER_VENDOR:
        return error_set(err, ENOTSUP,
                         "the machine's CPU vendor (%s) doesn't match the host's (%s)",
                         guest.vendor, host.vendor);
    case CPU_LACKS_FEATURE:
        return error_set(
            err, ENOTSUP,
            "KVM on this host doesn't support CPU feature '%s', which the machine's CPU model "
            "requires. To find the best supported model, run: ferry cpu-model",
            cpu_profile_missing_feature(&guest, &host)->name);
    case CPU_NARROW_ADDRESSES:
        return error_set(err, ENOTSUP,
                         "this host doesn't support the CPU model's %u-bit physical addresses. Add "
                         ",phys-bits=%u to the model",
                         guest.address_bits, host.address_bits);
    default:
        return 0;
    }
}

static void cpuid_choose_features(const struct cpu_feature_set *offered,
                                  const struct cpu_model *model, struct cpu_feature_set *chosen)
{
    const bool is_nested = cpuid_has(&model->added, CPU_FEATURE_NESTED);
    for (const struct cpu_feature *f = cpu_features; *f->name; f++) {
        if (f->kind == CPU_NESTED && !is_nested)
            continue;
        bool required = cpu_model_requires(model, f), present = cpu_feature_is_in(f, offered);
        bool inherited =
            f->kind == CPU_WEAKNESS || ((model->level == CPU_MODEL_HOST_LEVEL ||
                                         f->kind == CPU_BASIC || f->kind == CPU_NESTED) &&
                                        !cpu_feature_is_in(f, &model->removed));
        cpu_feature_put(f, chosen,
                        required || cpu_feature_is_in(f, &model->added) || (inherited && present));
    }
    // Linux 6.1 hangs at boot if it finds FSRM without ERMS.
    if (!cpuid_has(chosen, "erms"))
        cpu_feature_put(cpu_feature_find("fsrm", strlen("fsrm")), chosen, false);
    if (!cpuid_has(chosen, "xsave"))
        chosen->words[CPU_D_1_EAX] = 0;
    if (!cpuid_has(chosen, "arch_capabilities"))
        chosen->words[CPU_ARCH_CAPABILITIES] = 0;
    chosen->words[CPU_EXT_1_EDX] |=
        chosen->words[CPU_1_EDX] & offered->words[CPU_EXT_1_EDX] & AMD_REPEATED_FEATURES;
}

// Copies the leaves that describe the host's processor, and promise no feature.
static void cpuid_describe_host(struct cpuid_table *t, const struct cpuid_table *supported)
{
    static const uint32_t leaves[] = {LEAF_VENDOR,    LEAF_CACHE_DESCRIPTORS, LEAF_AMD_VENDOR,
                                      LEAF_BRAND,     LEAF_BRAND + 1,         LEAF_BRAND + 2,
                                      LEAF_AMD_L1,    LEAF_AMD_L2_L3,         LEAF_AMD_HUGE_TLB,
                                      LEAF_AMD_TUNING};
    for (size_t i = 0; i < sizeof(leaves) / sizeof(leaves[0]); i++)
        cpuid_copy(t, supported, leaves[i], 0);
    for (uint32_t i = 0; i < CACHES_LIMIT; i++) {
        cpuid_copy(t, supported, LEAF_CACHES, i);
        cpuid_copy(t, supported, LEAF_AMD_CACHES, i);
    }
    cpuid_entry(t, LEAF_FEATURES, 0)->eax = cpuid_get(supported, LEAF_FEATURES, 0).eax;
    cpuid_entry(t, LEAF_AMD_SIZES, 0)->eax = cpuid_get(supported, LEAF_AMD_SIZES, 0).eax;
}

// Describes typical caches, in each of the formats that the vendor has.
static void cpuid_describe_caches(struct cpuid_table *t)
{
    enum { DATA = 1, CODE = 2, UNIFIED = 3, LINE = 64, L1_KIB = 32, L2_KIB = 512, L3_KIB = 16384 };
    enum { WAYS = 8, WAYS_CODE = 6, SELF_INITIALISING = 1 << 8 };
    static const struct {
        uint32_t kind, level, kib;
    } caches[] = {{DATA, 1, L1_KIB}, {CODE, 1, L1_KIB}, {UNIFIED, 2, L2_KIB}, {UNIFIED, 3, L3_KIB}};
    bool amd = cpuid_is_amd(t);
    for (uint32_t i = 0; i < sizeof(caches) / sizeof(caches[0]); i++)
        cpuid_put(t, amd ? LEAF_AMD_CACHES : LEAF_CACHES, i,
                  caches[i].kind | caches[i].level << 5 | SELF_INITIALISING,
                  (WAYS - 1) << 22 | (LINE - 1), caches[i].kib * 1024 / WAYS / LINE - 1, 0);
    uint32_t l1 = L1_KIB << 24 | WAYS << 16 | 1 << 8 | LINE;
    uint32_t shape = WAYS_CODE << 12 | (amd ? 1 << 8 : 0) | LINE;
    cpuid_put(t, LEAF_AMD_L2_L3, 0, 0, 0, L2_KIB << 16 | shape,
              amd ? L3_KIB / 512 << 18 | shape : 0);
    if (amd)
        cpuid_put(t, LEAF_AMD_L1, 0, 0, 0, l1, l1);
    else
        cpuid_put(t, LEAF_CACHE_DESCRIPTORS, 0, 0xff01, 0, 0, 0); // refers to LEAF_CACHES
}

// Describes a processor that has nothing of the host's but the vendor.
static void cpuid_describe_level(struct cpuid_table *t, const struct cpuid_table *supported,
                                 unsigned level)
{
    struct kvm_cpuid_entry2 vendor = cpuid_get(supported, LEAF_VENDOR, 0);
    cpuid_put(t, LEAF_VENDOR, 0, LEAF_XSAVE, vendor.ebx, vendor.ecx, vendor.edx);
    if (cpuid_is_amd(t))
        cpuid_put(t, LEAF_AMD_VENDOR, 0, LEAF_AMD_FEATURES_2, vendor.ebx, vendor.ecx, vendor.edx);
    else
        cpuid_put(t, LEAF_AMD_VENDOR, 0, LEAF_AMD_SIZES, 0, 0, 0);
    uint32_t brand[3][4] = {0};
    snprintf((char *)brand, sizeof(brand), "ferry virtual CPU (x86-64-v%u)", level);
    for (uint32_t i = 0; i < 3; i++)
        cpuid_put(t, LEAF_BRAND + i, 0, brand[i][0], brand[i][1], brand[i][2], brand[i][3]);
    cpuid_entry(t, LEAF_FEATURES, 0)->eax = GENERIC_SIGNATURE;
    cpuid_describe_caches(t);
}

static void cpuid_put_features(struct cpuid_table *t, const struct cpu_feature_set *features)
{
    for (size_t i = 0; i < FEATURE_WORDS; i++) {
        uint32_t leaf = feature_words[i].leaf, subleaf = feature_words[i].subleaf;
        if (!features->words[i])
            continue;
        *cpuid_register_of(cpuid_entry(t, leaf, subleaf), feature_words[i].reg) =
            (uint32_t)features->words[i];
        if (leaf == LEAF_EXTENDED_FEATURES)
            cpuid_entry(t, leaf, 0)->eax = subleaf; // the highest one
    }
    t->arch_capabilities = features->words[CPU_ARCH_CAPABILITIES];
    // "KVMKVMKVM" (Linux, Documentation/virt/kvm/x86/cpuid.rst).
    cpuid_put(t, LEAF_KVM, 0, LEAF_KVM_FEATURES, 0x4b4d564b, 0x564b4d56, 0x4d);
}

static void cpuid_put_properties(struct cpuid_table *t, const struct cpu_model *model,
                                 const struct cpu_feature_set *features)
{
    if (model->signature)
        cpuid_entry(t, LEAF_FEATURES, 0)->eax = model->signature;
    if (cpuid_is_amd(t))
        cpuid_entry(t, LEAF_AMD_FEATURES, 0)->eax = cpuid_get(t, LEAF_FEATURES, 0).eax;
    struct kvm_cpuid_entry2 *sizes = cpuid_entry(t, LEAF_AMD_SIZES, 0);
    if (cpu_model_address_bits(model))
        sizes->eax = cpu_model_address_bits(model);
    sizes->eax = (sizes->eax & 0xff00ff) | (cpuid_has(features, "la57") ? 57 : 48) << 8;
    t->tsc_khz = model->tsc_khz;
}

// Lists the XSAVE components of the features. The processor decides where each one is. KVM itself
// fills in the sizes for the current XCR0.
static void cpuid_put_xsave(struct cpuid_table *t, const struct cpuid_table *supported,
                            const struct cpu_feature_set *features)
{
    if (!cpuid_has(features, "xsave"))
        return;
    uint32_t components = XSTATE_LEGACY, size = XSAVE_LEGACY_SIZE;
    if (cpuid_has(features, "avx"))
        components |= XSTATE_AVX | (cpuid_has(features, "avx512f") ? XSTATE_AVX512 : 0);
    if (cpuid_has(features, "pku"))
        components |= XSTATE_PKRU;
    components &= cpuid_get(supported, LEAF_XSAVE, 0).eax;
    for (uint32_t i = 2; i < 32; i++) {
        if (!(components & BIT(i)))
            continue;
        struct kvm_cpuid_entry2 e = cpuid_get(supported, LEAF_XSAVE, i);
        cpuid_put(t, LEAF_XSAVE, i, e.eax, e.ebx, 0, 0);
        size = MAX(size, e.ebx + e.eax);
    }
    cpuid_put(t, LEAF_XSAVE, 0, components, size, size, 0);
}

static void cpuid_put_nesting(struct cpuid_table *t, const struct cpuid_table *supported)
{
    if (cpuid_nesting(supported) == NESTING_VMX) {
        cpuid_entry(t, LEAF_FEATURES, 0)->ecx |= FEATURE_VMX;
        return;
    }
    const struct kvm_cpuid_entry2 svm = cpuid_get(supported, LEAF_AMD_SVM, 0);
    cpuid_entry(t, LEAF_AMD_FEATURES, 0)->ecx |= FEATURE_SVM;
    cpuid_entry(t, LEAF_AMD_SVM, 0)->eax = svm.eax; // the revision
    cpuid_entry(t, LEAF_AMD_SVM, 0)->ebx = svm.ebx; // the number of ASIDs, which KVM emulates
}

static void cpuid_put_topology(struct cpuid_table *t, unsigned cpus)
{
    enum { THREAD = 1 << 8, CORE = 2 << 8, CLFLUSH_64_BYTES = 8 << 8 };
    unsigned bits = cpuid_bits_for(cpus);
    struct kvm_cpuid_entry2 *e = cpuid_entry(t, LEAF_FEATURES, 0);
    e->ebx = MIN(cpus, 255) << 16 | CLFLUSH_64_BYTES;
    e->edx = cpus == 1 ? e->edx & ~BIT(28) : e->edx | BIT(28);
    cpuid_put(t, LEAF_TOPOLOGY, 0, 0, 1, THREAD, 0);
    cpuid_put(t, LEAF_TOPOLOGY, 1, bits, cpus, CORE | 1, 0);
    for (uint32_t i = 0; i < t->count; i++) {
        e = &t->entries[i];
        unsigned kind = e->eax & 0x1f, level = e->eax >> 5 & 7;
        if (kind == 0 || (e->function != LEAF_CACHES && e->function != LEAF_AMD_CACHES))
            continue;
        // All vCPUs share the last-level cache. Each has its own lower levels.
        unsigned sharing = level >= 3 ? cpus : 1;
        e->eax &= 0x00003fff;
        e->eax |= (sharing - 1) << 14;
        if (e->function == LEAF_CACHES)
            e->eax |= ((1u << bits) - 1) << 26; // number of addressable cores, minus one
    }
    if (cpuid_is_amd(t)) {
        cpuid_entry(t, LEAF_AMD_SIZES, 0)->ecx = bits << 12 | (cpus - 1);
        cpuid_put(t, LEAF_AMD_TOPOLOGY, 0, 0, 0, 0, 0); // node 0; one node for each package
    }
}

// The table starts empty, so that nothing of the host reaches a guest unless this file names it.
int cpuid_build(const struct cpuid_table *supported, const struct cpu_model *model, unsigned cpus,
                bool tsc_deadline, struct cpuid_table *table, struct error *err)
{
    struct cpu_feature_set offered = cpuid_offered_features(supported, tsc_deadline),
                           features = {0};
    int r = cpuid_check_model(supported, &offered, model, err);
    if (r)
        return r;
    cpuid_choose_features(&offered, model, &features);
    table->count = 0;
    memset(table->vmx, 0, sizeof(table->vmx));
    table->knows_arch_capabilities = supported->knows_arch_capabilities;
    if (model->level == CPU_MODEL_HOST_LEVEL)
        cpuid_describe_host(table, supported);
    else
        cpuid_describe_level(table, supported, model->level);
    cpuid_put_features(table, &features);
    cpuid_put_properties(table, model, &features);
    cpuid_put_xsave(table, supported, &features);
    if (cpuid_has(&features, CPU_FEATURE_NESTED))
        cpuid_put_nesting(table, supported);
    cpuid_put_topology(table, cpus);
    return 0;
}

void cpuid_set_apic_id(struct cpuid_table *table, uint32_t apic_id)
{
    for (uint32_t i = 0; i < table->count; i++) {
        struct kvm_cpuid_entry2 *e = &table->entries[i];
        switch (e->function) {
        case LEAF_FEATURES:
            e->ebx = (e->ebx & 0x00ffffff) | apic_id << 24;
            break;
        case LEAF_TOPOLOGY:
            e->edx = apic_id;
            break;
        case LEAF_AMD_TOPOLOGY:
            e->eax = apic_id;
            e->ebx = apic_id & 0xff; // core ID; one thread for each core
            break;
        default:
            break;
        }
    }
}

// ---- a machine from another host ----

// Makes the profiles of a running guest and of this host. A guest from an old snapshot, or one that
// has run for long, can have features without a name. The bits of weaknesses are inverted: a guest
// that doesn't know of a weakness needs a host that is free of it.
static void cpuid_make_profiles(const struct cpuid_table *wanted,
                                const struct cpuid_table *supported, bool tsc_deadline,
                                struct cpu_profile *guest, struct cpu_profile *host)
{
    *guest = (struct cpu_profile){.address_bits = cpuid_address_bits(wanted),
                                  .tsc_khz = wanted->tsc_khz,
                                  .features = cpuid_features(wanted)};
    *host = (struct cpu_profile){.address_bits = cpuid_address_bits(supported),
                                 .tsc_khz = supported->tsc_khz,
                                 .features = cpuid_offered_features(supported, tsc_deadline)};
    cpuid_vendor(wanted, guest->vendor);
    cpuid_vendor(supported, host->vendor);
    for (size_t i = 0; i < CPU_VENDOR_SIZE - 1; i++) { // the table may be hostile
        if (!isalnum((unsigned char)guest->vendor[i]))
            guest->vendor[i] = ' ';
    }
    for (const struct cpu_feature *f = cpu_features; *f->name; f++) {
        if (f->kind == CPU_HINT)
            cpu_feature_put(f, &guest->features, false);
        if (f->kind == CPU_WEAKNESS) {
            cpu_feature_put(f, &guest->features, !cpu_feature_is_in(f, &guest->features));
            cpu_feature_put(f, &host->features, !cpu_feature_is_in(f, &host->features));
        }
    }
    if (!wanted->knows_arch_capabilities || !cpuid_has(&guest->features, "arch_capabilities"))
        guest->features.words[CPU_ARCH_CAPABILITIES] = 0;
}

static struct cpu_feature_set cpuid_conflicts(const struct cpu_profile *guest,
                                              const struct cpu_profile *host)
{
    struct cpu_feature_set conflicts;
    for (size_t i = 0; i < CPU_WORDS; i++)
        conflicts.words[i] = guest->features.words[i] & ~host->features.words[i];
    return conflicts;
}

static int cpuid_report_conflict(const struct cpu_feature_set *conflicts, struct error *err)
{
    for (const struct cpu_feature *f = cpu_features; *f->name; f++) {
        if (!cpu_feature_is_in(f, conflicts))
            continue;
        if (f->kind == CPU_WEAKNESS)
            return error_set(
                err, ENOTSUP,
                "this host's CPU is vulnerable to '%s', which the guest doesn't mitigate", f->name);
        if (f->word == CPU_ARCH_CAPABILITIES)
            return error_set(
                err, ENOTSUP,
                "the guest relies on mitigation '%s', which isn't available on this host", f->name);
        return error_set(err, ENOTSUP,
                         "the machine uses CPU feature '%s', which this host doesn't support",
                         f->name);
    }
    for (size_t i = 0; i < FEATURE_WORDS; i++)
        if (conflicts->words[i])
            return error_set(err, ENOTSUP,
                             "the machine uses a CPU feature that isn't available on this host "
                             "(bit %d of CPUID 0x%x.%u e%cx)",
                             __builtin_ctzll(conflicts->words[i]), feature_words[i].leaf,
                             feature_words[i].subleaf, 'a' + feature_words[i].reg);
    if (conflicts->words[CPU_ARCH_CAPABILITIES])
        return error_set(
            err, ENOTSUP,
            "the machine uses ARCH_CAPABILITIES bit %d, which this host doesn't support",
            __builtin_ctzll(conflicts->words[CPU_ARCH_CAPABILITIES]));
    return 0;
}

static int cpuid_check_xsave(const struct cpuid_table *wanted, const struct cpuid_table *supported,
                             struct error *err)
{
    uint32_t components = cpuid_get(wanted, LEAF_XSAVE, 0).eax;
    uint32_t present = cpuid_get(supported, LEAF_XSAVE, 0).eax;
    for (uint32_t i = 2; i < 32; i++) {
        if (!(components & BIT(i)))
            continue;
        struct kvm_cpuid_entry2 a = cpuid_get(wanted, LEAF_XSAVE, i),
                                b = cpuid_get(supported, LEAF_XSAVE, i);
        if (!(present & BIT(i)) || a.eax != b.eax || a.ebx != b.ebx)
            return error_set(err, ENOTSUP,
                             "the machine uses XSAVE component %u, which this host %s", i,
                             present & BIT(i) ? "saves at a different offset" : "doesn't support");
    }
    return 0;
}

int cpuid_check(const struct cpuid_table *wanted, const struct cpuid_table *supported,
                bool tsc_deadline, struct error *err)
{
    struct cpu_profile guest, host;
    cpuid_make_profiles(wanted, supported, tsc_deadline, &guest, &host);
    const struct cpu_feature_set conflicts = cpuid_conflicts(&guest, &host);
    switch (cpu_profile_compare(&guest, &host)) {
    case CPU_OTHER_VENDOR:
        return error_set(err, ENOTSUP, "CPU vendor mismatch (machine: %s, host: %s)", guest.vendor,
                         host.vendor);
    case CPU_LACKS_FEATURE:
        return cpuid_report_conflict(&conflicts, err);
    case CPU_NARROW_ADDRESSES:
        return error_set(
            err, ENOTSUP,
            "the machine uses %u physical address bits, but this host only supports %u",
            guest.address_bits, host.address_bits);
    case CPU_OTHER_FREQUENCY:
        return error_set(err, ENOTSUP,
                         "TSC frequency mismatch (guest: %u kHz, host: %u kHz). This CPU can't "
                         "scale the TSC, so it must be scaled on the other host",
                         guest.tsc_khz, host.tsc_khz);
    default:
        return cpuid_check_xsave(wanted, supported, err);
    }
}

bool cpuid_reduce_model(const struct cpuid_table *wanted, const struct cpuid_table *supported,
                        bool tsc_deadline, struct cpu_model *model)
{
    struct cpu_profile guest, host;
    cpuid_make_profiles(wanted, supported, tsc_deadline, &guest, &host);
    const struct cpu_feature_set conflicts = cpuid_conflicts(&guest, &host);
    for (const struct cpu_feature *f = cpu_features; *f->name; f++) {
        if (!cpu_feature_is_in(f, &conflicts))
            continue;
        cpu_feature_put(f, &model->added, f->kind == CPU_WEAKNESS);
        cpu_feature_put(f, &model->removed, f->kind != CPU_WEAKNESS);
    }
    if (guest.address_bits > host.address_bits)
        model->address_bits = cpuid_mappable_bits(supported);
    if (guest.tsc_khz && host.tsc_khz && !tsc_frequencies_match(guest.tsc_khz, host.tsc_khz))
        model->tsc_khz = host.tsc_khz;
    return cpu_profile_compare(&guest, &host) != CPU_OTHER_VENDOR;
}
