#include "vmm/cpu/cpu_host.h"

#include <fcntl.h>
#include <string.h>
#include <sys/ioctl.h>

#include "base/cleanup.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/cpu/kvm_device.h"
#include "vmm/cpu/nested.h"
#include "vmm/layout.h"

// Returns the descriptor of a vCPU in a temporary VM, which exists until the caller closes it.
static int cpu_host_create_vcpu(struct kvm *kvm, struct error *err)
{
    int r = kvm_create_vm(kvm, LAYOUT_KVM_IDENTITY, err);
    if (r)
        return r;
    int vcpu_fd = kvm_vm_ioctl(kvm, KVM_CREATE_VCPU, NULL);
    kvm_close(kvm);
    return vcpu_fd < 0 ? error_set_errno(err, -vcpu_fd, "cannot create a test vCPU") : vcpu_fd;
}

// Before Linux 5.19, only a vCPU reports the frequency.
static int cpu_host_read_tsc_khz(struct kvm *kvm, uint32_t *tsc_khz, struct error *err)
{
    auto_close int vcpu_fd = cpu_host_create_vcpu(kvm, err);
    if (vcpu_fd < 0)
        return vcpu_fd;
    *tsc_khz = kvm_get_tsc_khz(vcpu_fd);
    return 0;
}

// Lets KVM decide whether it can provide the guest's VMX capabilities.
static int cpu_host_try_vmx(struct kvm *kvm, const struct cpuid_table *wanted, struct error *err)
{
    struct cpuid_table table = *wanted;
    auto_close int vcpu_fd = cpu_host_create_vcpu(kvm, err);
    if (vcpu_fd < 0)
        return vcpu_fd;
    const int r = cpuid_set(vcpu_fd, &table);
    return r ? error_set_errno(err, -r, "cannot set CPUID for a test vCPU")
             : nested_prepare_vcpu(vcpu_fd, &table, err);
}

// The caller closes *fd, even after a failure.
static int cpu_host_open(int *fd, struct kvm *kvm, struct cpuid_table *supported, struct error *err)
{
    *fd = kvm_device_open(err);
    if (*fd < 0)
        return *fd;
    int r = kvm_check(kvm, *fd, err);
    return r ? r : cpuid_get_supported(*fd, supported, err);
}

int cpu_host_check_kvm(struct error *err)
{
    struct kvm kvm;
    auto_close int fd = kvm_device_open(err);
    return fd < 0 ? fd : kvm_check(&kvm, fd, err);
}

int cpu_host_examine(struct cpu_host *host, struct error *err)
{
    struct cpuid_table supported;
    struct kvm kvm = {0};
    auto_close int fd = -1;
    int r = cpu_host_open(&fd, &kvm, &supported, err);
    if (r)
        return r;
    host->features = cpuid_offered_features(&supported, kvm.abilities.tsc_deadline);
    cpuid_best_model(&supported, kvm.abilities.tsc_deadline, &host->model);
    return kvm.abilities.tsc_control ? 0 : cpu_host_read_tsc_khz(&kvm, &host->model.tsc_khz, err);
}

int cpu_host_compare(const struct cpuid_table *wanted, const char *model_name,
                     const struct cpuid_table *supported, bool tsc_deadline, struct error *err)
{
    enum { SHOWN_LIMIT = 280 }; // the message must have space for the model
    struct error why = {0};
    // Permission for nesting is granted by the model, so the table must not get around it.
    if (cpuid_nesting(wanted) && !cpu_model_is_nested(model_name))
        return error_set(
            err, EPERM,
            "the machine's CPUID enables nested virtualization, but its CPU model doesn't");
    if (cpuid_nesting(wanted) && !cpuid_nesting(supported))
        return error_set(err, ENOTSUP,
                         "the machine uses nested virtualization, which KVM on this host doesn't "
                         "allow. To learn how to enable it, run `ferry doctor` there");
    if (cpuid_check(wanted, supported, tsc_deadline, &why) == 0)
        return 0;
    struct cpu_model model;
    char text[CPU_MODEL_TEXT_SIZE];
    if (cpu_model_parse(model_name, &model, NULL) ||
        !cpuid_reduce_model(wanted, supported, tsc_deadline, &model))
        return error_set(err, why.code, "%s. The machine needs a cold boot to switch to that CPU",
                         why.message);
    if (strlen(cpu_model_format(&model, text)) > SHOWN_LIMIT)
        return error_set(
            err, why.code,
            "%s. Start the machine with the model reported by `ferry cpu-model OTHER-HOST`",
            why.message);
    return error_set(err, why.code,
                     "%s. Restart the machine with `--cpu %s`, or find a compatible CPU model with "
                     "`ferry cpu-model OTHER-HOST`",
                     why.message, text);
}

int cpu_host_check(const struct cpuid_table *wanted, const char *model_name, struct error *err)
{
    struct cpuid_table supported;
    struct kvm kvm = {0};
    auto_close int fd = -1;
    int r = cpu_host_open(&fd, &kvm, &supported, err);
    if (r || !wanted->count)
        return r;
    if (!kvm.abilities.tsc_control && cpu_host_read_tsc_khz(&kvm, &supported.tsc_khz, err))
        return -err->code;
    r = cpu_host_compare(wanted, model_name, &supported, kvm.abilities.tsc_deadline, err);
    return r || cpuid_nesting(wanted) != NESTING_VMX ? r : cpu_host_try_vmx(&kvm, wanted, err);
}
