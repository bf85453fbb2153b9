#include "vmm/cpu/features/cpu_features.h"

#include <string.h>

const struct cpu_feature cpu_features[] = {
    {"fpu", CPU_1_EDX, 0, CPU_BASIC},
    {"vme", CPU_1_EDX, 1, CPU_BASIC},
    {"de", CPU_1_EDX, 2, CPU_BASIC},
    {"pse", CPU_1_EDX, 3, CPU_BASIC},
    {"tsc", CPU_1_EDX, 4, CPU_BASIC},
    {"msr", CPU_1_EDX, 5, CPU_BASIC},
    {"pae", CPU_1_EDX, 6, CPU_BASIC},
    {"mce", CPU_1_EDX, 7, CPU_BASIC},
    {"cx8", CPU_1_EDX, 8, CPU_BASIC},
    {"apic", CPU_1_EDX, 9, CPU_BASIC},
    {"sep", CPU_1_EDX, 11, CPU_BASIC},
    {"mtrr", CPU_1_EDX, 12, CPU_BASIC},
    {"pge", CPU_1_EDX, 13, CPU_BASIC},
    {"mca", CPU_1_EDX, 14, CPU_BASIC},
    {"cmov", CPU_1_EDX, 15, CPU_BASIC},
    {"pat", CPU_1_EDX, 16, CPU_BASIC},
    {"pse36", CPU_1_EDX, 17, CPU_BASIC},
    {"clflush", CPU_1_EDX, 19, CPU_BASIC},
    {"mmx", CPU_1_EDX, 23, CPU_BASIC},
    {"fxsr", CPU_1_EDX, 24, CPU_BASIC},
    {"sse", CPU_1_EDX, 25, CPU_BASIC},
    {"sse2", CPU_1_EDX, 26, CPU_BASIC},
    {"ss", CPU_1_EDX, 27, CPU_EXTRA},
    {"ht", CPU_1_EDX, 28, CPU_BASIC},

    {"pni", CPU_1_ECX, 0, CPU_V2},
    {"pclmulqdq", CPU_1_ECX, 1, CPU_EXTRA},
    {"ssse3", CPU_1_ECX, 9, CPU_V2},
    {"fma", CPU_1_ECX, 12, CPU_V3},
    {"cx16", CPU_1_ECX, 13, CPU_V2},
    {"pcid", CPU_1_ECX, 17, CPU_EXTRA},
    {"sse4_1", CPU_1_ECX, 19, CPU_V2},
    {"sse4_2", CPU_1_ECX, 20, CPU_V2},
    {"x2apic", CPU_1_ECX, 21, CPU_BASIC},
    {"movbe", CPU_1_ECX, 22, CPU_V3},
    {"popcnt", CPU_1_ECX, 23, CPU_V2},
    {"tsc_deadline_timer", CPU_1_ECX, 24, CPU_BASIC},
    {"aes", CPU_1_ECX, 25, CPU_EXTRA},
    {"xsave", CPU_1_ECX, 26, CPU_V3},
    {"avx", CPU_1_ECX, 28, CPU_V3},
    {"f16c", CPU_1_ECX, 29, CPU_V3},
    {"rdrand", CPU_1_ECX, 30, CPU_EXTRA},
    {"hypervisor", CPU_1_ECX, 31, CPU_BASIC},

    {"arat", CPU_6_EAX, 2, CPU_BASIC},

    {"fsgsbase", CPU_7_EBX, 0, CPU_EXTRA},
    {"tsc_adjust", CPU_7_EBX, 1, CPU_EXTRA},
    {"bmi1", CPU_7_EBX, 3, CPU_V3},
    {"hle", CPU_7_EBX, 4, CPU_UNSTABLE},
    {"avx2", CPU_7_EBX, 5, CPU_V3},
    {"fdp_excptn_only", CPU_7_EBX, 6, CPU_HINT},
    {"smep", CPU_7_EBX, 7, CPU_EXTRA},
    {"bmi2", CPU_7_EBX, 8, CPU_V3},
    {"erms", CPU_7_EBX, 9, CPU_EXTRA},
    {"invpcid", CPU_7_EBX, 10, CPU_EXTRA},
    {"rtm", CPU_7_EBX, 11, CPU_UNSTABLE},
    {"zero_fcs_fds", CPU_7_EBX, 13, CPU_HINT},
    {"avx512f", CPU_7_EBX, 16, CPU_V4},
    {"avx512dq", CPU_7_EBX, 17, CPU_V4},
    {"rdseed", CPU_7_EBX, 18, CPU_EXTRA},
    {"adx", CPU_7_EBX, 19, CPU_EXTRA},
    {"smap", CPU_7_EBX, 20, CPU_EXTRA},
    {"avx512ifma", CPU_7_EBX, 21, CPU_EXTRA},
    {"clflushopt", CPU_7_EBX, 23, CPU_EXTRA},
    {"clwb", CPU_7_EBX, 24, CPU_EXTRA},
    {"avx512cd", CPU_7_EBX, 28, CPU_V4},
    {"sha_ni", CPU_7_EBX, 29, CPU_EXTRA},
    {"avx512bw", CPU_7_EBX, 30, CPU_V4},
    {"avx512vl", CPU_7_EBX, 31, CPU_V4},

    {"avx512vbmi", CPU_7_ECX, 1, CPU_EXTRA},
    {"umip", CPU_7_ECX, 2, CPU_EXTRA},
    {"pku", CPU_7_ECX, 3, CPU_EXTRA},
    {"avx512_vbmi2", CPU_7_ECX, 6, CPU_EXTRA},
    {"gfni", CPU_7_ECX, 8, CPU_EXTRA},
    {"vaes", CPU_7_ECX, 9, CPU_EXTRA},
    {"vpclmulqdq", CPU_7_ECX, 10, CPU_EXTRA},
    {"avx512_vnni", CPU_7_ECX, 11, CPU_EXTRA},
    {"avx512_bitalg", CPU_7_ECX, 12, CPU_EXTRA},
    {"avx512_vpopcntdq", CPU_7_ECX, 14, CPU_EXTRA},
    {"la57", CPU_7_ECX, 16, CPU_EXTRA},
    {"rdpid", CPU_7_ECX, 22, CPU_EXTRA},
    {"bus_lock_detect", CPU_7_ECX, 24, CPU_UNSTABLE},
    {"cldemote", CPU_7_ECX, 25, CPU_EXTRA},
    {"movdiri", CPU_7_ECX, 27, CPU_EXTRA},
    {"movdir64b", CPU_7_ECX, 28, CPU_EXTRA},

    {"fsrm", CPU_7_EDX, 4, CPU_EXTRA},
    {"avx512_vp2intersect", CPU_7_EDX, 8, CPU_EXTRA},
    {"md_clear", CPU_7_EDX, 10, CPU_EXTRA},
    {"serialize", CPU_7_EDX, 14, CPU_EXTRA},
    {"tsxldtrk", CPU_7_EDX, 16, CPU_UNSTABLE},
    {"avx512_fp16", CPU_7_EDX, 23, CPU_EXTRA},
    {"spec_ctrl", CPU_7_EDX, 26, CPU_EXTRA},
    {"stibp", CPU_7_EDX, 27, CPU_EXTRA},
    {"flush_l1d", CPU_7_EDX, 28, CPU_EXTRA},
    {"arch_capabilities", CPU_7_EDX, 29, CPU_EXTRA},
    {"ssbd", CPU_7_EDX, 31, CPU_EXTRA},

    {"sha512", CPU_7_1_EAX, 0, CPU_EXTRA},
    {"sm3", CPU_7_1_EAX, 1, CPU_EXTRA},
    {"sm4", CPU_7_1_EAX, 2, CPU_EXTRA},
    {"avx_vnni", CPU_7_1_EAX, 4, CPU_EXTRA},
    {"avx512_bf16", CPU_7_1_EAX, 5, CPU_EXTRA},
    {"cmpccxadd", CPU_7_1_EAX, 7, CPU_EXTRA},
    {"fzrm", CPU_7_1_EAX, 10, CPU_EXTRA},
    {"fsrs", CPU_7_1_EAX, 11, CPU_EXTRA},
    {"fsrc", CPU_7_1_EAX, 12, CPU_EXTRA},
    {"wrmsrns", CPU_7_1_EAX, 19, CPU_EXTRA},
    {"avx_ifma", CPU_7_1_EAX, 23, CPU_EXTRA},
    {"lam", CPU_7_1_EAX, 26, CPU_EXTRA},

    {"avx_vnni_int8", CPU_7_1_EDX, 4, CPU_EXTRA},
    {"avx_ne_convert", CPU_7_1_EDX, 5, CPU_EXTRA},
    {"avx_vnni_int16", CPU_7_1_EDX, 10, CPU_EXTRA},
    {"prefetchiti", CPU_7_1_EDX, 14, CPU_EXTRA},

    {"intel_psfd", CPU_7_2_EDX, 0, CPU_EXTRA},
    {"ipred_ctrl", CPU_7_2_EDX, 1, CPU_EXTRA},
    {"rrsba_ctrl", CPU_7_2_EDX, 2, CPU_EXTRA},
    {"ddpd_u", CPU_7_2_EDX, 3, CPU_EXTRA},
    {"bhi_ctrl", CPU_7_2_EDX, 4, CPU_EXTRA},
    {"mcdt_no", CPU_7_2_EDX, 5, CPU_EXTRA},

    {"xsaveopt", CPU_D_1_EAX, 0, CPU_EXTRA},
    {"xsavec", CPU_D_1_EAX, 1, CPU_EXTRA},
    {"xgetbv1", CPU_D_1_EAX, 2, CPU_EXTRA},
    {"xsaves", CPU_D_1_EAX, 3, CPU_EXTRA},

    {"kvmclock", CPU_KVM_EAX, 0, CPU_BASIC},
    {"kvm_nop_io_delay", CPU_KVM_EAX, 1, CPU_BASIC},
    {"kvmclock2", CPU_KVM_EAX, 3, CPU_BASIC},
    {"kvm_steal_time", CPU_KVM_EAX, 5, CPU_BASIC},
    {"kvm_pv_eoi", CPU_KVM_EAX, 6, CPU_BASIC},
    {"kvm_pv_unhalt", CPU_KVM_EAX, 7, CPU_BASIC},
    {"kvm_pv_tlb_flush", CPU_KVM_EAX, 9, CPU_BASIC},
    {"kvm_pv_ipi", CPU_KVM_EAX, 11, CPU_BASIC},
    {"kvm_pv_sched_yield", CPU_KVM_EAX, 13, CPU_BASIC},
    {"kvmclock_stable", CPU_KVM_EAX, 24, CPU_BASIC},

    {"syscall", CPU_EXT_1_EDX, 11, CPU_BASIC},
    {"nx", CPU_EXT_1_EDX, 20, CPU_BASIC},
    {"mmxext", CPU_EXT_1_EDX, 22, CPU_EXTRA},
    {"fxsr_opt", CPU_EXT_1_EDX, 25, CPU_EXTRA},
    {"pdpe1gb", CPU_EXT_1_EDX, 26, CPU_EXTRA},
    {"rdtscp", CPU_EXT_1_EDX, 27, CPU_EXTRA},
    {"lm", CPU_EXT_1_EDX, 29, CPU_BASIC},
    {"3dnowext", CPU_EXT_1_EDX, 30, CPU_EXTRA},
    {"3dnow", CPU_EXT_1_EDX, 31, CPU_EXTRA},

    {"lahf_lm", CPU_EXT_1_ECX, 0, CPU_V2},
    {"cmp_legacy", CPU_EXT_1_ECX, 1, CPU_EXTRA},
    {"cr8_legacy", CPU_EXT_1_ECX, 4, CPU_EXTRA},
    {"abm", CPU_EXT_1_ECX, 5, CPU_V3},
    {"sse4a", CPU_EXT_1_ECX, 6, CPU_EXTRA},
    {"misalignsse", CPU_EXT_1_ECX, 7, CPU_EXTRA},
    {"3dnowprefetch", CPU_EXT_1_ECX, 8, CPU_EXTRA},
    {"osvw", CPU_EXT_1_ECX, 9, CPU_EXTRA},
    {"xop", CPU_EXT_1_ECX, 11, CPU_EXTRA},
    {"fma4", CPU_EXT_1_ECX, 16, CPU_EXTRA},
    {"tbm", CPU_EXT_1_ECX, 21, CPU_EXTRA},
    {"topoext", CPU_EXT_1_ECX, 22, CPU_EXTRA},

    {"invtsc", CPU_EXT_7_EDX, 8, CPU_EXTRA},

    {"clzero", CPU_EXT_8_EBX, 0, CPU_EXTRA},
    {"xsaveerptr", CPU_EXT_8_EBX, 2, CPU_EXTRA},
    {"wbnoinvd", CPU_EXT_8_EBX, 9, CPU_EXTRA},
    {"amd_ibpb", CPU_EXT_8_EBX, 12, CPU_EXTRA},
    {"amd_ibrs", CPU_EXT_8_EBX, 14, CPU_EXTRA},
    {"amd_stibp", CPU_EXT_8_EBX, 15, CPU_EXTRA},
    {"amd_stibp_always_on", CPU_EXT_8_EBX, 17, CPU_EXTRA},
    {"amd_ibrs_same_mode", CPU_EXT_8_EBX, 19, CPU_EXTRA},
    {"efer_lmsle_mbz", CPU_EXT_8_EBX, 20, CPU_HINT},
    {"amd_ssbd", CPU_EXT_8_EBX, 24, CPU_EXTRA},
    {"virt_ssbd", CPU_EXT_8_EBX, 25, CPU_EXTRA},
    {"amd_ssb_no", CPU_EXT_8_EBX, 26, CPU_EXTRA},
    {"amd_psfd", CPU_EXT_8_EBX, 28, CPU_EXTRA},
    {"btc_no", CPU_EXT_8_EBX, 29, CPU_EXTRA},
    {"amd_ibpb_ret", CPU_EXT_8_EBX, 30, CPU_EXTRA},

    {"no_nested_data_bp", CPU_EXT_21_EAX, 0, CPU_EXTRA},
    {"wrmsr_xx_base_ns", CPU_EXT_21_EAX, 1, CPU_HINT},
    {"lfence_rdtsc", CPU_EXT_21_EAX, 2, CPU_EXTRA},
    {"verw_clear", CPU_EXT_21_EAX, 5, CPU_EXTRA},
    {"null_sel_clr_base", CPU_EXT_21_EAX, 6, CPU_EXTRA},
    {"autoibrs", CPU_EXT_21_EAX, 8, CPU_EXTRA},
    {"no_smm_ctl_msr", CPU_EXT_21_EAX, 9, CPU_HINT},
    {"prefetchi", CPU_EXT_21_EAX, 20, CPU_EXTRA},
    {"sbpb", CPU_EXT_21_EAX, 27, CPU_EXTRA},
    {"ibpb_brtype", CPU_EXT_21_EAX, 28, CPU_EXTRA},
    {"srso_no", CPU_EXT_21_EAX, 29, CPU_EXTRA},
    {"srso_user_kernel_no", CPU_EXT_21_EAX, 30, CPU_EXTRA},

    {"tsa_sq_no", CPU_EXT_21_ECX, 1, CPU_EXTRA},
    {"tsa_l1_no", CPU_EXT_21_ECX, 2, CPU_EXTRA},

    {CPU_FEATURE_NESTED, CPU_SYNTHETIC, 0, CPU_NESTED},
    {"npt", CPU_EXT_A_EDX, 0, CPU_NESTED},
    {"nrip_save", CPU_EXT_A_EDX, 3, CPU_NESTED},
    {"tsc_scale", CPU_EXT_A_EDX, 4, CPU_NESTED},
    {"vmcb_clean", CPU_EXT_A_EDX, 5, CPU_NESTED},
    {"flushbyasid", CPU_EXT_A_EDX, 6, CPU_NESTED},
    {"pausefilter", CPU_EXT_A_EDX, 10, CPU_NESTED},
    {"pfthreshold", CPU_EXT_A_EDX, 12, CPU_NESTED},
    {"v_vmsave_vmload", CPU_EXT_A_EDX, 15, CPU_NESTED},
    {"vgif", CPU_EXT_A_EDX, 16, CPU_NESTED},
    {"svme_addr_chk", CPU_EXT_A_EDX, 28, CPU_NESTED},

    {"rdcl_no", CPU_ARCH_CAPABILITIES, 0, CPU_EXTRA},
    {"ibrs_all", CPU_ARCH_CAPABILITIES, 1, CPU_EXTRA},
    {"rsba", CPU_ARCH_CAPABILITIES, 2, CPU_WEAKNESS},
    {"skip_l1dfl_vmentry", CPU_ARCH_CAPABILITIES, 3, CPU_HINT},
    {"ssb_no", CPU_ARCH_CAPABILITIES, 4, CPU_EXTRA},
    {"mds_no", CPU_ARCH_CAPABILITIES, 5, CPU_EXTRA},
    {"pschange_mc_no", CPU_ARCH_CAPABILITIES, 6, CPU_EXTRA},
    {"tsx_ctrl", CPU_ARCH_CAPABILITIES, 7, CPU_EXTRA},
    {"taa_no", CPU_ARCH_CAPABILITIES, 8, CPU_EXTRA},
    {"sbdr_ssdp_no", CPU_ARCH_CAPABILITIES, 13, CPU_EXTRA},
    {"fbsdp_no", CPU_ARCH_CAPABILITIES, 14, CPU_EXTRA},
    {"psdp_no", CPU_ARCH_CAPABILITIES, 15, CPU_EXTRA},
    {"fb_clear", CPU_ARCH_CAPABILITIES, 17, CPU_EXTRA},
    {"rrsba", CPU_ARCH_CAPABILITIES, 19, CPU_WEAKNESS},
    {"bhi_no", CPU_ARCH_CAPABILITIES, 20, CPU_EXTRA},
    {"pbrsb_no", CPU_ARCH_CAPABILITIES, 24, CPU_EXTRA},
    {"gds_no", CPU_ARCH_CAPABILITIES, 26, CPU_EXTRA},
    {"rfds_no", CPU_ARCH_CAPABILITIES, 27, CPU_EXTRA},
    {"rfds_clear", CPU_ARCH_CAPABILITIES, 28, CPU_EXTRA},
    {"its_no", CPU_ARCH_CAPABILITIES, 62, CPU_EXTRA},

    {.name = ""},
};

static bool cpu_feature_name_is(const char *known, const char *name, size_t length)
{
    return strncmp(known, name, length) == 0 && !known[length];
}

const struct cpu_feature *cpu_feature_find(const char *name, size_t length)
{
    // Linux has unusual names for these two features.
    const char *alias = cpu_feature_name_is("sse3", name, length)    ? "pni"
                        : cpu_feature_name_is("lzcnt", name, length) ? "abm"
                                                                     : NULL;
    if (cpu_feature_name_is("vmx", name, length) || cpu_feature_name_is("svm", name, length))
        alias = CPU_FEATURE_NESTED;
    for (const struct cpu_feature *f = cpu_features; *f->name; f++)
        if (alias ? strcmp(f->name, alias) == 0 : cpu_feature_name_is(f->name, name, length))
            return f;
    return NULL;
}

bool cpu_feature_is_in(const struct cpu_feature *feature, const struct cpu_feature_set *set)
{
    return set->words[feature->word] >> feature->bit & 1;
}

void cpu_feature_put(const struct cpu_feature *feature, struct cpu_feature_set *set, bool on)
{
    set->words[feature->word] &= ~(UINT64_C(1) << feature->bit);
    set->words[feature->word] |= (uint64_t)on << feature->bit;
}
