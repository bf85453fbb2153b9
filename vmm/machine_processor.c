#include "vmm/machine_processor.h"

#include <stdlib.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "vmm/config/machine_size.h"
#include "vmm/cpu/cpu_host.h"
#include "vmm/cpu/nested.h"
#include "vmm/machine_clock.h"

// Returns a table that the caller frees, or NULL with a message.
static struct cpuid_table *machine_processor_of_host(const struct machine *m, struct error *err)
{
    struct cpuid_table *supported = calloc(1, sizeof(*supported));
    int r = supported ? cpuid_get_supported(m->kvm.fd, supported, err)
                      : error_set_errno(err, ENOMEM, "cannot get the supported CPUID from KVM");
    if (r) {
        free(supported);
        return NULL;
    }
    if (!m->files.ring0_native)
        cpuid_remove_hypercalls(supported);
    return supported;
}

static int machine_processor_check(const struct machine *m, struct error *err)
{
    return cpu_host_compare(m->cpuid, m->config.cpu_model, m->host_cpuid,
                            m->kvm.abilities.tsc_deadline, err);
}

static uint64_t machine_processor_ram_end(const struct machine *m)
{
    return LAYOUT_HIGH_RAM +
           layout_high_ram_size(m->layout, machine_config_boot_size(&m->config).memory);
}

static int machine_processor_build(struct machine *m, struct error *err)
{
    auto_free struct cpuid_table *supported = machine_processor_of_host(m, err);
    struct cpu_model model;
    if (!supported || cpu_model_parse(m->config.cpu_model, &model, err))
        return -err->code;
    if (model.level <= CPU_V4 && !model.signature)
        log_info("plain x86-64 levels don't include AES or guest kernel protections. Run `ferry "
                 "cpu-model` for a model that has both");
    cpuid_widen_model(supported, machine_processor_ram_end(m), &model);
    return cpuid_build(supported, &model, machine_config_boot_size(&m->config).max_cpus,
                       m->kvm.abilities.tsc_deadline, m->cpuid, err);
}

int machine_processor_choose(struct machine *m, const struct cpuid_table *given, struct error *err)
{
    m->cpuid = calloc(1, sizeof(*m->cpuid));
    if (!m->cpuid)
        return error_set_errno(err, ENOMEM, "cannot build the CPUID table");
    if (given)
        *m->cpuid = *given;
    if (m->incoming) {
        // The guest's state is checked with it, too, when /dev/kvm is closed.
        m->host_cpuid = machine_processor_of_host(m, err);
        if (!m->host_cpuid)
            return -err->code;
    }
    int r = given ? machine_processor_check(m, err) : machine_processor_build(m, err);
    if (!r && cpuid_nesting(m->cpuid))
        r = nested_enable(&m->kvm, err);
    return r ? r : cpuid_check_ram(m->cpuid, machine_processor_ram_end(m), err);
}

int machine_processor_set_frequency(struct machine *m, struct error *err)
{
    int r = 0;
    // A guest that boots can do with any frequency.
    if (m->cpuid->tsc_khz && (m->incoming || m->kvm.abilities.tsc_control)) {
        r = machine_clock_set_frequency(&m->vcpus, m->cpuid->tsc_khz, err);
        // KVM has computed the offsets of the TSCs for the host's frequency.
        for (unsigned i = 0; i < m->vcpus.count && !r && !m->incoming; i++)
            if (msr_write(m->vcpus.list[i].fd, MSR_IA32_TSC, 0))
                r = error_set(err, EIO, "cannot set the TSC on vCPU %u", i);
    }
    m->cpuid->tsc_khz = kvm_get_tsc_khz(m->vcpus.list[0].fd);
    return r;
}

int machine_processor_check_state(struct machine *m, const struct vcpu_state *state,
                                  struct error *err)
{
    // Usually the configuration had the same value, which is checked. That of an old snapshot has
    // none.
    int r = 0;
    for (uint32_t i = 0; i < state->msrs->nmsrs && !r; i++) {
        const struct kvm_msr_entry *msr = &state->msrs->entries[i];
        if (msr->index != MSR_IA32_ARCH_CAPABILITIES ||
            (m->cpuid->knows_arch_capabilities && msr->data == m->cpuid->arch_capabilities))
            continue;
        m->cpuid->knows_arch_capabilities = true;
        m->cpuid->arch_capabilities = msr->data;
        r = machine_processor_check(m, err);
    }
    return r;
}
