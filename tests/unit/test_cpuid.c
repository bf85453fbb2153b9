// Tests CPU models and the CPUID table with simulated hosts.
#include <check.h>
#include <stdlib.h>
#include <string.h>

#include "tests/unit/run_suite.h"
#include "vmm/cpu/cpu_host.h"
#include "vmm/cpu/cpuid.h"

static void add(struct cpuid_table *t, uint32_t leaf, uint32_t subleaf, uint32_t flags,
                uint32_t eax, uint32_t ebx, uint32_t ecx, uint32_t edx)
{
    t->entries[t->count++] = (struct kvm_cpuid_entry2){.function = leaf,
                                                       .index = subleaf,
                                                       .flags = flags,
                                                       .eax = eax,
                                                       .ebx = ebx,
                                                       .ecx = ecx,
                                                       .edx = edx};
}

// A host that reports all features, including those that a machine must never have.
static struct cpuid_table *eager_host(void)
{
    struct cpuid_table *t = calloc(1, sizeof(*t));
    const uint32_t indexed = KVM_CPUID_FLAG_SIGNIFCANT_INDEX, all = UINT32_MAX;
    add(t, 0, 0, 0, 0x1f, 0x68747541, 0x444d4163, 0x69746e65); // AuthenticAMD
    add(t, 1, 0, 0, 0x00a20f10, 0x05040800, all, all);
    add(t, 4, 0, indexed, 0x7c03c121, 0, 0, 0); // level 1 data cache, sharing of another host
    add(t, 4, 1, indexed, 0x7c03c163, 0, 0, 0); // level 3
    add(t, 4, 2, indexed, 0, 0, 0, 0);
    add(t, 7, 0, indexed, 1, all, all, all);
    add(t, 7, 1, indexed, all, 0, 0, 0);
    add(t, 0xa, 0, 0, all, all, all, all);
    add(t, 0xb, 0, indexed, 1, 2, 0x100, 77);
    add(t, 0xd, 0, indexed, 0x602e7, 2696, 11008, 0);
    add(t, 0xd, 1, indexed, 0xf, 0, 0x1800, 0);
    add(t, 0xd, 2, indexed, 256, 576, 0, 0);
    add(t, 0xd, 5, indexed, 64, 832, 0, 0);
    add(t, 0xd, 6, indexed, 512, 896, 0, 0);
    add(t, 0xd, 7, indexed, 1024, 1408, 0, 0);
    add(t, 0xd, 9, indexed, 8, 2432, 0, 0);
    add(t, 0xd, 18, indexed, 8192, 2816, 0, 0); // AMX
    add(t, 0x1d, 0, indexed, all, all, all, all);
    add(t, 0x40000000, 0, 0, 0x40000001, 0, 0, 0);
    add(t, 0x40000001, 0, 0, all, 0, 0, all);
    add(t, 0x80000001, 0, 0, 0x00a20f10, 0, all, all);
    add(t, 0x80000007, 0, 0, 0, 0, 0, all);
    add(t, 0x80000008, 0, 0, 0x3030, all, 0x0000703f, 0);
    add(t, 0x8000000a, 0, 0, 1, 0x8000, 0, all);
    add(t, 0x8000001d, 0, indexed, 0x7c03c121, 0, 0, 0);
    add(t, 0x8000001e, 0, 0, 9, 0x109, 0x300, 0);
    return t;
}

static const struct kvm_cpuid_entry2 *leaf(const struct cpuid_table *t, uint32_t function,
                                           uint32_t index)
{
    for (uint32_t i = 0; i < t->count; i++)
        if (t->entries[i].function == function &&
            (t->entries[i].index == index ||
             !(t->entries[i].flags & KVM_CPUID_FLAG_SIGNIFCANT_INDEX)))
            return &t->entries[i];
    return NULL;
}

static int build(const struct cpuid_table *host, const char *text, unsigned cpus,
                 struct cpuid_table *out, struct error *err)
{
    struct cpu_model model;
    int rc = cpu_model_parse(text, &model, err);
    return rc < 0 ? rc : cpuid_build(host, &model, cpus, true, out, err);
}

START_TEST(model_text)
{
    static const struct {
        const char *text;
        int rc;
        const char *names; // in the message
    } cases[] = {
        {"host", 0, NULL},
        {"x86-64-v3,-avx2,+aes", 0, NULL},
        {"", -EINVAL, "''"},
        {"x86-64-v5", -EINVAL, "x86-64-v5"},
        {"host,avx", -EINVAL, "avx"},
        {"host,+", -EINVAL, "''"},
        {"host,+sgx", -EINVAL, "sgx"},
        {"x86-64-v2,+sse3,vendor=GenuineIntel,signature=0x306c3,phys-bits=39,tsc-khz=2400000", 0,
         NULL},
        {"host,phys-bits=53", -EINVAL, "36 to 52"},
        {"host,tsc-khz=", -EINVAL, "tsc-khz"},
        {"host,vendor=intel", -EINVAL, "GenuineIntel"},
        {"host,+avx,,", -EINVAL, "expected +FEATURE"},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct cpu_model model;
        struct error err = {0};
        ck_assert_msg(cpu_model_parse(cases[i].text, &model, &err) == cases[i].rc, "%s",
                      cases[i].text);
        if (cases[i].names)
            ck_assert_msg(strstr(err.message, cases[i].names) != NULL, "%s", err.message);
    }
}
END_TEST

START_TEST(never_features_are_off)
{
    struct cpuid_table *host = eager_host(), *t = calloc(1, sizeof(*t));
    struct error err = {0};
    ck_assert_int_eq(build(host, "host", 2, t, &err), 0);
    ck_assert_uint_eq(leaf(t, 1, 0)->ecx & (1u << 5), 0);                // VMX
    ck_assert_uint_eq(leaf(t, 0x80000001, 0)->ecx & (1u << 2), 0);       // SVM
    ck_assert_uint_eq(leaf(t, 7, 0)->edx & (7u << 22 & ~(1u << 23)), 0); // AMX
    ck_assert_ptr_null(leaf(t, 0xa, 0));
    ck_assert_ptr_null(leaf(t, 0x1d, 0));
    ck_assert_ptr_null(leaf(t, 0x8000000a, 0));
    ck_assert_ptr_null(leaf(t, 0xd, 18));
    ck_assert_uint_eq(leaf(t, 0xd, 0)->eax, 0x2e7);
    ck_assert_uint_eq(leaf(t, 0xd, 0)->ecx, 2440);       // up to PKRU
    ck_assert_uint_eq(leaf(t, 7, 0)->ecx & 1u << 7, 0);  // shadow stacks
    ck_assert_uint_eq(leaf(t, 7, 0)->edx & 1u << 20, 0); // IBT
    ck_assert_uint_eq(leaf(t, 7, 1)->eax & (1u << 17 | 1u << 31),
                      0); // FRED, and a feature without a name
    ck_assert_uint_eq(leaf(t, 0xd, 1)->ecx, 0);
    // Spinlocks, TLB flush, IPIs and yield, but no asynchronous page faults.
    ck_assert_uint_eq(leaf(t, 0x40000001, 0)->eax, 0x01002aeb);
    cpuid_remove_hypercalls(host);
    ck_assert_int_eq(cpuid_check(t, host, true, &err), -ENOTSUP);
    ck_assert_int_eq(build(host, "host", 2, t, &err), 0);
    ck_assert_uint_eq(leaf(t, 0x40000001, 0)->eax,
                      1u << 0 | 1u << 1 | 1u << 3 | 1u << 5 | 1u << 6 | 1u << 24);
    ck_assert_uint_eq(leaf(t, 0x40000000, 0)->ebx, 0x4b4d564b);
    ck_assert_uint_ne(leaf(t, 7, 0)->edx & 1u << 4, 0); // FSRM, which needs ERMS
    ck_assert_int_eq(build(host, "host,-erms", 2, t, &err), 0);
    ck_assert_uint_eq(leaf(t, 7, 0)->edx & 1u << 4, 0);
    free(host);
    free(t);
}
END_TEST

START_TEST(topology_leaves_agree)
{
    static const unsigned counts[] = {1, 2, 3, 8, 64};
    struct cpuid_table *host = eager_host(), *t = calloc(1, sizeof(*t));
    for (size_t i = 0; i < sizeof(counts) / sizeof(counts[0]); i++) {
        unsigned cpus = counts[i], bits = 0;
        struct error err = {0};
        while (1u << bits < cpus)
            bits++;
        ck_assert_int_eq(build(host, "host", cpus, t, &err), 0);
        cpuid_set_apic_id(t, cpus - 1);
        ck_assert_uint_eq(leaf(t, 1, 0)->ebx >> 24, cpus - 1);
        ck_assert_uint_eq(leaf(t, 1, 0)->ebx >> 16 & 0xff, cpus);
        ck_assert_uint_eq(leaf(t, 1, 0)->edx >> 28 & 1, cpus > 1);
        ck_assert_uint_eq(leaf(t, 0xb, 0)->eax, 0);
        ck_assert_uint_eq(leaf(t, 0xb, 1)->eax, bits);
        ck_assert_uint_eq(leaf(t, 0xb, 1)->ebx, cpus);
        ck_assert_uint_eq(leaf(t, 0xb, 1)->edx, cpus - 1);
        ck_assert_uint_eq(leaf(t, 4, 0)->eax >> 14 & 0xfff, 0);        // not shared
        ck_assert_uint_eq(leaf(t, 4, 1)->eax >> 14 & 0xfff, cpus - 1); // by all
        ck_assert_uint_eq(leaf(t, 4, 1)->eax >> 26, (1u << bits) - 1);
        ck_assert_uint_eq(leaf(t, 0x80000008, 0)->ecx & 0xff, cpus - 1);
        ck_assert_uint_eq(leaf(t, 0x80000008, 0)->ecx >> 12 & 0xf, bits);
        ck_assert_uint_eq(leaf(t, 0x8000001e, 0)->eax, cpus - 1);
        ck_assert_uint_eq(leaf(t, 0x8000001e, 0)->ebx, cpus - 1);
    }
    free(host);
    free(t);
}
END_TEST

START_TEST(levels_are_the_same_on_unequal_hosts)
{
    struct cpuid_table *host = eager_host(), *other = eager_host();
    struct cpuid_table *a = calloc(1, sizeof(*a)), *b = calloc(1, sizeof(*b));
    struct error err = {0};
    // The other host is another model, without the features that v3 does not need.
    for (uint32_t i = 0; i < other->count; i++) {
        struct kvm_cpuid_entry2 *e = &other->entries[i];
        if (e->function == 1)
            e->eax = 0x00b40f40;
        if (e->function == 7 && e->index == 0)
            e->ebx &= ~(1u << 16 | 1u << 29); // AVX-512F, SHA
        if (e->function == 0x80000001)
            e->eax = 0x00b40f40;
    }
    ck_assert_int_eq(build(host, "x86-64-v3", 2, a, &err), 0);
    ck_assert_int_eq(build(other, "x86-64-v3", 2, b, &err), 0);
    ck_assert_uint_eq(a->count, b->count);
    ck_assert_int_eq(memcmp(a->entries, b->entries, a->count * sizeof(a->entries[0])), 0);
    ck_assert_uint_eq(leaf(a, 7, 0)->ebx, 1u << 3 | 1u << 5 | 1u << 8); // BMI1 AVX2 BMI2
    ck_assert_uint_eq(leaf(a, 0xd, 0)->eax, 7);
    ck_assert_uint_eq(leaf(a, 0xd, 0)->ecx, 832);
    ck_assert_ptr_null(leaf(a, 0xd, 5));
    ck_assert_int_eq(build(host, "x86-64-v2", 2, a, &err), 0);
    ck_assert_ptr_null(leaf(a, 0xd, 0)); // no XSAVE
    // The host does not support v4, and the message names what is missing.
    ck_assert_int_eq(build(other, "x86-64-v4", 2, b, &err), -ENOTSUP);
    ck_assert_ptr_nonnull(strstr(err.message, "avx512f"));
    free(host);
    free(other);
    free(a);
    free(b);
}
END_TEST

START_TEST(changes)
{
    struct cpuid_table *host = eager_host(), *t = calloc(1, sizeof(*t));
    struct error err = {0};
    ck_assert_int_eq(build(host, "host,-avx,-aes", 1, t, &err), 0);
    ck_assert_uint_eq(leaf(t, 1, 0)->ecx >> 28 & 1, 0);
    ck_assert_uint_eq(leaf(t, 1, 0)->ecx >> 25 & 1, 0);
    ck_assert_uint_eq(leaf(t, 0xd, 0)->eax & 0xe4, 0); // no state for what is off
    ck_assert_int_eq(build(host, "x86-64-v2,+aes", 1, t, &err), 0);
    ck_assert_uint_eq(leaf(t, 1, 0)->ecx >> 25 & 1, 1);
    for (uint32_t i = 0; i < host->count; i++)
        if (host->entries[i].function == 1)
            host->entries[i].ecx &= ~(1u << 25);
    ck_assert_int_eq(build(host, "x86-64-v2,+aes", 1, t, &err), -ENOTSUP);
    ck_assert_ptr_nonnull(strstr(err.message, "aes"));
    free(host);
    free(t);
}
END_TEST

// ---- generations of Intel's processors ----

enum { HASWELL, SKYLAKE, ICE_LAKE, GENERATIONS };

// They differ in what the lab can't emulate, too: MPX, TSX, address widths and immunities.
static struct cpuid_table *intel_host(int generation)
{
    static const struct {
        uint32_t signature, ebx7, ecx7, edx7, components, xsave, bits, immunities;
    } kinds[] = {
        [HASWELL] = {0x306c3, 0x000007ab, 0x4, 0xac000400, 0x7, 0x1, 39, 0x48},
        [SKYLAKE] = {0x50654, 0xd19f4ffb, 0xc, 0xac000400, 0x2ff, 0xf, 46, 0x4c},
        [ICE_LAKE] = {0x606a6, 0xf1bf07ab, 0x415f5e, 0xac000410, 0x2e7, 0xf, 46, 0x16b},
    };
    static const uint32_t layout[][2] = {[2] = {256, 576}, {64, 960},    {64, 1024},     {64, 1088},
                                         {512, 1152},      {1024, 1664}, [9] = {8, 2688}};
    static struct cpuid_table tables[GENERATIONS];
    const uint32_t indexed = KVM_CPUID_FLAG_SIGNIFCANT_INDEX;
    const typeof(kinds[0]) *k = &kinds[generation];
    struct cpuid_table *t = &tables[generation];
    *t = (struct cpuid_table){.knows_arch_capabilities = true, .arch_capabilities = k->immunities};
    add(t, 0, 0, 0, 0xd + 7 * (uint32_t)generation, 0x756e6547, 0x6c65746e, 0x49656e69);
    add(t, 1, 0, 0, k->signature, 0x800, 0x77fa3203, 0x0f8bfbff);
    add(t, 4, 0, indexed, 0x163, 0x03c0003f, (0x2000u << generation) - 1, 6);
    add(t, 6, 0, 0, 0x4, 0, 0, 0);
    add(t, 7, 0, indexed, 0, k->ebx7, k->ecx7, k->edx7);
    add(t, 0xd, 0, indexed, k->components, 0, 0, 0);
    add(t, 0xd, 1, indexed, k->xsave, 0, 0, 0);
    for (uint32_t i = 2; i <= 9; i++)
        if (k->components >> i & 1)
            add(t, 0xd, i, indexed, layout[i][0], layout[i][1], 0, 0);
    add(t, 0x40000001, 0, 0, 0x01007efb, 0, 0, 0);
    add(t, 0x80000001, 0, 0, 0, 0, 0x21, 0x2c100800);
    add(t, 0x80000008, 0, 0, 0x3000 | k->bits, 0, 0, 0);
    return t;
}

#define assert_contains(text, part) ck_assert_msg(strstr(text, part) != NULL, "%s", text)

static void assert_same_everywhere(const char *model)
{
    static struct cpuid_table first, other;
    struct error err = {0};
    ck_assert_msg(build(intel_host(ICE_LAKE), model, 2, &first, &err) == 0, "%s", err.message);
    for (int i = 0; i < GENERATIONS; i++) {
        ck_assert_int_eq(build(intel_host(i), model, 2, &other, &err), 0);
        ck_assert_uint_eq(first.count, other.count);
        ck_assert_mem_eq(first.entries, other.entries, first.count * sizeof(first.entries[0]));
        ck_assert_uint_eq(first.arch_capabilities, other.arch_capabilities);
        ck_assert_msg(cpuid_check(&first, intel_host(i), true, &err) == 0, "%s", err.message);
    }
}

START_TEST(levels_migrate_between_generations)
{
    assert_same_everywhere("x86-64-v2");
    assert_same_everywhere("x86-64-v3");
}
END_TEST

START_TEST(the_common_model_is_safe)
{
    struct cpu_model hosts[GENERATIONS], common;
    char text[CPU_MODEL_TEXT_SIZE];
    for (int i = 0; i < GENERATIONS; i++)
        cpuid_best_model(intel_host((i + _i) % GENERATIONS), true, &hosts[i]);
    hosts[1].tsc_khz = 2400000;
    ck_assert_int_eq(cpu_model_common(hosts, GENERATIONS, &common, NULL), 0);
    ck_assert_str_eq(cpu_model_format(&common, text),
                     "x86-64-v3,vendor=GenuineIntel,signature=0x306c3,phys-bits=39,tsc-khz=2400000,"
                     "+ss,+pclmulqdq,+pcid,+aes,+rdrand,+fsgsbase,+tsc_adjust,+smep,+erms,+invpcid,"
                     "+umip,+md_clear,+spec_ctrl,+stibp,+arch_capabilities,+ssbd,+xsaveopt,+"
                     "pdpe1gb,+rdtscp,+rsba,+pschange_mc_no");
    assert_same_everywhere(text);
    hosts[2].tsc_khz = 2600000;
    ck_assert_int_eq(cpu_model_common(hosts, GENERATIONS, &common, NULL), 0);
    ck_assert_uint_eq(common.tsc_khz, 0);
    strcpy(hosts[2].vendor, "AuthenticAMD");
    ck_assert_int_eq(cpu_model_common(hosts, GENERATIONS, &common, NULL), -ENOTSUP);
}
END_TEST

static const struct {
    int from, to;
    const char *model, *message;
} refusals[] = {
    {ICE_LAKE, HASWELL, "host", "feature 'avx512f'"},
    {SKYLAKE, ICE_LAKE, "host", "feature 'hle'"},
    {HASWELL, SKYLAKE, "host", "vulnerable to 'rsba'"},
    {ICE_LAKE, HASWELL, "x86-64-v3,+arch_capabilities,+mds_no", "mitigation 'mds_no'"},
    {SKYLAKE, HASWELL, "x86-64-v3,phys-bits=46",
     "46 physical address bits, but this host only supports 39"},
};

START_TEST(a_refusal_has_a_model_that_works)
{
    static struct cpuid_table t;
    const struct cpuid_table *from = intel_host(refusals[_i].from),
                             *to = intel_host(refusals[_i].to);
    struct cpu_model model;
    struct error err = {0};
    char text[CPU_MODEL_TEXT_SIZE];
    ck_assert_int_eq(cpu_model_parse(refusals[_i].model, &model, &err), 0);
    ck_assert_int_eq(cpuid_build(from, &model, 1, true, &t, &err), 0);
    ck_assert_int_eq(cpuid_check(&t, to, true, &err), -ENOTSUP);
    assert_contains(err.message, refusals[_i].message);
    ck_assert(cpuid_reduce_model(&t, to, true, &model));
    ck_assert_int_eq(build(from, cpu_model_format(&model, text), 1, &t, &err), 0);
    ck_assert_msg(cpuid_check(&t, to, true, &err) == 0, "%s", err.message);
}
END_TEST

// ferry 0.2.0 passed on features without a name, such as MPX.
START_TEST(older_machines_keep_their_features)
{
    static struct cpuid_table t;
    t = *intel_host(SKYLAKE);
    t.knows_arch_capabilities = false;
    t.arch_capabilities = 0;
    ck_assert_int_eq(cpuid_check(&t, intel_host(SKYLAKE), true, NULL), 0);
}
END_TEST

START_TEST(ram_must_fit_the_addresses)
{
    static struct cpuid_table t;
    const uint64_t ram_end = UINT64_C(600) << 30;
    for (int i = HASWELL; i <= SKYLAKE; i++) {
        struct cpu_model model = {.level = 3};
        cpuid_widen_model(intel_host(i), ram_end, &model);
        ck_assert_int_eq(cpuid_build(intel_host(i), &model, 1, true, &t, NULL), 0);
        ck_assert_int_eq(cpuid_check_ram(&t, ram_end, NULL), i == HASWELL ? -ERANGE : 0);
    }
}
END_TEST

START_TEST(nesting_is_only_enabled_on_request)
{
    struct cpuid_table *host = eager_host(), t;
    struct error err = {0};
    struct cpu_model best;
    char text[CPU_MODEL_TEXT_SIZE];
    host->entries[1].ecx &= ~(1u << 5); // leaves only SVM
    cpuid_best_model(host, true, &best);
    ck_assert(!cpu_model_is_nested(cpu_model_format(&best, text)));
    ck_assert_ptr_null(strstr(text, "npt")); // hosts that run 0.4.0 parse this text
    ck_assert_int_eq(build(host, "host,+npt", 1, &t, &err), 0);
    ck_assert(!cpuid_nesting(&t) && !leaf(&t, 0x8000000a, 0));

    ck_assert_int_eq(build(host, "x86-64-v2,+nested,-vgif", 1, &t, &err), 0);
    ck_assert_int_eq(cpuid_nesting(&t), NESTING_SVM);
    ck_assert_uint_eq(leaf(&t, 0x8000000a, 0)->edx & 0x12001, 1); // NPT, but no AVIC or vGIF
    ck_assert_int_eq(cpu_host_compare(&t, "host,+svm", host, true, &err), 0);
    ck_assert_int_eq(cpu_host_compare(&t, "host", host, true, &err), -EPERM);

    // KVM would use a forged first entry for this leaf, whatever its subleaf.
    ck_assert_int_eq(build(host, "host", 1, &t, &err), 0);
    add(&t, 1, 7, KVM_CPUID_FLAG_SIGNIFCANT_INDEX, 0, 0, 1u << 5, 0);
    ck_assert_int_eq(cpu_host_compare(&t, "host", host, true, &err), -EPERM);
    free(host);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("cpuid");
    TCase *tests = tcase_create("cpuid");
    tcase_add_test(tests, model_text);
    tcase_add_test(tests, never_features_are_off);
    tcase_add_test(tests, topology_leaves_agree);
    tcase_add_test(tests, levels_are_the_same_on_unequal_hosts);
    tcase_add_test(tests, changes);
    tcase_add_test(tests, levels_migrate_between_generations);
    tcase_add_loop_test(tests, the_common_model_is_safe, 0, GENERATIONS);
    tcase_add_loop_test(tests, a_refusal_has_a_model_that_works, 0,
                        sizeof(refusals) / sizeof(refusals[0]));
    tcase_add_test(tests, older_machines_keep_their_features);
    tcase_add_test(tests, ram_must_fit_the_addresses);
    tcase_add_test(tests, nesting_is_only_enabled_on_request);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
